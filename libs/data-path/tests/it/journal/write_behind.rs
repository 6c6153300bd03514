//! Write-behind operations stay in the journal until they are released, whatever dies.

use super::{Disk, Life, Torn};
use crate::rig::body;
use bytes::Bytes;
use fusefs_data_path::{DataSettings, WriteBehindRefusal, WriteContext, journal::JournalStats};
use fusefs_types::Ino;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering::Relaxed, mpsc},
    thread,
    time::Duration,
};
use tokio::time::{Instant, timeout};

const F: Ino = Ino(100);
const FILE: u64 = 128 << 10;
const PAGE: usize = 4096;
/// Only a failure takes this long.
const NEVER: Duration = Duration::from_secs(20);

fn begin(files: usize) -> Life {
    let life = Life::begin(DataSettings::default(), 1, Disk::new(files, FILE));
    life.metadata.create(F);
    life
}

/// Returns when no task can go on: only then paused time does.
async fn idle() {
    tokio::time::sleep_until(Instant::now() + Duration::from_millis(1)).await;
}

async fn write(life: &Life, at: u64, data: Vec<u8>) {
    life.path.write(F, at, data.into(), WriteContext::default()).await.expect("write");
}

/// Records an operation as soon as there is room.
async fn append(life: &Life, payload: &[u8]) -> u64 {
    let appended = async {
        loop {
            match life.write_behind.append(F, payload) {
                Err(WriteBehindRefusal::Full) => idle().await,
                done => return done.expect("recorded"),
            }
        }
    };
    timeout(Duration::from_secs(60), appended).await.expect("room")
}

fn stat(life: &Life, what: impl Fn(&JournalStats) -> u64) -> u64 {
    what(life.path.journal().expect("journal").stats())
}

#[tokio::test(start_paused = true)]
async fn write_behind_operations_come_back_in_order_until_they_are_released() {
    let mut life = begin(4);
    assert!(life.write_behind.recovered().is_empty());
    let numbers: Vec<u64> = (0..5).map(|i| life.write_behind.append(F, &body(40, i)).expect("room")).collect();
    assert!(numbers.is_sorted_by(|a, b| a < b), "{numbers:?}");
    life.write_behind.release(&[numbers[3], numbers[1], numbers[3], u64::MAX]);
    assert_eq!(life.write_behind.left(), 3);
    idle().await;
    let want = [0, 2, 4].map(|i| (numbers[i], Bytes::from(body(40, i as u8))));
    for _ in 0..2 {
        life.kill();
        assert_eq!(life.write_behind.recovered(), want);
        assert_eq!((life.write_behind.recovered().len(), life.write_behind.left()), (0, 3));
    }
    let next = life.write_behind.append(F, b"next").expect("room");
    assert!(next > numbers[4]);
    life.write_behind.release(&[&numbers[..], &[next]].concat());
    idle().await;
    life.kill();
    assert_eq!((life.write_behind.recovered(), life.write_behind.left()), (Vec::new(), 0));
}

/// A commit, a truncation, the end of a file: each settles the writes of its inode.
#[tokio::test(start_paused = true)]
async fn what_settles_the_bytes_of_a_file_settles_no_operation() {
    let mut life = begin(4);
    let number = life.write_behind.append(F, b"create").expect("room");
    write(&life, 0, body(500, 1)).await;
    life.path.fsync(F).await.expect("fsync");
    let barrier = life.path.truncate_barrier(F, 0).await.expect("barrier");
    let cut = life.metadata.set_size(F, 0).expect("truncate");
    barrier.truncated(cut.trunc_seq);
    drop(barrier);
    life.kill();
    assert_eq!(life.path.replayed().writes, 0);
    assert_eq!(life.write_behind.recovered(), [(number, Bytes::from_static(b"create"))]);
}

/// What the applications of a mount were told.
#[derive(Default)]
struct Told {
    by_record: BTreeMap<u64, Vec<u8>>,
    released: BTreeSet<u64>,
}

impl Told {
    /// A client process works until it has nothing left to do, or dies.
    async fn serve(&mut self, life: &Life) {
        for i in 0..12u8 {
            let payload = body(30 + 900 * usize::from(i % 3), i);
            let number = life.write_behind.append(F, &payload).expect("room");
            if life.disk.killed() {
                return;
            }
            self.by_record.insert(number, payload);
            write(life, u64::from(i) * 100, body(100, i)).await;
            if i % 4 == 3 {
                let live = self.by_record.keys().filter(|number| !self.released.contains(*number));
                let oldest: Vec<u64> = live.take(3).copied().collect();
                life.write_behind.release(&oldest);
                self.released.extend(oldest);
                idle().await;
            }
            if i % 5 == 4 {
                life.path.fsync(F).await.expect("fsync");
            }
        }
    }

