//! The log on a simulated disk, compared with a model that remembers every prefix of history.

use super::{Log, slots::Fetch};
use crate::{
    api::{GroupSpec, HostError},
    codec,
    disk::{Disk, SimDisk, SimFault},
    hard_state::ReplicaKey,
    raft::{Batch, LogEntry, Vote},
    roster,
};
use bytes::Bytes;
use fusefs_types::{PartitionId, ReplicaId};
use openraft::EntryPayload;
use proptest::prelude::*;
use std::{
    collections::BTreeMap,
    future::Future,
    sync::{Arc, Barrier},
    time::Duration,
};

const DISK: u128 = 42;
const SEGMENT: u64 = 8 << 10;

/// (vote term, purged index, entries) of one replica.
type Image = (Option<u64>, Option<u64>, Vec<(u64, u64, Bytes)>);
type State = BTreeMap<u64, Image>;

fn run<T>(f: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap().block_on(f)
}

async fn pause(us: u64) {
    tokio::time::sleep_until(tokio::time::Instant::now() + Duration::from_micros(us)).await;
}

fn key(n: u64) -> ReplicaKey {
    ReplicaKey { group: PartitionId(n), replica: ReplicaId(n + 100) }
}

fn open(disk: &SimDisk, fresh: bool) -> Result<Log, HostError> {
    Log::open(Arc::new(disk.clone()) as Arc<dyn Disk>, DISK, SEGMENT, fresh)
}

fn entry(term: u64, index: u64, payload: Bytes) -> LogEntry {
    let batch = Batch { payloads: [payload].into(), ..Default::default() };
    LogEntry { log_id: codec::log_id(term, index), payload: EntryPayload::Normal(batch) }
}

fn image(log: &Log) -> State {
    let mut all = State::new();
    for (k, state) in log.replicas() {
        let read = log.entries(k, 0, u64::MAX, usize::MAX).unwrap();
        let entries = read.into_iter().map(|e| match e.payload {
            EntryPayload::Normal(batch) => (e.log_id.leader_id.term, e.log_id.index, batch.payloads[0].clone()),
            other => panic!("{other:?}"),
        });
        all.insert(k.group.0, (state.vote.map(|v| v.leader_id.term), state.purged.map(|p| p.index), entries.collect()));
    }
    all
}

/// Durable entries are where their slots say, and each segment counts the bytes that slots and states have in it.
fn assert_places(log: &Log) {
    let inner = log.shared.inner.lock();
    let mut live: BTreeMap<u64, u64> = inner.segments.all.keys().map(|number| (*number, 0)).collect();
    for (key, group) in &inner.groups {
        for (slot, index) in group.slots.iter().zip(group.first..).filter(|(slot, _)| slot.lsn <= inner.flushed_lsn) {
            let (at, len) = slot.at().unwrap();
            let found = Fetch::File(inner.segments.file(at.segment).unwrap(), at.offset, len);
            assert_eq!(found.load(log.shared.seed, *key).unwrap().log_id, codec::log_id(slot.term, index));
        }
        let places = group.slots.iter().filter_map(|slot| slot.at()).map(|(at, len)| (at.segment, len));
        for (segment, len) in places.chain(group.state_at) {
            live.entry(segment).and_modify(|bytes| *bytes += u64::from(len));
        }
    }
    // Entries that wait for the committer may not count yet.
    if inner.pending.bytes() == 0 {
        assert_eq!(live, inner.segments.all.iter().map(|(number, segment)| (*number, segment.live)).collect());
    }
}

