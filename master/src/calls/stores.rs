//! Object stores.

use super::info::is_open_way;
use crate::{
    core::{Ask, ENDED, HaltResult, Leading, MasterCaller, halt, key_survey::probe_others},
    stores::{marker, sts_check, unusable},
};
use fusefs_cluster_state::{
    ClusterCommand, ClusterOutcome, ClusterState, Reject, command::RemoveStore, level, record::Session, store_place,
    valid,
};
use fusefs_data_path::object::{check_part_keys, probe::check_address};
use fusefs_types::{
    FsError, SessionId, StoreId, VolumeId,
    auth::Principal,
    cluster::{
        MasterReply, MountAccess, MountKeys, StoreKind, StoreRecord, StoreSse, StoreSts, VOLUME_KEYS_CHECK,
        VolumeState, with_signing,
    },
    ops::Envelope,
};

impl Leading<'_> {
    /// `is_restored`: the store has backups, so it cannot be given another prefix.
    pub(super) async fn add_store(&self, store: &StoreRecord, is_restored: bool) -> HaltResult<MasterReply> {
        valid::store(store)?;
        let (sse, keys) = (store.asked_sse().ok().flatten(), store.asked_keys());
        let mut store =
            StoreRecord { id: StoreId(0), probe: with_signing(store.settings_in(&[]), None), ..store.clone() };
        let _one = self.adding.lock().await;
        self.barrier().await?;
        // The masters may have corrected the region when the same call came before.
        let known = self.view(|s| s.store_by_name(&store.name).map(|known| known.region.clone()));
        store.region = known.unwrap_or(store.region);
        if let Some(id) = self.view(|s| s.existing_store(&store))? {
            self.check_key_file(&self.view(|s| named(s, &store.name))?)?;
            if let Some(sse) = sse {
                Box::pin(self.set_sse(&store.name, &sse)).await?;
            }
            return self.store_reply(id);
        }
        // Here and not in `apply`: the log may have such stores from earlier versions. No other master adds one while
        // this one leads.
        if store.is_in_volumes() {
            let text = "is where volumes have their objects; choose another prefix";
            return halt(FsError::Invalid, format!("{} {text}", store_place(&store)));
        }
        if let Some(name) = self.view(|s| s.store_at(&store).map(|other| other.name.clone())) {
            return halt(
                FsError::Exists,
                format!(
                    "{} is the store {name} already; use that one, or give this one a prefix of its own (URL/PREFIX)",
                    store_place(&store)
                ),
            );
        }
        self.view(|s| if is_restored { s.check_no_source_in(&store) } else { s.check_no_source_in_alias(&store) })?;
        if !is_restored && store.kind == StoreKind::S3 {
            self.check_https(&store.endpoint)?;
        }
        if let Some(MountKeys::Sts(sts)) = &keys {
            check_sts_applies(&store, sts)?;
            if !is_restored {
                self.check_https(&sts.endpoint)?;
            }
        }
        store = Box::pin(self.begin_coding(&store)).await?;
        // The number is part of every key below the prefix, so it is taken before the probe; a failed probe wastes it.
        let ClusterOutcome::Store(id) = self.commit(ClusterCommand::ReserveStore).await? else {
            return halt(FsError::Io, "the masters' log answered something else than was asked");
        };
        store.id = id;
        store.probe = self.stores.probe(&store, None, self.named().await?, self.rng.next_u64()).await;
        if let Some(region) = self.stores.other_region(&store).await {
            // Without a probe it counts as new, and gets its marker.
            (store.region, store.probe) = (region, store.settings_in(&[]));
            valid::store(&store)?;
            store.probe = self.stores.probe(&store, None, self.named().await?, self.rng.next_u64()).await;
        }
        if let Some(refusal) = unusable(&store, &store.probe) {
            return Err(refusal.into());
        }
        store = Box::pin(self.finish_coding(&store)).await?;
        Box::pin(self.settle_sts(&mut store, keys, is_restored)).await?;
        self.commit(ClusterCommand::AddStore(store)).await?;
        self.store_reply(id)
    }

    /// Changes the server-side encryption of later uploads, if the bucket takes them.
    async fn set_sse(&self, name: &str, sse: &StoreSse) -> HaltResult<()> {
        let old = self.view(|s| named(s, name))?;
        if old.sse() == *sse {
            return Ok(());
        }
        let (new, sts) = (old.with_sse(sse), self.view(|s| s.sts(old.id).cloned()));
        let probe = self.stores.probe_alone(&new, sts.as_ref(), self.named().await?, self.rng.next_u64()).await;
        if let Some(refusal) = unusable(&new, &probe) {
            return Err(refusal.into());
        }
        self.commit(ClusterCommand::SetSse((old.id, sse.to_string()))).await?;
        self.commit(ClusterCommand::SetProbe((old.id, probe))).await.map(drop)
    }

    /// Refuses a new address of a store or an STS at which file data and credentials could be read on the network.
    fn check_https(&self, endpoint: &str) -> HaltResult<()> {
        if self.settings.insecure_stores || !is_open_way(endpoint) {
            return Ok(());
        }
        let remedy = "Use https://, or set insecure_stores on the masters if this network is safe \
                      (FUSEFS_INSECURE_STORES=true; in the chart, tls.insecureStores)";
        let place = valid::clip(endpoint);
        halt(FsError::Invalid, format!("at {place}, file data and keys would travel in plain text. {remedy}"))
    }

    /// Commits the STS of a new store before the store itself, which is then never without it. If it has
    /// definitely no STS of its own, as MinIO has one, its mounts get signed URLs. They get its keys only on request.
    ///
    /// A restore goes on with an STS that fails. Its mounts wait, and `status` reports the failed check.
    async fn settle_sts(&self, store: &mut StoreRecord, asked: Option<MountKeys>, is_restored: bool) -> HaltResult<()> {
        let (sts, is_asked) = match asked {
            Some(MountKeys::Sts(sts)) => (sts, true),
            _ if store.kind != StoreKind::S3 => return Ok(()),
            None if store.is_aws() => return self.settle_signing(store, is_restored).await, // its STS needs a role
            None => (StoreSts::default(), false),
            Some(MountKeys::Whole) => {
                self.raise_if_new().await;
                let is_known = self.view(ClusterState::level) >= level::SIGNED_URLS;
                store.probe = with_signing(store.probe.clone(), is_known.then_some(MountAccess::Keys));
                return Ok(());
            }
        };
        let own = self.stores.credentials(store).await?;
        let (name, tried) = (&store.name, check_part_keys(store, &own, &sts, self.rng.next_u64()).await);
        match &tried {
            Err(why) if !is_asked && !why.is_transient() => {
                tracing::info!(store = name, %why, "the store has no STS");
                return self.settle_signing(store, is_restored).await;
            }
            Err(why) if !is_restored => {
                let remedy = if is_asked { "" } else { ". Try again; with --whole, each mount gets the store's keys" };
                let text = format!("store {name} is not added, as it gives no keys for single volumes: {why}{remedy}");
                return halt(FsError::Invalid, text);
            }
            _ => {}
        }
        self.commit(ClusterCommand::SetSts((store.id, Some(sts)))).await?;
        store.probe.push(sts_check(tried));
        Ok(())
    }

    /// Gives the mounts of a new store signed URLs. If they would not confine a mount, only a restore goes on.
    async fn settle_signing(&self, store: &mut StoreRecord, is_restored: bool) -> HaltResult<()> {
        match self.try_signing(store).await {
            Some(Ok(access)) => store.probe = with_signing(store.probe.clone(), Some(access)),
            Some(Err(why)) if !is_restored => {
                let name = &store.name;
                let remedy = "Give --role for an STS; with --whole, each mount gets the store's keys";
                let text =
                    format!("store {name} is not added, as signed URLs cannot confine its mounts: {why}. {remedy}");
                return halt(FsError::Invalid, text);
            }
            Some(Err(_)) | None => {}
        }
        Ok(())
    }

    /// Says where mounts of a store get keys that open only their volume; None = they get the store's own. An STS that
    /// gives none now is refused, unless it is the default and signed URLs work.
    pub(super) async fn set_store_sts(&self, name: &str, sts: Option<&StoreSts>) -> HaltResult<MasterReply> {
        self.barrier().await?;
        let store = self.view(|s| named(s, name))?;
        let (mut probe, mut signing) = (store.probe.clone(), None);
        probe.retain(|check| check.name != VOLUME_KEYS_CHECK);
        if let Some(sts) = sts {
            check_sts_applies(&store, sts)?;
            // A restored store may be in plain text already, and a repeated `store add` names its STS again.
            if !is_open_way(&store.endpoint) && self.view(|s| s.sts(store.id) != Some(sts)) {
                self.check_https(&sts.endpoint)?;
            }
            let check = self.stores.check_sts(&store, sts, self.rng.next_u64()).await;
            if check.ok {
                probe.push(check);
            } else {
                let tried = if *sts == StoreSts::default() { self.try_signing(&store).await } else { None };
                signing = tried.clone().and_then(Result::ok);
                if signing.is_none() {
                    let urls = tried.and_then(Result::err).map(|why| format!(". Nor do signed URLs work: {why}"));
                    let why = check.detail + &urls.unwrap_or_default();
                    return halt(FsError::Invalid, format!("store {name} gives no keys for single volumes: {why}"));
                }
            }
        }
        // In this order, so that no mount gets the store's keys in between.
        if let Some(access) = signing {
            self.commit(ClusterCommand::SetSigning((store.id, access))).await?;
        }
        let is_signed = signing.is_some();
        self.commit(ClusterCommand::SetSts((store.id, sts.filter(|_| !is_signed).cloned()))).await?;
        if !is_signed && store.kind == StoreKind::S3 {
            self.stop_signing(store.id).await?;
        }
        self.commit(ClusterCommand::SetProbe((store.id, probe))).await?;
        self.store_reply(store.id)
    }

    /// Corrects where a store is reached. No object moves.
    pub(super) async fn set_store_address(&self, asked: &StoreRecord) -> HaltResult<MasterReply> {
        let one = self.adding.lock().await;
        self.barrier().await?;
        let old = self.view(|s| named(s, &asked.name))?;
        let mut new = StoreRecord { endpoint: asked.endpoint.clone(), path_style: asked.path_style, ..old.clone() };
        valid::store(&new)?;
        // A process with the old path would create that directory again, and write to it.
        if old.kind != StoreKind::S3 {
            return halt(FsError::Invalid, format!("store {} is no bucket; leave a link at its old path", old.name));
        }
        if (asked.kind, &asked.bucket, &asked.prefix) != (old.kind, &old.bucket, &old.prefix) {
            let text = format!("store {} is {}; only its address can change", old.name, store_place(&old));
            return halt(FsError::Invalid, text);
        }
        if let Some(name) = self.view(|s| s.store_at(&new).map(|other| other.name.clone())) {
            return halt(FsError::Exists, format!("{} is the store {name}", store_place(&new)));
        }
        if !is_open_way(&old.endpoint) {
            self.check_https(&new.endpoint)?;
        }
        let (cluster, credentials) = (self.named().await?, self.stores.credentials(&old).await?);
        if let Err(why) = check_address(&old, &new, &credentials, cluster, self.rng.next_u64()).await {
            return halt(FsError::Invalid, format!("{} is not the store {}: {why}", store_place(&new), old.name));
        }
        let sts = self.view(|s| s.sts(old.id).cloned());
        new.probe = self.stores.probe_alone(&new, sts.as_ref(), cluster, self.rng.next_u64()).await;
        if let Some(refusal) = unusable(&new, &new.probe) {
            return Err(refusal.into());
        }
        self.commit(ClusterCommand::SetStoreAddress(new)).await?;
        drop(one);
        let behind = self.await_followers(old.id).await?;
        let mut reply = self.store_reply(old.id)?;
        if let MasterReply::Store(store) = &mut reply {
            store.probe.extend(behind);
        }
        Ok(reply)
    }

    pub(super) fn store_reply(&self, id: StoreId) -> HaltResult<MasterReply> {
        match self.view(|s| s.store(id).map(StoreRecord::without_keyring)) {
            Some(store) => Ok(MasterReply::Store(store)),
            None => halt(FsError::NotFound, format!("no store number {id}")),
        }
    }

    pub(super) async fn list_stores(&self) -> HaltResult<MasterReply> {
        self.barrier().await?;
        Ok(self.view(|s| {
            let default = s.default_store().map_or(StoreId(0), |store| store.id);
            MasterReply::Stores(s.stores().map(StoreRecord::without_keyring).collect(), default)
        }))
    }

    pub(super) async fn probe_store(&self, name: &str) -> HaltResult<MasterReply> {
        self.barrier().await?;
        let store = self.view(|s| find_store(s, name))?;
        let sts = self.view(|s| s.sts(store.id).cloned());
        let cluster = self.named().await?;
        let run = || {
            let own = Box::pin(self.stores.probe(&store, sts.as_ref(), cluster, self.rng.next_u64()));
            futures::future::join(own, probe_others(self, &store))
        };
        let (mut probe, mut others) = run().await;
        if marker::is_missing(&probe) && Box::pin(self.stores.replace_marker(&store, cluster)).await {
            (probe, others) = run().await;
            if self.view(|s| marker::is_used(s, store.id)) {
                marker::report_replaced(&mut probe);
            }
        }
        probe.extend(others);
        if marker::is_there(&probe) {
            let failure = Box::pin(self.tend_keyring(store.id)).await.err();
            probe.extend(failure.map(|why| crate::stores::probes::result("coding", Err(why.into_text()))));
        }
        if marker::is_there(&probe) {
            let mut memory = self.memory.lock();
            self.view(|s| memory.markers_to_rewrite.extend(s.markers().iter().filter(|(id, _)| *id == store.id)));
            let backup = &mut memory.backup;
            backup.unmarked.remove(&store.id);
            backup.doubted.insert(store.id);
            self.view(|s| backup.data_checks.extend(s.volumes().filter(|v| v.store == store.id).map(|v| v.id)));
        }
        self.commit(ClusterCommand::SetProbe((store.id, probe))).await?;
        self.store_reply(store.id)
    }

    /// Forgets a store. Bucket and marker stay as they are.
    pub(super) async fn remove_store(&self, name: &str, force: bool, ask: &Ask) -> HaltResult<MasterReply> {
        let _one = self.adding.lock().await; // no volume is being made on it
        self.barrier().await?;
        match self.view(|s| named(s, name)) {
            Ok(store) => {
                if !force && let Some(failed) = self.stores.master_keys.check(&store).filter(|check| !check.ok) {
                    let why = "its backups and copies could not be opened again; --force gives them up";
                    return halt(FsError::InUse, format!("store {name}: {}. If it is removed, {why}", failed.detail));
                }
                if let Some(why) = Box::pin(self.leave_keyring(&store)).await.err().filter(|_| !force) {
                    let risk = "If it is removed, its backups may not open again; --force accepts that";
                    return halt(FsError::InUse, format!("{}. {risk}", why.into_text()));
                }
                self.commit(ClusterCommand::RemoveStore(RemoveStore { store: store.id, force })).await?;
                Ok(MasterReply::Ok)
            }
            // An earlier attempt of this call may have been executed although its reply was lost.
            Err(_) if ask.repeated => Ok(MasterReply::Ok),
            Err(r) => Err(r.into()),
        }
    }

    pub(super) async fn set_default_store(&self, name: &str) -> HaltResult<MasterReply> {
        self.barrier().await?;
        let store = self.view(|s| named(s, name))?;
        self.commit(ClusterCommand::SetDefaultStore(store.id)).await?;
        self.store_reply(store.id)
    }

    /// The session that asks for credentials; None = a server or an admin does.
    pub(super) fn living_client(&self, envelope: &Envelope) -> HaltResult<Option<SessionId>> {
        let lives = |x: &Session| x.ending.is_none() && envelope.token >= x.token;
        let client = match self.authenticate(envelope) {
            // Its role was checked when the call was let in.
            Ok(MasterCaller::Known(Principal::Cluster) | MasterCaller::Access(_)) => None,
            Ok(MasterCaller::Known(Principal::Session(session, _)))
                if self.view(|s| s.session(session).is_some_and(lives)) =>
            {
                Some(session)
            }
            Ok(MasterCaller::Known(Principal::Session(..))) => return halt(FsError::Stale, ENDED),
            // It was let in with a cluster token that has been locked out since.
            Ok(MasterCaller::Mount(_)) | Err(_) => {
                let text = "the cluster token has changed; ask again with the present secret";
                return halt(FsError::Unauthenticated, text);
            }
        };
        Ok(client)
    }

    /// For metanodes, and for clients whose keys expire or are refused. One whose session has ended gets none.
    pub(super) async fn store_access(&self, envelope: &Envelope, volume: VolumeId) -> HaltResult<MasterReply> {
        self.barrier().await?;
        let client = self.living_client(envelope)?;
        self.note_store_access(envelope);
        // A pack that is made after the objects of a deleted volume were listed would stay in the store.
        let store =
            self.view(|s| s.store_of(volume, s.volume(volume).filter(|v| v.state != VolumeState::Deleting)?.store));
        let Some(store) = store else { return halt(FsError::NotFound, format!("no volume number {volume}")) };
        let credentials = match client {
            Some(session) => self.client_keys(envelope, session, &store).await?,
            None => self.stores.credentials(&store).await?, // metanodes serve all volumes
        };
        Ok(MasterReply::StoreAccess(store.without_keyring(), credentials))
    }
}

