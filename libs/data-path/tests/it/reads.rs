//! Verified reads, cache, read-ahead, changed extent maps.

use crate::rig::{F, Rig, body, fresh_op};
use async_trait::async_trait;
use bytes::Bytes;
use fusefs_data_path::{
    DataPath, DataSettings, FileBytes, FileMetadata, StoreError, WriteContext, layout,
    object::{Kept, MemoryStore, ObjectStore, PutMode},
};
use fusefs_types::{Extent, FsError, Hlc, Ino, ObjectId, SessionId, Source, Time, ids::Incarnation};
use std::{
    fmt::Debug,
    ops::Range,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep_until},
};
use tracing::{
    Event, Level, Metadata, Subscriber,
    field::{Field, Visit},
    span::{Attributes, Id, Record},
};

/// A committed file of which nothing is cached.
async fn filled(settings: DataSettings, n: usize) -> (Rig, Vec<u8>) {
    let r = Rig::new(settings);
    let all = body(n, 5);
    for (i, c) in all.chunks(1 << 20).enumerate() {
        r.write((i << 20) as u64, c).await.expect("write");
    }
    r.path.fsync(F).await.expect("fsync");
    r.forget();
    (r, all)
}

fn gets(r: &Rig) -> u64 {
    r.faulty.counters.gets.load(Relaxed)
}

#[tokio::test(start_paused = true)]
async fn small_reads_fetch_frames_once() {
    let (r, all) = filled(DataSettings { readahead_bytes: 0, ..DataSettings::default() }, 1 << 20).await;
    assert!(r.path.try_read(F, 70_000, 100).is_none());
    assert_eq!(r.path.read(F, 70_000, 100).await.expect("read"), all[70_000..70_100]);
    assert_eq!((gets(&r), r.path.read_stats().get_bytes.load(Relaxed)), (1, layout::STRIDE), "one frame");
    assert_eq!(r.path.try_read(F, 65_536, 65_536).expect("cached"), all[65_536..131_072]);
    assert_eq!(r.path.read(F, 0, 1 << 20).await.expect("read"), all);
    assert_eq!(gets(&r), 3, "the frames on both sides of the cached one");
    assert_eq!(r.metadata.count("extents"), 1);
}

#[tokio::test(start_paused = true)]
async fn extents_that_an_open_brought_are_not_asked_for_unless_the_file_changed_meanwhile() {
    let (r, all) = filled(DataSettings { readahead_bytes: 0, ..DataSettings::default() }, 1 << 20).await;
    let first = r.path.first_extents(F);
    assert_eq!(first.known(), Hlc(0));
    first.arrived(r.metadata.extents(F, 0, 1 << 20).await.expect("extents"));
    assert_ne!(r.path.first_extents(F).known(), Hlc(0));
    assert_eq!(r.path.read(F, 0, 1 << 20).await.expect("read"), all);
    assert_eq!(r.metadata.count("extents"), 1, "that of the open");
    let late = r.path.first_extents(F);
    let old = r.metadata.extents(F, 0, 1 << 20).await.expect("extents");
    r.write(0, b"new").await.expect("write");
    r.path.fsync(F).await.expect("fsync");
    late.arrived(old);
    assert_eq!(r.path.read(F, 0, 3).await.expect("read"), b"new"[..]);
    // Another client changes the file; the reply to the earlier query comes last.
    let (slow, quick) = (r.path.first_extents(F), r.path.first_extents(F));
    let old = r.metadata.extents(F, 0, 1 << 20).await.expect("extents");
    let newest = r.metadata.set_mtime(F, Time(7)).expect("mtime").change;
    quick.arrived(r.metadata.extents(F, 0, 1 << 20).await.expect("extents"));
    slow.arrived(old);
    assert_eq!(r.path.first_extents(F).known(), newest);
    // Opens that overlap all the time: one from before a change voids no later one.
    let before = r.path.first_extents(F);
    r.path.invalidate(F);
    let after = r.path.first_extents(F);
    r.path.observe(&r.metadata.attr(F).expect("attr"));
    after.arrived(r.metadata.extents(F, 0, 1 << 20).await.expect("extents"));
    assert_eq!(r.path.first_extents(F).known(), newest);
    drop(before);
    r.path.invalidate(F);
    r.path.first_extents(F).arrived(r.metadata.extents(F, 0, 4096).await.expect("extents"));
    assert_eq!(r.path.first_extents(F).known(), Hlc(0), "a small part of the first window");
}

