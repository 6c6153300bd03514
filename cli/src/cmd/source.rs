//! `fusefs source`: the buckets from which files are imported.

mod warnings;

use super::{backup::points_needing, store::parse_new_url};
use crate::{
    args::{NewSourceArgs, SourceArgs, SourceCommand},
    cluster::ClusterClient,
    out::plain,
    show::{self, json},
    table::Table,
};
use anyhow::{Result, ensure};
use fusefs_types::{
    backup::{BackedVolume, VolumeBackups},
    cluster::{MasterCall, SourceCall, SourceRecord, SourceStatus, StoreRecord, StoreSts},
};
use futures::TryStreamExt;
use serde_json::{Value, json as j};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Looks at restore points that are being written, and the time between two.
const LOOKS: (u32, Duration) = (120, Duration::from_millis(500));

/// Volumes and restore points, each with the bytes that only the source has.
type Dependents = [(String, u64)];

/// For scripts.
pub(super) fn value(source: &SourceRecord, dependents: Option<&Dependents>) -> Value {
    let (place, sts) = (&source.place, source.sts.as_ref());
    let mut value = j!({
        "name": place.name, "url": show::place(place), "region": place.region, "credential": place.credential,
        "anonymous": source.is_anonymous, "role": sts.map(|sts| &sts.role), "sts": sts.map(|sts| &sts.endpoint),
    });
    if let Some(all) = dependents {
        value["dependents"] = all.iter().map(|(name, bytes)| j!({"name": name, "external_bytes": bytes})).collect();
    }
    value
}

/// Executes the command.
pub async fn run(mut command: SourceCommand) -> Result<()> {
    let cluster = ClusterClient::new(command.cluster())?;
    match command {
        SourceCommand::Add(a) => add(&cluster, a).await,
        SourceCommand::Show(a) => inspect(&cluster, a, false).await,
        SourceCommand::Remove(a) => inspect(&cluster, a, true).await,
        SourceCommand::List { output, .. } => {
            let all = cluster.importer().list().await?;
            if output.json {
                return json(&all.iter().map(|source| value(&source.record, None)).collect::<Vec<_>>());
            }
            let mut table = Table::new(&["NAME", "WHERE"]);
            all.iter().for_each(|source| table.row([&source.record.place.name, &show::place(&source.record.place)]));
            table.print();
            Ok(())
        }
    }
}

async fn add(cluster: &ClusterClient, a: NewSourceArgs) -> Result<()> {
    let NewSourceArgs { region, credential, role, sts, source: SourceArgs { name, output, .. }, .. } = a;
    let place =
        StoreRecord { name: name.clone(), region, credential, path_style: !a.virtual_hosted, ..parse_new_url(&a.url)? };
    let sts = Some(StoreSts { endpoint: sts.unwrap_or_default(), role: role.unwrap_or_default() });
    let source = SourceRecord { place, sts: sts.filter(|sts| *sts != StoreSts::default()), is_anonymous: a.anonymous };
    let before = cluster.importer().find(&name).await.ok();
    cluster.call(MasterCall::Sources(SourceCall::Add(source))).await?;
    let added = cluster.importer().find(&name).await?.record;
    if let Some(before) = before.filter(|before| before.record.place.endpoint != added.place.endpoint) {
        warnings::of_move(cluster, &before).await;
    }
    let is_signed = super::store::list(cluster).await?.iter().any(|store| store.signs_urls());
    if added.sts.is_none() && !added.is_anonymous && !is_signed {
        eprintln!("mounts of volumes that import from it get these credentials; they should be read-only");
    }
    if output.json {
        return json(&value(&added, None));
    }
    println!("source {name} is {}; import it with: fusefs import {name} VOLUME", show::place(&added.place));
    Ok(())
}

async fn volumes_needing(cluster: &ClusterClient, volumes: &[VolumeBackups], name: &str) -> Result<Vec<(String, u64)>> {
    let mut all = Vec::new();
    for v in volumes.iter().filter(|v| v.state != BackedVolume::Deleted) {
        let session = cluster.importer().session(&v.name, true).await?;
        let pages =
            session.externals().map_ok(|page| page.iter().filter(|x| x.object.source == *name).map(|x| x.bytes).sum());
        let bytes = pages.try_fold(0_u64, |sum, bytes| async move { Ok(sum.saturating_add(bytes)) }).await;
        session.close().await;
        all.push((v.name.clone(), bytes?));
    }
    Ok(all)
}

/// Waits for the restore points that are being written now.
async fn await_points(cluster: &ClusterClient, name: &str) -> Result<()> {
    let (mut left, mut looks) = (cluster.importer().find(name).await?.unsaved, 0..LOOKS.0);
    while let Some(point) = left.first() {
        ensure!(
            looks.next().is_some(),
            "{point} is still being written, and may need source {name}; see: fusefs status"
        );
        sleep_until(Instant::now() + LOOKS.1).await;
        let unsaved = cluster.importer().find(name).await?.unsaved;
        left.retain(|point| unsaved.contains(point));
    }
    Ok(())
}

/// The volumes first: a point that is taken later needs no more than they do.
async fn dependents(cluster: &ClusterClient, source: &SourceStatus) -> Result<Vec<(String, u64)>> {
    let (name, mut volumes) = (&source.record.place.name, cluster.backups().await?);
    volumes.retain(|v| source.families.contains(&v.family));
    let mut all = volumes_needing(cluster, &volumes, name).await?;
    if all.iter().all(|(_, bytes)| *bytes == 0) {
        await_points(cluster, name).await?;
    }
    all.extend(points_needing(cluster, &volumes, name).await?);
    if all.iter().all(|(_, bytes)| *bytes == 0) {
        all = volumes_needing(cluster, &volumes, name).await?; // the points take long enough for a whole import
    }
    all.retain(|(_, bytes)| *bytes > 0);
    Ok(all)
}

async fn inspect(cluster: &ClusterClient, a: SourceArgs, removes: bool) -> Result<()> {
    let (name, source) = (&a.name, cluster.importer().find(&a.name).await?);
    let all = dependents(cluster, &source).await?;
    warnings::of_neighbours(cluster, &source).await?;
    if removes {
        ensure!(all.is_empty(), "volumes or restore points need source {name}; see: fusefs source show {name}");
        cluster.call(MasterCall::Sources(SourceCall::Remove(name.clone(), source.families))).await?;
    }
    if a.output.json {
        return json(&value(&source.record, Some(&all)));
    }
    println!("source {name}{}: {}", if removes { " is removed" } else { "" }, show::place(&source.record.place));
    if all.is_empty() {
        println!("no volume or restore point of this cluster needs it; backups in copies or in removed stores may");
        return Ok(());
    }
    let mut table = Table::new(&["NEEDED BY", ">BYTES"]);
    all.iter().for_each(|(name, bytes)| table.row([&plain(name), &show::bytes(*bytes)]));
    table.print();
    Ok(())
}
