//! `fusefs backup copy`: chooses the families, and reports on each.

mod family;
mod history;
mod keyring;
mod receipt;

use super::{DAMAGED, pin::UNPINNED, source::BackupBucket};
use crate::{
    args::CopyArgs,
    cluster::ClusterClient,
    cmd::{
        externals::{self, ensure_outside},
        points::expect_backups,
        store::parse_new_url,
    },
    misuse::Misuse,
    out::plain,
    show::{self, json},
};
use anyhow::{Context, Result, bail, ensure};
use family::{FamilyCopy, ensure_unowned};
use fusefs_master::catalogs::StoredFamily;
use fusefs_types::{
    FamilyId,
    backup::VolumeBackups,
    cluster::{MasterCall, StoreCredentials},
};
use serde::Serialize;
use std::{collections::BTreeMap, process::ExitCode, sync::Arc};

/// What a run has done for one family.
#[derive(Debug, Default, Serialize)]
pub struct CopyReport {
    /// Its volumes.
    pub volumes: Vec<String>,
    /// Sound points of the catalog that the destination has now; 0 if it was not written.
    pub points: u64,
    /// Its other points, which lack data.
    pub incomplete_points: u64,
    /// Objects sent.
    pub objects: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Expired objects deleted at the destination.
    pub deleted: u64,
    /// Bytes that only sources have, of each volume's newest point that has any.
    pub external_bytes: u64,
    /// Empty = all points are copied.
    pub problems: Vec<String>,
}

impl CopyReport {
    fn line(&self) -> String {
        let CopyReport { volumes, points, incomplete_points, objects, bytes, deleted, problems, .. } = self;
        let failed = if problems.is_empty() { String::new() } else { format!("; FAILED: {}", problems.join("; ")) };
        let (volumes, bytes) = (volumes.join(", "), show::bytes(*bytes));
        let points = match incomplete_points {
            0 => format!("{points} point(s)"),
            _ => format!("{} point(s), {incomplete_points} incomplete", points + incomplete_points),
        };
        plain(&format!("{volumes}: {points}; {objects} object(s) sent ({bytes}), {deleted} deleted{failed}"))
    }
}

fn destination_keys() -> Result<Option<StoreCredentials>> {
    match ["DESTINATION_ACCESS_KEY_ID", "DESTINATION_SECRET_ACCESS_KEY"].map(|name| std::env::var(name).ok()) {
        [Some(access_key), Some(secret_key)] => {
            Ok(Some(StoreCredentials { access_key, secret_key, ..Default::default() }))
        }
        [None, None] => Ok(None),
        _ => Err(Misuse::error("set both DESTINATION_ACCESS_KEY_ID and DESTINATION_SECRET_ACCESS_KEY")),
    }
}

/// The families that are asked for, with their volumes.
fn chosen(volumes: Vec<VolumeBackups>, only: &[String]) -> Result<BTreeMap<FamilyId, Vec<VolumeBackups>>> {
    let mut families = BTreeMap::<FamilyId, Vec<VolumeBackups>>::new();
    for v in volumes.into_iter().filter(|v| !v.points.is_empty() || v.name.is_empty()) {
        families.entry(v.family).or_default().push(v);
    }
    if let Some(name) = only.iter().find(|name| families.values().flatten().all(|v| v.name != **name)) {
        bail!("no volume named {name} has a restore point");
    }
    families.retain(|_, volumes| only.is_empty() || volumes.iter().any(|v| only.contains(&v.name)));
    ensure!(!families.is_empty(), "there is no restore point to copy");
    Ok(families)
}

