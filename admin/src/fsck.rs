//! Checks metadata and objects against each other, while the volume is in use.

mod checked;
mod imported;
mod names;
mod paths;
mod repair;
mod slices;
mod spool;

pub use {paths::HurtFile, repair::Correction};

use self::{
    checked::Checked,
    slices::{ObjectSlice, ObjectSlices},
    spool::ObjectUse,
};
use crate::{
    AdminClient, Observer,
    client::{UNEXPECTED, leaders::VolumeLeaders},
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
    cluster::{NodeCall, NodeReply, VolumeRecord},
    limits,
};
use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

/// Objects that are compared at a time. Each takes about 200 bytes.
const OBJECTS_AT_ONCE: usize = 1_000_000;
/// Objects of each kind of finding that are kept.
const FINDINGS_MAX: usize = 1_000_000;
/// How long a metanode may look at the records of a partition. It looks at all of them.
const METADATA_MAX: Duration = Duration::from_secs(1800);
/// After this many objects in a row without a response, no more are requested.
const SILENT_MAX: usize = 20;

/// How a volume is checked.
#[derive(Clone, Debug, Default)]
pub struct FsckRequest {
    /// Corrects the contradictions between partitions that have a safe correction.
    pub repair: bool,
    /// Most records that are compared in a second; 0 = no limit.
    pub rate: u64,
    /// Reads every object and verifies its checksums.
    pub read_data: bool,
    /// Also reads the objects that an interrupted check has read.
    pub restart: bool,
    /// The directory below which a check notes the objects that it has read.
    pub state_dir: Option<PathBuf>,
}

/// What a check has found.
#[derive(Default)]
pub struct FsckFindings {
    /// What is wrong within a partition.
    pub problems: Vec<String>,
    /// What is wrong between partitions.
    pub corrections: Vec<Correction>,
    /// Objects that the partitions have records of.
    pub objects: usize,
    /// What is wrong with them.
    pub bodies: Bodies,
    /// Files whose objects are missing or damaged.
    pub files: Vec<HurtFile>,
    /// Keys of objects that no metadata names.
    pub unreferenced: Vec<String>,
}

impl FsckFindings {
    /// Objects could not be checked. What is wrong with names is reported all the same.
    fn without_objects(e: &Error) -> FsckFindings {
        let bodies = Bodies { unchecked: vec![format!("objects: {e:#}")], ..Bodies::default() };
        FsckFindings { bodies, ..FsckFindings::default() }
    }
    /// What is wrong and was not corrected.
    pub fn open(&self) -> impl Iterator<Item = &Correction> {
        self.corrections.iter().filter(|c| !c.repaired)
    }
    /// Whether metadata or file data is damaged.
    pub fn is_damaged(&self) -> bool {
        let bodies = self.bodies.missing.is_empty() && self.bodies.damaged.is_empty();
        !(self.problems.is_empty() && self.open().next().is_none() && bodies)
    }
}

/// What is wrong with objects that files use.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Bodies {
    /// Keys that the store lacks.
    pub missing: Vec<String>,
    /// Keys that cannot be read, each with the cause.
    pub damaged: Vec<String>,
    /// Neither good nor bad: the store or the partition did not say.
    pub unchecked: Vec<String>,
}

/// What is wrong with the objects of one slice.
#[derive(Debug, Default)]
struct SliceFindings {
    bodies: Bodies,
    /// The missing and the damaged ones.
    lost: Vec<(ObjectId, PartitionId)>,
    /// The store has stopped responding.
    has_given_up: bool,
}

impl Bodies {
    /// Adds those of another slice. False: there are too many to go on.
    fn add(&mut self, more: Bodies) -> bool {
        self.missing.extend(more.missing);
        self.damaged.extend(more.damaged);
        self.unchecked.extend(more.unchecked);
        let is_full = self.missing.len() + self.damaged.len() + self.unchecked.len() > FINDINGS_MAX;
        self.unchecked.extend(is_full.then(|| "all other objects: there are too many findings".to_owned()));
        !is_full
    }
}

/// What is wrong with one object.
enum Flaw {
    Missing,
    Damaged(String),
    Unchecked(String),
}

