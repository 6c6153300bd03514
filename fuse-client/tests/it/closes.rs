//! close(2) that does not wait for commits, over one real partition, and who waits in its place. Time is paused: it
//! moves only when nothing else can.

use crate::{
    attributes::kill_with,
    cluster::{Client, Cluster, Hold, ends},
};
use fusefs_fuse_client::{
    VfsSettings,
    vfs::{LockFlags, VfsLock},
};
use fusefs_types::{
    FsError, Ino,
    limits::CLOSE_TIMEOUT_MS,
    lock::{LOCK_END, LockOp},
    ops::RenameMode,
};
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tempfile::TempDir;
use tokio::time::{Instant, sleep_until, timeout};

/// Goes into an object.
const LARGE: &[u8] = &[7; 20_000];
/// The cluster takes no file data.
const HELD: Hold = Hold { reads: false, writes: false, commits: true, replies: false, read_replies: false };
const SECOND: Duration = Duration::from_secs(1);
/// More than a copy and a removal take.
const CALLS_MAX: u64 = 50;

fn quick(settings: &mut VfsSettings) {
    settings.quick_close = true;
}

/// A client whose closes do not wait, another one, and the journal of the first. It has `d/e` for itself, and has made
/// `old` in the root. Others make names there, too, so it does not ask for that for ten seconds.
async fn two() -> (Arc<Cluster>, Client, Client, TempDir) {
    let cluster = Cluster::new();
    let journal = cluster.delegate();
    let (a, b) = (cluster.client_with(quick), cluster.client());
    a.mkdir("d").await.unwrap();
    a.mkdir("d/e").await.unwrap();
    a.create("d/e/first").await.unwrap();
    a.put("old", b"old").await.unwrap();
    b.create("foreign").await.unwrap();
    quiet().await;
    (cluster, a, b, journal)
}

/// What is under way comes to its end, as far as it can.
async fn quiet() {
    sleep_until(Instant::now() + SECOND).await;
}

/// A call that waits until the cluster takes the data of all files that were closed.
async fn waits<T>(client: &Client, call: impl Future<Output = T>) -> T {
    client.meta.hold(HELD);
    let mut call = std::pin::pin!(call);
    assert!(timeout(SECOND, &mut call).await.is_err(), "it does not wait");
    client.meta.hold(Hold::default());
    call.await
}

/// Checks: SEMANTICS deferred-close.
#[tokio::test(start_paused = true)]
async fn a_close_does_not_wait_for_the_cluster() {
    ends(async {
        let (_cluster, a, b, _journal) = two().await;
        a.meta.hold(HELD);
        timeout(SECOND, a.put("large", LARGE)).await.unwrap().unwrap();
        a.meta.hold(Hold { writes: true, ..HELD });
        timeout(SECOND, a.put("d/e/small", b"bytes")).await.unwrap().unwrap();
        assert_eq!(a.get("large").await.unwrap(), LARGE);
        a.meta.hold(Hold::default());
        assert_eq!(b.get("d/e/small").await.unwrap(), b"bytes", "whoever finds a small new file finds its bytes");
        quiet().await;
        assert_eq!(b.get("large").await.unwrap(), LARGE);
    })
    .await;
}

/// Checks: SEMANTICS deferred-close.
#[tokio::test(start_paused = true)]
async fn fsync_keeps_what_was_closed_before() {
    ends(async {
        let (cluster, a, b, _journal) = two().await;
        let (other, _) = a.create("d/e/other").await.unwrap();
        let before = cluster.usage().bytes;
        a.put("d/e/small", b"bytes").await.unwrap();
        assert_eq!(cluster.usage().bytes, before, "the partition has not heard of it");
        a.vfs.fsync(&a.rq(), other.ino).await.unwrap();
        assert_eq!(cluster.usage().bytes, before + 5, "that of another file in the same partition");
        a.meta.hold(HELD);
        a.put("large", LARGE).await.unwrap();
        waits(&a, a.vfs.fsyncdir(&a.rq(), Ino::ROOT)).await.unwrap();
        assert_eq!(b.get("large").await.unwrap(), LARGE);
    })
    .await;
}

