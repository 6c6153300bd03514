//! What the leading master remembers of moves, and of replicas that need one. Nothing of it is replicated: each step of
//! a move follows from the masters' state and from the members of the partition's group. So a new leader begins with an
//! empty memory, and goes on where the old one was.

use fusefs_cluster_state::record::Move;
use fusefs_types::{
    NodeId, PartitionId, ReplicaId, VolumeId,
    cluster::{MembersAt, ReplicaReport},
};
use std::collections::BTreeMap;

/// Nanoseconds in a second.
const NS_PER_S: u64 = 1_000_000_000;
/// Pause between two looks for a replica that should move only to spread them.
const SPREAD_EVERY_NS: u64 = 10 * NS_PER_S;

/// A leader that was asked to transfer leadership, so that leaders are spread.
#[derive(Clone, Copy, Debug)]
pub struct Asked {
    pub partition: PartitionId,
    /// The replica that led.
    pub from: ReplicaId,
    /// When (boot ns).
    pub at: u64,
}

/// The one replica of a partition whose state differs from that of all others, which agree.
#[derive(Clone, Debug)]
pub struct LoneReplica {
    pub replica: ReplicaId,
    pub node: NodeId,
    /// Log entry at which it was seen to differ.
    pub index: u64,
    /// When that was (boot ns).
    pub at: u64,
    /// It is no longer a member. While this is remembered, its metanode keeps its data and operators are notified.
    pub replaced: bool,
}

/// Memory of repairs and moves.
#[derive(Debug, Default)]
pub struct HealMemory {
    /// When moves were looked at last (boot ns).
    looked: Option<u64>,
    /// Replicas that do not do what they should, and since when (boot ns).
    pub unwell: BTreeMap<ReplicaId, u64>,
    /// At most one for each partition: while it is remembered, no other one is made anew for differing.
    pub lone: BTreeMap<PartitionId, LoneReplica>,
    /// The replica that was alone when all were compared last. It must not lead, also while it is not made anew.
    pub outvoted: BTreeMap<PartitionId, ReplicaId>,
    /// New replicas that their metanodes have confirmed, and when (boot ns).
    pub joined: BTreeMap<ReplicaId, u64>,
    /// New replicas that will not come, and why.
    pub given_up: BTreeMap<ReplicaId, String>,
    /// How often the leader of a partition was asked to transfer leadership, so that its own replica can go.
    pub handed: BTreeMap<PartitionId, u32>,
    /// Moves that are being given up: where the group's members were when its leader was first told to drop the
    /// learners. Earlier commands are too late once the members are elsewhere.
    pub dropping: BTreeMap<PartitionId, MembersAt>,
    /// How far moves are.
    pub progress: BTreeMap<PartitionId, Progress>,
    /// Groups that have other members than the masters know, in words.
    pub foreign: BTreeMap<PartitionId, String>,
    /// Metanodes that were to get a replica which never came, and when that was given up (boot ns). For a while the
    /// plan passes them over.
    pub passed_over: BTreeMap<NodeId, u64>,
    /// Partitions that were to lose a replica and could not do without it, and when that was given up (boot ns). For a
    /// while the plan leaves them as they are.
    pub kept: BTreeMap<PartitionId, u64>,
    /// Lost replicas that cannot be made anew, and why, by volume.
    pub waits: BTreeMap<VolumeId, String>,
    /// What operators want and cannot have, and why, by volume.
    pub wishes: BTreeMap<VolumeId, String>,
    /// Since when all replicas have been well, and none has moved but to spread them (boot ns). None: it is not so now.
    calm: Option<u64>,
    /// When it was last looked whether a replica should move only to spread them (boot ns).
    spread: Option<u64>,
    /// How often that was looked at.
    pub looks: usize,
    /// When this master last checked whether a leadership transfer would spread leaders (boot ns).
    pub looked_at_leaders: Option<u64>,
    /// The last leader that was asked to.
    pub asked: Option<Asked>,
    /// Partitions whose leader was asked to, and when (boot ns). For a while they are left alone: a metanode that gives
    /// a leader back has its reasons.
    pub leads_on: BTreeMap<PartitionId, u64>,
}

impl HealMemory {
    /// Whether to look at moves again. The background work does every `every_ms`, and each change of the state wakes it
    /// earlier: there may be thousands in a second.
    pub fn is_due(&mut self, now: u64, every_ms: u64) -> bool {
        let least = every_ms.saturating_mul(1_000_000) / 2;
        let due = self.looked.is_none_or(|at| now.saturating_sub(at) >= least);
        if due {
            self.looked = Some(now);
        }
        due
    }

    /// Takes the replicas that are unwell now. Those that have been so for a while keep their time.
    pub fn look(&mut self, unwell: impl Iterator<Item = ReplicaId>, now: u64) {
        let known = std::mem::take(&mut self.unwell);
        self.unwell = unwell.map(|r| (r, known.get(&r).copied().unwrap_or(now))).collect();
    }

    /// Takes note whether all is in order now.
    pub fn note_calm(&mut self, calm: bool, now: u64) {
        self.calm = self.calm.or(Some(now)).filter(|_| calm);
    }

    /// Whether all has been in order for so long.
    pub fn is_calm(&self, now: u64, for_ms: u64) -> bool {
        self.calm.is_some_and(|since| now.saturating_sub(since) >= for_ms.saturating_mul(1_000_000))
    }

