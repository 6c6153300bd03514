//! What is served from memory, what it costs otherwise, and when it can no longer be served from memory.

use crate::cluster::{Cluster, LEASE_MS};
use bytes::Bytes;
use fusefs_data_path::ObjectStore;
use fusefs_fuse_client::vfs::Change;
use fusefs_types::{FsError, Ino, cluster::VolumeSpace, limits, ops::RenameMode};
use std::time::Duration;

#[tokio::test]
async fn creates_in_a_directory_made_or_listed_here_need_one_lookup_per_lease() {
    const STEP_MS: u64 = 20;
    let cluster = Cluster::new();
    let (a, b) = (cluster.client(), cluster.client());
    let dirs = [a.mkdir("made").await.unwrap(), b.mkdir("listed").await.unwrap()];
    a.list("listed").await.unwrap();
    a.meta.take_counts();
    for dir in dirs {
        for i in 0..20 {
            assert!(a.look(dir, &format!("f{i}")).await.unwrap().is_none());
            a.vfs.create(&a.rq(), dir, format!("f{i}").into(), 0o644, libc::O_EXCL).await.unwrap();
            let counts = a.meta.take_counts();
            let renews = (i * STEP_MS).is_multiple_of(LEASE_MS);
            let expected: &[_] = if renews { &[("create", 1), ("lookup", 1)] } else { &[("create", 1)] };
            assert_eq!(counts.into_iter().collect::<Vec<_>>(), expected, "{dir}/f{i}");
            cluster.clock.advance_ms(STEP_MS);
        }
    }
}

#[tokio::test]
async fn own_creates_keep_a_directory_complete_for_as_long_as_they_go_on() {
    let cluster = Cluster::new();
    let a = cluster.client();
    a.mkdir("d").await.unwrap();
    let dir = a.walk("d").await.unwrap().ino;
    for i in 0..50 {
        a.meta.take_counts();
        a.vfs.create(&a.rq(), dir, Bytes::from(format!("f{i}")), 0o644, libc::O_RDWR | libc::O_EXCL).await.unwrap();
        cluster.clock.advance_ms(500);
        assert!(a.look(dir, &format!("f{}", i + 1)).await.unwrap().is_none());
        assert_eq!(a.rpcs(), 2, "the create, and the lookup that takes a lease");
        assert!(a.look(dir, &format!("other{i}")).await.unwrap().is_none());
        assert_eq!(a.rpcs(), 0, "after 25 s of creates, too, the lease covers all absent names");
    }
}

#[tokio::test]
async fn renames_unlinks_and_links_keep_it_complete_too() {
    let cluster = Cluster::new();
    let a = cluster.client();
    a.mkdir("d").await.unwrap();
    a.create("d/f").await.unwrap();
    a.walk("d").await.unwrap();
    a.meta.take_counts();
    let one = |what: &str| assert_eq!(a.rpcs(), 1, "{what}");
    a.rename("d/f", "d/g", RenameMode::Replace).await.unwrap();
    assert_eq!(a.meta.take_counts().get("rename"), Some(&1));
    a.walk("d").await.unwrap();
    a.meta.take_counts();
    assert!(!a.exists("d/f").await && a.exists("d/g").await);
    assert_eq!(a.rpcs(), 2, "a new lease, and the renamed inode's attributes");
    a.link("d/g", "d/h").await.unwrap();
    one("link");
    a.unlink("d/g").await.unwrap();
    one("unlink");
    assert!(!a.exists("d/g").await && !a.exists("d/nothing").await);
    assert_eq!(a.rpcs(), 0);
}

#[tokio::test]
async fn cached_stat_and_absent_names_cost_nothing_until_they_expire() {
    let cluster = Cluster::new();
    let a = cluster.client();
    a.put("f", b"hello").await.unwrap();
    a.walk("f").await.unwrap();
    // The second miss takes a lease.
    assert!(!a.exists("none").await && !a.exists("none").await);
    a.meta.take_counts();
    for _ in 0..10 {
        assert_eq!(a.walk("f").await.unwrap().size, 5);
        assert!(!a.exists("none").await);
    }
    assert_eq!(a.rpcs(), 0);
    cluster.clock.advance_ms(LEASE_MS);
    assert!(!a.exists("none").await);
    assert_eq!(a.rpcs(), 1, "the lease has expired");
    cluster.clock.advance_ms(1001);
    a.walk("f").await.unwrap();
    assert!(a.rpcs() >= 1, "expired");
}

