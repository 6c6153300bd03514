//! A mount that acknowledges changes of names locally (write-behind), over one real partition.

use crate::{
    attributes::kill,
    cluster::{Client, Cluster, Hold, ends, open_journal},
};
use fusefs_data_path::WriteBehindRecords;
use fusefs_fuse_client::{
    delegations::{DelegationPace, unproven},
    vfs::{Change, Request},
};
use fusefs_types::{
    FsError, Ino, MountId, Time,
    attr::inode_flags::IMMUTABLE,
    ops::{RenameMode, SetTime},
};
use futures::future::join_all;
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tempfile::TempDir;

const CREATE: i32 = libc::O_RDWR | libc::O_CREAT | libc::O_EXCL;
/// A directory that is deep enough for its subdirectories to stay with it.
const DEEP: &str = "d/e";

/// A client that asks for delegations, another one, and a new directory of the first one.
async fn delegates() -> (Arc<Cluster>, Client, Client, TempDir, Ino) {
    let cluster = Cluster::new();
    let journal = cluster.delegate();
    let (a, b) = (cluster.client(), cluster.client());
    a.mkdir("d").await.unwrap();
    let dir = a.mkdir(DEEP).await.unwrap();
    // The path gets its leases.
    for _ in 0..4 {
        cluster.clock.advance_ms(25);
        a.walk(DEEP).await.unwrap();
    }
    a.rpcs();
    (cluster, a, b, journal, dir)
}

async fn fsyncdir(client: &Client, dir: Ino) -> Result<(), FsError> {
    client.vfs.fsyncdir(&client.rq(), dir).await
}

async fn names(client: &Client, path: &str) -> Vec<String> {
    let mut names = client.list(path).await.unwrap();
    names.sort();
    names
}

#[tokio::test(start_paused = true)]
async fn changes_in_a_new_directory_are_one_command() {
    ends(async {
        let (_cluster, a, b, _journal, dir) = delegates().await;
        for n in 0..100 {
            a.create(&format!("{DEEP}/{n}")).await.unwrap();
        }
        a.mkdir("d/e/sub").await.unwrap();
        a.create("d/e/sub/f").await.unwrap();
        a.symlink("d/e/link", "target").await.unwrap();
        a.rename("d/e/0", "d/e/sub/moved", RenameMode::Replace).await.unwrap();
        a.link("d/e/1", "d/e/second").await.unwrap();
        a.unlink("d/e/2").await.unwrap();
        a.set("d/e/3", Change { mode: Some(0o600), ..Change::default() }).await.unwrap();
        assert_eq!(a.readlink("d/e/link").await.unwrap(), "target");
        assert_eq!(names(&a, "d/e/sub").await, ["f", "moved"]);
        fsyncdir(&a, dir).await.unwrap();
        let counts = a.meta.take_counts();
        // Only the first name is looked up before the grant.
        assert_eq!((counts["lookup"], counts["delegate"], counts["answered"]), (1, 1, 1), "{counts:?}");
        for alone in ["create", "symlink", "rename", "link", "unlink", "setattr", "readdir", "readlink"] {
            assert_eq!(counts.get(alone), None, "{counts:?}");
        }
        assert_eq!(names(&b, "d/e/sub").await, ["f", "moved"]);
        assert_eq!(names(&b, DEEP).await, names(&a, DEEP).await);
        assert_eq!((b.walk("d/e/second").await.unwrap().nlink, b.walk("d/e/3").await.unwrap().mode), (2, 0o600));
    })
    .await;
}

/// Checks: PROTOCOL 64; SEMANTICS new-names.
#[tokio::test(start_paused = true)]
async fn a_name_is_seen_elsewhere_when_it_was_acknowledged() {
    ends(async {
        let (cluster, a, b, _journal, _) = delegates().await;
        a.create("d/e/f").await.unwrap();
        assert_eq!(a.meta.take_counts().get("answered"), None, "the partition has not heard of it");
        assert_eq!(names(&b, DEEP).await, ["f"]);
        // From now on both of them work there.
        a.rpcs();
        a.create("d/e/g").await.unwrap();
        cluster.clock.advance_ms(1001);
        b.unlink("d/e/g").await.unwrap();
        a.create("d/e/h").await.unwrap();
        assert_eq!(a.meta.take_counts()["create"], 2);
        assert_eq!(names(&b, DEEP).await, ["f", "h"]);
    })
    .await;
}

