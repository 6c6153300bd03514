//! What root may do where it counts as another user (`--squash`). The kernel has checked its request, and lets root do
//! everything. All others were checked by the kernel, unless they come by NFS: then they are checked here too.

use super::{Change, Request, cache::MetaCache};
use fusefs_types::{
    Attr, FileKind, FsError, FsResult, Ino, Mode,
    acl::{Acl, AclKind},
    ops::SetTime,
    users::{Acting, SEARCH, WRITE},
};
use std::sync::Arc;

/// Only root sees these extended attributes.
pub(super) const TRUSTED: &[u8] = b"trusted.";
/// Even root executes only what some user may.
const ANY_EXECUTE: Mode = 0o111;

/// The caller with this group, if that is one of its supplementary ones. A squashed root has none.
fn in_group(rq: &Request, acting: Acting, gid: u32) -> Acting {
    if rq.uid != 0 && rq.gids.contains(&gid) { Acting { gid, ..acting } } else { acting }
}

/// The permission checks that the kernel leaves to the client.
#[derive(Clone)]
pub(super) struct Permissions {
    pub cache: Arc<MetaCache>,
}

impl Permissions {
    /// Owner and group of what a request makes.
    pub(super) fn maker(&self, rq: &Request) -> (u32, u32) {
        self.cache.settings.users.maker(rq.uid, rq.gid)
    }

    /// Whether root asks, and counts as root here. A kernel that names no caller (`u32::MAX`) has checked it.
    pub(crate) fn is_privileged(&self, rq: &Request) -> bool {
        matches!(rq.uid, 0 | u32::MAX) && self.cache.settings.users.root(rq.uid).is_none()
    }

    /// As whom a request is checked here. None: it needs no check.
    pub(super) fn acting(&self, rq: &Request) -> Option<Acting> {
        let unchecked = (rq.by_handle && rq.uid != 0).then_some(Acting { uid: rq.uid, gid: rq.gid });
        self.cache.settings.users.root(rq.uid).or(unchecked)
    }

    /// Whether a caller has one of the rights to an inode, as access(2) says it.
    pub(crate) async fn allows(&self, rq: &Request, attr: &Attr, right: Mode) -> FsResult<bool> {
        let inode = self.cache.settings.users.shown(attr);
        match self.acting(rq) {
            _ if right == WRITE && self.cache.settings.read_only => Ok(false),
            Some(acting) => self.may(in_group(rq, acting, inode.gid), &inode, right).await,
            None => Ok(right != SEARCH || inode.kind == FileKind::Directory || inode.mode & ANY_EXECUTE != 0),
        }
    }

    /// Refuses what needs these rights to an inode. 0 RPCs for requests that are not squashed, and while the attributes
    /// are valid.
    pub(super) async fn permit(&self, rq: &Request, ino: Ino, wanted: Mode) -> FsResult<()> {
        let Some(acting) = self.acting(rq) else { return Ok(()) };
        let inode = self.cache.shown_attr(ino).await?;
        if self.may(in_group(rq, acting, inode.gid), &inode, wanted).await? {
            Ok(())
        } else {
            Err(FsError::AccessDenied)
        }
    }

    /// Whether a squashed user has all of the `wanted` rights. `inode` as shown.
    async fn may(&self, acting: Acting, inode: &Attr, wanted: Mode) -> FsResult<bool> {
        let list = if inode.uid == acting.uid { None } else { self.cache.acl(inode, AclKind::Access).await? };
        match list.map(|value| Acl::parse(&value)).transpose()?.flatten() {
            Some(list) => Ok(list.allows((acting.uid, acting.gid), inode.gid, wanted)),
            None => Ok(acting.may(inode, wanted)),
        }
    }

    /// Refuses a change of the names in a directory.
    pub(super) async fn permit_names(&self, rq: &Request, dir: Ino) -> FsResult<()> {
        self.permit(rq, dir, WRITE | SEARCH).await
    }

    /// Refuses a change of attributes.
    pub(super) async fn permit_change(&self, rq: &Request, ino: Ino, change: &Change) -> FsResult<()> {
        let Some(acting) = self.acting(rq) else { return Ok(()) };
        let inode = self.cache.shown_attr(ino).await?;
        let may_write = self.may(in_group(rq, acting, inode.gid), &inode, WRITE).await?;
        let acting = change.gid.map_or(acting, |gid| in_group(rq, acting, gid));
        if may_change(acting, &inode, may_write, change) { Ok(()) } else { Err(FsError::NotPermitted) }
    }

    /// Refuses a change of an extended attribute. Lists of an inode are its owner's.
    pub(super) async fn permit_xattr(&self, rq: &Request, ino: Ino, name: &[u8]) -> FsResult<()> {
        let Some(acting) = self.acting(rq) else { return Ok(()) };
        let is_list = AclKind::of(name).is_some();
        if name.starts_with(TRUSTED) || is_list && self.cache.shown_attr(ino).await?.uid != acting.uid {
            return Err(FsError::NotPermitted);
        }
        // Over NFS this is a `._` file, which a Mac also makes for a read-only file such as an object of git.
        let is_own_sidecar = rq.by_handle && self.cache.shown_attr(ino).await?.uid == acting.uid;
        if is_list || is_own_sidecar { Ok(()) } else { self.permit(rq, ino, WRITE).await }
    }
}

/// As chmod(2), chown(2), truncate(2) and utimensat(2) have it for users without privileges.
fn may_change(acting: Acting, inode: &Attr, may_write: bool, change: &Change) -> bool {
    let given_away = change.uid.is_some_and(|uid| uid != inode.uid)
        || change.gid.is_some_and(|gid| gid != inode.gid && gid != acting.gid);
    if inode.uid == acting.uid {
        return !given_away;
    }
    let now = |time: Option<SetTime>| !matches!(time, Some(SetTime::At(_)));
    let only_written = change.mode.is_none() && change.uid.is_none() && change.gid.is_none();
    only_written && now(change.atime) && now(change.mtime) && may_write
}
