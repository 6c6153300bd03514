//! Reads the catalogs of a store: for a restore, and for commands that have a bucket and no cluster.

pub use fusefs_cluster_state::family::{Family, RestorePoint};

use fusefs_cluster_state::family::catalog::{self, CatalogError, CatalogName};
use fusefs_data_path::{ObjectStore, StoreError, object::list_all};
use fusefs_types::{
    FamilyId,
    backup::{BackedVolume, VolumeBackups},
};
use futures::stream::{self, StreamExt, TryStreamExt};
use std::collections::BTreeMap;

/// Catalogs that are read at a time.
const PARALLEL: usize = 16;
/// How often a family is listed again when its cluster has replaced a catalog meanwhile.
const LISTINGS_MAX: usize = 3;

/// What a store has of one family.
#[derive(Clone, Debug)]
pub struct StoredFamily {
    /// Name of its newest catalog.
    pub(crate) newest: CatalogName,
    /// The newest catalog that can be read.
    pub family: Option<Family>,
    /// What is wrong with the newest catalog.
    pub damage: Option<String>,
}

impl StoredFamily {
    /// What is wrong with the newest catalog, and what is left.
    pub fn trouble(&self) -> Option<String> {
        let left = match self.family {
            Some(_) => "`fusefs backup restore --skip-damaged` uses the catalog before it",
            None => "no earlier catalog can be used; `fusefs backup restore --skip-damaged` leaves its volumes out",
        };
        self.damage.as_ref().map(|damage| format!("{damage}; {left}"))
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
pub(crate) async fn list(
    store: &dyn ObjectStore,
    family: Option<FamilyId>,
) -> Result<BTreeMap<CatalogName, u64>, StoreError> {
    let keys = list_all(store, &CatalogName::prefix(family)).await?;
    Ok(keys.into_iter().filter_map(|(key, size)| Some((CatalogName::parse(&key)?, size))).collect())
}

/// All families of a store, which is opened at its prefix.
pub async fn read_all(store: &dyn ObjectStore) -> Result<Vec<StoredFamily>, StoreError> {
    let mut families: BTreeMap<FamilyId, BTreeMap<CatalogName, u64>> = BTreeMap::new();
    for (name, size) in list(store, None).await? {
        families.entry(name.family).or_default().insert(name, size);
    }
    let read = stream::iter(families).map(|(id, names)| read_family(store, id, names)).buffered(PARALLEL);
    Ok(read.try_collect::<Vec<_>>().await?.into_iter().flatten().collect())
}

async fn read_family(
    store: &dyn ObjectStore,
    id: FamilyId,
    mut names: BTreeMap<CatalogName, u64>,
) -> Result<Option<StoredFamily>, StoreError> {
    for _ in 0..LISTINGS_MAX {
        match read_newest(store, &names).await {
            Err(StoreError::NotFound) => names = list(store, Some(id)).await?,
            read => return read,
        }
    }
    Err(StoreError::Busy(format!("the catalogs of family {id} are replaced faster than they can be read")))
}

async fn read_newest(
    store: &dyn ObjectStore,
    names: &BTreeMap<CatalogName, u64>,
) -> Result<Option<StoredFamily>, StoreError> {
    let Some((newest, _)) = names.last_key_value() else { return Ok(None) };
    let mut found = StoredFamily { newest: *newest, family: None, damage: None };
    for (name, size) in names.iter().rev() {
        let bytes =
            if *size > catalog::BYTES_MAX as u64 { Vec::new().into() } else { store.get(&name.key(), None).await? };
        let why = match Family::decode_catalog(&bytes) {
            Ok(family) if family.catalog_name() == *name => {
                return Ok(Some(StoredFamily { family: Some(family), ..found }));
            }
            Ok(_) => "has the content of another catalog".to_owned(),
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
