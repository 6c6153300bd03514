//! What the replicas of a clone or a restored volume start from.

use super::context::JobContext;
use fusefs_cluster_state::{
    ClusterState,
    family::{Branch, Family},
    record::Volume,
};
use fusefs_types::{
    Cause, Failure,
    backup::{ImageStore, Rebirth, ReplicaSeed},
    cluster::StoreCredentials,
};

/// The seed of each partition; none for a volume that starts empty. The error says what the volume waits for.
pub(super) fn seeds(
    cx: &JobContext<'_>,
    v: &Volume,
    credentials: &StoreCredentials,
) -> Result<Vec<ReplicaSeed>, String> {
    let memory = cx.memory.lock();
    cx.view(|s| {
        // `v` is older than this view. Without its seed, a replica would start empty.
        if s.volume(v.id) != Some(v) {
            return Err("it has just changed".into());
        }
        let Some((family, branch)) = s.branch_of(v.id) else { return Ok(Vec::new()) };
        if let Some((source, _)) = branch.awaits {
            let why = family.branches.get(&source).and_then(|source| memory.backup.obstacle(s, source.volume));
            return Err(format!("its source is being saved{}", why.map(|why| format!(": {why}")).unwrap_or_default()));
        }
        seeds_of(s, v, (family, branch), credentials).ok_or_else(|| "its restore point is unknown".into())
    })
}

/// Notes an image that cannot be loaded. The text offers the point before, unless this one is not at fault.
pub(super) fn cannot_load(cx: &JobContext<'_>, v: &Volume, why: &Failure) -> String {
    let offer = cx.view(|s| {
        if why.cause == Some(Cause::DiskFull) {
            return Some("; enlarge the metanodes' disks, which must hold twice the volume's inline data".into());
        }
        let (family, branch) = s.branch_of(v.id)?;
        let seed = branch.seed?;
        let owner = family.branches.values().find(|owner| owner.points.contains_key(&seed))?;
        let (before, _) = owner.kept().rfind(|(number, _)| *number < seed)?;
        let name = &owner.spec.name;
        Some(if owner.volume == v.id {
            format!("; for the point before, repeat the restore with --point {name}@{before}")
        } else {
            format!("; the point before is {name}@{before}")
        })
    });
    cx.memory.lock().backup.unloadable.insert(v.id);
    format!("{why}{}", offer.unwrap_or_default())
}

fn seeds_of(
    s: &ClusterState,
    v: &Volume,
    (family, branch): (&Family, &Branch),
    credentials: &StoreCredentials,
) -> Option<Vec<ReplicaSeed>> {
    let point = family.point(branch.seed?).filter(|point| point.images.len() == v.partitions.len())?;
    let at = ImageStore { store: s.store(family.store)?.clone(), credentials: credentials.clone(), family: family.id };
    let partitions: Vec<_> = point.images.iter().map(|i| i.partition).zip(v.partitions.iter().copied()).collect();
    let seeds = point.images.iter().zip(&point.ranges).enumerate().map(|(position, (image, ranges))| {
        // A volume that is restored to an older point keeps its newer ones, so its stamps continue above theirs.
        let after = family.needs(branch, position).stamps.last().copied().unwrap_or_default();
        let (partitions, ranges) = (partitions.clone(), ranges.clone());
        let rebirth = Rebirth { volume: v.id, partitions, ranges, generation: point.generation, after };
        ReplicaSeed { at: at.clone(), image: *image, rebirth }
    });
    Some(seeds.collect())
}