#[derive(Clone, Debug)]
enum Op {
    Append {
        key: u64,
        count: u64,
        size: usize,
    },
    Truncate {
        key: u64,
        back: u64,
    },
    Vote {
        key: u64,
    },
    Purge {
        key: u64,
        back: u64,
    },
    Pause(u64),
    Flush,
    Crash(u64),
    /// SIGKILL: the page cache survives, and what was read back from it must then survive power loss.
    Kill,
    Restart,
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        8 => (0..3u64, 1..4u64, 0..1500usize).prop_map(|(key, count, size)| Op::Append { key, count, size }),
        1 => (0..3u64, 0..5u64).prop_map(|(key, back)| Op::Truncate { key, back }),
        1 => (0..4u64).prop_map(|key| Op::Vote { key }),
        3 => (0..3u64, 0..6u64).prop_map(|(key, back)| Op::Purge { key, back }),
        4 => (0..600u64).prop_map(Op::Pause),
        2 => Just(Op::Flush),
        1 => any::<u64>().prop_map(Op::Crash),
        1 => Just(Op::Kill),
        1 => Just(Op::Restart),
    ]
}

/// The log, its disk and every state it went through since what is surely durable.
struct Model {
    disk: SimDisk,
    log: Log,
    now: State,
    /// (sequence number, state after it); the first one is durable.
    history: Vec<(u64, State)>,
    term: u64,
}

impl Model {
    fn new() -> Model {
        let disk = SimDisk::new(Duration::from_micros(200));
        // As the host does it: damage to the only record of a replica must be known as such.
        for key in (0..4).map(key) {
            let spec = GroupSpec { group: key.group, replica: key.replica, members: vec![], label: Bytes::new() };
            roster::keep(&disk, &spec).unwrap();
        }
        let log = open(&disk, true).unwrap();
        Model { disk, log, now: State::new(), history: vec![(0, State::new())], term: 1 }
    }

    fn note(&mut self, lsn: u64) {
        self.history.push((lsn, self.now.clone()));
    }

    async fn step(&mut self, op: Op) {
        assert_places(&self.log);
        match op {
            Op::Append { key: k, count, size } => {
                let image = self.now.entry(k).or_default();
                let next = image.2.last().map(|e| e.1 + 1).or(image.1.map(|p| p + 1)).unwrap_or(0);
                for index in next..next + count {
                    let payload = Bytes::from(vec![(index % 251) as u8; size]);
                    let lsn = self.log.append(key(k), vec![entry(self.term, index, payload.clone())]).unwrap();
                    self.now.entry(k).or_default().2.push((self.term, index, payload));
                    self.note(lsn);
                }
            }
            Op::Truncate { key: k, back } => {
                let image = self.now.entry(k).or_default();
                let keep = image.2.len().saturating_sub(back as usize);
                let Some(from) = image.2.get(keep).map(|e| e.1) else { return };
                image.2.truncate(keep);
                self.term += 1;
                let lsn = self.log.truncate(key(k), from).unwrap();
                self.note(lsn);
            }
            Op::Vote { key: k } => {
                self.term += 1;
                self.now.entry(k).or_default().0 = Some(self.term);
                let vote = Vote::new(self.term, 1);
                let lsn = self.log.update(key(k), |s| s.vote = Some(vote)).unwrap();
                self.note(lsn);
            }
            Op::Purge { key: k, back } => {
                let image = self.now.entry(k).or_default();
                let n = image.2.len().saturating_sub(back as usize);
                let Some((term, index)) = n.checked_sub(1).map(|i| (image.2[i].0, image.2[i].1)) else { return };
                image.2.drain(..n);
                image.1 = Some(index);
                let lsn = self.log.update(key(k), |s| s.purged = Some(codec::log_id(term, index))).unwrap();
                self.note(lsn);
            }
            Op::Pause(us) => pause(us).await,
            Op::Flush => {
                let (lsn, state) = self.history.last().cloned().unwrap();
                self.log.flushed(lsn).await.unwrap();
                self.history = vec![(lsn, state)];
            }
            Op::Crash(seed) => self.reopen(|disk| disk.crash(seed)).await,
            Op::Kill => self.reopen(SimDisk::kill).await,
            Op::Restart => {
                self.log.close().await;
                self.history.drain(..self.history.len() - 1);
                self.reopen(SimDisk::kill).await;
            }
        }
        assert_eq!(clean(image(&self.log)), clean(self.now.clone()));
    }