/// Checks: PROTOCOL 63; SEMANTICS removals-after-close.
#[tokio::test(start_paused = true)]
async fn a_removal_waits_for_what_was_closed_before() {
    ends(async {
        let (_cluster, a, b, _journal) = two().await;
        a.put("other", b"other").await.unwrap();
        quiet().await;
        for what in ["rename", "link", "truncate", "unlink"] {
            a.meta.hold(HELD);
            let copy = format!("before {what}");
            a.put(&copy, LARGE).await.unwrap();
            let call = async {
                match what {
                    "rename" => a.rename("old", "other", RenameMode::Replace).await,
                    "link" => a.link("other", "old").await,
                    "truncate" => a.truncate("other", 0).await.map(drop),
                    _ => a.unlink("other").await,
                }
            };
            waits(&a, call).await.unwrap();
            assert_eq!(b.get(&copy).await.unwrap(), LARGE, "{what}");
        }
        a.meta.hold(HELD);
        a.put("temporary", LARGE).await.unwrap();
        timeout(SECOND, a.unlink("temporary")).await.expect("its own bytes are of no use").unwrap();
    })
    .await;
}

/// With a full disk, or a store that does not respond, users must still be able to remove files.
/// Checks: SEMANTICS removals-after-close.
#[tokio::test(start_paused = true)]
async fn what_is_not_committed_in_time_is_told_once_and_then_to_its_writer() {
    ends(async {
        let (_cluster, a, b, _journal) = two().await;
        let patience = Duration::from_millis(CLOSE_TIMEOUT_MS);
        a.meta.hold(HELD);
        a.put("copy", LARGE).await.unwrap();
        let begun = Instant::now();
        assert_eq!(a.unlink("old").await, Err(FsError::Io));
        assert!(begun.elapsed() >= patience && a.exists("old").await);
        timeout(SECOND, a.unlink("old")).await.unwrap().unwrap();
        assert_eq!(a.put("next", LARGE).await, Err(FsError::Io), "now a close waits");
        waits(&a, a.vfs.fsyncdir(&a.rq(), Ino::ROOT)).await.unwrap();
        a.put("good", LARGE).await.unwrap();
        for kept in ["copy", "next", "good"] {
            assert_eq!(b.get(kept).await.unwrap(), LARGE, "{kept}");
        }
        a.meta.hold(HELD);
        timeout(SECOND, a.put("last", LARGE)).await.expect("and now none does again").unwrap();
    })
    .await;
}

/// Ctrl-C at `rm`, which waits: nobody has learned that the copy is not safe.
/// Checks: SEMANTICS removals-after-close.
#[tokio::test(start_paused = true)]
async fn an_interrupted_removal_leaves_its_error_to_the_next_one() {
    ends(async {
        let (_cluster, a, _b, _journal) = two().await;
        a.meta.hold(HELD);
        a.put("copy", LARGE).await.unwrap();
        let rq = a.rq();
        rq.interrupt.raise();
        assert_eq!(a.vfs.unlink(&rq, Ino::ROOT, "old".into()).await, Err(FsError::Io));
        assert_eq!(a.unlink("old").await, Err(FsError::Io));
        timeout(SECOND, a.unlink("old")).await.unwrap().unwrap();
    })
    .await;
}

/// Checks: SEMANTICS deferred-close.
#[tokio::test(start_paused = true)]
async fn closed_files_survive_the_client_and_removals_wait_for_them_in_the_next_one() {
    ends(async {
        let (cluster, a, b, journal) = two().await;
        a.meta.hold(HELD);
        a.put("copy", LARGE).await.unwrap();
        a.put("d/e/small", b"bytes").await.unwrap();
        let (next, _copy) = kill_with(&cluster, &a, &journal, quick);
        waits(&next, next.unlink("old")).await.unwrap();
        assert_eq!(b.get("copy").await.unwrap(), LARGE);
        assert_eq!(b.get("d/e/small").await.unwrap(), b"bytes");
    })
    .await;
}

