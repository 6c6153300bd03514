//! Limits of the volume, of directory trees, users and groups, as clients keep them.

use crate::cluster::{Client, Cluster, Hold};
use bytes::Bytes;
use fusefs_fuse_client::{
    meta::Meta,
    vfs::{Change, KEEP_SIZE, PUNCH_HOLE, Request, ZERO_RANGE},
};
use fusefs_types::{
    FsError, FsResult, Ino,
    cluster::VolumeSpace,
    quota::{Amount, FileOwner, QuotaStep},
    txn::Internal,
};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

const MIB: u64 = 1 << 20;

/// What is cached here has gone by then.
const LATER_MS: u64 = 2000;

/// Checks: PROTOCOL 35; SEMANTICS quotas.
#[tokio::test]
async fn each_client_exceeds_a_limit_by_a_window_at_most() {
    let cluster = Cluster::new();
    let clients = [cluster.client(), cluster.client()];
    let limit = 40 * MIB;
    let d = clients[0].mkdir("d").await.unwrap();
    cluster.set_quota(d, Amount { bytes: limit, inodes: 0 });
    cluster.clock.advance_ms(LATER_MS);
    let files = [clients[0].create("d/a").await.unwrap(), clients[1].create("d/b").await.unwrap()];
    let (mut total, data) = (0, vec![7; MIB as usize]);
    for n in 0..200 {
        let (client, (attr, fh)) = (&clients[n % 2], files[n % 2]);
        match client.pwrite(attr.ino, fh, n as u64 * MIB, &data, 0).await {
            Ok(taken) => total += u64::from(taken),
            Err(e) => assert_eq!(e, FsError::Quota),
        }
    }
    println!("{} MiB of {} were taken", total / MIB, limit / MIB);
    assert!((limit..=limit + 2 * 16 * MIB).contains(&total));
    for (client, (attr, fh)) in clients.iter().zip(files) {
        client.close(attr.ino, fh).await.unwrap();
    }
    assert_eq!(cluster.usage().bytes, total, "what was acknowledged is committed");
    // What is removed can be used again.
    clients[0].unlink("d/a").await.unwrap();
    cluster.clock.advance_ms(LATER_MS);
    clients[1].put("d/c", &data).await.unwrap();
}

/// Makes directories until that is refused.
async fn fill(client: &Client, dir: &str) -> (u32, FsError) {
    let mut made = 0;
    loop {
        match client.mkdir(&format!("{dir}/n{made}")).await {
            Ok(_) => made += 1,
            Err(e) => return (made, e),
        }
    }
}

/// Checks: SEMANTICS quotas.
#[tokio::test]
async fn one_client_keeps_to_the_last_inode() {
    let cluster = Cluster::new();
    let a = cluster.client();
    let d = a.mkdir("d").await.unwrap();
    cluster.set_quota(d, Amount { bytes: 0, inodes: 4 });
    cluster.clock.advance_ms(LATER_MS);
    assert_eq!(fill(&a, "d").await, (3, FsError::Quota), "the directory itself counts, too");
    a.rmdir("d/n0").await.unwrap();
    cluster.clock.advance_ms(LATER_MS);
    a.mkdir("d/again").await.unwrap();
    let inodes = cluster.usage().inodes + 2;
    *a.meta.space.lock() = VolumeSpace { inodes, ..VolumeSpace::default() };
    assert_eq!(fill(&a, "").await, (2, FsError::NoSpace));
}

