//! Keeps a restore point from giving way to one whose imported objects are lost.
//!
//! Only objects in which the two differ are asked for. So a check costs what a refresh has changed, and a source
//! that changes all the time, which leaves no point complete, rarely stops anything.

use super::{imported::sources_of, source::BackupBucket};
use crate::{AdminClient, Environment, externals};
use anyhow::{Context, Result, anyhow, bail};
use fusefs_data_path::Sources;
use fusefs_metanode::read_image;
use fusefs_points::catalogs::{Branch, Family};
use fusefs_types::external::{ExternalId, ExternalObject};
use futures::TryStreamExt;
use std::collections::{BTreeMap, BTreeSet};

/// How a volume gets rid of lost objects.
const REMEDY: &str = "Refresh the files that `fusefs fsck` names, or delete them, from the trash too";

type ExternalSet = BTreeMap<ExternalId, ExternalObject>;

async fn needed_by_point(bucket: &BackupBucket, family: &Family, number: u64) -> Result<ExternalSet> {
    let mut all = ExternalSet::new();
    for image in &family.point(number).context("the point has expired")?.images {
        let partition = read_image(&*bucket.whole, family.id, *image).await.map_err(|why| anyhow!(why))?;
        all.extend(partition.externals().map(|(object, _)| (object.id(), object)));
    }
    Ok(all)
}

async fn needed_by_volume(cluster: &AdminClient, volume: &str) -> Result<ExternalSet> {
    let session = cluster.importer().session(volume, true).await?;
    let all = session.externals().try_fold(ExternalSet::new(), async |mut all, page| {
        all.extend(page.into_iter().map(|used| (used.object.id(), used.object)));
        Ok(all)
    });
    let all = all.await;
    session.close().await;
    Ok(all?)
}

/// Asks for each object once.
struct LossProbe<'a> {
    env: &'a Environment,
    sources: &'a Sources,
    /// With the reason, if it is lost.
    asked: BTreeMap<ExternalId, Option<String>>,
}

impl LossProbe<'_> {
    /// Notes the lost ones of some objects, also if others are denied.
    async fn ask(&mut self, objects: Vec<ExternalObject>) -> Result<()> {
        let found = externals::unreadable(self.sources, objects.into_iter()).await?;
        let (lost, denied): (Vec<_>, Vec<_>) = found.into_iter().partition(|(_, why)| why.is_loss());
        self.asked.extend(lost.into_iter().map(|(object, why)| (object.id(), Some(why.to_string()))));
        denied.first().map_or(Ok(()), |(object, why)| bail!("cannot read {object}: {why}"))
    }

    /// The number of lost objects that `own` has and `other` has not, and one of them.
    async fn losses(&mut self, own: &ExternalSet, other: &ExternalSet) -> (usize, Option<String>) {
        let only = || own.iter().filter(|(id, _)| !other.contains_key(id));
        for source in BTreeSet::from_iter(only().map(|(_, object)| &object.source)) {
            let new = only().filter(|(id, object)| object.source == *source && !self.asked.contains_key(id));
            let new = Vec::from_iter(new.map(|(_, object)| object.clone()));
            or_warn(self.env, self.ask(new).await.map(|()| None));
        }
        let (mut count, mut first) = (0, None);
        for (id, object) in only() {
            if let Some(why) = self.asked.entry(*id).or_default() {
                first.get_or_insert_with(|| format!("{object}: {why}"));
                count += 1;
            }
        }
        (count, first)
    }

    /// A lost object of `new`, if it has lost more of them than `old`.
    async fn setback(&mut self, new: &ExternalSet, old: &ExternalSet) -> Option<String> {
        let (count, Some(lost)) = self.losses(new, old).await else { return None };
        (self.losses(old, new).await.0 < count).then_some(lost)
    }

    /// For a point that takes the place of one that is no better.
    fn warn_of_losses(&self, new: &ExternalSet) {
        if let Some((object, why)) = new.iter().find_map(|(id, object)| Some((object, self.asked.get(id)?.as_ref()?))) {
            let text = format!("warning: the new point has unreadable files, as the old one had: {object}: {why}");
            self.env.notice(&text);
        }
    }
}

/// A source that cannot be asked must not stop the backups of a volume's own data.
fn or_warn(env: &Environment, found: Result<Option<String>>) -> Option<String> {
    let warn = |error| env.notice(&format!("warning: imported files were not checked: {error:#}"));
    found.map_err(warn).ok().flatten()
}