fn check_sts_applies(store: &StoreRecord, sts: &StoreSts) -> HaltResult<()> {
    valid::sts(sts)?;
    if store.kind != StoreKind::S3 {
        return halt(FsError::Invalid, format!("store {} has no keys: only S3 stores do", store.name));
    }
    Ok(())
}

/// The store of that name.
pub(super) fn named(s: &ClusterState, name: &str) -> Result<StoreRecord, Reject> {
    let message = || format!("no store named {}; `fusefs store list` shows them all", valid::clip(name));
    s.store_by_name(name).cloned().ok_or_else(|| Reject { error: FsError::NotFound, message: message() })
}

/// The store of that name; for an empty name the only one, or the default.
pub(super) fn find_store(s: &ClusterState, name: &str) -> Result<StoreRecord, Reject> {
    if !name.is_empty() {
        return named(s, name);
    }
    let mut stores = s.stores();
    match (stores.next(), stores.next(), s.default_store()) {
        (None, ..) => Err(Reject {
            error: FsError::NotFound,
            message: "there is no object store yet; add one with `fusefs store add`".into(),
        }),
        (Some(only), None, _) => Ok(only.clone()),
        (_, _, Some(default)) => Ok(default.clone()),
        (Some(_), Some(_), None) => Err(Reject {
            error: FsError::Invalid,
            message: "there are several object stores; say which one (`fusefs store list` shows them), or choose one \
                      for all with `fusefs store set-default`"
                .into(),
        }),
    }
}
