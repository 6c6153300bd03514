//! Snapshots, backup settings and permits. The slow steps are the reconciler's; these calls start them and wait.

use crate::{
    core::{Ask, Halt, HaltResult, Leading, halt},
    memory::{BackupJob, Memory},
};
use fusefs_cluster_state::{
    ClusterCommand, ClusterState,
    command::backup::BackupCommand,
    family::{Branch, Family},
    record::Volume,
    valid,
};
use fusefs_types::{
    FamilyId, FsError, PartitionId,
    backup::{BackedVolume, SCHEDULE_S, VolumeBackups},
    cluster::{MasterReply, VolumeRecord},
    problems::Problem,
    problems::lasting,
};
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

/// Time that mounts get to commit what applications have written, before a snapshot or clone is taken.
const FLUSH: Duration = Duration::from_secs(5);
/// How long a deletion waits for the catalog that lacks the snapshot.
const PUBLISH_MAX: Duration = Duration::from_secs(10);
/// A change that has waited so much longer than its backup interval is a problem, and so is work that fails as long.
const OVERDUE_MS: u64 = 240_000;

impl Leading<'_> {
    pub(super) fn volume_named(&self, name: &str) -> HaltResult<Volume> {
        match self.view(|s| s.ready_volume(name).cloned()) {
            Some(v) => Ok(v),
            None => halt(
                FsError::NotFound,
                format!("no volume named {}; `fusefs volume list` shows them all", valid::clip(name)),
            ),
        }
    }

    /// Unless `at_once`, waits for the volume's mounts to flush.
    pub(super) async fn prepare_point(&self, v: &Volume, at_once: bool) {
        let is_written = self.view(|s| s.sessions().any(|x| x.volume == v.id && x.ending.is_none() && !x.read_only));
        if is_written && !at_once {
            sleep_until(Instant::now() + FLUSH).await;
        }
    }

    /// Compares the volume's file data with its store, and refuses to replace a snapshot by a damaged one.
    async fn check_replacement(&self, v: &Volume, name: &str) -> HaltResult<()> {
        let is_checked = || self.memory.lock().backup.await_check(v.id, name, self.clock.boot_ns());
        if !is_checked() {
            self.kick.notify_waiters();
        }
        while !is_checked() {
            if !self.leads() || self.view(|s| s.ready_volume(&v.spec.name).is_none_or(|now| now.id != v.id)) {
                return Err(Halt::Again);
            }
            self.news().await;
        }
        let mut memory = self.memory.lock();
        if memory.backup.lost_data.get(&v.id).is_some_and(|lost| lost.is_in_use) {
            memory.backup.replacements.remove(&(v.id, name.to_owned()));
            let volume = &v.spec.name;
            let text = format!(
                "snapshot {name} is kept: the store has lost file data of volume {volume}, so a new one would be \
                 damaged. Repair or delete the files that `fusefs fsck {volume}` names, or use another name"
            );
            return halt(FsError::InUse, text);
        }
        Ok(())
    }

    pub(super) async fn create_snapshot(
        &self,
        volume: &str,
        name: &str,
        at_once: bool,
        replaced: Option<u64>,
    ) -> HaltResult<MasterReply> {
        valid::name("snapshot", name)?;
        self.barrier().await?;
        let point = self.view(|s| s.snapshot(name).map(|((family, _), point)| (family, point)));
        let source = self.view(|s| Some(s.family(point?.0)?.point(point?.1?)?.volume.clone()));
        // A repeated call finds its snapshot also after the volume is gone.
        if replaced.is_some() || source.as_deref() != Some(volume) || self.view(|s| s.live_volume(volume).is_some()) {
            let v = self.volume_named(volume)?;
            let is_wanted = self.view(|s| s.branch_of(v.id).is_some_and(|(_, b)| b.wanted.contains_key(name)));
            if !is_wanted && replaced.is_some() && point.is_some_and(|(_, point)| point == replaced) {
                self.check_replacement(&v, name).await?;
            }
            self.prepare_point(&v, at_once || is_wanted || point.is_some_and(|(_, point)| point != replaced)).await;
            self.memory.lock().backup.replacements.remove(&(v.id, name.to_owned()));
            let want = match replaced {
                Some(old) => BackupCommand::WantReplacement((v.id, (name.to_owned(), old))),
                None => BackupCommand::WantSnapshot((v.id, name.to_owned())),
            };
            self.commit(ClusterCommand::Backup(want)).await?;
        }
        loop {
            let status = self.view(|s| {
                let ((family, branch), _) = s.snapshot(name)?;
                s.family(family).and_then(|family| Some(family.status(family.branches.get(&branch)?)))
            });
            match status {
                None => return halt(FsError::NotFound, format!("snapshot {name} or its volume was deleted meanwhile")),
                Some(status) if !status.pending.iter().any(|n| n == name) => {
                    return Ok(MasterReply::Backups(vec![status]));
                }
                Some(_) if self.leads() => self.news().await,
                Some(_) => return Err(Halt::Again),
            }
        }
    }

    pub(super) async fn delete_snapshot(&self, name: &str, ask: &Ask) -> HaltResult<MasterReply> {
        self.barrier().await?;
        let Some(((family, _), _)) = self.view(|s| s.snapshot(name)) else {
            let text = format!("no snapshot named {}; `fusefs snapshot list` shows them all", valid::clip(name));
            return if ask.repeated { Ok(MasterReply::Ok) } else { halt(FsError::NotFound, text) };
        };
        self.commit(ClusterCommand::Backup(BackupCommand::DeleteSnapshot(name.to_owned()))).await?;
        let sequence = self.view(|s| s.family(family).map_or(0, |family| family.sequence));
        let published = async {
            while self.leads() && self.view(|s| s.family(family).is_some_and(|family| family.published < sequence)) {
                self.news().await;
            }
        };
        let _ = timeout(PUBLISH_MAX, published).await; // the name is free; the masters keep trying
        Ok(MasterReply::Ok)
    }

    pub(super) async fn set_backup(
        &self,
        name: &str,
        every: Option<u64>,
        keep: Option<u64>,
    ) -> HaltResult<MasterReply> {
        let (least, most) = SCHEDULE_S;
        if every.filter(|s| *s != 0).into_iter().chain(keep).any(|s| !(least..=most).contains(&s)) {
            return halt(FsError::Invalid, format!("backup interval and retention are {least} to {most} seconds"));
        }
        self.barrier().await?;
        let times = (every.map(|s| s * 1000), keep.map(|s| s * 1000));
        self.commit(ClusterCommand::Backup(BackupCommand::SetSchedule((self.volume_named(name)?.id, times)))).await?;
        Ok(MasterReply::Ok)
    }

    pub(super) async fn list_backups(&self) -> HaltResult<MasterReply> {
        self.barrier().await?;
        Ok(MasterReply::Backups(self.backups_of(|_| true)))
    }

    /// The volumes of the families that match, in name order.
    pub(super) fn backups_of(&self, wanted: impl Fn(FamilyId) -> bool) -> Vec<VolumeBackups> {
        let memory = self.memory.lock();
        let mut all: Vec<VolumeBackups> = self.view(|s| {
            let families = s.families().filter(|family| wanted(family.id));
            let branches = families.flat_map(|family| family.branches.iter().map(move |branch| (family, branch)));
            branches.map(|(family, (number, branch))| status(s, &memory, family, (*number, branch))).collect()
        });
        all.sort_by(|a, b| a.name.cmp(&b.name));
        all
    }

    pub(super) async fn permit_deletion(&self, partition: PartitionId) -> HaltResult<MasterReply> {
        self.barrier().await?;
        let found = self.view(|s| {
            let family = s.branch_of(s.partition(partition)?.volume).map(|(family, _)| (family.id, family.store));
            Some((s.permit(partition)?, family))
        });
        let Some((permit, family)) = found else { return halt(FsError::NotFound, format!("no partition {partition}")) };
        if let Some((family, store)) = family {
            if let Some(why) = self.taken_over(store) {
                return halt(FsError::Fenced, why);
            }
            let mut memory = self.memory.lock();
            if !*memory.backup.checked.entry(family).or_default() {
                self.kick.notify_waiters();
                let failure = memory.backup.failed.get(&BackupJob::Check(family)).map(|failure| failure.why.clone());
                return halt(FsError::Conflict, failure.unwrap_or_else(|| "the catalogs are being checked".into()));
            }
        }
        Ok(MasterReply::Permit(permit))
    }
}

