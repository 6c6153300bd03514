//! close(2) that does not wait for commits: how much it may leave behind, and how removals wait in its place.

use super::{Disk, Life};
use crate::rig::body;
use fusefs_data_path::{
    DataSettings, StoreError, WriteContext,
    object::{FaultPlan, Faulty, MemoryStore},
    testing::ModelMetadata,
};
use fusefs_types::{FsError, FsResult, Ino};
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, timeout};

/// Goes into an object.
const LARGE: usize = 20_000;
const SECOND: Duration = Duration::from_secs(1);

fn begin(settings: DataSettings) -> (Life, Arc<Faulty>) {
    let bodies = MemoryStore::new();
    let faulty = Faulty::new(bodies.clone(), FaultPlan::default());
    (Life::over(settings, ModelMetadata::new(1), bodies, faulty.clone(), Disk::new(5, 128 << 10)), faulty)
}

fn away(plan: &mut FaultPlan) {
    plan.outage = Some(StoreError::Unreachable("connection refused".into()));
}

/// Makes a file and closes it.
async fn put(life: &Life, ino: u64, bytes: usize) -> FsResult<()> {
    let ino = Ino(ino);
    life.metadata.create(ino);
    life.path.write(ino, 0, body(bytes, 1).into(), WriteContext::default()).await?;
    life.path.close(ino).await
}

/// A partition may take no bytes inline, and then each of them is an object.
/// Checks: SEMANTICS deferred-close.
#[tokio::test(start_paused = true)]
async fn tiny_files_that_were_closed_count_with_the_memory_that_they_take() {
    let (life, faulty) = begin(DataSettings { dirty_bytes_max: 1 << 20, inline_bytes: 0, ..DataSettings::default() });
    faulty.set(away);
    let mut closed = 0;
    while let Ok(done) = timeout(SECOND, put(&life, 100 + closed, 1)).await {
        done.expect("close does not wait");
        closed += 1;
        assert!(closed < 1000, "nothing holds the writer back");
    }
    assert!(closed > 100, "{closed}");
    faulty.set(|plan| plan.outage = None);
    life.path.sync_all().await.expect("sync");
    put(&life, 99, 1).await.expect("there is room again");
}

/// The store is away. Small files go to their partition all the same, and say nothing about it.
/// Checks: SEMANTICS removals-after-close.
#[tokio::test(start_paused = true)]
async fn closes_wait_until_everything_is_committed_that_has_failed_a_removal() {
    let (life, faulty) = begin(DataSettings::default());
    faulty.set(away);
    put(&life, 1, LARGE).await.expect("close does not wait");
    let begun = Instant::now();
    assert_eq!(life.path.before_removal(None).await, Err(FsError::Io));
    assert!((30..33).contains(&begun.elapsed().as_secs()), "{:?}", begun.elapsed());
    life.path.told();
    put(&life, 2, 10).await.expect("inline");
    assert_eq!(put(&life, 3, LARGE).await, Err(FsError::Io), "its writer hears of it");
    let next = timeout(SECOND, life.path.before_removal(None));
    next.await.expect("it does not wait").expect("both were told");
    faulty.set(|plan| plan.outage = None);
    life.path.settle_closed().await.expect("all is committed");
    put(&life, 4, 10).await.expect("inline");
    faulty.set(away);
    timeout(SECOND, put(&life, 5, LARGE)).await.expect("closes do not wait again").expect("close");
}

/// Checks: SEMANTICS removals-after-close.
#[tokio::test(start_paused = true)]
async fn a_removal_waits_for_as_long_as_a_slow_store_takes_something() {
    let (life, faulty) = begin(DataSettings { uploads_max: 1, ..DataSettings::default() });
    faulty.set(|plan| plan.latency_min = Duration::from_secs(20));
    for ino in 1..=4 {
        put(&life, ino, LARGE).await.expect("close does not wait");
    }
    let begun = Instant::now();
    life.path.before_removal(None).await.expect("one after the other");
    assert!(begun.elapsed() >= Duration::from_secs(80), "{:?}", begun.elapsed());
    assert!((1..=4).all(|ino| life.metadata.content(Ino(ino), &life.bodies).len() == LARGE));
}
