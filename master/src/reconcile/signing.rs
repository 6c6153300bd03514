//! Switches to signed URLs each store whose mounts get its keys although no operator has asked for that.

use super::context::JobContext;
use crate::calls::signing::{can_sign, is_undecided};
use fusefs_cluster_state::{ClusterCommand, ClusterState};
use fusefs_types::{StoreId, cluster::StoreRecord, ops::SIGNING_LEVEL};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;

/// A store that did not respond is probed again after this time.
const SOON: Duration = Duration::from_secs(60);
/// And one that has failed the probe, which may be upgraded.
const LATER: Duration = Duration::from_secs(6 * 3600);

/// When each store is probed next.
#[derive(Default)]
pub(super) struct SigningSwitch(BTreeMap<StoreId, Instant>);

/// Mounts of the last release need keys, also when their client restarts.
fn are_all_ready(cx: JobContext<'_>) -> bool {
    let memory = cx.memory.lock();
    cx.view(|s| can_sign(s) && memory.builds.have_all_clients(s, SIGNING_LEVEL))
}

impl SigningSwitch {
    /// Probes at most one store.
    pub(super) async fn step(&mut self, cx: JobContext<'_>) {
        self.0.retain(|_, next| *next > Instant::now());
        let is_due = |s: &ClusterState, store: &StoreRecord| is_undecided(s, store) && !self.0.contains_key(&store.id);
        let due = cx.view(|s| s.stores().find(|store| is_due(s, store)).cloned());
        let Some(store) = due.filter(|_| are_all_ready(cx)) else { return };
        self.0.insert(store.id, Instant::now() + SOON);
        let access = match cx.stores.check_signing(&store, cx.rng.next_u64()).await {
            Ok(access) => access,
            Err(why) => {
                tracing::warn!(store = store.name, %why, "mounts get the store's keys, since signed URLs fail");
                self.0.insert(store.id, Instant::now() + if why.is_transient() { SOON } else { LATER });
                return;
            }
        };
        if cx.view(|s| s.store(store.id).is_some_and(|now| is_undecided(s, now)))
            && are_all_ready(cx)
            && cx.commit(ClusterCommand::SetSigning((store.id, access))).await.is_ok()
        {
            tracing::warn!(
                store = store.name,
                "mounts get signed URLs now; rotate the store's keys, which they have had"
            );
        }
    }
}
