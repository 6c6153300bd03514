//! Schedules the work for restore points (`docs/internals/backup.md`). Jobs run concurrently, so that a large volume or
//! a slow store delays no other backup.

use crate::{
    core::{Halt, Leading},
    memory::{BackupJob, Memory},
};
use fusefs_cluster_state::{
    ClusterCommand, ClusterOutcome, ClusterState,
    command::backup::{BackupCommand, FamilyTime},
    family::Family,
    level,
    record::Volume,
};
use fusefs_types::{FamilyId, VolumeId, backup::POINTS_LEVEL, cluster::VolumeState};
use futures::stream::{FuturesUnordered, StreamExt};
use std::{collections::BTreeSet, mem::discriminant};

/// Jobs of one kind that run at a time.
const RUNNING_MAX: usize = 16;
/// A family's clock is logged at least so often while backups age, or each failover would set it back.
const CLOCK_EVERY_MS: u64 = 600_000;

impl Leading<'_> {
    pub(super) async fn backup_pass(&self) {
        let (mut running, mut busy) = (FuturesUnordered::new(), BTreeSet::new());
        loop {
            let due = if self.leading(&self.leadership()).is_some() { self.due_jobs(&busy) } else { Vec::new() };
            for job in due {
                let alike = busy.iter().filter(|other| discriminant(*other) == discriminant(&job)).count();
                if alike < RUNNING_MAX && busy.insert(job) {
                    running.push(async move { (job, self.run_job(job).await) });
                }
            }
            if running.is_empty() {
                return;
            }
            tokio::select! {
                biased;
                Some((job, outcome)) = running.next() => {
                    if let Err(why) = &outcome {
                        tracing::debug!(?job, why, "backup work failed; it will be repeated");
                    }
                    busy.remove(&job);
                    self.memory.lock().backup.ended(job, outcome, self.clock.boot_ns());
                }
                () = self.news() => {}
            }
        }
    }

    async fn run_job(&self, job: BackupJob) -> Result<(), String> {
        match job {
            BackupJob::Check(family) => self.open_checked(family).await.map(drop),
            BackupJob::Publish(family) => self.publish_family(family).await,
            BackupJob::Age(family) => self.log_backup(BackupCommand::Age((family, self.time_of(family)))).await,
            BackupJob::Point(volume) => self.make_point(volume).await,
            BackupJob::Abort(volume, point) => self.log_backup(BackupCommand::Abort((volume, point))).await,
            BackupJob::Reap(branch) => self.reap(branch).await,
        }
    }

    /// Commits a command for background work.
    pub(super) async fn log_backup(&self, command: BackupCommand) -> Result<(), String> {
        self.commit(ClusterCommand::Backup(command)).await.map(drop).map_err(Halt::into_text)
    }

    /// Opens a point or a ledger, and returns its number.
    pub(super) async fn begin_point(&self, volume: VolumeId) -> Result<u64, String> {
        match self.commit(ClusterCommand::Backup(BackupCommand::Begin(volume))).await.map_err(Halt::into_text)? {
            ClusterOutcome::Generation(number) => Ok(number),
            _ => Err("the masters' log answered something else than was asked".into()),
        }
    }

    /// The time of a family now.
    pub(super) fn time_of(&self, family: FamilyId) -> FamilyTime {
        let (mut memory, now) = (self.memory.lock(), self.clock.boot_ns());
        let clock_ms = self.view(|s| s.family(family).map_or(0, |family| memory.backup.clock_ms(family, now)));
        FamilyTime { clock_ms, default: self.settings.backup() }
    }

    /// What is to be done now, besides the jobs that run. Volumes that have waited longest come first.
    fn due_jobs(&self, busy: &BTreeSet<BackupJob>) -> Vec<BackupJob> {
        let (mut memory, now) = (self.memory.lock(), self.clock.boot_ns());
        self.view(|s| {
            if s.level() < level::POINTS {
                return Vec::new();
            }
            memory.backup.retain(s);
            let ready = s.volumes().filter(|v| v.state == VolumeState::Ready);
            let mut of_volumes: Vec<_> = ready.filter_map(|v| self.volume_job(s, v, &mut memory, now)).collect();
            of_volumes.sort_unstable();
            let mut due: Vec<BackupJob> = of_volumes.into_iter().map(|(_, job)| job).collect();
            s.families().for_each(|family| self.family_jobs(s.level(), family, &mut memory, now, &mut due));
            let wanted: BTreeSet<BackupJob> = due.iter().copied().collect();
            let is_behind =
                |volume: &VolumeId| memory.backup.paces.get(volume).is_some_and(|pace| pace.unsaved.is_some());
            let is_over = |job: &&BackupJob| !matches!(job, BackupJob::Point(volume) if is_behind(volume));
            let over = memory.backup.failed.keys().filter(|job| !wanted.contains(job) && !busy.contains(job));
            for job in over.filter(is_over).copied().collect::<Vec<_>>() {
                memory.backup.failed.remove(&job);
            }
            due.retain(|job| match job {
                BackupJob::Abort(volume, _) if busy.contains(&BackupJob::Point(*volume)) => false,
                _ => memory.backup.failed.get(job).is_none_or(|failure| failure.retry <= now),
            });
            due
        })
    }

    /// What a volume needs, and since when (boot ns).
    fn volume_job(&self, s: &ClusterState, v: &Volume, memory: &mut Memory, now: u64) -> Option<(u64, BackupJob)> {
        let branch = s.branch_of(v.id);
        let schedule = branch.map_or(self.settings.backup(), |(_, branch)| branch.schedule(self.settings.backup()));
        let is_old = v.partitions.iter().any(|p| memory.leaders.get(p).is_some_and(|l| l.level < POINTS_LEVEL));
        let is_on = schedule.every_ms > 0 && !is_old;
        let newest = branch.and_then(|(family, branch)| family.newest(branch));
        let changed = memory.differs(s, v, newest);
        let unsaved = memory.differs(s, v, branch.and_then(|(family, branch)| family.newest_stored(branch)));
        let pace = memory.backup.paces.entry(v.id).or_default();
        match unsaved {
            Some(true) if is_on => _ = pace.unsaved.get_or_insert(now),
            None if is_on => {}
            _ => pace.unsaved = None,
        }
        // A new volume gets its first backup after one interval.
        if branch.is_none_or(|(_, branch)| branch.points.is_empty()) {
            pace.begun.get_or_insert(now);
        }
        let is_time = pace.begun.is_none_or(|begun| now.saturating_sub(begun) / 1_000_000 >= schedule.every_ms);
        if s.awaits_point(v.id) {
            Some((0, BackupJob::Point(v.id)))
        } else if is_on && is_time && changed == Some(true) {
            Some((pace.begun.unwrap_or(0), BackupJob::Point(v.id)))
        } else {
            branch?.1.open.map(|point| (0, BackupJob::Abort(v.id, point)))
        }
    }

    fn family_jobs(&self, level: u32, family: &Family, memory: &mut Memory, now: u64, due: &mut Vec<BackupJob>) {
        if !family.is_published() {
            due.push(BackupJob::Publish(family.id));
        }
        if memory.backup.checked.get(&family.id) == Some(&false) {
            due.push(BackupJob::Check(family.id));
        }
        let clock_ms = memory.backup.clock_ms(family, now);
        let is_late = family.is_aging() && clock_ms.saturating_sub(family.clock_ms) >= CLOCK_EVERY_MS;
        if is_late || family.has_expired_at_level(level, self.settings.backup(), clock_ms) {
            due.push(BackupJob::Age(family.id));
        }
        let reaped = family.branches.iter().filter(|(_, branch)| family.to_reap(branch).is_some());
        due.extend(reaped.map(|(number, _)| BackupJob::Reap((family.id, *number))));
    }
}
