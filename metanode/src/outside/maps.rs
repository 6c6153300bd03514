//! Partition maps of the volumes that this node serves, for messages to other partitions. Hints: the groups' own ranges
//! win over them.

use fusefs_types::{
    RangeKey, VolumeId,
    cluster::{PartitionInfo, VolumeMap},
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use tokio::time::Instant;

/// What is known of one volume.
struct KnownMap {
    map: Arc<VolumeMap>,
    /// When the masters gave it; None = it was on this node's disk.
    came: Option<Instant>,
    /// When a request named another generation last; None = not since the masters were asked.
    doubted: Option<Instant>,
}

/// Newest known map per volume.
#[derive(Default)]
pub(crate) struct Maps(Mutex<BTreeMap<VolumeId, KnownMap>>);

impl Maps {
    /// With maps that this node has kept on its disk.
    pub(crate) fn stored(maps: impl IntoIterator<Item = VolumeMap>) -> Maps {
        let known = |map: VolumeMap| (map.volume, KnownMap { map: Arc::new(map), came: None, doubted: None });
        Maps(Mutex::new(maps.into_iter().map(known).collect()))
    }
    /// Takes the masters' reply to a query that was sent at `asked`. It overrides anything that came before the query,
    /// whatever its generation: masters that lost their newest state count generations anew. Among replies to queries
    /// that overlapped, the highest generation wins.
    pub(crate) fn put(&self, map: VolumeMap, asked: Instant) {
        let (mut maps, map) = (self.0.lock(), Arc::new(map));
        let new = || KnownMap { map: map.clone(), came: None, doubted: None };
        let known = maps.entry(map.volume).or_insert_with(new);
        if known.came.is_none_or(|came| came < asked) || known.map.generation <= map.generation {
            (known.map, known.came) = (map, Some(Instant::now()));
        }
        known.doubted = known.doubted.filter(|at| *at >= asked);
    }
    pub(crate) fn get(&self, volume: VolumeId) -> Option<Arc<VolumeMap>> {
        self.0.lock().get(&volume).map(|known| known.map.clone())
    }
    /// All of them.
    pub(crate) fn all(&self) -> Vec<Arc<VolumeMap>> {
        self.0.lock().values().map(|known| known.map.clone()).collect()
    }
    /// Forgets all other volumes.
    pub(crate) fn keep(&self, volumes: &BTreeSet<VolumeId>) {
        self.0.lock().retain(|volume, _| volumes.contains(volume));
    }
    /// Generation of the newest map, 0 = none.
    pub(crate) fn generation(&self, volume: VolumeId) -> u64 {
        self.0.lock().get(&volume).map_or(0, |known| known.map.generation)
    }
    /// Notes that a request named another generation.
    pub(crate) fn doubt(&self, volume: VolumeId) {
        if let Some(known) = self.0.lock().get_mut(&volume) {
            known.doubted = Some(Instant::now());
        }
    }
    /// Whether the masters may have another map: there is none here, or a request named another generation.
    pub(crate) fn in_doubt(&self, volume: VolumeId) -> bool {
        self.0.lock().get(&volume).is_none_or(|known| known.doubted.is_some())
    }
    /// Partition that owns a key.
    pub(crate) fn owner(&self, volume: VolumeId, key: RangeKey) -> Option<PartitionInfo> {
        let map = self.get(volume)?;
        map.partitions.iter().find(|p| p.ranges.iter().any(|r| r.contains(key))).cloned()
    }
}

/// Addresses to try, the likely leader first.
pub(crate) fn candidates(info: &PartitionInfo) -> Vec<String> {
    let leads = |m: &&fusefs_types::cluster::Member| Some(m.replica) == info.leader;
    let first = info.members.iter().filter(leads);
    let rest = info.members.iter().filter(|m| !leads(m));
    first.chain(rest).map(|m| m.addr.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const ONE: VolumeId = VolumeId(1);

    fn map(generation: u64) -> VolumeMap {
        VolumeMap { volume: ONE, generation, partitions: Vec::new() }
    }

    async fn later() -> Instant {
        tokio::time::advance(Duration::from_millis(1)).await;
        Instant::now()
    }

    #[tokio::test(start_paused = true)]
    async fn the_masters_last_word_counts_and_not_the_one_that_arrives_last() {
        let maps = Maps::stored([map(12)]);
        assert_eq!(maps.generation(ONE), 12);
        let (first, second) = (later().await, later().await);
        later().await;
        maps.put(map(9), second);
        assert_eq!(maps.generation(ONE), 9, "masters that were restored win over this node's disk");
        later().await;
        maps.put(map(8), first);
        assert_eq!(maps.generation(ONE), 9, "an older answer that was late");
        maps.put(map(10), first);
        assert_eq!(maps.generation(ONE), 10);
        maps.put(map(7), later().await);
        assert_eq!(maps.generation(ONE), 7, "masters that were restored win over what they said before");
    }

    #[tokio::test(start_paused = true)]
    async fn a_doubt_lasts_until_the_masters_were_asked_after_it() {
        let maps = Maps::default();
        assert!(maps.in_doubt(ONE));
        maps.put(map(1), later().await);
        assert!(!maps.in_doubt(ONE));
        let asked = later().await;
        later().await;
        maps.doubt(ONE);
        maps.put(map(1), asked);
        assert!(maps.in_doubt(ONE), "the question was sent before");
        maps.put(map(2), later().await);
        assert!(!maps.in_doubt(ONE));
        maps.keep(&BTreeSet::new());
        assert_eq!(maps.generation(ONE), 0);
    }
}
