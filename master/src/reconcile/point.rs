//! Makes one restore point: all partitions are held at one instant (PROTOCOL 87), and their leaders upload images.

use super::{
    audit::check_images,
    catalog::{check_marker, delete_partial_uploads, open_checked},
    context::JobContext,
    family::{begin_point, log_backup, time_of},
};
use crate::{memory::BackupJob, stores::WholeStore};
use fusefs_cluster_state::{
    command::backup::{BackupCommand, FinishPoint},
    family::Family,
    record::Volume,
};
use fusefs_types::{
    Failure, FsError, Hlc, PartitionId, VolumeId,
    backup::{ImageRequest, ImageStore, PartitionImage, PointStep},
    cluster::{NodeCall, NodeReply},
};
use futures::future::{join_all, try_join_all};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Attempts to hold all partitions at once.
const HOLDS_MAX: u32 = 5;
/// Pause after the first one that fails. It doubles.
const HOLD_PAUSE: Duration = Duration::from_millis(250);

pub(super) async fn make_point(cx: &JobContext<'_>, volume: VolumeId) -> Result<(), Failure> {
    let Some(v) = cx.view(|s| s.volume(volume).cloned()) else { return Ok(()) };
    all_partitions(cx, &v, |_| PointStep::Wake).await?;
    let point = begin_point(cx, volume).await?;
    let made = fill_point(cx, &v, point).await;
    if made.is_err() {
        // If this fails too, the next attempt replaces the point.
        let _ = log_backup(cx, BackupCommand::Abort((volume, point))).await;
        delete_partial_uploads(cx, volume).await;
    }
    made
}

async fn fill_point(cx: &JobContext<'_>, v: &Volume, point: u64) -> Result<(), Failure> {
    let family = cx.view(|s| s.branch_of(v.id).map(|(family, _)| family.id)).ok_or("the volume is deleted")?;
    let store = open_checked(cx, family).await?;
    if cx.view(|s| s.awaits_point(v.id)) {
        check_images(cx, &store, family).await?;
    }
    let (stamps, bytes) = hold(cx, v).await?;
    let (held, at_ns, time) = (cx.clock.boot_ns(), cx.now_ns(), time_of(cx, family));
    // Parts that extend a living chain cannot be deleted, so attempts that keep failing begin new chains.
    let may_extend = !cx.memory.lock().backup.keeps_failing(BackupJob::Point(v.id));
    let damaged = cx.memory.lock().backup.damage.get(&family).map(|damage| damage.chains.clone()).unwrap_or_default();
    let sizes = v.partitions.iter().map(|p| cx.memory.lock().leaders.get(p).map_or(0, |l| l.memory)).collect();
    let commands = cx.view(|s| {
        let (family, branch) = s.branch_of(v.id)?;
        // A recovered partition has not executed all the commands of a diverged point.
        let newest = branch.kept().next_back().map(|(_, newest)| newest).filter(|newest| !newest.diverged);
        let previous = |p| newest.and_then(|newest| newest.images.iter().find(|i| i.partition == p)).copied();
        // A point that takes the place of a volume or of a snapshot builds on no image that may have decayed.
        let mut names = branch.kept().flat_map(|(_, point)| &point.names);
        let is_whole = branch.deleted || names.any(|name| branch.wanted.contains_key(name));
        let request = |(p, stamp): (&PartitionId, Hlc)| {
            let previous = previous(*p).filter(|i| !damaged.contains(&i.chain) && !is_whole);
            image_request(&store, family, (point, stamp), previous.filter(|i| may_extend || i.stamp == stamp))
        };
        Some(v.partitions.iter().zip(stamps).map(request).collect::<Vec<_>>())
    });
    let commands = v.partitions.iter().zip(commands.ok_or("the volume is deleted")?);
    let images = match try_join_all(commands.map(|(p, request)| upload(cx, v.id, *p, request))).await {
        Ok(images) => images,
        Err(why) => return Err(check_marker(cx, &store).await.err().unwrap_or(why)),
    };
    let finish = FinishPoint { volume: v.id, point, images, bytes, at_ns, time };
    log_backup(cx, BackupCommand::FinishSized((finish, sizes))).await?;
    cx.memory.lock().backup.paces.entry(v.id).or_default().begun = Some(held);
    Ok(())
}