#[tokio::test]
async fn expired_completeness_is_revalidated_by_the_lookup_itself() {
    let cluster = Cluster::new();
    let (a, b) = (cluster.client(), cluster.client());
    a.mkdir("d").await.unwrap();
    let dir = a.walk("d").await.unwrap().ino;
    cluster.clock.advance_ms(1500);
    a.meta.take_counts();
    assert!(a.look(dir, "x").await.unwrap().is_none());
    assert_eq!(a.rpcs(), 1);
    assert!(a.look(dir, "w").await.unwrap().is_none());
    assert_eq!(a.rpcs(), 1, "takes a lease");
    assert!(a.look(dir, "y").await.unwrap().is_none());
    assert_eq!(a.rpcs(), 0, "the version was right, all other names are still absent");
    b.create("d/z").await.unwrap();
    cluster.clock.advance_ms(1500);
    assert!(a.look(dir, "x").await.unwrap().is_none());
    assert_eq!(a.rpcs(), 1);
    assert!(a.look(dir, "z").await.unwrap().is_some(), "somebody else was here: not complete any more");
    assert_eq!(a.rpcs(), 1);
}

#[tokio::test]
async fn a_foreign_change_hidden_between_own_ones_is_noticed() {
    let cluster = Cluster::new();
    let (a, b) = (cluster.client(), cluster.client());
    a.mkdir("d").await.unwrap();
    let dir = a.walk("d").await.unwrap().ino;
    for i in 0..3 {
        a.create(&format!("d/a{i}")).await.unwrap();
    }
    b.create("d/foreign").await.unwrap();
    for i in 3..6 {
        cluster.clock.advance_ms(350);
        a.vfs.create(&a.rq(), dir, Bytes::from(format!("a{i}")), 0o644, libc::O_EXCL).await.unwrap();
    }
    // More than the validity after the foreign create, less than that after the last own one.
    assert!(a.look(dir, "foreign").await.unwrap().is_some());
}

#[tokio::test]
async fn small_caches_forget_but_stay_right() {
    let cluster = Cluster::new();
    let a = cluster.client_with(|s| (s.inodes, s.dentries) = (32, 32));
    a.mkdir("d").await.unwrap();
    for i in 0..200 {
        a.create(&format!("d/f{i}")).await.unwrap();
    }
    for i in 0..200 {
        assert!(a.exists(&format!("d/f{i}")).await, "f{i}: a dropped name must not look absent");
    }
    let mut names = a.list("d").await.unwrap();
    names.sort();
    assert_eq!(names.len(), 200);
    assert!(a.exists("d/f0").await && a.exists("d/f199").await && !a.exists("d/f200").await);
    let stats = a.vfs.stats();
    assert!(stats.inodes <= 32 + 16 && stats.dentries <= 32 + 16, "{stats:?}");
    assert!(stats.inodes_evicted > 100 && stats.dentries_evicted > 100, "{stats:?}");
}

/// Linux asks before each write.
/// Checks: SEMANTICS set-id-bits.
#[tokio::test]
async fn a_file_with_an_attribute_is_asked_for_capabilities_once_in_each_version() {
    let cluster = Cluster::new();
    let (a, b) = (cluster.client(), cluster.client());
    let (attr, fh) = a.create("f").await.unwrap();
    let (capability, value) = (Bytes::from_static(b"security.capability"), Bytes::from_static(b"value"));
    a.vfs.setxattr(&a.rq(), attr.ino, "user.a".into(), value.clone(), Default::default()).await.unwrap();
    a.rpcs();
    for offset in 0..10 {
        assert_eq!(a.vfs.getxattr(&a.rq(), attr.ino, capability.clone()).await, Err(FsError::NoData));
        a.pwrite(attr.ino, fh, offset, b"x", 0).await.unwrap();
    }
    assert_eq!(a.meta.take_counts()["getxattr"], 1);
    b.vfs.setxattr(&b.rq(), attr.ino, capability.clone(), value.clone(), Default::default()).await.unwrap();
    cluster.clock.advance_ms(1001);
    assert_eq!(a.vfs.getxattr(&a.rq(), attr.ino, capability).await, Ok(value));
}

