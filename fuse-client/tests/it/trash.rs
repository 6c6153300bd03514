//! What the trash gives back: by hidden names, which rename, unlink and rmdir take.

use crate::cluster::{Client, Cluster, NOT_FOUND};
use fusefs_fuse_client::vfs::{Lookup, Request};
use fusefs_types::{
    FsError, Hlc, Ino,
    ops::RenameMode::{Exchange, NoReplace, Replace},
    quota::Amount,
    trash::{RemovedId, RemovedName, TRASH_XATTR, read_page},
    txn::Internal,
};
use std::sync::Arc;

/// A cluster that keeps what is removed for an hour, a client, and files that are no temporary ones any more.
async fn old_files(paths: &[&str]) -> (Arc<Cluster>, Client) {
    let cluster = Cluster::new();
    cluster.internal(Internal::SetTrash { keep_ms: 3_600_000, generation: 1 });
    let client = cluster.client();
    client.mkdir("d").await.unwrap();
    for path in paths {
        client.put(path, path.as_bytes()).await.unwrap();
    }
    cluster.clock.advance_ms(11_000);
    (cluster, client)
}

async fn listed(c: &Client, rq: &Request) -> Vec<RemovedName> {
    let first = RemovedId { ino: Ino(0), removed: Hlc(0) };
    let page = c.vfs.getxattr(rq, Ino::ROOT, format!("{TRASH_XATTR}{first}").into()).await.unwrap();
    let (names, next) = read_page(&page).unwrap();
    assert_eq!(next, None);
    names
}

/// The hidden name of the removed name.
async fn hidden(c: &Client, name: &str) -> String {
    let all = listed(c, &c.rq()).await;
    let found = all.iter().find(|n| n.name.as_bytes() == name.as_bytes());
    found.unwrap_or_else(|| panic!("{name} is not in {all:?}")).id.hidden_name()
}

#[tokio::test]
async fn a_removed_tree_comes_back_with_the_same_inodes() {
    let (cluster, c) = old_files(&["d/f"]).await;
    let other = cluster.client();
    let (dir, file) = (c.walk("d").await.unwrap(), c.walk("d/f").await.unwrap());
    let fh = c.vfs.opendir(&c.rq(), dir.ino, 0).await.unwrap().fh;
    c.unlink("d/f").await.unwrap();
    c.rmdir("d").await.unwrap();
    assert_eq!(c.vfs.getattr(&c.rq(), dir.ino).await.unwrap().0.nlink, 0, "a process is still in it");
    assert_eq!(c.list("").await.unwrap(), [""; 0], "hidden names are not listed");
    let all = listed(&c, &c.rq()).await;
    let places: Vec<_> = all.iter().map(|n| (n.id.ino, n.parent, n.kind)).collect();
    assert_eq!(places, [(dir.ino, Ino::ROOT, dir.kind), (file.ino, dir.ino, file.kind)]);
    assert_eq!(all[1].size, 3);

    // Another mount gives both back, under another name.
    let name = hidden(&c, "d").await;
    other.rename(&name, "e", Replace).await.unwrap();
    let name = hidden(&c, "f").await;
    other.rename(&format!("e/{name}"), "e/f", NoReplace).await.unwrap();
    cluster.clock.advance_ms(1001);
    let (again, back) = (c.walk("e").await.unwrap(), c.walk("e/f").await.unwrap());
    assert_eq!((again.ino, again.nlink, back.ino, back.nlink, back.mode), (dir.ino, 2, file.ino, 1, file.mode));
    assert_eq!(c.vfs.getattr(&c.rq(), dir.ino).await.unwrap().0.nlink, 2, "it is no removed one here, either");
    assert_eq!(c.get("e/f").await.unwrap(), b"d/f");
    assert_eq!(c.list("e").await.unwrap(), ["f"]);
    c.vfs.releasedir(dir.ino, fh);
    assert_eq!(listed(&c, &c.rq()).await, []);
    assert_eq!(c.rename(&name, "again", Replace).await, Err(NOT_FOUND), "once");
    assert_eq!(cluster.usage().trash_inodes, 0);
}