/// The points of a copy that a branch no longer has, newest first, by the point that takes their place: the branch's
/// newest one, and a snapshot of the same name.
fn successions(family: &Family, branch: &Branch, copied: &Branch) -> BTreeMap<u64, Vec<u64>> {
    let mut all = BTreeMap::<u64, Vec<u64>>::new();
    for (old, point) in copied.kept().rev().filter(|(old, _)| branch.kept().all(|(kept, _)| kept != *old)) {
        let namesakes = branch.kept().filter(|(_, new)| new.names.iter().any(|name| point.names.contains(name)));
        for new in BTreeSet::from_iter(namesakes.map(|(new, _)| new).chain(family.newest(branch))) {
            all.entry(new).or_default().push(old);
        }
    }
    all
}

/// The objects of `new` whose keys `old` has in any version, and the others.
fn split_by_keys(new: &ExternalSet, old: &ExternalSet) -> (ExternalSet, ExternalSet) {
    let keys = BTreeSet::from_iter(old.values().map(|object| (object.source.as_str(), object.key.as_str())));
    let (mut known, mut added) = (ExternalSet::new(), ExternalSet::new());
    for (id, object) in new {
        let part = if keys.contains(&(object.source.as_str(), object.key.as_str())) { &mut known } else { &mut added };
        part.insert(*id, object.clone());
    }
    (known, added)
}

/// Fails if this catalog would take a point from a copy that is better than its successor. A lost object whose key the
/// old point never had costs nothing that it had, and must not keep the volume's own files out of the copy.
pub(super) async fn check_copy(cluster: Option<&AdminClient>, to: &BackupBucket, family: &Family) -> Result<()> {
    if family.sources.is_empty() {
        return Ok(());
    }
    let Some(copied) = to.family(family.id).await? else { return Ok(()) };
    let sources = sources_of(cluster, family);
    let mut probe = LossProbe { env: &to.env, sources: &sources, asked: BTreeMap::new() };
    for (number, branch) in &family.branches {
        let Some(before) = copied.branches.get(number) else { continue };
        for (successor, dropped) in successions(family, branch, before) {
            let found = async {
                let new = needed_by_point(to, family, successor).await?;
                let mut never_had = None;
                for number in dropped.into_iter().filter(|_| !new.is_empty()) {
                    let Ok(old) = needed_by_point(to, &copied, number).await else { continue };
                    let (known, added) = split_by_keys(&new, &old);
                    if let Some(lost) = probe.setback(&known, &old).await {
                        return Ok(Some(lost));
                    }
                    never_had = probe.losses(&added, &old).await.1.or(never_had);
                }
                match never_had {
                    Some(lost) => {
                        to.env.notice(&format!("warning: the new point has unreadable imported files: {lost}"))
                    }
                    None => probe.warn_of_losses(&new),
                }
                Ok(None)
            };
            let Some(lost) = or_warn(&to.env, found.await) else { continue };
            let remedy = match family.point(successor).and_then(|point| point.names.first()) {
                _ if branch.deleted => "Give".to_owned(),
                Some(name) => format!("{REMEDY}, and replace snapshot {name}; or give"),
                None => format!("{REMEDY}, and wait for a backup; or give"),
            };
            let name = &branch.spec.name;
            bail!("{name}@{successor}: {lost}; the destination keeps its earlier points. {remedy} --skip-damaged");
        }
    }
    Ok(())
}

/// Fails if a new snapshot of a volume would be worse than this point, which it is to replace.
pub async fn check_replacement(cluster: &AdminClient, volume: &str, (snapshot, old): (&str, u64)) -> Result<()> {
    let found = async {
        let linked = Vec::from_iter(externals::sources(cluster).await?.into_iter().flat_map(|source| source.families));
        if linked.is_empty() {
            return Ok(None);
        }
        let mut volumes = cluster.backups().await?;
        volumes.retain(|v| v.points.iter().any(|point| point.snapshots.iter().any(|name| name == snapshot)));
        let Some(own) = volumes.first().filter(|v| v.name == volume && linked.contains(&v.family)) else {
            return Ok(None);
        };
        let bucket = BackupBucket::of_volumes(cluster, &volumes).await?.pop().context("its store is gone")??;
        let family = bucket.family(own.family).await?.context("its catalog cannot be read")?;
        let (old, new) = (needed_by_point(&bucket, &family, old).await?, needed_by_volume(cluster, volume).await?);
        let sources = sources_of(Some(cluster), &family);
        let mut probe = LossProbe { env: &cluster.env, sources: &sources, asked: BTreeMap::new() };
        let lost = probe.setback(&new, &old).await;
        if lost.is_none() {
            probe.warn_of_losses(&new);
        }
        Ok(lost)
    };
    match or_warn(&cluster.env, found.await) {
        Some(lost) => {
            bail!("snapshot {snapshot} is kept, as a new one would be damaged: {lost}. {REMEDY}; or use another name")
        }
        None => Ok(()),
    }
}
