//! The version of a directory renews its cached names, also if the mount has never listed it.

use crate::cluster::{Client, Cluster};
use fusefs_fuse_client::vfs::{Request, VfsSettings};
use fusefs_types::{FsError, ops::RenameMode};
use std::{sync::Arc, time::Duration};

const FILES: u64 = 50;

async fn lookups_of_all(mount: &Client) -> u64 {
    let dir = mount.walk("d").await.unwrap().ino;
    mount.meta.take_counts();
    for n in 0..FILES {
        assert!(mount.look(dir, &n.to_string()).await.unwrap().is_some());
    }
    mount.meta.take_counts().get("lookup").copied().unwrap_or(0)
}

/// A mount whose cached names of `d` have expired, and the mount that made them.
async fn expired(settings: impl FnOnce(&mut VfsSettings)) -> (Arc<Cluster>, Client, Client) {
    let cluster = Cluster::new();
    let (here, there) = (cluster.client_with(settings), cluster.client());
    there.mkdir("d").await.unwrap();
    for n in 0..FILES {
        there.create(&format!("d/{n}")).await.unwrap();
    }
    assert_eq!(lookups_of_all(&here).await, FILES);
    cluster.clock.advance_ms(60_000);
    (cluster, here, there)
}

#[tokio::test]
async fn names_need_no_lookup_until_another_mount_changes_their_directory() {
    let (cluster, here, there) = expired(|_| ()).await;
    assert_eq!(lookups_of_all(&here).await, 1, "it takes a lease");
    here.create("d/own").await.unwrap();
    cluster.clock.advance_ms(1001);
    assert_eq!(lookups_of_all(&here).await, 1, "it takes a lease");
    there.create("d/foreign").await.unwrap();
    assert!(here.exists("d/foreign").await);
    assert_eq!(lookups_of_all(&here).await, FILES);
}

/// Checks: SEMANTICS other-changes.
#[tokio::test]
async fn a_renewed_name_is_never_older_than_its_validity() {
    for own_change in ["none", "create", "rename"] {
        let (cluster, here, there) = expired(|_| ()).await;
        let dir = here.walk("d").await.unwrap().ino;
        there.rename("d/0", "d/moved", RenameMode::Replace).await.unwrap();
        cluster.clock.advance_ms(600);
        match own_change {
            "create" => _ = here.create("d/own").await.unwrap(),
            "rename" => here.rename("d/1", "d/own", RenameMode::Replace).await.unwrap(),
            _ => {}
        }
        cluster.clock.advance_ms(401);
        assert!(here.look(dir, "0").await.unwrap().is_none(), "own change: {own_change}");
    }
}

fn resent(first: &Request) -> Request {
    let mut again = Request::new(first.unique, 0, 0);
    again.resent = true;
    again
}

#[tokio::test]
async fn the_name_in_a_stored_reply_is_not_renewed() {
    let (cluster, here, there) = expired(|_| ()).await;
    let (dir, rq) = (here.walk("d").await.unwrap().ino, here.rq());
    here.vfs.mkdir(&rq, dir, "x".into(), 0o755).await.unwrap();
    let here = cluster.successor_with(&here, |_| ());
    there.rename("d/x", "d/y", RenameMode::Replace).await.unwrap();
    here.vfs.mkdir(&resent(&rq), dir, "x".into(), 0o755).await.unwrap();
    cluster.clock.advance_ms(1001);
    assert!(!here.exists("d/x").await);
}

/// Checks: SEMANTICS other-changes.
#[tokio::test]
async fn a_stored_reply_hides_no_change_of_another_mount() {
    for is_listed in [true, false] {
        let (cluster, here, there) = expired(|_| ()).await;
        let (dir, rq) = (here.walk("d").await.unwrap().ino, here.rq());
        here.vfs.unlink(&rq, dir, "0".into()).await.unwrap();
        let here = cluster.successor_with(&here, |_| ());
        if is_listed {
            here.list("d").await.unwrap();
        }
        assert!(here.exists("d/1").await);
        there.rename("d/1", "d/moved", RenameMode::Replace).await.unwrap();
        here.vfs.unlink(&resent(&rq), dir, "0".into()).await.unwrap();
        cluster.clock.advance_ms(1001);
        assert!(!here.exists("d/1").await && here.exists("d/moved").await, "listed: {is_listed}");
    }
}

#[tokio::test]
async fn the_retry_after_a_freed_inode_gets_no_cached_name() {
    let (_cluster, here, there) = expired(|settings| settings.attr_validity = Duration::ZERO).await;
    let first = there.put("d/f", b"first").await.unwrap();
    assert_eq!(here.walk("d/f").await.unwrap().ino, first);
    there.unlink("d/f").await.unwrap();
    there.put("d/f", b"second").await.unwrap();
    here.list("d").await.unwrap();
    there.rename("d/f", "d/kept", RenameMode::Replace).await.unwrap();
    let third = there.put("d/f", b"third").await.unwrap();
    assert_eq!(here.vfs.getattr(&here.rq(), first).await.err(), Some(FsError::Stale));
    assert_eq!(here.walk("d/f").await.unwrap().ino, third);
}
