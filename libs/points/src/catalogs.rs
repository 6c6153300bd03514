//! Reads the catalogs of a store: for a restore, and for commands that have a bucket and no cluster.

mod lists;

pub use fusefs_cluster_state::family::{Branch, Family, RestorePoint, catalog::CatalogName};
pub use lists::{SnapshotRow, backups_json, snapshot_rows};

use bytes::Bytes;
use fusefs_cluster_state::family::catalog::{self, CatalogError};
use fusefs_data_path::{ObjectStore, StoreError, coding::ENVELOPE_VERSION, object::list_all};
use fusefs_types::{
    FamilyId,
    backup::{BackedVolume, VolumeBackups},
    problems::lasting,
};
use futures::stream::{self, StreamExt, TryStreamExt};
use std::collections::{BTreeMap, BTreeSet};

/// Catalogs that are read at a time.
const PARALLEL: usize = 16;
/// How often a family is listed again when its cluster has replaced a catalog meanwhile.
const LISTINGS_MAX: usize = 3;

/// What a store has of one family.
#[derive(Clone, Debug)]
pub struct StoredFamily {
    /// Name of its newest catalog.
    pub newest: CatalogName,
    /// The newest catalog that can be read.
    pub family: Option<Family>,
    /// What is wrong with the newest catalog.
    pub damage: Option<String>,
    /// Says that two clusters have continued the family, unless one history was chosen.
    pub fork: Option<String>,
}

impl StoredFamily {
    /// Its name.
    pub fn id(&self) -> FamilyId {
        self.newest.family
    }

    /// Its volumes, living and deleted.
    pub fn branches(&self) -> impl Iterator<Item = &Branch> {
        self.family.iter().flat_map(|family| family.branches.values())
    }

    /// What is wrong with the newest catalog, and what is left.
    pub fn trouble(&self) -> Option<String> {
        let left = match self.family {
            Some(_) => "`fusefs backup restore --skip-damaged` uses the catalog before it",
            None => "no earlier catalog can be used; `fusefs backup restore --skip-damaged` leaves its volumes out",
        };
        self.damage.as_ref().map(|damage| format!("{damage}; {left}")).or_else(|| self.fork.clone())
    }

    /// Its volumes.
    pub fn status(&self) -> Vec<VolumeBackups> {
        let trouble = self.trouble().unwrap_or_default();
        let Some(family) = &self.family else {
            let (family, state) = (self.newest.family, BackedVolume::Unreadable);
            return vec![VolumeBackups { family, state, trouble, ..VolumeBackups::default() }];
        };
        let status = |branch| {
            let status = family.status(branch);
            let state = if status.state == BackedVolume::Deleted { status.state } else { BackedVolume::Live };
            VolumeBackups { state, trouble: trouble.clone(), ..status }
        };
        family.branches.values().map(status).collect()
    }
}

/// Names and sizes of the catalogs of one family or of all, oldest first.
pub async fn list(store: &dyn ObjectStore, family: Option<FamilyId>) -> Result<BTreeMap<CatalogName, u64>, StoreError> {
    let keys = list_all(store, &CatalogName::prefix(family)).await?;
    Ok(keys.into_iter().filter_map(|(key, size)| Some((CatalogName::parse(&key)?, size))).collect())
}

/// All families of a store, which is opened at its prefix.
pub async fn read_all(store: &dyn ObjectStore) -> Result<Vec<StoredFamily>, StoreError> {
    read_chosen(store, None, None).await
}

/// One family or all. Of those that two clusters have continued, the history of this `generation`.
pub async fn read_chosen(
    store: &dyn ObjectStore,
    only: Option<FamilyId>,
    generation: Option<u64>,
) -> Result<Vec<StoredFamily>, StoreError> {
    let mut families: BTreeMap<FamilyId, BTreeMap<CatalogName, u64>> = BTreeMap::new();
    for (name, size) in list(store, only).await? {
        families.entry(name.family).or_default().insert(name, size);
    }
    let read = stream::iter(families).map(|(id, names)| read_family(store, id, names, generation)).buffered(PARALLEL);
    Ok(read.try_collect::<Vec<_>>().await?.into_iter().flatten().collect())
}

async fn read_family(
    store: &dyn ObjectStore,
    id: FamilyId,
    mut names: BTreeMap<CatalogName, u64>,
    generation: Option<u64>,
) -> Result<Option<StoredFamily>, StoreError> {
    for _ in 0..LISTINGS_MAX {
        match read_history(store, &names, generation).await {
            Err(StoreError::NotFound) => names = list(store, Some(id)).await?,
            read => return read,
        }
    }
    Err(StoreError::Busy(format!("the catalogs of family {id} are replaced faster than they can be read")))
}

