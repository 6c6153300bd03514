//! What a mount reports to the partitions on its own, once a second and only if there is something: which files it
//! has closed, and which replies of an idle partition have reached their receivers (PROTOCOL 16, 22).

use crate::{events::SessionListener, state::SessionState};
use fusefs_types::{FsError, Ino, PartitionId, ops::Read};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// How often a mount reports to the partitions.
const TELL_EVERY: Duration = Duration::from_secs(1);
/// How long one partition is tried: it queries for what it does not receive.
const TELL_FOR: Duration = Duration::from_secs(5);

/// Runs until the session ends. At most 1 small RPC per partition and turn.
pub(crate) async fn keep(inner: Arc<SessionState>, listener: Arc<dyn SessionListener>) {
    while !inner.lease.ended() {
        let woken = tokio::time::timeout(TELL_EVERY, inner.tell_now.notified()).await.is_ok();
        // Taken before the look at what is closed: an open that comes later has a higher number.
        let order = inner.next_order();
        let mut news: BTreeMap<PartitionId, Vec<Ino>> = BTreeMap::new();
        let routes = inner.cache.routes();
        for ino in listener.closed() {
            if let Some(partition) = routes.owner(ino.into()) {
                news.entry(partition.id).or_default().push(ino);
            }
        }
        if !woken {
            for partition in inner.acks.lock().idle() {
                news.entry(partition).or_default();
            }
        }
        let told = news.into_iter().map(|(partition, inos)| {
            let read = Read::Close { inos: inos.clone(), order };
            let inner = &inner;
            async move { (inos, tokio::time::timeout(TELL_FOR, inner.ask_partition(partition, &read)).await) }
        });
        for (inos, result) in futures::future::join_all(told).await {
            match result {
                // Again in the next turn: thousands of kept files would stay in the leader's table.
                Err(_) | Ok(Err(FsError::Unavailable)) => listener.released(&inos),
                Ok(Err(error)) => tracing::debug!(%error, "closes not told"),
                Ok(Ok(_)) => {}
            }
        }
    }
}
