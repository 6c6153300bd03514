//! Finds the restore point that a user names.

use super::{
    age,
    source::{BackupBucket, PointSource},
};
use crate::{AdminClient, Environment};
use anyhow::{Context, Result, bail};
use fusefs_points::catalogs::{Family, StoredFamily};
use fusefs_types::{
    FamilyId,
    backup::{BackedVolume, CloneSource, PointStatus, VolumeBackups},
};

/// Names a restore point.
#[derive(Clone)]
pub struct PointWish<'a> {
    /// A volume for its newest point, a point by number, or a snapshot.
    pub name: CloneSource<'a>,
    /// Chooses among volumes that have had the same name.
    pub family: Option<FamilyId>,
}

/// The point that counts as the newest: that of an unfinished export.
type ResumedPoint = Option<(FamilyId, u64)>;

/// A point in a bucket.
pub struct ChosenPoint {
    pub(super) bucket: BackupBucket,
    pub(super) cluster: Option<AdminClient>,
    pub(super) family: Family,
    pub(super) status: PointStatus,
    /// `VOLUME@NUMBER`.
    pub name: String,
}

impl PointWish<'_> {
    /// The points of a volume that fit, and whether each does so as a snapshot.
    fn fits<'v>(&self, v: &'v VolumeBackups, resumed: ResumedPoint) -> Vec<(&'v PointStatus, bool)> {
        let snapshot = |name: &str| v.points.iter().find(|p| p.snapshots.iter().any(|n| n == name)).map(|p| (p, true));
        let of = |name: &str, number: Option<u64>| {
            v.points.iter().rfind(|p| v.name == name && number.is_none_or(|n| n == p.number)).map(|p| (p, false))
        };
        let resumed = resumed.filter(|(family, _)| *family == v.family).map(|(_, number)| number);
        match self.name {
            _ if self.family.is_some_and(|family| family != v.family) => Vec::new(),
            CloneSource::Either(name) => {
                snapshot(name).into_iter().chain(of(name, resumed).or(of(name, None))).collect()
            }
            CloneSource::Snapshot(name) => Vec::from_iter(snapshot(name)),
            CloneSource::Point(name, number) => Vec::from_iter(of(name, Some(number))),
            CloneSource::Volume(_) => Vec::new(),
        }
    }

    async fn buckets(&self, source: &PointSource) -> Result<Vec<BackupBucket>> {
        let cluster = match source {
            PointSource::Bucket(bucket) => return Ok(vec![bucket.clone()]),
            PointSource::Cluster(cluster) => cluster,
        };
        let mut volumes = cluster.backups().await.context("without a cluster, give the bucket's URL")?;
        volumes.retain(|v| !self.fits(v, None).is_empty());
        BackupBucket::of_volumes(cluster, &volumes).await?.into_iter().collect()
    }

    /// The one point that fits.
    pub async fn find(&self, source: &PointSource) -> Result<ChosenPoint> {
        self.find_resumed(source, None).await
    }

    pub(super) async fn find_resumed(&self, source: &PointSource, resumed: ResumedPoint) -> Result<ChosenPoint> {
        let (env, cluster, buckets, mut found) =
            (source.env(), source.cluster(), self.buckets(source).await?, Vec::new());
        for bucket in buckets {
            for stored in bucket.families(self.family).await? {
                let volumes = stored.status();
                let fitting: Vec<_> =
                    volumes.iter().flat_map(|v| self.fits(v, resumed).into_iter().map(move |p| (v, p))).collect();
                let is_numbered = resumed.is_some() || matches!(self.name, CloneSource::Point(..));
                if let Some(damage) = stored.damage.as_ref().filter(|_| !fitting.is_empty() && !is_numbered) {
                    bail!("{damage}; its newest points are unknown, so name an older one as VOLUME@NUMBER");
                }
                let Some(family) = usable(env, &stored, !fitting.is_empty())? else { continue };
                for (v, (status, is_snapshot)) in fitting {
                    let (bucket, cluster, family) = (bucket.clone(), cluster.cloned(), family.clone());
                    let name = format!("{}@{}", v.name, status.number);
                    let point = ChosenPoint { bucket, cluster, family, status: status.clone(), name };
                    found.push((is_snapshot || v.state != BackedVolume::Deleted, point));
                }
            }
        }
        // A bare name means the living volume. A number may be one of either. In a copy, a purged volume passes for a
        // living one, so later volumes of its name stay in the choice.
        let living =
            found.iter().filter(|(is_current, _)| *is_current).map(|(_, p)| (p.status.at_ns, p.family.id)).max();
        if let Some((at_ns, family)) = living.filter(|_| !matches!(self.name, CloneSource::Point(..))) {
            let is_later = |p: &ChosenPoint| cluster.is_none() && p.family.id != family && p.status.at_ns > at_ns;
            found.retain(|(is_current, point)| *is_current || is_later(point));
        }
        found.dedup_by_key(|(_, point)| (point.family.id, point.status.number));
        if found.len() > 1 {
            let choice = |(_, p): &(bool, ChosenPoint)| {
                format!("`{} --family {}` ({} old)", p.name, p.family.id, age(&*env.world.clock, &p.status))
            };
            bail!("several restore points fit; choose {}", found.iter().map(choice).collect::<Vec<_>>().join(" or "));
        }
        Ok(found.pop().context("there is no such restore point, or it has expired; see `fusefs backup list`")?.1)
    }
}

/// Warns of a damaged catalog that may have had the point, and refuses to guess between two histories.
fn usable<'a>(env: &Environment, stored: &'a StoredFamily, fits: bool) -> Result<Option<&'a Family>> {
    if let Some(damage) = stored.damage.as_ref().filter(|_| fits || stored.family.is_none()) {
        env.notice(&format!("warning: {damage}; its newest points are unknown"));
    }
    match &stored.fork {
        Some(fork) if fits => bail!("{fork}"),
        _ => Ok(stored.family.as_ref()),
    }
}
