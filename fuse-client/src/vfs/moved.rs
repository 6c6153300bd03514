//! Files that another mount has renamed while the kernel still trusts their old name.
//!
//! If the kernel learns the new name, too, it takes the two for hard links. A rename from one to the other succeeds
//! without reaching the client, and two mounts both claim the same job. So the lookup that finds the new name fails
//! once with ESTALE, and Linux resolves all paths of the call again.

use super::{Request, Vfs};
use fusefs_types::{Attr, FileKind, FsError, FsResult, Ino, Name};

impl Vfs {
    /// Fails the lookup of a file that [has moved](Vfs::has_moved), unless the call has used up its retry.
    pub(super) fn refuse_if_moved(&self, rq: &Request, attr: &Attr, parent: Ino, name: &Name) -> FsResult<()> {
        let is_refused = !rq.by_handle && self.has_moved(attr, parent, name) && !self.second_tries.has(rq.pid);
        if is_refused { Err(FsError::Stale) } else { Ok(()) }
    }

    /// The kernel is about to learn this name of an inode. If it may still trust another one that the inode cannot have
    /// any more, returns true and has that expire. 0 RPCs.
    pub(super) fn has_moved(&self, attr: &Attr, parent: Ino, name: &Name) -> bool {
        if attr.kind != FileKind::Regular || attr.nlink != 1 {
            return false;
        }
        let Some((dir, old)) = self.inodes.take_other_name(attr.ino, (parent, name), self.now()) else { return false };
        self.names.drop_name(dir, &old);
        self.expire(attr.ino); // it may have got another link
        self.locks.expire_name(dir, old, self.settings.entry_validity)
    }
}
