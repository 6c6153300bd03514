//! Restores the volumes of a store onto a cluster: first a plan, which changes nothing, and then the takeover.

use super::{
    needs::{ObjectSizes, listed, memory_left, needed_with_memory, shortage},
    room::MetanodeRoom,
    source::BackupBucket,
    warn_of_troubles,
};
use crate::{AdminClient, points::expect_backups};
use anyhow::{Context, Result, ensure};
use fusefs_points::catalogs::Family;
use fusefs_types::{
    backup::{BackedVolume, PointStatus, RestoreRequest, VolumeBackups},
    cluster::{
        MasterCall,
        point_call::{PointCall, RestoreChoice},
    },
};
use std::time::Duration;

/// How long the masters may work on a restore, which reads all catalogs.
const RESTORE_ATTEMPT: Duration = Duration::from_secs(120);
/// Pause between two queries for the progress of a restore.
const LOOK: Duration = Duration::from_millis(500);
/// An image is checked if it is at most this part of the memory: the command may run in a master's container.
const MEMORY_PART: u64 = 4;

/// What a restore would do.
pub struct RestorePlan<'a> {
    cluster: &'a AdminClient,
    request: RestoreRequest,
    choice: RestoreChoice,
    found: Vec<VolumeBackups>,
    /// Volumes that are left out, because they lack file data or room.
    refused: Vec<VolumeBackups>,
}

impl<'a> RestorePlan<'a> {
    /// Reads the catalogs and checks each volume's point. Warns of volumes that will be left out, and fails if all are.
    pub async fn check(cluster: &'a AdminClient, request: RestoreRequest, mut choice: RestoreChoice) -> Result<Self> {
        let mut request = RestoreRequest { dry_run: true, ..request };
        let mut found = ask(cluster, &request, &choice).await?;
        let known = cluster.backups().await?;
        let mut room = MetanodeRoom::of(&cluster.info().await?.nodes);
        let is_ready =
            |v: &VolumeBackups| known.iter().any(|k| (k.family, &k.name, k.state) == (v.family, &v.name, v.state));
        for v in found.iter_mut().filter(|v| v.state == BackedVolume::Live && !v.points.is_empty()) {
            if is_ready(v) {
                cluster.env.notice(&format!("volume {} is restored already, and stays as it is", v.name));
                continue;
            }
            // A volume that is being loaded has taken its room.
            let room = known.iter().all(|k| k.family != v.family).then_some(&mut room);
            let checked = check_point(cluster, &request, choice.generation, v).await;
            if !admit(checked, room, request.skip_damaged, &mut v.trouble) {
                choice.except.push(v.family);
            }
        }
        warn_of_troubles(&*cluster.env.observer, &found);
        let refused: Vec<VolumeBackups> = found.extract_if(.., |v| choice.except.contains(&v.family)).collect();
        request.points.retain(|(name, _)| refused.iter().all(|v| v.name != *name));
        let has_work = found.iter().any(|v| !v.points.is_empty() && !is_ready(v));
        ensure!(refused.is_empty() || has_work, "nothing was restored");
        Ok(RestorePlan { cluster, request, choice, found, refused })
    }

    /// Each volume's name, with the point that it is restored to.
    pub fn starts(&self) -> impl Iterator<Item = (&str, &PointStatus)> {
        let living = self.found.iter().filter(|v| v.state == BackedVolume::Live);
        living.filter_map(|v| Some((v.name.as_str(), start_of(v, &self.request.points)?)))
    }

    /// Takes the store over from its earlier cluster. The masters then load the volumes.
    pub async fn begin(self) -> Result<BegunRestore<'a>> {
        let RestorePlan { cluster, request, choice, refused, .. } = self;
        let skip_damaged = request.skip_damaged;
        let begun = ask(cluster, &RestoreRequest { dry_run: false, ..request }, &choice).await?;
        let unreadable =
            begun.iter().filter(|v| v.state == BackedVolume::Unreadable && !(skip_damaged && v.name.is_empty()));
        let name = |v: &VolumeBackups| if v.name.is_empty() { format!("family {}", v.family) } else { v.name.clone() };
        let left_out = refused.iter().chain(unreadable).map(name).collect();
        Ok(BegunRestore { cluster, begun, left_out })
    }
}

/// A restore that the masters carry out.
pub struct BegunRestore<'a> {
    cluster: &'a AdminClient,
    begun: Vec<VolumeBackups>,
    /// Names of the volumes and families that it does not restore.
    pub left_out: Vec<String>,
}

