//! Attributes that are set behind uncommitted bytes: `tar`, `cp -p` and package managers do that before they close a
//! file. They go with the commit of the bytes, and the journal has them until then.

use crate::cluster::{Client, Cluster};
use bytes::Bytes;
use fusefs_fuse_client::{
    VfsSettings,
    vfs::{Change, Request},
};
use fusefs_types::{
    Attr, Ino, Time,
    acl::{Acl, AclKind},
    ops::{RenameMode, SetTime, XattrMode},
};
use std::{sync::Arc, time::Duration};
use tempfile::TempDir;
use tokio::time::Instant;

/// Owner, group and modification time that `tar` sets.
const OWNER: u32 = 1000;
const GROUP: u32 = 1001;
const MTIME: Time = Time(1_234_567_890_123_456_789);

/// A client with a journal, and another one, of a cluster that knows all features.
fn two() -> (Arc<Cluster>, Client, Client, TempDir) {
    let cluster = Cluster::new();
    cluster.raise();
    let journal = tempfile::tempdir().unwrap();
    *cluster.journal.lock() = Some(journal.path().into());
    let (a, b) = (cluster.client(), cluster.client());
    (cluster, a, b, journal)
}

fn mode(mode: u16) -> Change {
    Change { mode: Some(mode), ..Change::default() }
}

/// What `tar` asks for, one after the other.
fn asked(to: u16) -> [Change; 3] {
    let times = Change { mtime: Some(SetTime::At(MTIME)), ..Change::default() };
    [times, Change { uid: Some(OWNER), gid: Some(GROUP), ..Change::default() }, mode(to)]
}

fn seen(attr: &Attr) -> (u16, u32, u32, Time, u64) {
    (attr.mode, attr.uid, attr.gid, attr.mtime, attr.size)
}

/// Makes a file as `tar` does, and writes to it. Returns its handle, too.
async fn begin(client: &Client, name: &'static str, data: &[u8]) -> (Ino, u64) {
    let flags = libc::O_WRONLY | libc::O_CREAT | libc::O_EXCL;
    let (entry, opened) = client.vfs.create(&client.rq(), Ino::ROOT, name.into(), 0o600, flags).await.unwrap();
    client.pwrite(entry.attr.ino, opened.fh, 0, data, 0).await.unwrap();
    (entry.attr.ino, opened.fh)
}

async fn set(client: &Client, ino: Ino, change: Change) -> Attr {
    client.vfs.setattr(&client.rq(), ino, change).await.unwrap().0
}

async fn attr(client: &Client, ino: Ino) -> Attr {
    client.vfs.getattr(&client.rq(), ino).await.unwrap().0
}

/// The client process dies, and the next one has its journal: a copy, as the dead one goes on in this process.
pub fn kill(cluster: &Arc<Cluster>, dead: &Client, journal: &TempDir) -> (Client, TempDir) {
    kill_with(cluster, dead, journal, |_| {})
}

/// The same with settings for the next one.
pub fn kill_with(
    cluster: &Arc<Cluster>,
    dead: &Client,
    journal: &TempDir,
    change: impl FnOnce(&mut VfsSettings),
) -> (Client, TempDir) {
    dead.meta.cut(true);
    let copy = tempfile::tempdir().unwrap();
    for file in std::fs::read_dir(journal.path()).unwrap().map(Result::unwrap) {
        std::fs::copy(file.path(), copy.path().join(file.file_name())).unwrap();
    }
    *cluster.journal.lock() = Some(copy.path().into());
    (cluster.successor_with(dead, change), copy)
}

