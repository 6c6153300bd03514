//! Volumes: create, look, expand, delete. The slow steps are the reconciler's; these calls start them and wait.

use super::{replicas::Look, stores::find_store};
use crate::{
    core::{Ask, Halt, HaltResult, Leading, halt, refuse},
    memory::Memory,
    stores::{marker, unusable},
};
use fusefs_cluster_state::{
    CloneOrigin, CloneShape, ClusterCommand, ClusterOutcome, command,
    command::{backup::BackupCommand, growth::GrowthCommand},
    heal, placement,
    record::{Session, Volume},
    valid,
};
use fusefs_types::{
    FsError, VolumeId,
    backup::source_of,
    cluster::eviction::{EVICT_LABEL, EVICT_SET_LABEL, evict_after_s, evict_setting},
    cluster::{MasterRefusal, MasterReply, PREFIX_LABEL, StoreRecord, VolumeRecord, VolumeSpec, VolumeState},
    limits,
    ops::Envelope,
    problems::lasting,
    root::ROOT_LABEL,
    trash::{TRASH_LABEL, kept_seconds},
    units,
};
use std::time::Duration;
use tokio::time::timeout;

/// How long a waiting call sleeps without news.
const LOOK_AGAIN: Duration = Duration::from_millis(200);
/// How long a call waits until all partitions know what it has set.
const TELL_MAX: Duration = Duration::from_secs(10);