fn status(s: &ClusterState, memory: &Memory, family: &Family, (number, branch): (u64, &Branch)) -> VolumeBackups {
    let mut status = family.status(branch);
    let failure = |job| memory.backup.failed.get(&job).map(|failure| failure.why.as_str());
    let trouble = match status.state {
        BackedVolume::Loading if branch.is_unplaced() => Some(UNPLACED),
        BackedVolume::Loading if memory.backup.unloadable.contains(&branch.volume) => {
            memory.creating.get(&branch.volume).map(|(_, why)| why.as_str())
        }
        BackedVolume::Live => memory.backup.obstacle(s, branch.volume),
        _ if branch.is_saving() => memory.backup.obstacle(s, branch.volume),
        _ => failure(BackupJob::Publish(family.id)).or_else(|| failure(BackupJob::Reap((family.id, number)))),
    };
    status.pending.extend(memory.backup.replacements_of(branch.volume).map(|(name, _)| name.clone()));
    status.trouble = trouble.unwrap_or_default().to_owned();
    let partitions = s.volume(branch.volume).into_iter().flat_map(|v| &v.partitions);
    status.held_bytes += partitions.filter_map(|p| memory.leaders.get(p)).map(|leader| leader.dead_bytes).sum::<u64>();
    status
}

const UNPLACED: &str = "its restore was interrupted; repeat `fusefs backup restore`";

