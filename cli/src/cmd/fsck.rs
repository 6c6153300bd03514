//! `fusefs fsck`: metadata and objects against each other, while the volume is in use.

mod imported;
mod leaders;
mod names;
mod paths;
mod repair;
mod slices;
mod spool;

pub(super) use {leaders::VolumeLeaders, paths::HurtFile, repair::Correction};

use self::slices::ObjectSlices;
use super::checked::Checked;
use crate::{
    args::FsckArgs,
    cluster::{ClusterClient, components},
    progress::Progress,
    show::json,
};
use anyhow::{Error, Result, bail, ensure};
use fusefs_data_path::{
    ObjectStore,
    layout::{self, FormatError},
    object::StoreError,
};
use fusefs_types::{
    Incarnation, ObjectId, PartitionId, SessionId, VolumeId,
    backup::BackedVolume,
    cluster::{MasterCall, MasterReply, NodeCall, NodeReply, VolumeRecord},
    limits,
};
use serde_json::{Value, json as j};
use std::{
    collections::{BTreeMap, BTreeSet},
    process::ExitCode,
    sync::Arc,
    time::Duration,
};

/// Objects that are compared at a time. Each takes about 200 bytes.
const OBJECTS_AT_ONCE: usize = 1_000_000;
/// Objects of each kind of finding that are kept.
const FINDINGS_MAX: usize = 1_000_000;
/// Exit code when something is wrong with the data.
const DAMAGED: u8 = 4;
/// How long a metanode may look at the records of a partition. It looks at all of them.
const METADATA_MAX: Duration = Duration::from_secs(1800);
/// After so many objects in a row without an answer, no more are asked for.
const SILENT_MAX: usize = 20;
const SILENT: &str = "in a row without an answer";

#[derive(Default)]
pub(super) struct FsckFindings {
    pub problems: Vec<String>,
    pub corrections: Vec<Correction>,
    pub objects: usize,
    pub bodies: Bodies,
    /// Files whose objects are missing or damaged.
    pub files: Vec<HurtFile>,
    pub unreferenced: Vec<String>,
}

impl FsckFindings {
    /// Objects could not be checked. What is wrong with names is told all the same.
    fn without_objects(e: &Error) -> FsckFindings {
        let bodies = Bodies { unchecked: vec![format!("objects: {e:#}")], ..Bodies::default() };
        FsckFindings { bodies, ..FsckFindings::default() }
    }
    /// As JSON.
    pub fn value(&self) -> Value {
        let problems: Vec<&String> = self.problems.iter().chain(self.open().map(|c| &c.problem)).collect();
        j!({
            "problems": problems, "objects": self.objects, "missing": self.bodies.missing,
            "unreferenced": self.unreferenced, "damaged": self.bodies.damaged, "unchecked": self.bodies.unchecked,
            "files": self.files.iter().map(HurtFile::value).collect::<Vec<_>>(),
            "repairs": self.corrections.iter().map(Correction::value).collect::<Vec<_>>(),
        })
    }
    /// What is wrong and was not corrected.
    fn open(&self) -> impl Iterator<Item = &Correction> {
        self.corrections.iter().filter(|c| !c.repaired)
    }
    fn is_damaged(&self) -> bool {
        let bodies = self.bodies.missing.is_empty() && self.bodies.damaged.is_empty();
        !(self.problems.is_empty() && self.open().next().is_none() && bodies)
    }
}

/// What is wrong with objects that files use.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Bodies {
    pub missing: Vec<String>,
    pub damaged: Vec<String>,
    /// Neither good nor bad: the store or the partition did not say.
    pub unchecked: Vec<String>,
}

impl Bodies {
    /// Adds those of another slice. False: the check should not go on.
    fn add(&mut self, more: Bodies) -> bool {
        let has_given_up = more.unchecked.last().is_some_and(|line| line.ends_with(SILENT));
        self.missing.extend(more.missing);
        self.damaged.extend(more.damaged);
        self.unchecked.extend(more.unchecked);
        let is_full = self.missing.len() + self.damaged.len() + self.unchecked.len() > FINDINGS_MAX;
        self.unchecked.extend(is_full.then(|| "all other objects: there are too many findings".to_owned()));
        !has_given_up && !is_full
    }
}

/// What is wrong with one object.
enum Flaw {
    Missing,
    Damaged(String),
    Unchecked(String),
}

