//! Sources of imported files (`docs/design/import.md`).

use super::signing::{has_cluster_token, withhold};
use crate::core::{HaltResult, Leading, halt, key_survey::KeySurvey, refuse};
use fusefs_cluster_state::{ClusterCommand, ClusterState, command::sources::SourceCommand, store_place, valid};
use fusefs_data_path::{
    ExternalError,
    object::{
        source::ListCursor,
        source_keys,
        sources::{self, SourceAccess},
    },
};
use fusefs_types::{
    Failure, FsError, StoreFault, StoreId, VolumeId,
    cluster::MasterRefusal,
    cluster::{CheckDepth, IMPORTER, MasterReply, SourceCall, SourceRecord, StoreCredentials, StoreRecord, StoreSts},
    ops::Envelope,
};
use std::time::Duration;

/// How long a new source may take for its listing.
const PROBE_MAX: Duration = Duration::from_secs(20);

async fn probe(access: &SourceAccess) -> Result<(), Failure> {
    let listed = async { sources::open(access)?.list("", &ListCursor::Objects(None)).await.map(drop) };
    let listed = tokio::time::timeout(PROBE_MAX, listed).await.map_err(|_| "it does not respond")?;
    listed.map_err(|error| match error {
        ExternalError::Source(error) => error.of(access.0.id),
        other => other.to_string().into(),
    })
}

impl Leading<'_> {
    pub(super) async fn source_call(&self, call: &SourceCall) -> HaltResult<MasterReply> {
        self.barrier().await?;
        let command = match call.clone() {
            SourceCall::List => return Ok(MasterReply::Sources(self.view(ClusterState::source_list))),
            SourceCall::Access(name) => return self.access_to(self.view(|s| s.source(&name).cloned())?).await,
            SourceCall::Add(source) => SourceCommand::Add(self.probed(source).await?),
            SourceCall::Remove(name, free) => SourceCommand::Remove((name, free)),
            SourceCall::Link(name, volume) => SourceCommand::Link((name, volume)),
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
        self.view(|s| s.check_source(&source))?;
        let keys = self.stores.source_credentials(&source).await.map_err(|r| refuse(FsError::Invalid, r.message))?;
        if !source.is_anonymous {
            self.check_on_all_masters(&source.place).await?;
        }
        let mut access = (source.place.clone(), keys);
        let mut listed = probe(&access).await;
        if listed.as_ref().is_err_and(|why| why.store_fault() == Some(StoreFault::WrongRegion))
            && let Some(region) = sources::other_region(&access).await
        {
            access.0.region = region;
            listed = probe(&access).await;
        }
        if let Err(why) = listed {
            let text = format!("{} cannot be listed: {why}", store_place(&source.place));
            return Err(MasterRefusal { cause: why.cause, ..refuse(FsError::Invalid, text) }.into());
        }
        if source.sts.is_none() && !source.is_anonymous {
            source.sts = Box::pin(self.find_sts(&access)).await?;
        }
        Ok(SourceRecord { place: access.0, ..source })
    }

    /// An STS that gives read-only keys for a source: that of a store with the same keys, or else the bucket's own.
    /// Without one, mounts get the source's keys, which must not undo the per-volume credentials of such a store.
    async fn find_sts(&self, (place, own): &SourceAccess) -> HaltResult<Option<StoreSts>> {
        let shared = self.confined_store_with(place, own).await;
        let own_sts = (!place.is_aws()).then(StoreSts::default); // AWS needs a role
        let Some(sts) = shared.as_ref().map(|(_, sts)| sts.clone()).or(own_sts) else { return Ok(None) };
        let listed = match source_keys(place, own, &sts).await {
            Ok(keys) => probe(&(place.clone(), keys)).await,
            Err(error) => Err(error.of(place.id)),
        };
        let Err(why) = listed else { return Ok(Some(sts)) };
        // A repeated call succeeds, and takes no STS away.
        let known = self.view(|s| s.source(&place.name).ok().cloned());
        match (known.filter(|known| known.place == *place), shared) {
            (Some(known), _) => Ok(known.sts),
            (None, None) => Ok(None),
            (None, Some((store, _))) => {
                let risk = format!("mounts would get the keys of the whole store {store} for source {}", place.name);
                let remedy = "Give the source a --credential or a --role of its own";
                halt(FsError::Invalid, format!("{risk}, as the store's STS gives none for it: {why}. {remedy}"))
            }
        }
    }

    /// The name and the STS of a store that has per-volume credentials, and the same keys as a source.
    async fn confined_store_with(&self, place: &StoreRecord, own: &StoreCredentials) -> Option<(String, StoreSts)> {
        let confined =
            |s: &ClusterState| Vec::from_iter(s.stores().filter_map(|x| Some((x.clone(), s.sts(x.id)?.clone()))));
        for (store, sts) in self.view(confined) {
            let is_same = |keys: StoreCredentials| keys.access_key == own.access_key;
            if store.credential == place.credential || self.stores.bucket_credentials(&store).await.is_ok_and(is_same) {
                return Some((store.name, sts));
            }
        }
        None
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
        let client = self.living_client(envelope)?;
        let Some(source) = self.view(|s| s.branch_of(volume)?.0.sources.get(name).cloned()) else {
            return halt(FsError::NotFound, format!("the volume has no source named {}", valid::clip(name)));
        };
        // Its keys may be those of any store.
        let is_signed =
            source.sts.is_none() && !source.is_anonymous && self.view(|s| s.stores().any(StoreRecord::signs_urls));
        match (self.access_to(source).await?, client) {
            (MasterReply::StoreAccess(place, keys), Some(session)) if is_signed => {
                let keys = withhold(keys, envelope, self.view(|s| has_cluster_token(s, session)))?;
                Ok(MasterReply::StoreAccess(place, keys))
            }
            (reply, _) => Ok(reply),
        }
    }
}
