//! Deleted volumes keep their backups for their retention, unless they are purged.

use crate::core::{Ask, Halt, HaltResult, Leading, halt, refuse};
use fusefs_cluster_state::{
    BranchId, CloneOrigin, ClusterCommand, ClusterOutcome, ClusterState,
    command::backup::{BackupCommand, ReviveVolume},
    family::Branch,
    placement, valid,
};
use fusefs_types::{
    FsError, VolumeId,
    cluster::{
        Fill, MasterReply, VolumeState,
        point_call::{CLAIM_LABELS, PURGE_LABEL, Undeletion},
    },
    problems::lasting,
    units,
};

/// Deleted volumes of one name that an error lists.
const NAMESAKES_SHOWN: usize = 8;
/// For so long after a volume's last backup, the metanodes may not have released its memory.
const RELEASE_NS: u64 = 60_000_000_000;

fn none_retained<T>(name: &str) -> HaltResult<T> {
    let text = format!("no deleted volume named {} has such a backup; see `fusefs backup list`", valid::clip(name));
    halt(FsError::NotFound, text)
}

/// Replaces the name of a claim by that of its volume.
fn by_volume_name(s: &ClusterState, wish: &Undeletion) -> HaltResult<Undeletion> {
    let Some((namespace, claim)) = wish.volume.split_once('/') else { return Ok(wish.clone()) };
    let labels = [(CLAIM_LABELS[0].into(), namespace.into()), (CLAIM_LABELS[1].into(), claim.into())];
    let all = s.families().flat_map(|family| family.branches.values());
    let of_claim = all.filter(|branch| labels.iter().all(|label| branch.spec.labels.contains(label)));
    let names = of_claim.filter_map(|b| if b.is_retained() { Some(b.spec.name.as_str()) } else { b.undeleted_from() });
    match Vec::from_iter(std::collections::BTreeSet::from_iter(names))[..] {
        [] => none_retained(&wish.volume),
        [volume] => {
            let name = if wish.name == wish.volume { volume } else { &wish.name };
            Ok(Undeletion { volume: volume.to_owned(), name: name.to_owned(), ..*wish })
        }
        ref several => {
            let shown = several[..several.len().min(NAMESAKES_SHOWN)].join(", ");
            halt(FsError::Invalid, format!("the claim has had {} volumes; name one: {shown}", several.len()))
        }
    }
}

/// The deleted volumes that fit.
fn candidates<'a>(s: &'a ClusterState, wish: &Undeletion) -> Vec<(BranchId, &'a Branch)> {
    let mut all = s.retained(&wish.volume);
    all.retain(|((family, _), branch)| {
        wish.family.is_none_or(|id| id == *family) && wish.point.is_none_or(|p| branch.kept().any(|(n, _)| n == p))
    });
    // A volume that was undeleted and deleted again stands for its former self.
    let heirs = all.iter().filter(|(_, branch)| branch.undeleted_from() == Some(&wish.volume));
    let bases: Vec<_> = heirs.map(|((family, _), branch)| (*family, branch.base)).collect();
    all.retain(|((family, _), b)| {
        b.is_saving() || !b.kept().next_back().is_some_and(|(n, _)| bases.contains(&(*family, Some(n))))
    });
    all.sort_by_key(|(_, branch)| std::cmp::Reverse(branch.kept().next_back().map(|(_, point)| point.at_ns)));
    all
}

/// The volume that an earlier call has brought back.
fn undeleted(s: &ClusterState, wish: &Undeletion) -> Option<VolumeId> {
    let (family, branch) = s.branch_of(s.live_volume(&wish.name)?.id)?;
    let is_base =
        |(id, old): &(BranchId, &Branch)| id.0 == family.id && branch.base == wish.point.or(family.newest(old));
    let all = candidates(s, wish);
    let is_same = all.iter().all(is_base) && (wish.point.is_none() || !all.is_empty());
    let fits = branch.undeleted_from() == Some(&wish.volume) && wish.family.is_none_or(|id| id == family.id);
    (fits && is_same).then_some(branch.volume)
}