#[tokio::test(start_paused = true)]
async fn parallel_readers_share_one_fetch() {
    let (r, all) = filled(DataSettings { readahead_bytes: 0, ..DataSettings::default() }, 1 << 20).await;
    r.faulty.set(|p| p.latency_max = Duration::from_millis(100));
    let reads = (0..50u64).map(|i| r.path.read(F, i * 1000, 1000));
    for (i, b) in futures::future::join_all(reads).await.into_iter().enumerate() {
        assert_eq!(b.expect("read"), all[i * 1000..i * 1000 + 1000]);
    }
    assert_eq!(gets(&r), 1);
}

#[tokio::test(start_paused = true)]
async fn sequential_reads_are_fetched_ahead() {
    let (r, all) = filled(DataSettings::default(), 32 << 20).await;
    r.faulty.set(|p| p.latency_max = Duration::from_millis(100));
    let begin = Instant::now();
    for (i, want) in all.chunks(128 << 10).enumerate() {
        assert!(r.path.read(F, (i * (128 << 10)) as u64, 128 << 10).await.expect("read") == want);
    }
    assert!(begin.elapsed() < Duration::from_millis(900), "256 reads, 50 ms each: {:?}", begin.elapsed());
    assert!(gets(&r) <= 28, "{} range reads for 32 MiB: most are of whole objects", gets(&r));
}

/// Also when it was committed long ago: nothing is asked of the store, and no byte is copied.
/// Checks: SEMANTICS caches.
#[tokio::test(start_paused = true)]
async fn what_was_written_here_is_read_from_memory() {
    let r = Rig::new(DataSettings::default());
    let all = body(9 << 20, 5);
    for (i, c) in all.chunks(1 << 20).enumerate() {
        r.write((i << 20) as u64, c).await.expect("write");
    }
    r.path.fsync(F).await.expect("fsync");
    let (at, _) = r.path.append(F, body(1 << 20, 6).into(), fresh_op()).await.expect("append");
    assert_eq!((at, r.path.dirty_bytes()), (9 << 20, 0));
    let read = async |offset| r.path.read_parts(F, offset, 1 << 20).await.expect("read");
    for i in 0..9 {
        assert!(read(i << 20).await.join() == all[(i << 20) as usize..][..1 << 20]);
    }
    assert!(read(at).await.join() == body(1 << 20, 6));
    assert_eq!(gets(&r), 0);
    let (one, two) = (read(100).await, read(100).await);
    let places = |bytes: &FileBytes| bytes.parts().map(|part| part.as_ptr()).collect::<Vec<_>>();
    assert_eq!(one.parts().count(), 17, "the frames that it touches");
    assert_eq!(places(&one), places(&two), "both answers are the cache's own memory");
}

/// With the least recently used frames out first, each frame would go just before it is needed.
#[tokio::test(start_paused = true)]
async fn a_file_that_is_larger_than_the_cache_keeps_a_part_of_it() {
    let settings = DataSettings { cache_bytes: 8 << 20, readahead_bytes: 0, ..DataSettings::default() };
    let (r, all) = filled(settings, 16 << 20).await;
    let mut passes = Vec::new();
    for _ in 0..3 {
        let before = gets(&r);
        for (i, want) in all.chunks(1 << 20).enumerate() {
            assert!(r.path.read(F, (i << 20) as u64, 1 << 20).await.expect("read") == want);
        }
        passes.push(gets(&r) - before);
    }
    assert!(passes[0] == 16 && passes[1] <= 12 && passes[2] <= 12, "{passes:?} range reads");
}

