//! What read-ahead costs programs that read a part of their files, or parts of each, and what its caution costs those
//! that read everything. The store is 25 ms away, and time is simulated.

use crate::{
    read_ahead::{KIB, MIB, TRIP, shuffled},
    rig::{F, Rig, body},
};
use fusefs_data_path::{
    DataSettings, layout,
    object::{ObjectStore, PutMode},
};
use fusefs_types::{Extent, Incarnation, Ino, ObjectId, SessionId, Source, limits};
use futures::StreamExt;
use std::{sync::atomic::Ordering::Relaxed, time::Duration};
use tokio::time::{Instant, sleep_until};

/// Linux's first request for a program whose buffer has `st_blksize` bytes. Each further one is twice as long.
const HEAD: u64 = 128 * KIB;

#[derive(Debug)]
struct PassCost {
    trips: u64,
    bytes: u64,
}

/// Equal files, numbered through all directories.
struct Dataset {
    rig: Rig,
    content: Vec<u8>,
}

fn file(n: u64) -> Ino {
    Ino(10_000 + n)
}

impl Dataset {
    /// Files that a mount would stage are in packs.
    async fn new(directories: u64, files_each: u64, size: u64) -> Dataset {
        let (rig, content) = (Rig::new(DataSettings::default()), body(size as usize, 1));
        let is_packed = size <= limits::STAGE_UP_TO_BYTES as u64;
        let (session, per_object) = if is_packed { (SessionId(1 << 127), 4 * MIB / size) } else { (SessionId(1), 1) };
        for n in 0..directories * files_each {
            let id = ObjectId { session, incarnation: Incarnation(1), counter: n / per_object };
            if n % per_object == 0 {
                let object = layout::encode(&id, F, per_object * size, (0..per_object).map(|_| &content[..]));
                rig.store.put(&id.key(), object, PutMode::Any).await.expect("put");
            }
            let source = Source::Object { id, home: F, skip: n % per_object * size };
            rig.metadata.create(file(n));
            rig.metadata.move_to(file(n), Ino(1000 + n / files_each));
            rig.metadata.set_size(file(n), size).expect("size");
            rig.metadata.set_extents(file(n), vec![Extent { offset: 0, len: size, codec: 0, source }]);
        }
        rig.faulty.set(|p| (p.latency_min, p.bytes_per_s) = (TRIP, 90_000_000));
        Dataset { rig, content }
    }

    /// Reads up to `len` bytes from the start of each file.
    async fn pass(&self, files: impl Iterator<Item = u64>, len: u64, threads: usize) -> PassCost {
        let fetched = || self.rig.path.read_stats().get_bytes.load(Relaxed);
        let (begun, before, len) = (Instant::now(), fetched(), len.min(self.content.len() as u64));
        let read = |n| async move {
            let (mut at, mut window) = (0, HEAD);
            while at < len {
                let want = &self.content[at as usize..len.min(at + window) as usize];
                assert!(self.rig.path.read(file(n), at, want.len()).await.expect("read") == want);
                (at, window) = (at + window, MIB.min(2 * window));
                tokio::task::yield_now().await;
            }
        };
        futures::stream::iter(files).for_each_concurrent(threads, read).await;
        let trips = (begun.elapsed().as_millis() / TRIP.as_millis()) as u64;
        pause(4).await; // what is still being fetched counts too
        PassCost { trips, bytes: fetched() - before }
    }

    async fn read(&self, files: impl Iterator<Item = u64>) -> PassCost {
        self.pass(files, u64::MAX, 1).await
    }
}

async fn pause(seconds: u64) {
    sleep_until(Instant::now() + Duration::from_secs(seconds)).await;
}

/// Checks: SEMANTICS read-ahead.
#[tokio::test(start_paused = true)]
async fn a_share_of_a_directory_in_order_or_at_a_stride_costs_at_most_three_times_its_bytes() {
    for (first, step, threads) in [(0, 1, 1), (320, 1, 8), (1, 2, 1), (5, 16, 1)] {
        let set = Dataset::new(1, 1024, 300_000).await;
        let cost = set.pass((0..64).map(|n| first + n * step), u64::MAX, threads).await;
        assert!(cost.bytes <= 3 * 64 * 300_000 && cost.trips <= 16, "every {step} from {first}: {cost:?}");
    }
}

/// Checks: SEMANTICS read-ahead.
#[tokio::test(start_paused = true)]
async fn a_shuffled_share_costs_at_most_three_times_its_bytes_from_the_second_directory_on() {
    for (size, seconds) in [(300_000, 60), (128 * KIB, 0)] {
        let set = Dataset::new(3, 1024, size).await;
        for dir in 0..3 {
            let cost = set.read(shuffled(1024).take(64).map(|n| dir * 1024 + n)).await;
            assert!(dir == 0 || cost.bytes <= 3 * 64 * size, "directory {dir}, files of {size}: {cost:?}");
            pause(seconds).await;
        }
    }
}

/// Checks: SEMANTICS read-ahead.
#[tokio::test(start_paused = true)]
async fn a_program_that_reads_only_the_heads_of_files_fetches_little_else() {
    let set = Dataset::new(3, 60, 3 * MIB).await;
    let first = set.pass(0..60, HEAD, 1).await;
    assert!(first.bytes <= 30 * MIB && first.trips <= 20, "{first:?}");
    set.read(60..120).await;
    let with_full_credit = set.pass(shuffled(60).map(|n| 120 + n), HEAD, 1).await;
    assert!(with_full_credit.bytes <= 30 * MIB, "{with_full_credit:?}");
}

/// Checks: SEMANTICS read-ahead.
#[tokio::test(start_paused = true)]
async fn files_are_fetched_in_one_round_again_when_a_program_reads_beyond_their_heads() {
    let set = Dataset::new(63, 1, 3 * MIB).await;
    let (whole, heads) = (set.read(0..1).await, set.pass(1..61, HEAD, 1).await);
    set.read(61..62).await;
    let again = set.read(62..63).await;
    assert!(heads.bytes <= 30 * MIB && again.trips == whole.trips, "{whole:?}, {heads:?}, {again:?}");
}

/// The limits are 1.5 times the round trips of read-ahead that ignores waste.
#[tokio::test(start_paused = true)]
#[ignore = "full: simulates reads of many files"]
async fn caution_costs_a_program_that_reads_everything_few_round_trips() {
    for (directories, files_each, size, most) in
        [(1, 1024, 300_000, [139, 151]), (1, 60, 3 * MIB, [33, 31]), (10, 50, 300_000, [85, 76])]
    {
        let files = directories * files_each;
        let in_order = Dataset::new(directories, files_each, size).await.read(0..files).await;
        let any = Dataset::new(directories, files_each, size).await.read(shuffled(files)).await;
        assert!(in_order.trips <= most[0] && any.trips <= most[1], "{files} files: {in_order:?}, {any:?}");
    }
}
