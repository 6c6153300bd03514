//! Set-id bits and file capabilities, which a file loses before its content changes.
//!
//! The mutations here can be repeated, so they take no step of their request. A request that is sent again has less of
//! them left to do, and its own steps must keep their numbers.

use super::{
    Request, Vfs,
    cache::{SetIdOrigin, is_set_id},
    unexpected,
    xattrs::CAPABILITY,
};
use bytes::Bytes;
use fusefs_types::{
    Attr, FsError, FsResult,
    ops::{RemoveXattr, SetAttr, Write, WriteReply},
};
use std::sync::atomic::Ordering;

impl Vfs {
    /// The kernel marks every request whose caller may not keep set-id bits (HANDLE_KILLPRIV_V2).
    pub fn trust_privilege_flags(&self) {
        self.has_privilege_flags.store(true, Ordering::Relaxed);
    }

    /// Whether a change of the content must clear set-id bits. A kernel that clears them by itself knows only those
    /// that it was shown, and does not tell who writes. So bits that came while the file was open go for any caller.
    /// After a restart or an eviction from the inode cache, only a handle records that its file had no bits when it was
    /// opened. Bits that this mount has set then go too, and restored bits stay if the file had some at the open, or if
    /// an older client opened it.
    pub(super) fn loses_set_id(&self, rq: &Request, attr: &Attr) -> bool {
        let is_told = rq.by_handle || rq.is_mapped() || self.has_privilege_flags.load(Ordering::Relaxed);
        let came_while_open = || match self.cache.inodes.set_id_origin(attr.ino) {
            SetIdOrigin::Unknown => self.open.has_plain_writer(attr.ino),
            SetIdOrigin::Foreign => self.open.has_handle(attr.ino),
            SetIdOrigin::Accepted => false,
        };
        is_set_id(attr) && (rq.kills_privileges() || !is_told && came_while_open())
    }

    /// Clears set-uid and set-gid if the caller may not keep them, and returns the attributes. 0 RPCs without such
    /// bits.
    pub(super) async fn strip(&self, rq: &Request, attr: Attr) -> FsResult<Attr> {
        if !self.loses_set_id(rq, &attr) {
            return Ok(attr);
        }
        let strip = SetAttr { ino: attr.ino, kill_priv: true, ..SetAttr::default() };
        let attr = self.lower_privileges(Write::SetAttr(strip)).await?;
        // The kernel would start the program with these bits as long as it trusts the attributes that it has.
        self.coherence.invalidate_attr(attr.ino).await;
        Ok(attr)
    }

    /// Removes capabilities, for any caller, and returns the attributes. 0 RPCs without extended attributes, else 1 per
    /// version of the file.
    pub(super) async fn drop_capability(&self, attr: Attr) -> FsResult<Attr> {
        if self.cache.inodes.lacks_capability(&attr) {
            return Ok(attr);
        }
        let (ino, name) = (attr.ino, Bytes::from_static(CAPABILITY));
        let dropped = match self.cache.read_xattr(ino, name.clone()).await {
            Ok(_) => self.lower_privileges(Write::RemoveXattr(RemoveXattr { ino, name })).await,
            Err(e) => Err(e),
        };
        match dropped {
            Err(FsError::NoData) => {
                self.cache.inodes.set_no_capability(&attr);
                Ok(attr)
            }
            other => other,
        }
    }

    async fn lower_privileges(&self, write: Write) -> FsResult<Attr> {
        let sent = self.cache.now();
        match self.meta.write_internal(write).await? {
            WriteReply::Attr(attr) => Ok(self.cache.learn_own_attr(&attr, sent)),
            _ => Err(unexpected("privileges")),
        }
    }
}