/// What status says about restore points.
pub(super) fn problems(s: &ClusterState, memory: &Memory, volumes: &[VolumeRecord], out: &mut Vec<Problem>) {
    out.extend(s.stores().filter_map(|store| memory.backup.taken_over(s, store.id)).map(Problem::from));
    for v in volumes.iter().filter(|v| v.backup.unsaved_ms >= v.backup.schedule.every_ms.saturating_add(OVERDUE_MS)) {
        let why = memory.backup.obstacle(s, v.id).unwrap_or("its metadata is still being uploaded");
        let rest = format!(" has had changes without a backup for {}: {why}", lasting(v.backup.unsaved_ms));
        out.push(Problem::of_volume("", &v.name, rest));
    }
    for (family, damage) in memory.backup.damage.iter().filter_map(|(id, damage)| Some((s.family(*id)?, damage))) {
        for branch in family.branches.values() {
            let (name, count) = (&branch.spec.name, branch.kept().filter(|(n, _)| damage.points.contains(n)).count());
            if count > 0 {
                let rest = format!(" has {count} damaged restore point(s); `fusefs backup verify` lists them");
                out.push(Problem::of_volume("", name, rest));
            }
            if damage.lost_catalog {
                let now = if damage.needs_catalog { "is being" } else { "has been" };
                out.push(format!("the store lost the catalog of volume {name}, which {now} written again").into());
            }
        }
    }
    for (v, lost) in memory.backup.lost_data.iter().filter_map(|(id, lost)| Some((s.volume(*id)?, lost))) {
        let (name, key) = (&v.spec.name, lost.object.key());
        let advice = match lost.is_in_use {
            true => format!("`fusefs fsck {name}` names the files"),
            false => "only restore points need it, and `fusefs backup verify` lists them".to_owned(),
        };
        out.push(format!("the store has lost file data of volume {name}, such as the object {key}; {advice}").into());
    }
    let unplaced = s.families().flat_map(|family| family.branches.values()).filter(|branch| branch.is_unplaced());
    out.extend(unplaced.map(|branch| Problem::of_volume("", &branch.spec.name, format!(": {UNPLACED}"))));
}
