//! What is wrong with the store is written down while it lasts.

use crate::rig::{F, Rig, TestClock, body};
use bytes::Bytes;
use fusefs_data_path::{
    DataSettings, StoreError,
    object::{MemoryStore, ObjectStore, PutMode, Watched},
};
use fusefs_types::problems::Problems;
use std::{sync::Arc, time::Duration};
use tokio::{
    runtime::Handle,
    time::{Instant, sleep_until, timeout},
};

const SECOND: Duration = Duration::from_secs(1);

fn problems() -> Problems {
    Problems::new(Arc::new(TestClock::default()))
}

/// A committed file of four frames, none of them cached.
async fn rig() -> (Rig, Problems) {
    let problems = problems();
    let r = Rig::new(DataSettings { readahead_bytes: 0, problems: Some(problems.clone()), ..DataSettings::default() });
    r.write(0, body(200_000, 1)).await.expect("write");
    r.path.fsync(F).await.expect("fsync");
    r.forget();
    (r, problems)
}

fn subjects(problems: &Problems) -> Vec<String> {
    assert!(problems.list().iter().all(|f| f.key == "store"));
    problems.list().into_iter().map(|f| f.subject).collect()
}

async fn pass(time: Duration) {
    sleep_until(Instant::now() + time).await;
}

#[tokio::test(start_paused = true)]
async fn a_store_that_does_not_answer_is_a_fault() {
    let (r, problems) = rig().await;
    r.faulty.set(|p| p.latency_min = 20 * SECOND);
    let read = r.path.read(F, 0, 1000);
    tokio::pin!(read);
    assert!(timeout(4 * SECOND, &mut read).await.is_err());
    assert_eq!(subjects(&problems), [""; 0], "it may still come");
    assert!(timeout(3 * SECOND, &mut read).await.is_err());
    assert_eq!(subjects(&problems), ["no answer"]);
    assert!(problems.list()[0].text.contains("(requests: 1)"), "{problems:?}");
    read.await.expect("late");
    pass(2 * SECOND).await;
    assert_eq!(subjects(&problems), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_store_that_fails_is_a_fault_until_it_does_not() {
    let (r, problems) = rig().await;
    r.faulty.set(|p| p.outage = Some(StoreError::Unreachable("connection refused".into())));
    let read = r.path.read(F, 0, 1000);
    tokio::pin!(read);
    assert!(timeout(3 * SECOND, &mut read).await.is_err());
    assert_eq!(subjects(&problems), ["errors"]);
    assert!(problems.list()[0].text.contains("connection refused"), "{problems:?}");
    r.faulty.set(|p| p.outage = None);
    read.await.expect("repaired");
    pass(12 * SECOND).await;
    assert_eq!(subjects(&problems), [""; 0], "also when nobody asks any more");
}

#[tokio::test(start_paused = true)]
async fn a_store_that_gives_wrong_bytes_is_a_fault() {
    let (r, problems) = rig().await;
    r.faulty.set(|p| p.flipped = 1000);
    r.path.read(F, 0, 1000).await.expect_err("each answer is wrong");
    pass(2 * SECOND).await;
    assert!(problems.list().iter().any(|f| f.text.ends_with("other bytes than were stored")), "{problems:?}");
    pass(12 * SECOND).await;
    assert_eq!(Vec::from_iter(problems.list().into_iter().map(|f| f.key)), ["data-lost"]);
    pass(600 * SECOND).await;
    assert_eq!(subjects(&problems), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_slow_store_is_a_fault() {
    let (r, problems) = rig().await;
    r.faulty.set(|p| p.latency_min = 2 * SECOND);
    for offset in [0, 70_000, 140_000, 199_000] {
        r.path.read(F, offset, 100).await.expect("read");
    }
    assert_eq!(subjects(&problems), ["slow reads"]);
    assert!(problems.list()[0].text.contains("2.0 s"), "{problems:?}");
    pass(12 * SECOND).await;
    assert_eq!(subjects(&problems), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn faults_end_with_the_data_path() {
    let (r, problems) = rig().await;
    r.faulty.set(|p| p.outage = Some(StoreError::Denied("403".into())));
    r.write(0, body(100_000, 2)).await.expect("write");
    r.path.shutdown(5 * SECOND).await;
    pass(5 * SECOND).await;
    assert_eq!(subjects(&problems), ["errors"]);
    let Rig { path, .. } = r;
    drop(path);
    assert_eq!(subjects(&problems), [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn nothing_runs_while_nothing_is_asked() {
    let store = Watched::new(MemoryStore::new());
    let _reporting = store.report(&problems());
    let tasks = || Handle::current().metrics().num_alive_tasks();
    for _ in 0..3 {
        store.put("k", Bytes::new(), PutMode::Any).await.expect("put");
        assert_eq!(tasks(), 1);
    }
    pass(2 * SECOND).await;
    assert_eq!(tasks(), 0);
    store.get("k", None).await.expect("get");
    assert_eq!(tasks(), 1, "it is watched again");
}
