//! A group that has no work sleeps (PROTOCOL 25, `docs/design/replication.md`): openraft's timers rest, and the
//! heartbeats between the nodes speak for the leader. `hibernation.rs` decides; this is its edge.
//!
//! A lock rule: no caller of [`GroupShared::wake`] or [`GroupShared::hear_answers`] may hold the lock of openraft's
//! metrics, of the election or of the followers' answers.

use super::{Group, GroupShared, hibernation::Hibernation};
use crate::{api::Machine, codec::log_id, machine::AppliedTo, naps::Naps, net::Sleeper};
use fusefs_types::{NodeId, ReplicaId};
use openraft::ServerState;
use parking_lot::Mutex;
use std::sync::{Arc, atomic::Ordering};
use tokio::sync::watch;

/// Whether the group sleeps, and who waits for its end.
pub(super) struct Sleep {
    state: Mutex<SleepState>,
    /// As `state` says.
    asleep: watch::Sender<bool>,
    /// Shared by all replicas of the node.
    pub naps: Arc<Naps>,
}

impl Sleep {
    pub(super) fn new(asleep: watch::Sender<bool>, naps: Arc<Naps>) -> Sleep {
        Sleep { state: Mutex::default(), asleep, naps }
    }
}

#[derive(Default)]
struct SleepState {
    hibernation: Hibernation,
    /// From this number on, each heartbeat of this leader's node has asked these members.
    asked: Option<(u64, Vec<(NodeId, ReplicaId)>)>,
}

impl<M: Machine> Group<M> {
    /// Whether the group sleeps, as far as this replica knows: nothing has needed it for some seconds. A command or a
    /// read wakes it, and is served as if it had been awake.
    #[must_use]
    pub fn is_asleep(&self) -> bool {
        self.0.is_asleep()
    }

    /// Waits until the group does not sleep.
    pub async fn awake(&self) {
        let mut asleep = self.0.sleep.asleep.subscribe();
        let _ = asleep.wait_for(|asleep| !*asleep).await; // the sender lives as long as this handle
    }
}

impl<M: Machine> GroupShared<M> {
    pub(crate) fn is_asleep(&self) -> bool {
        *self.sleep.asleep.borrow()
    }

    /// Something needs the group, or it has another leader.
    pub(crate) fn wake(&self) {
        self.hibernate(|state| {
            state.hibernation.wake();
            state.asked = None;
        });
    }

    /// Takes what the members have said to heartbeats while this leader slept.
    pub(super) fn hear_answers(&self) {
        if self.is_asleep() {
            self.hibernate(|_| ());
        }
    }

    /// The one place where openraft's timers stop and go on. `change` finds all that the host has heard for the group.
    fn hibernate<T>(&self, change: impl FnOnce(&mut SleepState) -> T) -> T {
        let mut state = self.sleep.state.lock();
        self.take_agreements(&mut state);
        let before = state.hibernation.asleep();
        let changed = change(&mut state);
        let asleep = state.hibernation.asleep();
        if asleep != before {
            if asleep {
                self.sleep.naps.begin(self.key.group);
            } else {
                // In this order: a question whether the leader is missed finds the time in one of the two places.
                self.election.lock().heard_at(self.sleep.naps.heard(self.key.group));
                self.sleep.naps.end(self.key.group);
            }
            self.raft.runtime_config().tick(!asleep);
            self.sleep.asleep.send_replace(asleep);
        }
        changed
    }

    fn take_agreements(&self, state: &mut SleepState) {
        let Some((since, members)) = &state.asked else { return };
        for (node, member) in members {
            let Some((number, sent)) = self.sleep.naps.answer_of(*node).filter(|(n, _)| n >= since) else { continue };
            if let Some((at, _)) = self.links.acked.lock().get_mut(&member.0) {
                // The leader has its followers (`quorum_fresh`). A lease comes with openraft's own appends alone.
                *at = sent.max(*at);
            }
            state.hibernation.answered(number, member.0, true);
        }
    }

    /// What heartbeat `number` of this node says to the nodes of the other members. Nothing while this replica does not
    /// lead, or something needs the group. While it sleeps, the next heartbeats say the same.
    pub(crate) fn heartbeat(&self, number: u64) -> Vec<(NodeId, Sleeper)> {
        let (term, members) = {
            let metrics = self.metrics.borrow();
            if metrics.state != ServerState::Leader {
                return Vec::new();
            }
            (metrics.vote.leader_id.term, Arc::clone(&metrics.membership_config))
        };
        let configs = members.membership().get_joint_config();
        let (me, applied) = (self.key.replica.0, *self.cell.applied.borrow());
        // A leader that should not lead is not spoken for: it looks for a successor.
        let stays = configs.iter().any(|voters| voters.contains(&me))
            && self.fit()
            && !self.links.silent()
            && self.stopped().is_none();
        let done = applied.any && self.log.ends(self.key).1 == Some(log_id(term, applied.index));
        if !stays || !done || applied.term != term || self.read_lately() {
            self.wake();
            return Vec::new();
        }
        let others = || members.nodes().filter(|(id, _)| **id != me).map(|(id, node)| (node.node, ReplicaId(*id)));
        let asks = self.hibernate(|state| {
            let asks = state.hibernation.beat(number, me, configs);
            let since = state.asked.take().map_or(number, |(since, _)| since);
            state.asked = asks.then(|| (since, others().collect()));
            asks
        });
        let (group, index) = (self.key.group, applied.index);
        others().filter(|_| asks).map(|(node, to)| (node, Sleeper { group, to, term, index })).collect()
    }

    /// A member has said no to heartbeat `number`.
    pub(crate) fn refused(&self, number: u64, member: ReplicaId) {
        self.hibernate(|state| {
            state.hibernation.answered(number, member.0, false);
            state.asked = None;
        });
    }

    /// Takes the word of the leader's node that the leader lives. False: this replica needs to hear from the leader.
    pub(crate) fn may_sleep(&self, from: NodeId, told: &Sleeper) -> bool {
        self.hibernate(|state| {
            let may = self.has_all_of(told) && self.heard_leader();
            if may {
                state.hibernation.follow();
                self.sleep.naps.agree(from, *told);
                // After a restart no append may come that would show it.
                self.caught_up.store(true, Ordering::Relaxed);
            }
            may
        })
    }

    /// Whether this replica follows that leader, and has applied all that it has.
    fn has_all_of(&self, told: &Sleeper) -> bool {
        let follows = {
            let metrics = self.metrics.borrow();
            let follower = matches!(metrics.state, ServerState::Follower | ServerState::Learner);
            follower && metrics.vote.committed && metrics.vote.leader_id.term == told.term
        };
        let applied = *self.cell.applied.borrow() == AppliedTo { index: told.index, term: told.term, any: true };
        follows && applied && !self.unborn.load(Ordering::Acquire) && self.stopped().is_none()
    }
}