    /// What comes back must be one of the states since the last one that was surely durable.
    async fn reopen(&mut self, boot: impl FnOnce(&SimDisk) -> SimDisk) {
        self.log.abort();
        self.disk = boot(&self.disk);
        self.log = open(&self.disk, false).unwrap();
        let found = clean(image(&self.log));
        let known = self.history.iter().any(|(_, state)| clean(state.clone()) == found);
        assert!(known, "recovered a state that never was:\n{found:?}\nexpected one of {:?}", self.history);
        self.now = found.clone();
        self.history = vec![(0, found)];
    }
}

/// Without replicas of which nothing was ever written.
fn clean(state: State) -> State {
    state.into_iter().filter(|(_, image)| *image != Image::default()).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    /// Checks: SEMANTICS server-disks.
    #[test]
    fn every_crash_finds_a_prefix_that_holds_all_that_was_durable(ops in prop::collection::vec(op(), 1..80)) {
        run(async {
            let mut model = Model::new();
            model.step(Op::Vote { key: 3 }).await; // an idle group that must survive every reclaim
            model.step(Op::Flush).await;
            for op in ops {
                model.step(op).await;
            }
            model.step(Op::Flush).await;
            model.step(Op::Crash(1)).await;
            prop_assert!(model.now.contains_key(&3));
            Ok(())
        })?;
    }

    #[test]
    fn a_flipped_bit_is_noticed(ops in prop::collection::vec(op(), 10..40), at in any::<u64>(), bit in 0..8u8) {
        run(async {
            let mut model = Model::new();
            for op in ops {
                model.step(op).await;
            }
            model.step(Op::Restart).await; // ends with a mark
            let before = clean(image(&model.log));
            let end = model.log.shared.inner.lock().segments.end;
            model.log.abort();
            let files: Vec<String> = model.disk.list("log").unwrap();
            let name = format!("log/{}", files[(at % files.len() as u64) as usize]);
            let len = model.disk.open(&name).unwrap().len().unwrap();
            let offset = (at >> 8) % len;
            model.disk = model.disk.kill();
            prop_assert!(model.disk.flip(&name, offset, 1 << bit));
            let log = match open(&model.disk, false) {
                Ok(log) => log,
                Err(e) => return Err(TestCaseError::fail(format!("{name} {offset}: {e}"))),
            };
            let hit: Vec<u64> = log.damaged().into_iter().map(|(key, _)| key.group.0).collect();
            let whole = |state: &State| -> State {
                state.iter().filter(|(group, _)| !hit.contains(group)).map(|(g, i)| (*g, i.clone())).collect()
            };
            let found = clean(image(&log));
            prop_assert!(whole(&found) == whole(&before), "{name} {offset} of {end:?}: silently different");
            // Once it is overwritten, the next start finds the same records and no damage: only that some are missing.
            log.mend().unwrap();
            log.abort();
            let log = open(&model.disk.kill(), false).unwrap();
            let again = log.damaged();
            let missing = again.iter().all(|(key, gap)| *gap && hit.contains(&key.group.0));
            prop_assert!(missing, "{name} {offset}: damaged again: {again:?}");
            prop_assert!(whole(&clean(image(&log))) == whole(&before), "{name} {offset}: different after mending");
            Ok(())
        })?;
    }
}

/// Found by the random test above: a segment may go only after the record that made it dead is durable.
#[test]
fn a_purge_that_is_not_durable_keeps_its_segment() {
    for seed in 0..32 {
        run(async {
            let mut model = Model::new();
            model.step(Op::Append { key: 0, count: 3, size: 1043 }).await;
            model.step(Op::Pause(1)).await;
            model.step(Op::Append { key: 0, count: 6, size: 1117 }).await;
            model.step(Op::Purge { key: 0, back: 0 }).await;
            model.step(Op::Pause(250)).await;
            model.step(Op::Crash(seed)).await;
        });
    }
}

