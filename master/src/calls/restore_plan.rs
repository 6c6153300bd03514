//! Decides which families of a store a restore brings back, and under which names.

use crate::{
    catalogs::{StoredFamily, is_inherited, newest_ns},
    core::refuse,
};
use fusefs_cluster_state::{
    ClusterState,
    family::{Branch, Family},
    store_place, valid,
};
use fusefs_types::{
    FsError,
    backup::{BackedVolume, RestoreRequest, VolumeBackups},
    cluster::{MasterRefusal, point_call::RestoreChoice},
};
use std::{cmp::Reverse, collections::BTreeSet};

/// For so long after a restore, the same command counts as its repetition.
const REPEAT_NS: u64 = 3_600_000_000_000;
const HINT: &str =
    "to go back to a point, use `fusefs backup export` or `fusefs volume create NEW --from VOLUME@POINT`";

/// See the module.
pub(super) struct RestorePlan {
    pub chosen: Vec<StoredFamily>,
    /// The volumes that were asked for and cannot be restored.
    pub left_out: Vec<VolumeBackups>,
    /// Highest generation of all catalogs that this cluster does not have.
    pub generation: Option<u64>,
    /// When the last point in the store was taken (Unix ns).
    pub newest_ns: u64,
}

impl RestorePlan {
    pub fn new(
        s: &ClusterState,
        mut found: Vec<StoredFamily>,
        (request, choice): (&RestoreRequest, &RestoreChoice),
        now_ns: u64,
    ) -> Result<RestorePlan, MasterRefusal> {
        rename_outdated(s, &mut found);
        let generation = found.iter().filter(|f| s.family(f.id()).is_none()).map(|f| f.newest.generation).max();
        let newest_ns = found.iter().flat_map(|stored| &stored.family).map(newest_ns).max().unwrap_or(0);
        narrow(&mut found, choice)?;
        check_points(s, &found, request)?;
        let (mut plan, mut first) =
            (RestorePlan { chosen: Vec::new(), left_out: Vec::new(), generation, newest_ns }, None);
        for stored in found {
            let Some(refusal) = obstacle(s, &stored, request).or_else(|| source_clash(s, &stored, &plan.chosen)) else {
                plan.chosen.push(stored);
                continue;
            };
            let left = |v| VolumeBackups { state: BackedVolume::Unreadable, trouble: refusal.message.clone(), ..v };
            plan.left_out.extend(stored.status().into_iter().map(left));
            first.get_or_insert(refusal);
        }
        let has_work = plan.chosen.iter().any(|f| s.family(f.id()).is_none_or(|known| is_underway(s, known, now_ns)));
        match first {
            Some(refusal) if !has_work => Err(refusal),
            None if !has_work => {
                Err(refuse(FsError::Exists, format!("nothing was restored: this cluster has these volumes; {HINT}")))
            }
            _ => Ok(plan),
        }
    }
}

/// A copy of the bucket, or the catalog before a damaged one, may have a volume or snapshot that was deleted since, and
/// whose name another one has taken. The older one gets its family's number appended.
fn rename_outdated(s: &ClusterState, found: &mut [StoredFamily]) {
    found.sort_by_key(|f| (s.family(f.id()).is_none(), Reverse(f.family.as_ref().map(newest_ns))));
    let (mut volumes, mut snapshots) = (BTreeSet::new(), BTreeSet::new());
    for family in found.iter_mut().flat_map(|stored| &mut stored.family) {
        let id = family.id;
        let unique = |taken: &mut BTreeSet<String>, name: &String| {
            if taken.insert(name.clone()) { name.clone() } else { format!("{name:.46}-{id}") }
        };
        for branch in family.branches.values_mut() {
            if !branch.deleted {
                branch.spec.name = unique(&mut volumes, &branch.spec.name);
            }
            for point in branch.points.values_mut() {
                point.names = point.names.iter().map(|name| unique(&mut snapshots, name)).collect();
            }
        }
    }
}

