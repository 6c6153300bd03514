//! A leader that should not lead (`fitness.rs`) gives up the leadership of its group (PROTOCOL 24).
//!
//! It asks the other voters whether they would lead. When one would, and they are a quorum without this replica, it
//! sends no more appends and takes no more commands. The voters' promises to it run out after `Timers::lease`; those
//! that said yes campaign then, one after the other. A pause of little more than that lease is the price. Nothing new
//! is trusted: the election is an ordinary one. When no higher term shows up in time, this replica leads on.
//!
//! A leader that is partitioned from some voters cannot count them. So it asks those that would lead whether they reach
//! a quorum without it. Otherwise a leader whose disk hangs, and that reaches one voter of two, would commit nothing
//! and stay.

use super::{Group, GroupShared, elect::quorum};
use crate::{
    api::Machine,
    net::{PeerBody, PeerReply, PeerReplyBody, PreVote, Succeed, raft_net::others},
    raft::LogId,
};
use fusefs_types::{ReplicaId, cluster::Member};
use futures::future::join_all;
use openraft::ServerState;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::time::Instant;

/// Longest silence of a leader that found a successor: longer than any election among healthy voters.
pub(super) const SILENCE: Duration = Duration::from_secs(3);
/// Voters are asked this often whether one would lead.
const ASK_AGAIN: Duration = Duration::from_secs(1);
/// Shortest time between two silences of a group's replica; doubled with each, up to [`REST_MAX`], until it is fit.
const REST: Duration = Duration::from_secs(10);
const REST_MAX: Duration = Duration::from_secs(160);

/// Attempts of one replica.
#[derive(Default)]
pub(crate) struct Resigning {
    /// No attempt before this.
    next: Option<Instant>,
    /// Time after the next silence; zero while this replica is fit.
    rest: Duration,
}

impl<M: Machine> Group<M> {
    /// Called several times per second for every group that this replica leads.
    pub(crate) fn tend_leadership(&self, voters: usize) {
        let inner = &self.0;
        inner.tend_lease();
        if inner.links.silence_over() {
            tracing::info!(
                "group {}: no new leader was elected, replica {} resumes",
                inner.key.group,
                inner.key.replica
            );
            inner.refresh_status();
        }
        let now = Instant::now();
        {
            let mut resigning = inner.resigning.lock();
            if inner.fit() {
                resigning.rest = Duration::ZERO;
                return;
            }
            let rests = resigning.next.is_some_and(|at| now < at);
            if voters <= 2 || inner.fitness.leaving() || inner.links.silent() || rests {
                return;
            }
            resigning.next = Some(now + ASK_AGAIN);
        }
        let inner = Arc::clone(inner);
        tokio::spawn(async move { inner.resign().await });
    }
}

/// The voters, as a leader sees them that looks for a successor.
pub(super) struct Electors {
    /// Its term.
    pub term: u64,
    pub configs: Vec<BTreeSet<u64>>,
    /// The voters without it.
    pub others: Vec<Member>,
}

/// What they say to that.
pub(super) struct Willing {
    /// The voters that replied.
    pub reached: BTreeSet<u64>,
    /// Those that would lead.
    pub would: BTreeSet<u64>,
}

impl<M: Machine> GroupShared<M> {
    pub(super) fn electors(&self) -> Electors {
        let metrics = self.metrics.borrow();
        let m = metrics.membership_config.membership();
        let voters: BTreeSet<u64> = m.voter_ids().collect();
        let nodes = m.nodes().filter(|(id, _)| voters.contains(id)).map(|(id, node)| node.member(*id));
        Electors {
            term: metrics.vote.leader_id.term,
            configs: m.get_joint_config().clone(),
            others: others(nodes, self.key.replica),
        }
    }

