//! Keeps the file of a contended name open between its lookup and its use.

use super::Coherence;
use crate::vfs::{
    handle::OpenTable,
    kernel_cache::{DirName, RETRY_TIMEOUT},
};
use fusefs_types::{
    FsError, FsResult, Hlc, Ino,
    ops::{Read, ReadReply},
};
use std::sync::Arc;
use tokio::time::{Instant, sleep_until};

/// Makes a file count as open here until it is dropped.
pub(crate) struct HeldFile {
    open: Arc<OpenTable>,
    ino: Ino,
}

impl HeldFile {
    pub(crate) fn new(open: &Arc<OpenTable>, ino: Ino) -> HeldFile {
        open.opening(ino);
        HeldFile { open: open.clone(), ino }
    }
}

impl Drop for HeldFile {
    fn drop(&mut self) {
        self.open.abandon(self.ino);
    }
}

impl Coherence {
    /// Opens an inode at its partition. NotFound: it was freed, or has no name and nothing here has kept it.
    ///
    /// The kernel has resolved the path during this call, so the file may have lost its name since. The name goes along
    /// only to let a read lease open the file's neighbors, and costs a second RPC if it is outdated.
    pub(crate) async fn open_inode(&self, ino: Ino, write: bool, beyond: Option<Hlc>) -> FsResult<ReadReply> {
        let is_kept = self.open.has_handle(ino) || self.held.lock().contains_key(&ino);
        let (meta, name) = (&self.cache.meta, self.given_name(ino));
        let reply = match meta.read(Read::Open { ino, write, name: name.clone(), beyond }).await {
            Err(FsError::NotFound) if name.is_some() => meta.read(Read::Open { ino, write, name: None, beyond }).await,
            reply => reply,
        };
        match reply? {
            ReadReply::Attr(attr) | ReadReply::Extents { attr, .. } if attr.nlink == 0 && !is_kept => {
                Err(FsError::NotFound)
            }
            reply => Ok(reply),
        }
    }

    /// An inode is gone that the kernel has come to. Returns whether it may have come by a name, whose next lookups
    /// then hold their file.
    pub(crate) fn lost(&self, ino: Ino) -> bool {
        self.cache.expire(ino);
        let Some(given) = self.names.with(|names, _| names.given.take(ino)) else { return false };
        self.contend(given.name);
        true
    }

    /// A call by this name gets ESTALE.
    pub(crate) fn contend(&self, name: DirName) {
        self.cache.names.drop_name(name.0, &name.1);
        self.names.with(|names, now| names.contend(name, now));
    }

    /// Whether a lookup of this name must hold its file.
    pub(crate) fn is_contended(&self, name: &DirName) -> bool {
        self.names.with(|names, now| names.is_contended(name, now))
    }

    /// Keeps a file that its partition has just opened for as long as the call may take.
    pub(crate) fn hold(&self, file: HeldFile) {
        let (ino, end) = (file.ino, Instant::now() + RETRY_TIMEOUT);
        if self.held.lock().insert(ino, end).is_some() {
            return;
        }
        let held = self.held.clone();
        self.channel.runtime.spawn(async move {
            let prolonged = || {
                let mut held = held.lock();
                held.get(&ino).copied().filter(|end| Instant::now() < *end).or_else(|| held.remove(&ino).and(None))
            };
            while let Some(end) = prolonged() {
                sleep_until(end).await;
            }
            drop(file);
        });
    }
}
