//! `fusefs backup restore`.

use super::{
    age,
    needs::{ObjectSizes, listed, memory_left, needed_with_memory, shortage},
    print_troubles,
    room::MetanodeRoom,
    source::BackupBucket,
};
use crate::{
    args::RestoreArgs,
    cluster::ClusterClient,
    cmd::{
        points::expect_backups,
        store::{self, parse_url},
        volume::ask_for,
    },
    out::plain,
    progress::Progress,
    show::{self, json},
    table::Table,
};
use anyhow::{Context, Result, bail, ensure};
use fusefs_master::catalogs::{Family, backups_json};
use fusefs_types::{
    FsError,
    backup::{BackedVolume, PointStatus, RestoreOrder, VolumeBackups},
    cluster::{
        MasterCall, StoreCoding, StoreRecord,
        point_call::{PointCall, RestoreChoice},
    },
};
use std::time::Duration;

/// How long the masters may work on a restore, which reads all catalogs.
const RESTORE_ATTEMPT: Duration = Duration::from_secs(120);
/// Between two questions how far a restore is.
const LOOK: Duration = Duration::from_millis(500);
/// An image is checked if it is at most this part of the memory: the command may run in a master's container.
const MEMORY_PART: u64 = 4;

pub(super) async fn run(a: RestoreArgs) -> Result<()> {
    let RestoreArgs { name, region, credential, force, skip_damaged, point: points, .. } = a;
    let store = StoreRecord { name, region, credential, path_style: !a.virtual_hosted, ..parse_url(&a.url)? };
    let coding = StoreCoding::given(None, a.encrypt.as_deref()).map_err(crate::misuse::Misuse::error)?;
    let store = a.sse.apply(store)?.with_coding(&coding);
    let cluster = ClusterClient::new(&a.cluster)?;
    let mut order = RestoreOrder { store, dry_run: true, force, skip_damaged, points };
    let mut choice = RestoreChoice { volumes: a.volume, except: Vec::new(), generation: a.generation };
    let mut found = ask(&cluster, &order, &choice).await?;
    let known = expect_backups(cluster.call(MasterCall::ListBackups).await?)?;
    let mut room = MetanodeRoom::of(&crate::cmd::removal::info(&cluster).await?.nodes);
    let is_ready =
        |v: &VolumeBackups| known.iter().any(|k| (k.family, &k.name, k.state) == (v.family, &v.name, v.state));
    for v in found.iter_mut().filter(|v| v.state == BackedVolume::Live && !v.points.is_empty()) {
        if is_ready(v) {
            eprintln!("volume {} is restored already, and stays as it is", plain(&v.name));
            continue;
        }
        // A volume that is being loaded has taken its room.
        let room = known.iter().all(|k| k.family != v.family).then_some(&mut room);
        if !admit(check_point(&cluster, &order, choice.generation, v).await, room, skip_damaged, &mut v.trouble) {
            choice.except.push(v.family);
        }
    }
    print_troubles(&found);
    let mut left: Vec<VolumeBackups> = found.extract_if(.., |v| choice.except.contains(&v.family)).collect();
    order.points.retain(|(name, _)| left.iter().all(|v| v.name != *name));
    ensure!(left.is_empty() || found.iter().any(|v| !v.points.is_empty() && !is_ready(v)), "nothing was restored");
    eprint!("{}", plan(&found, &order.points));
    if !a.yes {
        ask_for(&order.store.name, "Take the store over? The cluster that has used it can no longer do so.")?;
    }
    let begun = ask(&cluster, &RestoreOrder { dry_run: false, ..order.clone() }, &choice).await?;
    if a.keys.given().is_some() || a.sse.is_given() {
        let coding = store::coding::known(&cluster, &order.store.name).await?.unwrap_or(coding);
        store::add(&cluster, order.store.with_coding(&coding), a.keys.given()).await?;
    }
    let restored = follow(&cluster, &begun).await?;
    tell(&restored, a.output.json)?;
    crate::cmd::externals::warn_of_access(&cluster).await;
    for v in restored.iter().filter(|v| v.state == BackedVolume::Live) {
        if crate::cmd::externals::warn_of(&cluster, &v.name).await {
            eprintln!("the source was not asked; `fusefs fsck {}` names files whose objects are lost", plain(&v.name));
        }
    }
    left.extend(
        begun.into_iter().filter(|v| v.state == BackedVolume::Unreadable && !(skip_damaged && v.name.is_empty())),
    );
    let names: Vec<String> =
        left.into_iter().map(|v| if v.name.is_empty() { format!("family {}", v.family) } else { v.name }).collect();
    ensure!(names.is_empty(), "not restored: {}; the warnings above say why", names.join(", "));
    Ok(())
}

async fn ask(cluster: &ClusterClient, order: &RestoreOrder, choice: &RestoreChoice) -> Result<Vec<VolumeBackups>> {
    match cluster.ask(MasterCall::Points(PointCall::Restore(order.clone(), choice.clone())), RESTORE_ATTEMPT).await {
        Err(refusal) if refusal.error == FsError::UpgradeNeeded && *choice == RestoreChoice::default() => {
            expect_backups(cluster.call_within(MasterCall::Restore(order.clone()), RESTORE_ATTEMPT).await?)
        }
        Err(refusal) => bail!("{}", refusal.message),
        Ok(reply) => expect_backups(reply),
    }
}

fn tell(restored: &[VolumeBackups], as_json: bool) -> Result<()> {
    if as_json {
        return json(&restored.iter().map(backups_json).collect::<Vec<_>>());
    }
    let volumes = restored.iter().filter(|v| v.state == BackedVolume::Live).count();
    let snapshots: usize = restored.iter().flat_map(|v| &v.points).map(|point| point.snapshots.len()).sum();
    println!("{volumes} volume(s) and {snapshots} snapshot(s) are restored");
    for v in restored.iter().filter(|v| v.state == BackedVolume::Deleted && v.points.iter().any(|p| p.is_backup)) {
        eprintln!("volume {0} was deleted; `fusefs volume undelete {0}` brings it back", plain(&v.name));
    }
    Ok(())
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
    cluster: &ClusterClient,
    order: &RestoreOrder,
    generation: Option<u64>,
    v: &VolumeBackups,
) -> Result<CheckedPoint> {
    let mut bucket = BackupBucket::through(cluster, order.store.clone()).await?;
    bucket.generation = generation;
    let family = bucket.family(v.family).await?.context("its catalog is gone")?;
    let (present, start) = (listed(&*bucket.data(&family)?).await?, start_of(v, &order.points).map_or(0, |p| p.number));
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

/// Which point each volume is restored to.
fn plan(found: &[VolumeBackups], chosen: &[(String, u64)]) -> Table {
    let mut table = Table::new(&["VOLUME", ">POINT", ">AGE", ">USED"]);
    for v in found.iter().filter(|v| v.state == BackedVolume::Live) {
        if let Some(point) = start_of(v, chosen) {
            table.row([&v.name, &point.number, &age(point), &show::bytes(point.bytes)]);
        }
    }
    table
}

/// Waits until each volume of a restore is ready or has failed.
async fn follow(cluster: &ClusterClient, begun: &[VolumeBackups]) -> Result<Vec<VolumeBackups>> {
    let (mut every, mut progress) = (tokio::time::interval(LOOK), Progress::begin(("restored", "volumes"), 0));
    loop {
        every.tick().await;
        let all = cluster.call(MasterCall::ListBackups).await.and_then(expect_backups);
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