#[test]
fn a_missing_file_is_noticed() {
    run(async {
        for which in 0..8 {
            let mut model = Model::new();
            for _ in 0..30 {
                model.step(Op::Append { key: 0, count: 1, size: 1000 }).await;
                model.step(Op::Flush).await;
            }
            let files = model.disk.list("log").unwrap();
            assert!(files.len() > 3, "{files:?}");
            let Some(name) = files.get(which) else { return };
            model.log.abort();
            model.disk = model.disk.kill();
            model.disk.lose(&format!("log/{name}"));
            assert!(matches!(open(&model.disk, false), Err(HostError::Damaged(_))), "{name}");
        }
    });
}

/// A log whose active segment is made of a dead one. Old batches follow its end.
async fn recycled() -> Model {
    let mut model = Model::new();
    for size in 100..200 {
        model.step(Op::Append { key: 0, count: 1, size }).await;
        model.step(Op::Purge { key: 0, back: 0 }).await;
        model.step(Op::Flush).await;
        if model.log.stats().recycled > 0 {
            return model;
        }
    }
    panic!("no segment is used again");
}

#[test]
fn old_batches_in_a_recycled_segment_never_count() {
    for seed in 0..32 {
        run(async {
            let mut model = recycled().await;
            model.step(Op::Append { key: 1, count: 1 + seed % 3, size: 700 }).await;
            model.step(Op::Pause(seed * 20)).await;
            model.step(Op::Crash(seed)).await;
            assert_eq!(model.log.damaged(), []);
            assert!(!model.disk.list("log").unwrap().contains(&"spare".to_owned()));
        });
    }
}

/// Without the header of the next segment only the zeroes behind its last batch say where a segment ends.
#[test]
fn a_recycled_segment_ends_with_zeroes() {
    for size in (3500..4500).step_by(24) {
        run(async {
            let mut model = recycled().await;
            let recycled = model.log.shared.inner.lock().segments.end.segment;
            while model.log.shared.inner.lock().segments.end.segment == recycled {
                model.step(Op::Append { key: 1, count: 1, size }).await;
                model.step(Op::Flush).await;
            }
            assert!(model.disk.flip(&super::segments::segment_name(recycled + 1), 9, 1));
            model.step(Op::Kill).await;
            assert_eq!(model.log.damaged(), [], "entries of {size} bytes");
        });
    }
}

#[test]
fn a_lost_write_in_a_recycled_segment_is_damage() {
    // The whole batch, and all of it but its header.
    for kept in [0, super::format::BATCH_HEADER as u64] {
        run(async {
            let mut model = Model::new();
            let end = |model: &Model| model.log.shared.inner.lock().segments.end;
            // Batches of one length lie at the same places in all segments.
            while model.log.stats().recycled == 0 {
                model.step(Op::Vote { key: 0 }).await;
                model.step(Op::Flush).await;
            }
            let from = end(&model);
            let file = model.disk.open(&super::segments::segment_name(from.segment)).unwrap();
            let batch = from.offset - super::format::SEGMENT_HEADER;
            let lost = super::format::SEGMENT_HEADER + (5000 / batch) * batch + kept;
            let mut old = vec![0; (batch - kept) as usize];
            file.read_at(lost, &mut old).unwrap();
            while end(&model).offset < lost + 2 * batch {
                model.step(Op::Vote { key: 0 }).await;
                model.step(Op::Flush).await;
            }
            file.write_at(lost, &old).unwrap();
            model.log.abort();
            assert!(open(&model.disk.kill(), false).unwrap().damaged().contains(&(key(0), false)));
        });
    }
}