    /// Whether replicas may move now only to spread them. All must have been in order for `after_ms`; 0 = never.
    pub fn may_spread(&mut self, now: u64, after_ms: u64) -> bool {
        let looked = self.spread.is_some_and(|at| now.saturating_sub(at) < SPREAD_EVERY_NS);
        let may = after_ms > 0 && !looked && self.is_calm(now, after_ms);
        if may {
            self.spread = Some(now);
            self.looks = self.looks.wrapping_add(1);
        }
        may
    }

    /// Whether this replica of a partition is the one that differs from the others.
    pub fn is_lone(&self, partition: PartitionId, replica: ReplicaId) -> bool {
        self.lone.get(&partition).is_some_and(|lone| lone.replica == replica)
    }

    /// Forgets the moves that are over.
    pub fn keep(&mut self, moves: &[Move]) {
        let moves_still = |p: &PartitionId| moves.iter().any(|m| m.partition == *p);
        let comes_still = |r: &ReplicaId| moves.iter().any(|m| m.new == *r);
        self.joined.retain(|r, _| comes_still(r));
        self.given_up.retain(|r, _| comes_still(r));
        self.handed.retain(|p, _| moves_still(p));
        self.dropping.retain(|p, _| moves_still(p));
        self.progress.retain(|p, _| moves_still(p));
    }
}

/// How far a move is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The present step, in words.
    pub step: String,
    /// Bytes of the checkpoint that have arrived at the new replica.
    pub received: u64,
    /// All bytes of it; 0 = not known.
    pub expected: u64,
    /// Log entries that the new replica has applied.
    applied: u64,
    /// When this master first saw the present copy (boot ns), and what had arrived by then.
    copy: (u64, u64),
    /// When the new replica last got any further, or something else was waited for (boot ns).
    pub further_ns: u64,
}

impl Progress {
    /// A move that was seen first at this moment (boot ns).
    pub fn new(now: u64) -> Progress {
        Progress { step: "it begins".to_owned(), copy: (now, 0), further_ns: now, ..Progress::default() }
    }

    /// Takes what the new replica's metanode reports.
    pub fn report(&mut self, r: &ReplicaReport, now: u64) {
        if r.received < self.received || (self.expected == 0 && r.expected > 0) {
            self.copy = (now, r.received); // another copy begins
        }
        if (r.received, r.applied) != (self.received, self.applied) {
            self.further_ns = now;
        }
        (self.received, self.expected, self.applied) = (r.received, r.expected, r.applied);
    }

    /// Seconds that the copy will still take at its speed so far; 0 = not known.
    pub fn left_s(&self, now: u64) -> u64 {
        let (since, from) = self.copy;
        let (arrived, took) = (self.received.saturating_sub(from), now.saturating_sub(since));
        let missing = self.expected.saturating_sub(self.received);
        if arrived == 0 || missing == 0 {
            return 0;
        }
        let left_ns = u128::from(missing) * u128::from(took) / u128::from(arrived);
        u64::try_from(left_ns.div_ceil(u128::from(NS_PER_S))).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_left_follows_from_the_speed_of_the_present_copy() {
        let second = NS_PER_S;
        let mut progress = Progress::new(0);
        let report = |received, expected| ReplicaReport { received, expected, ..ReplicaReport::default() };
        assert_eq!(progress.left_s(5 * second), 0, "nothing is known yet");
        progress.report(&report(100, 1000), 10 * second);
        progress.report(&report(300, 1000), 12 * second);
        assert_eq!(progress.left_s(12 * second), 7);
        progress.report(&report(0, 500), 20 * second);
        progress.report(&report(50, 500), 21 * second);
        assert_eq!(progress.left_s(21 * second), 9, "a new copy has its own speed");
        progress.report(&report(50, 500), 60 * second);
        assert_eq!(progress.further_ns, 21 * second);
        progress.report(&report(0, 0), 61 * second);
        assert_eq!(progress.left_s(61 * second), 0);
    }

    #[test]
    fn many_changes_of_the_state_are_one_look() {
        let mut memory = HealMemory::default();
        let ms = |n: u64| n * 1_000_000;
        let looks = (0..=1000).filter(|n| memory.is_due(ms(*n), 500)).collect::<Vec<u64>>();
        assert_eq!(looks, [0, 250, 500, 750, 1000]);
    }

    #[test]
    fn replicas_are_spread_only_when_all_has_been_in_order_for_long() {
        let (mut memory, ms) = (HealMemory::default(), |n: u64| n * 1_000_000);
        assert!(!memory.is_calm(ms(900_000), 0));
        memory.note_calm(true, 0);
        memory.note_calm(true, ms(200_000));
        assert!(!memory.may_spread(ms(299_999), 300_000) && memory.may_spread(ms(300_000), 300_000));
        assert!(!memory.may_spread(ms(309_999), 300_000), "not in each pass");
        assert!(memory.may_spread(ms(310_000), 300_000) && !memory.may_spread(ms(400_000), 0));
        memory.note_calm(false, ms(500_000));
        memory.note_calm(true, ms(600_000));
        assert!(!memory.may_spread(ms(899_999), 300_000) && memory.is_calm(ms(899_999), 299_999));
    }

    #[test]
    fn a_replica_is_unwell_since_it_was_first_seen_so() {
        let mut memory = HealMemory::default();
        memory.look([ReplicaId(1), ReplicaId(2)].into_iter(), 10);
        memory.look([ReplicaId(2), ReplicaId(3)].into_iter(), 20);
        assert_eq!(memory.unwell, BTreeMap::from([(ReplicaId(2), 10), (ReplicaId(3), 20)]));
        memory.look([ReplicaId(1)].into_iter(), 30);
        assert_eq!(memory.unwell, BTreeMap::from([(ReplicaId(1), 30)]), "in between it was well");
    }
}
