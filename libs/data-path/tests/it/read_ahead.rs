//! What read patterns cost on a store that is 25 ms away, in requests, bytes and round trips. Time is simulated.

use crate::rig::{F, Rig, body};
use fusefs_data_path::{
    DataSettings, WriteContext, layout,
    object::{ObjectStore, PutMode},
};
use fusefs_types::{Extent, Incarnation, Ino, ObjectId, SessionId, Source};
use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};
use tokio::time::{Instant, sleep_until};

pub const KIB: u64 = 1 << 10;
pub const MIB: u64 = 1 << 20;
pub const TRIP: Duration = Duration::from_millis(25);
const FILES: u64 = 400;
const SIZE: u64 = 110_000;

/// A read: file, offset and length.
type Access = (Ino, u64, u64);

#[derive(Debug)]
struct ReadCost {
    trips: u64,
    gets: u64,
    bytes: u64,
    /// The most that was cached at a time.
    memory: u64,
}

/// Reads with a cold cache, and compares with `content`.
async fn cost(r: &Rig, reads: impl Iterator<Item = Access>, content: impl Fn(Access) -> Vec<u8>) -> ReadCost {
    r.forget();
    r.faulty.set(|p| p.latency_min = TRIP);
    let stats = r.path.read_stats();
    let (begun, gets, bytes) = (Instant::now(), stats.gets.load(Relaxed), stats.get_bytes.load(Relaxed));
    let mut memory = 0;
    for (ino, offset, len) in reads {
        assert!(r.path.read(ino, offset, len as usize).await.expect("read") == content((ino, offset, len)));
        tokio::task::yield_now().await;
        memory = r.path.cached_bytes().max(memory);
    }
    let trips = (begun.elapsed().as_millis() / TRIP.as_millis()) as u64;
    sleep_until(Instant::now() + Duration::from_secs(60)).await; // what is still being fetched counts too
    ReadCost { trips, gets: stats.gets.load(Relaxed) - gets, bytes: stats.get_bytes.load(Relaxed) - bytes, memory }
}

async fn cost_in_one_file(size: u64, reads: impl Iterator<Item = (u64, u64)>) -> ReadCost {
    cost_in(&Rig::new(DataSettings::default()), size, reads).await
}

async fn cost_in(r: &Rig, size: u64, reads: impl Iterator<Item = (u64, u64)>) -> ReadCost {
    let all = body(size as usize, 1);
    r.write(0, all.clone()).await.expect("write");
    r.path.fsync(F).await.expect("fsync");
    cost(r, reads.map(|(at, len)| (F, at, len)), |(_, at, len)| all[at as usize..][..len as usize].to_vec()).await
}