/// Owner, mode and times are set before the file is closed, as `tar` does.
/// Checks: SEMANTICS metadata-changes.
#[tokio::test(start_paused = true)]
async fn a_small_file_with_its_attributes_is_one_command() {
    ends(async {
        const FILES: u64 = 20;
        let (_cluster, a, b, _journal, _) = delegates().await;
        for n in 0..FILES {
            let flags = libc::O_WRONLY | libc::O_CREAT | libc::O_EXCL;
            let (attr, fh) = a.create_flags(&format!("{DEEP}/{n}"), flags).await.unwrap();
            a.pwrite(attr.ino, fh, 0, b"bytes", 0).await.unwrap();
            let mtime = Change { mtime: Some(SetTime::At(Time(1_234_567_890))), ..Change::default() };
            for change in [mtime, Change { mode: Some(0o755), ..Change::default() }] {
                a.vfs.setattr(&a.rq(), attr.ino, change).await.unwrap();
            }
            a.close(attr.ino, fh).await.unwrap();
        }
        let counts = a.meta.take_counts();
        assert!((FILES..=FILES + 1).contains(&counts["answered"]), "{counts:?}");
        assert_eq!((counts.get("create"), counts.get("commit"), counts.get("setattr")), (None, None, None));
        assert_eq!(a.get("d/e/9").await.unwrap(), b"bytes");
        assert_eq!(a.meta.take_counts().get("extents"), None, "the mount knows what it has written");
        let seen = b.walk("d/e/7").await.unwrap();
        assert_eq!((seen.mode, seen.mtime, seen.size), (0o755, Time(1_234_567_890), 5));
        assert_eq!(
            (b.get("d/e/7").await.unwrap(), a.get("d/e/8").await.unwrap()),
            (b"bytes".to_vec(), b"bytes".to_vec())
        );
    })
    .await;
}

/// Checks: PROTOCOL 63; SEMANTICS metadata-changes.
#[tokio::test(start_paused = true)]
async fn fsync_of_a_directory_keeps_every_earlier_name() {
    ends(async {
        let (cluster, a, _b, _journal, dir) = delegates().await;
        let before = cluster.usage().inodes;
        a.create("d/e/f").await.unwrap();
        a.create("d/e/g").await.unwrap();
        assert_eq!(cluster.usage().inodes, before);
        fsyncdir(&a, dir).await.unwrap();
        assert_eq!(cluster.usage().inodes, before + 2);
        let (attr, _) = a.create("d/e/h").await.unwrap();
        a.vfs.fsync(&a.rq(), attr.ino).await.unwrap();
        assert_eq!(cluster.usage().inodes, before + 3, "fsync of a file does the same");
    })
    .await;
}

/// Checks: PROTOCOL 60; SEMANTICS metadata-changes.
#[tokio::test(start_paused = true)]
async fn write_behind_names_survive_the_client_and_are_answered_once() {
    ends(async {
        let (cluster, a, b, journal, dir) = delegates().await;
        a.create("d/e/first").await.unwrap();
        a.rename("d/e/first", "d/e/second", RenameMode::Replace).await.unwrap();
        // The kernel does not receive this reply, and resends the request to the next client.
        let rq = a.rq();
        let (made, _) = a.vfs.create(&rq, dir, "last".into(), 0o644, CREATE).await.unwrap();
        assert_eq!(a.meta.take_counts().get("answered"), None, "the partition has heard of nothing");
        let (next, _copy) = kill(&cluster, &a, &journal);
        let mut again = Request::new(rq.unique, 0, 0);
        again.resent = true;
        next.vfs.register(&again);
        next.vfs.resumed();
        let (entry, _) = next.vfs.create(&again, dir, "last".into(), 0o644, CREATE).await.unwrap();
        assert_eq!(entry.attr.ino, made.attr.ino);
        assert_eq!(next.meta.take_counts().get("create"), None);
        assert_eq!(names(&b, DEEP).await, ["last", "second"]);
        assert_eq!(names(&next, DEEP).await, ["last", "second"]);
    })
    .await;
}

