//! Finds the restore point that a command line names.

use super::{age, source::BackupBucket};
use crate::{args::PointArgs, cluster::ClusterClient, cmd::points::expect_backups, misuse::Misuse, out::plain};
use anyhow::{Context, Result, bail};
use fusefs_master::catalogs::{Family, StoredFamily};
use fusefs_types::{
    FamilyId,
    backup::{BackedVolume, CloneSource, PointStatus, VolumeBackups},
    cluster::MasterCall,
};
use std::{os::unix::ffi::OsStrExt, path::Path, sync::Arc};

/// The words of `backup mount` and `backup export`.
pub(super) struct PointWish<'a> {
    args: &'a PointArgs,
    url: Option<&'a str>,
    source: CloneSource<'a>,
    /// Inside the volume.
    pub path: &'a [u8],
    pub target: &'a Path,
    /// The point that counts as the newest: that of an unfinished export.
    pub resumed: Option<(FamilyId, u64)>,
}

/// A point in a bucket.
pub(super) struct ChosenPoint {
    pub bucket: BackupBucket,
    pub cluster: Option<Arc<ClusterClient>>,
    pub family: Family,
    pub status: PointStatus,
    /// `VOLUME@NUMBER`.
    pub name: String,
}

impl PointWish<'_> {
    pub fn new(args: &PointArgs) -> Result<PointWish<'_>> {
        let usage = || Misuse::error("give [URL] POINT[/PATH] DIR, where POINT is VOLUME, VOLUME@NUMBER or SNAPSHOT");
        let (url, point, target) = match &args.words[..] {
            [point, target] => (None, point, target),
            [url, point, target] => (Some(url.to_str().ok_or_else(usage)?), point, target),
            _ => return Err(usage()),
        };
        args.bucket.check(url.is_some())?;
        let mut parts = point.as_bytes().splitn(2, |byte| *byte == b'/');
        let source = parts.next().and_then(|name| CloneSource::parse(str::from_utf8(name).ok()?));
        let source = source.filter(|source| !matches!(source, CloneSource::Volume(_))).ok_or_else(usage)?;
        Ok(PointWish {
            args,
            url,
            source,
            path: parts.next().unwrap_or_default(),
            target: Path::new(target),
            resumed: None,
        })
    }

    /// The points of a volume that fit, and whether each does so as a snapshot.
    fn fits<'v>(&self, v: &'v VolumeBackups) -> Vec<(&'v PointStatus, bool)> {
        let snapshot = |name: &str| v.points.iter().find(|p| p.snapshots.iter().any(|n| n == name)).map(|p| (p, true));
        let of = |name: &str, number: Option<u64>| {
            v.points.iter().rfind(|p| v.name == name && number.is_none_or(|n| n == p.number)).map(|p| (p, false))
        };
        let resumed = self.resumed.filter(|(family, _)| *family == v.family).map(|(_, number)| number);
        match self.source {
            _ if self.args.family.is_some_and(|family| family != v.family) => Vec::new(),
            CloneSource::Either(name) => {
                snapshot(name).into_iter().chain(of(name, resumed).or(of(name, None))).collect()
            }
            CloneSource::Snapshot(name) => Vec::from_iter(snapshot(name)),
            CloneSource::Point(name, number) => Vec::from_iter(of(name, Some(number))),
            CloneSource::Volume(_) => Vec::new(),
        }
    }

    async fn buckets(&self) -> Result<(Option<Arc<ClusterClient>>, Vec<BackupBucket>)> {
        if let Some(url) = self.url {
            return Ok((None, vec![BackupBucket::named(url, &self.args.bucket).await?]));
        }
        let cluster = ClusterClient::new(&self.args.cluster)?;
        let listed = cluster.call(MasterCall::ListBackups).await.context("without a cluster, give the bucket's URL")?;
        let volumes: Vec<_> = expect_backups(listed)?.into_iter().filter(|v| !self.fits(v).is_empty()).collect();
        let buckets = BackupBucket::of_volumes(&cluster, &volumes).await?.into_iter().collect::<Result<_>>()?;
        Ok((Some(Arc::new(cluster)), buckets))
    }

    pub async fn find(&self) -> Result<ChosenPoint> {
        let ((cluster, buckets), mut found) = (self.buckets().await?, Vec::new());
        for bucket in buckets {
            for stored in bucket.families(self.args.family).await? {
                let volumes = stored.status();
                let fitting: Vec<_> =
                    volumes.iter().flat_map(|v| self.fits(v).into_iter().map(move |p| (v, p))).collect();
                let Some(family) = usable(&stored, !fitting.is_empty())? else { continue };
                for (v, (status, is_snapshot)) in fitting {
                    let (bucket, cluster, family) = (bucket.clone(), cluster.clone(), family.clone());
                    let name = format!("{}@{}", plain(&v.name), status.number);
                    let point = ChosenPoint { bucket, cluster, family, status: status.clone(), name };
                    found.push((is_snapshot || v.state != BackedVolume::Deleted, point));
                }
            }
        }
        // A bare name means the living volume. A number may be one of either. In a copy, a purged volume passes for a
        // living one, so later volumes of its name stay in the choice.
        let living =
            found.iter().filter(|(is_current, _)| *is_current).map(|(_, p)| (p.status.at_ns, p.family.id)).max();
        if let Some((at_ns, family)) = living.filter(|_| !matches!(self.source, CloneSource::Point(..))) {
            let is_later = |p: &ChosenPoint| cluster.is_none() && p.family.id != family && p.status.at_ns > at_ns;
            found.retain(|(is_current, point)| *is_current || is_later(point));
        }
        found.dedup_by_key(|(_, point)| (point.family.id, point.status.number));
        if found.len() > 1 {
            let choice = |(_, p): &(bool, ChosenPoint)| {
                format!("`{} --family {}` ({} old)", p.name, p.family.id, age(&p.status))
            };
            bail!("several restore points fit; choose {}", found.iter().map(choice).collect::<Vec<_>>().join(" or "));
        }
        Ok(found.pop().context("there is no such restore point, or it has expired; see `fusefs backup list`")?.1)
    }
}

/// Warns of a damaged catalog that may have had the point, and refuses to guess between two histories.
fn usable(stored: &StoredFamily, fits: bool) -> Result<Option<&Family>> {
    if let Some(damage) = stored.damage.as_ref().filter(|_| fits || stored.family.is_none()) {
        eprintln!("warning: {}; its newest points are unknown", plain(damage));
    }
    match &stored.fork {
        Some(fork) if fits => bail!("{fork}"),
        _ => Ok(stored.family.as_ref()),
    }
}
