//! `fusefs backup`: list and restore. `verify` has its own file.

mod verify;

#[cfg(all(test, target_os = "linux"))]
pub(super) use verify::PointVerdict;

use super::{points::expect_backups, store::parse_url, volume::ask_for};
use crate::{
    args::{BackupCommand, BackupSourceArgs, RestoreArgs},
    cluster::{ClusterClient, components},
    out::plain,
    progress::Progress,
    show::{self, json},
    table::Table,
};
use anyhow::{Context, Result, ensure};
use fusefs_data_path::object::{open_whole, standard_credentials};
use fusefs_master::catalogs::{self, StoredFamily};
use fusefs_types::{
    backup::{BackedVolume, PointStatus, RestoreOrder, VolumeBackups},
    cluster::{MasterCall, StoreCredentials, StoreKind, StoreRecord},
    problems::lasting,
};
use serde_json::{Value, json as j};
use std::{process::ExitCode, time::Duration};

/// How long the masters may work on a restore, which reads all catalogs.
const RESTORE_ATTEMPT: Duration = Duration::from_secs(120);
/// Between two questions how far a restore is.
const LOOK: Duration = Duration::from_millis(500);

/// Executes the command.
pub async fn run(command: BackupCommand) -> Result<ExitCode> {
    match command {
        BackupCommand::List(a) => list(&a).await?,
        BackupCommand::Verify(a) => return verify::run(&a).await,
        BackupCommand::Restore(a) => restore(a).await?,
    }
    Ok(ExitCode::SUCCESS)
}

/// How old a point is, by this machine's clock.
pub(super) fn age(point: &PointStatus) -> String {
    lasting(components().clock.wall_ns().saturating_sub(point.at_ns) / 1_000_000)
}

/// The store that a command line names by its URL, with credentials from the environment.
async fn named_store(a: &BackupSourceArgs, url: &str) -> Result<(StoreRecord, StoreCredentials)> {
    let record = StoreRecord { region: a.region.clone(), path_style: !a.virtual_hosted, ..parse_url(url)? };
    if record.kind != StoreKind::S3 {
        ensure!(std::path::Path::new(url).is_dir(), "{url} is not a directory");
        return Ok((record, StoreCredentials::default()));
    }
    let found = standard_credentials().await?;
    Ok((record, found.context("no credentials for the bucket; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")?))
}

async fn list(a: &BackupSourceArgs) -> Result<()> {
    let mut volumes = match &a.url {
        None => expect_backups(ClusterClient::new(&a.cluster)?.call(MasterCall::ListBackups).await?)?,
        Some(url) => {
            let (record, credentials) = named_store(a, url).await?;
            let found = catalogs::read_all(&*open_whole(&record, &credentials)?).await;
            found.with_context(|| show::place(&record))?.iter().flat_map(StoredFamily::status).collect()
        }
    };
    volumes.retain(|v| v.state == BackedVolume::Unreadable || a.volume.as_ref().is_none_or(|name| *name == v.name));
    volumes.sort_by(|a, b| a.name.cmp(&b.name));
    if a.output.json {
        return json(&volumes.iter().map(value).collect::<Vec<_>>());
    }
    let mut table = Table::new(&["POINT", ">AGE", ">USED", "KEPT AS"]);
    for (v, point) in volumes.iter().flat_map(|v| v.points.iter().map(move |point| (v, point))) {
        table.row([
            &format!("{}@{}", v.name, point.number),
            &age(point),
            &show::bytes(point.bytes),
            &kept_as(v, point),
        ]);
    }
    table.print();
    print_troubles(&volumes);
    Ok(())
}

fn kept_as(v: &VolumeBackups, point: &PointStatus) -> String {
    let snapshots = point.snapshots.iter().map(|name| format!("snapshot {name}"));
    let roles: Vec<String> = point.is_backup.then(|| "backup".to_owned()).into_iter().chain(snapshots).collect();
    let roles = if roles.is_empty() { "base of a clone".to_owned() } else { roles.join(", ") };
    if v.state == BackedVolume::Deleted { format!("{roles} (the volume is deleted)") } else { roles }
}

fn print_troubles(volumes: &[VolumeBackups]) {
    for v in volumes.iter().filter(|v| !v.trouble.is_empty()) {
        let who = if v.name.is_empty() { format!("family {}", v.family) } else { format!("volume {}", v.name) };
        eprintln!("warning: {}: {}", plain(&who), plain(&v.trouble));
    }
}

