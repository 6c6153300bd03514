//! Restores the volumes of a store onto this cluster (PROTOCOL 90). Each step can be repeated. Access tokens and the
//! choice of the default store are not in the bucket, so they do not come back.

use super::restore_plan::RestorePlan;
use crate::{
    catalogs::{self, StoredFamily},
    core::{HaltResult, Leading, halt, refuse},
    stores::{
        WholeStore,
        owner_note::{self, OwnerNote},
    },
};
use bytes::Bytes;
use fusefs_cluster_state::{
    BranchId, ClusterCommand,
    command::backup::{BackupCommand, ReviveVolume},
    family::Family,
    placement, store_place, valid,
};
use fusefs_data_path::{
    StoreError,
    object::probe::{read_ownership, take_marker, time_of_store, written_at},
};
use fusefs_types::{
    FamilyId, FsError, StoreId,
    backup::{RestoreRequest, VolumeBackups},
    cluster::{MasterRefusal, MasterReply, StoreCredentials, StoreRecord, point_call::RestoreChoice},
    limits,
    problems::lasting,
};
use std::collections::BTreeSet;

/// A cluster that has written a restore point or its note so recently may still run.
const RECENT_MS: u64 = 300_000;
/// Bytes of a catalog in one command.
const STAGE_BYTES: usize = limits::COMMAND_BYTES_MAX / 4;

fn unreadable(store: &WholeStore, error: &StoreError) -> MasterRefusal {
    refuse(FsError::Io, format!("{}: {error}", store_place(&store.record)))
}

fn unwritable(store: &WholeStore, error: &StoreError) -> MasterRefusal {
    let mut refusal = unreadable(store, error);
    if matches!(error, StoreError::Denied(_)) {
        refusal.message.push_str("; if the bucket's policy demands encryption, give --sse or --sse-key");
    }
    refusal
}

