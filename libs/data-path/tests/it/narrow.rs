//! Closes that queue for a narrow link.

use crate::rig::{F, Rig, body};
use fusefs_data_path::{DataSettings, WriteContext, testing::MetadataFaults};
use fusefs_types::{FsError, FsResult, Ino};
use futures::future::join_all;
use std::time::Duration;
use tokio::time::Instant;

async fn write_and_close(r: &Rig, ino: Ino, bytes: usize) -> FsResult<()> {
    r.metadata.create(ino);
    r.path.write(ino, 0, body(bytes, 1).into(), WriteContext::default()).await?;
    r.path.flush(ino).await
}

/// All closes succeed, although the last ones take longer than their timeout.
async fn close_many(r: &Rig, bytes: usize) {
    let begun = Instant::now();
    let closed = join_all((0..64).map(|n| write_and_close(r, Ino(1000 + n), bytes))).await;
    assert_eq!(closed.iter().filter(|done| done.is_err()).count(), 0);
    assert!(begun.elapsed() > DataSettings::default().close_timeout);
}

#[tokio::test(start_paused = true)]
async fn a_close_waits_while_small_uploads_ahead_of_it_complete() {
    let r = Rig::new(DataSettings::default());
    r.faulty.set(|p| p.latency_min = Duration::from_secs(8)); // 16 at a time share 5 Mbit/s
    close_many(&r, 300_000).await;
}

#[tokio::test(start_paused = true)]
async fn a_close_waits_while_staged_commits_ahead_of_it_complete() {
    let r = Rig::seeded(DataSettings::default(), 1);
    r.metadata.faults(MetadataFaults { latency_max: Duration::from_secs(60), ..MetadataFaults::default() });
    close_many(&r, 250_000).await;
    assert!(r.store.keys().is_empty());
}

#[tokio::test(start_paused = true)]
async fn quick_closes_do_not_prolong_one_whose_partition_is_down() {
    let (r, begun) = (Rig::new(DataSettings::default()), Instant::now());
    r.metadata.faults(MetadataFaults { stuck: Some(F), ..MetadataFaults::default() });
    r.faulty.set(|p| p.latency_min = Duration::from_millis(500));
    let others = async {
        for n in 0..200 {
            write_and_close(&r, Ino(1000 + n), if n % 2 == 0 { 10_000 } else { 20_000 }).await.expect("close");
        }
    };
    let (stuck, ()) = tokio::join!(async { (write_and_close(&r, F, 100).await, begun.elapsed()) }, others);
    assert_eq!(stuck, (Err(FsError::Io), DataSettings::default().close_timeout));
}
