//! Decisions: pure functions over the records, a snapshot of mountinfo and the request.

use super::{
    model::{PublishRequest, SOURCE_PREFIX, StageRequest},
    mounts::{BindFlags, Mount, Mounts},
    records::{Phase, StageRecord, TargetRecord, VolumeRecords},
};
use crate::{CsiResult, Fault};
use std::path::{Path, PathBuf};

/// How the mount on top of the staging path responds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MountHealth {
    /// Its root responds.
    Alive,
    /// The kernel says that the connection is gone: no process can serve the mount any more.
    Dead,
    /// Each access gets ESTALE until the unmount: the cluster has ended the session, or no client can go on with it.
    Poisoned,
    /// It did not respond in time. Slow is not dead: the driver never detaches a mount for this alone.
    Silent,
}

/// What a decision looks at.
#[derive(Clone, Copy, Debug)]
pub struct VolumeView<'a> {
    /// Records of the volume.
    pub records: &'a VolumeRecords,
    /// Snapshot.
    pub mounts: &'a Mounts,
    /// Of the mount on top of the staging path; meaningless when there is none.
    pub health: MountHealth,
}

/// Source of our mounts of the volume `name`.
pub fn source(name: &str) -> String {
    format!("{SOURCE_PREFIX}{name}")
}

/// Whether a mount is one of ours, of any volume.
pub fn ours(m: &Mount) -> bool {
    m.source.starts_with(SOURCE_PREFIX)
}

/// What lies at the staging path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Staging<'a> {
    /// Nothing.
    Absent,
    /// Our mount, serving.
    Live(&'a Mount),
    /// Our mount; it does not respond now.
    Silent(&'a Mount),
    /// Our mount, which no process can serve any more, and the number of our layers on top.
    Dead(usize),
    /// Our mount, which returns only errors.
    Poisoned,
    /// Something else is mounted on top.
    Foreign,
}

/// Looks at the staging path of volume `name`.
pub fn staging<'a>(mounts: &'a Mounts, path: &Path, name: &str, health: MountHealth) -> Staging<'a> {
    let layers = mounts.at(path);
    let wanted = source(name);
    match (layers.last(), health) {
        (None, _) => Staging::Absent,
        (Some(top), _) if top.source != wanted => Staging::Foreign,
        (Some(top), MountHealth::Alive) => Staging::Live(top),
        (Some(top), MountHealth::Silent) => Staging::Silent(top),
        (Some(_), MountHealth::Poisoned) => Staging::Poisoned,
        (Some(_), MountHealth::Dead) => Staging::Dead(layers.iter().rev().take_while(|m| m.source == wanted).count()),
    }
}

/// What NodeStageVolume does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StagePlan {
    /// The mount is there and serves; only the record may be behind.
    Adopt,
    /// Take dead layers off, mount, bind the recorded targets again.
    Mount {
        /// Dead layers of ours.
        detach: usize,
    },
}

/// Gives a request the group of the staged volume if either has none. Pods with and without a group may share a volume,
/// and it is chance for which of them the orchestrator stages it.
pub fn inherited(view: VolumeView<'_>, request: &StageRequest) -> StageRequest {
    let mut request = request.clone();
    if let Some(record) = view.records.stage.as_ref().filter(|r| standing(r, view)) {
        let (asked, staged) = (request.capability.group, record.capability.group);
        request.capability.group = if staged.is_none() && !record.found { None } else { asked.or(staged) };
    }
    request
}

/// Whether the node lost the volume after the recorded mount was made, and has it again. In between the cluster fenced
/// the node, so that mount is over.
pub fn outlived(record: &StageRecord, request: &StageRequest) -> bool {
    record.generation != 0 && record.generation < request.generation
}

/// Whether a record's mount was promised, or exists.
fn standing(record: &StageRecord, view: VolumeView<'_>) -> bool {
    record.phase == Phase::Made || view.mounts.top(&record.staging).is_some_and(ours)
}

/// Whether the volume has its mount at another path than the one that a request names.
pub fn elsewhere(view: VolumeView<'_>, request: &StageRequest) -> bool {
    view.records.stage.as_ref().is_some_and(|r| r.staging != request.staging && standing(r, view))
}

/// Decides NodeStageVolume.
pub fn stage(view: VolumeView<'_>, request: &StageRequest) -> CsiResult<StagePlan> {
    let found = staging(view.mounts, &request.staging, &request.name, view.health);
    if let Some(record) = &view.records.stage {
        same_stage(record, view, request)?;
    }
    match found {
        Staging::Live(_) => Ok(StagePlan::Adopt),
        Staging::Absent => Ok(StagePlan::Mount { detach: 0 }),
        Staging::Dead(detach) => Ok(StagePlan::Mount { detach }),
        Staging::Silent(_) | Staging::Poisoned => Err(silent(&request.staging)),
        Staging::Foreign => Err(foreign(&request.staging)),
    }
}

