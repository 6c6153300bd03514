//! A group that has no work hibernates (PROTOCOL 25, `docs/design/replication.md`): openraft's timers stop, and the
//! heartbeats between the nodes stand in for the leader's. `hibernation.rs` decides; this is its edge.
//!
//! A lock rule: no caller of [`GroupShared::wake`] or [`GroupShared::receive_replies`] may hold the lock of openraft's
//! metrics, of the election or of the followers' replies.

use super::{Group, GroupShared, hibernation::Hibernation};
use crate::{
    api::Machine, codec::log_id, hibernation_table::HibernationTable, machine::AppliedTo, net::HibernatingGroup,
};
use fusefs_types::{NodeId, ReplicaId};
use openraft::ServerState;
use parking_lot::Mutex;
use std::sync::{Arc, atomic::Ordering};
use tokio::sync::watch;

/// Whether the group hibernates, and who waits for it to wake.
pub(super) struct Sleep {
    state: Mutex<HibernationState>,
    /// As `state` says.
    hibernating: watch::Sender<bool>,
    /// Shared by all replicas of the node.
    pub hibernation_table: Arc<HibernationTable>,
}

impl Sleep {
    pub(super) fn new(hibernating: watch::Sender<bool>, hibernation_table: Arc<HibernationTable>) -> Sleep {
        Sleep { state: Mutex::default(), hibernating, hibernation_table }
    }
}

#[derive(Default)]
struct HibernationState {
    hibernation: Hibernation,
    /// From this number on, each heartbeat of this leader's node has queried these members.
    asked: Option<(u64, Vec<(NodeId, ReplicaId)>)>,
}

impl<M: Machine> Group<M> {
    /// Whether the group hibernates, as far as this replica knows: nothing has needed it for some seconds. A command or
    /// a read wakes it, and is served as if it had been awake.
    #[must_use]
    pub fn is_hibernating(&self) -> bool {
        self.0.is_hibernating()
    }

    /// Waits until the group is not hibernating.
    pub async fn awake(&self) {
        let mut hibernating = self.0.sleep.hibernating.subscribe();
        let _ = hibernating.wait_for(|hibernating| !*hibernating).await; // the sender lives as long as this handle
    }
}

impl<M: Machine> GroupShared<M> {
    pub(crate) fn is_hibernating(&self) -> bool {
        *self.sleep.hibernating.borrow()
    }

    /// Something needs the group, or it has another leader.
    pub(crate) fn wake(&self) {
        self.hibernate(|state| {
            state.hibernation.wake();
            state.asked = None;
        });
    }

    /// Takes the members' replies to heartbeats that were sent while this leader hibernated.
    pub(super) fn receive_replies(&self) {
        if self.is_hibernating() {
            self.hibernate(|_| ());
        }
    }

    /// The one place where openraft's timers stop and resume. `change` finds all that the host received for the group.
    fn hibernate<T>(&self, change: impl FnOnce(&mut HibernationState) -> T) -> T {
        let mut state = self.sleep.state.lock();
        self.take_agreements(&mut state);
        let before = state.hibernation.hibernating();
        let changed = change(&mut state);
        let hibernating = state.hibernation.hibernating();
        if hibernating != before {
            if hibernating {
                self.sleep.hibernation_table.begin(self.key.group);
            } else {
                // In this order, a check whether the leader is missed finds the time in one of the two places.
                self.election.lock().heard_at(self.sleep.hibernation_table.heard(self.key.group));
                self.sleep.hibernation_table.end(self.key.group);
            }
            self.raft.runtime_config().tick(!hibernating);
            self.sleep.hibernating.send_replace(hibernating);
        }
        changed
    }

    fn take_agreements(&self, state: &mut HibernationState) {
        let Some((since, members)) = &state.asked else { return };
        for (node, member) in members {
            let Some((number, sent)) = self.sleep.hibernation_table.reply_of(*node).filter(|(n, _)| n >= since) else {
                continue;
            };
            if let Some((at, _)) = self.links.acked.lock().get_mut(&member.0) {
                // The leader has its followers (`quorum_fresh`). A lease comes with openraft's own appends alone.
                *at = sent.max(*at);
            }
            state.hibernation.replied(number, member.0, true);
        }
    }

    /// What heartbeat `number` of this node carries to the nodes of the other members. Nothing while this replica does
    /// not lead, or something needs the group. While it hibernates, the next heartbeats carry the same.
    pub(crate) fn heartbeat(&self, number: u64) -> Vec<(NodeId, HibernatingGroup)> {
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
        others().filter(|_| asks).map(|(node, to)| (node, HibernatingGroup { group, to, term, index })).collect()
    }

    /// A member has said no to heartbeat `number`.
    pub(crate) fn refused(&self, number: u64, member: ReplicaId) {
        self.hibernate(|state| {
            state.hibernation.replied(number, member.0, false);
            state.asked = None;
        });
    }

    /// Takes the confirmation from the leader's node that the leader is alive. False: this replica needs a message from
    /// the leader.
    pub(crate) fn may_hibernate(&self, from: NodeId, told: &HibernatingGroup) -> bool {
        self.hibernate(|state| {
            let may = self.has_all_of(told) && self.heard_leader();
            if may {
                state.hibernation.follow();
                self.sleep.hibernation_table.agree(from, *told);
                // After a restart no append may come that would show it.
                self.caught_up.store(true, Ordering::Relaxed);
            }
            may
        })
    }

    /// Whether this replica follows that leader, and has applied all that it has.
    fn has_all_of(&self, told: &HibernatingGroup) -> bool {
        let follows = {
            let metrics = self.metrics.borrow();
            let follower = matches!(metrics.state, ServerState::Follower | ServerState::Learner);
            follower && metrics.vote.committed && metrics.vote.leader_id.term == told.term
        };
        let applied = *self.cell.applied.borrow() == AppliedTo { index: told.index, term: told.term, any: true };
        follows && applied && !self.unborn.load(Ordering::Acquire) && self.stopped().is_none()
    }
}
