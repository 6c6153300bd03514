//! Messages about restore points.

use super::Make;
use fusefs_types::{
    FamilyId, Hlc, StoreId,
    backup::*,
    cluster::{MasterCall, point_call::*},
};

impl Make {
    pub(super) fn image(&mut self) -> PartitionImage {
        PartitionImage {
            partition: self.partition(),
            stamp: Hlc(self.u64()),
            term: self.u64(),
            index: self.u64(),
            level: self.u32(),
            digest: self.u64(),
            content: self.u64(),
            chain: ChainId { generation: self.u64(), point: self.u64(), nonce: self.u64() },
            part: self.u64(),
            parts: self.u32(),
            bytes: self.u64(),
        }
    }
    fn image_store(&mut self) -> ImageStore {
        ImageStore { store: self.store(), credentials: self.credentials(), family: FamilyId(self.u64()) }
    }
    pub(super) fn point_step(&mut self) -> PointStep {
        match self.below(4) {
            0 => PointStep::Wake,
            1 => PointStep::Hold,
            2 => PointStep::Release(Hlc(self.u64())),
            _ => PointStep::Upload(Box::new(ImageRequest {
                at: self.image_store(),
                generation: self.u64(),
                point: self.u64(),
                stamp: Hlc(self.u64()),
                previous: self.maybe(Make::image),
            })),
        }
    }
    pub(super) fn replica_seed(&mut self) -> ReplicaSeed {
        let rebirth = Rebirth {
            volume: self.volume(),
            partitions: self.some(2, |m| (m.partition(), m.partition())),
            ranges: self.replica_spec().ranges,
            generation: self.u64(),
            after: Hlc(self.u64()),
        };
        ReplicaSeed { at: self.image_store(), image: self.image(), rebirth }
    }
    pub(super) fn object_life(&mut self) -> ObjectLife {
        ObjectLife { id: self.object(), birth: Hlc(self.u64()), death: self.maybe(|m| Hlc(m.u64())), size: self.u64() }
    }
    pub(super) fn backup_call(&mut self, variant: usize) -> MasterCall {
        match variant {
            0 => MasterCall::CreateSnapshot(self.text(), self.text(), self.bool()),
            1 => MasterCall::DeleteSnapshot(self.text()),
            2 => MasterCall::ListBackups,
            3 => MasterCall::SetBackup(self.text(), self.maybe(Make::u64), self.maybe(Make::u64)),
            4 => MasterCall::CloneVolume(self.volume_spec()),
            _ => MasterCall::PermitDeletion(self.partition()),
        }
    }
    fn restore_request(&mut self) -> RestoreRequest {
        RestoreRequest {
            store: self.store(),
            dry_run: self.bool(),
            force: self.bool(),
            skip_damaged: self.bool(),
            points: self.some(2, |m| (m.text(), m.u64())),
        }
    }
    pub(super) fn point_call(&mut self) -> PointCall {
        let family = |m: &mut Make| FamilyId(m.u64());
        match self.below(8) {
            0 => PointCall::DeleteAndPurge(self.text(), self.bool()),
            1 => PointCall::Purge(self.text()),
            2 => PointCall::Undelete(Undeletion {
                volume: self.text(),
                name: self.text(),
                family: self.maybe(family),
                point: self.maybe(Make::u64),
            }),
            3 => PointCall::ReplaceSnapshot(self.text(), self.text(), self.bool(), self.u64()),
            4 => PointCall::Pin(
                self.u64(),
                self.maybe(|m| PointPin { family: family(m), first: m.u64(), last: m.u64() }),
            ),
            5 => PointCall::Access(self.store()),
            6 => PointCall::Report(family(self), self.some(2, Make::u64), self.bool()),
            _ => {
                let (volumes, except) = (self.some(2, Make::text), self.some(2, family));
                PointCall::Restore(
                    self.restore_request(),
                    RestoreChoice { volumes, except, generation: self.maybe(Make::u64) },
                )
            }
        }
    }
    pub(super) fn backup_state(&mut self) -> BackupState {
        let schedule = BackupSchedule { every_ms: self.u64(), keep_ms: self.u64() };
        BackupState { schedule, age_ms: self.maybe(Make::u64), unsaved_ms: self.u64(), held_bytes: self.u64() }
    }
    pub(super) fn volume_backups(&mut self) -> VolumeBackups {
        use BackedVolume::*;
        let point = |m: &mut Make| PointStatus {
            number: m.u64(),
            at_ns: m.u64(),
            volume: m.text(),
            snapshots: m.some(2, Make::text),
            is_backup: m.bool(),
            capacity: m.u64(),
            bytes: m.u64(),
        };
        VolumeBackups {
            name: self.text(),
            family: FamilyId(self.u64()),
            store: StoreId(self.u32()),
            state: [Live, Loading, Deleted, Unreadable][self.below(4)],
            trouble: self.text(),
            held_bytes: self.u64(),
            points: self.some(2, point),
            pending: self.some(2, Make::text),
        }
    }
    pub(super) fn permit(&mut self) -> DeletePermit {
        let mut needs = PointNeeds { floor: Hlc(self.u64()), stamps: self.some(4, |m| Hlc(m.u64())) };
        needs.stamps.sort_unstable();
        DeletePermit { needs, until: self.maybe(|m| Hlc(m.u64())) }
    }
}
