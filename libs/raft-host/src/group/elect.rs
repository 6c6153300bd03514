//! Elections (PROTOCOL 24): openraft's own are off. A replica that misses its leader asks the others whether they miss
//! it, too, and whether its own log would do. It campaigns when a quorum says yes. A removed replica that returns
//! therefore cannot win an election.

use super::{Group, GroupShared};
use crate::{
    api::{Machine, Timers},
    codec::log_id,
    net::{PeerBody, PeerReplyBody, PreVote, raft_net::others},
};
use fusefs_types::{NodeId, cluster::Member};
use futures::future::join_all;
use openraft::ServerState;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::Instant;

/// A replica that should not lead campaigns this much later, so that the others go first.
const UNFIT_PATIENCE: Duration = Duration::from_secs(2);
/// For so long a replica remembers that its leader asked it to take over.
const SUCCESSION: Duration = Duration::from_secs(2);
/// Time between the attempts of replicas that would succeed the same leader, and between those of one.
const STAGGER: Duration = Duration::from_millis(100);
/// A replica that is to go on alone waits this long for a reply from the others. They may be slow.
const LIFE_SIGN: Duration = Duration::from_secs(2);

/// What a replica knows about its leader.
pub(crate) struct Election {
    /// Last append accepted here, or confirmation from the leader's node; `None` = no leader since the start.
    heard: Option<Instant>,
    /// No own attempt before this.
    next_try: Instant,
    /// The silence was noticed and the spread was added.
    armed: bool,
    /// Last change of leadership or term.
    changed: Instant,
    /// Last vote granted to a candidate.
    granted: Option<Instant>,
    /// An own campaign was decided and has not reached openraft yet.
    pending: bool,
    /// The leader asked this replica to take over: until when that holds, and how many were asked before it.
    succession: Option<(Instant, u32)>,
    /// When this replica started.
    started: Instant,
    rng: u64,
}

impl Election {
    /// `led`: the stored vote is for another node's leadership; its lease may still run (PROTOCOL 23).
    pub(crate) fn new(seed: u64, led: bool) -> Self {
        let now = Instant::now();
        let heard = led.then_some(now);
        Election {
            heard,
            next_try: now,
            armed: false,
            changed: now,
            granted: None,
            pending: false,
            succession: None,
            started: now,
            rng: seed | 1,
        }
    }

    pub(crate) fn changed(&mut self) {
        self.changed = Instant::now();
        self.succession = None;
    }

    /// The leader will fall silent and wants a successor; `place` others were asked before this replica.
    pub(crate) fn succeed(&mut self, place: u32) {
        self.succession = Some((Instant::now() + SUCCESSION, place));
    }

    pub(crate) fn changed_within(&self, limit: Duration) -> bool {
        self.changed.elapsed() < limit
    }

    /// Notes an append. False while a campaign is decided: the append must not be acknowledged, because the vote that
    /// this replica is about to give itself would break the promise in the acknowledgement (the leader's lease).
    pub(crate) fn heard(&mut self) -> bool {
        if self.pending {
            return false;
        }
        self.heard = Some(Instant::now());
        self.armed = false;
        true
    }

    /// The leader's node confirmed at that time that the leader was alive, while this replica hibernated.
    pub(crate) fn heard_at(&mut self, at: Option<Instant>) {
        self.heard = self.heard.max(at);
    }

    /// Decides to campaign, unless the leader was in contact meanwhile. Even a sole voter waits for that: a leader that
    /// is no longer a member may still read under the lease that this replica has granted it.
    fn decide(&mut self, timers: &Timers) -> bool {
        self.pending = self.misses_leader(timers);
        self.pending
    }

    pub(crate) fn granted(&mut self) {
        self.granted = Some(Instant::now());
    }

    /// 0..=`of`, different on every replica (xorshift, seeded by the host).
    fn jitter(&mut self, of: Duration) -> Duration {
        self.rng ^= self.rng << 13;
        self.rng ^= self.rng >> 7;
        self.rng ^= self.rng << 17;
        of.mul_f64((self.rng % 1024) as f64 / 1024.0)
    }

    /// Would this replica let another one campaign?
    fn misses_leader(&self, timers: &Timers) -> bool {
        self.heard.is_none_or(|at| at.elapsed() > timers.lease)
            && self.granted.is_none_or(|at| at.elapsed() > timers.lease / 2)
    }
}