/// A volume's points as JSON.
pub(super) fn value(v: &VolumeBackups) -> Value {
    let state = match v.state {
        BackedVolume::Live => "live",
        BackedVolume::Loading => "loading",
        BackedVolume::Deleted => "deleted",
        BackedVolume::Unreadable => "unreadable",
    };
    let point = |p: &PointStatus| {
        j!({
            "point": p.number, "taken_ms": p.at_ns / 1_000_000, "bytes": p.bytes, "backup": p.is_backup,
            "snapshots": p.snapshots,
        })
    };
    j!({
        "volume": v.name, "family": v.family.to_string(), "state": state, "trouble": v.trouble,
        "held_bytes": v.held_bytes, "points": v.points.iter().map(point).collect::<Vec<_>>(),
    })
}

async fn restore(a: RestoreArgs) -> Result<()> {
    let RestoreArgs { name, region, credential, force, skip_damaged, point: points, .. } = a;
    let store = StoreRecord { name, region, credential, path_style: !a.virtual_hosted, ..parse_url(&a.url)? };
    let cluster = ClusterClient::new(&a.cluster)?;
    let order = RestoreOrder { store, dry_run: true, force, skip_damaged, points };
    let found = expect_backups(cluster.call_within(MasterCall::Restore(order.clone()), RESTORE_ATTEMPT).await?)?;
    eprint!("{}", plan(&found, &order.points));
    print_troubles(&found);
    if !a.yes {
        ask_for(&order.store.name, "Take the store over? The cluster that has used it can no longer do so.")?;
    }
    let call = MasterCall::Restore(RestoreOrder { dry_run: false, ..order.clone() });
    let begun = expect_backups(cluster.call_within(call, RESTORE_ATTEMPT).await?)?;
    if let Some(sts) = a.keys.given() {
        super::store::add(&cluster, order.store, Some(sts)).await?;
    }
    let restored = follow(&cluster, &begun).await?;
    if a.output.json {
        return json(&restored.iter().map(value).collect::<Vec<_>>());
    }
    let volumes = restored.iter().filter(|v| v.state == BackedVolume::Live).count();
    let snapshots: usize = restored.iter().flat_map(|v| &v.points).map(|point| point.snapshots.len()).sum();
    println!("{volumes} volume(s) and {snapshots} snapshot(s) are restored");
    Ok(())
}

/// Which point each volume is restored to.
fn plan(found: &[VolumeBackups], chosen: &[(String, u64)]) -> Table {
    let mut table = Table::new(&["VOLUME", ">POINT", ">AGE", ">USED"]);
    for v in found.iter().filter(|v| v.state == BackedVolume::Live) {
        let is_chosen = |point: &&PointStatus| chosen.contains(&(v.name.clone(), point.number));
        if let Some(point) = v.points.iter().find(is_chosen).or(v.points.last()) {
            table.row([&v.name, &point.number, &age(point), &show::bytes(point.bytes)]);
        }
    }
    table
}

/// Waits until each volume of a restore is ready or has failed.
async fn follow(cluster: &ClusterClient, begun: &[VolumeBackups]) -> Result<Vec<VolumeBackups>> {
    let (mut every, mut progress) = (tokio::time::interval(LOOK), Progress::begin(("restored", "volumes"), 0));
    loop {
        every.tick().await;
        let all = cluster.call(MasterCall::ListBackups).await.and_then(expect_backups);
        let mut all = all.context("the restore continues; the same command shows how far it is")?;
        all.retain(|v| begun.iter().any(|other| other.family == v.family));
        let loading: Vec<&VolumeBackups> = all.iter().filter(|v| v.state == BackedVolume::Loading).collect();
        let ready = all.iter().filter(|v| v.state == BackedVolume::Live).count();
        progress.at(ready as u64, (ready + loading.len()) as u64);
        if loading.iter().all(|v| !v.trouble.is_empty()) {
            let failed: Vec<String> = loading.iter().map(|v| format!("volume {}: {}", v.name, v.trouble)).collect();
            ensure!(failed.is_empty(), "{}; {ready} other volume(s) are restored", failed.join("; "));
            return Ok(all);
        }
    }
}
