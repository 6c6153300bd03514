//! What the leading master remembers about restore points.

use super::Memory;
use fusefs_cluster_state::{BranchId, ClusterState, family::Family, record::Volume};
use fusefs_types::{
    ClusterId, FamilyId, ObjectId, StoreId, VolumeId,
    backup::{BackupSchedule, BackupState, ChainId},
};
use std::collections::{BTreeMap, BTreeSet};

/// A job keeps failing after so many attempts in a row, which take half a minute.
const FAILURES_MANY: u32 = 6;

/// Background work for restore points. Different jobs run concurrently.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BackupJob {
    /// Compares a family with what its store has.
    Check(FamilyId),
    /// Writes its catalog.
    Publish(FamilyId),
    /// Advances its clock.
    Age(FamilyId),
    /// Makes a point.
    Point(VolumeId),
    /// Gives up the point with this number, which no job is making.
    Abort(VolumeId, u64),
    /// Deletes the objects of a retired volume that no point needs.
    Reap(BranchId),
    /// Ends a pin that was not renewed.
    Unpin(u64),
}

/// A job that has failed, for the calls that wait for it.
#[derive(Clone, Debug)]
pub struct JobFailure {
    /// Why it did last.
    pub why: String,
    count: u32,
}

/// How far the backup of a volume is.
#[derive(Clone, Copy, Debug, Default)]
pub struct BackupPace {
    /// When the interval to its next backup began (boot ns).
    pub begun: Option<u64>,
    /// Since when it has differed from its newest published point (boot ns).
    pub unsaved: Option<u64>,
}

/// What the store has lost of a family.
#[derive(Debug, Default)]
pub struct FamilyDamage {
    /// Points that cannot be loaded.
    pub points: BTreeSet<u64>,
    /// Their chains, which no new point may use.
    pub chains: BTreeSet<ChainId>,
    /// The catalog must be written again.
    pub needs_catalog: bool,
    /// The last check found that.
    pub lost_catalog: bool,
}

impl FamilyDamage {
    /// Adds the findings of a check, and forgets what has expired. A point is reported as damaged until it expires or
    /// is deleted, or until `backup verify` finds it sound.
    pub fn note(&mut self, family: &Family, points: impl IntoIterator<Item = u64>) {
        self.points.extend(points);
        self.points.retain(|number| family.point(*number).is_some());
        let images = self.points.iter().filter_map(|number| family.point(*number)).flat_map(|point| &point.images);
        self.chains.extend(images.map(|image| image.chain));
        self.chains = &self.chains & &family.chains();
    }
}

/// An object of file data that the store lacks, or has only in part.
#[derive(Clone, Copy, Debug)]
pub struct LostData {
    /// The first one that was found.
    pub object: ObjectId,
    /// A file uses it. Otherwise only restore points do.
    pub is_in_use: bool,
}

/// The check of a volume's file data that precedes the replacement of a snapshot. It can outlast a call.
#[derive(Clone, Debug)]
pub struct ReplacementCheck {
    /// When it was requested (boot ns). A check that began earlier does not count.
    pub asked: u64,
    /// When a call last waited for it (boot ns).
    pub awaited: u64,
    /// How the last attempt has ended.
    pub outcome: Option<Result<(), String>>,
}

/// See the module.
#[derive(Debug, Default)]
pub struct BackupMemory {
    /// By volume.
    pub paces: BTreeMap<VolumeId, BackupPace>,
    /// Jobs whose last attempt failed.
    pub failed: BTreeMap<BackupJob, JobFailure>,
    /// Families whose catalogs are known not to be ahead of the masters' state (true), or that wait for this check.
    pub checked: BTreeMap<FamilyId, bool>,
    /// Stores that another cluster has taken over.
    pub foreign: BTreeMap<StoreId, ClusterId>,
    /// Stores that a job has found without their marker, until an operator's probe.
    pub unmarked: BTreeSet<StoreId>,
    /// Stores whose catalogs and images are to be checked at once.
    pub doubted: BTreeSet<StoreId>,
    /// Volumes whose file data is to be checked at once. `store probe`, and `backup verify` of all volumes, ask for
    /// that.
    pub data_checks: BTreeSet<VolumeId>,
    /// What the last check of each volume's file data has found.
    pub lost_data: BTreeMap<VolumeId, LostData>,
    /// By volume and name of the snapshot.
    pub replacements: BTreeMap<(VolumeId, String), ReplacementCheck>,
    /// The chains that each family used when its other chains were last deleted.
    pub tidied: BTreeMap<FamilyId, BTreeSet<ChainId>>,
    /// Volumes whose seed cannot be loaded.
    pub unloadable: BTreeSet<VolumeId>,
    /// By family.
    pub damage: BTreeMap<FamilyId, FamilyDamage>,
    /// When each pin was last renewed, or first seen (boot ns).
    pub pins: BTreeMap<u64, u64>,
    /// The clock of each family when this master first read it, and when that was (boot ns).
    clocks: BTreeMap<FamilyId, (u64, u64)>,
}

impl BackupMemory {
    /// The time of a family.
    pub fn clock_ms(&mut self, family: &Family, now: u64) -> u64 {
        let (clock_ms, at) = *self.clocks.entry(family.id).or_insert((family.clock_ms, now));
        clock_ms.saturating_add(now.saturating_sub(at) / 1_000_000)
    }