impl BegunRestore<'_> {
    /// Waits until its volumes are ready, and returns them. It is an error if one cannot be loaded.
    pub async fn finish(&self) -> Result<Vec<VolumeBackups>> {
        follow(self.cluster, &self.begun).await
    }
}

async fn ask(cluster: &AdminClient, request: &RestoreRequest, choice: &RestoreChoice) -> Result<Vec<VolumeBackups>> {
    let call = MasterCall::Points(PointCall::Restore(request.clone(), choice.clone()));
    expect_backups(cluster.call_within(call, RESTORE_ATTEMPT).await?)
}

/// The point that a volume is restored to.
fn start_of<'a>(v: &'a VolumeBackups, chosen: &[(String, u64)]) -> Option<&'a PointStatus> {
    v.points.iter().find(|point| chosen.contains(&(v.name.clone(), point.number))).or(v.points.last())
}

/// What the images of a point say.
struct CheckedPoint {
    /// What file data it lacks, and the newest earlier point that has all.
    lack: Option<String>,
    /// Memory of each partition.
    memory: Vec<u64>,
    replicas: u32,
}

/// Whether a volume is restored. `trouble` gets the warning.
fn admit(
    checked: Result<CheckedPoint>,
    room: Option<&mut MetanodeRoom>,
    skip_damaged: bool,
    trouble: &mut String,
) -> bool {
    let (is_admitted, why) = match checked {
        Err(error) => (true, Some(format!("its file data and size were not checked ({error:#}); run `fusefs fsck`"))),
        Ok(CheckedPoint { lack: Some(why), .. }) if !skip_damaged => {
            (false, Some(format!("{why}; --skip-damaged restores it with unreadable files")))
        }
        Ok(point) => match room.map_or(Ok(()), |room| room.reserve(point.memory, point.replicas)) {
            Ok(()) => (true, point.lack),
            Err(why) => (false, Some(why)),
        },
    };
    if let Some(why) = why {
        *trouble = why;
    }
    is_admitted
}

/// Loads the point that a volume is restored to.
async fn check_point(
    cluster: &AdminClient,
    request: &RestoreRequest,
    generation: Option<u64>,
    v: &VolumeBackups,
) -> Result<CheckedPoint> {
    let mut bucket = BackupBucket::through(cluster, request.store.clone()).await?;
    bucket.generation = generation;
    let family = bucket.family(v.family).await?.context("its catalog is gone")?;
    let (present, start) =
        (listed(&*bucket.data(&family)?).await?, start_of(v, &request.points).map_or(0, |p| p.number));
    let (lack, memory) = load(&bucket, &family, start, &present).await?;
    let mut lack = lack.map(|why| format!("in point {start}, {why}"));
    if let Some(why) = &mut lack {
        for before in v.points.iter().rev().map(|point| point.number).filter(|number| *number < start) {
            if matches!(load(&bucket, &family, before, &present).await, Ok((None, _))) {
                *why += &format!("; --point {}@{before} is complete", v.name);
                break;
            }
        }
    }
    let own = family.branches.values().find(|branch| !branch.deleted && branch.spec.name == v.name);
    Ok(CheckedPoint { lack, memory, replicas: own.map_or(1, |branch| branch.replicas.unwrap_or(branch.spec.replicas)) })
}

/// The file data that a point lacks, and the memory of its partitions.
async fn load(
    bucket: &BackupBucket,
    family: &Family,
    point: u64,
    present: &ObjectSizes,
) -> Result<(Option<String>, Vec<u64>)> {
    let (mut all, mut sizes) = (ObjectSizes::new(), Vec::new());
    for image in &family.point(point).context("the point has expired")?.images {
        ensure!(memory_left().is_none_or(|left| image.bytes <= left / MEMORY_PART), "too little memory here");
        let loaded = needed_with_memory(&*bucket.whole, family.id, *image).await;
        let (objects, memory) = loaded.map_err(anyhow::Error::msg)?;
        all.extend(objects);
        sizes.push(memory);
    }
    Ok((shortage(&all, present), sizes))
}

/// Waits until each volume of a restore is ready or has failed.
async fn follow(cluster: &AdminClient, begun: &[VolumeBackups]) -> Result<Vec<VolumeBackups>> {
    let (mut every, mut progress) = (tokio::time::interval(LOOK), cluster.env.begin(("restored", "volumes"), 0));
    loop {
        every.tick().await;
        let all = cluster.backups().await;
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