/// Checks: SEMANTICS deferred-close.
#[tokio::test(start_paused = true)]
async fn a_close_waits_without_a_journal_and_where_it_ends_a_lock() {
    ends(async {
        let (_cluster, a, b, _journal) = two().await;
        let (ino, fh) = a.open("old", libc::O_RDWR).await.unwrap();
        let lock = VfsLock { owner: 5, start: 0, end: LOCK_END, op: LockOp::Write, pid: 42 };
        a.vfs.setlk(&a.rq(), ino, fh, lock, false, false).await.unwrap();
        a.pwrite(ino, fh, 0, LARGE, 0).await.unwrap();
        let mut rq = a.rq();
        rq.lock = LockFlags { flock: false, owner: 5 };
        waits(&a, a.vfs.flush(&rq, ino)).await.unwrap();
        assert_eq!(b.get("old").await.unwrap(), LARGE);

        let cluster = Cluster::new();
        let alone = cluster.client_with(quick);
        waits(&alone, alone.put("f", LARGE)).await.unwrap();
    })
    .await;
}

/// `cp old d/e/copy && : > old`, and the power goes. The mount has acknowledged the copy locally.
/// Checks: SEMANTICS removals-after-close.
#[tokio::test(start_paused = true)]
async fn a_truncation_leaves_behind_small_copies_that_were_closed_before() {
    ends(async {
        let (cluster, a, b, _journal) = two().await;
        a.put("d/e/copy", b"old").await.unwrap();
        a.truncate("old", 0).await.unwrap();
        cluster.end(a.session());
        assert_eq!(b.get("d/e/copy").await.unwrap(), b"old");
    })
    .await;
}

/// `cp ORIGINAL d/e/copy && rm ORIGINAL`, then fsync of the root, and the power goes after so many calls to the
/// cluster. What is in the journal is lost, too. Returns whether the program came to its end.
async fn cut_power(original: &str, bytes: &[u8], calls: u64) -> bool {
    let (cluster, a, b, _journal) = two().await;
    a.put(original, bytes).await.unwrap();
    quiet().await;
    a.meta.calls_left.store(calls, Ordering::SeqCst);
    let program = async {
        a.put("d/e/copy", bytes).await?;
        a.unlink(original).await?;
        a.vfs.fsyncdir(&a.rq(), Ino::ROOT).await
    };
    let done = matches!(timeout(Duration::from_secs(100), program).await, Ok(Ok(())));
    cluster.end(a.session());
    let (old, copy) = (b.get(original).await, b.get("d/e/copy").await);
    let is_whole = |file: &Result<Vec<u8>, FsError>| file.as_deref() == Ok(bytes);
    assert!(is_whole(&old) || is_whole(&copy), "{original} after {calls} calls: {old:?}, {copy:?}");
    assert!(!done || old == Err(FsError::NotFound), "{original} is removed at last");
    done
}

/// The partition replies to the removal, or the mount acknowledges that locally, too.
/// Checks: PROTOCOL 63; SEMANTICS removals-after-close.
#[tokio::test(start_paused = true)]
async fn a_power_cut_never_takes_a_copy_and_its_original() {
    const SMALL: &[u8] = b"old";
    for (original, bytes) in [("old", SMALL), ("old", LARGE), ("d/e/old", SMALL), ("d/e/old", LARGE)] {
        let mut calls = 0;
        while !ends(cut_power(original, bytes, calls)).await {
            calls += 1;
            assert!(calls < CALLS_MAX, "the program does not come to its end");
        }
        assert!(calls > 0, "the power never went");
    }
}
