//! Appends that wait for no partition, and copies that move no byte.

use crate::cluster::Cluster;
use fusefs_types::{FsError, attr::inode_flags, cluster::VolumeSpace, quota::Amount};

const APPEND: i32 = libc::O_WRONLY | libc::O_APPEND;

#[tokio::test]
async fn appends_cost_no_rpc_unless_others_append_too() {
    let cluster = Cluster::new();
    let (a, b) = (cluster.client(), cluster.client());
    a.put("log", b"first;").await.unwrap();
    let (ino, fh) = a.open("log", APPEND).await.unwrap();
    a.rpcs();
    let mut mine = String::new();
    for i in 0..500 {
        let line = format!("a{i};");
        assert_eq!(a.pwrite(ino, fh, 0, line.as_bytes(), APPEND).await, Ok(line.len() as u32));
        mine += &line;
        assert_eq!(a.vfs.getattr(&a.rq(), ino).await.unwrap().0.size as usize, 6 + mine.len());
    }
    assert_eq!(a.rpcs(), 0);
    let (_, other) = b.open("log", APPEND).await.unwrap();
    b.pwrite(ino, other, 0, b"b;", APPEND).await.unwrap();
    b.close(ino, other).await.unwrap();
    a.vfs.fsync(&a.rq(), ino).await.unwrap();
    assert_eq!(a.meta.take_counts()["append"], 1);
    assert_eq!(a.get("log").await.unwrap(), format!("first;b;{mine}").as_bytes());
    a.rpcs();
    a.pwrite(ino, fh, 0, b"end", APPEND).await.unwrap();
    assert_eq!(a.meta.take_counts()["append"], 1, "it waits for its offset");
    assert_eq!(b.get("log").await.unwrap(), format!("first;b;{mine}end").as_bytes());
    a.close(ino, fh).await.unwrap();
}

/// Checks: SEMANTICS following-a-file.
#[tokio::test]
async fn appends_follow_the_end_of_a_file_that_others_cut() {
    let cluster = Cluster::new();
    let (a, b) = (cluster.client(), cluster.client());
    for (size, left) in [(6, "first;third;"), (0, "third;")] {
        a.put("log", b"first;second;").await.unwrap();
        let (ino, fh) = a.open("log", APPEND).await.unwrap();
        a.pwrite(ino, fh, 0, b"third;", APPEND).await.unwrap();
        b.truncate("log", size).await.unwrap();
        let (_, reader) = a.open("log", libc::O_RDONLY).await.unwrap();
        let seen = a.pread(ino, reader, 0, 100).await.unwrap();
        assert_eq!(seen, left.as_bytes(), "no zeroes where the file was longer");
        a.close(ino, reader).await.unwrap();
        a.close(ino, fh).await.unwrap();
        assert_eq!(b.get("log").await.unwrap(), left.as_bytes());
    }
}

/// Else the partition would not know after a kill that what the journal brings back was cut.
/// Checks: PROTOCOL 36.
#[tokio::test]
async fn the_partition_hears_of_each_truncation_that_cuts_something() {
    let cluster = Cluster::new();
    let a = cluster.client();
    let (attr, fh) = a.create("f").await.unwrap();
    let mut before = 0;
    for _ in 0..3 {
        a.pwrite(attr.ino, fh, 0, b"nobody else has this", 0).await.unwrap();
        let after = a.truncate("f", 0).await.unwrap();
        assert!(after.size == 0 && after.trunc_seq > before, "{after:?}");
        before = after.trunc_seq;
    }
    a.close(attr.ino, fh).await.unwrap();
}

