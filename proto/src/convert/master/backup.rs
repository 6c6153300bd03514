//! Backups, snapshots and restores.

use crate::{
    convert::common::{from_store_record, need, store_record, text},
    master::v1::{self as pb, point_call::Call},
};
use fusefs_types::{
    FamilyId, FsError, FsResult, Hlc, StoreId,
    backup::{
        BackedVolume, BackupSchedule, BackupState, DeletePermit, PointNeeds, PointStatus, RestoreRequest, VolumeBackups,
    },
    cluster::point_call::{PointCall, PointPin, RestoreChoice, Undeletion},
};

/// The states in the order of their numbers on the wire.
const STATES: [BackedVolume; 4] =
    [BackedVolume::Live, BackedVolume::Loading, BackedVolume::Deleted, BackedVolume::Unreadable];

pub(super) fn create_snapshot(volume: &str, name: &str, now: bool) -> pb::CreateSnapshot {
    pb::CreateSnapshot { volume: volume.to_owned(), name: name.to_owned(), now }
}

pub(super) fn set_backup(volume: &str, every_s: Option<u64>, keep_s: Option<u64>) -> pb::SetBackup {
    pb::SetBackup { volume: volume.to_owned(), every_s, keep_s }
}

pub(super) fn restore_request(r: &RestoreRequest) -> pb::RestoreRequest {
    let chosen = |(volume, point): &(String, u64)| pb::ChosenPoint { volume: volume.clone(), point: *point };
    pb::RestoreRequest {
        store: Some(store_record(&r.store)),
        dry_run: r.dry_run,
        force: r.force,
        skip_damaged: r.skip_damaged,
        points: r.points.iter().map(chosen).collect(),
    }
}

pub(super) fn from_restore_request(r: pb::RestoreRequest) -> FsResult<RestoreRequest> {
    Ok(RestoreRequest {
        store: from_store_record(need(r.store)?)?,
        dry_run: r.dry_run,
        force: r.force,
        skip_damaged: r.skip_damaged,
        points: r.points.into_iter().map(|p| Ok((text(p.volume)?, p.point))).collect::<FsResult<_>>()?,
    })
}

pub(super) fn point_call(call: &PointCall) -> pb::PointCall {
    let call = match call.clone() {
        PointCall::DeleteAndPurge(name, force) => Call::DeleteAndPurge(pb::DeleteVolume { name, force }),
        PointCall::Purge(name) => Call::Purge(name),
        PointCall::Undelete(Undeletion { volume, name, family, point }) => {
            Call::Undelete(pb::Undeletion { volume, name, family: family.map(|id| id.0), point })
        }
        PointCall::ReplaceSnapshot(volume, name, now, old_point) => Call::ReplaceSnapshot(pb::ReplaceSnapshot {
            snapshot: Some(pb::CreateSnapshot { volume, name, now }),
            old_point,
        }),
        PointCall::Pin(id, None) => Call::Pin(pb::PointPin { id, ..Default::default() }),
        PointCall::Pin(id, Some(PointPin { family, first, last })) => {
            Call::Pin(pb::PointPin { id, family: Some(family.0), first, last })
        }
        PointCall::Access(store) => Call::Access(store_record(&store)),
        PointCall::Report(family, points, catalog) => {
            Call::Report(pb::DamageReport { family: family.0, points, catalog })
        }
        PointCall::Restore(request, RestoreChoice { volumes, except, generation }) => {
            let except = except.iter().map(|id| id.0).collect();
            Call::Restore(pb::ChosenRestore { request: Some(restore_request(&request)), volumes, except, generation })
        }
    };
    pb::PointCall { call: Some(call) }
}