/// Checks: PROTOCOL 62.
#[tokio::test(start_paused = true)]
async fn a_file_in_a_directory_that_was_changed_long_ago_has_the_present_time() {
    ends(async {
        let cluster = Cluster::new();
        let _journal = cluster.delegate();
        let (a, b) = (cluster.client(), cluster.client());
        let dir = b.mkdir("d").await.unwrap();
        cluster.clock.advance_ms(3_600_000);
        let before = b.create("f").await.unwrap().0.mtime;
        // It counts as the first change of a row, and leaves no time.
        assert_eq!(a.vfs.unlink(&a.rq(), dir, "absent".into()).await, Err(FsError::NotFound));
        let made = a.create("d/f").await.unwrap().0;
        assert_eq!(a.meta.take_counts().get("create"), None, "the partition has answered");
        assert!(made.mtime >= before, "{made:?}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_close_does_not_move_the_time_of_a_write_back() {
    ends(async {
        let (cluster, a, _b, _journal, dir) = delegates().await;
        a.create("d/e/first").await.unwrap();
        // The reply that sets the clock of this mount takes 5 ms.
        a.meta.hold(Hold { replies: true, ..Hold::default() });
        let slow = async {
            tokio::time::sleep_until(tokio::time::Instant::now() + Duration::from_millis(1)).await;
            cluster.clock.advance_ms(5);
            a.meta.hold(Hold::default());
        };
        tokio::join!(fsyncdir(&a, dir), slow).0.unwrap();
        let (attr, fh) = a.create("d/e/f").await.unwrap();
        a.pwrite(attr.ino, fh, 0, b"bytes", 0).await.unwrap();
        let open = a.walk("d/e/f").await.unwrap().mtime;
        a.close(attr.ino, fh).await.unwrap();
        assert_eq!(a.walk("d/e/f").await.unwrap().mtime, open);
    })
    .await;
}

/// The session has ended, so a replay by hand has to find out by itself what the volume lacks.
#[tokio::test(start_paused = true)]
async fn only_what_has_left_no_trace_in_the_volume_counts_as_lacking() {
    ends(async {
        let (cluster, a, b, journal, dir) = delegates().await;
        let lacking = async || {
            let copy = tempfile::tempdir().unwrap();
            for file in std::fs::read_dir(journal.path()).unwrap().map(Result::unwrap) {
                std::fs::copy(file.path(), copy.path().join(file.file_name())).unwrap();
            }
            let records = WriteBehindRecords::of(&mut open_journal(copy.path(), MountId(0), a.session()));
            (records.left(), unproven(&*b.meta, records).await)
        };
        // The kernel has received no reply, so the journal keeps the records.
        a.vfs.mkdir(&a.rq(), dir, "first".into(), 0o755).await.unwrap();
        a.vfs.rename(&a.rq(), (dir, "first".into()), (dir, "second".into()), RenameMode::Replace).await.unwrap();
        fsyncdir(&a, dir).await.unwrap();
        assert_eq!(lacking().await, (2, 0));
        a.meta.cut(true);
        a.vfs.mkdir(&a.rq(), dir, "third".into(), 0o755).await.unwrap();
        a.vfs.rmdir(&a.rq(), dir, "second".into()).await.unwrap();
        cluster.end(a.session());
        assert_eq!(lacking().await, (4, 2));
    })
    .await;
}

/// A client that is killed again before the partition has received anything leaves the same to the next one.
/// Checks: SEMANTICS metadata-changes.
#[tokio::test(start_paused = true)]
async fn write_behind_names_survive_several_clients() {
    ends(async {
        let (cluster, mut a, b, mut journal, _) = delegates().await;
        a.create("d/e/f").await.unwrap();
        for _ in 0..3 {
            (a, journal) = kill(&cluster, &a, &journal);
        }
        assert_eq!(names(&b, DEEP).await, ["f"]);
        a.create("d/e/g").await.unwrap();
        assert_eq!(names(&b, DEEP).await, ["f", "g"]);
    })
    .await;
}

/// Change `n` of a row in which each one leaves other names than all before it.
async fn change(client: &Client, n: usize) {
    let (old, new) = (format!("{DEEP}/{:02}", n.saturating_sub(1)), format!("{DEEP}/{n:02}"));
    match n % 4 {
        2 => client.rename(&old, &new, RenameMode::Replace).await.unwrap(),
        3 => client.unlink(&format!("{DEEP}/{:02}", n - 3)).await.unwrap(),
        _ => drop(client.create(&new).await.unwrap()),
    }
}

/// The client's machine loses its power. Of the bytes that it has written into its journal since the last fsync, those
/// in `lost` (percent of them) have not reached the disk. Returns how many changes the volume has afterwards.
async fn changes_after_a_power_cut(synced: usize, acknowledged: usize, lost: std::ops::Range<usize>) -> usize {
    let (cluster, a, b, journal, dir) = delegates().await;
    let file = journal.path().join("journal.0");
    let (mut states, mut durable) = (vec![Vec::new()], Vec::new());
    for n in 0..acknowledged {
        if n == synced {
            fsyncdir(&a, dir).await.unwrap();
            a.meta.cut(true);
            durable = std::fs::read(&file).unwrap();
        }
        change(&a, n).await;
        states.push(names(&a, DEEP).await);
    }
    let mut bytes = std::fs::read(&file).unwrap();
    let written: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at] != durable[*at]).collect();
    for at in &written[written.len() * lost.start / 100..written.len() * lost.end / 100] {
        bytes[*at] = durable[*at];
    }
    std::fs::write(&file, bytes).unwrap();
    cluster.rebooted.store(true, Ordering::Relaxed);
    let (next, _copy) = kill(&cluster, &a, &journal);
    let found = names(&next, DEEP).await;
    assert_eq!(names(&b, DEEP).await, found);
    states.iter().position(|state| *state == found).unwrap_or_else(|| panic!("{lost:?}: no prefix leaves {found:?}"))
}

/// Checks: SEMANTICS metadata-changes.
#[tokio::test(start_paused = true)]
async fn a_power_cut_takes_a_suffix_of_the_changes_that_were_not_synced() {
    ends(async {
        const SYNCED: usize = 10;
        const ACKNOWLEDGED: usize = 30;
        let mut kept = Vec::new();
        for from in (0..=100).step_by(4) {
            kept.push(changes_after_a_power_cut(SYNCED, ACKNOWLEDGED, from..100).await);
            // A disk writes pages in any order. Perhaps the lost bytes are in no record of a change.
            let around = changes_after_a_power_cut(SYNCED, ACKNOWLEDGED, from..(from + 4).min(100)).await;
            assert!(kept.last() <= Some(&around), "{from} %: {around}, {kept:?}");
        }
        println!("changes that are left when the journal is cut behind 0, 4 ... 100 %: {kept:?}");
        assert!(kept.is_sorted() && kept.first() == Some(&SYNCED) && kept.last() == Some(&ACKNOWLEDGED));
        assert!(kept.iter().any(|n| (SYNCED + 1..ACKNOWLEDGED).contains(n)), "no cut was in the middle");
    })
    .await;
}

/// Checks: SEMANTICS exactly-once.
#[tokio::test(start_paused = true)]
async fn a_batch_whose_answer_is_lost_counts_once() {
    ends(async {
        let (_cluster, a, b, _journal, dir) = delegates().await;
        a.create("d/e/f").await.unwrap();
        a.rename("d/e/f", "d/e/g", RenameMode::Replace).await.unwrap();
        a.create("d/e/f").await.unwrap();
        a.unlink("d/e/g").await.unwrap();
        a.meta.answers_lost.store(2, Ordering::Relaxed);
        fsyncdir(&a, dir).await.unwrap();
        assert_eq!(a.meta.take_counts()["answered"], 3);
        assert_eq!(names(&b, DEEP).await, ["f"]);
    })
    .await;
}

/// Checks: PROTOCOL 61; SEMANTICS rejected-changes.
#[tokio::test(start_paused = true)]
async fn what_the_partition_refuses_is_an_error_once_and_kept() {
    ends(async {
        let (_cluster, a, _b, _journal, dir) = delegates().await;
        a.create("d/e/f").await.unwrap();
        a.meta.spoilt.store(true, Ordering::Relaxed);
        assert_eq!(fsyncdir(&a, dir).await, Err(FsError::DelegationLost));
        assert_eq!(fsyncdir(&a, dir).await, Ok(()), "once");
        assert!(!a.exists("d/e/f").await, "this mount does not believe in it any more");
        assert_eq!(a.create("d/e/g").await.err(), Some(FsError::DelegationLost));
        a.create("d/e/g").await.unwrap();
        assert_eq!(names(&a, DEEP).await, ["g"]);
        let end = a.vfs.shutdown(Duration::from_secs(1)).await;
        assert!(end.unflushed > 0 && !end.fenced, "only the journal has the lost name");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_loss_is_reported_once_however_often_the_client_restarts() {
    ends(async {
        let (cluster, a, _b, journal, dir) = delegates().await;
        a.create("d/e/f").await.unwrap();
        a.meta.spoilt.store(true, Ordering::Relaxed);
        assert_eq!(fsyncdir(&a, dir).await, Err(FsError::DelegationLost));
        idle(1_000).await;
        let (mut a, mut journal) = kill(&cluster, &a, &journal);
        assert_eq!(a.create("d/e/g").await.err(), Some(FsError::DelegationLost), "no change has heard of it yet");
        for n in 0..3 {
            idle(1_000).await;
            (a, journal) = kill(&cluster, &a, &journal);
            a.create(&format!("d/e/{n}")).await.unwrap();
            fsyncdir(&a, dir).await.unwrap();
        }
        assert!(a.vfs.shutdown(Duration::from_secs(1)).await.unflushed > 0, "the journal still has the lost name");
    })
    .await;
}

async fn idle(ms: u64) {
    tokio::time::sleep_until(tokio::time::Instant::now() + Duration::from_millis(ms)).await;
}

/// Checks: SEMANTICS bursts.
#[tokio::test(start_paused = true)]
async fn only_a_burst_is_delegated_and_only_while_it_lasts() {
    ends(async {
        let cluster = Cluster::new();
        *cluster.pace.lock() = DelegationPace::default();
        let _journal = cluster.delegate();
        let a = cluster.client();
        a.mkdir("d").await.unwrap();
        let dir = a.mkdir(DEEP).await.unwrap();
        for _ in 0..20 {
            idle(1_000).await;
            a.put("d/e/new", b"state").await.unwrap();
            a.rename("d/e/new", "d/e/state", RenameMode::Replace).await.unwrap();
        }
        assert_eq!(a.meta.take_counts().get("delegate"), None);
        let mut numbers = Vec::new();
        for burst in 0..2 {
            idle(1_000).await;
            for n in 0..50 {
                numbers.push(a.create(&format!("{DEEP}/{burst}-{n}")).await.unwrap().0.ino.0);
            }
            assert_eq!(a.meta.take_counts()["create"], 16);
            assert!(cluster.is_delegated(dir));
            idle(2_100).await;
            assert!(!cluster.is_delegated(dir));
        }
        assert_eq!(numbers[99], numbers[49] + 34, "the second burst uses the numbers that the first one left");
    })
    .await;
}

/// Neither fsync nor other clients wait for ever.
/// Checks: SEMANTICS rejected-changes.
#[tokio::test(start_paused = true)]
async fn a_partition_that_goes_on_refusing_is_an_error_after_a_time() {
    ends(async {
        let (_cluster, a, b, _journal, dir) = delegates().await;
        a.create("d/e/f").await.unwrap();
        a.meta.refuses.store(true, Ordering::Relaxed);
        let begin = tokio::time::Instant::now();
        assert_eq!(fsyncdir(&a, dir).await, Err(FsError::DelegationLost));
        assert!((29..40).contains(&begin.elapsed().as_secs()), "{:?}", begin.elapsed());
        assert_eq!(a.create("d/e/g").await.err(), Some(FsError::DelegationLost));
        a.create("d/e/g").await.unwrap();
        assert_eq!(names(&b, DEEP).await, ["g"]);
        a.mkdir("d/new").await.unwrap();
        a.rpcs();
        a.create("d/new/f").await.unwrap();
        assert_eq!(a.meta.take_counts().get("delegate"), None, "from now on everything goes to the partition");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn bytes_that_the_partition_has_refused_are_not_read() {
    ends(async {
        let (_cluster, a, _b, _journal, _) = delegates().await;
        let (attr, fh) = a.create("d/e/f").await.unwrap();
        a.pwrite(attr.ino, fh, 0, b"kept", 0).await.unwrap();
        a.vfs.fsync(&a.rq(), attr.ino).await.unwrap();
        a.pwrite(attr.ino, fh, 0, b"lost", 0).await.unwrap();
        a.meta.spoilt.store(true, Ordering::Relaxed);
        assert!(a.vfs.fsync(&a.rq(), attr.ino).await.is_err());
        assert_eq!(a.vfs.read(&a.rq(), attr.ino, fh, 0, 10).await.unwrap(), b"kept"[..]);
    })
    .await;
}

/// Checks: SEMANTICS rejected-changes.
#[tokio::test(start_paused = true)]
async fn bytes_of_a_file_that_was_never_made_fail_each_fsync() {
    ends(async {
        let (_cluster, a, _b, _journal, dir) = delegates().await;
        let (attr, fh) = a.create("d/e/f").await.unwrap();
        a.pwrite(attr.ino, fh, 0, b"bytes", 0).await.unwrap();
        a.meta.spoilt.store(true, Ordering::Relaxed);
        assert_eq!(fsyncdir(&a, dir).await, Err(FsError::DelegationLost));
        for _ in 0..2 {
            assert_eq!(a.vfs.fsync(&a.rq(), attr.ino).await, Err(FsError::Io), "they are not dropped");
        }
    })
    .await;
}

/// Checks: SEMANTICS rejected-changes.
#[tokio::test(start_paused = true)]
async fn a_commit_that_waits_for_a_lost_create_keeps_its_bytes() {
    ends(async {
        let (_cluster, a, _b, _journal, _) = delegates().await;
        let (attr, fh) = a.create("d/e/f").await.unwrap();
        a.pwrite(attr.ino, fh, 0, &[7; 100_000], 0).await.unwrap();
        a.meta.spoilt.store(true, Ordering::Relaxed);
        for _ in 0..3 {
            assert_eq!(a.vfs.fsync(&a.rq(), attr.ino).await, Err(FsError::Io));
        }
        assert_eq!(a.vfs.data().dirty_attr(attr.ino).map(|dirty| dirty.size), Some(100_000));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_file_that_is_removed_while_it_is_open_stays_until_its_last_close() {
    ends(async {
        let (cluster, a, _b, _journal, dir) = delegates().await;
        let (attr, fh) = a.create("d/e/f").await.unwrap();
        a.put("d/e/g", b"new").await.unwrap();
        a.rename("d/e/g", "d/e/f", RenameMode::Replace).await.unwrap();
        a.pwrite(attr.ino, fh, 0, b"bytes", 0).await.unwrap();
        fsyncdir(&a, dir).await.unwrap();
        a.vfs.fsync(&a.rq(), attr.ino).await.unwrap();
        assert_eq!(&a.pread(attr.ino, fh, 0, 10).await.unwrap()[..], b"bytes");
        assert_eq!((cluster.usage().orphans, a.get("d/e/f").await.unwrap()), (1, b"new".to_vec()));
        a.close(attr.ino, fh).await.unwrap();
        assert_eq!(cluster.usage().orphans, 0);
    })
    .await;
}

/// A file in the shadow has all its names in one directory: then the return of that is the moment from which others can
/// find it.
/// Checks: PROTOCOL 67; SEMANTICS new-names.
#[tokio::test(start_paused = true)]
async fn a_link_into_another_directory_is_the_partitions() {
    ends(async {
        let (_cluster, a, b, _journal, _) = delegates().await;
        a.mkdir("other").await.unwrap();
        let ino = a.put("d/e/f", b"bytes").await.unwrap();
        a.link("d/e/f", "other/f").await.unwrap();
        b.set("other/f", Change { mode: Some(0o600), ..Change::default() }).await.unwrap();
        assert_eq!(b.walk("d/e/f").await.unwrap().ino, ino);
        a.vfs.open(&a.rq(), ino, libc::O_RDONLY).await.unwrap();
        assert_eq!(a.walk("d/e/f").await.unwrap().mode, 0o600);
    })
    .await;
}

/// The last directory of a tree is removed from an old one, which only the partition can do.
#[tokio::test(start_paused = true)]
async fn a_delegated_directory_is_returned_before_it_is_renamed_or_removed() {
    ends(async {
        let (_cluster, a, b, _journal, _) = delegates().await;
        a.create("d/e/f").await.unwrap();
        a.rename(DEEP, "d/moved", RenameMode::Replace).await.unwrap();
        assert_eq!(names(&b, "d/moved").await, ["f"]);
        a.unlink("d/moved/f").await.unwrap();
        a.rmdir("d/moved").await.unwrap();
        a.mkdir("d/e").await.unwrap();
        a.create("d/e/f").await.unwrap();
        a.unlink("d/e/f").await.unwrap();
        a.rmdir("d/e").await.unwrap();
        assert_eq!(names(&b, "d").await, [""; 0]);
    })
    .await;
}

/// A directory in [`DEEP`] with so many files that another mount has made. For a second, the mount that has made
/// [`DEEP`] takes that for empty.
async fn old_directory(maker: &Client, name: &str, files: u64) -> String {
    let path = format!("{DEEP}/{name}");
    maker.mkdir(&path).await.unwrap();
    for n in 0..files {
        maker.put(&format!("{path}/{n}"), b"old").await.unwrap();
    }
    path
}

/// As `rm -r` does.
#[tokio::test(start_paused = true)]
async fn a_tree_that_another_mount_has_made_is_removed_in_few_calls() {
    ends(async {
        const FILES: u64 = 40;
        let (cluster, a, b, _journal, _) = delegates().await;
        let top = old_directory(&b, "old", FILES).await;
        let dirs = [old_directory(&b, "old/x", FILES).await, old_directory(&b, "old/y", FILES).await, top];
        cluster.clock.advance_ms(1001);
        a.rpcs();
        for dir in &dirs {
            for name in names(&a, dir).await {
                a.unlink(&format!("{dir}/{name}")).await.unwrap();
            }
            a.rmdir(dir).await.unwrap();
        }
        let counts = a.meta.take_counts();
        println!("3 directories with {FILES} files each: {counts:?}");
        assert_eq!(counts["delegate"], 3);
        assert!(counts["unlink"] < 6 && counts["answered"] < 10, "{counts:?}");
        assert!(!a.exists("d/e/old").await);
        cluster.clock.advance_ms(1001);
        assert_eq!(names(&b, DEEP).await, [""; 0]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn many_old_empty_directories_are_removed_in_few_calls_and_no_name_is_lost() {
    ends(async {
        const DIRS: u64 = 200;
        let (cluster, a, b, _journal, _) = delegates().await;
        let mut paths = Vec::new();
        for n in 0..DIRS {
            paths.push(old_directory(&b, &n.to_string(), u64::from(n == 100)).await);
        }
        let (full, filled) = (paths.remove(100), paths.pop().unwrap());
        cluster.clock.advance_ms(1001);
        let filled_ino = b.walk(&filled).await.unwrap().ino;
        a.rpcs();
        for path in &paths {
            a.rmdir(path).await.unwrap();
        }
        let counts = a.meta.take_counts();
        println!("{} empty directories: {counts:?}", paths.len());
        assert!(counts["delegateempty"] <= 4 && counts["delegate"] <= 7 && counts["unlink"] == 1, "{counts:?}");
        // The mount has this one now, and has to return it.
        b.vfs.mkdir(&b.rq(), filled_ino, "late".into(), 0o755).await.unwrap();
        assert_eq!((a.rmdir(&filled).await, a.rmdir(&full).await), (Err(FsError::NotEmpty), Err(FsError::NotEmpty)));
        cluster.clock.advance_ms(1001);
        assert_eq!(names(&b, DEEP).await, ["100", "199"]);
    })
    .await;
}

/// The mount has to have each of them for itself, or it does not know that it is empty.
#[tokio::test(start_paused = true)]
async fn threads_that_remove_old_directories_do_not_take_turns() {
    ends(async {
        let (cluster, a, b, _journal, _) = delegates().await;
        let mut paths = Vec::new();
        for n in 0..10 {
            paths.push(old_directory(&b, &n.to_string(), u64::from(n == 9)).await);
        }
        cluster.clock.advance_ms(1001);
        for path in &paths[..2] {
            a.rmdir(path).await.unwrap();
        }
        a.rpcs();
        a.meta.hold(Hold { replies: true, ..Hold::default() });
        let meanwhile = async {
            tokio::time::sleep_until(tokio::time::Instant::now() + Duration::from_millis(100)).await;
            a.meta.hold(Hold::default());
            let counts = a.meta.take_counts();
            (counts["delegate"], counts["delegateempty"])
        };
        let (removed, asked) = tokio::join!(join_all(paths[2..].iter().map(|path| a.rmdir(path))), meanwhile);
        assert_eq!((asked, &removed[..7], removed[7]), ((1, 1), &[Ok(()); 7][..], Err(FsError::NotEmpty)));
        cluster.clock.advance_ms(1001);
        assert_eq!((names(&b, DEEP).await, names(&b, "d/e/9").await), (vec!["9".into()], vec!["0".into()]));
    })
    .await;
}

/// Checks: PROTOCOL 67.
#[tokio::test(start_paused = true)]
async fn a_file_with_names_in_two_directories_loses_one_of_them() {
    ends(async {
        let (cluster, a, b, _journal, _) = delegates().await;
        let (x, y) = (old_directory(&b, "x", 3).await, old_directory(&b, "y", 0).await);
        b.link("d/e/x/2", "d/e/y/other").await.unwrap();
        cluster.clock.advance_ms(1001);
        for name in ["0", "1", "2"] {
            a.unlink(&format!("{x}/{name}")).await.unwrap();
        }
        assert_eq!(a.meta.take_counts()["unlink"], 1, "the second one makes the mount ask for the directory");
        assert_eq!(a.walk("d/e/y/other").await.unwrap().nlink, 1, "the partition has counted");
        cluster.clock.advance_ms(1001);
        assert_eq!((names(&b, &x).await, names(&b, &y).await), (vec![], vec!["other".to_owned()]));
        assert_eq!(b.get("d/e/y/other").await.unwrap(), b"old");
    })
    .await;
}

/// Others set flags by the number of a file, which needs no directory back.
/// Checks: PROTOCOL 67; SEMANTICS permissions.
#[tokio::test(start_paused = true)]
async fn a_file_that_another_mount_makes_immutable_is_not_removed() {
    ends(async {
        let (cluster, a, b, _journal, _) = delegates().await;
        let dir = old_directory(&b, "x", 6).await;
        let kept = b.walk("d/e/x/3").await.unwrap().ino;
        cluster.clock.advance_ms(1001);
        for name in ["0", "1", "2"] {
            a.unlink(&format!("{dir}/{name}")).await.unwrap();
        }
        assert_eq!(a.meta.take_counts()["unlink"], 1);
        b.vfs.set_inode_flags(&b.rq(), kept, IMMUTABLE, None).await.unwrap();
        cluster.clock.advance_ms(1001); // then the kernel asks again
        assert_eq!(a.unlink("d/e/x/3").await, Err(FsError::NotPermitted));
        a.unlink("d/e/x/4").await.unwrap();
        assert_eq!(names(&b, &dir).await, ["3", "5"]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_directory_that_another_mount_changes_meanwhile_is_neither_listed_nor_kept() {
    ends(async {
        let (cluster, a, b, _journal, _) = delegates().await;
        let dir = old_directory(&b, "shared", 5).await;
        cluster.clock.advance_ms(1001);
        a.rpcs();
        for n in 0..10 {
            a.create(&format!("{dir}/a{n}")).await.unwrap();
            b.create(&format!("{dir}/b{n}")).await.unwrap();
        }
        let counts = a.meta.take_counts();
        assert_eq!((counts["delegate"], counts.get("readdir"), counts["create"]), (1, None, 10), "{counts:?}");
        assert_eq!(names(&a, &dir).await, names(&b, &dir).await);
    })
    .await;
}

/// Without the option everything goes to the partition, as before.
#[tokio::test(start_paused = true)]
async fn a_mount_without_delegations_asks_for_none() {
    ends(async {
        let (cluster, journal) = (Cluster::new(), tempfile::tempdir().unwrap());
        cluster.raise();
        *cluster.journal.lock() = Some(journal.path().into());
        let a = cluster.client();
        a.mkdir("d").await.unwrap();
        a.create("d/f").await.unwrap();
        let counts = a.meta.take_counts();
        assert_eq!((counts.get("delegate"), counts["create"]), (None, 2));
    })
    .await;
}