fn narrow(found: &mut Vec<StoredFamily>, choice: &RestoreChoice) -> Result<(), MasterRefusal> {
    let has = |stored: &StoredFamily, name: &String| stored.branches().any(|branch| branch.spec.name == *name);
    if let Some(name) = choice.volumes.iter().find(|name| !found.iter().any(|stored| has(stored, name))) {
        return Err(refuse(FsError::NotFound, format!("no readable catalog has a volume named {}", valid::clip(name))));
    }
    found.retain(|stored| choice.volumes.is_empty() || choice.volumes.iter().any(|name| has(stored, name)));
    found.retain(|stored| !choice.except.contains(&stored.id()));
    Ok(())
}

fn check_points(s: &ClusterState, found: &[StoredFamily], request: &RestoreRequest) -> Result<(), MasterRefusal> {
    for (name, number) in &request.points {
        let mut branches = found.iter().flat_map(StoredFamily::branches).filter(|b| !b.deleted && b.spec.name == *name);
        if !branches.any(|branch| branch.points.contains_key(number) || branch.base == Some(*number)) {
            return Err(refuse(FsError::NotFound, format!("no restore point {}@{number}", valid::clip(name))));
        }
        let running = s.ready_volume(name).and_then(|v| s.branch_of(v.id));
        if running.is_some_and(|(family, branch)| restored_from(family, branch) != Some(*number)) {
            return Err(refuse(FsError::Exists, format!("nothing was restored: volume {name} is running; {HINT}")));
        }
    }
    Ok(())
}

/// The point from which this cluster has restored a volume.
fn restored_from(family: &Family, branch: &Branch) -> Option<u64> {
    let own =
        branch.kept().rfind(|(_, point)| !point.diverged && is_inherited(family, point)).map(|(number, _)| number);
    own.or(branch.base).filter(|_| family.generation > 0)
}

/// Whether a restore of a known family is unfinished, or has just ended.
fn is_underway(s: &ClusterState, family: &Family, now_ns: u64) -> bool {
    let is_recent = |b: &Branch| s.volume(b.volume).is_some_and(|v| now_ns.saturating_sub(v.created_ns) < REPEAT_NS);
    family.generation > 0 && family.branches.values().any(|b| !b.deleted && (!b.is_ready() || is_recent(b)))
}

fn obstacle(s: &ClusterState, stored: &StoredFamily, request: &RestoreRequest) -> Option<MasterRefusal> {
    if s.family(stored.id()).is_some() {
        return None;
    }
    if let Some(trouble) = if request.skip_damaged { stored.fork.clone() } else { stored.trouble() } {
        return Some(refuse(FsError::Corrupt, trouble));
    }
    let taken =
        |what, name| refuse(FsError::Exists, format!("the {what} name {name} is taken; restore onto a new cluster"));
    let mut volumes = stored.branches().filter(|branch| !branch.deleted).map(|branch| &branch.spec.name);
    let mut snapshots = stored.branches().flat_map(|branch| branch.points.values()).flat_map(|point| &point.names);
    let volume = volumes.find(|name| s.live_volume(name).is_some()).map(|name| taken("volume", name));
    volume.or_else(|| snapshots.find(|name| s.snapshot(name).is_some()).map(|name| taken("snapshot", name)))
}

/// Files name their source, so one name cannot stand for two. `chosen`: the newer families of this restore.
fn source_clash(s: &ClusterState, stored: &StoredFamily, chosen: &[StoredFamily]) -> Option<MasterRefusal> {
    let family = stored.family.as_ref().filter(|family| s.family(family.id).is_none())?;
    let coming = || chosen.iter().flat_map(|other| &other.family).filter(|other| s.family(other.id).is_none());
    let (name, own) = family.sources.iter().find(|(name, own)| {
        let mut others = coming().filter_map(|other| other.sources.get(*name)).chain(s.source(name).ok());
        others.any(|other| !other.is_like(own))
    })?;
    let remedy = "restore onto a new cluster with --volume, or use `fusefs backup export`";
    let text = format!(
        "it had the source {name} at {}, but another source named {name} comes first; {remedy}",
        store_place(&own.place)
    );
    Some(refuse(FsError::Exists, text))
}