/// Checks: SEMANTICS copies.
#[tokio::test]
async fn a_copy_inside_a_partition_stores_nothing() {
    const SIZE: usize = 5 << 20;
    let cluster = Cluster::new();
    let (a, b) = (cluster.client(), cluster.client());
    let mut data: Vec<u8> = (0..SIZE).map(|i| (i / 9) as u8).collect();
    let ino = a.put("f", &data).await.unwrap();
    let (_, fh) = a.open("f", libc::O_RDWR).await.unwrap();
    a.pwrite(ino, fh, 100, b"not committed yet", 0).await.unwrap();
    data[100..117].copy_from_slice(b"not committed yet");
    let (copy, to) = a.create("copy").await.unwrap();
    a.pwrite(copy.ino, to, SIZE as u64 - 5, b"0123456789", 0).await.unwrap();
    let objects = cluster.store.keys().len();
    a.rpcs();
    assert_eq!(a.vfs.copy_file_range(&a.rq(), (ino, 0), (copy.ino, to, 0), 1 << 40).await, Ok(SIZE as u32));
    assert_eq!(a.meta.take_counts()["copyrange"], 2, "the second one finds the end");
    assert_eq!((cluster.store.keys().len(), cluster.usage().objects), (objects, objects as u64));
    let copied = [&data[..], b"56789"].concat();
    assert!(a.get("copy").await.unwrap() == copied && b.get("copy").await.unwrap() == copied);
    let within = async |from, at, len| a.vfs.copy_file_range(&a.rq(), (copy.ino, from), (copy.ino, to, at), len).await;
    *a.meta.space.lock() = VolumeSpace { capacity: 9, used: 9, ..VolumeSpace::default() };
    assert_eq!(within(0, copied.len() as u64, 10).await, Err(FsError::NoSpace));
    *a.meta.space.lock() = VolumeSpace::default();
    // What is written to one of them does not change the other.
    a.pwrite(ino, fh, 0, b"changed", 0).await.unwrap();
    a.close(ino, fh).await.unwrap();
    a.unlink("f").await.unwrap();
    assert!(b.get("copy").await.unwrap() == copied);

    assert_eq!(within(0, 9, 10).await, Err(FsError::Invalid), "the ranges overlap");
    assert_eq!(within(0, 10, 10).await, Ok(10));
    assert_eq!(b.get("copy").await.unwrap()[10..20], data[..10]);
    // The partition cannot share them, so the bytes go through the client.
    for (name, refused) in [("old", FsError::Invalid), ("mixed", FsError::NotSupported)] {
        *a.meta.copies_refused.lock() = Some(refused);
        let (second, to) = a.create(name).await.unwrap();
        let n = a.vfs.copy_file_range(&a.rq(), (copy.ino, 30), (second.ino, to, 0), 1 << 20).await;
        assert_eq!(n, Ok(1 << 20), "{name}");
        a.close(second.ino, to).await.unwrap();
        assert!(b.get(name).await.unwrap() == copied[30..30 + (1 << 20)], "{name}");
    }
}

/// Checks: SEMANTICS permissions, quotas.
#[tokio::test]
async fn a_copy_keeps_to_a_quota_and_to_the_flags_of_its_file() {
    const MIB: u64 = 1 << 20;
    let cluster = Cluster::new();
    cluster.raise();
    let a = cluster.client();
    let from = a.put("f", &vec![1; 3 * MIB as usize]).await.unwrap();
    let dir = a.mkdir("d").await.unwrap();
    cluster.set_quota(dir, Amount { bytes: 2 * MIB, inodes: 0 });
    cluster.clock.advance_ms(2000);
    let (copy, fh) = a.create("d/copy").await.unwrap();
    let copied = async |at, len| a.vfs.copy_file_range(&a.rq(), (from, at), (copy.ino, fh, at), len).await;
    assert_eq!(copied(0, 3 * MIB).await, Ok(2 * MIB as u32), "as far as there is room");
    assert_eq!(copied(2 * MIB, MIB).await, Err(FsError::Quota));
    assert_eq!(copied(0, 2 * MIB).await, Ok(2 * MIB as u32), "what is there already needs none");
    for flag in [inode_flags::APPEND, inode_flags::IMMUTABLE] {
        a.vfs.set_inode_flags(&a.rq(), copy.ino, flag, None).await.unwrap();
        assert_eq!(copied(0, MIB).await, Err(FsError::NotPermitted));
    }
}