impl Leading<'_> {
    pub(super) async fn create_volume(&self, spec: &VolumeSpec, _ask: &Ask) -> HaltResult<MasterReply> {
        let id = self.start_volume(spec).await?;
        self.kick.notify_waiters();
        self.wait_ready(id, &spec.name).await
    }

    /// Commits the first step, or finds the volume that an earlier call began.
    async fn start_volume(&self, spec: &VolumeSpec) -> HaltResult<VolumeId> {
        valid::spec(spec)?;
        if spec.root().is_err() {
            let text = format!("the label {ROOT_LABEL} must be UID:GID:MODE, for example 1000:1000:0755");
            return halt(FsError::Invalid, text);
        }
        if spec.labels.iter().any(|(key, _)| key == TRASH_LABEL) {
            check_trash(kept_seconds(&spec.labels))?;
        }
        if spec.labels.iter().any(|(key, _)| key == EVICT_LABEL) && evict_after_s(&spec.labels).is_none() {
            return halt(FsError::Invalid, format!("the label {EVICT_LABEL} must be 30 to 86400 seconds"));
        }
        let (store, _, begun) = self.look_for(spec).await?;
        if let Some(id) = begun {
            return Ok(id);
        }
        check_capacity(spec.capacity)?;
        self.raise_if_new().await;
        self.check_store(&store).await?; // before the lock, so that volumes that are made together share a probe
        let source = self.source_of(spec)?;
        if let Some((CloneOrigin::Next(volume), _)) = source
            && let Some(v) = self.view(|s| s.volume(volume).cloned())
        {
            self.prepare_point(&v, false).await;
        }
        let _one = self.adding.lock().await;
        let (_, mut spec, begun) = self.look_for(spec).await?;
        if let Some(id) = begun {
            return Ok(id);
        }
        while self.still_listening() {
            self.news().await;
            if !self.leads() {
                return Err(Halt::Again);
            }
        }
        let partitions = source.map_or(spec.partitions, |(_, shape)| shape.partitions as u32);
        let placed = placement::place(&self.candidates(), partitions, spec.replicas);
        let placed = placed.map_err(|e| refuse(placement_code(&e), format!("volume {}: {e}", spec.name)))?;
        if let Some((origin, _)) = source {
            self.check_clone_room(origin, &placed.partitions, fusefs_types::cluster::Fill::Full)?;
            let inherited =
                self.view(|s| s.inherited_eviction(origin)).filter(|_| evict_setting(&spec.labels).is_none());
            spec.labels.extend(inherited.map(|seconds| (EVICT_SET_LABEL.to_owned(), seconds.to_string())));
        }
        let mut hash_key = [0u8; 16];
        hash_key.copy_from_slice(&self.rng.next_u128().to_le_bytes());
        let create = command::CreateVolume {
            spec,
            placement: placed.partitions,
            redundancy: placed.redundancy,
            hash_key,
            at_ns: self.now_ns(),
        };
        let create = match source {
            Some(_) => ClusterCommand::Backup(BackupCommand::Clone(create)),
            None => ClusterCommand::CreateVolume(create),
        };
        match self.commit(create).await? {
            ClusterOutcome::Volume(id) => Ok(id),
            _ => halt(FsError::Io, "the masters' log answered something else than was asked"),
        }
    }

    /// What a clone starts from; None for a volume that starts empty.
    fn source_of(&self, spec: &VolumeSpec) -> HaltResult<Option<(CloneOrigin, CloneShape)>> {
        let Some(source) = source_of(&spec.labels) else { return Ok(None) };
        Ok(self.view(|s| s.origin(source).map(|origin| Some((origin, s.clone_shape(origin)?))))?)
    }

    /// The store of a new volume, the wish with the store's name, and the volume if an earlier call has begun it.
    async fn look_for(&self, spec: &VolumeSpec) -> HaltResult<(StoreRecord, VolumeSpec, Option<VolumeId>)> {
        self.barrier().await?;
        // The same request again means the same store, although another one may be the default now.
        let known = self.view(|s| s.live_volume(&spec.name).map(|v| v.spec.store.clone()));
        let source = if known.is_none() { self.source_of(spec)? } else { None };
        let known = known.or_else(|| self.view(|s| Some(s.store(source?.1.store)?.name.clone())));
        let asked = known.filter(|_| spec.store.is_empty()).unwrap_or_else(|| spec.store.clone());
        let store = self.view(|s| find_store(s, &asked))?;
        let spec = VolumeSpec { store: store.name.clone(), ..spec.clone() };
        let begun = self.view(|s| s.existing_volume(&spec))?;
        // The comparison ignores the label that says off.
        if evict_setting(&spec.labels) == Some(0) && self.view(|s| s.evict_after_s(begun?)).is_some() {
            let text =
                format!("volume {0} exists, and evicts; see: fusefs volume set {0} --evict-after off", spec.name);
            return halt(FsError::Exists, text);
        }
        Ok((store, spec, begun))
    }

    /// Probes the store again, which worked when it was added. A failure now does not change the store's record, which
    /// mounts rely on; the caller may try again.
    async fn check_store(&self, store: &StoreRecord) -> HaltResult<()> {
        let sts = self.view(|s| s.sts(store.id).cloned());
        let cluster = self.named().await?;
        let run = || Box::pin(self.stores.probe(store, sts.as_ref(), cluster, self.rng.next_u64()));
        let mut probe = run().await;
        if marker::is_missing(&probe) && !self.view(|s| marker::is_used(s, store.id)) {
            Box::pin(self.stores.replace_marker(store, cluster)).await;
            probe = run().await;
        }
        if let Some(refusal) = unusable(store, &probe) {
            return Err(MasterRefusal { error: FsError::Io, ..refusal }.into());
        }
        if probe != store.probe {
            self.commit(ClusterCommand::SetProbe((store.id, probe))).await?;
        }
        Ok(())
    }

    pub(super) async fn wait_ready(&self, id: VolumeId, name: &str) -> HaltResult<MasterReply> {
        loop {
            match self.view(|s| s.volume(id).map(|v| v.state)) {
                Some(VolumeState::Ready) => return self.volume_reply(id),
                Some(VolumeState::Creating) if self.leads() => {
                    if let Some(why) = self.unloadable(id) {
                        let is_restored = self.view(|s| s.branch_of(id).is_some_and(|(_, b)| b.is_being_restored()));
                        let hint = if is_restored { "" } else { "; `fusefs volume delete` removes what was begun" };
                        return halt(FsError::Io, format!("volume {name} cannot be loaded: {why}{hint}"));
                    }
                    self.news().await;
                }
                Some(VolumeState::Creating) => return Err(Halt::Again),
                Some(VolumeState::Deleting) | None => {
                    return halt(FsError::NotFound, format!("volume {name} was deleted meanwhile"));
                }
            }
        }
    }

    /// Why the image that a volume starts from cannot be loaded.
    fn unloadable(&self, id: VolumeId) -> Option<String> {
        let memory = self.memory.lock();
        memory.creating.get(&id).filter(|_| memory.backup.unloadable.contains(&id)).map(|(_, why)| why.clone())
    }

    /// Waits until the state has changed, or for [`LOOK_AGAIN`].
    pub(crate) async fn news(&self) {
        let mut changed = self.changed.subscribe();
        let _ = timeout(LOOK_AGAIN, changed.changed()).await;
    }

    fn volume_reply(&self, id: VolumeId) -> HaltResult<MasterReply> {
        match self.records(|v| v.id == id).pop() {
            Some(record) => Ok(MasterReply::Volume(record)),
            None => halt(FsError::NotFound, "the volume was deleted meanwhile"),
        }
    }

    /// Records of the ready volumes that match, in name order.
    pub(super) fn records(&self, wanted: impl Fn(&Volume) -> bool) -> Vec<VolumeRecord> {
        self.records_at(&self.memory.lock(), self.clock.boot_ns(), wanted)
    }

    /// The same at the moment (boot ns) at which problems are looked for, so that both say the same.
    pub(super) fn records_at(&self, memory: &Memory, now: u64, wanted: impl Fn(&Volume) -> bool) -> Vec<VolumeRecord> {
        let silent_ms = self.settings.node_silent_ms;
        let mut records: Vec<VolumeRecord> = self.view(|s| {
            let look = Look { state: s, memory, now, silent_ms };
            let ready = s.volumes().filter(|v| v.state == VolumeState::Ready && wanted(v));
            let places = heal::places(s);
            let record = |v: &Volume| {
                let (redundancy, missing) = look.weaker(v).unwrap_or_else(|| (heal::redundancy(s, &places, v), 0));
                let backup = memory.backup_state(s, v, self.settings.backup(), (now, self.now_ns()));
                let mut record = VolumeRecord { redundancy, missing, backup, ..v.record(memory.usage(&v.partitions)) };
                record.labels.retain(|(key, _)| key != PREFIX_LABEL); // that of a user would mean nothing
                if s.has_own_prefix(v.id, v.store) {
                    record.labels.push((PREFIX_LABEL.into(), "own".into()));
                }
                let default = s.evict_after_s(v.id).filter(|_| evict_setting(&record.labels).is_none());
                record.labels.extend(default.map(|seconds| (EVICT_SET_LABEL.to_owned(), seconds.to_string())));
                record
            };
            ready.map(record).collect()
        });
        records.sort_by(|a, b| a.name.cmp(&b.name));
        records
    }

    pub(super) async fn get_volume(&self, name: &str) -> HaltResult<MasterReply> {
        self.barrier().await?;
        match self.records(|v| v.spec.name == name).pop() {
            Some(record) => Ok(MasterReply::Volume(record)),
            None => halt(
                FsError::NotFound,
                format!("no volume named {}; `fusefs volume list` shows them all", valid::clip(name)),
            ),
        }
    }

    pub(super) async fn list_volumes(&self) -> HaltResult<MasterReply> {
        self.barrier().await?;
        Ok(MasterReply::Volumes(self.records(|_| true)))
    }

    pub(super) async fn expand_volume(&self, name: &str, capacity: u64, inodes: u64) -> HaltResult<MasterReply> {
        if self.view(|s| s.ready_volume(name).is_none_or(|v| v.capacity != capacity)) {
            check_capacity(capacity)?;
        }
        let expand = command::ExpandVolume { name: name.to_owned(), capacity, inodes };
        match self.commit(ClusterCommand::ExpandVolume(expand)).await? {
            ClusterOutcome::Volume(id) => self.volume_reply(id),
            _ => halt(FsError::Io, "the masters' log answered something else than was asked"),
        }
    }

    pub(super) async fn ready_id(&self, name: &str) -> HaltResult<VolumeId> {
        self.barrier().await?;
        let text = || format!("no volume named {}; `fusefs volume list` shows them all", valid::clip(name));
        self.view(|s| s.ready_volume(name).map(|v| v.id)).map_or_else(|| halt(FsError::NotFound, text()), Ok)
    }

    pub(super) async fn set_partitions(&self, name: &str, partitions: u32) -> HaltResult<MasterReply> {
        let wish = GrowthCommand::Wish((self.ready_id(name).await?, partitions));
        self.commit(ClusterCommand::Growth(wish)).await.map(|_| MasterReply::Ok)
    }

    pub(super) async fn set_trash(&self, name: &str, seconds: u64) -> HaltResult<MasterReply> {
        check_trash(Some(seconds))?;
        let id = self.ready_id(name).await?;
        self.commit(ClusterCommand::SetTrash((id, seconds))).await?;
        self.kick.notify_waiters();
        let told = async {
            while self.leads() && self.trash_waits(id) {
                self.news().await;
            }
        };
        if timeout(TELL_MAX, told).await.is_err() {
            let text = "it is set, but not all partitions of the volume could be told yet; the masters keep trying";
            return halt(FsError::Unavailable, text);
        }
        Ok(MasterReply::Ok)
    }

    pub(super) async fn delete_volume(
        &self,
        name: &str,
        force: bool,
        purge: bool,
        ask: &Ask,
    ) -> HaltResult<MasterReply> {
        let delete = command::DeleteVolume { name: name.to_owned(), force, at_ns: self.now_ns() };
        // Not by force: a client may mount the volume in this moment, or another node may get it. `apply` looks again.
        let detached = !force && self.only_fencing(name);
        let delete = if !purge && self.retains(name) {
            ClusterCommand::Backup(BackupCommand::DeleteRetaining(delete))
        } else if detached {
            ClusterCommand::DeleteDetached(delete)
        } else {
            ClusterCommand::DeleteVolume(delete)
        };
        match self.commit(delete).await {
            // An earlier attempt of this call may have been executed although its reply was lost.
            Err(Halt::Refused(r)) if ask.repeated && r.error == FsError::NotFound => Ok(MasterReply::Ok),
            Err(Halt::Refused(r)) if r.error == FsError::InUse => {
                let message = format!("{}{}", r.message, self.silent_client(name));
                Err(Halt::Refused(MasterRefusal { message, ..r }))
            }
            Err(e) => Err(e),
            Ok(_) => {
                self.kick.notify_waiters();
                Ok(MasterReply::Ok)
            }
        }
    }

    /// The end of a refusal: which client of the volume may be gone for good, and what to do then. Empty = none.
    fn silent_client(&self, volume: &str) -> String {
        let (memory, now) = (self.memory.lock(), self.clock.boot_ns());
        let silence = |x: &Session| Some(memory.idle_ms(x.id, now)).filter(|ms| *ms > self.settings.lease_ms);
        let found = self.view(|s| {
            let volume = s.live_volume(volume)?.id;
            let open = s.sessions().filter(|x| x.volume == volume && x.ending.is_none());
            let (ms, client) = open.filter_map(|x| Some((silence(x)?, x))).max_by_key(|(ms, _)| *ms)?;
            let (id, name) = (client.id, &client.client);
            Some(format!(
                ". {name} has been unresponsive for {}; if it is gone permanently: fusefs session end {id}",
                lasting(ms)
            ))
        });
        found.unwrap_or_default()
    }

    /// Whether only nodes that have lost the volume stand in the way of its deletion. Unreachable partitions learn of
    /// the fence when they return, and of the deletion after that. Deleting must not wait for them: an orchestrator
    /// makes room for them by deleting volumes.
    fn only_fencing(&self, name: &str) -> bool {
        self.view(|s| {
            let Some(volume) = s.live_volume(name).map(|v| v.id) else { return false };
            let mounted = s.sessions().any(|x| x.volume == volume && x.ending.is_none());
            let mut rights = s.publications_of(volume).peekable();
            !mounted && rights.peek().is_some() && rights.all(|p| p.ending)
        })
    }

    pub(super) async fn get_map(&self, envelope: &Envelope, volume: VolumeId) -> HaltResult<MasterReply> {
        self.barrier().await?;
        self.check_lives(&self.authenticate(envelope)?)?;
        match self.map(volume) {
            Some(map) => Ok(MasterReply::Map(map)),
            None => halt(FsError::NotFound, format!("no volume number {volume}; it may have been deleted")),
        }
    }
}

/// Refuses a capacity that can only be a mistake, such as 10 for 10 GiB. Not in `apply`: earlier versions took any.
fn check_capacity(bytes: u64) -> HaltResult<()> {
    if bytes == 0 || bytes >= limits::CAPACITY_MIN {
        return Ok(());
    }
    let (asked, least) = (units::exact(bytes), units::exact(limits::CAPACITY_MIN));
    halt(FsError::Invalid, format!("a capacity of {asked} is too small: at least {least}, as in 10GiB; 0 is no limit"))
}

/// Refuses a time for which no volume keeps what is removed.
fn check_trash(seconds: Option<u64>) -> HaltResult<()> {
    let (least, most) = limits::TRASH_S;
    if seconds.is_some_and(|s| s == 0 || (least..=most).contains(&s)) {
        return Ok(());
    }
    halt(FsError::Invalid, format!("a volume keeps what is removed for {least} to {most} seconds; 0 = it does not"))
}

fn placement_code(e: &placement::PlacementError) -> FsError {
    match e {
        placement::PlacementError::NoNodes => FsError::Unavailable,
        placement::PlacementError::TooFew(..) => FsError::Invalid,
    }
}
