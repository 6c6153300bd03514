//! A leader transfers leadership before its server ends, before its replica is removed, or on request (PROTOCOL 24).
//!
//! Followers miss a stopped leader after half a second and more. So the leader chooses a voter that would lead, holds
//! new commands back until that voter has its whole log, requests that it campaign at once, and votes for it. Where
//! these two are a majority, the group is without a leader for some round trips. Where they are not (with more than
//! three voters, or between two sets of them), the others' promises are in the way, and the leader falls silent as in
//! `resign.rs`. It does that, too, when the successor is of the earlier version and does not know the request. A
//! command that was held back was never in the log: it gets the reply "not the leader", or proceeds if this replica
//! stays the leader.
//!
//! # Why no read is stale
//!
//! A leader serves reads by itself while a quorum keeps the promise to elect no other replica (`read.rs`). The
//! successor breaks that promise. Nevertheless no leader has a lease while another one leads:
//!
//! 1. **The leader gives its lease up first.** It sets `voted_away` before it sends the request. Each read under a
//!    lease checks that mark after it has read the state. Where the mark was not set, the request had not been sent,
//!    and no other replica led because of it when the state was read.
//! 2. **It does not take the lease back in this term**, whatever the successor replies: the request may arrive late, or
//!    twice. If no voter takes over, each read costs a round until the next election. The mark need not be on the disk,
//!    because a replica that restarts does not resume its term (PROTOCOL 23).
//! 3. **Only the promise to this leader is broken.** The successor obeys only while it follows this leader's term. When
//!    that term was won, the leases of all earlier leaders were over: a quorum elected it, and one of its voters was
//!    also among those that had promised otherwise. This voter had waited for the end of its promise; or it was the
//!    earlier leader, or had such a request from it, and both end a lease by `voted_away`. (If it had the request from
//!    a leader in between, the same was true when that leader was elected.) No earlier leader gets a lease after that,
//!    because the quorum replies to it with the newer term.
//! 4. **No newer leader is deceived.** The successor first stops acknowledging appends, and then asks openraft which
//!    leader it follows (`campaign_for`). If it has acknowledged an append of a newer leader, the reply shows it, and
//!    there is no campaign. An append that arrives later is not acknowledged, and grants no lease.
//!
//! Reads that query the others first rest on no promise. The election itself is an ordinary one: votes and logs decide
//! as always, so a transfer request can neither make two leaders of one term nor lose an entry that is committed.
//!
//! A request that comes late could still depose a leader that went on. So the successor obeys only while its log ends
//! where the request says: a leader that went on has written more.

use super::{
    Group, GroupShared,
    elect::quorum,
    resign::{Electors, SILENCE},
};
use crate::{
    api::{Machine, ProposeError},
    net::{Lead, PeerBody, PeerReply, PeerReplyBody},
    raft::LogId,
};
use fusefs_types::{ReplicaId, cluster::Member};
use openraft::ServerState;
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::Instant;

/// Commands are held back for this long, until those before them have their replies and the successor has the log.
const CATCH_UP: Duration = Duration::from_millis(300);
/// For so long they are held back until the successor leads.
const ELECTION: Duration = Duration::from_secs(1);
/// Voters that get the request to campaign, one after the other, before the leader goes on.
const SUCCESSORS_MAX: usize = 2;
/// openraft compares with `<=`.
const BEHIND_THE_LEASE: Duration = Duration::from_millis(1);

/// The state that the leadership transfers of a replica share.
#[derive(Default)]
pub(crate) struct Transfer {
    /// One at a time.
    turn: tokio::sync::Mutex<()>,
    replied: tokio::sync::Notify,
}

impl Transfer {
    /// Notes that a batch of commands got its reply.
    pub(super) fn replied(&self) {
        self.replied.notify_waiters();
    }
}

/// While it lives, new commands wait.
struct Held<M: Machine>(Arc<GroupShared<M>>);