    fn compare(&self, found: &[(u64, Bytes)], when: &str) {
        assert!(found.is_sorted_by(|a, b| a.0 < b.0), "{when}");
        let found: BTreeMap<u64, &Bytes> = found.iter().map(|(number, payload)| (*number, payload)).collect();
        for (number, payload) in &self.by_record {
            match found.get(number) {
                Some(there) => assert!(**there == payload[..], "{when}: another payload in record {number}"),
                None => assert!(self.released.contains(number), "{when}: record {number} is lost"),
            }
        }
        let untold = found.keys().filter(|number| !self.by_record.contains_key(*number)).count();
        assert!(untold <= 2, "{when}: each process may die between the record and the answer");
    }
}

/// Two client processes, of which the first dies at its write `at`. Returns how many writes it made.
async fn two_lives(at: u64, torn: Torn) -> u64 {
    let (mut life, mut told) = (begin(4), Told::default());
    life.disk.kill_at(at, torn);
    let mut writes = 0;
    for process in 1..=2 {
        let disk = life.disk.clone();
        tokio::select! { biased; () = told.serve(&life) => {}, () = disk.died.notified() => {} }
        writes = if process == 1 { disk.writes() } else { writes };
        life.kill();
        told.compare(&life.write_behind.recovered(), &format!("write {at}, {torn:?}, process {process}"));
    }
    writes
}