/// Checks: SEMANTICS quotas.
#[tokio::test(start_paused = true)]
async fn a_write_waits_for_the_space_of_what_was_removed_a_moment_ago() {
    let cluster = Cluster::new();
    let (a, b) = (cluster.client(), cluster.client());
    let data = vec![1; MIB as usize];
    let d = a.mkdir("d").await.unwrap();
    a.put("d/old", &data).await.unwrap();
    cluster.set_quota(d, Amount { bytes: MIB, inodes: 0 });
    cluster.clock.advance_ms(LATER_MS);
    // While this client cannot say what it has open, the file is not freed.
    b.meta.cut(true);
    a.unlink("d/old").await.unwrap();
    let (attr, fh) = a.create("d/new").await.unwrap();
    let back = async {
        sleep_until(Instant::now() + Duration::from_secs(1)).await;
        b.meta.cut(false);
        b.meta.tell_closes();
        cluster.clock.advance_ms(1000);
    };
    let (written, ()) = tokio::join!(a.pwrite(attr.ino, fh, 0, &data, 0), back);
    assert_eq!(written, Ok(MIB as u32));
    sleep_until(Instant::now() + Duration::from_secs(5)).await;
    let since = Instant::now();
    assert_eq!(a.pwrite(attr.ino, fh, MIB, &data, 0).await, Err(FsError::Quota));
    assert_eq!(since.elapsed(), Duration::ZERO, "nothing is about to become free");
}

/// Checks: SEMANTICS quotas.
#[tokio::test]
async fn df_in_a_tree_shows_its_quota() {
    let cluster = Cluster::new();
    let a = cluster.client();
    let d = a.mkdir("d").await.unwrap();
    let f = a.put("d/f", &[1; 100_000]).await.unwrap();
    cluster.set_quota(d, Amount { bytes: MIB, inodes: 10 });
    cluster.clock.advance_ms(LATER_MS);
    a.walk("d/f").await.unwrap();
    *a.meta.space.lock() = VolumeSpace { capacity: 50 * MIB, inodes: 5, ..VolumeSpace::default() };
    let shown = a.vfs.statfs(&a.rq(), f).await.unwrap();
    assert_eq!((shown.bytes, shown.bytes_free), (MIB, MIB - 100_000));
    assert_eq!((shown.inodes, shown.inodes_free), (5, 5), "the volume has less than the quota");
    let shown = a.vfs.statfs(&a.rq(), Ino::ROOT).await.unwrap();
    assert_eq!((shown.bytes, shown.bytes_free), (50 * MIB, 50 * MIB));
}

/// A request of this user.
fn by(client: &Client, uid: u32, gid: u32) -> Request {
    let mut rq = client.rq();
    (rq.uid, rq.gid) = (uid, gid);
    rq
}

async fn make(client: &Client, rq: &Request, name: &str) -> FsResult<Ino> {
    let made = client.vfs.mknod(rq, Ino::ROOT, Bytes::copy_from_slice(name.as_bytes()), 0o100_644, 0);
    made.await.map(|entry| entry.attr.ino)
}

fn limit(cluster: &Cluster, owner: FileOwner, bytes: u64, inodes: u64) {
    cluster.internal(Internal::Quota(QuotaStep::Owner { owner, limit: Some(Amount { bytes, inodes }) }));
}

/// Checks: SEMANTICS quotas.
#[tokio::test]
async fn the_limit_of_a_user_counts_for_what_belongs_to_him() {
    let cluster = Cluster::new();
    cluster.raise();
    let a = cluster.client();
    limit(&cluster, FileOwner::User(1000), 2 * MIB, 3);
    let (user, other) = (by(&a, 1000, 100), by(&a, 1001, 100));
    let mut files = Vec::new();
    for name in ["a", "b", "c"] {
        files.push(make(&a, &user, name).await.unwrap());
    }
    assert_eq!(make(&a, &user, "d").await, Err(FsError::Quota));
    make(&a, &other, "other").await.unwrap();
    make(&a, &by(&a, 0, 0), "root").await.unwrap();
    // Whatever process writes to his files.
    let (ino, fh) = a.open("a", libc::O_RDWR).await.unwrap();
    let data = vec![7; MIB as usize];
    for n in 0..2 {
        a.pwrite(ino, fh, n * MIB, &data, 0).await.unwrap();
    }
    assert_eq!(a.pwrite(ino, fh, 2 * MIB, &data, 0).await, Err(FsError::Quota));
    // With another owner they count for that one.
    let given = Change { uid: Some(1001), ..Change::default() };
    a.vfs.setattr(&a.rq(), files[0], given).await.unwrap();
    cluster.clock.advance_ms(LATER_MS);
    a.pwrite(ino, fh, 2 * MIB, &data, 0).await.unwrap();
    make(&a, &user, "d").await.unwrap();
    a.close(ino, fh).await.unwrap();
}

