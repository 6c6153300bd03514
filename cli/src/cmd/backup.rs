//! `fusefs backup`, and its list.

mod copy;
mod export;
mod mount;
mod restore;
pub(super) mod verify;

pub(super) use fusefs_admin::backup::{check_replacement, points_needing, unrestored};

use super::store::parse_url;
use crate::{
    args::{BackupCommand, BackupSourceArgs, BucketArgs, ClusterArgs, MountOptions, PointArgs},
    cluster::{ClusterClient, environment},
    misuse::Misuse,
    progress::Terminal,
    show::{self, json},
    table::Table,
};
use anyhow::Result;
use bytes::Bytes;
use fusefs_admin::{
    backup::{BackupBucket, PointSource, PointWish, warn_of_troubles},
    points::backups_json as value,
};
use fusefs_data_path::{DataSettings, coding::MasterKey};
use fusefs_local_cluster::SystemClock;
use fusefs_types::{
    backup::{BackedVolume, CloneSource, PointStatus, VolumeBackups},
    cluster::StoreRecord,
};
use std::{os::unix::ffi::OsStrExt, path::Path, process::ExitCode};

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
    fusefs_admin::backup::age(&SystemClock, point)
}

/// The bucket at a URL.
fn place(url: &str, a: &BucketArgs) -> Result<StoreRecord> {
    Ok(StoreRecord { region: a.region.clone(), path_style: !a.virtual_hosted, ..parse_url(url)? })
}

/// The bucket at a URL, or else the cluster.
async fn source(url: Option<&str>, a: &BucketArgs, cluster: &ClusterArgs) -> Result<PointSource> {
    a.check(url.is_some())?;
    let Some(url) = url else { return Ok(PointSource::Cluster(ClusterClient::new(cluster)?.clone())) };
    let key = a.key_file.as_deref().map(MasterKey::read).transpose()?;
    Ok(PointSource::Bucket(BackupBucket::named(&environment(), place(url, a)?, key.as_ref(), a.generation).await?))
}

/// A point is read within the memory of a default mount.
fn read_settings() -> DataSettings {
    let usual = super::mount::settings("", Path::new("/"), Vec::new(), Bytes::new(), &MountOptions::default());
    DataSettings { io_timeout: None, ..usual.data }
}

/// The words of `backup mount` and `backup export`.
struct PointWords<'a> {
    url: Option<&'a str>,
    wish: PointWish<'a>,
    /// Inside the volume.
    path: &'a [u8],
    target: &'a Path,
}

impl PointWords<'_> {
    fn parse(args: &PointArgs) -> Result<PointWords<'_>> {
        let usage = || Misuse::error("give [URL] POINT[/PATH] DIR, where POINT is VOLUME, VOLUME@NUMBER or SNAPSHOT");
        let (url, point, target) = match &args.words[..] {
            [point, target] => (None, point, target),
            [url, point, target] => (Some(url.to_str().ok_or_else(usage)?), point, target),
            _ => return Err(usage()),
        };
        let mut parts = point.as_bytes().splitn(2, |byte| *byte == b'/');
        let name = parts.next().and_then(|name| CloneSource::parse(str::from_utf8(name).ok()?));
        let name = name.filter(|name| !matches!(name, CloneSource::Volume(_))).ok_or_else(usage)?;
        let wish = PointWish { name, family: args.family };
        Ok(PointWords { url, wish, path: parts.next().unwrap_or_default(), target: Path::new(target) })
    }
}

async fn list(a: &BackupSourceArgs) -> Result<()> {
    let volumes = source(a.url.as_deref(), &a.bucket, &a.cluster).await?.list(a.volume.as_deref()).await?;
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
    warn_of_troubles(&Terminal, &volumes);
    Ok(())
}

fn kept_as(v: &VolumeBackups, point: &PointStatus) -> String {
    let snapshots = point.snapshots.iter().map(|name| format!("snapshot {name}"));
    let roles: Vec<String> = point.is_backup.then(|| "backup".to_owned()).into_iter().chain(snapshots).collect();
    let roles = if roles.is_empty() { "base of a clone".to_owned() } else { roles.join(", ") };
    if v.state == BackedVolume::Deleted { format!("{roles} (the volume is deleted)") } else { roles }
}
