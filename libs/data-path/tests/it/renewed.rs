//! Keys of a store that expire or are replaced while the store is used.

use async_trait::async_trait;
use bytes::Bytes;
use fusefs_data_path::{
    StoreError,
    object::{Kept, KeySource, MemoryStore, NoKeys, ObjectStore, PutMode, Renewed, StoreKeys},
};
use fusefs_types::cluster::StoreCredentials;
use parking_lot::Mutex;
use std::{collections::BTreeMap, ops::Range, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep_until, timeout};

/// An object store and the masters of a cluster.
#[derive(Default)]
struct World {
    /// The access keys that the store takes, and until when.
    taken: Mutex<BTreeMap<String, Option<Instant>>>,
    /// The key that the masters give out.
    given: Mutex<String>,
    /// They have a cloud role: each time they give out another one, which lasts so long.
    life: Option<Duration>,
    /// They cannot be queried.
    away: Mutex<bool>,
    /// How often they were queried.
    asked: Mutex<u32>,
    /// Requests that the store has refused.
    refused: Mutex<u32>,
}

impl World {
    /// The store takes this key and no other; the masters have it.
    fn change(&self, key: &str) {
        *self.taken.lock() = BTreeMap::from([(key.into(), None)]);
        *self.given.lock() = key.into();
    }
    fn keys(&self) -> StoreKeys {
        if let Some(life) = self.life {
            let key = format!("role {}", *self.asked.lock());
            self.taken.lock().insert(key.clone(), Some(Instant::now() + life));
            *self.given.lock() = key;
        }
        let access_key = self.given.lock().clone();
        StoreKeys { credentials: StoreCredentials { access_key, ..StoreCredentials::default() }, last: self.life }
    }
}

/// The masters.
struct Masters(Arc<World>);

#[async_trait]
impl KeySource for Masters {
    async fn keys(&self) -> Result<StoreKeys, NoKeys> {
        *self.0.asked.lock() += 1;
        sleep_until(Instant::now() + Duration::from_millis(5)).await;
        if *self.0.away.lock() {
            return Err(NoKeys { unknown: true, text: "no master answers".into() });
        }
        Ok(self.0.keys())
    }
}

/// The store as one key opens it.
struct Bucket(Arc<World>, Arc<MemoryStore>, String);

impl Bucket {
    async fn admit(&self) -> Result<(), StoreError> {
        sleep_until(Instant::now() + Duration::from_millis(10)).await;
        let taken = self.0.taken.lock().get(&self.2).copied();
        if taken.is_some_and(|end| end.is_none_or(|end| Instant::now() < end)) {
            return Ok(());
        }
        *self.0.refused.lock() += 1;
        Err(StoreError::Denied(self.2.clone()))
    }
}

#[async_trait]
impl ObjectStore for Bucket {
    async fn put(&self, key: &str, body: Bytes, mode: PutMode) -> Result<(), StoreError> {
        self.admit().await?;
        self.1.put(key, body, mode).await
    }
    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        self.admit().await?;
        self.1.get(key, range).await
    }
    async fn delete_each(&self, keys: &[String]) -> Result<Vec<Kept>, StoreError> {
        self.admit().await?;
        self.1.delete_each(keys).await
    }
    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<(String, u64)>, StoreError> {
        self.admit().await?;
        self.1.list(prefix, after, limit).await
    }
}

fn open(world: &Arc<World>) -> Renewed {
    let (w, objects) = (world.clone(), MemoryStore::new());
    let open = move |c: &StoreCredentials| -> Result<Arc<dyn ObjectStore>, StoreError> {
        Ok(Arc::new(Bucket(w.clone(), objects.clone(), c.access_key.clone())))
    };
    Renewed::new(open, world.keys(), 7, Arc::new(Masters(world.clone()))).unwrap()
}