impl Leading<'_> {
    /// The credentials for a store that a caller names. Waiting does not cure a wrong name.
    pub(super) async fn keys_for(&self, store: &StoreRecord) -> HaltResult<StoreCredentials> {
        valid::store(store)?;
        Ok(self.stores.credentials(store).await.map_err(|r| refuse(FsError::Invalid, r.message))?)
    }

    pub(super) async fn restore(&self, request: &RestoreRequest, choice: &RestoreChoice) -> HaltResult<MasterReply> {
        let store = Box::pin(self.with_keyring(&StoreRecord { id: StoreId(0), ..request.store.clone() })).await?;
        let request = &RestoreRequest { store, ..request.clone() };
        let _one = self.restoring.lock().await;
        self.barrier().await?;
        Box::pin(self.admit_coding(&request.store)).await?;
        let store = self.stores.open_whole(request.store.clone()).await?;
        let plan = self.plan_restore(&store, request, choice).await?;
        let note = OwnerNote::read(&*store.objects).await.map_err(|e| unreadable(&store, &e))?;
        if request.dry_run {
            let mut all: Vec<_> = plan.chosen.iter().flat_map(StoredFamily::status).chain(plan.left_out).collect();
            for name in note.unsaved.into_iter().filter(|name| self.view(|s| s.live_volume(name).is_none())) {
                let trouble = "it had no restore point, and does not come back".to_owned();
                all.push(VolumeBackups { name: valid::clip(&name).to_string(), trouble, ..VolumeBackups::default() });
            }
            return Ok(MasterReply::Backups(all));
        }
        let generation = self.take_over(&store, &plan, note.at_ns, request.force).await?;
        // From here on the old cluster drops no point that its newest catalog has.
        let RestorePlan { chosen: found, left_out, .. } = self.plan_restore(&store, request, choice).await?;
        let id = match self.view(|s| s.store_at(&request.store).map(|known| known.id)) {
            Some(id) => id,
            None => match self.add_store(&request.store, true).await? {
                MasterReply::Store(added) => added.id,
                _ => return halt(FsError::Io, "the store was not added"),
            },
        };
        self.check_same_key(&request.store)?;
        for family in self.unknown(&found).filter_map(|stored| stored.family.as_ref()) {
            self.adopt(family, id, generation).await?;
        }
        while self.leads() && self.still_listening() {
            self.news().await;
        }
        let families: BTreeSet<FamilyId> = found.iter().map(|stored| stored.newest.family).collect();
        for (branch, point) in self.to_revive(&families, request)? {
            self.revive(branch, point).await?;
        }
        let mut all = self.backups_of(|family| families.contains(&family));
        all.extend(self.unknown(&found).flat_map(StoredFamily::status).chain(left_out));
        Ok(MasterReply::Backups(all))
    }

    /// Families that this cluster does not have.
    fn unknown<'a>(&self, found: &'a [StoredFamily]) -> std::vec::IntoIter<&'a StoredFamily> {
        self.view(|s| found.iter().filter(|f| s.family(f.newest.family).is_none()).collect::<Vec<_>>().into_iter())
    }

    /// Reads the catalogs, and refuses a restore that could not be completed.
    async fn plan_restore(
        &self,
        store: &WholeStore,
        request: &RestoreRequest,
        choice: &RestoreChoice,
    ) -> HaltResult<RestorePlan> {
        let found = catalogs::read_chosen(&*store.objects, None, choice.generation).await;
        let found = found.map_err(|e| unreadable(store, &e))?;
        if found.is_empty() {
            return halt(FsError::NotFound, format!("{} has no backups", store_place(&store.record)));
        }
        self.view(|s| {
            s.store_at(&request.store).map_or_else(|| s.existing_store(&request.store).map(drop), |_| Ok(()))
        })?;
        self.check_same_key(&request.store)?;
        let plan = self.view(|s| RestorePlan::new(s, found, (request, choice), self.now_ns()))?;
        self.view(|s| plan.chosen.iter().flat_map(|stored| &stored.family).try_for_each(|f| s.admit_sources(f)))?;
        self.view(|s| s.check_no_source_in(&request.store))?;
        Ok(plan)
    }

    /// How long ago the store's cluster took its newest point, or wrote its note (0 = it has none). The store's clock
    /// decides, since that of either cluster may be wrong.
    async fn idle_ms(&self, store: &WholeStore, point_ns: u64, note_ns: u64) -> Result<u64, StoreError> {
        let (record, keys) = (&store.record, &store.credentials);
        let now_ns = time_of_store(record, keys, self.rng.next_u64()).await?.unwrap_or_else(|| self.now_ns());
        let written_ns = if note_ns > 0 { written_at(record, keys, owner_note::KEY).await? } else { None };
        Ok(now_ns.saturating_sub(point_ns.max(written_ns.unwrap_or(note_ns))) / 1_000_000)
    }

    /// Writes this cluster into the marker, and returns its generation, which is above that of all catalogs.
    async fn take_over(&self, store: &WholeStore, plan: &RestorePlan, alive_ns: u64, force: bool) -> HaltResult<u64> {
        let own = self.named().await?;
        let marker = read_ownership(&*store.objects).await.map_err(|e| unreadable(store, &e))?;
        let (is_ours, marked) = marker.map_or((false, 0), |(owner, generation)| (owner == own, generation));
        let highest = plan.generation;
        if is_ours && highest.is_none_or(|highest| highest < marked) {
            return Ok(marked);
        }
        if self.view(|s| s.store_at(&store.record).or(s.store_by_name(&store.record.name)).is_some()) && !is_ours {
            return halt(FsError::Exists, "another cluster has taken this store over; restore onto a new cluster");
        }
        if !is_ours && !force {
            let age_ms = self.idle_ms(store, plan.newest_ns, alive_ns).await.map_err(|e| unwritable(store, &e))?;
            if age_ms < RECENT_MS {
                let text = "so it may still run; the restore ends that cluster's mounts. If it is lost, add --force";
                return halt(FsError::InUse, format!("the store's cluster was active {} ago, {text}", lasting(age_ms)));
            }
        }
        if self.candidates().is_empty() {
            return halt(FsError::Unavailable, "no metanode is up; start them, and repeat the restore");
        }
        // The time tells restores from two copies of one bucket apart.
        let generation = highest.unwrap_or(0).max(marked).saturating_add(1).max(self.now_ns() / 1_000_000_000);
        take_marker(&*store.objects, own, generation).await.map_err(|e| unwritable(store, &e))?;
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
    fn to_revive(self, families: &BTreeSet<FamilyId>, request: &RestoreRequest) -> HaltResult<Vec<(BranchId, u64)>> {
        let memory = self.memory.lock();
        self.view(|s| {
            let mut all = Vec::new();
            for family in s.families().filter(|family| families.contains(&family.id)) {
                for (number, branch) in family.branches.iter().filter(|(_, branch)| !branch.deleted) {
                    let name = &branch.spec.name;
                    let chosen = request.points.iter().find(|(volume, _)| volume == name).map(|(_, point)| *point);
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
        let replicas = known.replicas.unwrap_or(known.spec.replicas).min(candidates.len() as u32);
        let placed = placement::place(&candidates, partitions, replicas);
        let placed = placed.map_err(|e| refuse(FsError::Unavailable, format!("volume {}: {e}", known.spec.name)))?;
        let (placement, redundancy) = (placed.partitions, placed.redundancy);
        let revive = ReviveVolume { branch, point, placement, redundancy, at_ns: self.now_ns() };
        self.commit(ClusterCommand::Backup(BackupCommand::Revive(revive))).await?;
        self.memory.lock().backup.unloadable.remove(&known.volume);
        Ok(())
    }
}
