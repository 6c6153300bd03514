//! Schedules the work for restore points (`docs/design/backup.md`). Jobs run concurrently, so that a large volume or
//! a slow store delays no other backup.

use super::{
    catalog::{open_checked, publish_family},
    context::{JobContext, volume_item},
    family::{log_backup, time_of},
    ledger::reap,
    point::make_point,
};
use crate::memory::{BackupJob, Memory};
use async_trait::async_trait;
use fusefs_cluster_state::{ClusterState, command::backup::BackupCommand, family::Family, record::Volume};
use fusefs_jobs::{Attempts, BackgroundJob, JobResult};
use fusefs_types::{
    Failure, VolumeId,
    cluster::{VolumeState, point_call::PIN_LEASE_MS},
};
use futures::stream::{FuturesUnordered, StreamExt};
use std::{collections::BTreeSet, mem::discriminant};

/// Jobs of one kind that run at a time.
const RUNNING_MAX: usize = 16;
/// A family's clock is logged at least so often while backups age, or each failover would set it back.
const CLOCK_EVERY_MS: u64 = 600_000;

/// A volume gets its first backup at this age, if its interval is longer.
const FIRST_MS: u64 = 60_000;

/// See the module.
pub(super) struct BackupScheduler<'a> {
    pub cx: JobContext<'a>,
}

#[async_trait]
impl BackgroundJob for BackupScheduler<'_> {
    async fn step(&mut self, attempts: &Attempts) -> JobResult {
        let (this, mut running, mut busy) = (&*self, FuturesUnordered::new(), BTreeSet::new());
        loop {
            for job in self.due_jobs(&busy, attempts) {
                let alike = busy.iter().filter(|other| discriminant(*other) == discriminant(&job)).count();
                if alike < RUNNING_MAX && busy.insert(job) {
                    let item = self.cx.view(|s| item_of(s, job));
                    let work = async move { Ok(this.run_job(job).await?) };
                    running.push(async move { (job, attempts.run(&item, work).await) });
                }
            }
            if running.is_empty() {
                return Ok(());
            }
            attempts.forget_unwanted();
            tokio::select! {
                biased;
                Some((job, outcome)) = running.next() => {
                    busy.remove(&job);
                    self.cx.memory.lock().backup.ended(job, outcome.map_err(|why| why.to_string()));
                }
                () = self.cx.news() => {}
            }
        }
    }
}

