//! The root of a mount while the cluster does not respond. `df` opens and stats the mount point before it asks for the
//! figures, and one mount that hangs would stop it for the whole machine. Nothing below the root is served this way. A
//! client that starts during the outage knows no attributes of the root, so `df` waits then.

use super::{Vfs, cache::overlay, ns};
use fusefs_data_path::Deadline;
use fusefs_types::{
    Attr, FsResult, Ino,
    ops::{Read, ReadReply},
};
use futures::FutureExt;
use std::{sync::atomic::Ordering, time::Duration};

/// How long a request waits for the root's attributes: longer than a failover.
const ROOT_PATIENCE: Duration = Duration::from_secs(2);
/// The same within that time after one has waited in vain. `df` makes several.
const ROOT_PATIENCE_AGAIN: Duration = Duration::from_millis(100);

impl Vfs {
    /// Learns the root's attributes in the background, for a mount that no program uses before an outage. 1 RPC.
    pub(crate) fn fetch_root(&self) {
        let (meta, inodes, ino) = (self.meta.clone(), self.cache.inodes.clone(), self.settings.root);
        tokio::spawn(async move {
            if let Ok(Ok(ReadReply::Attr(attr))) =
                tokio::time::timeout(ROOT_PATIENCE, meta.read(Read::GetAttr { ino })).await
            {
                inodes.put(&attr, 0);
            }
        });
    }

    /// Fails if the session is known to have ended, and does not wait for a lease.
    pub(super) fn check_session(&self) -> FsResult<()> {
        self.check_lease().now_or_never().unwrap_or(Ok(()))
    }

    /// [`Vfs::check_lease`], then [`Vfs::attr`]. For the root, after a while, the last known attributes, valid for no
    /// time.
    pub(super) async fn attr_or_last_known(&self, ino: Ino) -> FsResult<(Attr, u64)> {
        let current = async {
            self.check_lease().await?;
            self.cache.attr(ino).await
        };
        let known = if ino == self.settings.root { self.cache.inodes.newest(ino) } else { None };
        let Some(known) = known else { return current.await };
        let is_again = self.cache.now() < self.root_silent_until.load(Ordering::Relaxed);
        let patience = Deadline::after(Some(if is_again { ROOT_PATIENCE_AGAIN } else { ROOT_PATIENCE }));
        if let Some(reply) = patience.wait(current).await {
            return reply;
        }
        if !is_again {
            self.root_silent_until.store(self.cache.now().saturating_add(ns(ROOT_PATIENCE)), Ordering::Relaxed);
        }
        Ok((overlay(self.cache.inodes.newest(ino).unwrap_or(known), self.cache.untold(ino)), 0))
    }

    /// [`Vfs::check_lease`], but the root does not wait for a lease.
    pub(super) async fn check_lease_below_root(&self, ino: Ino) -> FsResult<()> {
        if ino == self.settings.root { self.check_session() } else { self.check_lease().await }
    }
}