#[tokio::test(start_paused = true)]
async fn what_is_read_now_takes_the_place_of_what_was_read_before() {
    let settings = DataSettings { cache_bytes: 8 << 20, readahead_bytes: 0, ..DataSettings::default() };
    let (r, _) = filled(settings, 7 << 20).await;
    let (new, want) = (Ino(200), body(4 << 20, 6));
    r.metadata.create(new);
    r.path.write(new, 0, want.clone().into(), WriteContext::default()).await.expect("write");
    r.path.fsync(new).await.expect("fsync");
    r.forget();
    assert_eq!(r.path.read(F, 0, 7 << 20).await.expect("read").len(), 7 << 20);
    assert!(r.path.read(new, 0, 4 << 20).await.expect("read") == want);
    let before = gets(&r);
    assert!(r.path.read(new, 0, 4 << 20).await.expect("read") == want);
    assert_eq!(gets(&r), before, "it is in the cache");
}

/// A client whose cache is smaller than what it writes keeps to its budget.
#[tokio::test(start_paused = true)]
async fn a_small_file_that_one_commit_has_written_is_read_without_a_query() {
    let r = Rig::new(DataSettings::default());
    for (written, whole, queries) in [("first", "first", 0), ("second", "second", 0), ("th", "thcond", 1)] {
        r.write(0, written.as_bytes()).await.expect("write");
        r.path.fsync(F).await.expect("fsync");
        assert_eq!(r.path.read(F, 0, 100).await.expect("read"), whole.as_bytes());
        assert_eq!(r.metadata.count("extents"), queries, "{written}");
    }
    r.write(0, b"fourth").await.expect("write");
    r.path.fsync(F).await.expect("fsync");
    r.path.observe(&r.metadata.set_mtime(F, Time(7)).expect("mtime"));
    assert_eq!(r.path.read(F, 0, 100).await.expect("read"), b"fourth"[..]);
    assert_eq!(r.metadata.count("extents"), 2, "another client has changed the file");
}

#[tokio::test(start_paused = true)]
async fn own_writes_are_cached_within_the_budget() {
    for mib in [1, 6] {
        let r = Rig::new(DataSettings { cache_bytes: mib << 20, readahead_bytes: 0, ..DataSettings::default() });
        let all = body(16 << 20, 5);
        r.write(0, all.clone()).await.expect("write");
        r.path.fsync(F).await.expect("fsync");
        assert!(r.path.cached_bytes() <= mib << 20, "{} of {mib} MiB", r.path.cached_bytes());
        assert!(r.path.read(F, 0, 16 << 20).await.expect("read") == all);
    }
}

/// How often responses were waited for, one after the other, while the file was read as the kernel does it.
async fn rounds(r: &Rig, path: &DataPath, all: &[u8]) -> u64 {
    r.faulty.set(|p| p.latency_min = Duration::from_secs(1));
    let begin = Instant::now();
    for (i, want) in all.chunks(128 << 10).enumerate() {
        assert!(path.read(F, (i * (128 << 10)) as u64, 128 << 10).await.expect("read") == want);
    }
    begin.elapsed().as_secs()
}

/// Checks: SEMANTICS read-ahead.
#[tokio::test(start_paused = true)]
async fn a_file_of_some_mebibytes_is_read_in_one_round() {
    let (r, all) = filled(DataSettings::default(), 3 << 20).await;
    assert_eq!(rounds(&r, &r.cold_over(r.faulty.clone()), &all).await, 1, "by a client that has nothing");
    assert_eq!(rounds(&r, &r.path, &all).await, 1, "by one that knows the extents");
    assert_eq!(rounds(&r, &r.path, &all).await, 0, "from memory");
}