/// Exit code 0: clean, or all repaired (unreferenced objects only cost money); 4: metadata or data is damaged; 1: not
/// all could be checked.
pub async fn run(a: FsckArgs) -> Result<ExitCode> {
    let cluster = ClusterClient::new(&a.cluster)?;
    let volume = super::volume::expect_volume(cluster.call(MasterCall::GetVolume(a.volume.clone())).await?)?;
    let MasterReply::StoreAccess(store, credentials) = cluster.call(MasterCall::StoreAccess(volume.id)).await? else {
        bail!("unexpected answer")
    };
    let alone = store.part().is_some();
    let store = fusefs_data_path::object::open(&store, &credentials)?;
    let now = components().clock.wall_ns() / 1_000_000_000;
    let mut checked = if a.read_data { Checked::open(&volume, a.restart, now) } else { Checked::default() };
    let compared = compare(&cluster, &volume, &a).await;
    let objects = check(&cluster, &volume, (store, alone), a.read_data.then_some(&mut checked), OBJECTS_AT_ONCE).await;
    let mut report = objects.unwrap_or_else(|e| FsckFindings::without_objects(&e));
    if report.bodies.unchecked.is_empty() {
        checked.forget();
    }
    match imported::check(&cluster, &volume, &mut report.bodies.missing, &mut report.bodies.unchecked).await {
        Ok(files) => report.files.extend(files),
        Err(e) => report.bodies.unchecked.push(format!("imported files: {e:#}")),
    }
    match compared {
        Ok((corrections, unchecked)) => {
            report.corrections = corrections;
            report.bodies.unchecked.extend(unchecked);
        }
        Err(e) => report.bodies.unchecked.push(format!("names and link counts: {e:#}")),
    }
    if a.output.json {
        json(&report.value())?;
    } else {
        print(&a.volume, &report);
    }
    Ok(if report.is_damaged() {
        ExitCode::from(DAMAGED)
    } else if report.bodies.unchecked.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// Compares the partitions of a volume, and corrects what is safe if that is wanted. Also returns what could not be
/// compared.
async fn compare(
    cluster: &ClusterClient,
    volume: &VolumeRecord,
    a: &FsckArgs,
) -> Result<(Vec<Correction>, Vec<String>)> {
    let mut leaders = VolumeLeaders::of(cluster, volume.id).await?;
    let report = names::compare(&mut leaders, a.rate, volume.usage.inodes).await?;
    let sessions = names::sessions(&mut leaders).await?;
    let mut unchecked = Vec::new();
    if report.unchecked > 0 {
        unchecked.push(format!("{} inodes that changed all the time, or were too many", report.unchecked));
    }
    if report.more > 0 {
        unchecked.push(format!("{} more contradictions between partitions: repair the others first", report.more));
    }
    Ok((repair::corrections(&mut leaders, &report, &sessions, a.repair).await, unchecked))
}

/// `alone`: the store has only the objects of this volume.
async fn check(
    cluster: &ClusterClient,
    volume: &VolumeRecord,
    (store, alone): (Arc<dyn ObjectStore>, bool),
    mut checked: Option<&mut Checked>,
    at_once: usize,
) -> Result<FsckFindings> {
    let MasterReply::Volumes(volumes) = cluster.call(MasterCall::ListVolumes).await? else {
        bail!("unexpected answer")
    };
    let (family, is_known) = family_of(cluster, volume, alone).await;
    let shares = |v: &&VolumeRecord| {
        v.id != volume.id && (family.contains(&v.name) || (!alone && v.store == volume.store && !v.has_own_prefix()))
    };
    let others: Vec<VolumeId> = volumes.iter().filter(shares).map(|v| v.id).collect();
    let mut found = FsckFindings { problems: check_partitions(cluster, volume.id).await?, ..FsckFindings::default() };
    let in_use = async |partition: PartitionId, id: ObjectId| -> Result<bool> {
        // The partition may be newer than the check.
        let call = NodeCall::LivingObjects(partition, before(&id), 1);
        match VolumeLeaders::of(cluster, volume.id).await?.ask(partition, &call).await? {
            NodeReply::Objects(found) => Ok(found.contains(&id)),
            _ => bail!("unexpected answer"),
        }
    };
    let mut slices = ObjectSlices::read(cluster, &*store, (volume.id, &others), at_once).await?;
    let mut homes = BTreeMap::new();
    while let Some(slice) = slices.next_slice()? {
        let bodies = look_at_all(&*store, &slice.used, &slice.listed, checked.as_deref_mut(), &in_use).await;
        let keys = bodies.missing.iter().chain(&bodies.damaged).filter_map(|line| line.split(':').next());
        homes.extend(keys.filter_map(|key| slice.used.get_key_value(&ObjectId::parse(key)?)));
        let room = if is_known { FINDINGS_MAX - found.unreferenced.len() } else { 0 };
        found.unreferenced.extend(slice.unreferenced.iter().take(room).map(ObjectId::key));
        found.objects += slice.used.len();
        if !found.bodies.add(bodies) {
            break;
        }
    }
    found.unreferenced.sort();
    found.files = name_files(cluster, volume, &homes, &mut found.bodies).await;
    Ok(found)
}

/// What each partition finds wrong with its own records.
async fn check_partitions(cluster: &ClusterClient, volume: VolumeId) -> Result<Vec<String>> {
    let (mut leaders, mut problems) = (VolumeLeaders::of(cluster, volume).await?, Vec::new());
    for partition in leaders.partitions() {
        eprintln!("checking partition {partition}");
        let asked = leaders.ask_within(partition, &NodeCall::Fsck(partition), METADATA_MAX).await?;
        let NodeReply::Problems(found) = asked else { bail!("unexpected answer") };
        problems.extend(found.into_iter().map(|t| format!("partition {partition}: {t}")));
    }
    Ok(problems)
}

/// Names of the volumes that share objects with this one. False: a deleted volume's snapshots may have objects beside
/// its own, and no partition knows these.
async fn family_of(cluster: &ClusterClient, volume: &VolumeRecord, alone: bool) -> (Vec<String>, bool) {
    // Masters of earlier versions have no restore points.
    let all = cluster.call(MasterCall::ListBackups).await.and_then(super::points::expect_backups).unwrap_or_default();
    let family = all.iter().find(|v| v.name == volume.name && v.state == BackedVolume::Live).map(|v| v.family);
    let (live, others): (Vec<_>, Vec<_>) = all.iter().partition(|v| v.state == BackedVolume::Live);
    let names = live.into_iter().filter(|v| Some(v.family) == family).map(|v| v.name.clone()).collect();
    (names, others.into_iter().all(|v| Some(v.family) != family && (alone || v.store != volume.store)))
}

/// The files that use the objects that are missing or damaged.
async fn name_files(
    cluster: &ClusterClient,
    volume: &VolumeRecord,
    homes: &BTreeMap<ObjectId, PartitionId>,
    bodies: &mut Bodies,
) -> Vec<HurtFile> {
    let mut lost: BTreeMap<PartitionId, Vec<ObjectId>> = BTreeMap::new();
    for (id, partition) in homes {
        lost.entry(*partition).or_default().push(*id);
    }
    if lost.is_empty() {
        return Vec::new();
    }
    let found = async { paths::hurt_files(&mut VolumeLeaders::of(cluster, volume.id).await?, &lost).await };
    let (files, why) = match found.await {
        Ok((files, is_cut)) => (files, is_cut.then(|| "there are too many to list them all".to_owned())),
        Err(e) => (Vec::new(), Some(format!("{e:#}"))),
    };
    bodies.unchecked.extend(why.map(|why| format!("paths of the files that use these objects: {why}")));
    files
}

/// The largest id below `id`.
fn before(id: &ObjectId) -> Option<ObjectId> {
    let (session, incarnation) = (id.session, id.incarnation);
    if let Some(counter) = id.counter.checked_sub(1) {
        return Some(ObjectId { session, incarnation, counter });
    }
    if let Some(n) = incarnation.0.checked_sub(1) {
        return Some(ObjectId { session, incarnation: Incarnation(n), counter: u64::MAX });
    }
    let session = SessionId(session.0.checked_sub(1)?);
    Some(ObjectId { session, incarnation: Incarnation(u32::MAX), counter: u64::MAX })
}

/// Looks for the objects that are not in `listed`, or reads all of them but those that are `checked` already. `in_use`
/// asks a partition whether an object still has bytes of a file: files are deleted meanwhile, and the metanodes delete
/// their objects.
async fn look_at_all(
    store: &dyn ObjectStore,
    objects: &BTreeMap<ObjectId, PartitionId>,
    listed: &BTreeSet<ObjectId>,
    mut checked: Option<&mut Checked>,
    in_use: impl AsyncFn(PartitionId, ObjectId) -> Result<bool>,
) -> Bodies {
    let (mut found, mut silent, read_data) = (Bodies::default(), 0, checked.is_some());
    let known = |checked: &Option<&mut Checked>, id: &ObjectId| checked.as_ref().is_some_and(|c| c.has(id));
    let (all, before) = (objects.len() as u64, objects.keys().filter(|id| known(&checked, id)).count() as u64);
    let mut progress = Progress::begin(("read", "objects"), before);
    if before > 0 {
        let text = format!("resuming after {before} objects that an interrupted check has read (--restart: read all)");
        progress.say(&text);
    }
    let mut done = before;
    for (id, partition) in objects {
        let key = id.key();
        if listed.contains(id) && (!read_data || known(&checked, id)) {
            continue;
        }
        if read_data {
            progress.at(done, all);
            done += 1;
        }
        let mut flaw = look_at(store, id, read_data).await.err();
        if matches!(flaw, Some(Flaw::Damaged(_))) {
            flaw = look_at(store, id, read_data).await.err(); // the bytes may have been damaged on their way
        }
        if matches!(flaw, Some(Flaw::Missing | Flaw::Damaged(_))) {
            match in_use(*partition, *id).await {
                Ok(true) => {}
                Ok(false) => flaw = None,
                Err(e) => flaw = Some(Flaw::Unchecked(format!("{e:#}"))),
            }
        }
        silent = if matches!(flaw, Some(Flaw::Unchecked(_))) { silent + 1 } else { 0 };
        match flaw {
            None => checked.iter_mut().for_each(|checked| checked.add(id)),
            Some(Flaw::Missing) => found.missing.push(key.clone()),
            Some(Flaw::Damaged(why)) => found.damaged.push(format!("{key}: {why}")),
            Some(Flaw::Unchecked(why)) => found.unchecked.push(format!("{key}: {why}")),
        }
        if silent == SILENT_MAX {
            found.unchecked.push(format!("all after {key}: there were {SILENT_MAX} {SILENT}"));
            break;
        }
    }
    found
}

/// Reads one object, or its first byte.
async fn look_at(store: &dyn ObjectStore, id: &ObjectId, read_data: bool) -> Result<(), Flaw> {
    let range = (!read_data).then_some(0..1);
    let body = store.get(&id.key(), range).await.map_err(|e| match e {
        StoreError::NotFound => Flaw::Missing,
        StoreError::Damaged => Flaw::Damaged(e.to_string()),
        // Refused, unreachable, too slow: that says nothing about the object.
        other => Flaw::Unchecked(other.to_string()),
    })?;
    if !read_data {
        return Ok(());
    }
    verify(id, &body).map_err(|e| match e.downcast_ref::<FormatError>() {
        Some(FormatError::Unknown) => Flaw::Unchecked(e.to_string()), // a newer fusefs wrote it
        _ => Flaw::Damaged(e.to_string()),
    })
}

/// Header, every frame's checksum, and the length.
pub(super) fn verify(id: &ObjectId, body: &bytes::Bytes) -> Result<()> {
    let header = layout::decode_header(body)?;
    ensure!(header.id == *id, "the body is that of object {}", header.id.key());
    let frames = layout::frames_of(0, header.plain_len);
    let plain: usize = layout::decode_frames(id, &frames, &body.slice(limits::OBJECT_HEADER_BYTES..))?
        .iter()
        .map(bytes::Bytes::len)
        .sum();
    ensure!(plain as u64 == header.plain_len, "{plain} bytes instead of {}", header.plain_len);
    Ok(())
}

fn print(volume: &str, r: &FsckFindings) {
    println!("volume {volume}: {} objects", r.objects);
    let section = |title: &str, lines: &[String]| {
        if !lines.is_empty() {
            println!("{} {title}", lines.len());
            lines.iter().take(20).for_each(|l| println!("  {l}"));
        }
    };
    section("metadata problem(s): ALARM", &r.problems);
    section("contradiction(s) between partitions: ALARM", &r.open().map(Correction::line).collect::<Vec<_>>());
    let repaired = r.corrections.iter().filter(|c| c.repaired).count();
    if repaired > 0 {
        println!("{repaired} contradiction(s) between partitions repaired");
    }
    section("object(s) missing although files use them: ALARM", &r.bodies.missing);
    section("damaged object(s): ALARM", &r.bodies.damaged);
    if !r.files.is_empty() {
        println!("{} file name(s) with missing or damaged data", r.files.len());
        r.files.iter().for_each(|file| println!("  {}", file.line()));
    }
    section("not checked; run it again", &r.bodies.unchecked);
    section(
        "object(s) in the store that no metadata names (uploads under way, or waiting to be swept; they only cost \
         space)",
        &r.unreferenced,
    );
    if !r.is_damaged() && r.bodies.unchecked.is_empty() {
        println!("clean: everything that metadata names is there");
    }
}

#[cfg(test)]
mod tests;
