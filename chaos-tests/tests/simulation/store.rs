//! The object store, and the link of each process to it. It takes its time, is busy now and then, and loses responses.

use crate::sim::{env::pause_ms, lock, net::Net, nodes::Who};
use async_trait::async_trait;
use bytes::Bytes;
use fusefs_data_path::{
    ObjectStore, PutMode, StoreError,
    object::{FaultPlan, Faulty, Kept, MemoryStore, RetryPolicy, Retrying},
};
use fusefs_metanode::Injected;
use std::{
    collections::BTreeSet,
    ops::Range,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio_util::sync::CancellationToken;

/// How long the body of a dead object stays, and how old bytes are before they are packed.
pub const GRACE: Duration = Duration::from_secs(2);
/// A request on a broken link fails after this time.
const CONNECT_MS: u64 = 3_000;
/// Longest time of a request.
const LATENCY: Duration = Duration::from_millis(300);
/// Requests that are refused, and as many whose responses are lost, per mille.
const FAILURES: u32 = 30;

/// The same bugs, and limits with which leaders pack and compact a few small files.
pub fn packing_early(injected: Injected) -> Injected {
    Injected { pack_above: Some(1 << 10), waste_min: Some(64 << 10), ..injected }
}

/// The store.
pub struct SimStore {
    /// The network that it is in.
    pub net: Arc<Net>,
    /// What it has now.
    pub bodies: Arc<MemoryStore>,
    faulty: Arc<Faulty>,
    /// Keys that were deleted.
    deleted: Mutex<BTreeSet<String>>,
    /// Those of them that were put afterwards: a pack may arrive when the next leader has given it up.
    late: Mutex<BTreeSet<String>>,
}

impl SimStore {
    /// An empty store whose chances follow `seed`.
    pub fn new(seed: u64, net: &Arc<Net>) -> Arc<SimStore> {
        let bodies = MemoryStore::new();
        let plan =
            FaultPlan { seed, latency_max: LATENCY, busy: FAILURES, lost_replies: FAILURES, ..FaultPlan::default() };
        let faulty = Faulty::new(bodies.clone(), plan);
        Arc::new(SimStore { net: net.clone(), bodies, faulty, deleted: Mutex::default(), late: Mutex::default() })
    }

    /// The store as a process has it; requests of a dead one go nowhere.
    pub fn endpoint(self: &Arc<Self>, me: Who, life: CancellationToken) -> Arc<dyn ObjectStore> {
        Arc::new(Retrying::new(Arc::new(StoreWire { store: self.clone(), me, life }), RetryPolicy::default()))
    }

    /// Keys that it has, but for packs that came after their deletion.
    pub fn keys(&self) -> Vec<String> {
        let late = lock(&self.late);
        self.bodies.keys().into_iter().filter(|key| !late.contains(key)).collect()
    }
}

struct StoreWire {
    store: Arc<SimStore>,
    me: Who,
    life: CancellationToken,
}

impl StoreWire {
    async fn connect(&self) -> Result<(), StoreError> {
        if self.life.is_cancelled() {
            return std::future::pending().await;
        }
        if self.store.net.parted(self.me, Who::Store) {
            let is_node = matches!(self.me, Who::Node(_));
            self.store.net.counts.add(if is_node {
                "metanodes that miss the store"
            } else {
                "clients that miss the store"
            });
            pause_ms(CONNECT_MS).await;
            return Err(StoreError::Unreachable("the wire is cut".into()));
        }
        Ok(())
    }
}

#[async_trait]
impl ObjectStore for StoreWire {
    async fn put(&self, key: &str, body: Bytes, mode: PutMode) -> Result<(), StoreError> {
        self.connect().await?;
        let (store, is_pack) = (&self.store, matches!(self.me, Who::Node(_)));
        if store.bodies.get(key, None).await.is_ok_and(|there| there != body) {
            store.net.violation(format!("two objects have the name {key}"));
        }
        store.net.counts.add(if is_pack { "packs uploaded" } else { "objects of clients uploaded" });
        let put = store.faulty.put(key, body, mode).await;
        if is_pack && lock(&store.deleted).contains(key) {
            store.net.counts.add("packs that came after their deletion");
            lock(&store.late).insert(key.to_owned());
        }
        put
    }

    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        self.connect().await?;
        if matches!(self.me, Who::Node(_)) {
            self.store.net.counts.add("mostly dead objects read");
        }
        self.store.faulty.get(key, range).await
    }

    async fn delete_each(&self, keys: &[String]) -> Result<Vec<Kept>, StoreError> {
        self.connect().await?;
        self.store.net.counts.more("objects deleted", keys.len() as u64);
        lock(&self.store.deleted).extend(keys.iter().cloned());
        self.store.faulty.delete_each(keys).await
    }

    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<(String, u64)>, StoreError> {
        self.connect().await?;
        self.store.faulty.list(prefix, after, limit).await
    }
}
