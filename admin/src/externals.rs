//! What several commands find out and say about data that only a source has.

use crate::{AdminClient, Observer};
use anyhow::{Context, Result, bail};
use fusefs_cluster_state::path_below_alias;
use fusefs_data_path::{ExternalError, Sources, object::StoreError};
use fusefs_import::ImportResult;
use fusefs_types::{
    cluster::{MasterCall, SourceCall, SourceRecord, SourceStatus, StoreRecord},
    external::ExternalObject,
    units,
};
use futures::{StreamExt, stream};

/// Objects that are asked for at a time.
const AT_ONCE: usize = 32;

/// Reports how much of something is not in its store.
pub fn warn(observer: &dyn Observer, what: &str, bytes: u64) {
    if bytes > 0 {
        observer.notice(&format!(
            "{what} depends on its source for {}, which no snapshot, backup or encryption covers",
            units::about(bytes)
        ));
    }
}

/// The external bytes of a volume, as its partitions count them now.
pub async fn bytes_of(cluster: &AdminClient, volume: &str) -> Result<u64> {
    let map = cluster.map(cluster.volume(volume).await?.id).await?;
    let all = cluster.partition_usage(&map).await.into_iter().map(|usage| Some(usage?.external_bytes));
    all.sum::<Option<u64>>().with_context(|| format!("a partition of {volume} does not respond"))
}

/// The cluster's sources.
pub async fn sources(cluster: &AdminClient) -> ImportResult<Vec<SourceStatus>> {
    cluster.importer().list().await
}

/// [`warn`] for a volume, after a command that has succeeded in any case. Returns whether it has warned.
pub async fn warn_of(cluster: &AdminClient, volume: &str) -> bool {
    if !sources(cluster).await.is_ok_and(|all| !all.is_empty()) {
        return false;
    }
    let bytes = bytes_of(cluster, volume).await;
    match &bytes {
        Ok(bytes) => warn(&*cluster.env.observer, &format!("volume {volume}"), *bytes),
        Err(error) => cluster.env.notice(&format!("volume {volume} may depend on a source: {error:#}")),
    }
    !matches!(bytes, Ok(0))
}

/// Names the sources for which the masters have no credentials.
pub async fn warn_of_access(cluster: &AdminClient) {
    for name in cluster.importer().list().await.into_iter().flatten().map(|source| source.record.place.name) {
        if let Err(error) = cluster.call(MasterCall::Sources(SourceCall::Access(name.clone()))).await {
            cluster.env.notice(&format!(
                "warning: reads from source {name} will wait: {error:#}; see: fusefs source add --help"
            ));
        }
    }
}

/// Refuses to write to a place in a source, under any name of its server.
pub fn ensure_outside(sources: impl Iterator<Item = SourceRecord>, place: &StoreRecord) -> Result<()> {
    match sources.map(|source| source.place).find(|source| path_below_alias(source, place).is_some()) {
        Some(source) => {
            bail!("by its bucket and prefix, the destination lies in source {}, which is never written to", source.name)
        }
        None => Ok(()),
    }
}

/// Reads one byte of each object, and returns the lost and the denied ones. A source that does not respond is an error.
pub async fn unreadable(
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
