//! Users as a mount shows and serves them: to whom all files seem to belong, and whose requests count as those of
//! another user. Only the owners of new files are stored.

use crate::{Attr, FileKind, Mode};

/// User and group that own nothing: `overflowuid` of the kernel.
pub const OVERFLOW_ID: u32 = 65_534;
/// Right to read a file, or to list a directory.
pub const READ: Mode = 4;
/// Right to write a file, or to change the names in a directory.
pub const WRITE: Mode = 2;
/// Right to use the names in a directory.
pub const SEARCH: Mode = 1;
/// Only owners remove names from such a directory.
const STICKY: Mode = 0o1000;
/// Programs run as their owner or group.
const SET_ID: Mode = 0o6000;

/// Whose requests count as those of another user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Squash {
    /// No user's.
    #[default]
    Off,
    /// Those of root.
    Root,
    /// All: what is made belongs to one user.
    All,
}

/// Users of one mount.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MountUsers {
    /// Whose requests count as those of `uid` and `gid`, or of [`OVERFLOW_ID`].
    pub squash: Squash,
    /// All files seem to belong to this user.
    pub uid: Option<u32>,
    /// All files seem to belong to this group.
    pub gid: Option<u32>,
    /// Permission bits that no file seems to have.
    pub umask: Mode,
}

/// The user as whom a squashed one acts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Acting {
    /// User.
    pub uid: u32,
    /// Its only group.
    pub gid: u32,
}

impl MountUsers {
    /// Owner and group of what a caller makes.
    pub fn maker(&self, uid: u32, gid: u32) -> (u32, u32) {
        let squashed = self.squash == Squash::All || self.root(uid).is_some();
        if squashed { (self.acting().uid, self.acting().gid) } else { (uid, gid) }
    }

    /// As whom a caller acts that is root and shall not be: the kernel has let it pass.
    pub fn root(&self, uid: u32) -> Option<Acting> {
        (uid == 0 && self.squash != Squash::Off).then(|| self.acting())
    }

    fn acting(&self) -> Acting {
        Acting { uid: self.uid.unwrap_or(OVERFLOW_ID), gid: self.gid.unwrap_or(OVERFLOW_ID) }
    }

    /// Attributes as the kernel is told them. A program whose owner is only shown must not run as that user.
    pub fn shown(&self, attr: &Attr) -> Attr {
        let foreign = (self.uid.is_some() || self.gid.is_some()) && attr.kind == FileKind::Regular;
        let hidden = self.umask | if foreign { SET_ID } else { 0 };
        let (uid, gid) = (self.uid.unwrap_or(attr.uid), self.gid.unwrap_or(attr.gid));
        Attr { uid, gid, mode: attr.mode & !hidden, ..*attr }
    }
}

impl Acting {
    /// Whether this user has all of the `wanted` rights. `attr` as shown.
    pub fn may(&self, attr: &Attr, wanted: Mode) -> bool {
        let class = match () {
            () if attr.uid == self.uid => 6,
            () if attr.gid == self.gid => 3,
            () => 0,
        };
        (attr.mode >> class) & wanted == wanted
    }

    /// Whether this user, who has the rights to change names in `dir`, may remove one of `inode` there, or replace it.
    pub fn may_remove(&self, dir: &Attr, inode: &Attr) -> bool {
        dir.mode & STICKY == 0 || inode.uid == self.uid || dir.uid == self.uid
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Hlc, Ino, Time};

    fn file(uid: u32, gid: u32, mode: Mode) -> Attr {
        let time = Time::from(Hlc(0));
        Attr {
            ino: Ino(7),
            kind: FileKind::Regular,
            mode,
            uid,
            gid,
            nlink: 1,
            rdev: 0,
            size: 0,
            allocated: 0,
            atime: time,
            mtime: time,
            ctime: time,
            btime: time,
            change: Hlc(0),
            trunc_seq: 0,
            flags: 0,
            project: 0,
            parent: Ino(0),
            has_xattr: false,
        }
    }

    #[test]
    fn squashed_users_make_files_of_one_user() {
        let of = |squash| MountUsers { squash, uid: Some(5), ..MountUsers::default() };
        let made = |squash| [0, 1000].map(|uid| of(squash).maker(uid, uid));
        assert_eq!(made(Squash::Off), [(0, 0), (1000, 1000)]);
        assert_eq!(made(Squash::Root), [(5, OVERFLOW_ID), (1000, 1000)]);
        assert_eq!(made(Squash::All), [(5, OVERFLOW_ID); 2]);
        assert!(of(Squash::Off).root(0).is_none() && of(Squash::All).root(1000).is_none());
    }

    #[test]
    fn files_show_another_owner_and_never_more_rights() {
        let users = MountUsers { uid: Some(5), umask: 0o027, ..MountUsers::default() };
        let shown = users.shown(&file(0, 9, 0o4755));
        assert_eq!((shown.uid, shown.gid, shown.mode), (5, 9, 0o750), "a set-id program would run as the shown user");
        let attr = file(0, 9, 0o4755);
        assert_eq!(MountUsers::default().shown(&attr), attr);
    }

    #[test]
    fn the_first_class_that_fits_decides() {
        let own = OVERFLOW_ID;
        let nobody = Acting { uid: own, gid: own };
        assert!(!nobody.may(&file(0, 0, 0o750), READ) && nobody.may(&file(0, 0, 0o754), READ));
        assert!(nobody.may(&file(0, own, 0o740), READ) && !nobody.may(&file(0, own, 0o704), READ));
        assert!(nobody.may(&file(own, 0, 0o600), READ | WRITE) && !nobody.may(&file(own, 0, 0o477), WRITE));
        let (dir, theirs, mine) = (file(0, 0, 0o1777), file(1000, 0, 0o666), file(own, 0, 0o600));
        assert!(!nobody.may_remove(&dir, &theirs) && nobody.may_remove(&dir, &mine));
        assert!(nobody.may_remove(&file(0, 0, 0o777), &theirs));
    }
}
