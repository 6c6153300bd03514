//! Restores the volumes of a store onto this cluster (PROTOCOL 90). Each step can be repeated.

use crate::{
    catalogs::{self, StoredFamily},
    core::{HaltResult, Leading, halt, refuse},
    stores::WholeStore,
};
use bytes::Bytes;
use fusefs_cluster_state::{
    BranchId, ClusterCommand, ClusterState,
    command::backup::{BackupCommand, ReviveVolume},
    family::Family,
    level, placement, store_place, valid,
};
use fusefs_data_path::{
    StoreError,
    object::probe::{read_ownership, take_marker},
};
use fusefs_types::{
    FamilyId, FsError, StoreId,
    backup::RestoreOrder,
    cluster::{MasterRefusal, MasterReply},
    limits,
    problems::lasting,
};
use std::collections::BTreeSet;

/// A cluster that has made a restore point so recently may still run.
const RECENT_MS: u64 = 300_000;
/// Bytes of a catalog in one command.
const STAGE_BYTES: usize = limits::COMMAND_BYTES_MAX / 4;

fn unreadable(store: &WholeStore, error: &StoreError) -> MasterRefusal {
    refuse(FsError::Io, format!("{}: {error}", store_place(&store.record)))
}

/// The catalog before a damaged one may have a volume that was deleted since, and whose name another one has taken.
/// That volume is restored under its name and its family's number.
fn rename_outdated(found: &mut [StoredFamily]) {
    let sound = found.iter().filter(|stored| stored.damage.is_none()).flat_map(|stored| &stored.family);
    let living = sound.flat_map(|family| family.branches.values()).filter(|branch| !branch.deleted);
    let taken: BTreeSet<String> = living.map(|branch| branch.spec.name.clone()).collect();
    for family in found.iter_mut().filter(|stored| stored.damage.is_some()).flat_map(|stored| &mut stored.family) {
        for branch in family.branches.values_mut().filter(|b| !b.deleted && taken.contains(&b.spec.name)) {
            branch.spec.name = format!("{:.46}-{}", branch.spec.name, family.id);
        }
    }
}