impl BackupScheduler<'_> {
    async fn run_job(&self, job: BackupJob) -> Result<(), Failure> {
        match job {
            BackupJob::Check(family) => open_checked(&self.cx, family).await.map(drop),
            BackupJob::Publish(family) => publish_family(&self.cx, family).await,
            BackupJob::Age(family) => {
                Ok(log_backup(&self.cx, BackupCommand::Age((family, time_of(&self.cx, family)))).await?)
            }
            BackupJob::Point(volume) => make_point(&self.cx, volume).await,
            BackupJob::Abort(volume, point) => Ok(log_backup(&self.cx, BackupCommand::Abort((volume, point))).await?),
            BackupJob::Reap(branch) => reap(&self.cx, branch).await,
            BackupJob::Unpin(id) => Ok(log_backup(&self.cx, BackupCommand::Pin((id, None))).await?),
        }
    }

    /// What is to be done now, besides the jobs that run. Volumes that have waited longest come first.
    fn due_jobs(&self, busy: &BTreeSet<BackupJob>, attempts: &Attempts) -> Vec<BackupJob> {
        let (mut memory, now) = (self.cx.memory.lock(), self.cx.clock.boot_ns());
        self.cx.view(|s| {
            memory.backup.retain(s);
            let ready = s.volumes().filter(|v| v.state == VolumeState::Ready);
            let mut of_volumes: Vec<_> = ready.filter_map(|v| self.volume_job(s, v, &mut memory, now)).collect();
            of_volumes.sort_unstable();
            let mut due: Vec<BackupJob> = of_volumes.into_iter().map(|(_, job)| job).collect();
            s.families().for_each(|family| self.family_jobs(s, family, &mut memory, now, &mut due));
            let mut idle_ms = |id: u64| now.saturating_sub(*memory.backup.pins.entry(id).or_insert(now)) / 1_000_000;
            due.extend(s.pins().keys().copied().filter(|id| idle_ms(*id) > PIN_LEASE_MS).map(BackupJob::Unpin));
            let wanted: BTreeSet<BackupJob> = due.iter().copied().collect();
            let is_behind =
                |volume: &VolumeId| memory.backup.paces.get(volume).is_some_and(|pace| pace.unsaved.is_some());
            let is_over = |job: &&BackupJob| !matches!(job, BackupJob::Point(volume) if is_behind(volume));
            let over = memory.backup.failed.keys().filter(|job| !wanted.contains(job) && !busy.contains(job));
            for job in over.filter(is_over).copied().collect::<Vec<_>>() {
                memory.backup.failed.remove(&job);
            }
            let failed = memory.backup.failed.keys().copied();
            let backing_off: BTreeSet<_> =
                failed.filter(|job| attempts.backs_off(&item_of(s, *job)).is_some()).collect();
            due.retain(|job| match job {
                BackupJob::Abort(volume, _) if busy.contains(&BackupJob::Point(*volume)) => false,
                _ => !backing_off.contains(job),
            });
            due
        })
    }

    /// What a volume needs, and since when (boot ns).
    fn volume_job(&self, s: &ClusterState, v: &Volume, memory: &mut Memory, now: u64) -> Option<(u64, BackupJob)> {
        let branch = s.branch_of(v.id);
        let schedule =
            branch.map_or(self.cx.settings.backup(), |(_, branch)| branch.schedule(self.cx.settings.backup()));
        let is_on = schedule.every_ms > 0;
        let newest = branch.and_then(|(family, branch)| family.newest(branch));
        let changed = memory.differs(s, v, newest);
        let unsaved = memory.differs(s, v, branch.and_then(|(family, branch)| family.newest_stored(branch)));
        let is_damaged =
            branch.zip(newest).is_some_and(|((family, _), point)| memory.backup.is_doubtful(family, point));
        let pace = memory.backup.paces.entry(v.id).or_default();
        match unsaved {
            Some(true) if is_on => _ = pace.unsaved.get_or_insert(now),
            None if is_on => {}
            _ => pace.unsaved = None,
        }
        let is_first = branch.is_none_or(|(_, branch)| branch.points.is_empty());
        let every_ms = if is_first { schedule.every_ms.min(FIRST_MS) } else { schedule.every_ms };
        if is_first {
            pace.begun.get_or_insert(now);
        }
        // The volume's age survives a failover.
        let is_time = (is_first && self.cx.now_ns().saturating_sub(v.created_ns) / 1_000_000 >= every_ms)
            || pace.begun.is_none_or(|begun| now.saturating_sub(begun) / 1_000_000 >= every_ms);
        if s.awaits_point(v.id) || (is_on && is_damaged) {
            Some((0, BackupJob::Point(v.id)))
        } else if is_on && is_time && changed == Some(true) {
            Some((pace.begun.unwrap_or(0), BackupJob::Point(v.id)))
        } else {
            branch?.1.open.map(|point| (0, BackupJob::Abort(v.id, point)))
        }
    }

    fn family_jobs(&self, s: &ClusterState, family: &Family, memory: &mut Memory, now: u64, due: &mut Vec<BackupJob>) {
        // The last backup of a deleted volume has all that its mounts have committed.
        let saving = family.branches.values().filter(|b| b.is_saving() && s.sessions().all(|x| x.volume != b.volume));
        due.extend(saving.map(|branch| BackupJob::Point(branch.volume)));
        if !family.is_published() || memory.backup.damage.get(&family.id).is_some_and(|damage| damage.needs_catalog) {
            due.push(BackupJob::Publish(family.id));
        }
        if memory.backup.checked.get(&family.id) == Some(&false) {
            due.push(BackupJob::Check(family.id));
        }
        let clock_ms = memory.backup.clock_ms(family, now);
        let is_late = family.is_aging() && clock_ms.saturating_sub(family.clock_ms) >= CLOCK_EVERY_MS;
        if is_late || s.has_expired_backups(family, self.cx.settings.backup(), clock_ms) {
            due.push(BackupJob::Age(family.id));
        }
        let reaped = family.branches.iter().filter(|(_, branch)| family.to_reap(branch).is_some());
        due.extend(reaped.map(|(number, _)| BackupJob::Reap((family.id, *number))));
    }
}

fn item_of(s: &ClusterState, job: BackupJob) -> String {
    let volume = |id| s.volume(id).map_or_else(|| format!("volume {id}"), volume_item);
    match job {
        BackupJob::Check(family) => format!("checking catalog {family}"),
        BackupJob::Publish(family) => format!("writing catalog {family}"),
        BackupJob::Age(family) => format!("expiring points of catalog {family}"),
        BackupJob::Point(id) => volume(id),
        BackupJob::Abort(id, point) => format!("aborting point {point} of {}", volume(id)),
        BackupJob::Reap((family, branch)) => format!("deleted volume {branch} of catalog {family}"),
        BackupJob::Unpin(id) => format!("ending pin {id}"),
    }
}
