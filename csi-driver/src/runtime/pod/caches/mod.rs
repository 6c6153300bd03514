//! Disk caches that live on the node and outlast their pods (docs/design/csi.md#node-cache). Clients fill them. The
//! plugin decides which directory a mount gets, keeps all of them under one limit, and removes them.
//! Older clients ignore the directory's descriptor. The caches work with both fuse pods and `mountd`.

mod content;
mod shelf;
#[cfg(test)]
mod tests;

use crate::{
    CsiResult, Fault,
    node::contract::MountSpec,
    runtime::tokens::{MountTokens, RENEW_PATIENCE},
    valid::VolumeName,
};
use parking_lot::Mutex;
use shelf::{CacheName, CacheShelf};
use std::{
    collections::HashSet,
    io,
    os::fd::OwnedFd,
    path::Path,
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep_until, timeout},
};

/// The plugin's own directory within the one that it is given.
const DIRECTORY: &str = "volume-caches";
/// Between two checks of the limit.
const TRIM_EVERY: Duration = Duration::from_secs(1);
/// Caches whose volumes the masters are asked for in one round: all nodes ask.
const ASKED_PER_ROUND: usize = 4;

/// The disk caches of a node.
pub struct NodeCaches {
    shelf: CacheShelf,
    masters: MountTokens,
    /// Keys of the staged volumes; None = not known yet.
    mounted: Mutex<Option<HashSet<String>>>,
}

impl NodeCaches {
    /// Keeps caches of `bytes` in total below `dir`, and looks for deleted volumes every `period`. Without a size there
    /// are none, and those of an earlier plugin are removed.
    pub fn start(dir: &Path, bytes: Option<u64>, masters: MountTokens, period: Duration) -> Option<Arc<NodeCaches>> {
        let shelf = CacheShelf::new(dir.join(DIRECTORY), bytes.unwrap_or(0));
        if bytes.is_none() {
            spawn_blocking(move || shelf.clear());
            return None;
        }
        let caches = Arc::new(NodeCaches { shelf, masters, mounted: Mutex::default() });
        tokio::spawn(keep_limit(Arc::downgrade(&caches)));
        tokio::spawn(follow_deletions(Arc::downgrade(&caches), period));
        Some(caches)
    }

    /// Finds or makes the cache of a new mount. A disk that fails does not fail the mount.
    pub(super) async fn prepare(self: &Arc<Self>, spec: &MountSpec) -> CsiResult<()> {
        let number = self.masters.number_of(&spec.name).await?;
        let number = number.ok_or_else(|| Fault::unavailable(format!("the masters list no volume {}", spec.name)))?;
        let (this, name) = (self.clone(), CacheName { volume: spec.name.clone(), number, key: spec.key.clone() });
        if let Some(mounted) = &mut *self.mounted.lock() {
            mounted.insert(spec.key.clone());
        }
        let made = spawn_blocking(move || this.shelf.prepare(&name)).await;
        if let Err(error) = made.unwrap_or_else(|e| Err(io::Error::other(e))) {
            tracing::warn!(volume = spec.volume, %error, "its disk cache on the node cannot be made");
        }
        Ok(())
    }

    /// Directory and size of a mount's cache, for a mount host of this user. Needs no master.
    pub(super) fn open(&self, key: &str, user: u32) -> io::Result<(OwnedFd, u64)> {
        Ok((self.shelf.open(key, user)?.into(), self.shelf.bytes))
    }

    /// Notes the keys of all staged volumes.
    pub(super) fn set_mounted(&self, keys: &HashSet<String>) {
        *self.mounted.lock() = Some(keys.clone());
    }

    fn is_mounted(&self, name: &CacheName) -> bool {
        self.mounted.lock().as_ref().is_none_or(|keys| keys.contains(&name.key))
    }

    async fn remove_if_deleted(self: Arc<Self>, name: CacheName) {
        let Ok(volume) = VolumeName::parse(&name.volume) else { return };
        if timeout(RENEW_PATIENCE, self.masters.is_deleted(&volume, name.number)).await.unwrap_or(false) {
            tracing::info!(volume = name.volume, "removing the disk cache of a deleted volume");
            let _ = spawn_blocking(move || self.shelf.discard(&name)).await; // a later round repeats it
        }
    }
}

async fn keep_limit(caches: Weak<NodeCaches>) {
    while let Some(caches) = caches.upgrade() {
        let trim = move || caches.shelf.trim(|name| caches.is_mounted(name), caches.shelf.shortage());
        let _ = spawn_blocking(trim).await; // it logs what fails
        sleep_until(Instant::now() + TRIM_EVERY).await;
    }
}

/// Asks for the volumes of all caches without a mount, in turn.
async fn follow_deletions(caches: Weak<NodeCaches>, period: Duration) {
    let mut waiting = Vec::new();
    loop {
        sleep_until(Instant::now() + period).await;
        let Some(caches) = caches.upgrade() else { return };
        if waiting.is_empty() {
            let lister = caches.clone();
            waiting = spawn_blocking(move || lister.shelf.names()).await.unwrap_or_default();
            waiting.retain(|name| !caches.is_mounted(name));
        }
        for name in waiting.split_off(waiting.len().saturating_sub(ASKED_PER_ROUND)) {
            caches.clone().remove_if_deleted(name).await;
        }
    }
}