/// Checks: SEMANTICS deferred-attributes.
#[tokio::test(start_paused = true)]
async fn attributes_of_a_small_file_go_with_its_bytes() {
    let (cluster, a, b, _journal) = two();
    let (ino, fh) = begin(&a, "f", b"bytes").await;
    a.rpcs();
    let mut shown = attr(&a, ino).await;
    for change in asked(0o644) {
        shown = set(&a, ino, change).await;
    }
    let all = (0o644, OWNER, GROUP, MTIME, 5);
    assert_eq!((seen(&shown), seen(&attr(&a, ino).await)), (all, all), "here at once");
    assert_eq!(a.rpcs(), 0);
    assert_eq!(seen(&attr(&b, ino).await).0, 0o600, "elsewhere with the bytes");
    a.close(ino, fh).await.unwrap();
    let counts = a.meta.take_counts();
    assert_eq!((counts["commit"], counts.get("setattr")), (1, None));
    cluster.clock.advance_ms(1001);
    assert_eq!(seen(&attr(&b, ino).await), all);
    assert_eq!(attr(&a, ino).await.ctime, shown.ctime, "stat shows the same later");
    assert_eq!(b.get("f").await.unwrap(), b"bytes");
}

/// The new file seems to be younger than what is set now, as if another client had written to it since.
#[tokio::test(start_paused = true)]
async fn attributes_are_exact_where_the_clock_of_a_server_is_ahead() {
    let (cluster, a, b, _journal) = two();
    cluster.lead_ahead(500);
    let (ino, fh) = begin(&a, "f", b"bytes").await;
    for change in asked(0o644) {
        set(&a, ino, change).await;
    }
    a.close(ino, fh).await.unwrap();
    assert_eq!(a.meta.take_counts().get("setattr"), None);
    assert_eq!(seen(&attr(&b, ino).await), (0o644, OWNER, GROUP, MTIME, 5));
}

/// No program has to close the file for it.
/// Checks: SEMANTICS deferred-attributes.
#[tokio::test(start_paused = true)]
async fn attributes_wait_no_longer_than_others_may_notice() {
    let (cluster, a, b, _journal) = two();
    let (ino, _) = begin(&a, "f", b"bytes").await;
    set(&a, ino, mode(0o644)).await;
    a.rpcs();
    tokio::time::sleep_until(Instant::now() + Duration::from_millis(200)).await;
    assert_eq!(a.meta.take_counts()["commit"], 1);
    cluster.clock.advance_ms(1001);
    assert_eq!(seen(&attr(&b, ino).await).0, 0o644);
}

/// Checks: SEMANTICS deferred-attributes.
#[tokio::test(start_paused = true)]
async fn attributes_set_before_a_kill_are_there_after_it() {
    let (cluster, mut a, b, mut journal) = two();
    let (ino, _) = begin(&a, "f", b"bytes").await;
    for change in asked(0o755) {
        set(&a, ino, change).await;
        (a, journal) = kill(&cluster, &a, &journal);
    }
    let all = (0o755, OWNER, GROUP, MTIME, 5);
    assert_eq!(seen(&attr(&a, ino).await), all);
    a.vfs.fsync(&a.rq(), ino).await.unwrap();
    cluster.clock.advance_ms(1001);
    assert_eq!(seen(&attr(&b, ino).await), all);
}

/// The client dies before the kernel has its reply: the kernel resends the request, and another client was faster.
/// Checks: PROTOCOL 15; SEMANTICS deferred-attributes.
#[tokio::test(start_paused = true)]
async fn a_change_of_attributes_that_comes_again_undoes_nothing() {
    for committed in [false, true] {
        let (cluster, a, b, journal) = two();
        let (ino, _) = begin(&a, "f", b"bytes").await;
        let rq = a.rq();
        a.vfs.setattr(&rq, ino, mode(0o644)).await.unwrap();
        if committed {
            a.vfs.fsync(&a.rq(), ino).await.unwrap();
        }
        let (next, _copy) = kill(&cluster, &a, &journal);
        next.vfs.fsync(&next.rq(), ino).await.unwrap();
        set(&b, ino, mode(0o400)).await;
        let mut again = Request::new(rq.unique, 0, 0);
        again.resent = true;
        next.vfs.setattr(&again, ino, mode(0o644)).await.unwrap();
        assert_eq!(next.meta.take_counts().get("setattr"), None, "committed before: {committed}");
        assert_eq!(seen(&attr(&b, ino).await).0, 0o400);
    }
}

