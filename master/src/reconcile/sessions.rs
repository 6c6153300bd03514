//! Ends of sessions, expiry, and ranges of inode numbers.

use crate::core::Leading;
use fusefs_cluster_state::{
    ClusterCommand,
    command::SessionEnded,
    record::{Grant, Session},
};
use fusefs_types::{
    FsError, PartitionId,
    cluster::{NodeCall, VolumeState},
    txn::Internal,
};
use futures::future::join_all;
use std::collections::BTreeMap;

impl Leading<'_> {
    pub(super) async fn session_pass(&self) {
        let ending: Vec<Session> = self.view(|s| s.sessions().filter(|x| x.ending.is_some()).cloned().collect());
        join_all(ending.iter().map(|s| self.tell_partitions(s))).await;
        self.deliver_ranges().await;
        self.grant_ranges().await;
    }

    /// Ends sessions that were not renewed for `session_ttl_ms`. That is a committed decision. Silence counts only
    /// while this master would hear of a living client (`memory/deafness.rs`). The last lease of it must be without a
    /// gap: the client may have come back during one.
    ///
    /// A node mounts an attached volume once. So a session whose lease is over ends at once when the node has made the
    /// mount anew, as after a power cut: nothing of it can come back. While its journal is written to the volume it has
    /// a lease. A new mount that finds such a journal in another directory has its own session by then: so it gets the
    /// time of a lease to take the earlier one over.
    pub(super) async fn expiry_pass(&self) {
        let now = self.clock.boot_ns();
        let begun_ns = self.now_ns().saturating_sub(self.settings.lease_ms.saturating_mul(1_000_000));
        let expired: Vec<_> = {
            let mut memory = self.memory.lock();
            let silent_ms = self.settings.node_silent_ms;
            let late_ms = silent_ms.saturating_add(self.settings.background_ms);
            self.view(|s| memory.note_deafness(s, now, silent_ms, late_ms));
            let silent = |x: &Session, ms: u64| memory.counted_silence_ms(x.id, now) > ms;
            let (lease, ttl) = (self.settings.lease_ms, self.settings.session_ttl_ms);
            self.view(|s| {
                let open = || s.sessions().filter(|x| x.ending.is_none());
                // When the newest living mount of each attachment was made.
                let mut newest = BTreeMap::new();
                let lives = |x: &Session| memory.idle_ms(x.id, now) <= lease;
                for x in open().filter(|x| x.token.attach != 0 && x.opened_ns <= begun_ns && lives(x)) {
                    let made = newest.entry((x.volume, x.token.attach)).or_insert(x.opened_ns);
                    *made = x.opened_ns.max(*made);
                }
                let again = |x: &Session| newest.get(&(x.volume, x.token.attach)).is_some_and(|at| *at > x.opened_ns);
                let gone = |x: &Session| silent(x, ttl) && memory.unbroken_silence_ms(x.id, now) > lease.min(ttl);
                let over = |x: &&Session| gone(x) || (silent(x, lease) && again(x));
                open().filter(over).map(|x| x.id).collect()
            })
        };
        for session in expired {
            tracing::info!(%session, "session expired");
            if self.end(session, None, 0).await.is_err() {
                return;
            }
        }
    }

    async fn tell_partitions(&self, s: &Session) {
        let Some(ending) = &s.ending else { return };
        let end = Internal::EndSession { session: s.id, revoked: ending.revoked };
        let told = join_all(ending.pending.iter().map(|p| {
            let call = NodeCall::Command(*p, end.clone());
            async move { self.told(*p, &call).await.then_some(*p) }
        }))
        .await;
        let partitions: Vec<PartitionId> = told.into_iter().flatten().collect();
        if !partitions.is_empty() {
            let at_ns = self.now_ns();
            // If the commit fails, the next round tells them again, which is idempotent.
            let _ = self.commit(ClusterCommand::SessionEnded(SessionEnded { session: s.id, partitions, at_ns })).await;
        }
    }

    pub(super) async fn told(&self, partition: PartitionId, call: &NodeCall) -> bool {
        match self.order_leader(partition, call).await {
            Ok(_) => true,
            // The partition knew already, and has forgotten the session since.
            Err(r) => {
                let known = matches!(r.error, FsError::Stale | FsError::NotAttached);
                if !known {
                    tracing::debug!(%partition, error = %r.error, "a partition could not be told of a session's end");
                }
                known
            }
        }
    }

    /// Grants that were committed but have not reached their partition.
    async fn deliver_ranges(&self) {
        let undelivered: Vec<(PartitionId, Grant)> =
            self.view(|s| s.partitions().flat_map(|p| p.undelivered.iter().map(|g| (p.id, *g))).collect());
        for (partition, grant) in undelivered {
            let grant_range = Internal::GrantRange { range: grant.range, generation: grant.generation };
            if self.order_leader(partition, &NodeCall::Command(partition, grant_range)).await.is_ok() {
                let _ = self.commit(ClusterCommand::RangeDelivered((partition, grant))).await;
            }
        }
    }

    /// The next range is granted ahead of need (PROTOCOL 2).
    async fn grant_ranges(&self) {
        let low: Vec<PartitionId> = {
            let memory = self.memory.lock();
            let low =
                |p: &PartitionId| memory.leaders.get(p).is_some_and(|l| l.inos_left < self.settings.range_low_water);
            self.view(|s| {
                let ready = s.volumes().filter(|v| v.state == VolumeState::Ready);
                let all = ready.flat_map(|v| v.partitions.iter().copied()).filter(low);
                all.filter(|p| s.partition(*p).is_some_and(|p| p.undelivered.is_empty())).collect()
            })
        };
        for partition in low {
            if self.commit(ClusterCommand::GrantRange(partition)).await.is_ok() {
                // Until the next report the number is not known; without this the next round would grant again.
                if let Some(l) = self.memory.lock().leaders.get_mut(&partition) {
                    l.inos_left = u64::MAX;
                }
            }
        }
        self.deliver_ranges().await;
    }
}
