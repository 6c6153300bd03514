//! [`SessionState`]: the state of one session, for its calls and its background tasks.

use crate::{
    acks::Acks, backoff::ATTEMPT, counters::RpcCounters, edges::Edges, lease::Lease, master::MasterClient,
    routes::Cache, sender::SenderIdentity, transport::Transport, uplink::Uplink, waits::Waits,
};
use fusefs_types::{
    Attr, Ino, Rng,
    attr::inode_flags::DELEGATED_ELSEWHERE,
    cluster::{MasterCall, MasterReply, SessionGrant, StoreCredentials, StoreRecord, VolumeMap, VolumeSpace},
    ids::{MountId, OpId, Origin, PartitionId},
    ops::ReadReply,
    problems::Problems,
    quota::Limited,
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::sync::{Notify, watch};

/// Most entries of [`SessionState::delegated_elsewhere`].
const DELEGATED_MAX: usize = 1024;

/// What the background tasks share with the calls.
pub(crate) struct SessionState {
    pub transport: Arc<dyn Transport>,
    pub rng: Arc<dyn Rng>,
    pub identity: Arc<SenderIdentity>,
    pub clock: Arc<crate::ClusterClock>,
    pub master: MasterClient,
    pub cache: Cache,
    pub lease: Lease,
    /// Which metanodes can be reached from here.
    pub edges: Arc<Edges>,
    /// Turns of mutations that carry file data.
    pub uplink: Uplink,
    /// Operations that wait for long.
    pub waits: Waits,
    /// What the mount waits for, and which servers it cannot reach. The masters receive it with each renewal of the
    /// lease. The renewing task looks here every second, and renews at once when a fault has begun or ended.
    pub problems: Problems,
    /// Generation of the map, for tasks that wait for a newer one.
    pub generations: watch::Sender<u64>,
    pub io_timeout: Option<Duration>,
    pub counters: Arc<RpcCounters>,
    /// As it was at first. Its secrets are older than [`SessionState::identity`] and [`SessionState::store_keys`].
    pub grant: SessionGrant,
    /// Keys of the volume's object store.
    pub store_keys: Mutex<StoreCredentials>,
    /// Record of the volume's object store.
    pub store: Mutex<StoreRecord>,
    /// Its tag as the masters said last. It is newer than the record until that is fetched.
    pub upload_tag: Mutex<String>,
    /// The metanode that is asked first to sign a request.
    pub signer: Mutex<Option<Arc<str>>>,
    /// Tells when the session's secret, or the store's keys or address have changed.
    pub secrets: watch::Sender<()>,
    /// The volume's space as last reported.
    pub space: Mutex<VolumeSpace>,
    /// What each partition said last when all were asked for their use.
    pub counted: Mutex<BTreeMap<(PartitionId, Limited), ReadReply>>,
    /// Directories that another session held when their attributes came.
    pub delegated_elsewhere: Mutex<BTreeSet<Ino>>,
    /// When the lease was last renewed ahead of time, on CLOCK_BOOTTIME.
    pub recounted_ns: AtomicU64,
    pub mount: MountId,
    pub internal: AtomicU64,
    pub journal: AtomicU64,
    pub acks: Mutex<Acks>,
    /// Number of the last call that opened or closed files.
    pub order: AtomicU64,
    /// Closes are to be reported at once.
    pub tell_now: Notify,
    /// One task at a time gets a newer map.
    pub refreshing: tokio::sync::Mutex<()>,
    pub map_wanted: Notify,
}

impl SessionState {
    /// A fresh id for a mutation of our own.
    pub fn next_internal_op(&self) -> OpId {
        let number = self.internal.fetch_add(1, Ordering::Relaxed);
        OpId { mount: self.mount, origin: Origin::Internal, number, step: 0 }
    }

    /// Takes the leader's hint out of a directory's attributes.
    pub fn note_directory(&self, dir: &mut Attr) {
        let mut all = self.delegated_elsewhere.lock();
        if dir.flags & DELEGATED_ELSEWHERE == 0 {
            all.remove(&dir.ino);
            return;
        }
        if all.len() >= DELEGATED_MAX {
            all.pop_first();
        }
        all.insert(dir.ino);
        dir.flags &= !DELEGATED_ELSEWHERE;
    }

    /// Length of a lease, as the masters grant it.
    pub fn lease_ms(&self) -> u64 {
        self.grant.lease_ms
    }

    /// Number of a call that opens or closes files.
    pub fn next_order(&self) -> u64 {
        self.order.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Takes a map, unless it is older than the present one.
    pub fn put_map(&self, map: VolumeMap) {
        let generation = map.generation;
        if self.cache.put(map) {
            self.master.know(self.cache.routes().addresses());
            self.generations.send_replace(generation);
        }
    }

    /// A server named this generation of the map.
    pub fn newer_map(&self, generation: u64) {
        if generation > self.cache.generation() {
            self.map_wanted.notify_one();
        }
    }

    /// Gets a newer map than `had`, unless another task just did. True when a master replied, or the map is newer.
    pub async fn refresh(&self, had: u64) -> bool {
        let _one = self.refreshing.lock().await;
        if self.cache.generation() > had {
            return true;
        }
        let volume = self.identity.who().volume;
        match self.master.call_within(MasterCall::GetMap(volume), ATTEMPT).await {
            Ok(MasterReply::Map(map)) => {
                self.put_map(map);
                return true;
            }
            Ok(_) => {}
            // Operations that wait for it are a fault of the mount, which has its line.
            Err(e) => tracing::debug!("partition map not refreshed: {}", e.message),
        }
        false
    }
}
