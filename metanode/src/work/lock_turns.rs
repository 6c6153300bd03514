//! Wakes the calls that wait for file locks.

use crate::{
    node::Metanode,
    replica::{Replica, ReplicaCounters},
};
use fusefs_types::{SessionId, lock::LockTurn, stream::ServerBody};
use std::{collections::BTreeMap, sync::Arc};

/// Tells calls that wait for locks when their turn has come, and no others; runs until the replica or the node
/// stops. A session without a stream finds out by asking.
pub(super) async fn tell_unlocked(node: Arc<Metanode>, replica: Arc<Replica>) {
    let mut stopping = node.stopping();
    loop {
        tokio::select! {
            biased;
            _ = stopping.wait_for(|s| *s) => return,
            () = replica.stop.cancelled() => return,
            () = replica.shared.lock_waiters.wake.notified() => {}
        }
        let mut due: BTreeMap<SessionId, Vec<LockTurn>> = BTreeMap::new();
        for ino in replica.shared.lock_waiters.take() {
            let turns = replica.lock_queue(|queue, p, (_, now_ms)| queue.turns(p, ino, now_ms));
            // A replica that does not lead has no calls to tell: they are with the leader.
            for wanted in turns.unwrap_or_default() {
                due.entry(wanted.session).or_default().push(LockTurn { ino, owner: wanted.owner });
            }
        }
        for (session, turns) in due {
            let event = ServerBody::LocksFreed { group: replica.id, turns };
            if node.events.send(session, event).is_some() {
                ReplicaCounters::add(&replica.counters.lock_events);
            }
        }
    }
}
