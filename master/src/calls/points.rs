//! The calls of [`PointCall`].

use crate::core::{Ask, Core, HaltResult, Leading};
use fusefs_cluster_state::{ClusterCommand, command::backup::BackupCommand};
use fusefs_types::{
    FamilyId,
    cluster::{
        MasterCall, MasterReply,
        point_call::{PointCall, PointPin},
    },
};

impl Leading<'_> {
    pub(super) async fn point_call(&self, call: &PointCall, ask: &Ask) -> HaltResult<MasterReply> {
        self.barrier().await?;
        match call {
            PointCall::DeleteAndPurge(name, force) => self.delete_and_purge(name, *force, ask).await,
            PointCall::Purge(name) => self.purge(name, ask).await,
            PointCall::Undelete(wish) => self.undelete(wish).await,
            PointCall::ReplaceSnapshot(volume, name, now, old) => {
                self.create_snapshot(volume, name, *now, Some(*old)).await
            }
            PointCall::Pin(id, pin) => self.pin(*id, *pin).await,
            PointCall::Access(store) => {
                self.barrier().await?;
                let store = Box::pin(self.with_keyring(store)).await?;
                Ok(MasterReply::StoreAccess(
                    self.stores.master_keys.checked(store.clone()),
                    self.keys_for(&store).await?,
                ))
            }
            PointCall::Report(family, points, catalog) => Ok(self.note_damage(*family, points, *catalog)),
            PointCall::Restore(request, choice) => self.restore(request, choice).await,
        }
    }

    async fn pin(&self, id: u64, pin: Option<PointPin>) -> HaltResult<MasterReply> {
        if self.view(|s| s.pins().get(&id).copied() != pin) {
            self.commit(ClusterCommand::Backup(BackupCommand::Pin((id, pin)))).await?;
        }
        self.memory.lock().backup.pins.insert(id, self.clock.boot_ns());
        Ok(MasterReply::Ok)
    }

    fn note_damage(&self, id: FamilyId, points: &[u64], catalog: bool) -> MasterReply {
        let mut memory = self.memory.lock();
        self.view(|s| {
            let Some(family) = s.family(id) else { return };
            memory.backup.data_checks.extend(family.branches.values().map(|branch| branch.volume));
            let damage = memory.backup.damage.entry(id).or_default();
            damage.points.clear();
            damage.note(family, points.iter().copied());
            (damage.lost_catalog, damage.needs_catalog) = (catalog, catalog || damage.needs_catalog);
        });
        self.kick.notify_waiters();
        MasterReply::Ok
    }
}

impl Core {
    /// Why a call that waits for a restore point has outlasted its deadline.
    pub(crate) fn awaited_point(&self, call: &MasterCall) -> Option<String> {
        let memory = self.memory.lock();
        let obstacle = |volume: Option<_>| self.view(|s| memory.backup.obstacle(s, volume?).map(str::to_owned));
        let (what, why) = match call {
            MasterCall::CreateSnapshot(volume, name, _)
            | MasterCall::Points(PointCall::ReplaceSnapshot(volume, name, ..)) => {
                let id = self.view(|s| s.live_volume(volume).map(|v| v.id));
                let is_checking = id.is_some_and(|id| memory.backup.replacements.contains_key(&(id, name.clone())));
                let usual =
                    if is_checking { "its file data is being checked" } else { "its metadata is being uploaded" };
                (format!("snapshot {name} is still being made"), obstacle(id).unwrap_or_else(|| usual.into()))
            }
            MasterCall::Points(PointCall::Undelete(wish)) => {
                let saving =
                    self.view(|s| s.retained(&wish.volume).iter().find(|(_, b)| b.is_saving()).map(|(_, b)| b.volume));
                let usual =
                    if saving.is_some() { "its last backup is being taken" } else { "its metadata is being loaded" };
                (format!("volume {} is not back yet", wish.name), obstacle(saving).unwrap_or_else(|| usual.into()))
            }
            _ => return None,
        };
        Some(format!("{what}: {why}; the same command continues to wait for it"))
    }
}