#[tokio::test]
async fn attributes_without_xattrs_answer_xattr_queries() {
    let cluster = Cluster::new();
    let a = cluster.client();
    let ino = a.put("f", b"x").await.unwrap();
    a.meta.take_counts();
    let name = || Bytes::from_static(b"user.a");
    assert_eq!(a.vfs.getxattr(&a.rq(), ino, name()).await, Err(FsError::NoData));
    assert_eq!(a.vfs.listxattr(&a.rq(), ino).await.unwrap(), Bytes::new());
    assert_eq!(a.rpcs(), 0);
    let value = Bytes::from_static(b"value");
    a.vfs.setxattr(&a.rq(), ino, name(), value.clone(), Default::default()).await.unwrap();
    assert_eq!(a.vfs.getxattr(&a.rq(), ino, name()).await, Ok(value));
    assert_eq!(a.vfs.listxattr(&a.rq(), ino).await.unwrap(), Bytes::from_static(b"user.a\0"));
    a.vfs.removexattr(&a.rq(), ino, name()).await.unwrap();
    a.meta.take_counts();
    assert_eq!(a.vfs.getxattr(&a.rq(), ino, name()).await, Err(FsError::NoData));
    assert_eq!(a.rpcs(), 0);
    let acl = Bytes::from_static(b"system.posix_acl_access");
    assert_eq!(a.vfs.setxattr(&a.rq(), ino, acl, name(), Default::default()).await, Err(FsError::Invalid));
}

#[tokio::test]
async fn flush_of_a_clean_handle_and_opendir_are_local() {
    let cluster = Cluster::new();
    let a = cluster.client();
    a.put("f", b"x").await.unwrap();
    let (ino, fh) = a.open("f", libc::O_RDWR).await.unwrap();
    a.meta.take_counts();
    a.close(ino, fh).await.unwrap();
    a.vfs.opendir(&a.rq(), fusefs_types::Ino::ROOT, 0).await.unwrap();
    a.vfs.fsyncdir(&a.rq(), fusefs_types::Ino::ROOT).await.unwrap();
    assert_eq!(a.rpcs(), 0);
}

#[tokio::test]
async fn a_walk_over_expired_files_asks_for_many_at_once() {
    let cluster = Cluster::new();
    let a = cluster.client();
    a.mkdir("d").await.unwrap();
    let mut files = Vec::new();
    for i in 0..limits::GETATTR_ALSO_MAX {
        files.push(a.create(&format!("d/f{i}")).await.unwrap().0.ino);
    }
    cluster.clock.advance_ms(1500);
    a.meta.take_counts();
    for ino in &files {
        a.vfs.getattr(&a.rq(), *ino).await.unwrap();
    }
    let counts: Vec<_> = a.meta.take_counts().into_iter().collect();
    assert_eq!(counts, [("getattr", 1), ("getattrs", 1)]);
    cluster.clock.advance_ms(1500);
    a.vfs.getattr(&a.rq(), files[9]).await.unwrap();
    assert_eq!(a.meta.take_counts().get("getattrs"), None, "one file is no walk");
}

/// As find, du and rm do in large directories, which they sort by inode number.
#[tokio::test]
async fn a_walk_over_unknown_files_asks_for_many_at_once() {
    let cluster = Cluster::new();
    let (a, b) = (cluster.client(), cluster.client());
    let mut files = Vec::new();
    for i in 0..limits::GETATTR_ALSO_MAX {
        files.push(a.create(&format!("f{i}")).await.unwrap().0.ino);
    }
    for ino in &files {
        assert_eq!(b.vfs.getattr(&b.rq(), *ino).await.unwrap().0.ino, *ino);
    }
    let counts: Vec<_> = b.meta.take_counts().into_iter().collect();
    assert_eq!(counts, [("getattr", 1), ("getattrs", 1)]);
}

