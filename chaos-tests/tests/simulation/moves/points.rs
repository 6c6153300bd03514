//! Restore points under the faults of a history. At the end, each point in the store is loaded and has all its objects,
//! and some become clones that pass fsck.

use super::{
    cluster::{MoveCluster, REPLICAS, VOLUME},
    gray, judge,
};
use crate::sim::{
    env::{SimRng, pause_ms},
    volume::CLUSTER,
};
use fusefs_data_path::{
    ObjectStore,
    object::{open_whole, probe::claim_marker},
};
use fusefs_master::catalogs::{self, Family};
use fusefs_types::{
    backup::FROM_LABEL,
    cluster::{MasterCall, VolumeSpec},
};

/// Backup interval and retention, in seconds.
const SCHEDULE_S: (u64, u64) = (2, 12);
/// Longest pause between two snapshots.
const PAUSE_MS: u64 = 3_000;
/// Snapshots that are kept at a time.
const KEPT: u64 = 6;
const CLONES: usize = 2;

/// Runs a history while points are made, then checks them.
pub async fn beside(
    cluster: &MoveCluster,
    seed: u64,
    history: impl Future<Output = Result<u64, String>>,
) -> Result<u64, String> {
    let store = open_whole(&cluster.record, &Default::default()).map_err(|e| e.to_string())?;
    claim_marker(&*store, CLUSTER).await.map_err(|e| e.to_string())?;
    let mut made = Vec::new();
    let trace = tokio::select! {
        biased;
        trace = history => trace?,
        () = take_snapshots(cluster, seed, &mut made) => return Err("the snapshots have ended".into()),
    };
    gray::cure(cluster); // a disk that was out of its machine may still be full
    ask(cluster, MasterCall::CreateSnapshot(VOLUME.into(), "last".into(), true)).await?;
    made.push("last".into());
    ask(cluster, MasterCall::SetBackup(VOLUME.into(), Some(0), None)).await?;
    for (n, snapshot) in made.iter().take(CLONES).enumerate() {
        let (name, labels) = (format!("clone-{n}"), vec![(FROM_LABEL.into(), snapshot.clone())]);
        let store = cluster.record.name.clone();
        let spec = VolumeSpec { name, store, capacity: 0, inodes: 0, partitions: 0, replicas: REPLICAS, labels };
        ask(cluster, MasterCall::CloneVolume(spec.clone())).await?;
        judge::agree(cluster, &spec.name).await.map_err(|why| format!("the clone of {snapshot}: {why}"))?;
        cluster.net.counts.add("clones checked");
    }
    let stored = catalogs::read_all(&*store).await.map_err(|e| e.to_string())?;
    let family = stored.into_iter().next().and_then(|stored| stored.family).ok_or("there is no catalog")?;
    check_stored(cluster, &*store, &family, &made).await.map(|()| trace)
}

async fn ask(cluster: &MoveCluster, call: MasterCall) -> Result<(), String> {
    let name = call.name();
    cluster.masters.ask(call).await.map(drop).map_err(|refusal| format!("{name}: {}", refusal.message))
}

/// `made` gets the snapshots that were acknowledged and whose deletion was not asked for.
async fn take_snapshots(cluster: &MoveCluster, seed: u64, made: &mut Vec<String>) {
    let rng = SimRng::new(seed ^ 0x5a4b);
    let mut is_scheduled = false;
    for n in 0_u64.. {
        // With an even seed the first point is a snapshot, so that one with whole images is checked.
        if !is_scheduled && (n > 0 || seed % 2 == 1) {
            let schedule = MasterCall::SetBackup(VOLUME.into(), Some(SCHEDULE_S.0), Some(SCHEDULE_S.1));
            is_scheduled = ask(cluster, schedule).await.is_ok();
        }
        pause_ms(rng.below(PAUSE_MS)).await;
        let name = format!("snapshot-{n}");
        if ask(cluster, MasterCall::CreateSnapshot(VOLUME.into(), name.clone(), true)).await.is_ok() {
            cluster.net.counts.add("snapshots made");
            made.push(name);
        }
        if made.len() as u64 > KEPT {
            let name = made.swap_remove(rng.below(KEPT) as usize);
            let _ = ask(cluster, MasterCall::DeleteSnapshot(name)).await; // one that stays is checked too
        }
    }
}

async fn check_stored(
    cluster: &MoveCluster,
    store: &dyn ObjectStore,
    family: &Family,
    made: &[String],
) -> Result<(), String> {
    let points = || family.branches.values().flat_map(|branch| &branch.points);
    if let Some(name) = made.iter().find(|name| points().all(|(_, point)| !point.names.contains(*name))) {
        return Err(format!("the catalog lacks {name}"));
    }
    let bodies = cluster.store.bodies.keys();
    for (number, point) in points().filter(|(_, point)| !point.names.is_empty()) {
        for image in &point.images {
            let partition = fusefs_metanode::read_image(store, family.id, *image).await?;
            let used = partition.objects(None, usize::MAX).into_iter().filter(|id| partition.uses(id));
            for key in used.map(|id| id.key()) {
                cluster.net.counts.add("objects that points need");
                if !bodies.contains(&key) {
                    return Err(format!("point {number} needs the object {key}, which is deleted"));
                }
            }
            cluster.net.counts.add(if image.parts > 1 { "images with changes loaded" } else { "whole images loaded" });
        }
    }
    Ok(())
}
