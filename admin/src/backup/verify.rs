//! Loads the images of each restore point, and looks for every object that they need.

use super::{
    imported::SourceCheck,
    needs::{listed, needed, shortage},
    source::{BackupBucket, PointSource},
};
use crate::AdminClient;
use anyhow::{Result, ensure};
use fusefs_data_path::coding::Keyring;
use fusefs_points::{
    catalogs::{Family, RestorePoint, StoredFamily},
    keyrings,
};
use fusefs_types::{
    FamilyId,
    backup::VolumeBackups,
    cluster::{MasterCall, point_call::PointCall},
};
use std::collections::{BTreeMap, btree_map::Entry};

/// What a check has found of one point, or of a catalog that cannot be read.
#[derive(Debug)]
pub struct PointVerdict {
    /// Name of the volume; empty for a catalog.
    pub volume: String,
    /// Number of the point.
    pub point: Option<u64>,
    /// Empty = it can be restored.
    pub problems: Vec<String>,
    /// If it cannot: the newest earlier point that can.
    pub before: Option<u64>,
    /// Bytes that only sources have.
    pub external_bytes: u64,
}

/// Checks the points of one volume, or of all. It is an error if there is no point.
pub async fn verify(source: &PointSource, only: Option<&str>) -> Result<Vec<PointVerdict>> {
    let mut verdicts = Vec::new();
    match source {
        PointSource::Bucket(bucket) => {
            for stored in bucket.families(None).await? {
                verdicts.extend(check_family(None, bucket, &stored, only).await?.0);
            }
        }
        PointSource::Cluster(cluster) => verdicts = check_cluster(cluster, only).await?,
    }
    ensure!(!verdicts.is_empty(), "there is no restore point to verify");
    Ok(verdicts)
}

fn catalog_verdict(volume: &str, trouble: String) -> PointVerdict {
    PointVerdict { volume: volume.to_owned(), point: None, problems: vec![trouble], before: None, external_bytes: 0 }
}

/// Also compares the catalogs with the masters' volumes, and has the masters replace what is damaged.
async fn check_cluster(cluster: &AdminClient, only: Option<&str>) -> Result<Vec<PointVerdict>> {
    let (mut volumes, mut verdicts) = (cluster.backups().await?, Vec::new());
    volumes.retain(|v| !v.points.is_empty() && only.is_none_or(|name| name == v.name));
    for bucket in BackupBucket::of_volumes(cluster, &volumes).await? {
        let bucket = match bucket {
            Ok(bucket) => bucket,
            Err(error) => {
                verdicts.push(catalog_verdict("", format!("{error:#}")));
                continue;
            }
        };
        verdicts.extend(key_trouble(&bucket).await?.map(|trouble| catalog_verdict("", trouble)));
        let (found, mut reports) = (bucket.families(None).await?, BTreeMap::<FamilyId, (Vec<u64>, bool)>::new());
        let later = cluster.backups().await?;
        for stored in &found {
            let (checked, unloadable) = check_family(Some(cluster), &bucket, stored, only).await?;
            if only.is_none() || !unloadable.is_empty() || stored.damage.is_some() {
                reports.insert(stored.id(), (unloadable, stored.damage.is_some()));
            }
            verdicts.extend(checked);
        }
        for v in volumes.iter().filter(|v| v.store == bucket.record.id && lacks_catalog(v, &found, &later)) {
            verdicts.push(catalog_verdict(&v.name, format!("the newest catalog of volume {} is missing", v.name)));
            reports.entry(v.family).or_default().1 = true;
        }
        for (family, (points, catalog)) in reports {
            let is_damaged = catalog || !points.is_empty();
            match cluster.call(MasterCall::Points(PointCall::Report(family, points, catalog))).await {
                Ok(_) if is_damaged => {
                    cluster.env.notice("the masters are told; new restore points will not use what is damaged")
                }
                Err(error) if is_damaged => {
                    cluster.env.notice(&format!("warning: the masters were not told of the damage: {error}"))
                }
                _ => {}
            }
        }
    }
    Ok(verdicts)
}