/// A restore raises the generation. If a lower one has a later point, its cluster has run on: the restore was a drill
/// on a copy of the bucket.
async fn read_history(
    store: &dyn ObjectStore,
    names: &BTreeMap<CatalogName, u64>,
    chosen: Option<u64>,
) -> Result<Option<StoredFamily>, StoreError> {
    let Some(mut found) = read_newest(store, names).await? else { return Ok(None) };
    let Some(top) = found.family.as_ref().filter(|top| Some(top.generation) != chosen) else { return Ok(Some(found)) };
    let own = top.branches.values().flat_map(|branch| &branch.points).filter(|(_, point)| !is_inherited(top, point));
    let first = own.map(|(number, point)| (*number, point.at_ns)).min().unwrap_or((top.next_point, newest_ns(top)));
    let has_run_on = |rival: &&Family| rival.next_point > first.0 || newest_ns(rival) > first.1;
    let lower: BTreeSet<u64> = names.keys().map(|name| name.generation).filter(|g| *g < top.generation).collect();
    for generation in lower {
        let names = names.iter().filter(|(name, _)| name.generation == generation).map(|(n, size)| (*n, *size));
        let Some(other) = read_newest(store, &names.collect()).await? else { continue };
        let Some(rival) = other.family.as_ref().filter(has_run_on) else { continue };
        if chosen == Some(generation) {
            return Ok(Some(StoredFamily { newest: found.newest, ..other }));
        }
        let (ours, theirs, restored) = (newest_ns(rival), newest_ns(top), top.generation);
        let (apart, side) = (lasting(ours.abs_diff(theirs) / 1_000_000), if ours < theirs { "older" } else { "newer" });
        found.fork = Some(format!(
            "two clusters have continued its backups: choose --generation {generation} for the original one, whose \
             last point is {apart} {side}, or --generation {restored} for the one that was restored from this bucket"
        ));
    }
    Ok(Some(found))
}

/// Whether a point was taken before the family's last restore.
pub fn is_inherited(family: &Family, point: &RestorePoint) -> bool {
    point.images.iter().all(|image| image.chain.generation < family.generation)
}

/// Whether a catalog is known to follow an older one. After a restore, it must have the other's last point, or a
/// later one that the other's cluster has taken.
pub fn continues(family: &Family, older: &Family) -> bool {
    let last_ns = newest_ns(older);
    let is_sequel = |p: &RestorePoint| {
        p.at_ns > last_ns
            && p.made_in > older.sequence
            && p.images.iter().all(|i| i.chain.generation == older.generation)
    };
    family.generation == older.generation || points(family).any(|p| p.at_ns == last_ns || is_sequel(p))
}

fn points(family: &Family) -> impl Iterator<Item = &RestorePoint> {
    family.branches.values().flat_map(|branch| branch.points.values())
}

/// When the last point of a family was taken (Unix ns).
pub fn newest_ns(family: &Family) -> u64 {
    points(family).map(|point| point.at_ns).max().unwrap_or(0)
}

/// The bytes of a catalog of this size; none if no catalog can have it. By range, since a whole object is bounded by
/// the size of file data.
pub async fn get(store: &dyn ObjectStore, name: CatalogName, size: u64) -> Result<Bytes, StoreError> {
    if size == 0 || size > catalog::BYTES_MAX as u64 {
        return Ok(Bytes::new());
    }
    match store.get(&name.key(), Some(0..size)).await {
        Err(StoreError::Damaged) => Ok(Bytes::new()),
        read => read,
    }
}

async fn read_newest(
    store: &dyn ObjectStore,
    names: &BTreeMap<CatalogName, u64>,
) -> Result<Option<StoredFamily>, StoreError> {
    let Some((newest, _)) = names.last_key_value() else { return Ok(None) };
    let mut found = StoredFamily { newest: *newest, family: None, damage: None, fork: None };
    for (name, size) in names.iter().rev() {
        let bytes = match get(store, *name, *size).await {
            // Another key or a newer version may read it, so the catalog before it is not used.
            Err(StoreError::Config(why)) => return Ok(Some(StoredFamily { damage: Some(why), ..found })),
            read => read?,
        };
        let why = match Family::decode_catalog(&bytes) {
            Ok(family) if family.catalog_name() == *name => {
                return Ok(Some(StoredFamily { family: Some(family), ..found }));
            }
            Ok(_) => "has the content of another catalog".to_owned(),
            Err(CatalogError::Newer(ENVELOPE_VERSION)) => return Err(crate::keyrings::lost()),
            // A restore from the catalog before it would delete points that a newer version can restore.
            Err(error @ CatalogError::Newer(_)) => {
                return Ok(Some(StoredFamily { damage: Some(format!("the catalog {} {error}", name.key())), ..found }));
            }
            Err(error) => error.to_string(),
        };
        found.damage.get_or_insert(format!("the catalog {} {why}", name.key()));
    }
    Ok(Some(found))
}
