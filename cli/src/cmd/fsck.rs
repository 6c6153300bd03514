//! `fusefs fsck`: metadata and objects against each other, while the volume is in use.

mod leaders;
mod names;
mod paths;
mod repair;

pub(super) use {leaders::VolumeLeaders, paths::HurtFile, repair::Correction};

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
    Incarnation, ObjectId, PartitionId, SessionId,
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

/// Objects asked of a partition at once.
const PAGE: u32 = 4096;
/// Keys asked of the store at once.
const KEYS: usize = 1000;
/// Exit code when something is wrong with the data.
const DAMAGED: u8 = 4;
/// How long a metanode may look at the records of a partition. It looks at all of them.
const METADATA_MAX: Duration = Duration::from_secs(1800);
/// After so many objects in a row without an answer, no more are asked for.
const SILENT_MAX: usize = 20;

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
    let objects = check(&cluster, &volume, (store, alone), a.read_data.then_some(&mut checked)).await;
    let mut report = objects.unwrap_or_else(|e| FsckFindings::without_objects(&e));
    if report.bodies.unchecked.is_empty() {
        checked.forget();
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
    checked: Option<&mut Checked>,
) -> Result<FsckFindings> {
    // The store is listed first. An object that is committed after that is not in the list, and is asked for by its key
    // below. One that is deleted after that is in the list, and at most counts as unreferenced.
    let keys = list(&*store).await?;
    let mut problems = Vec::new();
    let mut ours = BTreeMap::new();
    let mut all = BTreeSet::new();
    let MasterReply::Volumes(volumes) = cluster.call(MasterCall::ListVolumes).await? else {
        bail!("unexpected answer")
    };
    let (family, is_known) = family_of(cluster, volume, alone).await;
    let here = |v: &&VolumeRecord| {
        v.id == volume.id || family.contains(&v.name) || (!alone && v.store == volume.store && !v.has_own_prefix())
    };
    for v in volumes.iter().filter(here) {
        let mut leaders = VolumeLeaders::of(cluster, v.id).await?;
        for partition in leaders.partitions() {
            let objects = objects(&mut leaders, partition).await?;
            all.extend(objects.iter().copied());
            if v.id == volume.id {
                eprintln!("partition {partition}: {} objects", objects.len());
                ours.extend(objects.into_iter().map(|id| (id, partition)));
                let asked = leaders.ask_within(partition, &NodeCall::Fsck(partition), METADATA_MAX).await?;
                let NodeReply::Problems(found) = asked else { bail!("unexpected answer") };
                problems.extend(found.into_iter().map(|t| format!("partition {partition}: {t}")));
            }
        }
    }
    let MasterReply::Map(map) = cluster.call(MasterCall::GetMap(volume.id)).await? else { bail!("unexpected answer") };
    let in_use = async |partition: PartitionId, id: ObjectId| -> Result<bool> {
        let call = NodeCall::LivingObjects(partition, before(&id), 1);
        match cluster.ask_leader(&map, partition, call).await? {
            NodeReply::Objects(found) => Ok(found.contains(&id)),
            _ => bail!("unexpected answer"),
        }
    };
    let mut bodies = look_at_all(&*store, &ours, &keys, checked, in_use).await;
    let files = name_files(cluster, volume, &ours, &mut bodies).await;
    let is_unreferenced = |k: &&String| is_known && ObjectId::parse(k).is_some_and(|id| !all.contains(&id));
    let unreferenced = keys.keys().filter(is_unreferenced).cloned().collect();
    Ok(FsckFindings { problems, corrections: Vec::new(), objects: ours.len(), bodies, files, unreferenced })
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
    let keys = bodies.missing.iter().chain(&bodies.damaged).filter_map(|line| line.split(':').next());
    for (id, partition) in keys.filter_map(|key| homes.get_key_value(&ObjectId::parse(key)?)) {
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

async fn list(store: &dyn ObjectStore) -> Result<BTreeMap<String, u64>> {
    let mut keys = BTreeMap::new();
    loop {
        let after = keys.last_key_value().map(|(k, _): (&String, &u64)| k.clone());
        let page = store.list("", after.as_deref(), KEYS).await?;
        let done = page.len() < KEYS;
        keys.extend(page);
        if done {
            return Ok(keys);
        }
    }
}

async fn objects(leaders: &mut VolumeLeaders<'_>, partition: PartitionId) -> Result<Vec<ObjectId>> {
    let mut all: Vec<ObjectId> = Vec::new();
    loop {
        let call = NodeCall::ListObjects(partition, all.last().copied(), PAGE);
        let NodeReply::Objects(page) = leaders.ask(partition, &call).await? else { bail!("unexpected answer") };
        let done = page.len() < PAGE as usize;
        all.extend(page);
        if done {
            return Ok(all);
        }
    }
}

/// Looks for the objects that are not in `listed`, or reads all of them but those that are `checked` already. `in_use`
/// asks a partition whether an object still has bytes of a file: files are deleted meanwhile, and the metanodes delete
/// their objects.
async fn look_at_all(
    store: &dyn ObjectStore,
    objects: &BTreeMap<ObjectId, PartitionId>,
    listed: &BTreeMap<String, u64>,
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
        if listed.contains_key(&key) && (!read_data || known(&checked, id)) {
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
            found.unchecked.push(format!("all after {key}: there were {SILENT_MAX} in a row without an answer"));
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
fn verify(id: &ObjectId, body: &bytes::Bytes) -> Result<()> {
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
mod tests {
    use super::*;
    use bytes::Bytes;
    use fusefs_data_path::object::{Kept, MemoryStore, PutMode};
    use fusefs_meta_client::{CallError, Components, EventStream, MapStream, Transport};
    use fusefs_types::{
        FsError, Ino, KeyRange, NodeId, ReplicaId, StoreId, VolumeId,
        answered::{AnsweredBatch, BatchAnswer},
        cluster::{MasterRefusal, Member, PartitionInfo, VolumeMap, VolumeState},
        ops::{Envelope, PartitionUsage, Read, ReadReply, Reply, ReplyHead, Write, WriteReply},
        txn::{PartReply, TxnMessage},
    };
    use std::{
        ops::Range,
        sync::atomic::{AtomicU32, Ordering},
    };

    /// A store that answers everything with an error.
    struct Away(StoreError);

    #[async_trait::async_trait]
    impl ObjectStore for Away {
        async fn put(&self, _: &str, _: Bytes, _: PutMode) -> Result<(), StoreError> {
            Err(self.0.clone())
        }
        async fn get(&self, _: &str, _: Option<Range<u64>>) -> Result<Bytes, StoreError> {
            Err(self.0.clone())
        }
        async fn delete_each(&self, _: &[String]) -> Result<Vec<Kept>, StoreError> {
            Err(self.0.clone())
        }
        async fn list(&self, _: &str, _: Option<&str>, _: usize) -> Result<Vec<(String, u64)>, StoreError> {
            Err(self.0.clone())
        }
    }

    /// A cluster with one partition. Its metanode answers each third question: before it is always starting.
    #[derive(Default)]
    struct Starting(AtomicU32);

    #[async_trait::async_trait]
    impl Transport for Starting {
        async fn master(
            &self,
            _: &str,
            _: Envelope,
            call: &MasterCall,
        ) -> Result<Result<MasterReply, MasterRefusal>, CallError> {
            let member = Member { replica: ReplicaId(5), node: NodeId(1), addr: "metanode:1".into() };
            let partition = PartitionInfo {
                id: PartitionId(4),
                volume: VolumeId(3),
                ranges: vec![KeyRange::inos(1, 1 << 40)],
                members: vec![member],
                leader: Some(ReplicaId(5)),
            };
            Ok(Ok(match call {
                MasterCall::ListVolumes => MasterReply::Volumes(vec![volume()]),
                _ => MasterReply::Map(VolumeMap { volume: VolumeId(3), generation: 1, partitions: vec![partition] }),
            }))
        }
        async fn node(&self, _: &str, _: Envelope, call: &NodeCall) -> Result<Reply<NodeReply>, CallError> {
            let asked = self.0.fetch_add(1, Ordering::Relaxed) + 1;
            let result = match call {
                _ if !asked.is_multiple_of(3) => Err(FsError::Unavailable.into()),
                NodeCall::Fsck(_) => Ok(NodeReply::Problems(vec!["a loop".into()])),
                _ => Ok(NodeReply::Objects(Vec::new())),
            };
            Ok(Reply { head: ReplyHead::default(), result })
        }
        async fn write(&self, _: &str, _: Envelope, _: &Write) -> Result<Reply<WriteReply>, CallError> {
            Err(CallError::unsent("not asked"))
        }
        async fn read(&self, _: &str, _: Envelope, _: PartitionId, _: &Read) -> Result<Reply<ReadReply>, CallError> {
            Err(CallError::unsent("not asked"))
        }
        async fn answered(
            &self,
            _: &str,
            _: Envelope,
            _: PartitionId,
            _: &AnsweredBatch,
            _: &[Ino],
        ) -> Result<Reply<BatchAnswer>, CallError> {
            Err(CallError::unsent("not asked"))
        }
        async fn peer(&self, _: &str, _: Envelope, _: &TxnMessage) -> Result<Reply<PartReply>, CallError> {
            Err(CallError::unsent("not asked"))
        }
        async fn events(&self, _: &str, _: Envelope) -> Result<EventStream, CallError> {
            Err(CallError::unsent("not asked"))
        }
        async fn watch_map(&self, _: &str, _: Envelope, _: VolumeId) -> Result<MapStream, CallError> {
            Err(CallError::unsent("not asked"))
        }
    }

    fn volume() -> VolumeRecord {
        VolumeRecord {
            id: VolumeId(3),
            name: "home".into(),
            state: VolumeState::Ready,
            store: StoreId(1),
            capacity: 0,
            inodes: 0,
            replicas: 1,
            missing: 0,
            backup: Default::default(),
            hash_key: [0; 16],
            redundancy: String::new(),
            labels: Vec::new(),
            usage: PartitionUsage::default(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_check_waits_for_a_metanode_that_is_starting() {
        let components = Components { transport: Arc::new(Starting::default()), ..components() };
        let cluster = ClusterClient::over(components, vec!["master:1".into()], Bytes::new().into());
        let found = check(&cluster, &volume(), (MemoryStore::new(), false), None).await.unwrap();
        assert_eq!(found.problems, ["partition 4: a loop"]);
    }

    fn id(counter: u64) -> ObjectId {
        ObjectId { session: SessionId(7), incarnation: Incarnation(1), counter }
    }

    fn ids(counters: std::ops::RangeInclusive<u64>) -> BTreeMap<ObjectId, PartitionId> {
        counters.map(|n| (id(n), PartitionId(1))).collect()
    }

    #[tokio::test]
    async fn files_that_are_deleted_meanwhile_are_no_alarm() {
        let store = MemoryStore::new();
        let good = layout::encode(&id(1), Ino(2), 4, [&b"data"[..]].into_iter());
        for (counter, body) in [(1, good.clone()), (4, good.clone()), (5, good.slice(..70))] {
            store.put(&id(counter).key(), body, PutMode::Any).await.unwrap();
        }
        // 2 and 3 are missing, 4 and 5 damaged; the files of 3 and 5 were deleted.
        let in_use = async |_: PartitionId, id: ObjectId| -> Result<bool> { Ok(id.counter.is_multiple_of(2)) };
        let found = look_at_all(&*store, &ids(1..=5), &BTreeMap::new(), Some(&mut Checked::default()), &in_use).await;
        assert_eq!(found.missing, [id(2).key()]);
        assert_eq!((found.damaged.len(), found.unchecked.len()), (1, 0), "{found:?}");
        assert!(found.damaged[0].starts_with(&id(4).key()));
        let found = look_at_all(&*store, &ids(1..=5), &BTreeMap::new(), None, &in_use).await;
        assert_eq!(found, Bodies { missing: vec![id(2).key()], ..Bodies::default() });
        let silent = async |_: PartitionId, _: ObjectId| -> Result<bool> { bail!("partition 1 does not answer") };
        let found = look_at_all(&*store, &ids(2..=3), &BTreeMap::new(), None, &silent).await;
        assert_eq!((found.missing.len(), found.unchecked.len()), (0, 2), "{found:?}");
    }

    #[tokio::test]
    async fn a_store_that_refuses_or_is_silent_says_nothing_about_objects() {
        let in_use = async |_: PartitionId, _: ObjectId| -> Result<bool> { Ok(true) };
        for outage in [StoreError::Denied("403".into()), StoreError::TimedOut("6 s".into())] {
            let store = Away(outage);
            for read_data in [false, true] {
                let mut checked = Checked::default();
                let checked = read_data.then_some(&mut checked);
                let found = look_at_all(&store, &ids(1..=100), &BTreeMap::new(), checked, &in_use).await;
                assert_eq!((found.missing.len(), found.damaged.len()), (0, 0), "{found:?}");
                assert_eq!(found.unchecked.len(), SILENT_MAX + 1, "it gives up");
            }
        }
    }

    #[test]
    fn the_id_before_is_the_next_smaller_one() {
        assert_eq!(before(&id(1)), Some(id(0)));
        let last = before(&id(0)).unwrap();
        assert_eq!((last.incarnation, last.counter), (Incarnation(0), u64::MAX));
        let last = before(&ObjectId { incarnation: Incarnation(0), ..id(0) }).unwrap();
        assert_eq!((last.session, last.incarnation, last.counter), (SessionId(6), Incarnation(u32::MAX), u64::MAX));
        assert_eq!(before(&ObjectId { session: SessionId(0), incarnation: Incarnation(0), counter: 0 }), None);
    }
}
