//! Checkpoints of several parts on a disk that crashes, runs full and flips bits.

use super::*;
use crate::disk::{SimDisk, SimFault};
use fusefs_types::{PartitionId, ReplicaId};
use std::time::Duration;

const KEY: ReplicaKey = ReplicaKey { group: PartitionId(1), replica: ReplicaId(1) };
/// Bytes that each log index adds to the state.
const STEP: u64 = 1000;

/// The state at a log index. Its stream is the same, whatever parts it is written in.
struct Growing {
    index: u64,
    /// What it claims that a whole checkpoint takes.
    whole: u64,
}

fn at(index: u64) -> Growing {
    Growing { index, whole: index * STEP }
}

impl Frozen for Growing {
    fn write_to(&self, out: &mut dyn Write) -> io::Result<()> {
        self.write_changes(0, out)
    }
    fn changes(&self) -> Option<&dyn Changes> {
        Some(self)
    }
}

impl Changes for Growing {
    fn bytes(&self, since: u64) -> (u64, u64) {
        ((self.index - since) * STEP, self.whole)
    }
    fn write_changes(&self, since: u64, out: &mut dyn Write) -> io::Result<()> {
        (since..self.index).try_for_each(|index| out.write_all(&[index as u8; STEP as usize]))
    }
}

fn meta(index: u64) -> SnapshotMeta {
    SnapshotMeta { last_log_id: Some(codec::log_id(1, index)), ..SnapshotMeta::default() }
}

fn save(disk: &SimDisk, state: Growing, tail: Option<Tail>) -> io::Result<Written> {
    write(disk, KEY, &meta(state.index), &state, tail)
}

fn assert_has(file: &SnapshotFile, index: u64) {
    let (mut found, mut want) = (Vec::new(), Vec::new());
    state_of(file).unwrap().read_to_end(&mut found).unwrap();
    at(index).write_to(&mut want).unwrap();
    assert!(found == want, "{} bytes at index {index}", found.len());
}

/// The index that a start finds.
fn loaded(disk: &SimDisk) -> Option<u64> {
    let (meta, file) = load(disk, KEY).unwrap().0?;
    assert_has(&file, index_of(&meta));
    Some(index_of(&meta))
}

/// A disk with the parts 1000 and 1010.
fn two_parts() -> (SimDisk, Written) {
    let disk = SimDisk::new(Duration::ZERO);
    let first = save(&disk, at(1000), None).unwrap();
    let second = save(&disk, at(1010), first.tail).unwrap();
    assert!(second.bytes < 11 * STEP);
    assert_has(&first.file, 1000);
    (disk, second)
}

#[test]
fn changes_are_added_until_the_file_is_too_long() {
    let (disk, second) = two_parts();
    let third = save(&disk, at(1900), second.tail).unwrap();
    assert!(third.bytes < 900 * STEP && third.replaced < STEP);
    let doubled = save(&disk, at(2010), third.tail).unwrap();
    assert_eq!(doubled.bytes, doubled.file.len);
    let mostly_dead = save(&disk, Growing { index: 2011, whole: 1300 * STEP }, doubled.tail).unwrap();
    assert_eq!(mostly_dead.bytes, mostly_dead.file.len);
    assert_eq!((loaded(&disk.crash(1)), disk.kill().list(DIR).unwrap().len()), (Some(2011), 1));
}

#[test]
fn a_copy_has_all_parts() {
    let (_disk, written) = two_parts();
    let (meta, key, file) = verify(written.file.file, u64::MAX).unwrap();
    assert_eq!((index_of(&meta), key), (1010, KEY));
    assert_has(&file, 1010);
}

/// The machine loses power while these changes are written.
struct Crashing(SimDisk, u64, parking_lot::Mutex<Option<SimDisk>>);

impl Changes for Crashing {
    fn bytes(&self, _: u64) -> (u64, u64) {
        (0, u64::MAX)
    }
    fn write_changes(&self, since: u64, out: &mut dyn Write) -> io::Result<()> {
        at(1400).write_changes(since, out)?;
        *self.2.lock() = Some(self.0.crash(self.1));
        Ok(())
    }
}