#[tokio::test]
async fn one_large_directory_may_have_nearly_all_cached_names() {
    const NAMES: usize = 1000;
    let cluster = Cluster::new();
    let (a, b) = (cluster.client(), cluster.client_with(|s| s.dentries = NAMES));
    for (dir, files) in [("large", 900), ("other", 300)] {
        a.mkdir(dir).await.unwrap();
        for i in 0..files {
            a.create(&format!("{dir}/f{i}")).await.unwrap();
        }
    }
    let all_exist = async |dir: &str, files: usize| {
        for i in 0..files {
            assert!(b.exists(&format!("{dir}/f{i}")).await, "{dir}/f{i}");
        }
        b.rpcs()
    };
    assert_eq!(b.list("large").await.unwrap().len(), 900);
    assert!(b.exists("large/f0").await, "this takes the leases");
    b.meta.take_counts();
    assert_eq!(all_exist("large", 900).await, 0);
    assert_eq!(b.list("other").await.unwrap().len(), 300);
    assert!(b.exists("other/f0").await);
    b.meta.take_counts();
    assert_eq!(all_exist("other", 300).await, 0, "names of the large one made room");
    assert!(all_exist("large", 900).await > 0);
    assert!(b.vfs.stats().dentries <= NAMES, "{:?}", b.vfs.stats());
}

#[tokio::test]
async fn open_read_close_of_a_small_file_is_one_rpc() {
    let cluster = Cluster::new();
    let (a, b) = (cluster.client(), cluster.client());
    let ino = a.put("f", &[7; 1024]).await.unwrap();
    b.walk("f").await.unwrap();
    b.meta.take_counts();
    for _ in 0..2 {
        let fh = b.vfs.open(&b.rq(), ino, libc::O_RDONLY).await.unwrap().fh;
        assert_eq!(b.vfs.read(&b.rq(), ino, fh, 0, 4096).await.unwrap(), vec![7; 1024]);
        b.vfs.release(&b.rq(), ino, fh).await;
        let counts: Vec<_> = b.meta.take_counts().into_iter().collect();
        assert_eq!(counts, [("open", 1)]);
    }
    a.put("f", b"other bytes").await.unwrap();
    assert_eq!(b.get("f").await.unwrap(), b"other bytes");
}

#[tokio::test]
async fn create_write_close_is_two_rpcs_under_a_lease() {
    let cluster = Cluster::new();
    let a = cluster.client();
    a.mkdir("d").await.unwrap();
    assert!(!a.exists("d/other").await);
    a.meta.take_counts();
    a.put("d/f", &[7; 1024]).await.unwrap();
    let counts: Vec<_> = a.meta.take_counts().into_iter().collect();
    assert_eq!(counts, [("commit", 1), ("create", 1)]);
    assert!(cluster.store.list("", None, 10).await.unwrap().is_empty(), "small data rides inline");
}

/// Checks: PROTOCOL 13; SEMANTICS suspended-machines.
#[tokio::test]
async fn past_the_lease_nothing_is_answered_from_memory() {
    let cluster = Cluster::new();
    let a = cluster.client();
    a.put("f", b"x").await.unwrap();
    let ino = a.walk("f").await.unwrap().ino;
    a.meta.set_leased(false);
    let (rq, vfs) = (a.rq(), a.vfs.clone());
    let waiting = tokio::spawn(async move { vfs.getattr(&rq, ino).await });
    tokio::task::yield_now().await;
    assert!(!waiting.is_finished(), "a cached answer past the lease");
    let rq = a.rq();
    let open = a.vfs.opendir(&rq, ino, 0);
    assert!(tokio::time::timeout(Duration::from_millis(20), open).await.is_err());
    a.meta.set_leased(true);
    assert_eq!(waiting.await.unwrap().unwrap().0.size, 1);

    let soft = cluster.client_with(|s| s.soft = Some(Duration::from_millis(10)));
    soft.meta.set_leased(false);
    assert_eq!(soft.vfs.getattr(&soft.rq(), ino).await, Err(FsError::Io));
}

