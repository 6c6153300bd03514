//! When a group hibernates (PROTOCOL 25, `docs/design/replication.md`): decisions only, without clock and network.
//!
//! Time is counted in heartbeats that a leader's node sends to the other nodes. After some of them without work, they
//! query whether the group's other members have all that the leader has. When a quorum has, the group hibernates, and
//! the heartbeats keep carrying the query. Whatever needs the group ends that at once, and so does a member that
//! refuses.

use std::collections::{BTreeMap, BTreeSet};

/// Heartbeats without work before the first query: two seconds.
const IDLE: u64 = 10;
/// Heartbeats without a query after a member has refused: five seconds.
const REFUSED: u64 = 25;
/// A member's confirmation no longer counts after this many heartbeats. Some of them may be lost.
pub(crate) const WORD: u64 = 3;

/// Whether one replica considers its group to be hibernating.
#[derive(Debug, Default)]
pub(super) struct Hibernation {
    hibernating: bool,
    /// Nothing has needed the group since the last heartbeat of this leader.
    quiet: bool,
    /// The first heartbeat that may carry the query.
    from: u64,
    /// The last heartbeat to which each other member has said yes.
    agreed: BTreeMap<u64, u64>,
}

impl Hibernation {
    pub(super) fn hibernating(&self) -> bool {
        self.hibernating
    }

    /// Something needs the group, or it has another leader.
    pub(super) fn wake(&mut self) {
        (self.hibernating, self.quiet) = (false, false);
    }

    /// The leader's node speaks for its leader, and this replica has all that the leader has.
    pub(super) fn follow(&mut self) {
        (self.hibernating, self.quiet) = (true, false);
    }

    /// The node of this leader, replica `me`, sends heartbeat `number`. `configs` = the voters. True: the heartbeat
    /// queries the others.
    pub(super) fn beat(&mut self, number: u64, me: u64, configs: &[BTreeSet<u64>]) -> bool {
        if !std::mem::replace(&mut self.quiet, true) {
            self.from = self.from.max(number + IDLE);
        }
        let from = self.from;
        self.agreed.retain(|_, at| *at >= from && *at + WORD >= number);
        let agrees = |id: &&u64| **id == me || self.agreed.contains_key(*id);
        let quorum = configs.iter().all(|config| config.iter().filter(agrees).count() * 2 > config.len());
        self.hibernating = number > from && quorum;
        number >= from
    }

    /// Records a member's reply to that heartbeat.
    pub(super) fn replied(&mut self, number: u64, member: u64, agrees: bool) {
        if number < self.from {
            return; // something has needed the group since, or another member has said no
        }
        if agrees {
            let last = self.agreed.entry(member).or_default();
            *last = number.max(*last);
        } else {
            (self.hibernating, self.from) = (false, number + REFUSED);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A leader, replica 1, beside others.
    struct Leader {
        state: Hibernation,
        configs: Vec<BTreeSet<u64>>,
        number: u64,
    }

    impl Leader {
        /// Its node has run for a while.
        fn of(voters: &[u64]) -> Leader {
            let configs = vec![voters.iter().copied().collect()];
            Leader { state: Hibernation::default(), configs, number: 1000 }
        }

        /// One heartbeat, and what members reply if it carries the query.
        fn beat(&mut self, replies: &[(u64, bool)]) -> bool {
            self.number += 1;
            let asks = self.state.beat(self.number, 1, &self.configs);
            for (member, agrees) in replies.iter().filter(|_| asks) {
                self.state.replied(self.number, *member, *agrees);
            }
            asks
        }

        /// Heartbeats until the group hibernates.
        fn hibernates(&mut self, replies: &[(u64, bool)]) -> Option<u64> {
            (1..100).find(|_| {
                self.beat(replies);
                self.state.hibernating()
            })
        }
    }

    const YES: [(u64, bool); 2] = [(2, true), (3, true)];

    /// Checks: PROTOCOL 25.
    #[test]
    fn a_group_without_work_sleeps_when_a_quorum_has_everything() {
        assert_eq!(Leader::of(&[1, 2, 3]).hibernates(&YES), Some(IDLE + 2));
        assert_eq!(Leader::of(&[1, 2, 3]).hibernates(&YES[..1]), Some(IDLE + 2), "replica 3 is dead");
        assert_eq!(Leader::of(&[1, 2, 3]).hibernates(&[]), None, "all others are dead");
        assert_eq!(Leader::of(&[1, 2, 3, 4, 5]).hibernates(&YES[..1]), None, "two of five");
        assert_eq!(Leader::of(&[1]).hibernates(&[]), Some(IDLE + 2), "there is no other member");
        let mut changing = Leader::of(&[1, 2, 3]);
        changing.configs.push([1, 4, 5].into());
        assert_eq!(changing.hibernates(&YES), None, "no quorum of the next voters");
    }

    #[test]
    fn work_wakes_the_group_and_older_answers_do_not_count() {
        let mut leader = Leader::of(&[1, 2, 3]);
        leader.hibernates(&YES).unwrap();
        leader.state.wake();
        assert!(!leader.state.hibernating());
        YES.iter().for_each(|(member, agrees)| leader.state.replied(leader.number, *member, *agrees));
        for n in 0..IDLE {
            assert!(!leader.beat(&YES) && !leader.state.hibernating(), "heartbeat {n} after the work");
        }
        // Work arrives between a query and its replies.
        assert!(leader.beat(&[]));
        leader.state.wake();
        YES.iter().for_each(|(member, agrees)| leader.state.replied(leader.number, *member, *agrees));
        assert!(!leader.beat(&YES) && !leader.state.hibernating());
        assert_eq!(leader.hibernates(&YES), Some(IDLE + 1));
    }

    #[test]
    fn a_member_that_lacks_something_keeps_the_group_awake() {
        let mut leader = Leader::of(&[1, 2, 3]);
        leader.hibernates(&YES[..1]).unwrap();
        leader.beat(&[(2, true), (3, false)]);
        assert!(!leader.state.hibernating(), "replica 3 is back, and its leader must send it what it lacks");
        assert_eq!(leader.hibernates(&YES), Some(REFUSED + 1));
        // Also one without a vote.
        leader.beat(&[(2, true), (3, true), (9, false)]);
        assert!(!leader.state.hibernating());
    }

    #[test]
    fn lost_heartbeats_wake_no_group_and_a_lost_quorum_does() {
        let mut leader = Leader::of(&[1, 2, 3]);
        leader.hibernates(&YES).unwrap();
        for n in 1..=WORD {
            assert!(leader.beat(&[]) && leader.state.hibernating(), "{n} heartbeats were lost");
        }
        assert!(leader.beat(&[]) && !leader.state.hibernating(), "nobody answers any more");
        leader.beat(&YES);
        leader.beat(&YES);
        assert!(leader.state.hibernating(), "they answer again");
    }

    #[test]
    fn a_replica_that_begins_to_lead_is_awake() {
        let mut leader = Leader::of(&[1, 2, 3]);
        leader.state.follow();
        assert!(leader.state.hibernating());
        leader.state.wake(); // it was elected
        assert!(!leader.beat(&YES) && !leader.state.hibernating());
        assert_eq!(leader.hibernates(&YES), Some(IDLE + 1));
    }
}