pub fn shuffled(count: u64) -> impl Iterator<Item = u64> {
    let mut all: Vec<u64> = (0..count).collect();
    all.sort_by_key(|n| crc32c::crc32c(&(n + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes()));
    all.into_iter()
}

/// Checks: SEMANTICS read-ahead.
#[tokio::test(start_paused = true)]
async fn strided_reads_fetch_their_records_ahead_and_little_else() {
    for step in [MIB / 2, MIB, 2 * MIB] {
        let cost = cost_in_one_file(128 * MIB, (0..64).map(|n| (n * step, 64 * KIB))).await;
        assert!(cost.bytes <= 3 * 64 * 64 * KIB && cost.trips <= 16, "every {step} bytes: {cost:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_sequential_read_keeps_more_than_ten_objects_under_way() {
    let r = Rig::new(DataSettings::default());
    r.faulty.set(|p| p.bytes_per_s = 90_000_000);
    let sequential = |mib: u64| (0..mib).map(|n| (n * MIB, MIB));
    let short = cost_in(&r, 512 * MIB, sequential(128)).await;
    let long = cost_in(&r, 512 * MIB, sequential(512)).await;
    // An object takes almost three round trips.
    assert!((long.trips - short.trips) * 10 < 96 * 3 && long.bytes < 520 * MIB, "{short:?} {long:?}");
}

#[tokio::test(start_paused = true)]
async fn a_long_sequential_read_fetches_whole_objects_wherever_they_begin() {
    let (r, all) = (Rig::new(DataSettings::default()), body(257 * MIB as usize, 1));
    for (at, part) in [(0, &all[..MIB as usize]), (MIB, &all[MIB as usize..])] {
        r.write(at, part).await.expect("write");
        r.path.fsync(F).await.expect("fsync");
    }
    assert_eq!(r.metadata.extents_of(F).last().map(|x| x.offset), Some(253 * MIB));
    let reads = (0..257).map(|n| (F, n * MIB, MIB));
    let cost = cost(&r, reads, |(_, at, len)| all[at as usize..][..len as usize].to_vec()).await;
    assert!(cost.gets <= 64 + 24 && cost.bytes < 260 * MIB, "{cost:?}");
}

#[tokio::test(start_paused = true)]
async fn scattered_runs_take_less_than_a_round_trip_each() {
    let reads = shuffled(48).flat_map(|piece| (0..8).map(move |n| (piece * 4 * MIB + n * MIB / 2, MIB / 2)));
    let cost = cost_in_one_file(192 * MIB, reads).await;
    assert!(cost.trips < 40 && cost.bytes < 200 * MIB, "{cost:?}");
}

/// The reads that Linux sends for a mapped file whose pieces of 4 MiB are touched in random order: six windows of
/// 1 MiB, the first of them around the fault, without the pages that it has already.
fn mapped_reads(size: u64) -> Vec<(u64, u64)> {
    const HALF: u64 = MIB / 2;
    let (mut is_cached, mut reads) = (vec![false; (size / HALF) as usize], Vec::new());
    for window in shuffled(size / (4 * MIB)).flat_map(|piece| (0..6).map(move |n| piece * 8 + 2 * n)) {
        let halves = window.saturating_sub(1)..(window + 1).min(size / HALF);
        let new: Vec<u64> = halves.filter(|half| !std::mem::replace(&mut is_cached[*half as usize], true)).collect();
        reads.extend(new.first().map(|first| (first * HALF, new.len() as u64 * HALF)));
    }
    reads
}

#[tokio::test(start_paused = true)]
async fn a_mapped_file_of_twice_the_cache_takes_fewer_round_trips_than_it_has_pieces() {
    let r = Rig::new(DataSettings { cache_bytes: 128 * MIB, ..DataSettings::default() });
    r.faulty.set(|p| p.bytes_per_s = 90_000_000);
    let cost = cost_in(&r, 256 * MIB, mapped_reads(256 * MIB).into_iter()).await;
    assert!(cost.trips <= 64 * 3 / 4 && cost.bytes < 320 * MIB, "{cost:?}");
}

#[tokio::test(start_paused = true)]
async fn a_mapped_run_does_not_wait_for_a_large_request_of_the_sweep() {
    let r = Rig::new(DataSettings::default());
    r.faulty.set(|p| p.bytes_per_s = 90_000_000);
    let cost = cost_in(&r, 512 * MIB, mapped_reads(512 * MIB).into_iter()).await;
    assert!(cost.trips <= 128 * 2 / 3, "{cost:?}");
}

/// A mount with 32 MiB of cache on a machine with spare memory.
fn borrower(available: fn() -> u64) -> Rig {
    let r =
        Rig::new(DataSettings { cache_bytes: 32 * MIB, available_memory: Some(available), ..DataSettings::default() });
    r.faulty.set(|p| p.bytes_per_s = 90_000_000);
    r
}

/// Checks: SEMANTICS read-ahead.
#[tokio::test(start_paused = true)]
async fn a_mapped_file_of_many_times_the_cache_is_fetched_once_into_borrowed_memory() {
    let r = borrower(|| 4096 * MIB);
    let cost = cost_in(&r, 512 * MIB, mapped_reads(512 * MIB).into_iter()).await;
    assert!(cost.trips <= 128 * 2 / 3 && cost.bytes < 540 * MIB, "{cost:?}");
}

/// Checks: SEMANTICS read-ahead.
#[tokio::test(start_paused = true)]
async fn borrowed_memory_is_a_part_of_what_is_available_and_is_returned_when_the_program_stops() {
    let r = borrower(|| 240 * MIB);
    let cost = cost_in(&r, 256 * MIB, mapped_reads(256 * MIB).into_iter().take(200)).await;
    // What the mount holds is not deducted from this machine's 240 MiB, so a third of them is a quarter of all.
    assert!((64 * MIB..(32 + 240 / 3) * MIB).contains(&cost.memory), "{cost:?}");
    assert!(r.path.cached_bytes() <= 32 * MIB);
}

/// Checks: SEMANTICS read-ahead.
#[tokio::test(start_paused = true)]
async fn borrowed_memory_is_returned_when_the_machine_needs_it() {
    static AVAILABLE: AtomicU64 = AtomicU64::new(4096 * MIB);
    let r = in_debt(|| AVAILABLE.load(Relaxed)).await;
    AVAILABLE.store(0, Relaxed);
    sleep_until(Instant::now() + Duration::from_secs(4)).await; // the sweep has not ended yet
    assert!(r.path.cached_bytes() < 40 * MIB, "{} bytes", r.path.cached_bytes());
}

/// Checks: SEMANTICS read-ahead.
#[tokio::test(start_paused = true)]
async fn reading_the_same_bytes_again_and_again_keeps_no_borrowed_memory() {
    let r = in_debt(|| 4096 * MIB).await;
    for _ in 0..15 {
        r.path.read(F, 0, 100).await.expect("read");
        sleep_until(Instant::now() + Duration::from_secs(1)).await;
    }
    assert!(r.path.cached_bytes() <= 32 * MIB, "{} bytes", r.path.cached_bytes());
}

#[tokio::test(start_paused = true)]
async fn a_second_pass_in_small_reads_is_fetched_ahead_too() {
    let runs = shuffled(32).flat_map(|piece| (0..128).map(move |n| (piece * 4 * MIB + n * 32 * KIB, 32 * KIB)));
    let again = (0..4096).map(|n| (n * 32 * KIB, 32 * KIB));
    let cost = cost_in(&borrower(|| 4096 * MIB), 128 * MIB, runs.chain(again)).await;
    assert!(cost.trips < 200, "{cost:?}");
}

#[tokio::test(start_paused = true)]
async fn pages_that_the_kernel_asks_for_again_do_not_end_a_sweep() {
    let mut reads = mapped_reads(256 * MIB);
    for place in [100, 150, 200] {
        let reclaimed = reads[place - 40..place - 34].to_vec();
        reads.splice(place..place, reclaimed);
    }
    let cost = cost_in(&borrower(|| 4096 * MIB), 256 * MIB, reads.into_iter()).await;
    assert!(cost.bytes < 300 * MIB, "{cost:?}");
}

/// A mount whose program has paused with much borrowed memory.
async fn in_debt(available: fn() -> u64) -> Rig {
    let r = borrower(available);
    r.write(0, body(256 << 20, 1)).await.expect("write");
    r.path.fsync(F).await.expect("fsync");
    r.forget();
    r.faulty.set(|p| p.latency_min = TRIP);
    for (at, len) in mapped_reads(256 * MIB).into_iter().take(100) {
        r.path.read(F, at, len as usize).await.expect("read");
    }
    sleep_until(Instant::now() + Duration::from_secs(2)).await;
    assert!(r.path.cached_bytes() > 128 * MIB);
    r
}

#[tokio::test(start_paused = true)]
async fn scattered_pages_fetch_a_small_file_whole_and_of_a_large_one_only_their_frames() {
    let pages = |size: u64| shuffled(size / (4 * KIB)).take(200).map(|page| (page * 4 * KIB, 4 * KIB));
    let small = cost_in_one_file(2 * MIB, pages(2 * MIB)).await;
    let middle = cost_in_one_file(16 * MIB, pages(16 * MIB)).await;
    let large = cost_in_one_file(128 * MIB, pages(128 * MIB)).await;
    assert!(small.trips <= 4 && middle.trips <= 12, "{small:?}, {middle:?}");
    assert!(large.bytes <= 2 * 200 * layout::FRAME, "{large:?}");
}

fn file(n: u64) -> Ino {
    Ino(1000 + n)
}

fn content((ino, ..): Access) -> Vec<u8> {
    body(SIZE as usize, ino.0 as u8)
}

/// Files of one directory, each in an object of its own.
async fn directory(settings: DataSettings) -> Rig {
    let r = Rig::new(settings);
    r.metadata.list_in(Ino::ROOT);
    for ino in (0..FILES).map(file) {
        r.metadata.create(ino);
        r.path.write(ino, 0, content((ino, 0, 0)).into(), WriteContext::default()).await.expect("write");
    }
    r.path.sync_all().await.expect("sync");
    r
}

/// The same files in packs of 38, and in no known directory.
async fn packed(settings: DataSettings) -> Rig {
    let r = Rig::new(settings);
    for (counter, inos) in (0..).zip((0..FILES).map(file).collect::<Vec<_>>().chunks(38)) {
        let id = ObjectId { session: SessionId(1 << 127), incarnation: Incarnation(1), counter };
        let plain: Vec<u8> = inos.iter().flat_map(|ino| content((*ino, 0, 0))).collect();
        let pack = layout::encode(&id, F, plain.len() as u64, [&plain[..]].into_iter());
        r.store.put(&id.key(), pack, PutMode::Any).await.expect("put");
        for (n, ino) in (0..).zip(inos) {
            let source = Source::Object { id, home: F, skip: n * SIZE };
            r.metadata.create(*ino);
            r.metadata.set_size(*ino, SIZE).expect("size");
            r.metadata.set_extents(*ino, vec![Extent { offset: 0, len: SIZE, codec: 0, source }]);
        }
    }
    r
}

async fn cost_of_files(r: &Rig, order: impl Iterator<Item = u64>) -> ReadCost {
    cost(r, order.map(|n| (file(n), 0, SIZE)), content).await
}

/// Checks: SEMANTICS read-ahead.
#[tokio::test(start_paused = true)]
async fn siblings_are_fetched_ahead_in_any_order_and_only_while_they_are_used() {
    let r = directory(DataSettings::default()).await;
    let (by_name, any) = (cost_of_files(&r, 0..FILES).await, cost_of_files(&r, shuffled(FILES)).await);
    assert!(by_name.trips <= FILES / 8 && any.trips <= FILES / 4, "{by_name:?}, {any:?}");
    assert_eq!((by_name.gets, any.gets), (FILES, FILES));
    assert_eq!(cost_of_files(&r, 0..1).await.gets, 1);
    let few = cost_of_files(&r, 0..3).await;
    assert!(few.gets <= 3 * 17 + 1, "{few:?}");
}

#[tokio::test(start_paused = true)]
async fn siblings_that_exceed_the_cache_are_fetched_once() {
    let r = directory(DataSettings { cache_bytes: 24 << 20, ..DataSettings::default() }).await;
    for cost in [cost_of_files(&r, 0..FILES).await, cost_of_files(&r, shuffled(FILES)).await] {
        assert!(cost.gets <= FILES * 11 / 10 && cost.trips <= FILES / 3, "{cost:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn neighbors_in_a_pack_share_their_requests() {
    let r = packed(DataSettings::default()).await;
    let by_pack = cost_of_files(&r, 0..FILES).await;
    assert!(by_pack.gets <= 3 * 11, "{by_pack:?}");
    r.metadata.list_in(Ino::ROOT);
    let by_directory = cost_of_files(&r, shuffled(FILES)).await;
    assert!(by_directory.trips <= FILES / 8 && by_directory.bytes < 2 * FILES * SIZE, "{by_directory:?}");
    assert_eq!(r.path.read_stats().corrupt.load(Relaxed), 0, "a request began behind the end of a pack");
}

#[tokio::test(start_paused = true)]
async fn frames_that_packed_files_share_do_not_push_unread_files_out_of_the_cache() {
    let r = packed(DataSettings { cache_bytes: 24 << 20, ..DataSettings::default() }).await;
    r.metadata.list_in(Ino::ROOT);
    let cost = cost_of_files(&r, shuffled(FILES)).await;
    assert!(cost.trips <= FILES * 3 / 10, "{cost:?}");
}

/// Files without extents stand for staged ones: the sweep finds nothing to fetch for either.
#[tokio::test(start_paused = true)]
async fn files_that_are_packed_during_a_sweep_are_located_again() {
    let r = packed(DataSettings { cache_bytes: 24 << 20, ..DataSettings::default() }).await;
    r.metadata.list_in(Ino::ROOT);
    let later: Vec<_> = (20..FILES).map(file).map(|ino| (ino, r.metadata.extents_of(ino))).collect();
    later.iter().for_each(|(ino, _)| r.metadata.set_extents(*ino, Vec::new()));
    let pack = || later.iter().for_each(|(ino, extents)| r.metadata.set_extents(*ino, extents.clone()));
    let cost = cost_of_files(&r, (0..FILES).inspect(|n| _ = (*n == 20).then(pack))).await;
    assert!(cost.trips <= FILES / 8 && cost.bytes < FILES * SIZE * 5 / 4, "{cost:?}");
}
