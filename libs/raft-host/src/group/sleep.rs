//! A group that has no work sleeps (PROTOCOL 25, `docs/design/0056-hibernation.md`): openraft's timers rest, and the
//! heartbeats between the nodes speak for the leader. `hibernation.rs` decides; this is its edge.
//!
//! A lock rule: no caller of [`GroupShared::wake`] may hold the lock of openraft's metrics or of the election.

use super::{Group, GroupShared, hibernation::Hibernation};
use crate::{api::Machine, codec::log_id, machine::AppliedTo, net::Sleeper};
use fusefs_types::{NodeId, ReplicaId};
use openraft::ServerState;
use parking_lot::Mutex;
use std::sync::{Arc, atomic::Ordering};
use tokio::{sync::watch, time::Instant};

/// Whether the group sleeps, and who waits for its end.
#[derive(Default)]
pub(super) struct Sleep {
    state: Mutex<Hibernation>,
    /// As `state` says.
    asleep: watch::Sender<bool>,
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
        self.hibernate(Hibernation::wake);
    }

    /// The one place where openraft's timers stop and go on.
    fn hibernate<T>(&self, change: impl FnOnce(&mut Hibernation) -> T) -> T {
        let mut state = self.sleep.state.lock();
        let before = state.asleep();
        let changed = change(&mut state);
        let asleep = state.asleep();
        if asleep != before {
            self.raft.runtime_config().tick(!asleep);
            self.sleep.asleep.send_replace(asleep);
        }
        changed
    }

    /// What heartbeat `number` of this node says for the group: `tell` gets it for each other member. Nothing while
    /// this replica does not lead, or something needs the group.
    pub(crate) fn heartbeat(&self, number: u64, mut tell: impl FnMut(NodeId, Sleeper)) {
        let (term, members) = {
            let metrics = self.metrics.borrow();
            if metrics.state != ServerState::Leader {
                return;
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
            return self.wake();
        }
        if self.hibernate(|state| state.beat(number, me, configs)) {
            for (id, node) in members.nodes().filter(|(id, _)| **id != me) {
                let (group, to) = (self.key.group, ReplicaId(*id));
                tell(node.node, Sleeper { group, to, term, index: applied.index });
            }
        }
    }

    /// A member's answer to heartbeat `number`, which left at `sent`.
    pub(crate) fn answered(&self, number: u64, member: ReplicaId, agrees: bool, sent: Instant) {
        if agrees && let Some((at, _)) = self.links.acked.lock().get_mut(&member.0) {
            // The leader has its followers (`quorum_fresh`). A lease comes with openraft's own appends alone.
            *at = sent.max(*at);
        }
        self.hibernate(|state| state.answered(number, member.0, agrees));
    }

    /// Takes the word of the leader's node that the leader lives. False: this replica needs to hear from the leader.
    pub(crate) fn may_sleep(&self, told: &Sleeper) -> bool {
        self.hibernate(|state| {
            let may = self.has_all_of(told) && self.heard_leader();
            if may {
                state.follow();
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
