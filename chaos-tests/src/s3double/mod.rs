//! A small real S3 server for everyday tests and faults: HTTP on 127.0.0.1, SigV4 checked, one bucket, conditional puts
//! under one lock, keys with session policies. The same suites run against [`crate::versitygw`], to find what the
//! double gets wrong.

mod api;
mod http;
mod sts;
pub mod vendors;

use fusefs_data_path::object::{DirStore, MemoryStore, ObjectStore, StoreError};
use fusefs_types::{
    StoreId,
    cluster::{StoreCredentials, StoreKind, StoreRecord},
};
use std::{
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{net::TcpListener, task::JoinHandle};

/// Bucket of a double.
pub const BUCKET: &str = "fusefs-test";
/// Access key of a double.
pub const ACCESS_KEY: &str = "rootkey";
/// Secret key of a double.
pub const SECRET_KEY: &str = "rootsecret";

/// What may go wrong, switchable while it runs. Chances are per mille of requests.
#[derive(Clone, Debug, Default)]
pub struct Faults {
    /// Every response takes up to this long.
    pub latency_max: Duration,
    /// 503 SlowDown before any effect.
    pub slow_down: u32,
    /// The request has its effect, then the connection is closed without a response.
    pub lost_replies: u32,
    /// The body of a response to GET ends early.
    pub truncated: u32,
    /// DeleteObjects is refused with this code, as by servers that want a Content-MD5 or do not have this call.
    pub no_bulk_delete: Option<&'static str>,
    /// Objects with this in their key cannot be deleted (an object lock).
    pub locked: Option<&'static str>,
    /// The body of a response to GET goes on for ever.
    pub endless: bool,
    /// Everything is refused with 403 AccessDenied.
    pub denied: bool,
    /// Connections are closed before anything happens.
    pub down: bool,
    /// AssumeRole is refused.
    pub no_sts: bool,
    /// AssumeRole fails with this status.
    pub sts_status: Option<::http::StatusCode>,
    /// Keys that AssumeRole gives end after this time, whatever was asked for. Real ones last for 15 minutes and more.
    pub keys_last: Option<Duration>,
    /// Its clock is so far ahead, and it refuses requests that were signed more than half of that ago.
    pub clock_ahead: Option<Duration>,
    /// How it differs from AWS.
    pub dialect: Option<Dialect>,
}

/// What some stores do otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// A conditional put gets status 501, as from Backblaze B2 and Aliyun OSS.
    NoConditions,
    /// The response to a put names a version.
    Versioned,
    /// A listing begins with a truncated page without keys, as AWS and GCS may send it.
    EmptyPages,
    /// A listing is taken for the read of an object, as when the host name has the bucket and the path does not.
    NoListing,
    /// Requests that are signed for another region are redirected to this one.
    Region(&'static str),
    /// A put without Content-MD5 is refused, as under Object Lock by stores that know no other checksum.
    ObjectLock,
    /// The query parameter `x-id` is refused.
    NoOperationNames,
}

/// What happened so far.
#[derive(Debug, Default)]
pub struct S3Counters {
    /// Requests.
    pub requests: AtomicU64,
    /// PutObject calls that reached the store.
    pub puts: AtomicU64,
    /// GetObject calls that reached the store.
    pub gets: AtomicU64,
    /// Objects deleted.
    pub deletes: AtomicU64,
    /// ListObjectsV2 calls.
    pub lists: AtomicU64,
    /// 503s sent.
    pub slow_downs: AtomicU64,
    /// Replies lost.
    pub lost_replies: AtomicU64,
    /// Bodies cut.
    pub truncated: AtomicU64,
    /// Requests refused or dropped by `denied`, `down` and `no_bulk_delete`.
    pub refused: AtomicU64,
    /// Bytes received in puts.
    pub bytes_in: AtomicU64,
    /// Bytes sent by gets, before cuts.
    pub bytes_out: AtomicU64,
}

impl S3Counters {
    fn add(&self, counter: &AtomicU64, n: u64) {
        counter.fetch_add(n, Ordering::Relaxed);
    }
}

/// Shared by all connections.
pub(crate) struct S3State {
    store: Arc<dyn ObjectStore>,
    /// Serialises conditional puts with every other put.
    put_lock: tokio::sync::Mutex<()>,
    faults: Mutex<(Faults, u64)>,
    counters: S3Counters,
    given: sts::Given,
}

/// A running double; it ends when dropped.
pub struct S3Double {
    /// `http://127.0.0.1:port`
    pub endpoint: String,
    state: Arc<S3State>,
    server: JoinHandle<()>,
}

impl Drop for S3Double {
    fn drop(&mut self) {
        self.server.abort();
    }
}

impl S3Double {
    /// Objects in memory.
    pub async fn memory() -> std::io::Result<S3Double> {
        Self::start(MemoryStore::new(), "127.0.0.1:0").await
    }
    /// Objects in a directory: they survive a restart of the double.
    pub async fn dir(path: &Path) -> std::io::Result<S3Double> {
        let store = DirStore::open(path).map_err(|e: StoreError| std::io::Error::other(e.to_string()))?;
        Self::start(Arc::new(store), "127.0.0.1:0").await
    }
    /// Any store behind a real S3 front on `addr` (`127.0.0.1:0` = any port).
    pub async fn start(store: Arc<dyn ObjectStore>, addr: &str) -> std::io::Result<S3Double> {
        let state = Arc::new(S3State {
            store,
            put_lock: tokio::sync::Mutex::new(()),
            faults: Mutex::new((Faults::default(), 1)),
            counters: S3Counters::default(),
            given: sts::Given::default(),
        });
        let listener = TcpListener::bind(addr).await?;
        let endpoint = format!("http://{}", listener.local_addr()?);
        let server = tokio::spawn(http::serve(listener, state.clone()));
        Ok(S3Double { endpoint, state, server })
    }
    /// Changes the faults.
    pub fn faults(&self, change: impl FnOnce(&mut Faults)) {
        change(&mut self.state.faults.lock().unwrap_or_else(|e| e.into_inner()).0);
    }
    /// Counters that prove what happened.
    pub fn counters(&self) -> &S3Counters {
        &self.state.counters
    }
    /// The store behind the front, for looking at what is there.
    pub fn store(&self) -> Arc<dyn ObjectStore> {
        self.state.store.clone()
    }
    /// Store record of this server.
    pub fn record(&self) -> StoreRecord {
        record(&self.endpoint, BUCKET)
    }
    /// Credentials of this server.
    pub fn credentials(&self) -> StoreCredentials {
        credentials(ACCESS_KEY, SECRET_KEY)
    }
}

/// Path-style record of an S3 server, prefix `t`.
pub fn record(endpoint: &str, bucket: &str) -> StoreRecord {
    StoreRecord {
        id: StoreId(1),
        name: "s3".into(),
        kind: StoreKind::S3,
        endpoint: endpoint.into(),
        region: "us-east-1".into(),
        bucket: bucket.into(),
        prefix: "t".into(),
        path_style: true,
        credential: String::new(),
        probe: vec![],
    }
}

/// Static credentials.
pub fn credentials(access_key: &str, secret_key: &str) -> StoreCredentials {
    StoreCredentials { access_key: access_key.into(), secret_key: secret_key.into(), ..StoreCredentials::default() }
}

/// Faults of a single request.
pub(crate) struct Fate {
    pub wait: Duration,
    pub slow_down: bool,
    pub lost: bool,
    pub cut: Option<u64>,
    pub endless: bool,
    pub no_bulk_delete: Option<&'static str>,
    pub denied: bool,
    pub down: bool,
}

impl S3State {
    /// Whether an object lock keeps this key.
    fn locked(&self, key: &str) -> bool {
        let locked = self.faults.lock().unwrap_or_else(|e| e.into_inner()).0.locked;
        locked.is_some_and(|part| key.contains(part))
    }
    fn dialect(&self) -> Option<Dialect> {
        self.faults.lock().unwrap_or_else(|e| e.into_inner()).0.dialect
    }
    fn clock_ahead(&self) -> Option<Duration> {
        self.faults.lock().unwrap_or_else(|e| e.into_inner()).0.clock_ahead
    }
    fn no_sts(&self) -> bool {
        self.faults.lock().unwrap_or_else(|e| e.into_inner()).0.no_sts
    }
    fn sts_status(&self) -> Option<::http::StatusCode> {
        self.faults.lock().unwrap_or_else(|e| e.into_inner()).0.sts_status
    }
    fn keys_last(&self) -> Option<Duration> {
        self.faults.lock().unwrap_or_else(|e| e.into_inner()).0.keys_last
    }
    fn fate(&self) -> Fate {
        let mut f = self.faults.lock().unwrap_or_else(|e| e.into_inner());
        let plan = f.0.clone();
        let mut next = || {
            // Knuth's MMIX generator; the high bits are the good ones.
            f.1 = f.1.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            f.1 >> 33
        };
        let mut hit = |chance: u32| next() % 1000 < u64::from(chance);
        let (slow_down, lost, cut) = (hit(plan.slow_down), hit(plan.lost_replies), hit(plan.truncated));
        let wait = Duration::from_micros(next() % (plan.latency_max.as_micros() as u64).max(1));
        let cut = cut.then(&mut next);
        let Faults { endless, no_bulk_delete, denied, down, .. } = plan;
        Fate { wait, slow_down, lost, cut, endless, no_bulk_delete, denied, down }
    }
}