impl Leading<'_> {
    pub(super) async fn restore(&self, order: &RestoreOrder) -> HaltResult<MasterReply> {
        valid::store(&order.store)?;
        let _one = self.restoring.lock().await;
        self.barrier().await?;
        self.raise_if_new().await;
        let store = self.stores.open_whole(order.store.clone()).await?;
        let mut found = self.catalogs_to_restore(&store, order).await?;
        if order.dry_run {
            return Ok(MasterReply::Backups(found.iter().flat_map(StoredFamily::status).collect()));
        }
        let generation = self.take_over(&store, &found, order.force).await?;
        // From here on the old cluster drops no point that its newest catalog has.
        found = self.catalogs_to_restore(&store, order).await?;
        let id = match self.view(|s| s.store_at(&order.store).map(|known| known.id)) {
            Some(id) => id,
            None => match self.add_store(&order.store).await? {
                MasterReply::Store(added) => added.id,
                _ => return halt(FsError::Io, "the store was not added"),
            },
        };
        for family in self.unknown(&found).filter_map(|stored| stored.family.as_ref()) {
            self.adopt(family, id, generation).await?;
        }
        while self.leads() && self.still_listening() {
            self.news().await;
        }
        let families: BTreeSet<FamilyId> = found.iter().map(|stored| stored.newest.family).collect();
        for (branch, point) in self.to_revive(&families, order)? {
            self.revive(branch, point).await?;
        }
        let mut all = self.backups_of(|family| families.contains(&family));
        all.extend(self.unknown(&found).flat_map(StoredFamily::status));
        Ok(MasterReply::Backups(all))
    }

    /// Families that this cluster does not have.
    fn unknown<'a>(&self, found: &'a [StoredFamily]) -> std::vec::IntoIter<&'a StoredFamily> {
        self.view(|s| found.iter().filter(|f| s.family(f.newest.family).is_none()).collect::<Vec<_>>().into_iter())
    }

    /// Reads the catalogs, and refuses a restore that could not be completed.
    async fn catalogs_to_restore(&self, store: &WholeStore, order: &RestoreOrder) -> HaltResult<Vec<StoredFamily>> {
        if self.view(ClusterState::level) < level::POINTS {
            return halt(FsError::UpgradeNeeded, "a restore needs all masters of the cluster, with this version");
        }
        let mut found = catalogs::read_all(&*store.objects).await.map_err(|e| unreadable(store, &e))?;
        rename_outdated(&mut found);
        if found.is_empty() {
            return halt(FsError::NotFound, format!("{} has no backups", store_place(&store.record)));
        }
        if let Some(trouble) = self.unknown(&found).find_map(StoredFamily::trouble).filter(|_| !order.skip_damaged) {
            return halt(FsError::Corrupt, trouble);
        }
        let living =
            |f: &'_ StoredFamily| f.family.iter().flat_map(|f| f.branches.values().cloned()).collect::<Vec<_>>();
        for (name, number) in &order.points {
            let mut branches = found.iter().flat_map(living).filter(|b| !b.deleted && b.spec.name == *name);
            if !branches.any(|branch| branch.points.contains_key(number) || branch.base == Some(*number)) {
                return halt(FsError::NotFound, format!("no restore point {}@{number}", valid::clip(name)));
            }
        }
        let mut names = BTreeSet::new();
        for branch in self.unknown(&found).flat_map(living) {
            let name = &branch.spec.name;
            if !branch.deleted && (self.view(|s| s.live_volume(name).is_some()) || !names.insert(name.clone())) {
                return halt(FsError::Exists, format!("the volume name {name} is taken; restore onto a new cluster"));
            }
            let mut snapshots = branch.points.values().flat_map(|point| &point.names);
            if let Some(name) = snapshots.find(|name| self.view(|s| s.snapshot(name).is_some())) {
                return halt(FsError::Exists, format!("the snapshot name {name} is taken; restore onto a new cluster"));
            }
        }
        self.view(|s| s.store_at(&order.store).map_or_else(|| s.existing_store(&order.store).map(drop), |_| Ok(())))?;
        Ok(found)
    }

    /// Writes this cluster into the marker, and returns its generation: one above that of all catalogs.
    async fn take_over(&self, store: &WholeStore, found: &[StoredFamily], force: bool) -> HaltResult<u64> {
        let own = self.named().await?;
        let marker = read_ownership(&*store.objects).await.map_err(|e| unreadable(store, &e))?;
        let (is_ours, marked) = marker.map_or((false, 0), |(owner, generation)| (owner == own, generation));
        let highest = self.unknown(found).map(|stored| stored.newest.generation).max();
        if is_ours && highest.is_none_or(|highest| highest < marked) {
            return Ok(marked);
        }
        if self.view(|s| s.store_at(&store.record).or(s.store_by_name(&store.record.name)).is_some()) && !is_ours {
            return halt(FsError::Exists, "another cluster has taken this store over; restore onto a new cluster");
        }
        let branches = found.iter().flat_map(|stored| &stored.family).flat_map(|family| family.branches.values());
        let newest_ns = branches.flat_map(|branch| branch.points.values()).map(|point| point.at_ns).max();
        let age_ms = self.now_ns().saturating_sub(newest_ns.unwrap_or(0)) / 1_000_000;
        if age_ms < RECENT_MS && !is_ours && !force {
            let text =
                "so its cluster may still run; the restore ends that cluster's mounts. If it is lost, add --force";
            return halt(FsError::InUse, format!("the newest restore point is {} old, {text}", lasting(age_ms)));
        }
        if self.candidates().is_empty() {
            return halt(FsError::Unavailable, "no metanode is up; start them, and repeat the restore");
        }
        let generation = highest.unwrap_or(0).max(marked).saturating_add(1);
        take_marker(&*store.objects, own, generation).await.map_err(|e| unreadable(store, &e))?;
        tracing::warn!(store = store.record.name, generation, "this cluster takes the store over to restore it");
        Ok(generation)
    }

    async fn adopt(&self, family: &Family, store: StoreId, generation: u64) -> HaltResult<()> {
        let catalog = family.encode_catalog();
        for (n, bytes) in catalog.chunks(STAGE_BYTES).enumerate() {
            let stage = BackupCommand::Stage(((n * STAGE_BYTES) as u64, Bytes::copy_from_slice(bytes)));
            self.commit(ClusterCommand::Backup(stage)).await?;
        }
        self.commit(ClusterCommand::Backup(BackupCommand::Adopt((store, generation)))).await.map(drop)
    }

    /// Branches that need a volume, or whose volume is to start from another point, each with its point.
    fn to_revive(self, families: &BTreeSet<FamilyId>, order: &RestoreOrder) -> HaltResult<Vec<(BranchId, u64)>> {
        let memory = self.memory.lock();
        self.view(|s| {
            let mut all = Vec::new();
            for family in s.families().filter(|family| families.contains(&family.id)) {
                for (number, branch) in family.branches.iter().filter(|(_, branch)| !branch.deleted) {
                    let name = &branch.spec.name;
                    let chosen = order.points.iter().find(|(volume, _)| volume == name).map(|(_, point)| *point);
                    let point = match (chosen, branch.seed) {
                        _ if branch.is_unplaced() => chosen.or(family.newest(branch)),
                        (Some(chosen), Some(seed)) if chosen != seed => {
                            // One that can be loaded may become ready at any moment.
                            if !memory.backup.unloadable.contains(&branch.volume) {
                                return halt(
                                    FsError::InUse,
                                    format!("volume {name} is being loaded from point {seed}"),
                                );
                            }
                            Some(chosen)
                        }
                        _ => None,
                    };
                    all.extend(point.map(|point| ((family.id, *number), point)));
                }
            }
            Ok(all)
        })
    }

    async fn revive(&self, branch: BranchId, point: u64) -> HaltResult<()> {
        let found = self.view(|s| {
            let family = s.family(branch.0)?;
            Some((family.branches.get(&branch.1)?.clone(), family.point(point)?.images.len() as u32))
        });
        let Some((known, partitions)) = found else { return halt(FsError::NotFound, format!("no point {point}")) };
        // The masters add the missing replicas when there are more metanodes.
        let candidates = self.candidates();
        let placed = placement::place(&candidates, partitions, known.spec.replicas.min(candidates.len() as u32));
        let placed = placed.map_err(|e| refuse(FsError::Unavailable, format!("volume {}: {e}", known.spec.name)))?;
        let (placement, redundancy) = (placed.partitions, placed.redundancy);
        let revive = ReviveVolume { branch, point, placement, redundancy, at_ns: self.now_ns() };
        self.commit(ClusterCommand::Backup(BackupCommand::Revive(revive))).await?;
        self.memory.lock().backup.unloadable.remove(&known.volume);
        Ok(())
    }
}
