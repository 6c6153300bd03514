//! How full partitions and metanodes are, and where new inodes go instead (`docs/design/growth.md`).

use crate::{PartitionId, RangeKey, VolumeId};

/// Percent of its memory up to which a metanode takes new partitions, and replicas that relieve others.
pub const TAKES_PERCENT: u64 = 65;
/// Percent from which `status` asks for more metanodes.
pub const WARNING_PERCENT: u64 = 70;
/// A rating falls only so many points below its mark.
const SLACK_PERCENT: u64 = 3;

/// How full a partition is. Each rating includes the effects of those before it. The numbers are sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fill {
    /// It takes inodes, also for other partitions.
    #[default]
    Open = 0,
    /// New directories go to an emptier partition.
    Closed = 1,
    /// So do all other new inodes.
    Crowded = 2,
    /// It refuses growth, except the names of inodes that go elsewhere.
    Full = 3,
    /// It refuses these names too.
    Sealed = 4,
    /// Commits of acknowledged writes wait.
    Overfull = 5,
}

impl Fill {
    /// All ratings, ascending.
    pub const ALL: [Fill; 6] = [Fill::Open, Fill::Closed, Fill::Crowded, Fill::Full, Fill::Sealed, Fill::Overfull];

    /// Percent of a metanode's memory from which its partitions have this rating.
    pub const fn percent(self) -> u64 {
        match self {
            Fill::Open => 0,
            Fill::Closed => 75,
            Fill::Crowded => 80,
            Fill::Full => 85,
            Fill::Sealed => 93,
            Fill::Overfull => 95,
        }
    }

    /// The rating of a metanode that had this one, and now uses so much of its limit (0 = none).
    #[must_use]
    pub fn after(self, used: u64, limit: u64) -> Fill {
        let percent = percent(used, limit);
        let is_reached = |fill: &Fill| percent + if self >= *fill { SLACK_PERCENT } else { 0 } >= fill.percent();
        Fill::ALL.into_iter().rfind(is_reached).unwrap_or_default()
    }
}

/// How many percent of a limit are used; 0 without a limit.
pub fn percent(used: u64, limit: u64) -> u64 {
    (u128::from(used) * 100).checked_div(u128::from(limit)).map_or(0, |percent| percent.min(1000) as u64)
}

/// A partition that takes new inodes for others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpillTarget {
    /// Its volume.
    pub volume: VolumeId,
    /// The partition.
    pub partition: PartitionId,
    /// A key that it owns.
    pub key: RangeKey,
    /// Its rating.
    pub fill: Fill,
    /// Its feature level.
    pub level: u32,
}

/// What the leading master sends a metanode about its partitions. It is advice, and in no log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoomAdvice {
    /// Those that are not open.
    pub fills: Vec<(PartitionId, Fill)>,
    /// The emptiest partitions of those of its volumes that have one that is not open.
    pub targets: Vec<SpillTarget>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rating_falls_only_clearly_below_its_mark() {
        let mut fill = Fill::Open;
        let seen = [74, 75, 73, 71, 86, 82, 81, 99, 0].map(|used| {
            fill = fill.after(used, 100);
            fill as u8
        });
        assert_eq!(seen, [0, 1, 1, 0, 3, 3, 2, 5, 0]);
        assert_eq!(Fill::Full.after(u64::MAX, 0), Fill::Open, "no limit");
    }
}