impl Leading<'_> {
    /// Whether the volume keeps its backups when it is deleted.
    pub(super) fn retains(&self, name: &str) -> bool {
        let default = self.settings.backup();
        self.view(|s| {
            let Some(v) = s.ready_volume(name) else { return false };
            let is_on = s.branch_of(v.id).map_or(default, |(_, branch)| branch.schedule(default)).every_ms > 0;
            is_on && v.spec.labels.iter().all(|(key, _)| key != PURGE_LABEL)
        })
    }

    /// A repetition leaves earlier volumes of the same name alone.
    pub(super) async fn delete_and_purge(&self, name: &str, force: bool, ask: &Ask) -> HaltResult<MasterReply> {
        let last = self.view(|s| s.volumes().filter(|v| v.spec.name == name).last().map(|v| (v.id, v.state)));
        let retained = self.view(|s| s.retained(name).iter().map(|(id, b)| (*id, b.volume)).collect::<Vec<_>>());
        match last {
            Some((volume, VolumeState::Deleting)) => {
                for (branch, _) in retained.into_iter().filter(|(_, of)| *of == volume) {
                    self.commit(ClusterCommand::Backup(BackupCommand::Purge(branch))).await?;
                }
                Ok(MasterReply::Ok)
            }
            None if !retained.is_empty() && !ask.repeated => {
                let text =
                    format!("no volume named {name}; `fusefs volume purge {name}` drops a deleted one's backups");
                halt(FsError::NotFound, text)
            }
            _ => self.delete_volume(name, force, true, ask).await,
        }
    }

    pub(super) async fn purge(&self, name: &str, ask: &Ask) -> HaltResult<MasterReply> {
        let branches: Vec<BranchId> = self.view(|s| s.retained(name).iter().map(|(id, _)| *id).collect());
        if branches.is_empty() && !ask.repeated {
            return none_retained(name);
        }
        for branch in branches {
            self.commit(ClusterCommand::Backup(BackupCommand::Purge(branch))).await?;
        }
        Ok(MasterReply::Ok)
    }

    pub(super) async fn undelete(&self, wish: &Undeletion) -> HaltResult<MasterReply> {
        let wish = &self.view(|s| by_volume_name(s, wish))?;
        loop {
            if let Some(volume) = self.begin_undeletion(wish).await? {
                self.kick.notify_waiters();
                return self.wait_ready(volume, &wish.name).await;
            }
            self.news().await;
            if !self.leads() {
                return Err(Halt::Again);
            }
        }
    }

    /// None: it has to wait, for example for the last backup.
    async fn begin_undeletion(&self, wish: &Undeletion) -> HaltResult<Option<VolumeId>> {
        let _one = self.adding.lock().await;
        if let Some(volume) = self.view(|s| undeleted(s, wish)) {
            return Ok(Some(volume));
        }
        if wish.point.is_none() && self.view(|s| candidates(s, wish).iter().any(|(_, branch)| branch.is_saving())) {
            return Ok(None);
        }
        let (branch, old) = self.view(|s| match &candidates(s, wish)[..] {
            [] => none_retained(&wish.volume),
            [(id, branch)] => Ok((*id, (*branch).clone())),
            several => halt(FsError::Invalid, self.ambiguity(&wish.volume, several)),
        })?;
        let chosen = old.kept().rfind(|(n, _)| wish.point.map_or(!old.is_saving(), |point| point == *n));
        let Some((point, record)) = chosen.filter(|_| !self.still_listening()) else { return Ok(None) };
        let nodes = self.candidates();
        let replicas = old.replicas.unwrap_or(old.spec.replicas).min(nodes.len() as u32);
        let placed = placement::place(&nodes, record.images.len() as u32, replicas);
        let placed = placed.map_err(|e| refuse(FsError::Unavailable, format!("volume {}: {e}", old.spec.name)))?;
        // It may have been full.
        match self.check_clone_room(CloneOrigin::Point(branch.0, point), &placed.partitions, Fill::Overfull) {
            Err(Halt::Refused(why)) if self.now_ns().saturating_sub(record.at_ns) < RELEASE_NS => {
                return halt(
                    why.error,
                    format!("{}. Its old replicas may still count, so try again in a minute", why.message),
                );
            }
            checked => checked?,
        }
        let (placement, redundancy) = (placed.partitions, placed.redundancy);
        let revive = ReviveVolume { branch, point, placement, redundancy, at_ns: self.now_ns() };
        match self.commit(ClusterCommand::Backup(BackupCommand::Undelete((revive, wish.name.clone())))).await? {
            ClusterOutcome::Volume(id) => Ok(Some(id)),
            _ => halt(FsError::Io, "the volume was not created"),
        }
    }

    fn ambiguity(&self, name: &str, all: &[(BranchId, &Branch)]) -> String {
        let last = all.iter().filter_map(|((family, _), branch)| Some((family, branch.kept().next_back()?)));
        let choices = last.take(NAMESAKES_SHOWN).map(|(family, (number, point))| {
            let age = lasting(self.now_ns().saturating_sub(point.at_ns) / 1_000_000);
            format!("`{name}@{number} --family {family}` ({}, {age} old)", units::exact(point.bytes))
        });
        format!(
            "{} deleted volumes are named {name}; choose {}. `fusefs backup list --json` has all",
            all.len(),
            choices.collect::<Vec<_>>().join(" or ")
        )
    }
}