/// Checks: SEMANTICS rotation.
#[tokio::test(start_paused = true)]
async fn requests_that_are_refused_go_on_with_new_keys() {
    let world = Arc::<World>::default();
    world.change("first");
    let store = open(&world);
    let one = |i: usize| {
        let (store, key) = (&store, format!("k{i}"));
        async move {
            store.put(&key, Bytes::from_static(b"body"), PutMode::IfAbsent).await?;
            store.get(&key, Some(0..2)).await?;
            store.delete(&[key]).await
        }
    };
    for (changes, key) in ["first", "second", "third", "fourth"].into_iter().enumerate() {
        world.change(key);
        let done = futures::future::join_all((0..50).map(one)).await;
        assert!(done.iter().all(Result::is_ok), "{key}: {done:?}");
        assert_eq!(*world.asked.lock() as usize, changes, "one of the requests asks for all");
    }
}

/// Checks: SEMANTICS rotation.
#[tokio::test(start_paused = true)]
async fn keys_that_expire_are_replaced_before_their_end() {
    let life = Duration::from_secs(20);
    let world = Arc::new(World { life: Some(life), ..World::default() });
    let store = open(&world);
    store.put("k", Bytes::from_static(b"body"), PutMode::Any).await.unwrap();
    let begin = Instant::now();
    while begin.elapsed() < 10 * life {
        store.get("k", None).await.unwrap();
        sleep_until(Instant::now() + Duration::from_millis(100)).await;
    }
    let asked = *world.asked.lock();
    assert!((15..=21).contains(&asked), "{asked} times in 10 lives");
    assert_eq!(*world.refused.lock(), 0);
    sleep_until(Instant::now() + 2 * life).await;
    store.get("k", None).await.expect("after an idle time, too");
}

#[tokio::test(start_paused = true)]
async fn a_store_that_refuses_for_good_costs_the_masters_a_query_a_second() {
    let world = Arc::<World>::default();
    world.change("first");
    let store = open(&world);
    world.taken.lock().clear();
    let begin = Instant::now();
    while begin.elapsed() < Duration::from_secs(10) {
        let reads = futures::future::join_all((0..20).map(|_| store.get("k", None))).await;
        assert!(reads.iter().all(|r| matches!(r, Err(StoreError::Denied(_)))), "{reads:?}");
    }
    let asked = *world.asked.lock();
    assert!((2..=11).contains(&asked), "{asked} times in 10 s");
}

/// An election of masters, or a machine that wakes up with keys that have expired: applications wait, and get no error.
/// Checks: SEMANTICS rotation.
#[tokio::test(start_paused = true)]
async fn a_refusal_is_not_final_while_no_master_says_whether_there_are_newer_keys() {
    let world = Arc::<World>::default();
    world.change("first");
    let store = open(&world);
    world.change("second");
    *world.away.lock() = true;
    let reads = futures::future::join_all((0..20).map(|_| store.get("k", None))).await;
    assert!(reads.iter().all(|r| r.as_ref().is_err_and(StoreError::is_transient)), "{reads:?}");
    *world.away.lock() = false;
    store.put("k", Bytes::from_static(b"body"), PutMode::Any).await.expect("the masters are back");
}

#[tokio::test(start_paused = true)]
async fn a_request_that_is_given_up_while_it_asks_leaves_the_query_to_the_next_one() {
    let world = Arc::<World>::default();
    world.change("first");
    let store = open(&world);
    world.change("second");
    let put = |key: &'static str| store.put(key, Bytes::from_static(b"body"), PutMode::Any);
    // The store refuses both after 10 ms; the masters' reply would come after 15 ms.
    let (given_up, done) = tokio::join!(timeout(Duration::from_millis(12), put("a")), put("b"));
    assert!(given_up.is_err());
    done.expect("the masters have newer keys");
}

/// Checks: SEMANTICS rotation.
#[tokio::test(start_paused = true)]
async fn an_idle_store_has_valid_keys_when_the_masters_go_away() {
    let life = Duration::from_secs(3600);
    let world = Arc::new(World { life: Some(life), ..World::default() });
    let store = open(&world);
    sleep_until(Instant::now() + 10 * life).await;
    *world.away.lock() = true;
    store.put("k", Bytes::from_static(b"body"), PutMode::Any).await.unwrap();
    let asked = *world.asked.lock();
    assert!((15..=21).contains(&asked), "{asked} times in 10 lives");
    drop(store);
    sleep_until(Instant::now() + 2 * life).await;
    assert_eq!(*world.asked.lock(), asked, "a closed store asks for keys");
}