    /// Asks voters whether they would lead. The first ones campaign first when this leader falls silent.
    pub(super) async fn would_lead(&self, term: u64, voters: &[Member]) -> Willing {
        let committed = {
            let applied = self.cell.applied.borrow();
            (applied.term, applied.index)
        };
        let asked = voters.iter().cloned().enumerate().map(|(place, to)| {
            let ask = Succeed { term, committed, place: u32::try_from(place).unwrap_or(u32::MAX) };
            async move {
                let call = self.links.call(&to, PeerBody::Succeed(ask));
                match tokio::time::timeout(self.settings.timers.lease / 2, call).await {
                    Ok(Ok(reply)) => match reply.0 {
                        PeerReplyBody::Succeed(would) => Some((to.replica.0, would)),
                        _ => None,
                    },
                    _ => None,
                }
            }
        });
        let replies: Vec<(u64, bool)> = join_all(asked).await.into_iter().flatten().collect();
        Willing {
            reached: replies.iter().map(|(id, _)| *id).collect(),
            would: replies.iter().filter(|(_, would)| *would).map(|(id, _)| *id).collect(),
        }
    }

    /// The term in which this replica leads.
    pub(super) fn leads(&self) -> Option<u64> {
        let metrics = self.metrics.borrow();
        (metrics.state == ServerState::Leader).then_some(metrics.vote.leader_id.term)
    }

    /// Whether a voter that would lead reaches a quorum without this replica. An earlier version refuses the query.
    async fn successor_reaches_quorum(&self, found: &Electors, replies: &Willing) -> bool {
        let asked = found.others.iter().filter(|to| replies.would.contains(&to.replica.0)).map(|to| {
            tokio::time::timeout(self.settings.timers.lease, self.links.call(to, PeerBody::Without(self.key.replica)))
        });
        join_all(asked).await.iter().any(|reply| matches!(reply, Ok(Ok(PeerReply(PeerReplyBody::Succeed(true))))))
    }

    /// Replies to the query whether this replica reaches a quorum without `leader`.
    pub(super) async fn reaches_quorum_without(&self, leader: ReplicaId) -> bool {
        let found = self.electors();
        let ask = &PreVote { term: found.term + 1, last_log: self.log.ends(self.key).1 };
        let asked = found.others.iter().filter(|to| to.replica != leader).map(|to| async move {
            let call = self.links.call(to, PeerBody::PreVote(ask.clone()));
            // A refusal counts, too: the voter may still be in contact with its leader.
            let reply = tokio::time::timeout(self.settings.timers.lease / 2, call).await;
            matches!(reply, Ok(Ok(PeerReply(PeerReplyBody::PreVote(..))))).then_some(to.replica.0)
        });
        let reached = join_all(asked).await.into_iter().flatten().chain([self.key.replica.0]).collect();
        quorum(&found.configs, &reached)
    }

    async fn resign(&self) {
        let found = self.electors();
        let replies = self.would_lead(found.term, &found.others).await;
        if replies.would.is_empty() {
            return;
        }
        if !quorum(&found.configs, &replies.reached) && !self.successor_reaches_quorum(&found, &replies).await {
            return;
        }
        if self.leads() != Some(found.term) || self.fit() {
            return;
        }
        {
            let mut resigning = self.resigning.lock();
            // An unreachable leader serves few, so it does not rest long when its successor died.
            let least = if self.is_inbound_blocked() { SILENCE + ASK_AGAIN } else { REST };
            resigning.rest = (resigning.rest * 2).clamp(least, REST_MAX);
            resigning.next = Some(Instant::now() + resigning.rest);
        }
        self.fall_silent();
    }

    /// Sends no more appends and takes no more commands, so that another voter is elected.
    pub(super) fn fall_silent(&self) {
        tracing::info!("group {}: replica {} hands its leadership over", self.key.group, self.key.replica);
        self.links.fall_silent(SILENCE);
        self.wake();
        self.refresh_status();
    }

    /// This replica votes, and follows the leader of `term`.
    pub(super) fn follows(&self, term: u64) -> bool {
        let metrics = self.metrics.borrow();
        let voter = metrics.membership_config.voter_ids().any(|id| id == self.key.replica.0);
        voter && metrics.state == ServerState::Follower && metrics.vote.leader_id.term == term
    }

    /// Replies to a leader that no longer wants to lead.
    pub(crate) fn would_succeed(&self, ask: &Succeed) -> bool {
        let has_all = |last: LogId| (last.leader_id.term, last.index) >= ask.committed;
        let would = self.follows(ask.term) && self.fit() && self.log.ends(self.key).1.is_some_and(has_all);
        if would {
            self.election.lock().succeed(ask.place);
        }
        would
    }
}