/// Checks: SEMANTICS quotas.
#[tokio::test]
async fn a_file_comes_to_a_full_group_only_by_root() {
    let cluster = Cluster::new();
    cluster.raise();
    let a = cluster.client();
    limit(&cluster, FileOwner::Group(200), 0, 1);
    let user = by(&a, 1000, 100);
    make(&a, &by(&a, 1001, 200), "first").await.unwrap();
    let file = make(&a, &user, "file").await.unwrap();
    let given = || Change { gid: Some(200), ..Change::default() };
    cluster.clock.advance_ms(LATER_MS);
    assert_eq!(a.vfs.setattr(&user, file, given()).await.map(drop), Err(FsError::Quota));
    a.vfs.setattr(&a.rq(), file, given()).await.unwrap();
}

/// Every request waits for the partition otherwise.
#[tokio::test]
async fn without_limits_a_mount_asks_for_them_every_ten_seconds() {
    let cluster = Cluster::new();
    cluster.raise();
    let a = cluster.client();
    let user = by(&a, 1000, 100);
    let asked = |a: &Client| a.meta.take_counts().get("owners").copied();
    for n in 0..20 {
        make(&a, &user, &n.to_string()).await.unwrap();
    }
    assert_eq!(asked(&a), Some(1));
    cluster.clock.advance_ms(11_000);
    make(&a, &user, "later").await.unwrap();
    assert_eq!(asked(&a), Some(1));
    make(&a, &by(&a, 0, 0), "root").await.unwrap();
    assert_eq!(asked(&a), None);
}

/// A file `d/f` under a limit of 8 MiB of this kind, and the error at that limit.
async fn limited_file(cluster: &Cluster, clients: [&Client; 2], kind: &str) -> FsError {
    cluster.raise();
    let dir = clients[0].mkdir("d").await.unwrap();
    clients[0].put("d/f", b"").await.unwrap();
    clients[0].set("d/f", Change { uid: Some(1000), gid: Some(100), ..Change::default() }).await.unwrap();
    match kind {
        "volume" => clients.iter().for_each(|client| client.meta.space.lock().capacity = 8 * MIB),
        "tree" => cluster.set_quota(dir, Amount { bytes: 8 * MIB, inodes: 0 }),
        "user" => limit(cluster, FileOwner::User(1000), 8 * MIB, 0),
        _ => limit(cluster, FileOwner::Group(100), 8 * MIB, 0),
    }
    cluster.clock.advance_ms(LATER_MS);
    if kind == "volume" { FsError::NoSpace } else { FsError::Quota }
}

