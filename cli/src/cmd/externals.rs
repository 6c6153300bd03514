//! What several commands find out and say about data that only a source has.

use crate::{cluster::ClusterClient, show};
use anyhow::{Context, Result, bail};
use fusefs_data_path::{ExternalError, Sources, object::StoreError};
use fusefs_import::{ImportError, ImportResult};
use fusefs_types::{
    FsError,
    cluster::{MasterCall, MasterReply, SourceCall, SourceRecord, SourceStatus, StoreRecord},
    external::ExternalObject,
};
use futures::{StreamExt, stream};

/// Objects that are asked for at a time.
const AT_ONCE: usize = 32;

/// Says on standard error how much of something is not in its store.
pub(super) fn warn(what: &str, bytes: u64) {
    if bytes > 0 {
        eprintln!(
            "{what} depends on its source for {}, which no snapshot, backup or encryption covers",
            show::bytes(bytes)
        );
    }
}

/// The external bytes of a volume, as its partitions count them now.
pub(super) async fn bytes_of(cluster: &ClusterClient, volume: &str) -> Result<u64> {
    let MasterReply::Volume(v) = cluster.call(MasterCall::GetVolume(volume.to_owned())).await? else {
        bail!("unexpected answer")
    };
    let MasterReply::Map(map) = cluster.call(MasterCall::GetMap(v.id)).await? else { bail!("unexpected answer") };
    let all = cluster.partition_usage(&map).await.into_iter().map(|usage| Some(usage?.external_bytes));
    all.sum::<Option<u64>>().with_context(|| format!("a partition of {volume} does not respond"))
}

/// The cluster's sources.
pub(super) async fn sources(cluster: &ClusterClient) -> ImportResult<Vec<SourceStatus>> {
    none_if_unknown(cluster.importer().list().await)
}

/// Masters of earlier versions have no sources, and refuse the question. No other failure says that there are none.
fn none_if_unknown(listed: ImportResult<Vec<SourceStatus>>) -> ImportResult<Vec<SourceStatus>> {
    match listed {
        Err(ImportError::Masters(refusal)) if refusal.error == FsError::UpgradeNeeded => Ok(Vec::new()),
        listed => listed,
    }
}

/// [`warn`] for a volume, after a command that has succeeded in any case. Returns whether it has warned.
pub(super) async fn warn_of(cluster: &ClusterClient, volume: &str) -> bool {
    if !sources(cluster).await.is_ok_and(|all| !all.is_empty()) {
        return false;
    }
    let bytes = bytes_of(cluster, volume).await;
    match &bytes {
        Ok(bytes) => warn(&format!("volume {volume}"), *bytes),
        Err(error) => eprintln!("volume {volume} may depend on a source: {error:#}"),
    }
    !matches!(bytes, Ok(0))
}

/// Names the sources for which the masters have no credentials.
pub(super) async fn warn_of_access(cluster: &ClusterClient) {
    for name in cluster.importer().list().await.into_iter().flatten().map(|source| source.record.place.name) {
        if let Err(error) = cluster.call(MasterCall::Sources(SourceCall::Access(name.clone()))).await {
            eprintln!("warning: reads from source {name} will wait: {error:#}; see: fusefs source add --help");
        }
    }
}

/// Refuses to write to a place in a source, under any name of its server.
pub(super) fn ensure_outside(sources: impl Iterator<Item = SourceRecord>, place: &StoreRecord) -> Result<()> {
    match sources.map(|source| source.place).find(|source| fusefs_master::path_below_alias(source, place).is_some()) {
        Some(source) => {
            bail!("by its bucket and prefix, the destination lies in source {}, which is never written to", source.name)
        }
        None => Ok(()),
    }
}

/// Reads one byte of each object, and returns the lost and the denied ones. A source that does not respond is an error.
pub(super) async fn unreadable(
    sources: &Sources,
    objects: impl Iterator<Item = ExternalObject>,
) -> Result<Vec<(ExternalObject, ExternalError)>> {
    let probe = |object: ExternalObject| async move { (sources.read(&object, 0..1).await, object) };
    let (mut probes, mut found) = (stream::iter(objects).map(probe).buffered(AT_ONCE), Vec::new());
    while let Some((read, object)) = probes.next().await {
        match read {
            Err(error) if error.is_loss() || matches!(error, ExternalError::Source(StoreError::Denied(_))) => {
                found.push((object, error))
            }
            read => _ = read.with_context(|| format!("cannot read {object}"))?,
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::cluster::MasterRefusal;

    #[test]
    fn masters_that_do_not_respond_are_not_taken_for_a_cluster_without_sources() {
        let refused = |error| Err(ImportError::Masters(MasterRefusal { error, message: String::new(), leader: None }));
        assert!(none_if_unknown(refused(FsError::UpgradeNeeded)).unwrap().is_empty());
        assert!(none_if_unknown(refused(FsError::Unavailable)).is_err());
    }
}
