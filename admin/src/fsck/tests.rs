//! The check of objects, against stores and metanodes that fail.

use super::*;
use crate::{Environment, progress::Unobserved};
use bytes::Bytes;
use fusefs_data_path::object::{Kept, MemoryStore, PutMode};
use fusefs_local_cluster::{SystemClock, SystemRng};
use fusefs_meta_client::{CallError, Components, EventStream, MapStream, Transport};
use fusefs_types::{
    FsError, Hlc, Ino, KeyRange, NodeId, ReplicaId, StoreId, VolumeId,
    backup::ObjectLife,
    cluster::{MasterCall, MasterRefusal, MasterReply, Member, PartitionInfo, VolumeMap, VolumeState},
    ops::{Envelope, PartitionUsage, Read, ReadReply, Reply, ReplyHead, Write, WriteReply},
    txn::{PartReply, TxnMessage},
    write_behind::{WriteBehindBatch, WriteBehindReply},
};
use std::{
    collections::BTreeSet,
    ops::Range,
    sync::atomic::{AtomicU32, AtomicUsize, Ordering},
};

/// A store that fails every request.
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

/// A cluster with one partition, which has so many objects. Its metanode replies only to every third query. The
/// third field counts the object records that it has sent. With the last, its masters cannot list restore points.
#[derive(Default)]
struct Starting(AtomicU32, u64, AtomicUsize, bool);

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
            MasterCall::ListBackups if self.3 => {
                return Ok(Err(MasterRefusal {
                    error: FsError::Io,
                    message: "a disk has failed".into(),
                    leader: None,
                    cause: None,
                }));
            }
            MasterCall::ListBackups => MasterReply::Backups(Vec::new()),
            MasterCall::ListVolumes => MasterReply::Volumes(vec![volume()]),
            _ => MasterReply::Map(VolumeMap { volume: VolumeId(3), generation: 1, partitions: vec![partition] }),
        }))
    }
    async fn node(&self, _: &str, _: Envelope, call: &NodeCall) -> Result<Reply<NodeReply>, CallError> {
        let asked = self.0.fetch_add(1, Ordering::Relaxed) + 1;
        let result = match call {
            _ if !asked.is_multiple_of(3) => Err(FsError::Unavailable.into()),
            NodeCall::Fsck(_) => Ok(NodeReply::Problems(vec!["a loop".into()], None)),
            NodeCall::LivingObjects(_, after, _) => Ok(NodeReply::Objects(vec![id(after.unwrap().counter + 1)])),
            NodeCall::ObjectLives(_, after, limit) => {
                let first = after.map_or(1, |id| id.counter + 1);
                let life = |counter| ObjectLife { id: id(counter), birth: Hlc(1), death: None, size: 4 };
                let page = Vec::from_iter((first..=self.1).take(*limit as usize).map(life));
                self.2.fetch_add(page.len(), Ordering::Relaxed);
                Ok(NodeReply::Lives(page))
            }
            _ => Err(FsError::NotSupported.into()),
        };
        Ok(Reply { head: ReplyHead::default(), result })
    }
    async fn write(&self, _: &str, _: Envelope, _: &Write) -> Result<Reply<WriteReply>, CallError> {
        Err(CallError::unsent("not asked"))
    }
    async fn read(&self, _: &str, _: Envelope, _: PartitionId, _: &Read) -> Result<Reply<ReadReply>, CallError> {
        Err(CallError::unsent("not asked"))
    }
    async fn write_behind(
        &self,
        _: &str,
        _: Envelope,
        _: PartitionId,
        _: &WriteBehindBatch,
        _: &[Ino],
    ) -> Result<Reply<WriteBehindReply>, CallError> {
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

fn cluster_of(transport: Arc<Starting>) -> AdminClient {
    let world = Components { transport, clock: Arc::new(SystemClock), rng: Arc::new(SystemRng) };
    AdminClient::new(Environment::new(world, Arc::new(Unobserved)), vec!["master:1".into()], Bytes::new().into())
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
    let cluster = cluster_of(Arc::new(Starting::default()));
    let found = check(&cluster, &volume(), (MemoryStore::new(), false), None, 10).await.unwrap();
    assert_eq!(found.problems, ["partition 4: a loop"]);
}

#[tokio::test(start_paused = true)]
async fn objects_are_compared_in_slices_of_bounded_size() {
    let cluster = cluster_of(Arc::new(Starting(AtomicU32::new(0), 300, AtomicUsize::new(0), false)));
    let store = MemoryStore::new();
    for counter in 11..=320 {
        store.put(&id(counter).key(), body(counter), PutMode::Any).await.unwrap();
    }
    let mut slices = ObjectSlices::read(&cluster, &*store, (volume().id, &[]), 25).await.unwrap();
    let mut sizes = Vec::new();
    while let Some(slice) = slices.next_slice().unwrap() {
        sizes.push(slice.used.len().max(slice.listed.len()));
    }
    assert!(sizes.len() > 12 && sizes.iter().all(|size| *size <= 25), "{sizes:?}");
    let keys = |counters| ids(counters).used.keys().map(ObjectId::key).collect::<BTreeSet<_>>();
    for at_once in [1, 25, usize::MAX] {
        let found = check(&cluster, &volume(), (store.clone(), true), None, at_once).await.unwrap();
        assert_eq!((found.objects, found.bodies.missing.len(), found.unreferenced.len()), (300, 10, 20));
        assert_eq!(BTreeSet::from_iter(found.bodies.missing), keys(1..=10));
        assert_eq!(BTreeSet::from_iter(found.unreferenced), keys(301..=320));
    }
}

#[tokio::test(start_paused = true)]
async fn each_object_record_is_read_once_however_many_slices_there_are() {
    for objects in [500, 5000] {
        let metanode = Arc::new(Starting(AtomicU32::new(0), objects, AtomicUsize::new(0), false));
        let cluster = cluster_of(metanode.clone());
        let store = MemoryStore::new();
        for counter in 1..=objects {
            store.put(&id(counter).key(), body(counter), PutMode::Any).await.unwrap();
        }
        let found = check(&cluster, &volume(), (store, true), None, 100).await.unwrap();
        assert_eq!((found.objects, found.bodies, found.unreferenced.len()), (objects as usize, Bodies::default(), 0));
        assert_eq!(metanode.2.load(Ordering::Relaxed), objects as usize);
    }
}

fn id(counter: u64) -> ObjectId {
    ObjectId { session: SessionId(7), incarnation: Incarnation(1), counter }
}

fn body(counter: u64) -> Bytes {
    layout::encode(&id(counter), Ino(2), 4, [&b"data"[..]].into_iter())
}

/// Objects that files use, and that the listing lacks.
fn ids(counters: std::ops::RangeInclusive<u64>) -> ObjectSlice {
    let used = ObjectUse { partition: PartitionId(1), least: body(0).len() as u32 };
    ObjectSlice { used: counters.map(|n| (id(n), used)).collect(), ..ObjectSlice::default() }
}

/// A store whose objects are all archived. With `true`, each has a temporary copy that can be read.
struct Archive(bool);

#[async_trait::async_trait]
impl ObjectStore for Archive {
    async fn put(&self, _: &str, _: Bytes, _: PutMode) -> Result<(), StoreError> {
        Err(StoreError::Archived)
    }
    async fn get(&self, _: &str, _: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        if self.0 { Ok(body(1)) } else { Err(StoreError::Archived) }
    }
    async fn delete_each(&self, _: &[String]) -> Result<Vec<Kept>, StoreError> {
        Err(StoreError::Archived)
    }
    async fn list(&self, _: &str, _: Option<&str>, _: usize) -> Result<Vec<(String, u64)>, StoreError> {
        Ok(vec![(id(1).key(), 0)])
    }
}

/// The damaged objects of a volume that has one, without and with reading the data.
async fn damage_in(store: Arc<dyn ObjectStore>) -> [Vec<String>; 2] {
    let cluster = cluster_of(Arc::new(Starting(AtomicU32::new(0), 1, AtomicUsize::new(0), false)));
    let listed = check(&cluster, &volume(), (store.clone(), true), None, 10).await.unwrap();
    let read = check(&cluster, &volume(), (store, true), Some(&mut Checked::default()), 10).await.unwrap();
    [listed.bodies.damaged, read.bodies.damaged]
}

#[tokio::test(start_paused = true)]
async fn an_object_that_is_cut_anywhere_is_damaged() {
    let store = MemoryStore::new();
    for len in 0..=body(1).len() {
        store.put(&id(1).key(), body(1).slice(..len), PutMode::Any).await.unwrap();
        let wanted = usize::from(len < body(1).len());
        assert_eq!(damage_in(store.clone()).await.map(|damaged| damaged.len()), [wanted; 2], "{len} bytes");
    }
}

#[tokio::test(start_paused = true)]
async fn an_archived_object_is_damaged_even_while_a_copy_of_it_can_be_read() {
    for has_copy in [false, true] {
        for damaged in damage_in(Arc::new(Archive(has_copy))).await {
            assert!(damaged.len() == 1 && damaged[0].contains("archived"), "{damaged:?}");
        }
    }
}

#[tokio::test]
async fn an_object_that_was_repaired_since_the_listing_is_sound() {
    let (store, slice) = (MemoryStore::new(), ObjectSlice { listed: [(id(1), 0)].into(), ..ids(1..=1) });
    store.put(&id(1).key(), body(1), PutMode::Any).await.unwrap();
    let found = look_at_all(&Unobserved, &*store, &slice, None, async |_, _| Ok(true)).await;
    assert_eq!(found.bodies, Bodies::default());
}

#[tokio::test(start_paused = true)]
async fn a_check_that_cannot_list_the_restore_points_says_so_and_calls_no_object_unreferenced() {
    let cluster = cluster_of(Arc::new(Starting(AtomicU32::new(0), 1, AtomicUsize::new(0), true)));
    let store = MemoryStore::new();
    store.put(&id(2).key(), body(2), PutMode::Any).await.unwrap();
    let found = check(&cluster, &volume(), (store, true), None, 10).await.unwrap();
    assert!(found.bodies.unchecked.iter().any(|line| line.contains("a disk has failed")), "{:?}", found.bodies);
    assert_eq!((found.bodies.missing, found.unreferenced), (vec![id(1).key()], vec![]));
}

#[tokio::test]
async fn files_that_are_deleted_meanwhile_are_no_alarm() {
    let store = MemoryStore::new();
    let good = body(1);
    for (counter, body) in [(1, good.clone()), (4, good.clone()), (5, good.slice(..70))] {
        store.put(&id(counter).key(), body, PutMode::Any).await.unwrap();
    }
    // 2 and 3 are missing, 4 and 5 damaged; the files of 3 and 5 were deleted.
    let in_use = async |_: PartitionId, id: ObjectId| -> Result<bool> { Ok(id.counter.is_multiple_of(2)) };
    let found = look_at_all(&Unobserved, &*store, &ids(1..=5), Some(&mut Checked::default()), &in_use).await.bodies;
    assert_eq!(found.missing, [id(2).key()]);
    assert_eq!((found.damaged.len(), found.unchecked.len()), (1, 0), "{found:?}");
    assert!(found.damaged[0].starts_with(&id(4).key()));
    let found = look_at_all(&Unobserved, &*store, &ids(1..=5), None, &in_use).await.bodies;
    assert_eq!(found, Bodies { missing: vec![id(2).key()], ..Bodies::default() });
    let silent = async |_: PartitionId, _: ObjectId| -> Result<bool> { bail!("partition 1 does not answer") };
    let found = look_at_all(&Unobserved, &*store, &ids(2..=3), None, &silent).await.bodies;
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
            let found = look_at_all(&Unobserved, &store, &ids(1..=100), checked, &in_use).await.bodies;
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