#[tokio::test]
async fn a_read_only_mount_refuses_every_change() {
    let cluster = Cluster::new();
    cluster.client().put("f", b"x").await.unwrap();
    let a = cluster.client_with(|s| s.read_only = true);
    assert_eq!(a.get("f").await.unwrap(), b"x");
    a.meta.take_counts();
    assert_eq!(a.create("g").await.map(|_| ()), Err(FsError::ReadOnly));
    assert_eq!(a.open("f", libc::O_RDWR).await.map(|_| ()), Err(FsError::ReadOnly));
    assert_eq!(a.unlink("f").await, Err(FsError::ReadOnly));
    let change = Change { mode: Some(0), ..Change::default() };
    assert_eq!(a.set("f", change).await.map(|_| ()), Err(FsError::ReadOnly));
}

#[tokio::test]
async fn a_complete_listing_voids_what_was_believed_before() {
    let cluster = Cluster::new();
    let (a, b) = (cluster.client(), cluster.client());
    let dir = a.mkdir("d").await.unwrap();
    a.create("d/x").await.unwrap();
    assert!(b.look(dir, "x").await.unwrap().is_some());
    cluster.clock.advance_ms(1001);
    a.unlink("d/x").await.unwrap();
    b.list("d").await.unwrap();
    assert!(b.look(dir, "takes a lease").await.unwrap().is_none());
    b.meta.take_counts();
    assert!(b.look(dir, "x").await.unwrap().is_none(), "the listing did not have it");
    assert_eq!(b.rpcs(), 0);
}

/// Checks: SEMANTICS df.
#[tokio::test]
async fn df_waits_for_no_partition() {
    let a = Cluster::new().client();
    *a.meta.space.lock() = VolumeSpace { capacity: 1000, inodes: 50, used: 400, used_inodes: 7 };
    a.meta.cut(true);
    let shown = a.vfs.statfs(&a.rq(), Ino::ROOT).await.unwrap();
    assert_eq!((shown.bytes, shown.bytes_free, shown.inodes, shown.inodes_free), (1000, 600, 50, 43));
    assert_eq!(a.rpcs(), 0);
}

/// Checks: PROTOCOL 35; SEMANTICS quotas.
#[tokio::test]
async fn a_full_volume_refuses_writes_and_asks_for_the_count() {
    let a = Cluster::new().client();
    let (attr, fh) = a.create("f").await.unwrap();
    let write = |at: u64, len: usize| {
        let a = &a;
        async move { a.pwrite(attr.ino, fh, at, &vec![1; len], 0).await }
    };
    // Queries to partitions, and to the masters.
    let asked = || {
        let counts = a.meta.take_counts();
        ["statfs", "recount"].map(|name| counts.get(name).copied().unwrap_or(0))
    };
    let capacity = |capacity| *a.meta.space.lock() = VolumeSpace { capacity, ..VolumeSpace::default() };
    write(0, 90_000).await.unwrap();
    assert_eq!(asked(), [0, 0], "unlimited");
    capacity(1_000_000);
    write(0, 90_000).await.unwrap();
    assert_eq!(asked(), [1, 0]);
    write(0, 90_000).await.unwrap();
    assert_eq!(asked(), [0, 0], "far from the end");
    capacity(100_000);
    write(0, 90_000).await.unwrap();
    assert_eq!(asked(), [2, 0], "these bytes replace others, as the partitions say when all are committed");
    write(90_000, 20_000).await.unwrap();
    asked();
    assert_eq!(write(110_000, 1).await, Err(FsError::NoSpace));
    assert_eq!(asked(), [2, 2]);
    assert_eq!(write(110_000, 1).await, Err(FsError::NoSpace));
    assert_eq!(asked(), [0, 2], "just counted");
    assert_eq!(write(109_999, 1).await, Ok(1), "the file has this byte");
    capacity(200_000);
    write(110_000, 1).await.unwrap();
    let allocate = |len: u64| {
        let a = &a;
        async move { a.vfs.fallocate(&a.rq(), attr.ino, fh, 0, len, 0).await }
    };
    assert_eq!((allocate(1000).await, allocate(2 << 20).await), (Ok(()), Err(FsError::NoSpace)));
}