#[test]
fn a_segment_that_is_being_read_is_not_used_again() {
    run(async {
        let mut model = Model::new();
        model.step(Op::Append { key: 0, count: 1, size: 1000 }).await;
        model.step(Op::Flush).await;
        let reading = {
            let inner = model.log.shared.inner.lock();
            let (at, len) = inner.groups[&key(0)].slots[0].at().unwrap();
            super::slots::Fetch::File(inner.segments.file(at.segment).unwrap(), at.offset, len)
        };
        while model.log.stats().recycled < 2 {
            model.step(Op::Append { key: 0, count: 1, size: 1000 }).await;
            model.step(Op::Purge { key: 0, back: 0 }).await;
            model.step(Op::Flush).await;
        }
        assert_eq!(reading.load(model.log.shared.seed, key(0)).unwrap().log_id.index, 0);
    });
}

#[test]
fn applied_entries_leave_memory_when_they_are_durable() {
    run(async {
        let log = Log::open(Arc::new(SimDisk::new(Duration::from_millis(1))), DISK, 32 << 20, true).unwrap();
        let payload = |index: u64| Bytes::from(vec![index as u8; 1 << 20]);
        let cached = || log.shared.inner.lock().cached_bytes >> 20;
        let lsn = log.append(key(0), (0..10).map(|index| entry(1, index, payload(index)))).unwrap();
        log.applied(key(0), 2);
        assert_eq!(cached(), 10, "they are nowhere else");
        log.flushed(lsn).await.unwrap();
        log.applied(key(0), 2);
        assert_eq!(cached(), 7);
        log.applied(key(0), 9);
        assert_eq!(cached(), 3);
        log.truncate(key(0), 5).unwrap();
        log.append(key(0), vec![entry(2, 5, payload(50))]).unwrap();
        let want: Vec<_> = (0..5).map(|index| (1, index, payload(index))).chain([(2, 5, payload(50))]).collect();
        assert!(image(&log)[&0].2 == want && cached() == 1);
        let small = log.clone().with_cache(1 << 19);
        small.flushed(small.append(key(0), [entry(2, 6, payload(6))]).unwrap()).await.unwrap();
        small.applied(key(0), 6);
        assert_eq!(cached(), 0);
    });
}

#[test]
fn an_idle_group_does_not_pin_the_disk() {
    run(async {
        let mut model = Model::new();
        model.step(Op::Append { key: 1, count: 3, size: 500 }).await;
        for _ in 0..400 {
            model.step(Op::Append { key: 0, count: 2, size: 1000 }).await;
            model.step(Op::Purge { key: 0, back: 2 }).await;
            model.step(Op::Flush).await;
        }
        let stats = model.log.stats();
        assert!(stats.segments <= 6, "{stats:?}");
        model.step(Op::Crash(3)).await;
        assert_eq!(model.now[&1].2.len(), 3);
    });
}

#[test]
fn entries_of_an_idle_group_are_copied_a_few_at_a_time() {
    run(async {
        const IDLE: u64 = 50;
        let mut model = Model::new();
        model.step(Op::Append { key: 1, count: IDLE, size: 10 }).await;
        model.step(Op::Flush).await;
        let (first, mut most) = (model.log.stats(), 0);
        for _ in 0..400 {
            let before = model.log.stats();
            model.step(Op::Append { key: 0, count: 1, size: 1000 }).await;
            model.step(Op::Purge { key: 0, back: 2 }).await;
            model.step(Op::Flush).await;
            most = most.max(model.log.stats().appends - before.appends);
        }
        let stats = model.log.stats();
        assert!(stats.appends - first.appends >= 800 + IDLE && stats.segments <= 16, "they were not copied: {stats:?}");
        assert!(most < IDLE / 4, "{most} records at once");
        model.step(Op::Crash(3)).await;
        assert_eq!(model.now[&1].2.len() as u64, IDLE);
    });
}

