//! Copies restore points to a second bucket: chooses the families, and reports on each.

mod family;
mod history;
mod keyring;
mod receipt;

use super::{
    pin::UNPINNED,
    source::{BackupBucket, PointSource},
};
use crate::{
    AdminClient,
    externals::{self, ensure_outside},
};
use anyhow::{Context, Result, bail, ensure};
use family::{FamilyCopy, ensure_unowned};
use fusefs_points::catalogs::StoredFamily;
use fusefs_types::{FamilyId, backup::VolumeBackups};
use serde::Serialize;
use std::collections::BTreeMap;

/// What is copied.
#[derive(Clone, Debug, Default)]
pub struct CopyRequest {
    /// Only the families of these volumes; empty = all.
    pub volumes: Vec<String>,
    /// Copies a volume although its newest point lacks file data.
    pub skip_damaged: bool,
    /// The generation that replaces the points of an older one at the destination.
    pub generation: Option<u64>,
}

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
async fn volumes_of(cluster: &AdminClient, only: &[String]) -> Result<Vec<VolumeBackups>> {
    let volumes = cluster.backups().await?;
    for v in volumes.iter().filter(|v| !v.trouble.is_empty() && (only.is_empty() || only.contains(&v.name))) {
        cluster.env.notice(&format!("warning: volume {}: {}", v.name, v.trouble));
    }
    let living = cluster.info().await?.volumes;
    for v in living.iter().filter(|v| only.is_empty() || only.contains(&v.name)) {
        match v.backup.age_ms.map(fusefs_types::problems::lasting) {
            None => cluster.env.notice(&format!("warning: volume {} has no restore point, and is not copied", v.name)),
            Some(age) if v.backup.schedule.every_ms == 0 => {
                cluster
                    .env
                    .notice(&format!("warning: volume {} has backup off, and its newest point is {age} old", v.name));
            }
            Some(_) => {}
        }
    }
    Ok(volumes)
}

/// Copies each chosen family to `to`, which is opened raw. `done` gets each report as soon as its family has ended.
pub async fn copy(
    source: &PointSource,
    to: &BackupBucket,
    request: &CopyRequest,
    mut done: impl FnMut(&CopyReport),
) -> Result<Vec<CopyReport>> {
    ensure_unowned(to).await?;
    let (volumes, buckets) = match source {
        PointSource::Bucket(bucket) => {
            bucket.env.notice(UNPINNED);
            let families = bucket.families(None).await?;
            ensure_outside(
                families.iter().flat_map(|x| &x.family).flat_map(|f| f.sources.values().cloned()),
                &to.record,
            )?;
            (families.iter().flat_map(StoredFamily::status).collect(), vec![Ok(bucket.clone())])
        }
        PointSource::Cluster(cluster) => {
            let volumes = volumes_of(cluster, &request.volumes).await?;
            ensure_outside(externals::sources(cluster).await?.into_iter().map(|s| s.record), &to.record)?;
            let buckets = BackupBucket::of_volumes(cluster, &volumes).await?;
            (volumes, buckets)
        }
    };
    for error in buckets.iter().filter_map(|bucket| bucket.as_ref().err()) {
        to.env.notice(&format!("warning: {error:#}"));
    }
    let mut reports = Vec::new();
    for (id, volumes) in chosen(volumes, &request.volumes)? {
        let mut report = CopyReport { volumes: volumes.iter().map(|v| v.name.clone()).collect(), ..Default::default() };
        let copied = async {
            let from = buckets.iter().flatten().find(|bucket| volumes.iter().any(|v| v.store == bucket.record.id));
            let from = from.context("its store cannot be opened")?;
            keyring::prepare(from, to).await?;
            let (raw, to) = (to, &to.coded_like(from)?);
            FamilyCopy { from, to, id, request, report: &mut report }.run(source.cluster()).await?;
            let replaced = keyring::send(from, raw).await?;
            // The destination's earlier keyring may be the last whose key exists.
            if source.cluster().is_some()
                && let Some(trouble) = super::verify::key_trouble(from).await?
            {
                bail!("no key may open this copy: {trouble}");
            }
            keyring::retire(to, &replaced).await
        };
        let copied = copied.await;
        report.problems.extend(copied.err().map(|error| format!("{error:#}")));
        done(&report);
        reports.push(report);
    }
    Ok(reports)
}