/// Checks: PROTOCOL 35; SEMANTICS reservations.
#[tokio::test]
async fn what_fallocate_has_reserved_counts_and_is_written_at_every_limit() {
    for kind in ["volume", "tree", "user", "group"] {
        let cluster = Cluster::new();
        let (a, b) = (cluster.client(), cluster.client());
        let full = limited_file(&cluster, [&a, &b], kind).await;
        let (ino, fh) = a.open("d/f", libc::O_RDWR).await.unwrap();
        let allocate = async |at, mib, mode| a.vfs.fallocate(&a.rq(), ino, fh, at * MIB, mib * MIB, mode).await;
        let shown = async || a.walk("d/f").await.map(|attr| (attr.size / MIB, attr.allocated / MIB)).unwrap();
        for mode in [0, KEEP_SIZE, ZERO_RANGE] {
            assert_eq!((allocate(0, 10, mode).await, shown().await), (Err(full), (0, 0)), "{kind}");
        }
        allocate(0, 6, 0).await.unwrap();
        allocate(4, 4, KEEP_SIZE).await.unwrap();
        assert_eq!(shown().await, (6, 8), "{kind}: only the holes of a range need room");

        let data = vec![7; MIB as usize];
        let (_, theirs) = b.open("d/f", libc::O_RDWR).await.unwrap();
        assert_eq!(b.pwrite(ino, theirs, 8 * MIB, &data, 0).await, Err(full), "{kind}");
        for n in 0..6 {
            assert_eq!(b.pwrite(ino, theirs, n * MIB, &data, 0).await, Ok(MIB as u32), "{kind}");
        }
        for appended in [Ok(MIB as u32), Ok(MIB as u32), Err(full)] {
            assert_eq!(b.pwrite(ino, theirs, 0, &data, libc::O_APPEND).await, appended, "{kind}");
        }
        b.close(ino, theirs).await.unwrap();
        assert!(a.get("d/f").await.unwrap() == vec![7; 8 * MIB as usize], "{kind}");
        assert_eq!(cluster.usage().bytes, 8 * MIB, "{kind}");

        // A hole gives its room back.
        allocate(0, 2, PUNCH_HOLE | KEEP_SIZE).await.unwrap();
        cluster.clock.advance_ms(LATER_MS);
        allocate(7, 3, ZERO_RANGE | KEEP_SIZE).await.unwrap();
        assert_eq!(shown().await, (8, 8), "{kind}");
    }
}

#[tokio::test(start_paused = true)]
async fn two_fallocates_of_one_mount_do_not_get_the_same_space() {
    let cluster = Cluster::new();
    let a = cluster.client();
    let full = limited_file(&cluster, [&a, &a], "tree").await;
    let (one, other) = (a.create("d/one").await.unwrap(), a.create("d/other").await.unwrap());
    let allocate = async |ino, fh| a.vfs.fallocate(&a.rq(), ino, fh, 0, 6 * MIB, 0).await;
    // Queries overtake the first reservation. The paused clock goes on when both calls wait.
    a.meta.hold(Hold { writes: true, ..Hold::default() });
    let release = async {
        sleep_until(Instant::now() + Duration::from_secs(1)).await;
        a.meta.hold(Hold::default());
    };
    let (first, second, ()) = tokio::join!(allocate(one.0.ino, one.1), allocate(other.0.ino, other.1), release);
    assert_eq!((first, second), (Ok(()), Err(full)));
}

/// Checks: SEMANTICS reservations.
#[tokio::test]
async fn fallocate_keeps_what_others_write_meanwhile() {
    const RECORDS: u64 = 600;
    const APART: u64 = 20_000;
    let cluster = Cluster::new();
    let (a, b) = (cluster.client(), cluster.client());
    let (attr, ours) = a.create("f").await.unwrap();
    let (ino, theirs) = b.open("f", libc::O_RDWR).await.unwrap();
    // More extents than one command passes, of which the first client has not learned. Then bytes that come later.
    for n in 0..RECORDS {
        b.pwrite(ino, theirs, n * APART, b"x", 0).await.unwrap();
    }
    b.vfs.fsync(&b.rq(), ino).await.unwrap();
    b.pwrite(ino, theirs, 1, b"y", 0).await.unwrap();
    a.rpcs();
    a.vfs.fallocate(&a.rq(), attr.ino, ours, 0, RECORDS * APART, 0).await.unwrap();
    assert_eq!(a.meta.take_counts().into_iter().collect::<Vec<_>>(), [("reserve", 3)]);
    b.close(ino, theirs).await.unwrap();
    let mut want = vec![0; (RECORDS * APART) as usize];
    want.iter_mut().step_by(APART as usize).for_each(|byte| *byte = b'x');
    want[1] = b'y';
    assert!(a.get("f").await.unwrap() == want);
    assert_eq!(cluster.usage().bytes, RECORDS * APART);
}