#[tokio::test(start_paused = true)]
async fn an_object_of_two_mebibytes_is_read_in_one_round() {
    let (r, _) = filled(DataSettings::default(), 10).await;
    let all = body(2 << 20, 3);
    let x = put_object(&r, object(1), &all).await;
    r.metadata.set_extents(F, vec![x]);
    r.metadata.set_size(F, all.len() as u64).expect("size");
    assert_eq!(rounds(&r, &r.cold_over(r.faulty.clone()), &all).await, 1);
}

/// Holds back all responses to reads until it is told to release them.
struct Holding {
    store: Arc<MemoryStore>,
    gets: AtomicU64,
    /// Never has a permit. Closing it releases the responses.
    held: Semaphore,
}

#[async_trait]
impl ObjectStore for Holding {
    async fn put(&self, key: &str, body: Bytes, mode: PutMode) -> Result<(), StoreError> {
        self.store.put(key, body, mode).await
    }
    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        self.gets.fetch_add(1, Relaxed);
        assert!(self.held.acquire().await.is_err());
        self.store.get(key, range).await
    }
    async fn delete_each(&self, keys: &[String]) -> Result<Vec<Kept>, StoreError> {
        self.store.delete_each(keys).await
    }
    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<(String, u64)>, StoreError> {
        self.store.list(prefix, after, limit).await
    }
}

/// The kernel reads 128 KiB at a time. What the whole file needs is requested before the first response comes.
/// Checks: SEMANTICS read-ahead.
#[tokio::test(start_paused = true)]
async fn two_mebibytes_cost_one_round_trip_of_the_store() {
    let (r, all) = filled(DataSettings::default(), 2 << 20).await;
    let store = Arc::new(Holding { store: r.store.clone(), gets: AtomicU64::new(0), held: Semaphore::new(0) });
    let path = r.cold_over(store.clone());
    let read = async {
        for (i, want) in all.chunks(128 << 10).enumerate() {
            assert!(path.read(F, (i * (128 << 10)) as u64, 128 << 10).await.expect("read") == want);
        }
    };
    let reply = async {
        // Paused time goes on when all tasks wait.
        sleep_until(Instant::now() + Duration::from_secs(1)).await;
        store.held.close();
        store.gets.load(Relaxed)
    };
    let ((), begun) = tokio::join!(read, reply);
    assert!(begun > 0, "nothing was asked for");
    assert_eq!(store.gets.load(Relaxed), begun, "reads that waited for the first answer");
}

#[tokio::test(start_paused = true)]
async fn the_cache_is_bounded() {
    let settings = DataSettings { cache_bytes: 1 << 20, readahead_bytes: 0, ..DataSettings::default() };
    let (r, all) = filled(settings, 8 << 20).await;
    assert!(r.path.read(F, 0, 8 << 20).await.expect("bigger than the cache") == all);
    assert!(r.path.read_stats().evicted.load(Relaxed) >= 112);
    assert!(r.path.try_read(F, 0, 10).is_none());
}

/// Cut and flipped bodies never reach a reader.
#[tokio::test(start_paused = true)]
async fn damaged_transfers_are_read_again() {
    let (r, all) =
        filled(DataSettings { readahead_bytes: 0, cache_bytes: 0, ..DataSettings::default() }, 4 << 20).await;
    r.faulty.set(|p| (p.truncated, p.flipped) = (80, 80));
    let (mut good, mut bad) = (0, 0);
    for i in 0..300u64 {
        let at = i * 7919 * 64 % (4 << 20);
        match r.path.read(F, at, 10_000).await {
            Ok(b) => {
                assert!(b == all[at as usize..all.len().min(at as usize + 10_000)], "wrong bytes at {at}");
                good += 1;
            }
            Err(e) => {
                assert_eq!(e, FsError::Io);
                bad += 1;
            }
        }
    }
    assert!(good > 290, "{good} good, {bad} bad: four damaged transfers in a row are rare");
    assert!(r.faulty.counters.truncated.load(Relaxed) > 5 && r.faulty.counters.flipped.load(Relaxed) > 5);
}