    /// Notes how a job has ended.
    pub fn ended(&mut self, job: BackupJob, outcome: Result<(), String>) {
        let count = self.failed.remove(&job).map_or(1, |failure| failure.count.saturating_add(1));
        if let Err(why) = outcome {
            self.failed.insert(job, JobFailure { why, count });
        }
    }

    /// Whether a point uses a chain that is known to be damaged.
    pub fn is_doubtful(&self, family: &Family, point: u64) -> bool {
        let found = self.damage.get(&family.id).filter(|damage| !damage.chains.is_empty());
        let mut images = found.and_then(|_| family.point(point)).into_iter().flat_map(|point| &point.images);
        found.is_some_and(|damage| images.any(|image| damage.chains.contains(&image.chain)))
    }

    /// See [`FAILURES_MANY`].
    pub fn keeps_failing(&self, job: BackupJob) -> bool {
        self.failed.get(&job).is_some_and(|failure| failure.count >= FAILURES_MANY)
    }

    /// Why a volume gets no restore point into its store now.
    pub fn obstacle(&self, s: &ClusterState, volume: VolumeId) -> Option<&str> {
        let publish = s.branch_of(volume).map(|(family, _)| BackupJob::Publish(family.id));
        let mut jobs = publish.into_iter().chain([BackupJob::Point(volume)]);
        let failed = jobs.find_map(|job| self.failed.get(&job)).map(|failure| &failure.why);
        let unchecked = || self.replacements_of(volume).find_map(|(_, check)| check.outcome.as_ref()?.as_ref().err());
        failed.or_else(unchecked).map(String::as_str)
    }

    /// The snapshots of a volume whose replacement waits for a check.
    pub fn replacements_of(&self, volume: VolumeId) -> impl Iterator<Item = (&String, &ReplacementCheck)> {
        self.replacements.iter().filter(move |((id, _), _)| *id == volume).map(|((_, name), check)| (name, check))
    }

    /// Requests the check for a replacement, unless an earlier call has. Returns whether it is complete.
    pub fn await_check(&mut self, volume: VolumeId, snapshot: &str, now: u64) -> bool {
        let check = self.replacements.entry((volume, snapshot.to_owned())).or_insert_with(|| {
            self.data_checks.insert(volume);
            ReplacementCheck { asked: now, awaited: now, outcome: None }
        });
        check.awaited = now;
        check.outcome == Some(Ok(()))
    }

    /// Notes how a check of a volume's file data has ended that began at `began` (boot ns).
    pub fn checked_data(&mut self, volume: VolumeId, began: u64, outcome: &Result<(), String>) {
        for ((id, _), check) in &mut self.replacements {
            if *id == volume && check.asked <= began && check.outcome != Some(Ok(())) {
                check.outcome = Some(outcome.clone().map_err(|why| format!("its file data cannot be checked: {why}")));
            }
        }
    }

    /// Why a store must not be used, if another cluster has restored its volumes.
    pub fn taken_over(&self, s: &ClusterState, store: StoreId) -> Option<String> {
        let (owner, name) = (self.foreign.get(&store)?, &s.store(store)?.name);
        Some(format!("cluster {owner} has taken over store {name}; mount its volumes from that cluster"))
    }

    /// Forgets volumes, families and stores that are gone.
    pub fn retain(&mut self, s: &ClusterState) {
        self.paces.retain(|id, _| s.volume(*id).is_some());
        self.unloadable.retain(|id| s.branch_of(*id).is_some_and(|(_, branch)| branch.seed.is_some()));
        self.checked.retain(|id, _| s.family(*id).is_some());
        self.tidied.retain(|id, _| s.family(*id).is_some());
        self.clocks.retain(|id, _| s.family(*id).is_some());
        self.damage.retain(|id, _| s.family(*id).is_some());
        self.pins.retain(|id, _| s.pins().contains_key(id));
        self.foreign.retain(|id, _| s.store(*id).is_some());
    }
}

impl Memory {
    /// Whether a volume differs from the point with this number; None = a partition has not reported.
    pub fn differs(&self, s: &ClusterState, v: &Volume, point: Option<u64>) -> Option<bool> {
        let point = s.branch_of(v.id).and_then(|(family, _)| family.point(point?));
        let Some(point) = point.filter(|point| point.images.len() == v.partitions.len()) else { return Some(true) };
        let reports = v.partitions.iter().map(|p| self.leaders.get(p));
        let each: Vec<Option<bool>> = reports.zip(&point.images).map(|(l, i)| Some(l?.content != i.content)).collect();
        if each.contains(&Some(true)) { Some(true) } else { each.iter().all(Option::is_some).then_some(false) }
    }

    /// A volume's backup. `now`: boot and wall clock.
    pub fn backup_state(&self, s: &ClusterState, v: &Volume, default: BackupSchedule, now: (u64, u64)) -> BackupState {
        let branch = s.branch_of(v.id);
        let newest = branch.and_then(|(family, branch)| family.point(family.newest_stored(branch)?));
        let unsaved = self.backup.paces.get(&v.id).and_then(|pace| pace.unsaved);
        BackupState {
            schedule: branch.map_or(default, |(_, branch)| branch.schedule(default)),
            age_ms: newest.map(|point| now.1.saturating_sub(point.at_ns) / 1_000_000),
            unsaved_ms: unsaved.map_or(0, |since| now.0.saturating_sub(since) / 1_000_000),
            held_bytes: v.partitions.iter().filter_map(|p| self.leaders.get(p)).map(|l| l.dead_bytes).sum(),
        }
    }
}