/// Checks: SEMANTICS server-disks.
#[test]
fn a_part_that_is_cut_short_does_not_count() {
    for seed in 0..8 {
        let (disk, written) = two_parts();
        let crashing = Crashing(disk.clone(), seed, parking_lot::Mutex::default());
        assert!(add_part(&disk, KEY, &meta(1400), &crashing, &written.tail.unwrap()).is_err());
        let disk = crashing.2.lock().take().unwrap();
        assert!(disk.open(&final_name(KEY, 1010)).unwrap().len().unwrap() > written.file.len, "nothing was torn");
        assert_eq!(loaded(&disk), Some(1010));
    }
}

#[test]
fn a_part_with_torn_sectors_does_not_count() {
    for seed in 0..8 {
        let (disk, written) = two_parts();
        disk.fault(SimFault::SyncFails);
        assert!(save(&disk, at(1400), written.tail).is_err());
        let disk = disk.crash(seed);
        assert!(disk.open(&final_name(KEY, 1010)).unwrap().len().unwrap() > written.file.len, "nothing was torn");
        assert_eq!(loaded(&disk), Some(1010));
    }
}

/// Checks: SEMANTICS server-disks.
#[test]
fn a_part_that_finds_no_room_gives_back_what_it_took() {
    let (disk, written) = two_parts();
    disk.fault(SimFault::FullAfter(300 * STEP));
    assert!(save(&disk, at(1400), written.tail).is_err());
    assert_eq!(written.file.file.len().unwrap(), written.file.len);
    assert_eq!(loaded(&disk), Some(1010));
}

#[test]
fn a_file_that_was_replaced_gets_no_part() {
    for copied in [1010, 1015] {
        let (disk, written) = two_parts();
        save(&disk, at(copied), None).unwrap();
        let next = save(&disk, at(1020), written.tail).unwrap();
        assert_eq!((next.bytes, loaded(&disk)), (next.file.len, Some(1020)), "by one of index {copied}");
    }
}

/// A copy of the last checkpoint arrives while these changes are written.
struct Overtaken(SimDisk);

impl Changes for Overtaken {
    fn bytes(&self, _: u64) -> (u64, u64) {
        (0, u64::MAX)
    }
    fn write_changes(&self, since: u64, out: &mut dyn Write) -> io::Result<()> {
        save(&self.0, at(since), None)?;
        at(1020).write_changes(since, out)
    }
}

#[test]
fn a_copy_that_is_renamed_in_place_of_the_file_hides_nothing() {
    let (disk, written) = two_parts();
    assert!(add_part(&disk, KEY, &meta(1020), &Overtaken(disk.clone()), &written.tail.unwrap()).is_err());
    let disk = disk.crash(1);
    assert_eq!(loaded(&disk), Some(1010));
    save(&disk, at(1015), None).unwrap();
    assert_eq!(loaded(&disk), Some(1015));
}

#[test]
fn damage_to_any_part_is_noticed() {
    let (disk, written) = two_parts();
    let second = written.file.len - written.bytes;
    for offset in [20, second / 2].into_iter().chain(second - 10..second + 12).chain([written.file.len - 1]) {
        assert!(disk.flip(&final_name(KEY, 1010), offset, 1));
        assert_eq!(loaded(&disk), None, "byte {offset}");
        assert!(disk.flip(&final_name(KEY, 1010), offset, 1));
    }
    assert_eq!(loaded(&disk), Some(1010));
}

#[tokio::test(start_paused = true)]
async fn a_large_checkpoint_is_synced_while_it_is_written() {
    let syncs = |index| {
        let disk = SimDisk::new(Duration::ZERO);
        save(&disk, at(index), None).unwrap();
        assert_eq!(loaded(&disk.crash(1)), Some(index));
        disk.syncs()
    };
    assert_eq!(syncs(4200) - syncs(100), 16, "one for each 256 KiB");
}
