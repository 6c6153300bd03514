//! Writes the marker beside each volume's objects, and deletes it with the last volume or restore point there. Uploads
//! require it (PROTOCOL 90).

use super::{
    catalog::{check_marker, failed, taken_over},
    context::JobContext,
};
use fusefs_cluster_state::{ClusterCommand, ClusterState, level, markers::MarkerChanges, record::Volume};
use fusefs_data_path::object::{Prefixed, probe::take_marker, remove_marker};
use fusefs_jobs::{Attempts, JobResult};
use fusefs_types::{StoreId, VolumeId, cluster::StoreRecord};
use futures::future::{join_all, try_join_all};
use std::{collections::BTreeMap, time::Duration};

/// Markers of a store that are written in one round, and as many are deleted.
const AT_ONCE: usize = 64;
/// How long a new volume waits for its marker.
const CREATION_PATIENCE: Duration = Duration::from_secs(2);

/// Writes the marker of a new volume, so that its first mounts require it. If the store is slow or fails, [`tend`] does
/// it later, and their leases tell them.
pub(super) async fn mark_new(cx: &JobContext<'_>, v: &Volume) {
    let due = cx.view(|s| {
        let (_, place) = s.unmarked_place(v).filter(|_| s.level() >= level::VOLUME_MARKERS)?;
        Some((s.store(v.store)?.clone(), MarkerChanges { store: v.store, written: vec![place], deleted: Vec::new() }))
    });
    if let Some((record, changes)) = due {
        let _ = tokio::time::timeout(CREATION_PATIENCE, change(cx, record, changes)).await; // see above
    }
}

/// One round.
pub(super) async fn tend(cx: &JobContext<'_>, attempts: &Attempts) {
    let stores = due(cx).into_values().filter(|changes| taken_over(cx, changes.store).is_none());
    let stores = stores.filter_map(|changes| Some((cx.view(|s| s.store(changes.store).cloned())?, changes)));
    join_all(stores.map(|(record, changes)| async move {
        attempts.tend(format!("markers in store {}", record.name), change(cx, record, changes)).await;
    }))
    .await;
}

fn due(cx: &JobContext<'_>) -> BTreeMap<StoreId, MarkerChanges> {
    let (mut memory, mut all) = (cx.memory.lock(), BTreeMap::new());
    let none = |store| MarkerChanges { store, written: Vec::new(), deleted: Vec::new() };
    cx.view(|s| {
        if s.level() < level::VOLUME_MARKERS {
            return;
        }
        let used = s.places_to_mark();
        memory.markers_to_rewrite.retain(|place| used.contains(place));
        for (store, place) in used.difference(s.markers()).chain(&memory.markers_to_rewrite) {
            let written = &mut all.entry(*store).or_insert_with(|| none(*store)).written;
            written.extend((written.len() < AT_ONCE).then_some(*place));
        }
        // Volumes without a prefix of their own share one marker. It stays, since the next volume would rely on it.
        for (store, place) in s.markers().difference(&used).filter(|(_, place)| place.part != VolumeId(0)) {
            let deleted = &mut all.entry(*store).or_insert_with(|| none(*store)).deleted;
            deleted.extend((deleted.len() < AT_ONCE).then_some(*place));
        }
    });
    all
}

async fn change(cx: &JobContext<'_>, record: StoreRecord, changes: MarkerChanges) -> JobResult {
    // Markers are not coded, so a leader needs no master key for them.
    let store = cx.stores.open_whole(record.with_coding(&Default::default())).await.map_err(|r| r.message)?;
    check_marker(cx, &store).await?;
    let cluster = cx.view(ClusterState::cluster);
    let [written, deleted] = [&changes.written, &changes.deleted].map(|places| {
        Vec::from_iter(places.iter().map(|place| Prefixed::new(store.objects.clone(), &place.directory(&record))))
    });
    // Deleting comes first, because it works in a full store too.
    let done = try_join_all(deleted.iter().map(|directory| remove_marker(directory))).await;
    done.map_err(|e| failed(&store, "delete a volume's marker", &e))?;
    let done = try_join_all(written.iter().map(|directory| take_marker(directory, cluster, 0))).await;
    done.map_err(|e| failed(&store, "write a volume's marker", &e))?;
    cx.memory.lock().markers_to_rewrite.retain(|(id, place)| *id != record.id || !changes.written.contains(place));
    cx.commit(ClusterCommand::ChangeMarkers(changes)).await?;
    Ok(())
}
