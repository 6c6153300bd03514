//! Late reads are sent a second time.

use bytes::Bytes;
use fusefs_data_path::{
    StoreError,
    object::{FaultPlan, Faulty, Hedged, MemoryStore, ObjectStore, PutMode},
};
use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};
use tokio::time::{Instant, sleep_until};

/// A store that has served 200 reads in 10 ms each.
async fn learned() -> (Arc<Faulty>, Hedged) {
    let plan = FaultPlan { latency_min: Duration::from_millis(10), ..FaultPlan::default() };
    let faulty = Faulty::new(MemoryStore::new(), plan);
    let store = Hedged::new(faulty.clone());
    store.put("k", Bytes::from_static(b"body"), PutMode::Any).await.expect("put");
    for _ in 0..200 {
        store.get("k", Some(0..4)).await.expect("get");
    }
    assert_eq!(store.repeated(), 0, "none was late");
    (faulty, store)
}

#[tokio::test(start_paused = true)]
async fn a_stuck_read_is_answered_by_a_second_one() {
    let (faulty, store) = learned().await;
    faulty.set(|p| p.stuck = 1);
    let begin = Instant::now();
    assert_eq!(store.get("k", Some(0..4)).await, Ok(Bytes::from_static(b"body")));
    assert!(begin.elapsed() < Duration::from_millis(200), "{:?}", begin.elapsed());
    assert_eq!((store.repeated(), store.won()), (1, 1));
    faulty.set(|p| p.stuck = 2);
    assert_eq!(store.get("k", Some(0..4)).await, Ok(Bytes::from_static(b"body")), "by a third one");
    assert_eq!((store.repeated(), store.won()), (3, 2));
}

#[tokio::test(start_paused = true)]
async fn a_slow_store_gets_few_reads_twice() {
    let (faulty, store) = learned().await;
    faulty.set(|p| p.latency_min = Duration::from_secs(2));
    let reads = futures::future::join_all((0..100).map(|_| store.get("k", Some(0..4)))).await;
    assert!(reads.iter().all(Result::is_ok));
    let repeated = store.repeated();
    assert!(repeated > 0 && repeated * 20 <= 300, "{repeated} of 300");
    assert_eq!(faulty.counters.gets.load(Relaxed), 300 + repeated);
}

#[tokio::test(start_paused = true)]
async fn what_is_never_sent_twice() {
    let (faulty, store) = learned().await;
    faulty.set(|p| p.outage = Some(StoreError::Busy("503".into())));
    assert_eq!(store.get("k", Some(0..4)).await, Err(StoreError::Busy("503".into())));
    faulty.set(|p| (p.outage, p.latency_min) = (None, Duration::from_secs(1)));
    store.get("k", Some(0..4)).await.expect("late");
    assert_eq!(store.repeated(), 0);
    sleep_until(Instant::now() + Duration::from_secs(10)).await;
    store.put("k", Bytes::from_static(b"new"), PutMode::Any).await.expect("put");
    store.delete(&["other".into()]).await.expect("delete");
    store.get("k", None).await.expect("a whole object");
    assert_eq!((store.repeated(), faulty.counters.puts.load(Relaxed)), (0, 2));
    store.get("k", Some(0..3)).await.expect("late");
    assert!(store.repeated() > 0, "it is not busy any more");
}
