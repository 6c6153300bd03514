//! What `fusefs store` does for encrypted and compressed stores.

use super::list;
use crate::{cluster::ClusterClient, misuse::Misuse};
use anyhow::Result;
use fusefs_types::cluster::{StoreCoding, StoreRecord};

/// The settings of the store of this name.
pub async fn known(cluster: &ClusterClient, name: &str) -> Result<Option<StoreCoding>> {
    Ok(list(cluster).await?.iter().find(|store| store.name == name).map(StoreRecord::coding))
}

pub(super) async fn rekey(cluster: &ClusterClient, name: &str, key: &str) -> Result<StoreRecord> {
    StoreCoding::given(None, Some(key)).map_err(Misuse::error)?;
    let before = list(cluster).await?;
    let store = cluster.rekey_store(name, key).await?;
    eprintln!("keep the old key until every copy of the bucket passes `fusefs backup verify` with the new one");
    for other in before.iter().filter(|other| other.name != name) {
        if let Some(needed) = other.coding().key_name.filter(|needed| needed != key) {
            eprintln!("store {} still needs the key {needed}", other.name);
        }
    }
    Ok(store)
}

/// Gives an existing store the key of this request, if they differ in nothing else. The name says nothing: its file
/// may have been replaced.
pub(super) async fn follow_key(cluster: &ClusterClient, asked: &StoreRecord) -> Result<()> {
    let rest = |store: &StoreRecord| {
        let place = StoreRecord { id: asked.id, region: String::new(), probe: Vec::new(), ..store.clone() };
        (place, store.coding().is_compressed)
    };
    match asked.coding().key_name {
        Some(key) if list(cluster).await?.iter().any(|store| rest(store) == rest(asked)) => {
            rekey(cluster, &asked.name, &key).await.map(drop)
        }
        _ => Ok(()),
    }
}
