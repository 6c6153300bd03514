//! Extended attributes, access control lists among them.

use super::{Request, Vfs, unexpected};
use crate::vfs::access::TRUSTED;
use bytes::{BufMut, Bytes, BytesMut};
use fusefs_types::{
    FsError, FsResult, Ino,
    acl::AclKind,
    limits,
    ops::{Read, ReadReply, RemoveXattr, SetXattr, Write, WriteReply, XattrMode},
    trash::TRASH_XATTR,
    users::READ,
};
use std::sync::atomic::Ordering;

/// The extended attribute with a program's capabilities.
pub(super) const CAPABILITY: &[u8] = limits::XATTR_CAPABILITY.as_bytes();
/// Classes of names besides access control lists. The kernel checks who may use which, and for what kinds of files.
#[cfg(target_os = "linux")]
const CLASSES: [&[u8]; 3] = [b"user.", TRUSTED, SECURITY];
/// Other systems have no classes.
#[cfg(not(target_os = "linux"))]
const CLASSES: [&[u8]; 1] = [b""];
/// Only root sets these: with them a program gets capabilities.
const SECURITY: &[u8] = b"security.";

impl Vfs {
    /// The kernel does not check permissions by access control lists. So the mount refuses them, rather than to take
    /// some without an effect here.
    pub fn refuse_acls(&self) {
        self.acls.store(false, Ordering::Relaxed);
    }

    fn check_acls(&self) -> FsResult<()> {
        if self.acls.load(Ordering::Relaxed) { Ok(()) } else { Err(FsError::NotSupported) }
    }

    /// getxattr(2). 0 RPCs on an inode without attributes, else 1. The kernel asks for capabilities before each write:
    /// that there are none costs 1 RPC for each version of the file. One name stands for a list of removed names.
    pub async fn getxattr(&self, rq: &Request, ino: Ino, name: Bytes) -> FsResult<Bytes> {
        if AclKind::of(&name).is_none() {
            self.check_lease().await?;
        }
        if let Some(from) = name.strip_prefix(TRASH_XATTR.as_bytes()) {
            self.access.permit(rq, ino, READ).await?;
            return self.trash_page(rq, from).await;
        }
        check_name(&name)?;
        if let Some(kind) = AclKind::of(&name) {
            self.check_acls()?;
            let list = match self.attr_or_last_known(ino).await {
                Ok((attr, _)) => self.cache.acl(&attr, kind).await?,
                // The kernel asks before it uses a file or directory. What follows finds out that it is gone.
                Err(FsError::NotFound) => None,
                Err(e) => return Err(e),
            };
            return list.ok_or(FsError::NoData);
        }
        let hidden = name.starts_with(TRUSTED) && self.settings.users.root(rq.uid).is_some();
        if hidden {
            return Err(absent(&name));
        }
        let (attr, _) = self.cache.attr(ino).await.map_err(|e| self.by_number(ino, e))?;
        let is_capability = name == CAPABILITY;
        if !attr.has_xattr
            || self.loses_capability(ino, &name)
            || is_capability && self.cache.inodes.lacks_capability(&attr)
        {
            return Err(absent(&name));
        }
        self.access.permit(rq, ino, READ).await?;
        let value = self.cache.read_xattr(ino, name).await;
        if is_capability && value == Err(FsError::NoData) {
            self.cache.inodes.set_no_capability(&attr);
        }
        value.map_err(|e| self.by_number(ino, e))
    }