pub(super) fn from_point_call(call: pb::PointCall) -> FsResult<PointCall> {
    Ok(match call.call.ok_or(FsError::UpgradeNeeded)? {
        Call::DeleteAndPurge(d) => PointCall::DeleteAndPurge(text(d.name)?, d.force),
        Call::Purge(name) => PointCall::Purge(text(name)?),
        Call::Undelete(pb::Undeletion { volume, name, family, point }) => PointCall::Undelete(Undeletion {
            volume: text(volume)?,
            name: text(name)?,
            family: family.map(FamilyId),
            point,
        }),
        Call::ReplaceSnapshot(r) => {
            let new = need(r.snapshot)?;
            PointCall::ReplaceSnapshot(text(new.volume)?, text(new.name)?, new.now, r.old_point)
        }
        Call::Pin(pb::PointPin { id, family, first, last }) => {
            PointCall::Pin(id, family.map(|family| PointPin { family: FamilyId(family), first, last }))
        }
        Call::Access(store) => PointCall::Access(from_store_record(store)?),
        Call::Report(r) => PointCall::Report(FamilyId(r.family), r.points, r.catalog),
        Call::Restore(r) => {
            let except = r.except.into_iter().map(FamilyId).collect();
            let choice = RestoreChoice { volumes: texts(r.volumes)?, except, generation: r.generation };
            PointCall::Restore(from_restore_request(need(r.request)?)?, choice)
        }
    })
}

pub(super) fn permit(p: &DeletePermit) -> pb::DeletePermit {
    let stamps = p.needs.stamps.iter().map(|stamp| stamp.0).collect();
    pb::DeletePermit { floor: p.needs.floor.0, stamps, until: p.until.map(|stamp| stamp.0) }
}

pub(super) fn from_permit(p: pb::DeletePermit) -> FsResult<DeletePermit> {
    if !p.stamps.is_sorted() {
        return Err(FsError::Invalid); // a search in them would miss objects that are needed
    }
    let needs = PointNeeds { floor: Hlc(p.floor), stamps: p.stamps.into_iter().map(Hlc).collect() };
    Ok(DeletePermit { needs, until: p.until.map(Hlc) })
}

pub(super) fn backup_state(b: &BackupState) -> Option<pb::BackupState> {
    let BackupState { schedule: BackupSchedule { every_ms, keep_ms }, age_ms, unsaved_ms, held_bytes } = *b;
    (*b != BackupState::default()).then_some(pb::BackupState { every_ms, keep_ms, age_ms, unsaved_ms, held_bytes })
}

pub(super) fn from_backup_state(b: Option<pb::BackupState>) -> BackupState {
    let pb::BackupState { every_ms, keep_ms, age_ms, unsaved_ms, held_bytes } = b.unwrap_or_default();
    BackupState { schedule: BackupSchedule { every_ms, keep_ms }, age_ms, unsaved_ms, held_bytes }
}

fn point_status(p: &PointStatus) -> pb::PointStatus {
    let PointStatus { number, at_ns, volume, snapshots, is_backup, capacity, bytes } = p.clone();
    pb::PointStatus { number, at_ns, volume, snapshots, is_backup, capacity, bytes }
}

fn from_point_status(p: pb::PointStatus) -> FsResult<PointStatus> {
    let pb::PointStatus { number, at_ns, volume, snapshots, is_backup, capacity, bytes } = p;
    Ok(PointStatus { number, at_ns, volume: text(volume)?, snapshots: texts(snapshots)?, is_backup, capacity, bytes })
}

fn texts(all: Vec<String>) -> FsResult<Vec<String>> {
    all.into_iter().map(text).collect()
}

pub(super) fn volume_backups(v: &VolumeBackups) -> pb::VolumeBackups {
    pb::VolumeBackups {
        name: v.name.clone(),
        family: v.family.0,
        store: v.store.0,
        state: STATES.iter().position(|state| *state == v.state).unwrap_or(0) as u32,
        trouble: v.trouble.clone(),
        held_bytes: v.held_bytes,
        points: v.points.iter().map(point_status).collect(),
        pending: v.pending.clone(),
    }
}

pub(super) fn from_volume_backups(v: pb::VolumeBackups) -> FsResult<VolumeBackups> {
    Ok(VolumeBackups {
        name: text(v.name)?,
        family: FamilyId(v.family),
        store: StoreId(v.store),
        state: *STATES.get(v.state as usize).ok_or(FsError::UpgradeNeeded)?,
        trouble: text(v.trouble)?,
        held_bytes: v.held_bytes,
        points: v.points.into_iter().map(from_point_status).collect::<FsResult<_>>()?,
        pending: texts(v.pending)?,
    })
}
