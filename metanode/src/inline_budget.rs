//! One budget for the inline data of all replicas on a metanode.
//!
//! The budget is shared by a *level*: partitions that hold more are packed, so the largest give way first. The limits
//! are local advice. They are in no log and `apply` never reads them, so a wrong one costs only disk space or GETs.

use crate::settings::MetanodeSettings;
use fusefs_raft_host::DiskRoom;
use fusefs_types::limits;

/// The budget is at most this part of the disk.
const DISK_PART: u64 = 8;
/// Lowest level. Less is not worth a pack.
pub(crate) const LEVEL_MIN: u64 = 1 << 20;
/// When the excess reaches this part of the budget, packing stops waiting for data to age.
const URGENT_PART: u64 = 4;
/// Disk that an inline byte can take: in a blob segment, the log, a checkpoint and the reserve for the next one.
const DISK_TIMES: u64 = 4;

/// What the partitions of a node may hold inline now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct InlineLimits {
    /// Unstaged inline bytes of a partition above which it is packed.
    pub level: u64,
    /// Partitions above the level pack data of any age.
    pub is_urgent: bool,
    /// The data that waits to be packed could fill the disk, because writers are faster than packing or the store is
    /// down. Partitions above the level have their clients upload objects, and nothing is staged.
    pub is_overloaded: bool,
}

impl Default for InlineLimits {
    fn default() -> InlineLimits {
        InlineLimits { level: limits::PACK_ABOVE_BYTES, is_urgent: false, is_overloaded: false }
    }
}

impl InlineLimits {
    /// `sizes` are the unstaged inline bytes of each replica, and `staged` the staged bytes of all.
    pub(crate) fn new(settings: &MetanodeSettings, disk: Option<DiskRoom>, sizes: &mut [u64], staged: u64) -> Self {
        let capacity = Some(settings.capacity).filter(|bytes| *bytes > 0);
        let disks = disk.and_then(|disk| disk.size).into_iter().chain(capacity);
        let budget = disks.map(|bytes| bytes / DISK_PART).fold(settings.inline_bytes, u64::min);
        // Inline data gives way before the node has to refuse new files.
        let is_low = disk.is_some_and(|disk| disk.free / 2 < disk.needed);
        let level = if is_low { LEVEL_MIN } else { level(budget, sizes).clamp(LEVEL_MIN, limits::PACK_ABOVE_BYTES) };
        let excess: u64 = sizes.iter().map(|size| size.saturating_sub(level)).sum();
        let is_overloaded =
            disk.is_some_and(|disk| excess + staged > disk.free.saturating_sub(disk.needed) / DISK_TIMES);
        InlineLimits { level, is_urgent: is_low || is_overloaded || excess > budget / URGENT_PART, is_overloaded }
    }
}

/// The highest level at which the sizes, each cut off there, fit the budget together.
fn level(budget: u64, sizes: &mut [u64]) -> u64 {
    sizes.sort_unstable();
    let mut left = budget;
    for (smaller, size) in sizes.iter().enumerate() {
        let share = left / (sizes.len() - smaller) as u64;
        if *size > share {
            return share;
        }
        left -= size;
    }
    u64::MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Level, urgency and overload on a disk with a reserve of 200. All figures are in MiB.
    fn limits_of((size, free): (u64, u64), sizes: &[u64], staged: u64) -> (u64, bool, bool) {
        let disk = DiskRoom { free: free * MIB, needed: 200 * MIB, size: Some(size * MIB) };
        let mut sizes: Vec<u64> = sizes.iter().map(|size| size * MIB).collect();
        let limits = InlineLimits::new(&MetanodeSettings::new(""), Some(disk), &mut sizes, staged * MIB);
        (limits.level / MIB, limits.is_urgent, limits.is_overloaded)
    }

    #[test]
    fn the_largest_partitions_give_way_first() {
        assert_eq!(level(100, &mut [50, 10, 40]), u64::MAX);
        assert_eq!(level(100, &mut [70, 10, 40]), 50);
        assert_eq!(level(100, &mut [70, 10, 60]), 45);
        assert_eq!((level(0, &mut [1]), level(0, &mut [])), (0, u64::MAX));
    }

    #[test]
    fn the_budget_is_two_gib_or_an_eighth_of_the_disk() {
        assert_eq!(limits_of((50_000, 45_000), &[600], 0), (512, false, false));
        assert_eq!(limits_of((50_000, 45_000), &[21; 100], 0), (20, false, false));
        assert_eq!(limits_of((1600, 1000), &[11; 20], 0), (10, false, false));
        let settings = MetanodeSettings { capacity: 80 * MIB, ..MetanodeSettings::new("") };
        assert_eq!(InlineLimits::new(&settings, None, &mut [11 * MIB], 0).level, 10 * MIB);
    }

    #[test]
    fn packing_hurries_before_writers_have_to_upload() {
        assert_eq!(limits_of((1600, 1000), &[250], 0), (200, false, false));
        assert_eq!(limits_of((1600, 1000), &[251], 0), (200, true, false));
        assert_eq!(limits_of((1600, 600), &[301], 0), (200, true, true));
        assert_eq!(limits_of((1600, 600), &[], 101), (512, true, true));
    }

    #[test]
    fn a_disk_that_is_low_keeps_next_to_nothing_inline() {
        assert_eq!(limits_of((50_000, 399), &[10, 10], 0), (1, true, false));
        assert_eq!(limits_of((50_000, 100), &[10, 10], 0), (1, true, true));
    }
}
