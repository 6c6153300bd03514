//! Operations on names: create, link, unlink, rename.

use crate::{FileKind, Ino, Mode, Name, external::ExternalFile, trash::RemovedId};
use bytes::Bytes;

/// What a new inode is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NewNode {
    /// Regular file.
    File,
    /// Directory.
    Directory,
    /// Symbolic link with its target, 1..=4095 bytes.
    Symlink(Bytes),
    /// FIFO, socket, character or block device with its device number.
    Special(FileKind, u32),
    /// Regular file whose data is an object of a source. Its maker does not have it open.
    External(Box<ExternalFile>),
}

/// create, mknod, mkdir, symlink: a new inode and its first name. 1 RPC, 1 commit (spilled directories: a transaction).
///
/// The owner is `uid`; the group is the parent's when the parent has set-gid, else `gid`; a directory inherits set-gid.
/// Errors: Exists, NotFound (parent gone), NotDirectory, NameTooLong, NoSpace, Quota.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Create {
    /// Directory.
    pub parent: Ino,
    /// Name in it.
    pub name: Name,
    /// What to make.
    pub node: NewNode,
    /// Permission bits with the umask already applied.
    pub mode: Mode,
    /// Those that the umask took away. They count in a directory with a default access control list.
    pub masked: Mode,
    /// Owner.
    pub uid: u32,
    /// Group unless the parent is set-gid.
    pub gid: u32,
    /// Without `exclusive`, an existing regular file is returned instead of Exists (open with O_CREAT).
    pub exclusive: bool,
}

/// open(2) with O_TMPFILE: a file without a name, held open by the caller, which may get its first name by link.
/// The reply is like that of a create.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tmpfile {
    /// Directory whose partition it is born in; its set-gid bit and project count.
    pub parent: Ino,
    /// Bits after umask.
    pub mode: Mode,
    /// As [`Create::masked`].
    pub masked: Mode,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
}

/// link(2). Errors: Exists, NotFound, NotPermitted (directory), TooManyLinks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    /// Inode that gets another name.
    pub ino: Ino,
    /// Directory.
    pub parent: Ino,
    /// New name.
    pub name: Name,
}

/// unlink(2) and, with `directory`, rmdir(2). Errors: NotFound, IsDirectory / NotDirectory, NotEmpty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unlink {
    /// Directory.
    pub parent: Ino,
    /// Name.
    pub name: Name,
    /// rmdir instead of unlink.
    pub directory: bool,
}

/// Flags of renameat2(2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum RenameMode {
    /// Replace the target if there is one.
    #[default]
    Replace,
    /// RENAME_NOREPLACE
    NoReplace,
    /// RENAME_EXCHANGE: both names must exist, and each gets the inode of the other.
    Exchange,
    /// RENAME_WHITEOUT: a new whiteout takes the old name. Overlays hide a name of their lower layers with it.
    Whiteout {
        /// Owner of the whiteout.
        uid: u32,
        /// Its group unless the directory is set-gid.
        gid: u32,
        /// RENAME_NOREPLACE as well.
        no_replace: bool,
    },
}

impl RenameMode {
    /// Whether a name that is there already is an error.
    pub fn keeps_target(self) -> bool {
        matches!(self, RenameMode::NoReplace | RenameMode::Whiteout { no_replace: true, .. })
    }
}

/// rename(2) and renameat2(2). 1 RPC, 1 commit; a transaction when other partitions take part. Errors: NotFound,
/// NotDirectory, IsDirectory, NotEmpty, Exists, NoSpace (whiteout), Invalid (a directory below itself, or a mode that a
/// metanode of an earlier version in the partition does not know).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rename {
    /// Source directory (its partition coordinates).
    pub parent: Ino,
    /// Source name.
    pub name: Name,
    /// Target directory.
    pub new_parent: Ino,
    /// Target name.
    pub new_name: Name,
    /// Flags.
    pub mode: RenameMode,
}

/// What becomes of a removed name that the trash keeps. 1 RPC, 1 commit; a transaction when another partition has the
/// inode. The reply is like that of a link, or has the attributes of what is given up. Errors: NotFound (the trash does
/// not have it any more), NotPermitted (another user's, or its flags forbid it), Exists, NotDirectory, NoSpace,
/// TooManyLinks, CrossDevice (it has names in another tree with a quota), NotSupported (a metanode of an earlier
/// version has a replica).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Untrash {
    /// The removed name.
    pub id: RemovedId,
    /// User who asks: the owner of the inode, or 0.
    pub uid: u32,
    /// Directory and name that the inode gets. None: the name is given up, as if its time were over.
    pub to: Option<(Ino, Name)>,
}

/// The session wants to change the names in a directory alone, and to acknowledge the changes locally
/// (`docs/design/delegations.md`). Reply: [`Delegated`](super::Delegated). Errors: NotFound, NotDirectory, Conflict
/// (another session has the directory), NotSupported and NoSpace (the client goes on without a delegation),
/// DelegationLost (it goes on without one until it has sent all its write-behind operations: the delegation that it
/// knows has ended, or the reply is a late one). The client reads the names after the grant, unless the version of the
/// directory says that there never was any.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delegate {
    /// Directory.
    pub dir: Ino,
    /// Delegation that the client process has in this partition: the directory joins it. 0 = none: a new one begins,
    /// and an earlier one of the session ends.
    pub known: u64,
}

/// The session asks ahead of need for directories that it may soon remove. It gets those that are in this partition,
/// have no name and no default access control list, and are free; the partition calls none back for it. Reply:
/// [`DelegatedEmpty`](super::WriteReply::DelegatedEmpty). Errors:
/// NotSupported, NoSpace, DelegationLost (as for [`Delegate`]).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DelegateEmpty {
    /// Directories, at most [`DELEGATE_EMPTY_MAX`](crate::limits::DELEGATE_EMPTY_MAX).
    pub dirs: Vec<Ino>,
    /// Delegation that they join, never 0.
    pub known: u64,
}
