//! `fusefs backup`, and its list.

mod choice;
mod copy;
mod export;
mod imported;
mod mount;
mod needs;
mod pin;
mod reader;
mod restore;
mod room;
mod source;
mod succession;
mod verify;

pub(super) use imported::{points_needing, unrestored};
pub(super) use succession::check_replacement;

#[cfg(all(test, target_os = "linux"))]
pub(super) use {copy::CopyReport, verify::PointVerdict};

use super::points::list_for;
use crate::{
    args::{BackupCommand, BackupSourceArgs},
    cluster::{ClusterClient, components},
    out::plain,
    show::{self, json},
    table::Table,
};
use anyhow::Result;
use fusefs_master::catalogs::{StoredFamily, backups_json as value};
use fusefs_types::{
    backup::{BackedVolume, PointStatus, VolumeBackups},
    problems::lasting,
};
use source::BackupBucket;
use std::process::ExitCode;

/// Exit code when a point is damaged.
const DAMAGED: u8 = 4;

/// Executes the command.
pub async fn run(command: BackupCommand) -> Result<ExitCode> {
    match command {
        BackupCommand::List(a) => list(&a).await?,
        BackupCommand::Verify(a) => return verify::run(&a).await,
        BackupCommand::Restore(a) => restore::run(a).await?,
        BackupCommand::Mount(a) => mount::run(&a).await?,
        BackupCommand::Export(a) => return export::run(&a).await,
        BackupCommand::Copy(a) => return copy::run(&a).await,
    }
    Ok(ExitCode::SUCCESS)
}

/// How old a point is, by this machine's clock.
pub(super) fn age(point: &PointStatus) -> String {
    lasting(components().clock.wall_ns().saturating_sub(point.at_ns) / 1_000_000)
}

async fn list(a: &BackupSourceArgs) -> Result<()> {
    a.bucket.check(a.url.is_some())?;
    let mut volumes = match &a.url {
        None => list_for(&ClusterClient::new(&a.cluster)?, a.volume.as_deref()).await?,
        Some(url) => BackupBucket::named(url, &a.bucket)
            .await?
            .families(None)
            .await?
            .iter()
            .flat_map(StoredFamily::status)
            .collect(),
    };
    volumes.retain(|v| v.state == BackedVolume::Unreadable || a.volume.as_ref().is_none_or(|name| *name == v.name));
    if let Some(name) = a.volume.as_ref().filter(|_| a.url.is_some() && volumes.is_empty()) {
        eprintln!("warning: the store has no restore point of a volume named {name}");
    }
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