impl<M: Machine> Held<M> {
    fn new(group: &Arc<GroupShared<M>>) -> Self {
        group.queue.lock().held = true;
        Held(Arc::clone(group))
    }
}

impl<M: Machine> Drop for Held<M> {
    fn drop(&mut self) {
        self.0.queue.lock().held = false;
        match self.0.check_leader() {
            Ok(()) => self.0.dispatch(),
            Err(e) => self.0.fail_queue(&e),
        }
    }
}

impl<M: Machine> Group<M> {
    /// Has another replica lead: `to`, or the fit voter with the longest log. Ok: this one does not lead any more, or
    /// did not before, or `to` is this one. A caller may give up at any time; then the successor may still take over.
    ///
    /// # Errors
    /// Unavailable: no voter took over, this one leads on. Stopped.
    pub async fn transfer_leader(&self, to: Option<ReplicaId>) -> Result<(), ProposeError> {
        let inner = &self.0;
        let _turn = inner.transfer.turn.lock().await;
        if let Some(why) = inner.stopped() {
            return Err(ProposeError::Stopped(why));
        }
        if inner.leads().is_none() || to == Some(inner.key.replica) {
            return Ok(());
        }
        // No member comes or goes meanwhile: the leader's log would be longer than its successor's, and get no vote.
        let Ok(Ok(_same_members)) = tokio::time::timeout(CATCH_UP, inner.changing.turn.acquire()).await else {
            return Err(ProposeError::Unavailable);
        };
        inner.find_successor(to).await;
        if inner.leads().is_none() { Ok(()) } else { Err(ProposeError::Unavailable) }
    }
}

impl<M: Machine> GroupShared<M> {
    async fn find_successor(self: &Arc<Self>, to: Option<ReplicaId>) {
        self.wake();
        let found = self.electors();
        let wanted = |voter: &Member| to.is_none_or(|to| voter.replica == to);
        // A leader that its peers cannot reach gets no request for its vote.
        let votes = !self.is_inbound_blocked();
        let pair = |voter: &Member| BTreeSet::from([self.key.replica.0, voter.replica.0]);
        let elects = |voter: &Member| votes && quorum(&found.configs, &pair(voter));
        let direct: Vec<Member> = found.others.iter().filter(|v| wanted(v) && elects(v)).cloned().collect();
        if direct.is_empty() {
            return self.find_in_silence(found, to).await;
        }
        let mut would = self.would_lead(found.term, &direct).await.would;
        let stored = self.links.stored.borrow().clone();
        let mut next: Vec<Member> = direct.into_iter().filter(|voter| would.remove(&voter.replica.0)).collect();
        next.sort_by_key(|voter| Reverse(stored.get(&voter.replica.0).copied()));
        if !next.is_empty() {
            self.wait_until_it_may_vote().await;
        }
        let mut known = true;
        for voter in next.iter().take(SUCCESSORS_MAX) {
            if self.leads() != Some(found.term) {
                return;
            }
            known &= self.request_campaign(voter, found.term).await;
        }
        // It has no lease any more, and would confirm each read with the others until the next election.
        if !known && self.leads() == Some(found.term) {
            self.find_in_silence(found, to).await;
        }
    }

    /// Falls silent if a voter would lead then: `to`, or any.
    async fn find_in_silence(self: &Arc<Self>, mut found: Electors, to: Option<ReplicaId>) {
        let wanted = |voter: &Member| to.is_none_or(|to| voter.replica == to);
        found.others.sort_by_key(|voter| !wanted(voter));
        let mut replies = self.would_lead(found.term, &found.others).await;
        if !self.is_inbound_blocked() {
            // It votes while it is silent. From two voters to two others nothing is decided without that.
            replies.reached.insert(self.key.replica.0);
        }
        let one = found.others.iter().any(|voter| wanted(voter) && replies.would.contains(&voter.replica.0));
        if one && quorum(&found.configs, &replies.reached) {
            self.wait_in_silence(found.term).await;
        }
    }

