//! What a host knows about its hibernating groups without a look at them (`docs/design/replication.md`).
//!
//! A replica's state is spread over the heap, so one look at it costs a microsecond or two of cache misses. Heartbeats
//! and timers come 30 times a second. They read and write these tables instead, and a replica takes what concerns it
//! from here when it is needed. No other lock is taken under these.

use crate::net::HibernatingGroup;
use fusefs_types::{NodeId, PartitionId};
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::atomic::AtomicBool, time::Duration};
use tokio::time::Instant;

/// The follower itself is consulted this often on whether it may go on hibernating.
const ASK_AGAIN: Duration = Duration::from_secs(5);

/// What the leader's node has confirmed to a hibernating follower.
#[derive(Clone, Copy)]
struct LeaderConfirmation {
    from: NodeId,
    told: HibernatingGroup,
    /// When the follower has agreed.
    agreed: Instant,
    /// When the node has said the same last.
    heard: Instant,
}

/// What a host knows about its hibernating groups.
#[derive(Default)]
pub(crate) struct HibernationTable {
    /// Replicas that hibernate. None: the replica leads.
    hibernating: Mutex<BTreeMap<PartitionId, Option<LeaderConfirmation>>>,
    /// The last heartbeat of this node that each peer has replied to: its number, and when it was sent. The peer has
    /// agreed for each group in it that was not notified otherwise.
    replies: Mutex<BTreeMap<NodeId, (u64, Instant)>>,
    /// The members of some group may have changed since the last heartbeat.
    pub other_members: AtomicBool,
}

impl HibernationTable {
    /// Notes that a replica begins to hibernate.
    pub(crate) fn begin(&self, group: PartitionId) {
        self.hibernating.lock().entry(group).or_default();
    }

    /// A follower agrees to what its leader's node says.
    pub(crate) fn agree(&self, from: NodeId, told: HibernatingGroup) {
        let now = Instant::now();
        self.hibernating.lock().insert(told.group, Some(LeaderConfirmation { from, told, agreed: now, heard: now }));
    }

    /// A replica wakes.
    pub(crate) fn end(&self, group: PartitionId) {
        self.hibernating.lock().remove(&group);
    }

    /// When a hibernating follower last received a confirmation of its leader.
    pub(crate) fn heard(&self, group: PartitionId) -> Option<Instant> {
        Some(self.hibernating.lock().get(&group)?.as_ref()?.heard)
    }

    /// Takes a heartbeat for the followers that have agreed to the same before. Returns the indices of all others.
    pub(crate) fn hear(&self, from: NodeId, hibernating_groups: &[HibernatingGroup]) -> Vec<usize> {
        let (mut hibernating, now) = (self.hibernating.lock(), Instant::now());
        let is_news = |place: &usize| {
            let told = &hibernating_groups[*place];
            let word = hibernating.get_mut(&told.group).and_then(Option::as_mut);
            let same = word.filter(|word| word.from == from && word.told == *told && now < word.agreed + ASK_AGAIN);
            same.map(|word| word.heard = now).is_none()
        };
        (0..hibernating_groups.len()).filter(is_news).collect()
    }

    /// Those of these groups that do not hibernate here. With `silence` also followers that have received no
    /// confirmation of their leaders for longer than that.
    pub(crate) fn awake<G: Clone>(&self, groups: &BTreeMap<PartitionId, G>, silence: Option<Duration>) -> Vec<G> {
        let (hibernating, now) = (self.hibernating.lock(), Instant::now());
        if hibernating.len() == groups.len() && silence.is_none() {
            return Vec::new(); // a replica is woken as soon as it has left the host
        }
        let is_missed = |word: &LeaderConfirmation| silence.is_some_and(|most| now > word.heard + most);
        let is_awake = |id| hibernating.get(id).is_none_or(|word| word.as_ref().is_some_and(is_missed));
        groups.iter().filter(|(id, _)| is_awake(id)).map(|(_, group)| group.clone()).collect()
    }

    /// Drops the groups that do not hibernate here as leaders.
    pub(crate) fn keep_leaders<T>(&self, groups: &mut BTreeMap<PartitionId, T>) {
        let hibernating = self.hibernating.lock();
        groups.retain(|id, _| hibernating.get(id).is_some_and(Option::is_none));
    }

    /// Notes that a peer has replied to heartbeat `number`. The groups for which it refuses have been notified.
    pub(crate) fn replied(&self, peer: NodeId, number: u64, sent: Instant) {
        let mut replies = self.replies.lock();
        let last = replies.entry(peer).or_insert((number, sent));
        *last = (number, sent).max(*last);
    }

    /// The last heartbeat that a peer has replied to, and when it was sent.
    pub(crate) fn reply_of(&self, peer: NodeId) -> Option<(u64, Instant)> {
        self.replies.lock().get(&peer).copied()
    }

    /// A node shares no group with this one any more.
    pub(crate) fn forget(&self, peer: NodeId) {
        self.replies.lock().remove(&peer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::ReplicaId;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn only_the_word_to_which_a_follower_has_agreed_keeps_it_hibernating() {
        let (hibernation_table, node, begun) = (HibernationTable::default(), NodeId(1), Instant::now());
        let told = |group, term| HibernatingGroup { group: PartitionId(group), to: ReplicaId(2), term, index: 9 };
        let groups: BTreeMap<PartitionId, u64> = (1..=4).map(|id| (PartitionId(id), id)).collect();
        hibernation_table.agree(node, told(1, 5));
        hibernation_table.agree(node, told(2, 5));
        hibernation_table.begin(PartitionId(3));
        tokio::time::advance(2 * SECOND).await;
        assert_eq!(hibernation_table.hear(NodeId(7), &[told(1, 5)]), [0], "another node");
        assert_eq!(hibernation_table.hear(node, &[told(1, 5), told(2, 4), told(3, 5), told(4, 5)]), [1, 2, 3]);
        assert_eq!(
            (hibernation_table.awake(&groups, None), hibernation_table.awake(&groups, Some(SECOND))),
            (vec![4], vec![2, 4])
        );
        tokio::time::advance(ASK_AGAIN).await;
        assert_eq!(hibernation_table.hear(node, &[told(1, 5)]), [0], "now and then it is asked itself");
        assert_eq!(hibernation_table.heard(PartitionId(1)), Some(begun + 2 * SECOND));
        hibernation_table.end(PartitionId(1));
        assert_eq!(hibernation_table.awake(&groups, None), [1, 4]);
    }
}