impl<M: Machine> Group<M> {
    /// Called several times per second for every group, and less often while it hibernates. `cut_off` = nodes that do
    /// not reach this one.
    pub(crate) fn tend_election(&self, node_alive: &dyn Fn(NodeId) -> bool, cut_off: &[NodeId]) {
        let inner = &self.0;
        if inner.is_hibernating() {
            if !inner.has_leader(node_alive) {
                inner.wake();
            } else if cut_off.is_empty() && !inner.is_inbound_blocked() {
                return;
            }
        }
        let (leader_node, voters) = {
            let metrics = inner.metrics.borrow();
            let unborn = inner.unborn.load(Ordering::Acquire);
            if unborn || inner.stopped().is_some() {
                return;
            }
            let membership = metrics.membership_config.membership();
            let inbound_blocked = !cut_off.is_empty() && {
                let voter = |id: u64| membership.get_node(&id).is_some_and(|n| cut_off.contains(&n.node));
                let (all, cut) =
                    (membership.voter_ids().count(), membership.voter_ids().filter(|id| voter(*id)).count());
                all > 0 && (all - cut) * 2 <= all
            };
            inner.inbound_blocked.store(inbound_blocked, Ordering::Relaxed);
            if metrics.state == ServerState::Leader {
                let voters = membership.voter_ids().count();
                drop(metrics);
                self.tend_leadership(voters);
                return;
            }
            if !membership.voter_ids().any(|id| id == inner.key.replica.0) {
                return;
            }
            let leader = metrics.current_leader.and_then(|id| membership.get_node(&id)).map(|n| n.node);
            (leader, membership.voter_ids().count())
        };
        let dead = leader_node.is_some_and(|node| !node_alive(node));
        if !inner.election.lock().due(&inner.settings.timers, voters, leader_node.is_some(), dead, inner.fit()) {
            return;
        }
        if !inner.campaigning.swap(true, Ordering::AcqRel) {
            let group = self.clone();
            tokio::spawn(async move {
                group.0.campaign().await;
                group.0.campaigning.store(false, Ordering::Release);
            });
        }
    }
}

impl Election {
    /// Is it time for an attempt? Sets the time of the next one.
    fn due(&mut self, timers: &Timers, voters: usize, has_leader: bool, leader_dead: bool, fit: bool) -> bool {
        let now = Instant::now();
        let asked = self.succession.filter(|(until, _)| now < *until).map(|(_, place)| place);
        if voters > 1 {
            let patience = match asked {
                Some(place) => timers.lease + STAGGER * place.min(8),
                None if has_leader && !leader_dead => timers.leader_silent,
                None => timers.lease,
            };
            let late = voters > 2 && !fit;
            let (since, patience) = if late {
                (self.heard.or(Some(self.started)), patience + UNFIT_PATIENCE)
            } else {
                (self.heard, patience)
            };
            if since.is_some_and(|at| now - at <= patience) {
                return false;
            }
            if !self.armed {
                // Replicas notice together; the spread keeps them from splitting the votes.
                self.armed = true;
                let spread = if asked.is_some() { Duration::ZERO } else { self.jitter(timers.lease / 2) };
                self.next_try = self.next_try.max(now + spread);
            }
        }
        if now < self.next_try {
            return false;
        }
        self.next_try = now
            + match (voters, asked) {
                (..=1, _) => timers.lease / 2,
                (_, Some(_)) => STAGGER,
                (_, None) => timers.lease / 2 + self.jitter(timers.lease),
            };
        true
    }
}

/// Are these members a majority of every configuration that holds now?
pub(crate) fn quorum(configs: &[BTreeSet<u64>], members: &BTreeSet<u64>) -> bool {
    configs.iter().all(|c| c.intersection(members).count() * 2 > c.len())
}

impl<M: Machine> GroupShared<M> {
    /// Replies to the pre-vote request that a replica sends before it campaigns.
    pub(crate) fn pre_vote(&self, ask: &PreVote) -> (bool, u64) {
        let (leads, term) = {
            let metrics = self.metrics.borrow();
            (metrics.state == ServerState::Leader, metrics.vote.leader_id.term)
        };
        let (_, last) = self.log.ends(self.key);
        let healthy_leader = leads && !self.links.silent() && self.quorum_fresh();
        let granted =
            !healthy_leader && (leads || self.misses_leader()) && ask.last_log >= last && self.stopped().is_none();
        (granted, term)
    }