/// Checks: PROTOCOL 28.
#[test]
fn a_failed_sync_stops_the_log_for_good() {
    run(async {
        let model = Model::new();
        let first = model.log.append(key(0), vec![entry(1, 0, Bytes::new())]).unwrap();
        model.log.flushed(first).await.unwrap();
        model.disk.fault(SimFault::SyncFails);
        let lsn = model.log.append(key(0), vec![entry(1, 1, Bytes::new())]).unwrap();
        assert!(model.log.flushed(lsn).await.is_err());
        assert!(model.log.append(key(0), vec![entry(1, 2, Bytes::new())]).is_err());
        assert!(model.log.failure().borrow().is_some());
    });
}

#[test]
fn the_committer_ends_with_the_last_handle_even_if_two_go_at_once() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let _inside = runtime.enter();
    for round in 0..1000 {
        let log = open(&SimDisk::new(Duration::ZERO), true).unwrap();
        let committer = Arc::downgrade(&log.shared.0);
        let (other, both) = (log.clone(), Arc::new(Barrier::new(2)));
        let ready = Arc::clone(&both);
        let thread = std::thread::spawn(move || {
            ready.wait();
            drop(other);
        });
        both.wait();
        drop(log);
        thread.join().unwrap();
        let ended = tokio::time::timeout(Duration::from_secs(10), async {
            while committer.strong_count() > 0 {
                tokio::task::yield_now().await;
            }
        });
        assert!(runtime.block_on(ended).is_ok(), "round {round}");
    }
}

/// Checks: PROTOCOL 28.
#[test]
fn a_full_disk_waits_for_room() {
    run(async {
        let mut model = Model::new();
        model.disk.fault(SimFault::FullAfter(10 << 10));
        let mut lsn = 0;
        for index in 0..30 {
            lsn = model.log.append(key(0), vec![entry(1, index, Bytes::from(vec![1; 1000]))]).unwrap();
            pause(500).await;
        }
        let waiting = tokio::time::timeout(Duration::from_secs(5), model.log.flushed(lsn)).await;
        assert!(waiting.is_err(), "a full disk cannot have stored this");
        model.disk.make_room();
        model.log.flushed(lsn).await.unwrap();
        let all = image(&model.log);
        model.now = all.clone();
        model.history = vec![(lsn, all)];
        model.reopen(|disk| disk.crash(9)).await;
        assert_eq!(model.now[&0].2.len(), 30);
    });
}

/// A checkpoint of a later leader ends within an old leader's tail: nothing of that tail belongs to the log any more.
#[test]
fn a_purge_by_a_later_leader_drops_an_older_tail() {
    run(async {
        let disk = SimDisk::new(Duration::from_micros(200));
        let log = open(&disk, true).unwrap();
        let old = (0..=120).map(|index| entry(3, index, Bytes::new()));
        log.append(key(0), old).unwrap();
        log.update(key(0), |s| s.purged = Some(codec::log_id(5, 100))).unwrap();
        let lsn = log.append(key(0), vec![entry(5, 101, Bytes::new())]).unwrap();
        log.flushed(lsn).await.unwrap();
        let want = vec![(5, 101, Bytes::new())];
        assert_eq!(image(&log)[&0].2, want);
        log.abort();
        let log = open(&disk.crash(1), false).unwrap();
        assert_eq!((image(&log)[&0].2.clone(), log.damaged()), (want, vec![]));
        assert!(log.append(key(0), vec![entry(5, 102, Bytes::new())]).is_ok());
    });
}

/// The first start may fall between publishing a received checkpoint and purging the log.
#[test]
fn a_purge_above_the_end_leaves_an_empty_log() {
    run(async {
        let log = open(&SimDisk::new(Duration::ZERO), true).unwrap();
        log.append(key(0), (0..=120).map(|index| entry(3, index, Bytes::new()))).unwrap();
        log.update(key(0), |s| s.purged = Some(codec::log_id(5, 100))).unwrap();
        assert_eq!(log.ends(key(0)).1, Some(codec::log_id(5, 100)));
        assert!(log.append(key(0), vec![entry(5, 101, Bytes::new())]).is_ok(), "the leader's next entry");
    });
}
