//! Publishes catalogs, and notices when the store is no longer this cluster's (PROTOCOL 89, 90).

use super::{context::JobContext, family::log_backup, objects::PAGE};
use crate::{
    catalogs,
    core::Halt,
    stores::{WholeStore, marker},
};
use fusefs_cluster_state::{
    ClusterCommand, ClusterState,
    command::{EndSession, backup::BackupCommand},
    family::{Family, catalog::CatalogName},
};
use fusefs_data_path::{
    StoreError,
    object::{PutMode, list_all, read_marker},
};
use fusefs_types::{Failure, FamilyId, SessionId, StoreId, VolumeId, backup::ChainId};

/// Catalogs of a family that stay: the newest, and one in case that gets damaged.
const CATALOGS_KEPT: usize = 2;

/// Opens the store of a family. Once per term, this first makes sure that the store is this cluster's and has no
/// catalog that the masters have forgotten.
pub(super) async fn open_checked(cx: &JobContext<'_>, id: FamilyId) -> Result<WholeStore, Failure> {
    let record = cx.view(|s| s.store(s.family(id)?.store).cloned()).ok_or("its store is unknown")?;
    let store = cx.stores.open_whole(record).await?;
    let is_checked = cx.memory.lock().backup.checked.get(&id) == Some(&true);
    if is_checked && taken_over(cx, store.record.id).is_none() {
        return Ok(store);
    }
    check_marker(cx, &store).await?;
    let stored = catalogs::list(&*store.objects, Some(id)).await.map_err(|e| failed(&store, "list catalogs", &e))?;
    cx.barrier().await.map_err(Halt::into_text)?;
    let own = cx.view(|s| s.family(id).map(Family::catalog_name));
    if let Some((newer, _)) = stored.last_key_value().filter(|(name, _)| Some(**name) > own) {
        return Err(format!(
            "store {} has the catalog {}, which is newer than the masters' state; nothing is backed up or deleted. \
             Restore onto a new cluster: fusefs backup restore",
            store.record.name,
            newer.key()
        )
        .into());
    }
    cx.memory.lock().backup.checked.insert(id, true);
    Ok(store)
}

/// Fails unless the store's marker names this cluster. If it names another, the store's writing sessions end:
/// what they write would never reach the restored volumes. New sessions are refused too, unless they are read-only.
pub(super) async fn check_marker(cx: &JobContext<'_>, store: &WholeStore) -> Result<(), Failure> {
    let (id, name) = (store.record.id, &store.record.name);
    let owner = read_marker(&*store.objects).await.map_err(|e| failed(store, "read the marker", &e))?;
    let Some(owner) = owner else {
        cx.memory.lock().backup.unmarked.insert(id);
        return Err(marker::missing(&store.record));
    };
    if owner == cx.view(ClusterState::cluster) {
        cx.memory.lock().backup.foreign.remove(&id);
        return Ok(());
    }
    if cx.memory.lock().backup.foreign.insert(id, owner).is_none() {
        tracing::error!(store = name, %owner, "another cluster has taken the store over; its sessions are ended");
    }
    let sessions: Vec<SessionId> = cx.view(|s| {
        let open = s.sessions().filter(|x| x.ending.is_none() && !x.read_only);
        open.filter(|x| s.volume(x.volume).is_some_and(|v| v.store == id)).map(|x| x.id).collect()
    });
    for session in sessions {
        let end = EndSession { session, token: None, leftovers: 0, at_ns: cx.now_ns() };
        cx.commit(ClusterCommand::EndSession(end)).await.map_err(Halt::into_text)?;
    }
    Err(taken_over(cx, id).unwrap_or_default().into())
}

/// Why a store must not be used, if another cluster has restored its volumes.
pub(super) fn taken_over(cx: &JobContext<'_>, store: StoreId) -> Option<String> {
    let memory = cx.memory.lock();
    cx.view(|s| memory.backup.taken_over(s, store))
}