fn object(counter: u64) -> ObjectId {
    ObjectId { session: SessionId(9), incarnation: Incarnation(1), counter }
}

async fn put_object(r: &Rig, id: ObjectId, plain: &[u8]) -> Extent {
    let encoded = layout::encode(&id, F, plain.len() as u64, [plain].into_iter());
    r.store.put(&id.key(), encoded, PutMode::Any).await.expect("put");
    let source = Source::Object { id, home: F, skip: 0 };
    Extent { offset: 0, len: plain.len() as u64, codec: 0, source }
}

/// Another client replaced the data and the old object was deleted: the new map is fetched, no error.
/// Checks: PROTOCOL 30.
#[tokio::test(start_paused = true)]
async fn a_missing_object_refetches_the_map() {
    let (r, _) = filled(DataSettings { readahead_bytes: 0, ..DataSettings::default() }, 200_000).await;
    assert!(r.path.read(F, 0, 10).await.is_ok());
    let old = r.store.keys();
    let fresh = body(200_000, 77);
    let x = put_object(&r, object(1), &fresh).await;
    r.metadata.set_extents(F, vec![x]);
    r.store.delete(&old).await.expect("garbage collection");
    assert_eq!(r.path.read(F, 150_000, 50_000).await.expect("read"), fresh[150_000..]);
    // Now it is really gone, and the current map still names it.
    r.store.delete(&[object(1).key()]).await.expect("damage");
    assert_eq!(r.path.read(F, 0, 10).await, Err(FsError::Io));
}

/// Checks: PROTOCOL 30.
#[tokio::test(start_paused = true)]
async fn swapped_and_short_bodies_are_errors() {
    let (r, _) = filled(DataSettings { readahead_bytes: 0, ..DataSettings::default() }, 10).await;
    let plain = body(100_000, 1);
    let x = put_object(&r, object(1), &plain).await;
    put_object(&r, object(2), &body(100_000, 2)).await;
    let other = r.store.get(&object(2).key(), None).await.expect("get");
    r.metadata.set_extents(F, vec![x]);
    r.metadata.set_size(F, 100_000).expect("size");
    r.path.invalidate(F);
    assert_eq!(r.path.read(F, 0, 100).await.expect("read"), plain[..100]);
    r.store.tamper(&object(1).key(), Some(other));
    assert_eq!(r.path.read(F, 90_000, 100).await, Err(FsError::Io), "another object's body");
    let cut = layout::encode(&object(1), F, 65_536, [&plain[..65_536]].into_iter());
    r.store.tamper(&object(1).key(), Some(cut));
    assert_eq!(r.path.read(F, 90_000, 100).await, Err(FsError::Io), "an object that ends before its extent");
    let codec = Extent { codec: 1, ..x };
    r.metadata.set_extents(F, vec![codec]);
    r.path.invalidate(F);
    assert_eq!(r.path.read(F, 90_000, 100).await, Err(FsError::UpgradeNeeded), "an unknown codec is refused");
}

/// What the log says from warnings on.
#[derive(Clone, Default)]
struct Lines(Arc<Mutex<Vec<String>>>);

struct Line(String);

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.0 += &format!(" {}={value:?}", field.name());
    }
}

impl Subscriber for Lines {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= Level::WARN
    }
    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }
    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn event(&self, event: &Event<'_>) {
        let mut line = Line(String::new());
        event.record(&mut line);
        self.0.lock().expect("lock").push(line.0);
    }
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

