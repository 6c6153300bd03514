//! The objects of a volume in slices that fit into memory. A slice is a range of the 256 prefixes of their keys.
//!
//! The store lists objects by prefix, and partitions by ID. So both are read once into a [`Spool`], which groups them.

use super::spool::{ObjectUse, Sighting, Spool};
use crate::client::{AdminClient, UNEXPECTED, leaders::VolumeLeaders};
use anyhow::{Context, Result, bail};
use fusefs_data_path::{ObjectStore, layout::encoded_len};
use fusefs_types::{
    ObjectId, VolumeId,
    cluster::{NodeCall, NodeReply},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    iter::Peekable,
    ops::RangeInclusive,
};

/// Objects asked of a partition at once.
const PAGE: u32 = 4096;
/// Keys asked of the store at once.
const KEYS: usize = 1000;
/// Sorts behind the keys of all objects: the slash behind a prefix sorts before any digit.
const KEYS_END: &str = "ff0";

/// The objects with some prefixes.
#[derive(Default)]
pub struct ObjectSlice {
    /// Those that the store has, with their sizes. An archived one has the size 0.
    pub listed: BTreeMap<ObjectId, u32>,
    /// Those that the volume's partitions know.
    pub used: BTreeMap<ObjectId, ObjectUse>,
    /// Those in the store that no partition knows, also of the volumes that share the store.
    pub unreferenced: BTreeSet<ObjectId>,
}

impl ObjectSlice {
    /// The store's listing comes before the partitions' records.
    fn add(&mut self, id: ObjectId, sighting: Sighting) {
        if let Sighting::Listed(size) = sighting {
            self.listed.insert(id, size);
            self.unreferenced.insert(id);
        } else {
            self.unreferenced.remove(&id);
        }
        if let Sighting::Used(used) = sighting {
            self.used.insert(id, used);
        }
    }
}

/// See the module.
pub struct ObjectSlices {
    spool: Spool,
    /// Prefixes that are left.
    left: Peekable<RangeInclusive<u8>>,
    /// Sightings in a slice of more than one prefix.
    most: usize,
}

impl ObjectSlices {
    /// Reads the listing and all records. `others`: the volumes that have objects in the same store.
    pub async fn read(
        cluster: &AdminClient,
        store: &dyn ObjectStore,
        (volume, others): (VolumeId, &[VolumeId]),
        most: usize,
    ) -> Result<ObjectSlices> {
        let mut spool = Spool::new(most, cluster.env.observer.clone());
        // The store is listed first. An object that is committed after that is not in the list, and is asked for by
        // its key. One that is deleted after that is in the list, and at most counts as unreferenced.
        list(store, &mut spool).await?;
        for of in [volume].iter().chain(others) {
            let mut leaders = VolumeLeaders::of(cluster, *of).await?;
            for partition in leaders.partitions() {
                let mut next = Some(None);
                while let Some(after) = next {
                    let call = NodeCall::ObjectLives(partition, after, PAGE);
                    let NodeReply::Lives(page) = leaders.ask(partition, &call).await? else { bail!(UNEXPECTED) };
                    next = (page.len() >= PAGE as usize).then(|| page.last().map(|life| life.id));
                    for life in page {
                        let used = Sighting::Used(ObjectUse {
                            partition,
                            least: capped(encoded_len(capped(life.size).into())),
                        });
                        spool.push(life.id, if *of == volume { used } else { Sighting::UsedElsewhere });
                    }
                }
            }
        }
        Ok(ObjectSlices { spool, left: (0..=u8::MAX).peekable(), most })
    }

    /// The next slice.
    pub fn next_slice(&mut self) -> Result<Option<ObjectSlice>> {
        let (mut slice, mut count) = (None::<ObjectSlice>, 0);
        while let Some(prefix) =
            self.left.next_if(|prefix| slice.is_none() || count + self.spool.count(*prefix) <= self.most)
        {
            count += self.spool.count(prefix);
            let slice = slice.get_or_insert_default();
            let taken = self.spool.take(prefix, |id, sighting| slice.add(id, sighting));
            taken.context("cannot read a temporary file")?;
        }
        Ok(slice)
    }
}

/// Objects have a few MiB, so larger sizes need not be told apart.
fn capped(size: u64) -> u32 {
    u32::try_from(size).unwrap_or(u32::MAX)
}

async fn list(store: &dyn ObjectStore, spool: &mut Spool) -> Result<()> {
    let mut after = None::<String>;
    loop {
        let page = store.list("", after.as_deref(), KEYS).await?;
        for (id, size) in page.iter().filter_map(|(key, size)| Some((ObjectId::parse(key)?, *size))) {
            spool.push(id, Sighting::Listed(capped(size)));
        }
        after = page.last().map(|(key, _)| key.clone()).filter(|key| page.len() >= KEYS && key.as_str() < KEYS_END);
        if after.is_none() {
            return Ok(());
        }
    }
}
