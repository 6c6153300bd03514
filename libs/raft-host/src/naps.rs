//! What a host knows about its sleeping groups without a look at them (`docs/design/replication.md`).
//!
//! A replica's state is spread over the heap, so one look at it costs a microsecond or two of cache misses. Heartbeats
//! and timers come 30 times a second. They read and write these tables instead, and a replica takes what concerns it
//! from here when it is needed. No other lock is taken under these.

use crate::net::Sleeper;
use fusefs_types::{NodeId, PartitionId};
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::atomic::AtomicBool, time::Duration};
use tokio::time::Instant;

/// A follower is asked itself this often whether it may go on sleeping.
const ASK_AGAIN: Duration = Duration::from_secs(5);

/// What the leader's node has said to a follower that sleeps.
#[derive(Clone, Copy)]
struct LeaderWord {
    from: NodeId,
    told: Sleeper,
    /// When the follower has agreed.
    agreed: Instant,
    /// When the node has said the same last.
    heard: Instant,
}

/// See the module.
#[derive(Default)]
pub(crate) struct Naps {
    /// Replicas that sleep. None: it leads.
    asleep: Mutex<BTreeMap<PartitionId, Option<LeaderWord>>>,
    /// The last heartbeat of this node that each peer has answered: its number, and when it left. The peer has agreed
    /// for each group in it that has not heard otherwise.
    answers: Mutex<BTreeMap<NodeId, (u64, Instant)>>,
    /// The members of some group may have changed since the last heartbeat.
    pub other_members: AtomicBool,
}

impl Naps {
    /// A replica falls asleep.
    pub(crate) fn begin(&self, group: PartitionId) {
        self.asleep.lock().entry(group).or_default();
    }

    /// A follower agrees to what its leader's node says.
    pub(crate) fn agree(&self, from: NodeId, told: Sleeper) {
        let now = Instant::now();
        self.asleep.lock().insert(told.group, Some(LeaderWord { from, told, agreed: now, heard: now }));
    }

    /// A replica wakes.
    pub(crate) fn end(&self, group: PartitionId) {
        self.asleep.lock().remove(&group);
    }

    /// When a follower that sleeps has last heard of its leader.
    pub(crate) fn heard(&self, group: PartitionId) -> Option<Instant> {
        Some(self.asleep.lock().get(&group)?.as_ref()?.heard)
    }

    /// Takes a heartbeat for the followers that have agreed to the same before. Returns the places of all others.
    pub(crate) fn hear(&self, from: NodeId, sleepers: &[Sleeper]) -> Vec<usize> {
        let (mut asleep, now) = (self.asleep.lock(), Instant::now());
        let is_news = |place: &usize| {
            let told = &sleepers[*place];
            let word = asleep.get_mut(&told.group).and_then(Option::as_mut);
            let same = word.filter(|word| word.from == from && word.told == *told && now < word.agreed + ASK_AGAIN);
            same.map(|word| word.heard = now).is_none()
        };
        (0..sleepers.len()).filter(is_news).collect()
    }

    /// Those of these groups that do not sleep here. With `silence` also followers that have not heard of their leaders
    /// for longer than that.
    pub(crate) fn awake<G: Clone>(&self, groups: &BTreeMap<PartitionId, G>, silence: Option<Duration>) -> Vec<G> {
        let (asleep, now) = (self.asleep.lock(), Instant::now());
        if asleep.len() == groups.len() && silence.is_none() {
            return Vec::new(); // a replica is woken as soon as it has left the host
        }
        let is_missed = |word: &LeaderWord| silence.is_some_and(|most| now > word.heard + most);
        let is_awake = |id| asleep.get(id).is_none_or(|word| word.as_ref().is_some_and(is_missed));
        groups.iter().filter(|(id, _)| is_awake(id)).map(|(_, group)| group.clone()).collect()
    }

    /// Drops the groups that do not sleep here as leaders.
    pub(crate) fn keep_leaders<T>(&self, groups: &mut BTreeMap<PartitionId, T>) {
        let asleep = self.asleep.lock();
        groups.retain(|id, _| asleep.get(id).is_some_and(Option::is_none));
    }

    /// A peer has answered heartbeat `number`, and the groups for which it says no have heard that.
    pub(crate) fn answered(&self, peer: NodeId, number: u64, sent: Instant) {
        let mut answers = self.answers.lock();
        let last = answers.entry(peer).or_insert((number, sent));
        *last = (number, sent).max(*last);
    }

    /// The last heartbeat that a peer has answered, and when it left.
    pub(crate) fn answer_of(&self, peer: NodeId) -> Option<(u64, Instant)> {
        self.answers.lock().get(&peer).copied()
    }

    /// A node shares no group with this one any more.
    pub(crate) fn forget(&self, peer: NodeId) {
        self.answers.lock().remove(&peer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::ReplicaId;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn only_the_word_to_which_a_follower_has_agreed_keeps_it_asleep() {
        let (naps, node, begun) = (Naps::default(), NodeId(1), Instant::now());
        let told = |group, term| Sleeper { group: PartitionId(group), to: ReplicaId(2), term, index: 9 };
        let groups: BTreeMap<PartitionId, u64> = (1..=4).map(|id| (PartitionId(id), id)).collect();
        naps.agree(node, told(1, 5));
        naps.agree(node, told(2, 5));
        naps.begin(PartitionId(3));
        tokio::time::advance(2 * SECOND).await;
        assert_eq!(naps.hear(NodeId(7), &[told(1, 5)]), [0], "another node");
        assert_eq!(naps.hear(node, &[told(1, 5), told(2, 4), told(3, 5), told(4, 5)]), [1, 2, 3]);
        assert_eq!((naps.awake(&groups, None), naps.awake(&groups, Some(SECOND))), (vec![4], vec![2, 4]));
        tokio::time::advance(ASK_AGAIN).await;
        assert_eq!(naps.hear(node, &[told(1, 5)]), [0], "now and then it is asked itself");
        assert_eq!(naps.heard(PartitionId(1)), Some(begun + 2 * SECOND));
        naps.end(PartitionId(1));
        assert_eq!(naps.awake(&groups, None), [1, 4]);
    }
}
