//! The check of objects, against stores and metanodes that fail.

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
    sync::atomic::{AtomicU32, AtomicUsize, Ordering},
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

/// A cluster with one partition, which has so many objects. Its metanode answers only each third question. The
/// last field counts the object records that it has sent.
#[derive(Default)]
struct Starting(AtomicU32, u64, AtomicUsize);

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
            NodeCall::LivingObjects(_, after, _) => Ok(NodeReply::Objects(vec![id(after.unwrap().counter + 1)])),
            NodeCall::ListObjects(_, after, limit) => {
                let first = after.map_or(1, |id| id.counter + 1);
                let page: Vec<ObjectId> = (first..=self.1).take(*limit as usize).map(id).collect();
                self.2.fetch_add(page.len(), Ordering::Relaxed);
                Ok(NodeReply::Objects(page))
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
    let found = check(&cluster, &volume(), (MemoryStore::new(), false), None, 10).await.unwrap();
    assert_eq!(found.problems, ["partition 4: a loop"]);
}

#[tokio::test(start_paused = true)]
async fn objects_are_compared_in_slices_of_bounded_size() {
    let components =
        Components { transport: Arc::new(Starting(AtomicU32::new(0), 300, AtomicUsize::new(0))), ..components() };
    let (cluster, store) =
        (ClusterClient::over(components, vec!["master:1".into()], Bytes::new().into()), MemoryStore::new());
    for counter in 11..=320 {
        store.put(&id(counter).key(), Bytes::new(), PutMode::Any).await.unwrap();
    }
    let mut slices = ObjectSlices::read(&cluster, &*store, (volume().id, &[]), 25).await.unwrap();
    let mut sizes = Vec::new();
    while let Some(slice) = slices.next_slice().unwrap() {
        sizes.push(slice.used.len().max(slice.listed.len()));
    }
    assert!(sizes.len() > 12 && sizes.iter().all(|size| *size <= 25), "{sizes:?}");
    let keys = |counters| ids(counters).keys().map(ObjectId::key).collect::<BTreeSet<_>>();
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
        let metanode = Arc::new(Starting(AtomicU32::new(0), objects, AtomicUsize::new(0)));
        let components = Components { transport: metanode.clone(), ..components() };
        let cluster = ClusterClient::over(components, vec!["master:1".into()], Bytes::new().into());
        let store = MemoryStore::new();
        for counter in 1..=objects {
            store.put(&id(counter).key(), Bytes::new(), PutMode::Any).await.unwrap();
        }
        let found = check(&cluster, &volume(), (store, true), None, 100).await.unwrap();
        assert_eq!((found.objects, found.bodies, found.unreferenced.len()), (objects as usize, Bodies::default(), 0));
        assert_eq!(metanode.2.load(Ordering::Relaxed), objects as usize);
    }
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
    let found = look_at_all(&*store, &ids(1..=5), &BTreeSet::new(), Some(&mut Checked::default()), &in_use).await;
    assert_eq!(found.missing, [id(2).key()]);
    assert_eq!((found.damaged.len(), found.unchecked.len()), (1, 0), "{found:?}");
    assert!(found.damaged[0].starts_with(&id(4).key()));
    let found = look_at_all(&*store, &ids(1..=5), &BTreeSet::new(), None, &in_use).await;
    assert_eq!(found, Bodies { missing: vec![id(2).key()], ..Bodies::default() });
    let silent = async |_: PartitionId, _: ObjectId| -> Result<bool> { bail!("partition 1 does not answer") };
    let found = look_at_all(&*store, &ids(2..=3), &BTreeSet::new(), None, &silent).await;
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
            let found = look_at_all(&store, &ids(1..=100), &BTreeSet::new(), checked, &in_use).await;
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