/// Checks: PROTOCOL 60.
#[tokio::test(start_paused = true)]
async fn a_kill_at_every_write_loses_no_write_behind_operation() {
    let all = two_lives(u64::MAX / 2, Torn::All).await;
    assert!(all > 30, "{all}");
    for at in 1..=all {
        for torn in [Torn::Nothing, Torn::Part(500), Torn::All] {
            two_lives(at, torn).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_ring_turns_many_times_around_an_old_operation() {
    let mut life = begin(5);
    let old = life.write_behind.append(F, b"old").expect("room");
    for i in 0..120u8 {
        timeout(Duration::from_secs(60), write(&life, 0, body(25_000, i))).await.expect("the ring goes on");
        life.path.fsync(F).await.expect("fsync");
        let number = append(&life, &body(9_000, i)).await;
        life.write_behind.release(&[number]);
        if i % 40 == 39 {
            assert!(stat(&life, |s| s.copied.load(Relaxed)) > 0 && stat(&life, |s| s.freed.load(Relaxed)) > 5);
            life.kill();
            let found = life.write_behind.recovered();
            assert_eq!(found[0], (old, Bytes::from_static(b"old")));
            // Without room a release is not recorded.
            life.write_behind.release(&found[1..].iter().map(|(number, _)| *number).collect::<Vec<_>>());
        }
    }
    assert_eq!(life.write_behind.left(), 1);
    life.write_behind.release(&[old]);
    assert_eq!(life.write_behind.left(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_full_journal_refuses_operations_and_loses_none() {
    let mut life = begin(4);
    assert_eq!(life.write_behind.append(F, &[0; FILE as usize]), Err(WriteBehindRefusal::Full), "never");
    let one =
        |i: u8| life.write_behind.append(F, &body(20_000, i)).map(|number| (number, Bytes::from(body(20_000, i))));
    let told: Vec<(u64, Bytes)> = (0..100).map_while(|i| one(i).ok()).collect();
    assert!((8..20).contains(&told.len()), "two of four files: {}", told.len());
    idle().await;
    assert_eq!(one(0), Err(WriteBehindRefusal::Full));
    life.kill();
    assert_eq!(life.write_behind.recovered(), told);
    assert_eq!(life.write_behind.append(F, &body(20_000, 0)), Err(WriteBehindRefusal::Full), "still");
    life.write_behind.release(&told.iter().map(|(number, _)| *number).collect::<Vec<_>>());
    idle().await;
    let next = life.write_behind.append(F, b"next").expect("room again");
    life.kill();
    let found = life.write_behind.recovered();
    assert_eq!(found.last(), Some(&(next, Bytes::from_static(b"next"))));
}

/// Any page may be missing then, and with it the end of a payload whose head is there.
#[tokio::test(start_paused = true)]
async fn a_power_loss_leaves_the_first_operations() {
    let mut life = begin(4);
    let mut told = Vec::new();
    for i in 0..120u8 {
        let payload = body(40 + 700 * usize::from(i % 5), i);
        told.push((life.write_behind.append(F, &payload).expect("room"), Bytes::from(payload)));
    }
    life.disk.kill();
    let whole = life.disk.image();
    let mut left = BTreeSet::new();
    for file in 0..whole.len() {
        for page in (PAGE..FILE as usize).step_by(PAGE) {
            let mut image = whole.clone();
            let lost = &mut image[file][page..page + PAGE];
            if lost.iter().all(|byte| *byte == 0) {
                continue;
            }
            lost.fill(0);
            life.reboot(image).await;
            let found = life.write_behind.recovered();
            assert!(found.len() < told.len() && found == told[..found.len()], "file {file}, page at {page}");
            left.insert(found.len());
        }
    }
    assert!(left.len() > 30, "{left:?}");
    life.reboot(whole).await;
    assert_eq!(life.write_behind.recovered(), told);
}

#[tokio::test(start_paused = true)]
async fn a_release_after_the_journal_was_voided_is_not_recorded() {
    let life = begin(4);
    let number = life.write_behind.append(F, b"create").expect("room");
    life.path.sync_all().await.expect("sync");
    life.path.journal().expect("journal").make_void().expect("void");
    let voided = life.disk.image();
    assert_eq!(life.write_behind.left(), 0);
    life.write_behind.release(&[number]);
    idle().await;
    assert!(life.disk.image() == voided);
}

#[tokio::test(start_paused = true)]
async fn a_failed_journal_is_void_when_its_operations_are_released_or_after_a_while() {
    for released in [true, false] {
        let life = begin(4);
        let number = life.write_behind.append(F, b"create").expect("room");
        life.disk.fail(false);
        assert_eq!(life.write_behind.append(F, b"more"), Err(WriteBehindRefusal::Broken));
        let void = || life.path.journal().expect("journal").header().void;
        let writing = write(&life, 0, body(10, 1));
        tokio::pin!(writing);
        assert!(timeout(Duration::from_secs(5), &mut writing).await.is_err(), "the operation is nowhere else");
        assert_eq!(void(), 0);
        if released {
            life.write_behind.release(&[number]);
        }
        let soon = Duration::from_secs(if released { 1 } else { 10 });
        timeout(soon, writing).await.expect("writes go on without a journal");
        assert!(void() >= number);
    }
}

/// The first reader of the kernel's requests meets the disk before the journal knows that it is slow.
#[test]
fn a_hung_disk_holds_up_neither_a_second_reader_nor_a_release() {
    let rt = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().expect("runtime");
    let _in = rt.enter();
    let life = begin(4);
    let (path, disk, write_behind) = (life.path, life.disk, Arc::new(life.write_behind));
    let journal = path.journal().expect("journal").clone();
    let number = write_behind.append(F, b"create").expect("room");
    disk.stall(true);
    let (one, first) = (write_behind.clone(), rt.handle().clone());
    let stuck = thread::spawn(move || {
        let _in = first.enter();
        one.append(F, b"first")
    });
    while journal.system_call().is_none() {
        thread::yield_now();
    }
    let (two, second, (tx, rx)) = (write_behind.clone(), rt.handle().clone(), mpsc::channel());
    thread::spawn(move || {
        let _in = second.enter();
        two.release(&[number]);
        tx.send(two.append(F, b"second")).expect("the test waits");
    });
    assert_eq!(rx.recv_timeout(NEVER).expect("a reader waits for the disk"), Err(WriteBehindRefusal::Busy));
    // More of them wait than the runtime has threads, and it still takes turns.
    let waiting = (0..4u8).map(|i| {
        let write_behind = write_behind.clone();
        rt.spawn(async move {
            loop {
                match write_behind.append(F, &[i]) {
                    Err(WriteBehindRefusal::Busy) => write_behind.disk_moves().await,
                    done => return done,
                }
            }
        })
    });
    let waiting: Vec<_> = waiting.collect();
    for _ in 0..50 {
        let (tx, rx) = mpsc::channel();
        rt.spawn(async move { tx.send(()) });
        rx.recv_timeout(NEVER).expect("the runtime waits for the disk");
    }
    assert!(waiting.iter().all(|task| !task.is_finished()), "nothing is answered before it is in the journal");
    disk.stall(false);
    assert!(stuck.join().expect("join").is_ok());
    rt.block_on(async {
        for task in waiting {
            assert!(task.await.expect("join").is_ok());
        }
    });
    assert_eq!(write_behind.left(), 5);
}