/// Checks the volume of this name. What cannot be checked is listed in the findings.
pub async fn check_volume(cluster: &AdminClient, name: &str, request: &FsckRequest) -> Result<FsckFindings> {
    let volume = cluster.volume(name).await?;
    let (store, credentials) = cluster.store_access(volume.id).await?;
    let alone = store.part().is_some();
    let store = cluster.env.stores.data(&store, &credentials)?;
    let now = cluster.env.world.clock.wall_ns() / 1_000_000_000;
    let mut checked =
        request.read_data.then(|| Checked::open(request.state_dir.as_deref(), &volume, request.restart, now));
    let compared = compare(cluster, &volume, request).await;
    let objects = check(cluster, &volume, (store, alone), checked.as_mut(), OBJECTS_AT_ONCE).await;
    let mut report = objects.unwrap_or_else(|e| FsckFindings::without_objects(&e));
    if let Some(checked) = checked.filter(|_| report.bodies.unchecked.is_empty()) {
        checked.forget();
    }
    match imported::check(cluster, &volume, &mut report.bodies.missing, &mut report.bodies.unchecked).await {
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
    Ok(report)
}

/// Compares the partitions of a volume, and corrects what is safe if that is wanted. Also returns what could not be
/// compared.
async fn compare(
    cluster: &AdminClient,
    volume: &VolumeRecord,
    request: &FsckRequest,
) -> Result<(Vec<Correction>, Vec<String>)> {
    let mut leaders = VolumeLeaders::of(cluster, volume.id).await?;
    let report = names::compare(&mut leaders, request.rate, volume.usage.inodes).await?;
    let sessions = names::sessions(&mut leaders).await?;
    let mut unchecked = Vec::new();
    if report.unchecked > 0 {
        unchecked.push(format!("{} inodes that changed all the time, or were too many", report.unchecked));
    }
    if report.more > 0 {
        unchecked.push(format!("{} more contradictions between partitions: repair the others first", report.more));
    }
    Ok((repair::corrections(&mut leaders, &report, &sessions, request.repair).await, unchecked))
}

/// `alone`: the store has only the objects of this volume.
async fn check(
    cluster: &AdminClient,
    volume: &VolumeRecord,
    (store, alone): (Arc<dyn ObjectStore>, bool),
    mut checked: Option<&mut Checked>,
    at_once: usize,
) -> Result<FsckFindings> {
    let mut found = FsckFindings { problems: check_partitions(cluster, volume.id).await?, ..FsckFindings::default() };
    let volumes = cluster.volumes().await?;
    let (family, is_known) = family_of(cluster, volume, alone).await.unwrap_or_else(|e| {
        found.bodies.unchecked.push(format!("objects that no metadata names: cannot list the restore points: {e:#}"));
        (Vec::new(), false)
    });
    let shares = |v: &&VolumeRecord| {
        v.id != volume.id && (family.contains(&v.name) || (!alone && v.store == volume.store && !v.has_own_prefix()))
    };
    let others: Vec<VolumeId> = volumes.iter().filter(shares).map(|v| v.id).collect();
    let in_use = async |partition: PartitionId, id: ObjectId| -> Result<bool> {
        // The partition may be newer than the check.
        let call = NodeCall::LivingObjects(partition, before(&id), 1);
        match VolumeLeaders::of(cluster, volume.id).await?.ask(partition, &call).await? {
            NodeReply::Objects(found) => Ok(found.contains(&id)),
            _ => bail!(UNEXPECTED),
        }
    };
    let mut slices = ObjectSlices::read(cluster, &*store, (volume.id, &others), at_once).await?;
    let mut homes = BTreeMap::new();
    while let Some(slice) = slices.next_slice()? {
        let flaws = look_at_all(&*cluster.env.observer, &*store, &slice, checked.as_deref_mut(), &in_use).await;
        homes.extend(flaws.lost);
        let room = if is_known { FINDINGS_MAX - found.unreferenced.len() } else { 0 };
        found.unreferenced.extend(slice.unreferenced.iter().take(room).map(ObjectId::key));
        found.objects += slice.used.len();
        if !found.bodies.add(flaws.bodies) || flaws.has_given_up {
            break;
        }
    }
    found.unreferenced.sort();
    found.files = name_files(cluster, volume, &homes, &mut found.bodies).await;
    Ok(found)
}

/// What each partition finds wrong with its own records.
async fn check_partitions(cluster: &AdminClient, volume: VolumeId) -> Result<Vec<String>> {
    let (mut leaders, mut problems) = (VolumeLeaders::of(cluster, volume).await?, Vec::new());
    for partition in leaders.partitions() {
        cluster.env.notice(&format!("checking partition {partition}"));
        let asked = leaders.ask_within(partition, &NodeCall::Fsck(partition), METADATA_MAX).await?;
        let NodeReply::Problems(found, _) = asked else { bail!(UNEXPECTED) };
        problems.extend(found.into_iter().map(|t| format!("partition {partition}: {t}")));
    }
    Ok(problems)
}

/// Names of the volumes that share objects with this one. False: a deleted volume's snapshots may have objects beside
/// its own, and no partition knows these.
async fn family_of(cluster: &AdminClient, volume: &VolumeRecord, alone: bool) -> Result<(Vec<String>, bool)> {
    let all = cluster.backups().await?;
    let family = all.iter().find(|v| v.name == volume.name && v.state == BackedVolume::Live).map(|v| v.family);
    let (live, others): (Vec<_>, Vec<_>) = all.iter().partition(|v| v.state == BackedVolume::Live);
    let names = live.into_iter().filter(|v| Some(v.family) == family).map(|v| v.name.clone()).collect();
    Ok((names, others.into_iter().all(|v| Some(v.family) != family && (alone || v.store != volume.store))))
}

/// The files that use the objects that are missing or damaged.
async fn name_files(
    cluster: &AdminClient,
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

/// Looks at the objects that are not listed with their whole size, or reads all but those that are `checked` already.
/// `in_use` asks a partition whether an object still has bytes of a file: files are deleted meanwhile, and the
/// metanodes delete their objects.
async fn look_at_all(
    observer: &dyn Observer,
    store: &dyn ObjectStore,
    ObjectSlice { used: objects, listed, .. }: &ObjectSlice,
    mut checked: Option<&mut Checked>,
    in_use: impl AsyncFn(PartitionId, ObjectId) -> Result<bool>,
) -> SliceFindings {
    let (mut found, mut silent, read_data) = (SliceFindings::default(), 0, checked.is_some());
    let known = |checked: &Option<&mut Checked>, id: &ObjectId| checked.as_ref().is_some_and(|c| c.has(id));
    let (all, before) = (objects.len() as u64, objects.keys().filter(|id| known(&checked, id)).count() as u64);
    let mut progress = observer.begin(("read", "objects"), before);
    if before > 0 {
        let text = format!("resuming after {before} objects that an interrupted check has read (--restart: read all)");
        progress.say(&text);
    }
    let mut done = before;
    for (id, ObjectUse { partition, least }) in objects {
        let is_whole = listed.get(id).map(|size| size >= least);
        if is_whole == Some(true) && (!read_data || known(&checked, id)) {
            continue;
        }
        if read_data {
            progress.at(done, all);
            done += 1;
        }
        let look = || look_at(store, id, (u64::from(*least), is_whole == Some(false)), read_data);
        let mut flaw = look().await.err();
        if matches!(flaw, Some(Flaw::Damaged(_))) {
            flaw = look().await.err(); // the bytes may have been damaged on their way
        }
        if matches!(flaw, Some(Flaw::Missing | Flaw::Damaged(_))) {
            match in_use(*partition, *id).await {
                Ok(true) => found.lost.push((*id, *partition)),
                Ok(false) => flaw = None,
                Err(e) => flaw = Some(Flaw::Unchecked(format!("{e:#}"))),
            }
        }
        silent = if matches!(flaw, Some(Flaw::Unchecked(_))) { silent + 1 } else { 0 };
        let (key, bodies) = (id.key(), &mut found.bodies);
        match flaw {
            None => checked.iter_mut().for_each(|checked| checked.add(id)),
            Some(Flaw::Missing) => bodies.missing.push(key.clone()),
            Some(Flaw::Damaged(why)) => bodies.damaged.push(format!("{key}: {why}")),
            Some(Flaw::Unchecked(why)) => bodies.unchecked.push(format!("{key}: {why}")),
        }
        if silent == SILENT_MAX {
            bodies.unchecked.push(format!("all after {key}: there were {SILENT_MAX} in a row without an answer"));
            found.has_given_up = true;
            break;
        }
    }
    found
}

/// Reads one object, or the last of its `least` bytes. `was_short`: the listing gave it fewer.
async fn look_at(
    store: &dyn ObjectStore,
    id: &ObjectId,
    (least, was_short): (u64, bool),
    read_data: bool,
) -> Result<(), Flaw> {
    let (key, range) = (id.key(), (!read_data).then_some(least.saturating_sub(1)..least));
    let body = store.get(&key, range).await.map_err(|e| match e {
        StoreError::NotFound => Flaw::Missing,
        StoreError::Damaged | StoreError::Archived => Flaw::Damaged(e.to_string()),
        // Refused, unreachable, too slow: that says nothing about the object.
        other => Flaw::Unchecked(other.to_string()),
    })?;
    if body.is_empty() {
        return Err(Flaw::Damaged(FormatError::Cut.to_string()));
    }
    if read_data {
        verify(id, &body).map_err(|e| match e.downcast_ref::<FormatError>() {
            Some(FormatError::Unknown) => Flaw::Unchecked(e.to_string()), // a newer fusefs wrote it
            _ => Flaw::Damaged(e.to_string()),
        })?;
    }
    // It was repaired since the listing, or it is archived and has a temporary copy, which expires.
    if was_short {
        let now = store.list(&key, None, 1).await.map_err(|e| Flaw::Unchecked(e.to_string()))?;
        if now.iter().any(|(found, size)| *found == key && *size < least) {
            return Err(Flaw::Damaged("the store lists the object as cut or archived".into()));
        }
    }
    Ok(())
}

/// Header, every frame's checksum, and the length.
pub(crate) fn verify(id: &ObjectId, body: &bytes::Bytes) -> Result<()> {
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

#[cfg(test)]
mod tests;