/// Why bucket and key file would not open a store whose key the masters have in memory.
pub(super) async fn key_trouble(bucket: &BackupBucket) -> Result<Option<String>> {
    let (name, coding) = (&bucket.record.name, bucket.record.coding());
    if coding.is_plain() {
        return Ok(None);
    }
    if let Some(failed) = bucket.record.probe.iter().find(|check| check.name == keyrings::KEY_CHECK && !check.ok) {
        return Ok(Some(format!("store {name}: {}", failed.detail)));
    }
    let (logged, copies) = (Keyring::decode(&coding.keyring)?, keyrings::list(&*bucket.whole).await?);
    let mut rings = copies.iter().flat_map(|(_, ring)| ring);
    let is_there = rings.any(|ring| ring.is_like(&logged) && ring.sequence >= logged.sequence);
    Ok((!is_there).then(|| format!("store {name} has lost its keyring; write it again: fusefs store probe {name}")))
}

/// Whether the store lacks a point that the masters had both before and after it was read.
fn lacks_catalog(v: &VolumeBackups, found: &[StoredFamily], later: &[VolumeBackups]) -> bool {
    let stored = found.iter().flat_map(|stored| &stored.family).find(|family| family.id == v.family);
    let kept = later.iter().filter(|other| other.family == v.family).flat_map(|other| &other.points);
    kept.filter(|point| v.points.contains(point)).any(|point| stored.and_then(|f| f.point(point.number)).is_none())
}

/// The points of a family by branch, with the volume's name; only those of `only`.
fn points<'a>(family: &'a Family, only: Option<&'a str>) -> impl Iterator<Item = (&'a str, u64, &'a RestorePoint)> {
    let branches = family.branches.values().filter(move |branch| only.is_none_or(|name| name == branch.spec.name));
    branches.flat_map(move |branch| {
        let numbers = branch.base.filter(|_| branch.points.is_empty()).into_iter().chain(branch.points.keys().copied());
        numbers.filter_map(move |number| Some((branch.spec.name.as_str(), number, family.point(number)?)))
    })
}

/// Also returns the points whose images cannot be loaded.
async fn check_family(
    cluster: Option<&AdminClient>,
    bucket: &BackupBucket,
    stored: &StoredFamily,
    only: Option<&str>,
) -> Result<(Vec<PointVerdict>, Vec<u64>)> {
    let mut found = Vec::from_iter(stored.trouble().map(|trouble| catalog_verdict("", trouble)));
    let Some(family) = stored.family.as_ref().filter(|family| points(family, only).next().is_some()) else {
        return Ok((found, Vec::new()));
    };
    let (present, total) = (listed(&*bucket.data(family)?).await?, points(family, only).count() as u64);
    let (mut checked, mut unloadable) = (BTreeMap::new(), Vec::new());
    let mut sources = SourceCheck::of(cluster, family);
    let mut progress = bucket.env.begin(("verified", "restore points"), 0);
    for (done, (volume, number, point)) in (1..).zip(points(family, only)) {
        let (mut problems, mut external_bytes) = (Vec::new(), 0);
        for image in &point.images {
            let outcome = match checked.entry((image.chain, image.part)) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => {
                    new.insert(needed(&*bucket.whole, family.id, *image).await.map(|all| shortage(&all, &present)))
                }
            };
            unloadable.extend(outcome.is_err().then_some(number));
            problems.extend(outcome.clone().unwrap_or_else(Some));
            if let Some(sources) = &mut sources {
                external_bytes += sources.image(bucket, (family.id, *image), &mut problems).await;
            }
        }
        let sound = found.iter().rfind(|other| other.volume == volume && other.problems.is_empty());
        let before = sound.and_then(|other| other.point).filter(|_| !problems.is_empty());
        found.push(PointVerdict { volume: volume.to_owned(), point: Some(number), problems, before, external_bytes });
        progress.at(done, total);
    }
    if found.iter().any(|verdict| !verdict.problems.is_empty()) {
        // A cluster that runs drops points meanwhile, and deletes what they needed.
        let now = bucket.family(family.id).await?;
        let is_kept = |number| now.as_ref().is_some_and(|now| now.point(number).is_some());
        found.retain(|verdict| verdict.problems.is_empty() || verdict.point.is_none_or(is_kept));
        unloadable.retain(|number| is_kept(*number));
    }
    Ok((found, unloadable))
}
