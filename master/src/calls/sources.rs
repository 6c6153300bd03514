//! Sources of imported files (`docs/design/import.md`).

use crate::{
    core::{HaltResult, Leading, halt, refuse},
    key_survey::KeySurvey,
};
use fusefs_cluster_state::{ClusterCommand, ClusterState, command::sources::SourceCommand, level, store_place, valid};
use fusefs_data_path::{
    ExternalError,
    object::{
        WRONG_REGION,
        source::ListCursor,
        sources::{self, SourceAccess},
    },
};
use fusefs_types::{
    FsError, SessionId, StoreId, VolumeId,
    cluster::{CheckDepth, IMPORTER, MasterReply, SourceCall, SourceRecord, StoreRecord},
    external::IMPORT_LEVEL,
    ops::Envelope,
};
use std::time::Duration;

/// How long a new source may take for its listing.
const PROBE_MAX: Duration = Duration::from_secs(20);

async fn probe(access: &SourceAccess) -> Result<(), String> {
    let listed = async { sources::open(access)?.list("", &ListCursor::Objects(None)).await.map(drop) };
    let listed = tokio::time::timeout(PROBE_MAX, listed).await.map_err(|_| "it does not respond")?;
    listed.map_err(|error: ExternalError| error.to_string())
}

impl Leading<'_> {
    pub(super) async fn source_call(&self, call: &SourceCall) -> HaltResult<MasterReply> {
        self.barrier().await?;
        let command = match call.clone() {
            SourceCall::List => return Ok(MasterReply::Sources(self.view(ClusterState::source_list))),
            SourceCall::Access(name) => return self.access_to(self.view(|s| s.source(&name).cloned())?).await,
            SourceCall::Add(source) => SourceCommand::Add(self.probed(source).await?),
            SourceCall::Remove(name, free) => SourceCommand::Remove((name, free)),
            SourceCall::Link(name, volume) => {
                self.check_readers(volume)?;
                SourceCommand::Link((name, volume))
            }
            SourceCall::Finish(name, volume) => SourceCommand::Finish((name, volume)),
        };
        {
            let _one = self.adding.lock().await; // no store is being added around the source
            self.commit(ClusterCommand::Source(command)).await?;
        }
        if let SourceCall::Finish(_, volume) = call {
            // A second importer would bring back files that the volume's users delete.
            let importers = |s: &ClusterState| {
                Vec::from_iter(s.sessions().filter(|x| x.volume == *volume && x.client == IMPORTER).map(|x| x.id))
            };
            for session in self.view(importers) {
                self.end(session, None, 0).await?;
            }
        }
        Ok(MasterReply::Ok)
    }

    /// The source with the region in which it can be listed.
    async fn probed(&self, mut source: SourceRecord) -> HaltResult<SourceRecord> {
        (source.place.id, source.place.probe) = (StoreId(0), Vec::new());
        self.raise_if_new().await;
        self.check_level(level::SOURCES)?;
        self.view(|s| s.check_source(&source))?;
        let keys = self.stores.source_credentials(&source).await.map_err(|r| refuse(FsError::Invalid, r.message))?;
        if !source.is_anonymous {
            self.check_on_all_masters(&source.place).await?;
        }
        let mut access = (source.place.clone(), keys);
        let mut listed = probe(&access).await;
        if listed.as_ref().is_err_and(|why| why.contains(WRONG_REGION))
            && let Some(region) = sources::other_region(&access).await
        {
            access.0.region = region;
            listed = probe(&access).await;
        }
        match listed {
            Ok(()) => Ok(SourceRecord { place: access.0, ..source }),
            Err(why) => halt(FsError::Invalid, format!("{} cannot be listed: {why}", store_place(&source.place))),
        }
    }

    /// Any master may lead next. Keys from the environment may be each machine's own.
    async fn check_on_all_masters(&self, place: &StoreRecord) -> HaltResult<()> {
        let survey = Box::pin(KeySurvey::take(self, place, CheckDepth::Load, CheckDepth::Load)).await;
        match survey.failure() {
            Some(why) => halt(FsError::Invalid, why),
            None if place.credential.is_empty() || survey.is_uniform() => Ok(()),
            None => halt(FsError::Invalid, format!("the credential {} differs between the masters", place.credential)),
        }
    }

    async fn access_to(&self, source: SourceRecord) -> HaltResult<MasterReply> {
        let keys = self.stores.source_credentials(&source).await.map_err(|r| refuse(FsError::WouldBlock, r.message))?;
        Ok(MasterReply::StoreAccess(source.place, keys))
    }

    /// Leaders that copy ask in the same way, so a forged extent gives a mount nothing that it could not read anyway.
    pub(super) async fn source_access(
        &self,
        envelope: &Envelope,
        volume: VolumeId,
        name: &str,
    ) -> HaltResult<MasterReply> {
        self.barrier().await?;
        self.living_client(envelope)?;
        match self.view(|s| s.branch_of(volume)?.0.sources.get(name).cloned()) {
            Some(source) => self.access_to(source).await,
            None => halt(FsError::NotFound, format!("the volume has no source named {}", valid::clip(name))),
        }
    }

    pub(super) fn note_level(&self, envelope: &Envelope, session: SessionId) {
        let mut memory = self.memory.lock();
        memory.builds.sessions.insert(session, envelope.build);
        let levels = &mut memory.client_levels;
        if levels.insert(session, envelope.feature_level).is_none() && levels.len().is_power_of_two() {
            self.view(|s| levels.retain(|id, _| s.session(*id).is_some()));
        }
    }

    /// Refuses a client that would fail at each imported file.
    pub(super) fn check_reads_imports(&self, envelope: &Envelope, volume: &str) -> HaltResult<()> {
        let has_sources = |s: &ClusterState| Some(!s.branch_of(s.live_volume(volume)?.id)?.0.sources.is_empty());
        if envelope.feature_level < IMPORT_LEVEL && self.view(has_sources) == Some(true) {
            return halt(FsError::UpgradeNeeded, format!("volume {volume} has imported files; upgrade this client"));
        }
        Ok(())
    }

    /// Refuses an import while a mount of the family, or a partition of the volume, cannot take it.
    fn check_readers(&self, volume: VolumeId) -> HaltResult<()> {
        let memory = self.memory.lock();
        self.view(|s| {
            let family = |volume| s.branch_of(volume).map(|(family, _)| family.id).ok_or(volume);
            let open = || s.sessions().filter(|x| x.ending.is_none() && family(x.volume) == family(volume));
            let earlier = open().filter(|x| memory.client_levels.get(&x.id).is_some_and(|level| *level < IMPORT_LEVEL));
            let names: Vec<String> = earlier.take(10).map(|x| valid::clip(&x.client)).collect();
            if !names.is_empty() {
                return halt(FsError::UpgradeNeeded, format!("upgrade these mounts first: {}", names.join("; ")));
            }
            let is_first = s.branch_of(volume).is_none_or(|(family, _)| family.sources.is_empty());
            if let Some(x) =
                open().find(|x| is_first && x.client != IMPORTER && !memory.client_levels.contains_key(&x.id))
            {
                let why =
                    format!("mount {} does not respond, and may be too old for an import", valid::clip(&x.client));
                return halt(FsError::Unavailable, why);
            }
            let mut partitions = s.volume(volume).into_iter().flat_map(|v| &v.partitions);
            match partitions.find(|p| memory.leaders.get(p).is_none_or(|leader| leader.level < IMPORT_LEVEL)) {
                Some(p) => halt(
                    FsError::Unavailable,
                    format!("partition {p} has no leader, or its metanodes have not run this version for long enough"),
                ),
                None => Ok(()),
            }
        })
    }
}
