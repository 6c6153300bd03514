//! What the masters have said last about the room in this node's partitions (`docs/design/growth.md`).

use fusefs_types::{
    PartitionId, VolumeId,
    cluster::{Fill, RoomAdvice, SpillTarget},
};
use parking_lot::RwLock;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;

/// Advice holds for so long without news. Later, nothing keeps this node from overfilling a target, and a rating must
/// not hold back commits until the masters return.
const HOLDS_FOR: Duration = Duration::from_secs(30);

#[derive(Default)]
struct Told {
    fills: BTreeMap<PartitionId, Fill>,
    targets: BTreeMap<VolumeId, Vec<SpillTarget>>,
    at: Option<Instant>,
}

impl Told {
    fn holds(&self) -> bool {
        self.at.is_some_and(|at| at.elapsed() < HOLDS_FOR)
    }
}

/// See the module.
#[derive(Default)]
pub(crate) struct Advice(RwLock<Told>);

impl Advice {
    pub(crate) fn take(&self, advice: &RoomAdvice) {
        let mut targets: BTreeMap<VolumeId, Vec<SpillTarget>> = BTreeMap::new();
        advice.targets.iter().for_each(|target| targets.entry(target.volume).or_default().push(*target));
        *self.0.write() = Told { fills: advice.fills.iter().copied().collect(), targets, at: Some(Instant::now()) };
    }

    pub(crate) fn fill(&self, partition: PartitionId) -> Fill {
        let told = self.0.read();
        let fill = told.fills.get(&partition).copied().unwrap_or_default();
        if fill <= Fill::Crowded || told.holds() { fill } else { Fill::Crowded }
    }

    /// Where a partition with this rating may put inodes. None: all partitions of the volume are open.
    pub(crate) fn targets(&self, volume: VolumeId, own: Fill) -> Option<Vec<SpillTarget>> {
        let told = self.0.read();
        let targets = told.targets.get(&volume).filter(|_| told.holds());
        let is_better = |target: &&SpillTarget| target.fill < own || target.fill == Fill::Open;
        targets.map(|all| all.iter().filter(is_better).copied().collect()).or((own != Fill::Open).then(Vec::new))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn old_advice_refuses_nothing_and_names_no_target() {
        let (advice, volume, key) = (Advice::default(), VolumeId(1), fusefs_types::Ino(9).into());
        let target = SpillTarget { volume, partition: PartitionId(2), key, fill: Fill::Open, level: 1 };
        advice.take(&RoomAdvice { fills: vec![(PartitionId(1), Fill::Overfull)], targets: vec![target] });
        let told = || (advice.fill(PartitionId(1)), advice.targets(volume, Fill::Crowded));
        assert_eq!(told(), (Fill::Overfull, Some(vec![target])));
        tokio::time::advance(HOLDS_FOR).await;
        assert_eq!(told(), (Fill::Crowded, Some(vec![])));
    }
}
