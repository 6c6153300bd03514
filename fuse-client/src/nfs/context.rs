//! What a procedure works with.

use super::convert::Handles;
use crate::vfs::{Change, Request, Vfs};
use bytes::Bytes;
use fusefs_types::{Attr, FsResult, Ino};
use nfs3_types::nfs3::{diropargs3, nfs_fh3, post_op_attr, wcc_data};

/// One call.
pub(super) struct NfsContext<'a> {
    pub vfs: &'a Vfs,
    pub handles: Handles,
    pub rq: &'a Request,
}

impl NfsContext<'_> {
    pub(super) fn ino(&self, handle: &nfs_fh3) -> FsResult<Ino> {
        self.handles.ino(&handle.data)
    }

    /// A directory, and a name in it.
    pub(super) fn place(&self, place: &diropargs3<'_>) -> FsResult<(Ino, Bytes)> {
        Ok((self.ino(&place.dir)?, Bytes::copy_from_slice(place.name.as_ref())))
    }

    /// Attributes that may come from the cache.
    pub(super) async fn attr(&self, ino: Ino) -> FsResult<Attr> {
        Ok(self.vfs.getattr(self.rq, ino).await?.0)
    }

    /// Changes attributes. NFS clients leave it to the server to clear set-id bits.
    pub(super) async fn change(&self, ino: Ino, change: Change) -> FsResult<Attr> {
        let is_given_away = change.uid.is_some() || change.gid.is_some();
        if change.mode.is_none() && (is_given_away || change.size.is_some() && !self.vfs.is_privileged(self.rq)) {
            self.rq.kill_privileges();
        }
        Ok(self.vfs.setattr(self.rq, ino, change).await?.0)
    }

    /// The attributes that go with a reply. An operation does not fail for want of them.
    pub(super) async fn after(&self, ino: Ino) -> post_op_attr {
        self.handles.after(self.attr(ino).await.ok())
    }

    /// The same for an inode that the operation has changed.
    pub(super) async fn changed(&self, ino: Ino) -> wcc_data {
        self.handles.changed(self.attr(ino).await.ok())
    }
}