pub(super) async fn publish_family(cx: &JobContext<'_>, id: FamilyId) -> Result<(), Failure> {
    let store = open_checked(cx, id).await?;
    let Some(family) = cx.view(|s| s.family(id).cloned()) else { return Ok(()) };
    let name = family.catalog_name();
    if family.is_pointless() {
        // Deleting works in a full bucket too.
        check_marker(cx, &store).await?;
        delete_catalogs(&store, name, 0).await?;
    } else {
        let put = store.objects.put(&name.key(), family.encode_catalog().into(), PutMode::Any).await;
        put.map_err(|e| failed(&store, "write the catalog", &e))?;
    }
    check_marker(cx, &store).await?;
    if family.branches.is_empty() {
        delete_chains(cx, &store, id, None).await?; // the family is forgotten next
    }
    log_backup(cx, BackupCommand::Published((id, name.sequence))).await?;
    note_published(cx, &family);
    // What stays of these goes with a later catalog.
    let chains = delete_chains(cx, &store, id, Some(&family)).await;
    let catalogs = if family.is_pointless() { Ok(()) } else { delete_catalogs(&store, name, CATALOGS_KEPT).await };
    if let Err(why) = chains.and(catalogs) {
        tracing::warn!(family = %id, %why, "old catalogs or images stay in the store for now");
    }
    Ok(())
}

/// What changed before the newest points of these volumes is saved.
fn note_published(cx: &JobContext<'_>, family: &Family) {
    let mut memory = cx.memory.lock();
    memory.backup.damage.entry(family.id).and_modify(|damage| damage.needs_catalog = false);
    for branch in family.branches.values() {
        let is_new = branch.kept().next_back().is_some_and(|(_, point)| point.made_in > family.published);
        if let Some(pace) = memory.backup.paces.get_mut(&branch.volume).filter(|_| is_new) {
            pace.unsaved = pace.unsaved.map(|since| since.max(pace.begun.unwrap_or(0)));
        }
    }
}

/// Deletes what a failed point or ledger of a volume has uploaded. The next catalog does it otherwise.
pub(super) async fn delete_partial_uploads(cx: &JobContext<'_>, volume: VolumeId) {
    let Some((id, is_published)) = cx.view(|s| s.branch_of(volume).map(|(f, _)| (f.id, f.is_published()))) else {
        return;
    };
    cx.memory.lock().backup.tidied.remove(&id);
    if is_published
        && let Ok(store) = open_checked(cx, id).await
        && let Err(why) = delete_chains(cx, &store, id, None).await
    {
        tracing::debug!(family = %id, %why, "partial uploads stay in the store for now");
    }
}

/// Deletes the chains that the family has abandoned, if it may have any. The ledgers of the `stored` catalog stay.
async fn delete_chains(
    cx: &JobContext<'_>,
    store: &WholeStore,
    id: FamilyId,
    stored: Option<&Family>,
) -> Result<(), Failure> {
    let Some(family) = cx.view(|s| s.family(id).cloned()) else { return Ok(()) };
    let mut used = family.chains();
    used.extend(stored.into_iter().flat_map(Family::ledger_chains));
    let is_tidy = cx.memory.lock().backup.tidied.get(&id).is_some_and(|before| before.is_subset(&used));
    if !is_tidy || family.branches.is_empty() {
        cx.memory.lock().backup.tidied.remove(&id);
        let keys = list_all(&*store.objects, &ChainId::all_of(id)).await;
        let keys = keys.map_err(|e| failed(store, "list images", &e))?.into_iter().map(|(key, _)| key);
        let is_abandoned = |chain: ChainId| !used.contains(&chain) && family.has_abandoned(chain);
        let keys: Vec<String> = keys.filter(|key| ChainId::of_key(id, key).is_some_and(is_abandoned)).collect();
        delete(store, &keys).await?;
    }
    cx.memory.lock().backup.tidied.insert(id, used);
    Ok(())
}

/// Deletes the catalogs up to `newest`, except the last `kept`.
async fn delete_catalogs(store: &WholeStore, newest: CatalogName, kept: usize) -> Result<(), Failure> {
    let all = catalogs::list(&*store.objects, Some(newest.family)).await;
    let all = all.map_err(|e| failed(store, "list catalogs", &e))?;
    let old: Vec<String> = all.range(..=newest).rev().skip(kept).map(|(name, _)| name.key()).collect();
    delete(store, &old).await
}

async fn delete(store: &WholeStore, keys: &[String]) -> Result<(), Failure> {
    for page in keys.chunks(PAGE as usize) {
        store.objects.delete(page).await.map_err(|e| failed(store, "delete old catalogs or images", &e))?;
    }
    Ok(())
}

pub(super) fn failed(store: &WholeStore, action: &str, error: &StoreError) -> Failure {
    error.of(store.record.id).within(format!("cannot {action} in store {}", store.record.name))
}
