//! The last hour, for the masters' page: memory of the leading master, made of what heartbeats carry, and bounded.

use fusefs_types::{PartitionId, VolumeId, cluster::HistoryPoint, ops::PartitionUsage};
use std::collections::{BTreeMap, VecDeque};

/// Time from one point to the next.
const STEP_NS: u64 = 30_000_000_000;
/// Points that are kept: those of an hour.
const POINTS_MAX: usize = 120;
/// Time from one list of what each volume uses to the next. There may be thousands of volumes.
const LIST_NS: u64 = 300_000_000_000;
/// Lists that are kept. Those of an hour, too.
const LISTS_MAX: usize = 12;

/// What volumes used at a moment (boot ns).
type VolumeList = (u64, BTreeMap<VolumeId, u64>);

/// See the module.
#[derive(Debug, Default)]
pub struct History {
    /// What the leader of each partition reported last. It counts while the partition has none.
    reported: BTreeMap<PartitionId, PartitionUsage>,
    /// Points with the moment of each (boot ns).
    points: VecDeque<(u64, HistoryPoint)>,
    lists: VecDeque<VolumeList>,
}

impl History {
    /// Whether it is time for the next point (`now`: boot ns).
    pub fn is_due(&self, now: u64) -> bool {
        self.points.back().is_none_or(|(at, _)| now.saturating_sub(*at) >= STEP_NS)
    }

    /// Adds a point. `reported` says what the present leader of a partition has reported.
    pub fn add<'a>(
        &mut self,
        volumes: impl Iterator<Item = (VolumeId, &'a [PartitionId])>,
        reported: impl Fn(PartitionId) -> Option<PartitionUsage>,
        now: u64,
    ) {
        let (mut point, mut list, mut all) = (HistoryPoint::default(), BTreeMap::new(), BTreeMap::new());
        for (volume, partitions) in volumes {
            let mut sum = PartitionUsage::default();
            for partition in partitions {
                let before = self.reported.get(partition).copied();
                let Some(usage) = reported(*partition).or(before) else { continue };
                // What a partition did before its first report to this master does not belong to this hour.
                point.operations += before.map_or(0, |b| usage.operations.saturating_sub(b.operations));
                point.stored += usage.stored_bytes;
                sum.bytes += usage.bytes;
                sum.trash_bytes += usage.trash_bytes;
                all.insert(*partition, usage);
            }
            point.used += sum.space();
            list.insert(volume, sum.space());
        }
        self.reported = all;
        push(&mut self.points, (now, point), POINTS_MAX);
        if self.lists.back().is_none_or(|(at, _)| now.saturating_sub(*at) >= LIST_NS) {
            push(&mut self.lists, (now, list), LISTS_MAX);
        }
    }

    /// All points, the oldest first, as of `now` (boot ns).
    pub fn points(&self, now: u64) -> Vec<HistoryPoint> {
        let aged = |(at, point): &(u64, HistoryPoint)| HistoryPoint { ago_ms: age_ms(*at, now), ..*point };
        self.points.iter().map(aged).collect()
    }

    /// What volumes used at the beginning of the hour, and how long ago that was in milliseconds.
    pub fn before(&self, now: u64) -> (u64, Vec<(VolumeId, u64)>) {
        let Some((at, list)) = self.lists.front() else { return (0, Vec::new()) };
        (age_ms(*at, now), list.iter().map(|(volume, used)| (*volume, *used)).collect())
    }
}

fn age_ms(at: u64, now: u64) -> u64 {
    now.saturating_sub(at) / 1_000_000
}

/// Adds an item, and drops the oldest one above `max`.
fn push<T>(all: &mut VecDeque<T>, item: T, max: usize) {
    if all.len() >= max {
        all.pop_front();
    }
    all.push_back(item);
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARTITIONS: [PartitionId; 2] = [PartitionId(1), PartitionId(2)];

    fn usage(operations: u64, bytes: u64) -> PartitionUsage {
        PartitionUsage { operations, bytes, stored_bytes: 2 * bytes, ..PartitionUsage::default() }
    }

    fn add(history: &mut History, reported: impl Fn(PartitionId) -> Option<PartitionUsage>, now: u64) {
        history.add([(VolumeId(7), &PARTITIONS[..])].into_iter(), reported, now);
    }

    #[test]
    fn it_has_an_hour_and_no_more() {
        let (mut history, mut now) = (History::default(), 0);
        for n in 0..1_000 {
            assert!(n == 0 || (history.is_due(now) && !history.is_due(now - 1)));
            add(&mut history, |_| Some(usage(n * 5, n)), now);
            now += STEP_NS;
        }
        let points = history.points(now);
        assert_eq!((points.len(), history.lists.len()), (POINTS_MAX, LISTS_MAX));
        assert_eq!((points[0].ago_ms, points[POINTS_MAX - 1].ago_ms), (3_600_000, 30_000));
        assert!(points.iter().all(|p| p.operations == 10), "5 in each of 2 partitions");
        let last = points[POINTS_MAX - 1];
        assert_eq!((last.used, last.stored), (2 * 999, 4 * 999));
        let (ago_ms, before) = history.before(now);
        assert!((55 * 60_000..=60 * 60_000).contains(&ago_ms), "{ago_ms}");
        assert_eq!(before, [(VolumeId(7), 2 * (1_000 - ago_ms / 30_000))]);
    }

    #[test]
    fn a_partition_without_a_leader_keeps_its_space_and_loses_no_operation() {
        let mut history = History::default();
        let one = |of: PartitionId, found| if of == PARTITIONS[0] { Some(usage(0, 5)) } else { found };
        add(&mut history, |p| one(p, Some(usage(1_000, 7))), 0);
        add(&mut history, |p| one(p, None), STEP_NS);
        add(&mut history, |p| one(p, Some(usage(1_010, 8))), 2 * STEP_NS);
        let seen: Vec<_> = history.points(2 * STEP_NS).iter().map(|p| (p.operations, p.used)).collect();
        assert_eq!(seen, [(0, 12), (0, 12), (10, 13)]);
        history.add(std::iter::empty(), |_| None, 3 * STEP_NS);
        assert!(history.reported.is_empty(), "nothing is kept of volumes that are gone");
    }
}
