//! Expiry and eviction of sessions.
//!
//! A silent session ends later than usual if the masters fail over or lose contact with its partitions.

use super::context::JobContext;
use async_trait::async_trait;
use fusefs_cluster_state::record::Session;
use fusefs_jobs::{Attempts, BackgroundJob, JobResult};
use fusefs_types::{SessionId, cluster::IMPORTER};
use std::collections::BTreeMap;

/// See the module.
pub(super) struct ExpiryJob<'a> {
    pub cx: JobContext<'a>,
}

#[async_trait]
impl BackgroundJob for ExpiryJob<'_> {
    /// Ends sessions that were not renewed for `session_ttl_ms`. That is a committed decision. Silence counts only
    /// while reports of a live client would reach this master (`memory/unreachable_time.rs`). The last lease of it must
    /// be without a gap: the client may have come back during one.
    ///
    /// A node mounts an attached volume once. So a session whose lease is over ends at once when the node has made the
    /// mount anew, as after a power cut: nothing of it can come back. Otherwise it would keep its open files for
    /// `session_ttl_ms`. While its journal is written to the volume it has a lease. A new mount that finds such a
    /// journal in another directory has its own session by then: so it gets the time of a lease to take the earlier one
    /// over.
    async fn step(&mut self, _: &Attempts) -> JobResult {
        let now = self.cx.clock.boot_ns();
        let begun_ns = self.cx.now_ns().saturating_sub(self.cx.settings.lease_ms.saturating_mul(1_000_000));
        let expired: Vec<_> = {
            let mut memory = self.cx.memory.lock();
            let silent_ms = self.cx.settings.node_silent_ms;
            let late_ms = silent_ms.saturating_add(self.cx.settings.background_ms);
            self.cx.view(|s| memory.note_unreachable(s, now, silent_ms, late_ms));
            let silent = |x: &Session, ms: u64| memory.counted_silence_ms(x.id, now) > ms;
            let (lease, ttl) = (self.cx.settings.lease_ms, self.cx.settings.session_ttl_ms);
            self.cx.view(|s| {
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
                let over = |x: &&Session| gone(x) || (silent(x, lease) && (again(x) || x.client == IMPORTER));
                open().filter(over).map(|x| (x.id, again(x))).collect()
            })
        };
        for (session, is_replaced) in expired {
            tracing::info!(%session, "session expired");
            if is_replaced { self.cx.revoke(session).await? } else { self.cx.expire(session).await? }
        }
        for (session, client) in self.due_for_eviction(now) {
            tracing::warn!(%session, ?client, "evicting an unresponsive session that others wait for");
            self.cx.expire(session).await?;
        }
        Ok(())
    }
}

impl ExpiryJob<'_> {
    /// The sessions to evict, each with the description of its client. The client is silent beyond its lease, or does
    /// not respond to a recall, and all its partitions have a leader to fence it.
    fn due_for_eviction(&self, now: u64) -> Vec<(SessionId, String)> {
        // Its last renewal may be this much older than its silence.
        let renewal_ms = self.cx.settings.lease_ms / 3;
        let mut memory = self.cx.memory.lock();
        self.cx.view(|s| {
            memory.keep_silences(|session| s.session(session).is_some());
            let is_due = |x: &&Session| {
                let is_late = |limit_ms: u64| {
                    let is_silent = memory.is_due_for_eviction(x.id, limit_ms + renewal_ms, now)
                        && memory.counted_silence_ms(x.id, now) > self.cx.settings.lease_ms;
                    is_silent || memory.has_missed_recall(x.id, limit_ms, now)
                };
                (memory.contended(x.id, now).is_some() || memory.is_awaited(x.id, now))
                    && s.evict_after_s(x.volume).is_some_and(|seconds| is_late(seconds * 1000))
                    && x.attached.iter().all(|p| memory.leaders.contains_key(p))
            };
            let open = s.sessions().filter(|x| x.ending.is_none());
            open.filter(is_due).map(|x| (x.id, x.client.clone())).collect()
        })
    }
}
