//! Commits that carry their bytes instead of waiting for an upload.

use crate::rig::{F, Rig, body, fresh_op};
use fusefs_data_path::{DataSettings, testing::MetadataFaults};
use fusefs_types::limits::STAGE_UP_TO_BYTES;
use std::time::Duration;
use tokio::time::advance;

fn staging() -> Rig {
    Rig::seeded(DataSettings::default(), 1)
}

/// Writes and syncs. Returns the objects that this added.
async fn uploads(r: &Rig, bytes: usize, seed: u8) -> usize {
    let before = r.store.keys().len();
    r.write(0, body(bytes, seed)).await.expect("write");
    r.path.fsync(F).await.expect("fsync");
    assert!(r.committed()[..bytes] == body(bytes, seed));
    r.store.keys().len() - before
}

#[tokio::test(start_paused = true)]
async fn little_dirty_data_needs_no_upload() {
    let r = staging();
    assert_eq!(uploads(&r, STAGE_UP_TO_BYTES, 2).await, 0);
    r.path.append(F, body(100_000, 3).into(), fresh_op()).await.expect("a synchronous append");
    assert_eq!(r.store.keys().len(), 0);
    assert_eq!(uploads(&r, STAGE_UP_TO_BYTES + 1, 4).await, 1);
}

#[tokio::test(start_paused = true)]
async fn the_tail_of_a_large_write_is_uploaded_with_the_rest() {
    let r = staging();
    r.faulty.set(|p| p.latency_min = Duration::from_millis(25));
    assert_eq!(uploads(&r, (4 << 20) + 100_000, 1).await, 2);
}

#[tokio::test(start_paused = true)]
async fn a_refusal_suspends_staging_briefly_and_small_files_stay_inline() {
    let r = staging();
    r.metadata.faults(MetadataFaults { use_object: 1000, ..MetadataFaults::default() });
    assert_eq!(uploads(&r, 100_000, 1).await, 1);
    r.metadata.faults(MetadataFaults::default());
    assert_eq!([uploads(&r, 100_000, 2).await, uploads(&r, 1000, 3).await], [1, 0]);
    assert_eq!(r.metadata.count("use_object"), 1);
    advance(Duration::from_secs(2)).await;
    assert_eq!(uploads(&r, 100_000, 4).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_read_after_each_commit_does_not_fetch_all_staged_bytes_again() {
    let (r, mut all) = (staging(), body(4 * STAGE_UP_TO_BYTES, 1));
    for (n, part) in all.chunks(STAGE_UP_TO_BYTES).enumerate() {
        r.write((n * STAGE_UP_TO_BYTES) as u64, part).await.expect("write");
        r.path.fsync(F).await.expect("fsync");
    }
    for (n, at) in (0..50).map(|n| (n, 100_000 + n * 7919 * 4096 % 900_000)) {
        all[n] = 0;
        r.write(n as u64, [0]).await.expect("write");
        r.path.fsync(F).await.expect("fsync");
        assert!(r.path.read(F, at as u64, 4096).await.expect("read") == all[at..at + 4096]);
    }
    let fetched = r.metadata.count("inline_bytes_read");
    assert!(fetched < 4 * all.len() as u64, "{fetched} bytes");
    assert!(r.path.read(F, 0, all.len()).await.expect("read") == all);
}

const PAGES: usize = 3000;

/// Stages a file, and reads its pages through cold caches: forwards, backwards and scattered. Returns the file's bytes
/// that were fetched, in percent, and the requests.
async fn costs_of_orders(settings: DataSettings) -> Vec<(u64, u64)> {
    let (r, all) = (staging(), body(PAGES * 4096, 1));
    for (n, part) in all.chunks(150_000).enumerate() {
        r.write(n as u64 * 150_000, part).await.expect("write");
        r.path.fsync(F).await.expect("fsync");
    }
    assert_eq!(r.store.keys().len(), 0);
    let (counts, mut costs) = (|| ["inline_bytes_read", "extents"].map(|what| r.metadata.count(what)), Vec::new());
    for step in [1, PAGES - 1, 1009] {
        let (cold, [bytes, requests]) = (r.cold_with(settings.clone()), counts());
        for at in (0..PAGES).map(|n| n * step % PAGES * 4096) {
            assert!(cold.read(F, at as u64, 4096).await.expect("read") == all[at..at + 4096]);
        }
        costs.push(((counts()[0] - bytes) * 100 / all.len() as u64, counts()[1] - requests));
    }
    costs
}

#[tokio::test(start_paused = true)]
async fn a_large_staged_file_is_fetched_once_in_any_order() {
    let costs = costs_of_orders(DataSettings::default()).await;
    assert!(costs.iter().all(|(percent, _)| *percent < 125), "{costs:?}");
}

#[tokio::test(start_paused = true)]
async fn a_staged_file_that_exceeds_the_cache_is_fetched_in_small_parts_where_reads_jump() {
    for map_bytes in [6 << 20, 2 << 20] {
        let costs = costs_of_orders(DataSettings { map_bytes, ..DataSettings::default() }).await;
        let (in_order, (scattered, _)) = (&costs[..2], costs[2]);
        assert!(in_order.iter().all(|(percent, requests)| *percent < 150 && *requests < 60), "{costs:?}");
        assert!(scattered < 800, "{costs:?} with a cache of {map_bytes} bytes");
    }
}