/// Others must not go on with rights that were taken, however soon the bytes are committed.
/// Checks: SEMANTICS deferred-attributes.
#[tokio::test(start_paused = true)]
async fn a_mode_that_takes_rights_away_goes_out_at_once() {
    let (cluster, a, b, _journal) = two();
    let (ino, fh) = begin(&a, "f", b"bytes").await;
    set(&a, ino, mode(0o644)).await;
    a.rpcs();
    set(&a, ino, mode(0o604)).await;
    let counts = a.meta.take_counts();
    assert_eq!((counts["commit"], counts["setattr"]), (1, 1), "what was set before it comes first");
    assert_eq!(seen(&attr(&b, ino).await).0, 0o604);
    // Members of the group may read: the file leaves it at once. So it is with programs that get their owner's rights.
    for change in [Change { gid: Some(GROUP), ..Change::default() }, mode(0o4755), mode(0o4777)] {
        a.pwrite(ino, fh, 0, b"more", 0).await.unwrap();
        a.rpcs();
        set(&a, ino, change).await;
        assert_eq!(a.meta.take_counts()["setattr"], 1, "{change:?}");
    }
    cluster.clock.advance_ms(1001);
    a.close(ino, fh).await.unwrap();
    assert_eq!(seen(&attr(&b, ino).await).2, GROUP);
}

/// Checks: SEMANTICS deferred-attributes.
#[tokio::test(start_paused = true)]
async fn what_others_set_later_stays() {
    let (cluster, a, b, _journal) = two();
    let (ino, fh) = begin(&a, "f", b"bytes").await;
    for change in asked(0o644) {
        set(&a, ino, change).await;
    }
    set(&b, ino, mode(0o400)).await;
    a.close(ino, fh).await.unwrap();
    cluster.clock.advance_ms(1001);
    assert_eq!(seen(&attr(&b, ino).await), (0o400, OWNER, GROUP, MTIME, 5), "the mode only");
    assert_eq!(seen(&attr(&a, ino).await).0, 0o400);
    // A new name changes the inode, too, and none of these.
    let (ino, fh) = begin(&a, "g", b"bytes").await;
    set(&a, ino, mode(0o644)).await;
    a.rename("g", "h", RenameMode::Replace).await.unwrap();
    a.close(ino, fh).await.unwrap();
    cluster.clock.advance_ms(1001);
    assert_eq!(seen(&attr(&b, ino).await).0, 0o644);
}

/// Checks: PROTOCOL 37.
#[tokio::test(start_paused = true)]
async fn later_changes_find_the_attributes_that_were_set_before() {
    let (cluster, a, b, _journal) = two();
    let (ino, fh) = begin(&a, "f", b"bytes").await;
    set(&a, ino, asked(0)[0]).await;
    a.pwrite(ino, fh, 5, b"!", 0).await.unwrap();
    assert!(attr(&a, ino).await.mtime > MTIME, "of the later write");
    set(&a, ino, mode(0o640)).await;
    set(&a, ino, Change { size: Some(0), ..Change::default() }).await;
    let after = attr(&a, ino).await;
    assert_eq!((after.mode, after.size), (0o640, 0), "a truncation cuts no attributes");
    a.pwrite(ino, fh, 0, b"new", 0).await.unwrap();
    set(&a, ino, mode(0o644)).await;
    let list = Acl::of_mode(0o640).value(0o640);
    let name = Bytes::from_static(AclKind::Access.name().as_bytes());
    a.vfs.setxattr(&a.rq(), ino, name, list, XattrMode::Any).await.unwrap();
    a.close(ino, fh).await.unwrap();
    cluster.clock.advance_ms(1001);
    assert_eq!(seen(&attr(&b, ino).await).0, 0o640, "the list came later");
}

/// They would die with the client.
/// Checks: SEMANTICS deferred-attributes.
#[tokio::test(start_paused = true)]
async fn attributes_go_alone_without_a_journal() {
    let cluster = Cluster::new();
    cluster.raise();
    let a = cluster.client();
    let (ino, fh) = begin(&a, "f", b"bytes").await;
    a.rpcs();
    set(&a, ino, mode(0o644)).await;
    assert_eq!(a.meta.take_counts()["setattr"], 1);
    a.close(ino, fh).await.unwrap();
}