    /// listxattr(2): names, each ended by NUL. 0 RPCs on an inode without any, else 1.
    pub async fn listxattr(&self, rq: &Request, ino: Ino) -> FsResult<Bytes> {
        self.check_lease().await?;
        let (attr, _) = self.cache.attr(ino).await.map_err(|e| self.by_number(ino, e))?;
        let lists = AclKind::Access.flag() | AclKind::Default.flag();
        if !attr.has_xattr && attr.flags & lists == 0 {
            return Ok(Bytes::new());
        }
        let ReadReply::XattrNames(names) =
            self.meta.read(Read::ListXattr { ino }).await.map_err(|e| self.by_number(ino, e))?
        else {
            return Err(unexpected("listxattr"));
        };
        let mut list = BytesMut::with_capacity(names.iter().map(|n| n.len() + 1).sum());
        let (sees_all, acls) = (self.is_privileged(rq), self.check_acls().is_ok());
        let shown = |name: &Bytes| (sees_all || !name.starts_with(TRUSTED)) && (acls || AclKind::of(name).is_none());
        for name in names.iter().filter(|name| shown(name)) {
            list.put_slice(name);
            list.put_u8(0);
        }
        Ok(list.freeze())
    }

    /// setxattr(2). 1 RPC.
    pub async fn setxattr(&self, rq: &Request, ino: Ino, name: Bytes, value: Bytes, mode: XattrMode) -> FsResult<()> {
        self.check_lease_for_change().await?;
        check_name(&name)?;
        match AclKind::of(&name) {
            Some(_) => self.check_acls()?,
            None if !has_class(&name) => return Err(FsError::NotSupported),
            None => {}
        }
        if value.len() > limits::XATTR_VALUE_MAX {
            return Err(FsError::TooBig);
        }
        if name.starts_with(SECURITY) && self.settings.users.root(rq.uid).is_some() {
            return Err(FsError::NotPermitted);
        }
        self.access.permit_xattr(rq, ino, &name).await?;
        self.quotas.take_xattr(rq, ino, &name, value.len()).await.map_err(|e| self.by_number(ino, e))?;
        if self.loses_capability(ino, &name) {
            // What is set now must not be removed for earlier bytes.
            self.data.fsync(ino).await?;
        }
        let kill_set_gid = rq.kills_privileges();
        self.change_xattr(rq, Write::SetXattr(SetXattr { ino, name, value, mode, kill_set_gid }))
            .await
            .map_err(|e| self.by_number(ino, e))
    }

    /// removexattr(2). 1 RPC. Names without a class may be there from earlier versions.
    pub async fn removexattr(&self, rq: &Request, ino: Ino, name: Bytes) -> FsResult<()> {
        self.check_lease_for_change().await?;
        check_name(&name)?;
        if AclKind::of(&name).is_some() {
            self.check_acls()?;
        }
        self.access.permit_xattr(rq, ino, &name).await?;
        match self.change_xattr(rq, Write::RemoveXattr(RemoveXattr { ino, name: name.clone() })).await {
            Err(FsError::NoData) => Err(absent(&name)),
            other => other.inspect(|()| self.quotas.cut()).map_err(|e| self.by_number(ino, e)),
        }
    }

    /// Whether this is the attribute with capabilities, and the partition will remove it with the next commit, because
    /// bytes were appended.
    fn loses_capability(&self, ino: Ino, name: &[u8]) -> bool {
        name == CAPABILITY && self.data.dirty_attr(ino).is_some_and(|dirty| dirty.appends)
    }

    async fn change_xattr(&self, rq: &Request, write: Write) -> FsResult<()> {
        // An access control list sets the permission bits, too.
        self.data.commit_attributes(write.route().ino).await?;
        let sent = self.sent(rq);
        match self.mutate(rq, write).await? {
            WriteReply::Attr(attr) => {
                self.cache.learn_own_attr(&attr, sent);
                Ok(())
            }
            _ => Err(unexpected("xattr")),
        }
    }
}

fn check_name(name: &[u8]) -> FsResult<()> {
    match name {
        [] => Err(FsError::Range),
        n if n.len() > limits::XATTR_NAME_MAX => Err(FsError::Range),
        n if n.contains(&0) => Err(FsError::Invalid),
        _ => Ok(()),
    }
}

fn has_class(name: &[u8]) -> bool {
    CLASSES.iter().any(|class| name.starts_with(class))
}

/// Why there is no attribute of this name.
fn absent(name: &[u8]) -> FsError {
    if has_class(name) { FsError::NoData } else { FsError::NotSupported }
}