    /// Whether the group can go on by itself: most voters respond to this replica, or to its leader. It queries them: a
    /// replica that was just started has not learned of its leader yet, and a leader that is left without most of the
    /// voters calls its followers for ever.
    pub(crate) async fn goes_on(&self) -> bool {
        let (members, configs, leader, term) = {
            let metrics = self.metrics.borrow();
            let m = metrics.membership_config.membership();
            let members: Vec<Member> = m.nodes().map(|(id, node)| node.member(*id)).collect();
            (members, m.get_joint_config().clone(), metrics.current_leader, metrics.vote.leader_id.term)
        };
        // This is above all logs, so a leader refuses only while most voters respond to it.
        let ask = PreVote { term: term + 1, last_log: Some(log_id(u64::MAX, u64::MAX)) };
        let asked = others(members.into_iter(), self.key.replica).into_iter().map(|to| {
            let ask = ask.clone();
            async move {
                let call = self.links.call(&to, PeerBody::PreVote(ask));
                match tokio::time::timeout(LIFE_SIGN, call).await {
                    Ok(Ok(reply)) => match reply.0 {
                        PeerReplyBody::PreVote(granted, _) => Some((to.replica.0, granted)),
                        _ => None,
                    },
                    _ => None,
                }
            }
        });
        let replies: BTreeMap<u64, bool> = join_all(asked).await.into_iter().flatten().collect();
        let led = leader.is_some_and(|id| replies.get(&id) == Some(&false));
        let replied: BTreeSet<u64> = replies.into_keys().chain([self.key.replica.0]).collect();
        led || quorum(&configs, &replied)
    }

    /// See [`Election::heard`].
    pub(crate) fn heard_leader(&self) -> bool {
        self.election.lock().heard()
    }

    /// Whether this replica leads, or its leader's node lives and speaks for the leader.
    fn has_leader(&self, node_alive: &dyn Fn(NodeId) -> bool) -> bool {
        let (leads, node) = {
            let metrics = self.metrics.borrow();
            let node = metrics.current_leader.and_then(|id| metrics.membership_config.membership().get_node(&id));
            (metrics.state == ServerState::Leader, node.map(|node| node.node))
        };
        leads || (node.is_some_and(node_alive) && !self.misses_leader())
    }

    fn misses_leader(&self) -> bool {
        let heard = self.sleep.hibernation_table.heard(self.key.group);
        let mut election = self.election.lock();
        election.heard_at(heard);
        election.misses_leader(&self.settings.timers)
    }

    pub(crate) fn granted_vote(&self) {
        self.election.lock().granted();
    }

    async fn campaign(&self) {
        self.keep_promise().await;
        let (members, configs, term) = {
            let metrics = self.metrics.borrow();
            let m = metrics.membership_config.membership();
            self.links.voters.set(m);
            let members: Vec<Member> = m.nodes().map(|(id, node)| node.member(*id)).collect();
            (members, m.get_joint_config().clone(), metrics.vote.leader_id.term)
        };
        let me = self.key.replica.0;
        let mut granted = BTreeSet::from([me]);
        let (_, last_log) = self.log.ends(self.key);
        let ask = PreVote { term: term + 1, last_log };
        let (tx, mut replies) = tokio::sync::mpsc::unbounded_channel();
        for to in others(members.into_iter(), self.key.replica) {
            let (links, ask, tx) = (Arc::clone(&self.links), ask.clone(), tx.clone());
            let limit = self.settings.timers.lease / 2;
            tokio::spawn(async move {
                let call = links.call(&to, PeerBody::PreVote(ask));
                if let Ok(Ok(reply)) = tokio::time::timeout(limit, call).await
                    && matches!(reply.0, PeerReplyBody::PreVote(true, _))
                {
                    let _ = tx.send(to.replica.0);
                }
            });
        }
        drop(tx);
        while !quorum(&configs, &granted) {
            match replies.recv().await {
                Some(id) => granted.insert(id),
                None => return,
            };
        }
        let same_term = self.metrics.borrow().vote.leader_id.term == term;
        if same_term && self.election.lock().decide(&self.settings.timers) {
            tracing::info!("group {}: replica {me} campaigns for term {}", self.key.group, term + 1);
            self.elect().await;
            self.election.lock().pending = false;
        }
    }

    async fn elect(&self) {
        let _ = self.raft.trigger().elect().await;
        // openraft only queues the trigger; it replies to the next request after it has looked at the trigger.
        let _ = self.raft.with_raft_state(|_| ()).await;
    }

    /// Campaigns without a pre-vote, because the leader of `term` transfers leadership (`transfer.rs`). False: this
    /// replica has learned of a newer term. The caller has set `campaigning`.
    pub(super) async fn campaign_for(&self, term: u64) -> bool {
        // Set this before querying openraft. An append that was acknowledged before has changed its vote already, and
        // no later one is acknowledged: no leader of a newer term gets a promise that is broken here.
        self.election.lock().pending = true;
        let voters = self.links.voters.clone();
        let follows = self.raft.with_raft_state(move |state| {
            voters.set(state.membership_state.effective().membership());
            let vote = state.vote_ref();
            vote.committed && vote.leader_id.term == term
        });
        let follows = follows.await.unwrap_or(false);
        if follows {
            tracing::info!("group {}: replica {} takes over from term {term}", self.key.group, self.key.replica);
            self.elect().await;
        }
        self.election.lock().pending = false;
        follows
    }
}
