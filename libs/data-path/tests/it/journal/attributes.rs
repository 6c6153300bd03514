//! Attributes behind uncommitted bytes: they take effect with the commit of these bytes, once, whatever dies.

use super::{Disk, Life, Torn};
use crate::rig::body;
use fusefs_data_path::{DataSettings, WriteContext, testing::MetadataFaults};
use fusefs_types::{
    FsError, Ino, Time,
    ops::{Replaced, SetOnCommit},
};
use std::time::Duration;

const F: Ino = Ino(100);

fn begin() -> Life {
    let life = Life::begin(DataSettings::default(), 1, Disk::new(5, 128 << 10));
    life.metadata.create(F);
    life
}

async fn write(life: &Life, at: u64, data: Vec<u8>) {
    let attr = life.metadata.attr(F).expect("attr");
    let cx = WriteContext { trunc_seq: attr.trunc_seq, change: attr.change, ..WriteContext::default() };
    life.path.write(F, at, data.into(), cx).await.expect("write");
}

fn mode(to: u16) -> SetOnCommit {
    SetOnCommit { mode: Some(Replaced { from: 0o644, to }), ..SetOnCommit::default() }
}

fn mtime(ns: i64) -> SetOnCommit {
    SetOnCommit { mtime: Some(Time(ns)), ..SetOnCommit::default() }
}

fn seen(life: &Life) -> (u16, Time, u64) {
    let attr = life.metadata.attr(F).expect("attr");
    (attr.mode, attr.mtime, attr.size)
}

#[tokio::test(start_paused = true)]
async fn attributes_and_the_bytes_before_them_are_one_commit() {
    let life = begin();
    assert!(!life.path.set_attributes(F, mode(0o755), 2), "there are no bytes");
    write(&life, 0, body(500, 1)).await;
    assert!(life.path.set_attributes(F, mtime(7), 4) && life.path.set_attributes(F, mode(0o755), 6));
    let waiting = life.path.dirty_attr(F).and_then(|d| d.set).expect("attributes");
    assert_eq!((waiting.mtime, waiting.mode.map(|m| m.to)), (Some(Time(7)), Some(0o755)));
    write(&life, 500, body(500, 2)).await;
    let dirty = life.path.dirty_attr(F).expect("dirty");
    assert_eq!(dirty.set.and_then(|s| s.mtime), None, "the file was written since");
    assert!(!life.path.set_attributes(F, mode(0o777), 8), "older bytes come first");
    life.path.fsync(F).await.expect("fsync");
    let committed: Vec<_> = life.metadata.committed().iter().map(|c| (c.grow_to, c.set.is_some())).collect();
    assert_eq!(committed, [(500, true), (1000, false)]);
    assert_eq!((seen(&life).0, seen(&life).1), (0o755, dirty.mtime.expect("of the last write")));
}

/// They are no reason to wait for the object store, or for a disk that does not respond.
#[tokio::test(start_paused = true)]
async fn attributes_go_alone_unless_they_can_go_at_once() {
    let life = begin();
    write(&life, 0, body(17 << 10, 1)).await;
    assert!(!life.path.set_attributes(F, mode(0o755), 2), "an upload comes first");
    life.path.fsync(F).await.expect("fsync");
    write(&life, 0, body(500, 1)).await;
    life.disk.fail(true);
    assert!(!life.path.set_attributes(F, mode(0o755), 4), "the journal's disk has failed");
    life.path.fsync(F).await.expect("fsync");
    assert_eq!(seen(&life).0, 0o644);
}

#[tokio::test(start_paused = true)]
async fn attributes_are_committed_soon() {
    let life = begin();
    write(&life, 0, body(500, 1)).await;
    assert!(life.path.set_attributes(F, mode(0o755), 2));
    for _ in 0..3 {
        tokio::time::sleep_until(tokio::time::Instant::now() + Duration::from_millis(40)).await;
        life.path.set_attributes(F, mtime(7), 4); // further ones are no reason to wait longer
    }
    assert_eq!((life.metadata.count("commit"), seen(&life).0), (1, 0o755));
}

/// Dies at each step of the commit. Another client changes the mode when it is executed.
/// Checks: SEMANTICS deferred-attributes.
#[tokio::test(start_paused = true)]
async fn attributes_are_set_once_whenever_the_client_dies() {
    for step in 0..4 {
        let mut life = begin();
        write(&life, 0, body(500, 1)).await;
        assert!(life.path.set_attributes(F, mtime(7), 2) && life.path.set_attributes(F, mode(0o755), 4));
        if step > 0 {
            life.disk.kill_at(step, Torn::Nothing); // 1 = intent, 2 = done, 3 = after it
            let disk = life.disk.clone();
            tokio::select! { biased; () = disk.died.notified() => {}, r = life.path.fsync(F) => r.expect("fsync") }
        }
        let executed = life.metadata.committed().len() == 1;
        assert_eq!(executed, step > 1, "step {step}");
        if executed {
            life.metadata.set_mode(F, 0o400).expect("another client");
        }
        life.kill();
        assert!(life.path.has_applied(2) && life.path.has_applied(4) && !life.path.has_applied(6), "step {step}");
        life.path.fsync(F).await.expect("fsync");
        assert_eq!(seen(&life), (if executed { 0o400 } else { 0o755 }, Time(7), 500), "step {step}");
        assert_eq!(life.metadata.committed().len(), 1, "step {step}");
        assert_eq!(life.metadata.outstanding(), Vec::<u64>::new(), "step {step}");
    }
}

/// The partition has refused the commit, or a truncation cuts the bytes.
#[tokio::test(start_paused = true)]
async fn attributes_do_not_go_with_their_bytes() {
    let mut life = begin();
    write(&life, 0, body(500, 1)).await;
    assert!(life.path.set_attributes(F, mode(0o755), 2));
    life.metadata.faults(MetadataFaults { always: Some(FsError::NoSpace), ..MetadataFaults::default() });
    assert_eq!(life.path.fsync(F).await, Err(FsError::NoSpace));
    life.kill();
    life.metadata.faults(MetadataFaults::default());
    let barrier = life.path.truncate_barrier(F, 0).await.expect("barrier");
    assert_eq!(seen(&life).0, 0o755);
    let cut = life.metadata.set_size(F, 0).expect("truncate");
    barrier.truncated(cut.trunc_seq);
    drop(barrier);
    life.kill();
    life.path.sync_all().await.expect("sync");
    assert_eq!((seen(&life).0, seen(&life).2), (0o755, 0));
}

/// After a power loss they come back with the bytes, onto the version of the file that the journal knows.
#[tokio::test(start_paused = true)]
async fn attributes_outlive_the_machine_only_if_nobody_changed_the_file() {
    for changed in [false, true] {
        let mut life = begin();
        write(&life, 0, body(500, 1)).await;
        assert!(life.path.set_attributes(F, mode(0o755), 2));
        life.disk.kill();
        if changed {
            life.metadata.set_mode(F, 0o400).expect("another client");
        }
        let left = life.reboot(life.disk.image()).await;
        life.path.sync_all().await.expect("sync");
        assert_eq!((left.len(), seen(&life).0), if changed { (1, 0o400) } else { (0, 0o755) });
    }
}