fn same_stage(record: &StageRecord, view: VolumeView<'_>, request: &StageRequest) -> CsiResult<()> {
    if record.found && record.staging == request.staging {
        return Ok(()); // the request completes the record
    }
    if elsewhere(view, request) {
        return Err(Fault::precondition(format!(
            "volume {} is staged at {} on this node",
            record.volume,
            record.staging.display()
        )));
    }
    let same = record.capability == request.capability && record.name == request.name;
    if !same && standing(record, view) {
        return Err(Fault::exists(format!("volume {} is staged with another capability", record.volume)));
    }
    Ok(())
}

/// What NodeUnstageVolume does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnstagePlan {
    /// Not staged there.
    Nothing,
    /// Nothing is mounted (any more): wait until the earlier mount has ended, and remove the record.
    Forget,
    /// No process can serve it any more: take so many layers off.
    Detach(usize),
    /// Flush and unmount.
    Unmount,
}

/// Decides NodeUnstageVolume. Without a record, a mount of ours at the path still counts.
pub fn unstage(view: VolumeView<'_>, path: &Path) -> CsiResult<UnstagePlan> {
    let record = view.records.stage.as_ref().filter(|r| r.staging == path);
    if let Some(target) =
        view.records.targets.iter().find(|t| t.staging == path && view.mounts.top(&t.target).is_some_and(ours))
    {
        return Err(Fault::precondition(format!(
            "volume {} is published at {}",
            target.volume,
            target.target.display()
        )));
    }
    let layers = view.mounts.at(path);
    match (layers.last(), record) {
        (None, None) => Ok(UnstagePlan::Nothing),
        (None, Some(_)) => Ok(UnstagePlan::Forget),
        (Some(top), _) if !ours(top) => Err(foreign(path)),
        (Some(top), Some(r)) if top.source != source(&r.name) => Err(foreign(path)),
        (Some(_), _) if view.health == MountHealth::Dead => {
            Ok(UnstagePlan::Detach(layers.iter().rev().take_while(|m| ours(m)).count()))
        }
        (Some(_), _) => Ok(UnstagePlan::Unmount),
    }
}

/// What is done about one target path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BindPlan {
    /// It is what it should be.
    Keep,
    /// The mount is right, its flags are not (a crash between the two calls).
    Flags,
    /// Take this many layers off and bind: replaced, never stacked.
    Bind {
        /// Layers of ours.
        detach: usize,
    },
}

/// What NodePublishVolume does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PublishPlan {
    /// The mount itself is gone: repair the volume first, then decide again.
    Repair,
    /// Only the target.
    Target(BindPlan),
}

/// Decides NodePublishVolume.
pub fn publish(view: VolumeView<'_>, request: &PublishRequest) -> CsiResult<PublishPlan> {
    let Some(stage) = view.records.stage.as_ref().filter(|s| s.phase == Phase::Made && s.staging == request.staging)
    else {
        return Err(Fault::precondition(format!(
            "volume {} is not staged at {}",
            request.volume,
            request.staging.display()
        )));
    };
    // A volume that was staged without a group has that of the pods which use it.
    let group = stage.capability.group.or_else(|| view.records.targets.iter().find_map(|t| t.capability.group));
    if request.capability.group.zip(group).is_some_and(|(asked, group)| asked != group) {
        return Err(Fault::exists(format!("volume {} is staged on this node for another group", request.volume)));
    }
    access(&view.records.targets, request)?;
    match staging(view.mounts, &stage.staging, &stage.name, view.health) {
        Staging::Live(mount) => Ok(PublishPlan::Target(bind(view.mounts, mount, request)?)),
        Staging::Silent(mount) => match bind(view.mounts, mount, request)? {
            // It is already there: replying now keeps other pods of the volume out of a shared back-off.
            BindPlan::Keep => Ok(PublishPlan::Target(BindPlan::Keep)),
            _ => Err(silent(&stage.staging)),
        },
        Staging::Absent | Staging::Dead(_) | Staging::Poisoned => Ok(PublishPlan::Repair),
        Staging::Foreign => Err(foreign(&stage.staging)),
    }
}