/// The stamps that all partitions had at one instant, and the space of their files. Their leaders have captured that
/// state.
async fn hold(cx: &JobContext<'_>, v: &Volume) -> Result<(Vec<Hlc>, u64), Failure> {
    let mut why = Failure::default();
    for attempt in 0..HOLDS_MAX {
        if attempt > 0 {
            sleep_until(Instant::now() + HOLD_PAUSE * (1 << (attempt - 1))).await;
        }
        let held = join_all(v.partitions.iter().map(|p| take_step(cx, *p, PointStep::Hold))).await;
        let stamp = |reply: &Result<NodeReply, Failure>| match reply {
            Ok(NodeReply::Held(stamp)) => Some(*stamp),
            _ => None,
        };
        let stamps: Option<Vec<Hlc>> = held.iter().map(stamp).collect();
        // No partition has the stamp 0, so that only ends its hold.
        let release = |at| PointStep::Release(stamps.iter().flatten().nth(at).copied().unwrap_or_default());
        match (all_partitions(cx, v, release).await, &stamps) {
            (Ok(replies), Some(stamps)) => return Ok((stamps.clone(), captured_space(&replies))),
            (released, _) => why = held.into_iter().find_map(Result::err).or(released.err()).unwrap_or(why),
        }
    }
    Err(why)
}

/// The sum of the replies to a release.
fn captured_space(replies: &[NodeReply]) -> u64 {
    let space = |reply: &NodeReply| if let NodeReply::Tree(captured) = reply { captured.sum.stored } else { 0 };
    replies.iter().map(space).fold(0, u64::saturating_add)
}

/// Has all partitions take a step, which depends on their position. Waits for all, also if one fails.
async fn all_partitions(
    cx: &JobContext<'_>,
    v: &Volume,
    step: impl Fn(usize) -> PointStep,
) -> Result<Vec<NodeReply>, Failure> {
    let steps = v.partitions.iter().enumerate().map(|(at, p)| take_step(cx, *p, step(at)));
    join_all(steps).await.into_iter().collect()
}

async fn take_step(cx: &JobContext<'_>, partition: PartitionId, step: PointStep) -> Result<NodeReply, Failure> {
    cx.commands.command_leader(partition, &NodeCall::Point(partition, step)).await.map_err(|r| match r.error {
        FsError::Conflict | FsError::Overloaded => {
            format!("partition {partition} commits too slowly to be held").into()
        }
        error => format!("partition {partition} has no leader that responds: {error}").into(),
    })
}

/// The image of a partition. One without a command since its last image keeps that.
async fn upload(
    cx: &JobContext<'_>,
    volume: VolumeId,
    partition: PartitionId,
    request: ImageRequest,
) -> Result<PartitionImage, Failure> {
    if let Some(previous) = request.previous.filter(|previous| previous.stamp == request.stamp) {
        return Ok(previous);
    }
    let (point, step) = (request.point, PointStep::Upload(Box::new(request)));
    while cx.view(|s| s.branch_of(volume).is_some_and(|(_, b)| b.open == Some(point))) {
        match take_step(cx, partition, step.clone()).await? {
            NodeReply::Ok => {} // the metanode has waited for a while
            NodeReply::Image(image) => return Ok(image),
            NodeReply::Problems(why, cause) => {
                return Err(Failure { text: format!("partition {partition}: {}", why.join("; ")), cause });
            }
            _ => return Err(format!("partition {partition} answers something else than was asked").into()),
        }
    }
    Err("the restore point was aborted".into())
}

fn image_request(
    store: &WholeStore,
    family: &Family,
    at: (u64, Hlc),
    previous: Option<PartitionImage>,
) -> ImageRequest {
    let place = ImageStore { store: store.record.clone(), credentials: store.credentials.clone(), family: family.id };
    ImageRequest { at: place, generation: family.generation, point: at.0, stamp: at.1, previous }
}
