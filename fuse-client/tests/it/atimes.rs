//! Access times: what reading does to them, and when the cluster learns of it.

use crate::cluster::{Client, Cluster};
use fusefs_fuse_client::vfs::{AtimePolicy, Change};
use fusefs_types::{Attr, Time, ops::SetTime};
use std::time::Duration;

const DAY_MS: u64 = 24 * 3600 * 1000;
const SOON: Duration = Duration::from_secs(10);

/// Reads the file, and says what stat shows then.
async fn read(c: &Client, path: &str) -> Attr {
    c.get(path).await.unwrap();
    c.walk(path).await.unwrap()
}

/// Ends the mount. Returns how many commands it took to report reads.
async fn end(c: &Client) -> u64 {
    c.meta.take_counts();
    c.vfs.shutdown(SOON).await;
    c.meta.take_counts().get("setatimes").copied().unwrap_or(0)
}

/// Checks: SEMANTICS access-times.
#[tokio::test]
async fn reading_changes_access_times_after_a_change_and_once_a_day() {
    let cluster = Cluster::new();
    let (a, b) = (cluster.client(), cluster.client());
    a.put("f", b"one").await.unwrap();
    let born = a.walk("f").await.unwrap();
    a.meta.take_counts();
    cluster.clock.advance_ms(10);
    let first = read(&a, "f").await;
    assert!(first.atime > born.atime && first.atime > born.mtime, "{first:?}");
    assert_eq!(Attr { atime: born.atime, ..first }, born, "nothing else changes");
    cluster.clock.advance_ms(10);
    assert_eq!(read(&a, "f").await.atime, first.atime, "it was not changed since");
    assert_eq!(a.meta.take_counts().get("setatimes"), None, "no read waits for the cluster");
    assert_eq!(b.walk("f").await.unwrap().atime, born.atime);

    a.put("f", b"two").await.unwrap();
    cluster.clock.advance_ms(10);
    let second = read(&a, "f").await;
    assert!(second.atime > second.mtime && second.atime > first.atime, "{second:?}");
    assert_eq!((end(&a).await, end(&a).await), (1, 0));
    cluster.clock.advance_ms(1001);
    for c in [&a, &b] {
        let told = c.walk("f").await.unwrap();
        assert_eq!((told.atime, told.change, told.ctime), (second.atime, second.change, second.ctime));
    }

    let keeps_pages = async |c: &Client| {
        let o = c.vfs.open(&c.rq(), second.ino, libc::O_RDONLY).await.unwrap();
        c.vfs.release(&c.rq(), second.ino, o.fh).await;
        o.keep_cache
    };
    assert!(!keeps_pages(&b).await && keeps_pages(&b).await);
    cluster.clock.advance_ms(DAY_MS);
    assert!(!keeps_pages(&b).await, "else the next read would not come here");
    let third = read(&b, "f").await;
    assert!(third.atime.0 - second.atime.0 >= DAY_MS as i64 * 1_000_000);
    assert!(keeps_pages(&b).await);
}

/// Checks: SEMANTICS access-times.
#[tokio::test]
async fn mounts_and_programs_choose_whether_reading_counts() {
    let cluster = Cluster::new();
    let a = cluster.client();
    let ino = a.put("f", b"x").await.unwrap();
    a.mkdir("d").await.unwrap();
    a.symlink("l", "f").await.unwrap();
    let born = a.walk("f").await.unwrap().atime;
    cluster.clock.advance_ms(10);
    for c in [cluster.client_with(|s| s.atime = AtimePolicy::Never), cluster.client_with(|s| s.read_only = true)] {
        assert_eq!(read(&c, "f").await.atime, born);
        assert_eq!(end(&c).await, 0);
    }
    let fh = a.vfs.open(&a.rq(), ino, libc::O_RDONLY | libc::O_NOATIME).await.unwrap().fh;
    a.pread(ino, fh, 0, 9).await.unwrap();
    assert_eq!(a.walk("f").await.unwrap().atime, born, "backups read like this");

    let strict = cluster.client_with(|s| s.atime = AtimePolicy::Strict);
    let first = read(&strict, "f").await.atime;
    cluster.clock.advance_ms(10);
    assert!(first > born && read(&strict, "f").await.atime > first);

    let still = cluster.client_with(|s| s.nodiratime = true);
    for (c, changes) in [(&still, false), (&a, true)] {
        let before = c.walk("d").await.unwrap().atime;
        c.list("d").await.unwrap();
        assert_eq!(c.walk("d").await.unwrap().atime > before, changes);
    }
    let before = a.walk("l").await.unwrap().atime;
    a.readlink("l").await.unwrap();
    assert!(a.walk("l").await.unwrap().atime > before);
}