/// The specification's table for a second NodePublishVolume of a volume on one node.
pub fn access(targets: &[TargetRecord], request: &PublishRequest) -> CsiResult<()> {
    if let Some(other) = targets.iter().find(|t| t.target == request.target) {
        if other.found || other.request() == *request {
            return Ok(());
        }
        return Err(Fault::exists(format!(
            "volume {} is published at {} with other properties",
            request.volume,
            request.target.display()
        )));
    }
    let one = |t: &&TargetRecord| !t.capability.mode.many_targets() || !request.capability.mode.many_targets();
    match targets.iter().find(one) {
        None => Ok(()),
        Some(held) => Err(Fault::precondition(format!(
            "volume {} is published at {}, and its access mode allows one target",
            request.volume,
            held.target.display()
        ))),
    }
}

/// Flags of the bind mount that a request wants.
pub fn flags(request: &PublishRequest) -> BindFlags {
    BindFlags { read_only: request.bind_read_only(), no_exec: request.capability.options.no_exec }
}

/// Decides about one target, given the live mount.
pub fn bind(mounts: &Mounts, stage: &Mount, request: &PublishRequest) -> CsiResult<BindPlan> {
    let layers = mounts.at(&request.target);
    if layers.iter().any(|m| !ours(m)) {
        return Err(foreign(&request.target));
    }
    Ok(match layers.as_slice() {
        [one] if one.device == stage.device && one.root == request.subdir.root() => {
            if flags(request).are_set(one) {
                BindPlan::Keep
            } else {
                BindPlan::Flags
            }
        }
        all => BindPlan::Bind { detach: all.len() },
    })
}

/// What NodeUnpublishVolume does: layers to take off, then the directory goes.
pub fn unpublish(view: VolumeView<'_>, target: &Path) -> CsiResult<usize> {
    let layers = view.mounts.at(target);
    if layers.iter().any(|m| !ours(m)) {
        return Err(foreign(target));
    }
    let staged_here = view.records.stage.as_ref().is_some_and(|s| s.staging == target);
    if staged_here {
        return Err(Fault::precondition(format!("{} is the staging path", target.display())));
    }
    Ok(layers.len())
}

/// What recovery does about a volume's mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairPlan {
    /// Nothing was promised, or a call is undoing it: the orchestrator calls again.
    Leave,
    /// The same, but the orchestrator gets no further: it looks at the path before it calls, and that look fails.
    Clear,
    /// It lives (or may live): only the targets are looked at.
    Adopt,
    /// All processes that held it are gone: take dead layers off, mount again.
    Remount {
        /// Dead layers of ours.
        detach: usize,
    },
    /// It returns only errors: end it, mount again.
    Renew,
    /// Something else is mounted there: an administrator has to look.
    Foreign,
}

/// Decides recovery of a volume's mount.
pub fn repair(view: VolumeView<'_>) -> RepairPlan {
    let Some(stage) = &view.records.stage else { return RepairPlan::Leave };
    match staging(view.mounts, &stage.staging, &stage.name, view.health) {
        Staging::Dead(_) | Staging::Poisoned if stage.phase != Phase::Made => RepairPlan::Clear,
        _ if stage.phase != Phase::Made => RepairPlan::Leave,
        Staging::Poisoned => RepairPlan::Renew,
        Staging::Live(_) | Staging::Silent(_) => RepairPlan::Adopt,
        Staging::Absent => RepairPlan::Remount { detach: 0 },
        Staging::Dead(detach) => RepairPlan::Remount { detach },
        Staging::Foreign => RepairPlan::Foreign,
    }
}

/// Targets that recovery binds again, after the mount was repaired: only those that were promised.
pub fn rebinds(records: &VolumeRecords, mounts: &Mounts) -> Vec<(PathBuf, CsiResult<BindPlan>)> {
    let Some(stage) = &records.stage else { return Vec::new() };
    let Some(mount) = mounts.top(&stage.staging).filter(|m| m.source == source(&stage.name)) else { return Vec::new() };
    let made = records.targets.iter().filter(|t| t.phase == Phase::Made && t.staging == stage.staging);
    made.map(|t| (t.target.clone(), bind(mounts, mount, &t.request())))
        .filter(|(_, plan)| *plan != Ok(BindPlan::Keep))
        .collect()
}

fn silent(path: &Path) -> Fault {
    Fault::unavailable(format!("the mount at {} does not answer (yet)", path.display()))
}

/// The driver never touches what it has not mounted.
pub(super) fn foreign(path: &Path) -> Fault {
    let path = path.display();
    Fault::precondition(format!(
        "something that is not of this driver is mounted at {path}; remove it on the node: umount {path}"
    ))
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
