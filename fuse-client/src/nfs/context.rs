//! What a procedure works with.

use super::convert::Handles;
use crate::vfs::{Change, Lookup, Request, Vfs};
use bytes::Bytes;
use fusefs_types::{Attr, FsError, FsResult, Ino, limits};
use nfs3_types::nfs3::{diropargs3, nfs_fh3, post_op_attr, wcc_data};
use unicode_normalization::UnicodeNormalization;

/// One call.
pub(super) struct NfsContext<'a> {
    pub vfs: &'a Vfs,
    pub handles: Handles,
    pub rq: &'a Request,
    /// Whether a name that is missing stands for its other Unicode form.
    pub folds_forms: bool,
}

impl NfsContext<'_> {
    pub(super) fn ino(&self, handle: &nfs_fh3) -> FsResult<Ino> {
        self.handles.ino(&handle.data)
    }

    /// A directory, and a name in it.
    pub(super) async fn place(&self, place: &diropargs3<'_>) -> FsResult<(Ino, Bytes)> {
        let dir = self.ino(&place.dir)?;
        Ok((dir, self.stored_name(dir, place.name.as_ref()).await?))
    }

    /// The Unicode forms that a missing name stands for. A Mac sends composed names whatever it has listed, and a
    /// volume may have decomposed ones.
    fn other_forms(&self, given: &[u8]) -> Vec<Bytes> {
        let Some(text) = str::from_utf8(given).ok().filter(|text| self.folds_forms && !text.is_ascii()) else {
            return Vec::new();
        };
        let forms: [String; 2] = [text.nfc().collect(), text.nfd().collect()];
        forms.into_iter().filter(|form| form != text && form.len() <= limits::NAME_MAX).map(Bytes::from).collect()
    }

    /// The form of a name that the directory has, else the given one.
    pub(super) async fn stored_name(&self, dir: Ino, given: &[u8]) -> FsResult<Bytes> {
        let (name, others) = (Bytes::copy_from_slice(given), self.other_forms(given));
        if !others.is_empty() && self.child(dir, name.clone()).await?.is_none() {
            for other in others {
                if self.child(dir, other.clone()).await?.is_some() {
                    return Ok(other);
                }
            }
        }
        Ok(name)
    }

    /// Tries a mutation that takes a name away with each form in turn. A lookup could not tell a repeated call which
    /// form its first copy has found, and it must send the same mutations.
    pub(super) async fn take_name<F: Future<Output = FsResult<()>>>(
        &self,
        given: &[u8],
        mutation: impl Fn(Bytes) -> F,
    ) -> FsResult<()> {
        let mut done = mutation(Bytes::copy_from_slice(given)).await;
        for other in self.other_forms(given) {
            if done == Err(FsError::NotFound) {
                done = mutation(other).await;
            }
        }
        done
    }

    /// The inode of exactly this name, which may come from the cache.
    pub(super) async fn child(&self, dir: Ino, name: Bytes) -> FsResult<Option<Ino>> {
        Ok(match self.vfs.lookup(self.rq, dir, name).await? {
            Lookup::Found(entry) => Some(entry.attr.ino),
            Lookup::Absent(_) => None,
        })
    }

    /// The attributes ahead of a change. The first change after a commit asks the partition: cached ones would make
    /// the client keep pages that another mount has overwritten.
    pub(super) async fn before(&self, ino: Ino) -> Option<Attr> {
        match self.vfs.data().dirty_attr(ino) {
            Some(_) => self.attr(ino).await.ok(),
            None => self.vfs.current_attr(self.rq, ino).await.ok(),
        }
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

    /// The same for a directory that the operation has changed. Other mounts may have changed it at the same time, so
    /// its earlier state is not claimed.
    pub(super) async fn changed(&self, ino: Ino) -> wcc_data {
        self.handles.changed(None, self.attr(ino).await.ok())
    }
}
