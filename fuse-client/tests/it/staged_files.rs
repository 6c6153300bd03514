//! What `tar` and `cp -a` cost in a delegated directory for files whose data is staged: too large for a batch of the
//! delegation, and too small for an upload.

use crate::{
    attributes::kill,
    cluster::{Client, Cluster, Hold, ends},
};
use bytes::Bytes;
use fusefs_data_path::journal::{FILES_MIN, Journal, create_files};
use fusefs_fuse_client::vfs::Change;
use fusefs_types::{
    Ino, MountId, Time,
    acl::{Acl, AclKind},
    ops::{SetTime, XattrMode},
};
use std::{sync::Arc, time::Duration};
use tempfile::TempDir;
use tokio::time::{Instant, sleep_until};

const DATA: &[u8] = &[7; 40 << 10];
const MTIME: Time = Time(1_234_567_890);
const OWNER: u32 = 1000;
/// That of a cluster's first client.
const FIRST_MOUNT: MountId = MountId(100);

/// A mount that has the directory `d/e` for itself, and another one.
async fn delegate(quick_close: bool) -> (Arc<Cluster>, Client, Client, TempDir) {
    let cluster = Cluster::new();
    let journal = cluster.delegate();
    // The smallest journal has no record that is large enough for staged data.
    let files = create_files(journal.path(), FILES_MIN, 1 << 20).unwrap();
    Journal::format(&files, FIRST_MOUNT, 1).unwrap();
    drop(files);
    let (a, b) = (cluster.client_with(|settings| settings.quick_close = quick_close), cluster.client());
    a.mkdir("d").await.unwrap();
    let dir = a.mkdir("d/e").await.unwrap();
    a.put("d/e/first", b"1").await.unwrap();
    a.vfs.fsyncdir(&a.rq(), dir).await.unwrap();
    a.rpcs();
    (cluster, a, b, journal)
}

/// Lets the mount's tasks run, as they do between two system calls. No time passes.
async fn between_calls() {
    for _ in 0..50 {
        tokio::task::yield_now().await;
    }
}

/// All that `cp -a` does before it closes the copy.
async fn copy(client: &Client, path: &str) -> (Ino, u64) {
    let (attr, fh) = client.create_flags(path, libc::O_WRONLY | libc::O_CREAT | libc::O_EXCL).await.unwrap();
    client.pwrite(attr.ino, fh, 0, DATA, 0).await.unwrap();
    let times = Change { mtime: Some(SetTime::At(MTIME)), ..Change::default() };
    for change in [times, Change { uid: Some(OWNER), ..Change::default() }] {
        between_calls().await;
        client.vfs.setattr(&client.rq(), attr.ino, change).await.unwrap();
    }
    let (name, list) = (Bytes::from_static(AclKind::Access.name().as_bytes()), Acl::of_mode(0o755).value(0o755));
    client.vfs.setxattr(&client.rq(), attr.ino, name, list, XattrMode::Any).await.unwrap();
    (attr.ino, fh)
}

async fn check_copy(client: &Client, path: &str) {
    assert_eq!(client.get(path).await.unwrap(), DATA);
    let attr = client.walk(path).await.unwrap();
    assert_eq!((attr.mode, attr.uid, attr.mtime), (0o755, OWNER, MTIME));
}

#[tokio::test(start_paused = true)]
async fn a_copy_with_its_attributes_is_one_batch_and_one_commit() {
    ends(async {
        let (_cluster, a, b, _journal) = delegate(false).await;
        let (ino, fh) = copy(&a, "d/e/f").await;
        a.close(ino, fh).await.unwrap();
        let closed = a.meta.take_counts();
        assert_eq!((closed["answered"], closed["commit"]), (1, 1), "{closed:?}");
        a.vfs.fsync(&a.rq(), ino).await.unwrap();
        assert_eq!(a.rpcs(), 0, "nothing was left for another batch");
        check_copy(&b, "d/e/f").await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn with_close_journal_a_copy_waits_for_no_commit() {
    ends(async {
        let (_cluster, a, b, _journal) = delegate(true).await;
        a.meta.hold(Hold { commits: true, ..Hold::default() });
        let begun = Instant::now();
        let (ino, fh) = copy(&a, "d/e/f").await;
        a.close(ino, fh).await.unwrap();
        assert_eq!(begun.elapsed(), Duration::ZERO);
        a.meta.hold(Hold::default());
        a.vfs.fsync(&a.rq(), ino).await.unwrap();
        check_copy(&b, "d/e/f").await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_copy_that_stays_open_is_committed_soon() {
    ends(async {
        let (_cluster, a, b, _journal) = delegate(false).await;
        copy(&a, "d/e/f").await;
        sleep_until(Instant::now() + Duration::from_millis(200)).await;
        check_copy(&b, "d/e/f").await;
    })
    .await;
}

/// Checks: PROTOCOL 37.
#[tokio::test(start_paused = true)]
async fn a_copy_keeps_its_mtime_when_the_client_is_killed_before_the_close() {
    ends(async {
        let (cluster, a, b, journal) = delegate(false).await;
        let (ino, _) = copy(&a, "d/e/f").await;
        assert_eq!(a.meta.take_counts().get("commit"), None);
        let (next, _journal) = kill(&cluster, &a, &journal);
        next.vfs.fsync(&next.rq(), ino).await.unwrap();
        check_copy(&b, "d/e/f").await;
    })
    .await;
}

/// Checks: PROTOCOL 37.
#[tokio::test(start_paused = true)]
async fn a_later_write_has_its_own_mtime() {
    ends(async {
        let (_cluster, a, b, _journal) = delegate(false).await;
        let (ino, fh) = copy(&a, "d/e/f").await;
        a.pwrite(ino, fh, DATA.len() as u64, b"!", 0).await.unwrap();
        a.close(ino, fh).await.unwrap();
        assert_eq!(b.get("d/e/f").await.unwrap(), [DATA, b"!"].concat());
        assert!(b.walk("d/e/f").await.unwrap().mtime > MTIME);
    })
    .await;
}
