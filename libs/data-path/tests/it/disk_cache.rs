//! The disk cache below a mount. Real time, because a real disk takes part.

use crate::rig::{F, Rig, TestClock, body};
use fusefs_data_path::{DataParts, DataPath, DataSettings, DiskCache, DiskCacheSettings, testing::OtherClient};
use fusefs_types::{SessionId, ids::Incarnation};
use std::{
    os::unix::fs::FileExt,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

const MIB: u64 = 1 << 20;

/// With little memory, so that reads need the disk. No read is given up because this machine is busy, and the disk may
/// be almost full.
fn settings(dir: &Path) -> DataSettings {
    let (patience, free_parts) = (Duration::from_secs(600), u64::MAX);
    let disk = DiskCacheSettings { patience, free_parts, ..DiskCacheSettings::new(dir, 256 * MIB, 40 * MIB) };
    DataSettings { cache_bytes: MIB, readahead_bytes: 0, disk: Some(disk), ..DataSettings::default() }
}

/// The next client of the same volume, when it knows what is in the directory.
async fn client(r: &Rig, dir: &Path) -> Arc<DataPath> {
    static SESSION: AtomicU64 = AtomicU64::new(1);
    let (session, metadata) = (SESSION.fetch_add(1, Relaxed), OtherClient::new(r.metadata.clone(), 1));
    let (clock, session) = (Arc::new(TestClock::default()), SessionId(session.into()));
    let parts = DataParts::new(r.store.clone(), metadata, clock, session, Incarnation(1));
    let path = DataPath::open(DataParts { settings: settings(dir), ..parts });
    assert_eq!((disk(&path).settled().await, disk(&path).trouble()), (true, None));
    path
}

/// A client that ends in order.
async fn end(path: Arc<DataPath>) {
    assert!(disk(&path).settled().await);
    assert_eq!(path.shutdown(Duration::from_secs(60)).await.unflushed, 0);
}

fn disk(path: &DataPath) -> &DiskCache {
    path.disk_cache().expect("a disk cache")
}

fn gets(path: &DataPath) -> u64 {
    path.read_stats().gets.load(Relaxed)
}

/// A file in the store, written by a client without a disk cache.
async fn filled(bytes: usize) -> (Rig, Vec<u8>, tempfile::TempDir) {
    let (r, all) = (Rig::new(DataSettings::default()), body(bytes, 5));
    r.write(0, all.clone()).await.expect("write");
    r.path.fsync(F).await.expect("fsync");
    (r, all, tempfile::tempdir().expect("a directory"))
}

async fn read_all(path: &DataPath, all: &[u8]) {
    for (i, want) in all.chunks(300_000).enumerate() {
        assert!(path.read(F, i as u64 * 300_000, want.len()).await.expect("read") == want, "part {i}");
    }
}

#[tokio::test]
async fn the_next_client_reads_what_was_read_or_written_here_without_the_store() {
    let (r, all, dir) = filled(9 * MIB as usize + 7).await;
    let first = client(&r, dir.path()).await;
    read_all(&first, &all).await;
    assert!(gets(&first) > 0);
    end(first).await;
    let second = client(&r, dir.path()).await;
    read_all(&second, &all).await;
    assert_eq!(gets(&second), 0);
    let new = body(3 * MIB as usize, 9);
    second.write(F, 5 * MIB, new.clone().into(), r.cx()).await.expect("write");
    second.fsync(F).await.expect("fsync");
    let all = [&all[..5 * MIB as usize], &new, &all[8 * MIB as usize..]].concat();
    end(second).await;
    let third = client(&r, dir.path()).await;
    read_all(&third, &all).await;
    assert_eq!(gets(&third), 0);
    assert!(disk(&third).stats().hits.load(Relaxed) >= 9 * 16);
}

#[tokio::test]
async fn damaged_bytes_on_the_disk_come_from_the_store_and_are_whole_again() {
    let (r, all, dir) = filled(5 * MIB as usize).await;
    let first = client(&r, dir.path()).await;
    read_all(&first, &all).await;
    end(first).await;
    for file in std::fs::read_dir(dir.path()).expect("a directory").map(|e| e.expect("a name").path()) {
        if file.extension().is_some_and(|what| what == "data") {
            let file = std::fs::File::options().write(true).open(file).expect("opened");
            file.write_all_at(b"not what was here", 2 * MIB).expect("written");
        }
    }
    let second = client(&r, dir.path()).await;
    read_all(&second, &all).await;
    assert!(gets(&second) > 0 && disk(&second).stats().damaged.load(Relaxed) > 0);
    assert!(disk(&second).settled().await);
    let before = gets(&second);
    read_all(&second, &all).await;
    assert_eq!(gets(&second), before, "it was written again");
}

#[tokio::test]
async fn warming_fills_the_disk_and_not_the_memory() {
    let (r, all, dir) = filled(9 * MIB as usize).await;
    let path = client(&r, dir.path()).await;
    let size = all.len() as u64;
    let half = path.warm(F, 0..5 * MIB).await.expect("warm").fetched;
    assert!((5 * MIB..6 * MIB).contains(&half), "{half}");
    let rest = path.warm(F, 0..size).await.expect("warm").fetched;
    assert!(half + rest >= size && half + rest < size + MIB, "{half} {rest}");
    assert_eq!((path.warm(F, 0..size).await.expect("warm").fetched, path.cached_bytes()), (0, 0));
    let before = gets(&path);
    read_all(&path, &all).await;
    assert_eq!(gets(&path), before);
    let plain = r.cold();
    assert_eq!((plain.warm(F, 0..size).await.expect("nothing to do").fetched, gets(&plain)), (0, 0));
}