    /// A leader votes for another replica only when it has led for longer than a promise holds: openraft takes its own
    /// election for one.
    async fn wait_until_it_may_vote(&self) {
        if let Ok(Some(since)) = self.raft.with_raft_state(|state| state.vote_last_modified()).await {
            tokio::time::sleep_until(since + self.settings.timers.lease + BEHIND_THE_LEASE).await;
        }
    }

    /// Has one voter campaign, and waits for the result. False: the voter does not know the request.
    async fn request_campaign(self: &Arc<Self>, to: &Member, term: u64) -> bool {
        let _held = Held::new(self);
        let Some(last) = self.caught_up(to.replica, term).await else { return true };
        // This happens before the request is sent; see above.
        if !self.settings.injected.keeps_lease {
            self.voted_away(term + 1);
        }
        self.keep_promise().await;
        tracing::info!("group {}: replica {} transfers leadership to {}", self.key.group, self.key.replica, to.replica);
        let ordered = self.links.call(to, PeerBody::Lead(Lead { term, last }));
        match tokio::time::timeout(self.settings.timers.lease / 2, ordered).await {
            Ok(Ok(PeerReply(PeerReplyBody::Refused(_)))) => return false,
            Ok(Ok(reply)) if !matches!(reply.0, PeerReplyBody::Lead(true)) => {}
            // Wait even without a reply: it may have been lost, and the successor may campaign.
            _ => self.wait_for_leader(ELECTION).await,
        }
        true
    }

    /// The way without a request to campaign: the promises to a silent leader expire.
    async fn wait_in_silence(self: &Arc<Self>, term: u64) {
        let _held = Held::new(self);
        let _ = tokio::time::timeout(CATCH_UP, self.all_replied()).await;
        if self.leads() == Some(term) {
            self.fall_silent();
            self.wait_for_leader(SILENCE).await;
        }
    }

    /// Waits until no command is on its way and a voter has the whole log, whose end is returned.
    async fn caught_up(&self, voter: ReplicaId, term: u64) -> Option<LogId> {
        let until = Instant::now() + CATCH_UP;
        tokio::time::timeout_at(until, self.all_replied()).await.ok()?;
        let last = self.log.ends(self.key).1.filter(|last| last.leader_id.term == term)?;
        let mut stored = self.links.stored.subscribe();
        let has_all = |all: &BTreeMap<u64, (u64, u64)>| all.get(&voter.0).is_some_and(|at| *at >= (term, last.index));
        let reached = tokio::time::timeout_at(until, stored.wait_for(has_all)).await;
        matches!(reached, Ok(Ok(_))).then_some(last)
    }

    async fn all_replied(&self) {
        loop {
            let replied = self.transfer.replied.notified();
            if self.queue.lock().in_flight == 0 {
                return;
            }
            replied.await;
        }
    }

    /// Waits until another replica is known to lead.
    async fn wait_for_leader(&self, limit: Duration) {
        let mut metrics = self.metrics.clone();
        let other = metrics.wait_for(|m| m.state != ServerState::Leader && m.current_leader.is_some());
        let _ = tokio::time::timeout(limit, other).await;
    }

    /// Obeys a leader that transfers leadership to this replica. False: it does not campaign.
    pub(super) async fn take_over(self: &Arc<Self>, request: Lead) -> bool {
        let same_log = self.log.ends(self.key).1 == Some(request.last);
        if !same_log || !self.follows(request.term) || !self.fit() || self.campaigning.swap(true, Ordering::AcqRel) {
            return false;
        }
        let inner = Arc::clone(self);
        // A task of its own, which ends in order although the leader's call may not.
        let campaign = tokio::spawn(async move {
            let begun = inner.campaign_for(request.term).await;
            inner.campaigning.store(false, Ordering::Release);
            begun
        });
        campaign.await.unwrap_or(false)
    }
}