/// `tar --atime-preserve` sets the time back that it has found. What was read before that never replaces it.
/// Checks: PROTOCOL 37; SEMANTICS access-times.
#[tokio::test]
async fn a_time_that_was_set_stays_whoever_has_read_before() {
    for back in [false, true] {
        let cluster = Cluster::new();
        let (a, b) = (cluster.client(), cluster.client());
        a.put("f", b"x").await.unwrap();
        let born = a.walk("f").await.unwrap().atime;
        cluster.clock.advance_ms(10);
        for c in [&a, &b] {
            assert!(read(c, "f").await.atime > born);
        }
        let then = if back { born } else { Time(5) };
        a.set("f", Change { atime: Some(SetTime::At(then)), ..Change::default() }).await.unwrap();
        assert_eq!(a.walk("f").await.unwrap().atime, then);
        end(&b).await; // it has not learned of that
        end(&a).await;
        cluster.clock.advance_ms(1001);
        for c in [&a, &b] {
            assert_eq!(c.walk("f").await.unwrap().atime, then);
        }
    }
}

/// Another mount sets the time, and this one writes before it has learned of that.
/// Checks: SEMANTICS access-times.
#[tokio::test]
async fn an_own_commit_does_not_hide_that_others_have_set_the_time() {
    let cluster = Cluster::new();
    let (a, b) = (cluster.client(), cluster.client());
    a.put("f", b"x").await.unwrap();
    cluster.clock.advance_ms(10);
    let (ino, fh) = a.open("f", libc::O_RDWR).await.unwrap();
    a.pread(ino, fh, 0, 9).await.unwrap();
    b.set("f", Change { atime: Some(SetTime::At(Time(5))), ..Change::default() }).await.unwrap();
    a.pwrite(ino, fh, 0, b"y", 0).await.unwrap();
    a.close(ino, fh).await.unwrap();
    assert_eq!(end(&a).await, 1);
    cluster.clock.advance_ms(1001);
    for c in [&a, &b] {
        assert_eq!(c.walk("f").await.unwrap().atime, Time(5));
    }
}

/// One mount reads a mailbox, another one delivers to it: what was read must not look unread a minute later.
/// Checks: SEMANTICS access-times.
#[tokio::test]
async fn what_was_read_again_after_a_change_by_others_counts() {
    let cluster = Cluster::new();
    let (a, b) = (cluster.client(), cluster.client());
    a.put("f", b"one").await.unwrap();
    cluster.clock.advance_ms(10);
    read(&a, "f").await;
    b.put("f", b"two").await.unwrap();
    cluster.clock.advance_ms(1001);
    let last = read(&a, "f").await;
    assert!(last.atime > last.mtime, "{last:?}");
    end(&a).await;
    cluster.clock.advance_ms(1001);
    for c in [&a, &b] {
        assert_eq!(c.walk("f").await.unwrap().atime, last.atime);
    }
}

/// Checks: SEMANTICS access-times.
#[tokio::test(start_paused = true)]
async fn the_cluster_hears_of_many_reads_once_a_minute() {
    const FILES: usize = 50;
    let cluster = Cluster::new();
    let (a, b) = (cluster.client(), cluster.client());
    for i in 0..FILES {
        a.put(&format!("f{i}"), b"x").await.unwrap();
    }
    let born = a.walk(&format!("f{}", FILES - 1)).await.unwrap().atime; // the others are older
    cluster.clock.advance_ms(10);
    for i in 0..FILES {
        read(&a, &format!("f{i}")).await;
    }
    a.meta.take_counts();
    let mut told = 0;
    for seconds in [0, 50, 11] {
        assert_eq!(told, 0, "too early");
        tokio::time::advance(Duration::from_secs(seconds)).await;
        for _ in 0..100 {
            tokio::task::yield_now().await;
        }
        told += a.meta.take_counts().get("setatimes").copied().unwrap_or(0);
    }
    assert_eq!(told, 1);
    for i in 0..FILES {
        assert!(b.walk(&format!("f{i}")).await.unwrap().atime > born);
    }
}