/// Checks: PROTOCOL 30.
#[tokio::test(start_paused = true)]
async fn a_checksum_that_stays_wrong_is_reported_once() {
    let (r, all) = filled(DataSettings { readahead_bytes: 0, ..DataSettings::default() }, 200_000).await;
    let key = r.store.keys().remove(0);
    let mut damaged = r.store.get(&key, None).await.expect("get").to_vec();
    let frame = layout::HEADER + layout::STRIDE; // the second one
    let head = &damaged[frame as usize..frame as usize + 4];
    let expected = u32::from_le_bytes(head.try_into().expect("four bytes"));
    damaged[(frame + layout::FRAME_HEAD) as usize + 5] ^= 1;
    r.store.tamper(&key, Some(damaged.into()));

    let lines = Lines::default();
    let logging = tracing::subscriber::set_default(lines.clone());
    assert_eq!(r.path.read(F, 0, 150_000).await, Err(FsError::Io));
    drop(logging);
    let lines = lines.0.lock().expect("lock").clone();
    assert_eq!(lines.len(), 1, "{lines:?}");
    for part in [key, format!("{frame}..{}", frame + layout::STRIDE), format!("expected={expected:08x} found=")] {
        assert!(lines[0].contains(&part), "{part} is missing: {lines:?}");
    }
    assert_eq!((gets(&r), r.metadata.count("extents")), (4, 2), "twice with each of two extent maps");
    assert_eq!(r.path.read_stats().lost.load(Relaxed), 1);
    assert_eq!(r.path.read(F, 0, 1000).await.expect("the first frame is well"), all[..1000]);
}

#[tokio::test(start_paused = true)]
async fn a_store_outage_makes_reads_wait_and_a_refusal_fails_them() {
    let (r, all) = filled(DataSettings { readahead_bytes: 0, ..DataSettings::default() }, 200_000).await;
    r.faulty.set(|p| p.outage = Some(StoreError::Unreachable("down".into())));
    let read = r.path.read(F, 0, 1000);
    tokio::pin!(read);
    assert!(tokio::time::timeout(Duration::from_secs(300), &mut read).await.is_err(), "it waits");
    r.faulty.set(|p| p.outage = None);
    assert_eq!(read.await.expect("read"), all[..1000]);
    r.faulty.set(|p| p.outage = Some(StoreError::Denied("403".into())));
    assert_eq!(r.path.read(F, 190_000, 1000).await, Err(FsError::Io));
}

#[tokio::test(start_paused = true)]
async fn newer_attributes_make_the_cached_map_void() {
    let (r, _) = filled(DataSettings::default(), 1000).await;
    assert_eq!(r.path.read(F, 0, 2000).await.expect("read").len(), 1000);
    let other = r.cold();
    other.append(F, Bytes::from(vec![9; 500]), fresh_op()).await.expect("another client");
    assert_eq!(r.path.read(F, 0, 2000).await.expect("read").len(), 1000, "not looked at again by itself");
    r.path.observe(&r.metadata.attr(F).expect("attr"));
    assert_eq!(r.path.read(F, 0, 2000).await.expect("read").len(), 1500, "open after close sees the new data");
    let n = r.metadata.count("extents");
    r.path.observe(&r.metadata.attr(F).expect("attr"));
    assert_eq!(r.path.read(F, 0, 2000).await.expect("read").len(), 1500);
    assert_eq!(r.metadata.count("extents"), n, "the same version costs nothing");
}

#[tokio::test(start_paused = true)]
async fn a_file_of_many_extents_is_read_in_parts() {
    let r = Rig::new(DataSettings { readahead_bytes: 0, ..DataSettings::default() });
    let mut want = vec![0; 100 * 3000];
    for i in 0..100usize {
        r.write((i * 3000) as u64, body(2000, i as u8)).await.expect("write");
        want[i * 3000..i * 3000 + 2000].copy_from_slice(&body(2000, i as u8));
        r.path.fsync(F).await.expect("fsync");
    }
    want.truncate(99 * 3000 + 2000);
    assert!(r.cold().read(F, 0, 1 << 20).await.expect("read") == want);
    assert_eq!(r.path.read(Ino(999), 0, 10).await, Err(FsError::NotFound));
}