/// Checks: SEMANTICS trash.
#[tokio::test]
async fn no_name_is_replaced_by_a_removed_one() {
    let (_, c) = old_files(&["old", "new"]).await;
    c.rename("new", "old", Replace).await.unwrap();
    let name = hidden(&c, "old").await;
    for mode in [Replace, NoReplace] {
        assert_eq!(c.rename(&name, "old", mode).await, Err(FsError::Exists));
    }
    assert_eq!(c.rename(&name, "old", Exchange).await, Err(NOT_FOUND));
    assert_eq!(c.get("old").await.unwrap(), b"new");
    c.rename(&name, "d/old", Replace).await.unwrap();
    assert_eq!((c.get("old").await.unwrap(), c.get("d/old").await.unwrap()), (b"new".to_vec(), b"old".to_vec()));
}

/// Checks: SEMANTICS trash.
#[tokio::test]
async fn the_trash_of_a_user_is_closed_to_others() {
    let (cluster, c) = old_files(&["f"]).await;
    c.unlink("f").await.unwrap();
    let name = hidden(&c, "f").await;
    let stranger = || Request::new(c.rq().unique, 1000, 1000);
    assert_eq!(listed(&c, &stranger()).await, []);
    let found = c.vfs.lookup(&stranger(), Ino::ROOT, name.clone().into()).await;
    assert!(matches!(found, Ok(Lookup::Absent(_))), "{found:?}");
    // A kernel would not even ask.
    let (from, to) = ((Ino::ROOT, name.clone().into()), (Ino::ROOT, "mine".into()));
    assert_eq!(c.vfs.rename(&stranger(), from, to, Replace).await, Err(FsError::NotPermitted));
    assert_eq!(c.vfs.unlink(&stranger(), Ino::ROOT, name.clone().into()).await, Err(FsError::NotPermitted));

    // Its owner gives it up.
    let before = cluster.usage();
    assert_eq!((before.trash_inodes, before.trash_bytes), (1, before.bytes));
    c.unlink(&name).await.unwrap();
    let after = cluster.usage();
    assert_eq!((after.trash_inodes, after.trash_bytes, after.inodes), (0, 0, before.inodes - 1));
    assert_eq!(c.unlink(&name).await, Err(NOT_FOUND));
}

/// Checks: SEMANTICS quotas.
#[tokio::test(start_paused = true)]
async fn what_comes_back_needs_room_as_what_is_new() {
    let (cluster, c) = old_files(&["d/old"]).await;
    cluster.set_quota(c.walk("d").await.unwrap().ino, Amount { bytes: 0, inodes: 2 });
    cluster.clock.advance_ms(2000);
    c.unlink("d/old").await.unwrap();
    c.put("d/new", b"new").await.unwrap();
    let name = hidden(&c, "old").await;
    assert_eq!(c.rename(&format!("d/{name}"), "d/old", Replace).await, Err(FsError::Quota));
    c.rename(&format!("d/{name}"), "old", Replace).await.unwrap();
    assert_eq!((c.get("old").await.unwrap(), c.walk("old").await.unwrap().project), (b"d/old".to_vec(), 0));
}

#[tokio::test]
async fn the_next_client_takes_no_directory_that_came_back_for_a_removed_one() {
    let (cluster, other) = old_files(&[]).await;
    *cluster.handles.lock() = Some(tempfile::tempfile().unwrap());
    let mut c = cluster.client();
    let dir = c.walk("d").await.unwrap().ino;
    for restored_here in [true, false] {
        c.rmdir("d").await.unwrap();
        assert_eq!(c.vfs.getattr(&c.rq(), dir).await.unwrap().0.nlink, 0, "a process may be in it");
        let name = hidden(&c, "d").await;
        let restorer = if restored_here { &c } else { &other };
        restorer.rename(&name, "d", Replace).await.unwrap();
        cluster.clock.advance_ms(1001);
        assert_eq!(c.walk("d").await.unwrap().nlink, 2);
        c = cluster.successor_with(&c, |_| {});
        assert_eq!(c.vfs.getattr(&c.rq(), dir).await.unwrap().0.nlink, 2);
    }
}