/// The volumes of a cluster. Warns of those whose changes no copy gets.
async fn volumes_of(cluster: &ClusterClient, only: &[String]) -> Result<Vec<VolumeBackups>> {
    let volumes = expect_backups(cluster.call(MasterCall::ListBackups).await?)?;
    for v in volumes.iter().filter(|v| !v.trouble.is_empty() && (only.is_empty() || only.contains(&v.name))) {
        eprintln!("warning: volume {}: {}", v.name, plain(&v.trouble));
    }
    let living = crate::cmd::removal::info(cluster).await?.volumes;
    for v in living.iter().filter(|v| only.is_empty() || only.contains(&v.name)) {
        match v.backup.age_ms.map(fusefs_types::problems::lasting) {
            None => eprintln!("warning: volume {} has no restore point, and is not copied", v.name),
            Some(age) if v.backup.schedule.every_ms == 0 => {
                eprintln!("warning: volume {} has backup off, and its newest point is {age} old", v.name);
            }
            Some(_) => {}
        }
    }
    Ok(volumes)
}

pub(super) async fn run(a: &CopyArgs) -> Result<ExitCode> {
    let (from, to) = match &a.urls[..] {
        [to] => (None, to),
        [from, to] => (Some(from), to),
        _ => return Err(Misuse::error("give [SOURCE] DESTINATION")),
    };
    a.bucket.check(from.is_some())?;
    parse_new_url(to)?;
    // A directory gets the files of all users.
    nix::sys::stat::umask(nix::sys::stat::Mode::S_IRWXG | nix::sys::stat::Mode::S_IRWXO);
    let to = BackupBucket::raw(to, &a.bucket, destination_keys()?).await.context("the destination")?;
    let to = to.encrypting(&a.sse)?;
    ensure_unowned(&to).await?;
    let (cluster, volumes, buckets) = match from {
        Some(url) => {
            eprintln!("{UNPINNED}");
            let bucket = BackupBucket::named(url, &a.bucket).await?;
            let families = bucket.families(None).await?;
            ensure_outside(
                families.iter().flat_map(|x| &x.family).flat_map(|f| f.sources.values().cloned()),
                &to.record,
            )?;
            (None, families.iter().flat_map(StoredFamily::status).collect(), vec![Ok(bucket)])
        }
        None => {
            let cluster = ClusterClient::new(&a.cluster)?;
            let volumes = volumes_of(&cluster, &a.volume).await?;
            ensure_outside(externals::sources(&cluster).await?.into_iter().map(|s| s.record), &to.record)?;
            let buckets = BackupBucket::of_volumes(&cluster, &volumes).await?;
            (Some(Arc::new(cluster)), volumes, buckets)
        }
    };
    buckets.iter().filter_map(|bucket| bucket.as_ref().err()).for_each(|error| eprintln!("warning: {error:#}"));
    let mut reports = Vec::new();
    for (id, volumes) in chosen(volumes, &a.volume)? {
        let mut report = CopyReport { volumes: volumes.iter().map(|v| v.name.clone()).collect(), ..Default::default() };
        let copied = async {
            let from = buckets.iter().flatten().find(|bucket| volumes.iter().any(|v| v.store == bucket.record.id));
            let from = from.context("its store cannot be opened")?;
            keyring::prepare(from, &to).await?;
            let (raw, to) = (&to, &to.coded_like(from)?);
            FamilyCopy { from, to, id, args: a, report: &mut report }.run(cluster.as_ref()).await?;
            let replaced = keyring::send(from, raw).await?;
            // The destination's earlier keyring may be the last whose key exists.
            if cluster.is_some()
                && let Some(trouble) = super::verify::key_trouble(from).await?
            {
                bail!("no key may open this copy: {trouble}");
            }
            keyring::retire(to, &replaced).await
        };
        let copied = copied.await;
        report.problems.extend(copied.err().map(|error| format!("{error:#}")));
        if !a.output.json {
            println!("{}", report.line());
        }
        reports.push(report);
    }
    if a.output.json {
        json(&reports)?;
    }
    Ok(if reports.iter().all(|report| report.problems.is_empty()) {
        ExitCode::SUCCESS
    } else {
        ExitCode::from(DAMAGED)
    })
}
