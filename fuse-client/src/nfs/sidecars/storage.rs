//! Where the bytes of a sidecar are: in its owner's extended attribute, or moved out to an ordinary file.

use super::format::{self, XATTR};
use crate::{
    nfs::{context::NfsContext, convert::SidecarId, dirs},
    vfs::Change,
};
use bytes::Bytes;
use fusefs_types::{Attr, FileKind, FsError, FsResult, Ino, ops::XattrMode};
use lru::LruCache;
use std::num::NonZeroUsize;
use tokio::sync::{Mutex, MutexGuard};

pub(super) const PREFIX: &[u8] = b"._";
const LOCKS: usize = 16;
const NAMES_MAX: NonZeroUsize = NonZeroUsize::new(1024).unwrap();

/// What the calls of one server share.
pub(in crate::nfs) struct SidecarTable {
    /// A change reads the whole value and writes it back.
    locks: [Mutex<()>; LOCKS],
    /// The owners' names, which save a listing. A handle has no room for one.
    names: parking_lot::Mutex<LruCache<SidecarId, Bytes>>,
    /// The files that sidecars have become, which may be renamed while their old handles are in use.
    moved: parking_lot::Mutex<LruCache<SidecarId, Ino>>,
    /// The inodes that this mount has renamed, by their former directories and names.
    pub(super) renamed: parking_lot::Mutex<LruCache<(Ino, Vec<u8>), Ino>>,
}

impl Default for SidecarTable {
    fn default() -> SidecarTable {
        SidecarTable {
            locks: Default::default(),
            names: LruCache::new(NAMES_MAX).into(),
            moved: LruCache::new(NAMES_MAX).into(),
            renamed: LruCache::new(NAMES_MAX).into(),
        }
    }
}

/// One that is in an extended attribute.
pub(super) struct Sidecar {
    pub id: SidecarId,
    pub owner: Attr,
    pub bytes: Vec<u8>,
}

impl Sidecar {
    /// A Mac ignores a sidecar of another user than its owner's. Each change of it moves the owner's ctime.
    pub(super) fn attr(&self) -> Attr {
        let (size, owner) = (self.bytes.len() as u64, self.owner);
        let (ino, kind, mode) = (self.id.number(), FileKind::Regular, owner.mode & 0o666 | 0o600);
        Attr { ino, kind, mode, nlink: 1, rdev: 0, size, allocated: size, mtime: owner.ctime, flags: 0, ..owner }
    }
}

/// Reads and writes sidecars for one call.
pub(super) struct SidecarStorage<'a> {
    pub cx: &'a NfsContext<'a>,
    pub table: &'a SidecarTable,
}

impl SidecarStorage<'_> {
    pub(super) async fn lock(&self, id: SidecarId) -> MutexGuard<'_, ()> {
        self.table.locks[id.owner.0 as usize % LOCKS].lock().await
    }

    pub(super) fn note_name(&self, id: SidecarId, owner: Bytes) {
        self.table.names.lock().put(id, owner);
    }

    /// With the owner's attributes as they are cached.
    pub(super) async fn load(&self, id: SidecarId) -> FsResult<Option<Sidecar>> {
        let owner = self.cx.attr(id.owner).await?;
        match self.cx.vfs.getxattr(self.cx.rq, id.owner, XATTR).await {
            Err(FsError::NoData | FsError::AccessDenied) => Ok(None),
            value => Ok(format::decode(&value?).map(|bytes| Sidecar { id, owner, bytes })),
        }
    }

    pub(super) async fn save(&self, id: SidecarId, bytes: Vec<u8>) -> FsResult<Sidecar> {
        self.cx.vfs.setxattr(self.cx.rq, id.owner, XATTR, format::encode(&bytes), XattrMode::Any).await?;
        Ok(Sidecar { id, owner: self.cx.attr(id.owner).await?, bytes })
    }

    pub(super) async fn remove(&self, id: SidecarId) -> FsResult<()> {
        self.table.moved.lock().pop(&id);
        match self.cx.vfs.removexattr(self.cx.rq, id.owner, XATTR).await {
            Err(FsError::NoData) => Ok(()),
            removed => removed,
        }
    }

    /// Stale: the owner has left the directory.
    async fn name(&self, id: SidecarId) -> FsResult<Bytes> {
        let known = self.table.names.lock().get(&id).cloned();
        let owner = match known {
            Some(name) if id.owner == id.dir || self.cx.child(id.dir, name.clone()).await? == Some(id.owner) => name,
            _ => dirs::name_of(self.cx, id.dir, id.owner).await?.ok_or(FsError::Stale)?,
        };
        self.note_name(id, owner.clone());
        self.cx.stored_name(id.dir, &[PREFIX, &owner].concat()).await
    }

    /// The ordinary file that a sidecar has become.
    pub(super) async fn file(&self, id: SidecarId) -> FsResult<Ino> {
        if let Some(ino) = self.table.moved.lock().get(&id) {
            return Ok(*ino);
        }
        self.cx.child(id.dir, self.name(id).await?).await?.ok_or(FsError::Stale)
    }

    /// Makes an ordinary file of it, which gets its name only when it is complete.
    /// If the owner has several hard links, only the name in use keeps the sidecar.
    pub(super) async fn move_out(&self, sidecar: &Sidecar) -> FsResult<()> {
        let (NfsContext { vfs, rq, .. }, id) = (self.cx, sidecar.id);
        let name = self.name(id).await?;
        let (entry, open) = vfs.tmpfile(rq, id.dir, sidecar.attr().mode, libc::O_WRONLY).await?;
        let ino = entry.attr.ino;
        let linked = async {
            if !sidecar.bytes.is_empty() {
                vfs.write(rq, ino, open.fh, 0, sidecar.bytes.clone().into(), libc::O_SYNC).await?;
            }
            if vfs.is_privileged(rq) {
                let (uid, gid) = (Some(sidecar.owner.uid), Some(sidecar.owner.gid));
                vfs.setattr(rq, ino, Change { uid, gid, ..Change::default() }).await?;
            }
            vfs.link(rq, ino, id.dir, name).await
        };
        let linked = linked.await;
        vfs.release(rq, ino, open.fh).await;
        match linked {
            Ok(_) => self.remove(id).await.map(|()| _ = self.table.moved.lock().put(id, ino)),
            Err(FsError::Exists) => self.remove(id).await,
            Err(e) => Err(e),
        }
    }
}
