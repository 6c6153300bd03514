//! The objects of a volume in slices that fit into memory. A slice is a range of the 256 prefixes of their keys; one
//! that turns out too large is halved.

use super::leaders::VolumeLeaders;
use crate::cluster::ClusterClient;
use anyhow::{Result, bail};
use fusefs_data_path::ObjectStore;
use fusefs_types::{
    ObjectId, PartitionId, VolumeId,
    cluster::{NodeCall, NodeReply},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

/// Objects asked of a partition at once.
const PAGE: u32 = 4096;
/// Keys asked of the store at once.
const KEYS: usize = 1000;

/// The objects with some prefixes.
#[derive(Default)]
pub struct ObjectSlice {
    /// Those that the store has.
    pub listed: BTreeSet<ObjectId>,
    /// Those that the volume's partitions know.
    pub used: BTreeMap<ObjectId, PartitionId>,
    /// Those in the store that no partition knows, also of the volumes that share the store.
    pub unreferenced: BTreeSet<ObjectId>,
}

/// See the module.
pub struct ObjectSlices {
    /// Prefixes that are left; the next ones are last.
    left: Vec<RangeInclusive<u8>>,
    /// Objects in a slice of more than one prefix.
    most: usize,
}

impl ObjectSlices {
    pub fn new(most: usize) -> ObjectSlices {
        ObjectSlices { left: vec![0..=u8::MAX], most }
    }

    /// The next slice. `others`: the volumes that have objects in the same store.
    pub async fn next(
        &mut self,
        cluster: &ClusterClient,
        store: &dyn ObjectStore,
        volume: VolumeId,
        others: &[VolumeId],
    ) -> Result<Option<ObjectSlice>> {
        while let Some(prefixes) = self.left.pop() {
            let (first, last) = (*prefixes.start(), *prefixes.end());
            let most = if first == last { usize::MAX } else { self.most };
            // The store is listed first. An object that is committed after that is not in the list, and is asked for by
            // its key. One that is deleted after that is in the list, and at most counts as unreferenced.
            let listed = list(store, &prefixes, most).await?;
            let mut slice = ObjectSlice { unreferenced: listed.clone(), listed, used: BTreeMap::new() };
            let fits = |slice: &ObjectSlice| slice.listed.len().max(slice.used.len()) <= most;
            for of in [volume].iter().chain(others) {
                let mut leaders = VolumeLeaders::of(cluster, *of).await?;
                for partition in leaders.partitions() {
                    let mut next = Some(None);
                    while let Some(after) = next.filter(|_| fits(&slice)) {
                        let call = NodeCall::ListObjects(partition, after, PAGE);
                        let NodeReply::Objects(page) = leaders.ask(partition, &call).await? else {
                            bail!("unexpected answer")
                        };
                        next = (page.len() >= PAGE as usize).then(|| page.last().copied());
                        for id in page.into_iter().filter(|id| prefixes.contains(&id.shard())) {
                            slice.unreferenced.remove(&id);
                            slice.used.extend((*of == volume).then_some((id, partition)));
                        }
                    }
                }
            }
            if fits(&slice) {
                return Ok(Some(slice));
            }
            let middle = first.midpoint(last);
            self.left.extend([middle + 1..=last, first..=middle]);
        }
        Ok(None)
    }
}

/// The objects in the store that have these prefixes. It stops when it has more than `most`.
async fn list(store: &dyn ObjectStore, prefixes: &RangeInclusive<u8>, most: usize) -> Result<BTreeSet<ObjectId>> {
    // The slash behind a prefix sorts before any digit.
    let (mut listed, end) = (BTreeSet::new(), format!("{:02x}0", prefixes.end()));
    let mut after = prefixes.start().checked_sub(1).map(|before| format!("{before:02x}0"));
    loop {
        let page = store.list("", after.as_deref(), KEYS).await?;
        listed.extend(
            page.iter().filter_map(|(key, _)| ObjectId::parse(key)).filter(|id| prefixes.contains(&id.shard())),
        );
        after = page.last().map(|(key, _)| key.clone()).filter(|key| page.len() >= KEYS && *key < end);
        if after.is_none() || listed.len() > most {
            return Ok(listed);
        }
    }
}
