//! The imported files of restore points, whose data no point has.

use super::source::BackupBucket;
use crate::{AdminClient, externals};
use anyhow::{Context, Result, anyhow};
use fusefs_data_path::{
    ExternalError, Sources,
    object::{NoKeys, sources::SourceAccess, standard_credentials},
};
use fusefs_metanode::read_image;
use fusefs_points::catalogs::{Family, RestorePoint};
use fusefs_types::{
    FamilyId,
    backup::{PartitionImage, VolumeBackups},
    cluster::{SourceRecord, SourceStatus, StoreCredentials},
    external::ExternalId,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Lost objects that are named for each image, and denied ones.
const NAMED_MAX: usize = 20;
/// Objects whose results are kept from one image to the next.
const ASKED_MAX: usize = 5_000_000;

async fn own_access(source: Option<SourceRecord>) -> Result<SourceAccess> {
    let source = source.context("the catalog does not have this source")?;
    let mut keys = match ["SOURCE_ACCESS_KEY_ID", "SOURCE_SECRET_ACCESS_KEY"].map(|name| std::env::var(name).ok()) {
        [Some(access_key), Some(secret_key)] => StoreCredentials { access_key, secret_key, ..Default::default() },
        _ if source.is_anonymous => StoreCredentials::default(),
        _ => standard_credentials().await?.context("set SOURCE_ACCESS_KEY_ID and SOURCE_SECRET_ACCESS_KEY")?,
    };
    keys.authorities = fusefs_wire::aws_ca_bundle().ok().flatten().unwrap_or_default();
    Ok((source.place, keys))
}

/// The sources of a family, with the masters' credentials or else those of the environment.
pub(super) fn sources_of(cluster: Option<&AdminClient>, family: &Family) -> Arc<Sources> {
    let known = family.sources.clone();
    let own = move |name: String| {
        let access = own_access(known.get(&name).cloned());
        async { access.await.map_err(|error| NoKeys { unknown: false, text: format!("{error:#}") }) }
    };
    cluster.map_or_else(|| Sources::new(own), |cluster| cluster.importer().sources().clone())
}

/// The external bytes of a point, in one source or in all.
async fn bytes_in(bucket: &BackupBucket, family: FamilyId, point: &RestorePoint, source: Option<&str>) -> Result<u64> {
    let mut sum = 0_u64;
    for image in &point.images {
        let partition = read_image(&*bucket.whole, family, *image).await.map_err(|why| anyhow!(why))?;
        let own = partition.externals().filter(|(object, _)| source.is_none_or(|name| name == object.source));
        sum = own.fold(sum, |sum, (_, bytes)| sum.saturating_add(bytes));
    }
    Ok(sum)
}

/// The catalog of a family, with all points that the masters list. A damaged one would be read as the one before it.
async fn current_catalog(cluster: &AdminClient, bucket: &BackupBucket, id: FamilyId) -> Result<Option<Family>> {
    let listed = async || {
        let volumes = cluster.backups().await?;
        let points = volumes.into_iter().filter(|v| v.family == id).flat_map(|v| v.points);
        anyhow::Ok(BTreeSet::from_iter(points.map(|point| point.number)))
    };
    let (mut missing, family) = (listed().await?, bucket.family(id).await?);
    missing.retain(|number| family.as_ref().is_none_or(|family| family.point(*number).is_none()));
    // A point may have expired meanwhile.
    let is_current = missing.is_empty() || missing.is_disjoint(&listed().await?);
    anyhow::ensure!(is_current, "the newest catalog cannot be read; see: fusefs backup verify");
    Ok(family)
}

/// Volumes that have imported from a source and have restore points in a store, but that the cluster does not have.
pub async fn unrestored(cluster: &AdminClient, source: &SourceStatus) -> Result<Vec<String>> {
    let (volumes, mut all) = (cluster.backups().await?, Vec::new());
    for bucket in BackupBucket::of_volumes(cluster, &volumes).await? {
        let bucket = bucket?;
        for family in bucket.families(None).await?.into_iter().filter_map(|stored| stored.family) {
            let is_linked = family.sources.values().any(|own| own.is_like(&source.record));
            if is_linked && !source.families.contains(&family.id) {
                let saved = family.branches.values().filter(|branch| !branch.points.is_empty());
                all.extend(saved.map(|branch| format!("{} in store {}", branch.spec.name, bucket.record.name)));
            }
        }
    }
    Ok(all)
}

/// Each point of the families of these volumes, with the bytes that it has in a source.
pub async fn points_needing(
    cluster: &AdminClient,
    volumes: &[VolumeBackups],
    source: &str,
) -> Result<Vec<(String, u64)>> {
    let mut all = Vec::new();
    for bucket in BackupBucket::of_volumes(cluster, volumes).await? {
        let bucket = bucket?;
        for id in BTreeSet::from_iter(volumes.iter().filter(|v| v.store == bucket.record.id).map(|v| v.family)) {
            let family = current_catalog(cluster, &bucket, id).await?;
            for (number, point) in family.iter().flat_map(|f| f.branches.values()).flat_map(|branch| &branch.points) {
                let name = point.names.first().map_or(format!("{}@{number}", point.volume), |name| format!("@{name}"));
                let bytes = bytes_in(&bucket, id, point, Some(source)).await;
                if bytes.is_ok() || bucket.family(id).await?.is_some_and(|now| now.point(*number).is_some()) {
                    all.push((name, bytes?));
                }
            }
        }
    }
    Ok(all)
}

/// Says, for each volume in a bucket, what the newest of its points that need a source lacks. Returns the sum.
pub(super) async fn warn_of_newest(bucket: &BackupBucket, family: &Family) -> Result<u64> {
    let mut sum = 0_u64;
    for branch in family.branches.values().filter(|_| !family.sources.is_empty()) {
        let numbers = BTreeSet::from_iter(branch.kept().map(|(number, _)| number).chain(family.newest(branch)));
        for (number, point) in numbers.into_iter().rev().filter_map(|number| Some((number, family.point(number)?))) {
            let bytes = bytes_in(bucket, family.id, point, None).await?;
            if bytes > 0 {
                externals::warn(&*bucket.env.observer, &format!("the copy of {}@{number}", branch.spec.name), bytes);
                sum = sum.saturating_add(bytes);
                break;
            }
        }
    }
    Ok(sum)
}

/// Asks the sources of a family for the objects of its images, for each object once while the results fit.
pub(super) struct SourceCheck {
    sources: Arc<Sources>,
    /// With what is wrong.
    asked: BTreeMap<ExternalId, Option<Arc<ExternalError>>>,
}

impl SourceCheck {
    /// None: the family has imported nothing.
    pub fn of(cluster: Option<&AdminClient>, family: &Family) -> Option<SourceCheck> {
        (!family.sources.is_empty())
            .then(|| SourceCheck { sources: sources_of(cluster, family), asked: BTreeMap::new() })
    }

    /// Returns the external bytes of an image, and adds its problems. The caller reports one that cannot be loaded.
    pub async fn image(
        &mut self,
        bucket: &BackupBucket,
        (family, image): (FamilyId, PartitionImage),
        problems: &mut Vec<String>,
    ) -> u64 {
        let Ok(partition) = read_image(&*bucket.whole, family, image).await else { return 0 };
        if self.asked.len() > ASKED_MAX {
            self.asked.clear();
        }
        let objects = || partition.externals().map(|(object, _)| object);
        let new = objects().filter(|object| !self.asked.contains_key(&object.id()));
        match externals::unreadable(&self.sources, new).await {
            Ok(found) => {
                self.asked.extend(found.into_iter().map(|(object, why)| (object.id(), Some(Arc::new(why)))));
                for (is_loss, kind) in [(true, "such"), (false, "denied")] {
                    let mut all = objects().filter_map(|object| {
                        let why = self.asked.entry(object.id()).or_default().as_ref()?;
                        (why.is_loss() == is_loss).then(|| format!("{object}: {why}"))
                    });
                    problems.extend(all.by_ref().take(NAMED_MAX));
                    let more = Some(all.count()).filter(|more| *more > 0);
                    problems.extend(more.map(|more| format!("{more} more {kind} keys")));
                }
            }
            Err(error) => problems.push(format!("{error:#}")),
        }
        partition.usage().external_bytes
    }
}
