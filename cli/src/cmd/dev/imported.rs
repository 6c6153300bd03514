//! `--import` of `fusefs dev`. The source is named like the volume.

use crate::{
    args::DevArgs,
    cluster::ClusterClient,
    cmd::{
        externals, import,
        store::{at_configured_endpoint, parse_new_url},
    },
};
use anyhow::{Error, Result, ensure};
use fusefs_data_path::object::standard_credentials;
use fusefs_import::{ImportError, ImportRequest};
use fusefs_types::{
    Failure, StoreFault,
    cluster::{IMPORTED_LABEL, MasterCall, SourceCall, SourceRecord, SourceStatus, StoreRecord, VolumeRecord},
};
use futures::TryFutureExt;

/// Refuses a store around the source, before its probe writes there.
pub(super) fn check(a: &DevArgs) -> Result<()> {
    if let (Some(store), Some(source)) = (&a.s3, &a.import) {
        let source = at_configured_endpoint(source).unwrap_or_else(|_| source.clone()); // `ensure` reports that error
        let is_apart = fusefs_master::path_below_alias(&parse_new_url(store)?, &parse_new_url(&source)?).is_none();
        ensure!(is_apart, "--import lies in the store of --s3, which is written to; give that a prefix of its own");
    }
    Ok(())
}

/// Adds the source with the user's credentials. If there are none, or the server refuses them because they are for
/// another one, the bucket may still be public.
async fn add(cluster: &ClusterClient, source: SourceRecord) -> Result<()> {
    let add = |is_anonymous| {
        let call = MasterCall::Sources(SourceCall::Add(SourceRecord { is_anonymous, ..source.clone() }));
        cluster.ask(call, fusefs_admin::PATIENCE).map_err(Failure::from)
    };
    if !matches!(standard_credentials().await, Ok(Some(_))) {
        eprintln!("there are no AWS credentials, so the bucket is read as a public one");
        return add(true).await.map(drop).map_err(Error::msg);
    }
    let Err(refusal) = add(false).await else { return Ok(()) };
    if refusal.store_fault() != Some(StoreFault::Denied) || add(true).await.is_err() {
        return Err(Error::msg(refusal));
    }
    eprintln!("the server refuses the AWS credentials, so the bucket is read as a public one");
    Ok(())
}

/// Imports the bucket, unless an earlier run has completed that: files that were deleted since must not come back.
pub(super) async fn ensure(url: &str, a: &DevArgs, cluster: &ClusterClient, volume: &VolumeRecord) -> Result<()> {
    let (name, call) = (&volume.name, |call| cluster.call(MasterCall::Sources(call)));
    let known = match cluster.importer().find(name).await {
        Err(ImportError::Refused(_)) => None,
        found => Some(found?),
    };
    // Files that were imported from AWS stay there.
    let is_at_aws = |known: &SourceStatus| known.record.place.endpoint.is_empty() && !known.families.is_empty();
    let url = if known.as_ref().is_some_and(is_at_aws) { url.to_owned() } else { at_configured_endpoint(url)? };
    let place = StoreRecord { name: name.clone(), region: a.s3_region.clone(), ..parse_new_url(&url)? };
    let source = SourceRecord { place, sts: None, is_anonymous: false };
    if let Some(other) = known.as_ref().filter(|known| !known.record.is_like(&source)) {
        ensure!(other.families.is_empty(), "volume {name} has imported another bucket; choose another --volume");
        call(SourceCall::Remove(name.clone(), Vec::new())).await?;
    }
    let is_complete = volume.labels.iter().any(|(key, _)| key == IMPORTED_LABEL);
    if !is_complete || known.is_some_and(|known| known.record.place.endpoint != source.place.endpoint) {
        add(cluster, source).await?;
    }
    if !is_complete {
        let request = ImportRequest { is_once: true, ..ImportRequest::parse(name, name).map_err(anyhow::Error::msg)? };
        eprintln!("{}", import::line(&import::follow(cluster, &request).await?));
        externals::warn_of(cluster, name).await;
    }
    eprintln!("to refresh the imported files: fusefs import {name} {name}");
    Ok(())
}
