//! The same suite over every store.

use crate::rig::TestClock;
use bytes::Bytes;
use fusefs_data_path::{
    object::{
        DirStore, FaultPlan, Faulty, MemoryStore, ObjectStore, PutMode, RetryPolicy, Retrying, StoreError, join_prefix,
        open, probe,
    },
    testing::store_suite,
};
use fusefs_types::{
    StoreId,
    cluster::{StoreCredentials, StoreKind, StoreRecord},
    problems::Problems,
};
use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

#[tokio::test]
async fn memory() {
    store_suite(MemoryStore::new(), 1, true).await;
}

#[tokio::test]
async fn directory() {
    let dir = tempfile::tempdir().expect("tempdir");
    store_suite(Arc::new(DirStore::open(dir.path()).expect("open")), 2, true).await;
    let left = std::fs::read_dir(dir.path().join(".fusefs-tmp")).expect("tmp").count();
    assert_eq!(left, 0, "no half-written bodies left");
}

#[tokio::test]
async fn a_reader_does_not_open_the_mount_point_of_an_absent_disk_to_writers() {
    let dir = tempfile::tempdir().expect("tempdir");
    let (root, disk) = (dir.path().join("store"), dir.path().join("disk"));
    let writer = DirStore::open(&root).expect("open");
    writer.put("first", Bytes::new(), PutMode::Any).await.expect("put");
    std::fs::rename(&root, &disk).and(std::fs::create_dir(&root)).expect("the disk goes");
    assert_eq!(DirStore::open(&root).expect("open").get("first", None).await, Err(StoreError::NotFound));
    writer.put("second", Bytes::new(), PutMode::Any).await.expect_err("the disk is away");
    std::fs::rename(&disk, &root).expect("its mount point is empty");
    writer.put("second", Bytes::new(), PutMode::Any).await.expect("put");
}

/// The writer may be in another container, where it has the same pid as a process here, or one that is not in use here.
#[test]
fn opening_a_directory_removes_half_written_bodies_of_dead_writers_only() {
    let dir = tempfile::tempdir().expect("tempdir");
    let tmp = dir.path().join(".fusefs-tmp");
    std::fs::create_dir(&tmp).expect("make");
    let make = |name: &str| std::fs::File::create(tmp.join(name)).expect("create");
    let writing = make("self.00000000000000aa.0");
    writing.lock().expect("lock");
    drop(make("self.00000000000000ab.0"));
    DirStore::open(dir.path()).expect("open");
    let entries = std::fs::read_dir(&tmp).expect("list").map(|e| e.expect("entry").file_name());
    let left: BTreeSet<_> = entries.map(|name| name.into_string().expect("name")).collect();
    assert_eq!(left, BTreeSet::from(["self.00000000000000aa.0".to_owned()]));
}

/// Where locks end at the machine, another one takes a body that is being written for a left one.
#[tokio::test]
async fn a_put_whose_half_written_body_was_removed_may_be_tried_again() {
    let dir = tempfile::tempdir().expect("tempdir");
    let store = DirStore::open(dir.path()).expect("open");
    let (tmp, over) = (dir.path().join(".fusefs-tmp"), Arc::new(AtomicBool::new(false)));
    store.put("first", Bytes::new(), PutMode::Any).await.expect("put");
    let told = Arc::clone(&over);
    let remover = std::thread::spawn(move || {
        while !told.load(Relaxed) {
            std::fs::read_dir(&tmp).expect("list").flatten().for_each(|e| drop(std::fs::remove_file(e.path())));
        }
    });
    let (body, mut failed) = (Bytes::from(vec![7; 4 << 20]), None);
    for _ in 0..1000 {
        failed = store.put("key", body.clone(), PutMode::Any).await.err();
        if failed.is_some() {
            break; // mostly the first one
        }
    }
    over.store(true, Relaxed);
    remover.join().expect("remover");
    assert!(failed.as_ref().is_some_and(StoreError::is_transient), "{failed:?}");
}

/// An S3 server of another maker: FUSEFS_TEST_S3_ENDPOINT, _BUCKET, AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY.
/// `chaos-tests` runs the same suite against the S3 double and versitygw.
#[cfg(feature = "s3")]
#[tokio::test]
async fn s3_from_environment() {
    let var = |name: &str| std::env::var(name).unwrap_or_default();
    assert!(!var("FUSEFS_TEST_S3_ENDPOINT").is_empty(), "no S3 server is named; scripts/test starts one");
    let mut r = record(StoreKind::S3, &var("FUSEFS_TEST_S3_ENDPOINT"));
    r.bucket = var("FUSEFS_TEST_S3_BUCKET");
    r.path_style = true;
    let c = StoreCredentials {
        access_key: var("AWS_ACCESS_KEY_ID"),
        secret_key: var("AWS_SECRET_ACCESS_KEY"),
        ..StoreCredentials::default()
    };
    store_suite(open(&r, &c).expect("open"), u64::from(std::process::id()), true).await;
}

pub fn record(kind: StoreKind, endpoint: &str) -> StoreRecord {
    StoreRecord {
        id: StoreId(7),
        name: "s".into(),
        kind,
        endpoint: endpoint.into(),
        region: String::new(),
        bucket: String::new(),
        prefix: "some/where".into(),
        path_style: false,
        credential: String::new(),
        probe: vec![],
    }
}

#[tokio::test]
async fn an_opened_store_keeps_below_its_prefix_and_is_shared_by_name() {
    let r = record(StoreKind::Memory, "prefix-test");
    let (a, b) = (open(&r, &StoreCredentials::default()), open(&r, &StoreCredentials::default()));
    let (a, b) = (a.expect("open"), b.expect("open"));
    store_suite(a.clone(), 3, true).await;
    a.put("x/y", Bytes::from_static(b"1"), PutMode::Any).await.expect("put");
    assert_eq!(b.get("x/y", None).await, Ok(Bytes::from_static(b"1")));
    assert_eq!(MemoryStore::named("prefix-test").keys(), ["some/where/7/x/y"]);
    assert!(a.report(&Problems::new(Arc::new(TestClock::default()))).is_some(), "its faults are seen");
    assert_eq!(join_prefix("", "a"), "a");
    assert_eq!(join_prefix("/a/", "/b"), "a/b");
}

/// With quick failures, lost replies and delays the retry loop still makes a correct store, and the faults did fire.
#[tokio::test(start_paused = true)]
async fn retries_hide_transient_faults() {
    let plan = FaultPlan {
        seed: 11,
        latency_max: Duration::from_millis(20),
        busy: 200,
        lost_replies: 200,
        ..FaultPlan::default()
    };
    let faulty = Faulty::new(MemoryStore::new(), plan);
    let policy = RetryPolicy { patience: Duration::from_secs(600), ..RetryPolicy::default() };
    let store: Arc<dyn ObjectStore> = Arc::new(Retrying::new(faulty.clone(), policy));
    store_suite(store, 4, true).await;
    for n in [&faulty.counters.busy, &faulty.counters.lost_replies, &faulty.counters.delayed] {
        assert!(n.load(Relaxed) > 20, "the faults fired");
    }
}

/// The loop ends, and the token bucket limits how much it adds to the load of a dead store.
#[tokio::test(start_paused = true)]
async fn retries_are_bounded() {
    let faulty = Faulty::new(MemoryStore::new(), FaultPlan::default());
    faulty.set(|p| p.outage = Some(StoreError::Busy("down".into())));
    let store = Retrying::new(faulty.clone(), RetryPolicy::default());
    let begin = tokio::time::Instant::now();
    let calls = (0..500).map(|i| {
        let (store, key) = (&store, format!("k{i}"));
        async move { store.put(&key, Bytes::new(), PutMode::Any).await }
    });
    let results = futures::future::join_all(calls).await;
    assert!(results.iter().all(|r| r == &Err(StoreError::Busy("down".into()))));
    assert!(begin.elapsed() <= Duration::from_secs(8), "patience: {:?}", begin.elapsed());
    let puts = faulty.counters.puts.load(Relaxed);
    assert!(puts <= 500 + 64 + 16 * 8, "{puts} calls: the bucket holds retries back");
    // A permanent refusal is not retried at all.
    faulty.set(|p| p.outage = Some(StoreError::Denied("no".into())));
    assert_eq!(store.get("k", None).await, Err(StoreError::Denied("no".into())));
    assert_eq!(faulty.counters.gets.load(Relaxed), 1);
}

/// Requests that a dead store gets besides first attempts, from 100 callers at once.
async fn retries_of_a_storm(faulty: &Faulty, store: &Retrying) -> u64 {
    let before = store.retries();
    faulty.set(|p| p.outage = Some(StoreError::Busy("down".into())));
    let results = futures::future::join_all((0..100).map(|_| store.get("k", None))).await;
    assert!(results.iter().all(Result::is_err));
    faulty.set(|p| p.outage = None);
    store.retries() - before
}

/// One retry a second is free here, all others have to be earned.
#[tokio::test(start_paused = true)]
async fn successful_requests_pay_for_retries() {
    let faulty = Faulty::new(MemoryStore::new(), FaultPlan::default());
    let policy = RetryPolicy { burst: 20, per_second: 1, ..RetryPolicy::default() };
    let store = Retrying::new(faulty.clone(), policy);
    store.put("k", Bytes::new(), PutMode::Any).await.expect("put");
    let (saved, spent) = (retries_of_a_storm(&faulty, &store).await, retries_of_a_storm(&faulty, &store).await);
    assert!((20..=29).contains(&saved) && spent <= 15, "{saved}, then {spent}");
    for _ in 0..200 {
        store.get("k", None).await.expect("get");
    }
    let earned = retries_of_a_storm(&faulty, &store).await;
    assert!((20..=29).contains(&earned), "{earned}");
}

#[test]
fn waits_between_retries_are_spread_over_the_whole_step() {
    let (policy, full) = (RetryPolicy::default(), Duration::from_millis(400));
    let waits: Vec<Duration> = (0..1000).map(|salt| policy.backoff(3, salt)).collect();
    for quarter in 0..4 {
        let n = waits.iter().filter(|w| (full / 4 * quarter..=full / 4 * (quarter + 1)).contains(*w)).count();
        assert!((150..350).contains(&n), "{n} of 1000 in quarter {quarter}");
    }
    assert!(waits.iter().all(|w| *w >= Duration::from_millis(6) && *w <= full), "and never none at all");
}

/// Closes each connection on which it refuses something, as MinIO does: the next request there fails.
struct ClosesRefused {
    inner: Arc<MemoryStore>,
    /// Connections that no request has tried since.
    closed: AtomicU32,
    refused: AtomicU32,
}

impl ClosesRefused {
    fn connection(&self) -> Result<(), StoreError> {
        match self.closed.fetch_update(Relaxed, Relaxed, |n| n.checked_sub(1)) {
            Ok(_) => Err(StoreError::Unreachable("connection closed before message completed".into())),
            Err(_) => Ok(()),
        }
    }
}

#[async_trait::async_trait]
impl ObjectStore for ClosesRefused {
    async fn put(&self, key: &str, body: Bytes, mode: PutMode) -> Result<(), StoreError> {
        // Those that race have a connection each.
        if mode == PutMode::Any {
            self.connection()?;
        }
        let put = self.inner.put(key, body, mode).await;
        if put == Err(StoreError::Exists) {
            self.closed.fetch_add(1, Relaxed);
            self.refused.fetch_add(1, Relaxed);
        }
        put
    }
    async fn get(&self, key: &str, range: Option<std::ops::Range<u64>>) -> Result<Bytes, StoreError> {
        self.connection()?;
        self.inner.get(key, range).await
    }
    async fn delete_each(&self, keys: &[String]) -> Result<Vec<(String, StoreError)>, StoreError> {
        self.connection()?;
        self.inner.delete_each(keys).await
    }
    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<(String, u64)>, StoreError> {
        self.connection()?;
        self.inner.list(prefix, after, limit).await
    }
}

#[tokio::test]
async fn a_store_may_close_the_connections_on_which_it_refuses() {
    let store =
        Arc::new(ClosesRefused { inner: MemoryStore::new(), closed: AtomicU32::new(0), refused: AtomicU32::new(0) });
    let checks = probe(store.clone(), 1).await;
    assert!(checks.iter().all(|c| c.ok), "{checks:?}");
    assert!(store.refused.load(Relaxed) > 1 && store.closed.load(Relaxed) == 0);
}

#[tokio::test(start_paused = true)]
async fn a_probe_names_what_is_wrong() {
    let faulty = Faulty::new(MemoryStore::new(), FaultPlan::default());
    faulty.set(|p| p.outage = Some(StoreError::Denied("the secret key is wrong".into())));
    let checks = probe(faulty.clone(), 1).await;
    assert_eq!(checks.len(), 1, "nothing is tried after a failed write: {checks:?}");
    assert!(!checks[0].ok && checks[0].required && checks[0].detail.contains("secret key"), "{checks:?}");
    faulty.set(|p| {
        p.outage = None;
        p.flipped = 1000;
    });
    let checks = probe(faulty.clone(), 2).await;
    let failed: Vec<&str> = checks.iter().filter(|c| !c.ok).map(|c| c.name.as_str()).collect();
    assert_eq!(failed, ["read", "range"], "{checks:?}");
    faulty.set(|p| {
        p.flipped = 0;
        p.latency_max = Duration::from_secs(3600);
    });
    let begin = tokio::time::Instant::now();
    let checks = probe(faulty, 3).await;
    assert!(begin.elapsed() <= Duration::from_secs(11) && checks.iter().any(|c| !c.ok), "{checks:?}");
}

#[cfg(feature = "s3")]
#[tokio::test]
async fn an_unreachable_s3_server_is_named_quickly() {
    // A port that was just free: no server listens there.
    let port = std::net::TcpListener::bind("127.0.0.1:0").and_then(|l| l.local_addr()).expect("port").port();
    let mut r = record(StoreKind::S3, &format!("http://127.0.0.1:{port}"));
    (r.bucket, r.path_style) = ("b".into(), true);
    let c = StoreCredentials { access_key: "k".into(), secret_key: "s".into(), ..StoreCredentials::default() };
    use fusefs_data_path::object::probe_record;
    let checks = probe_record(&r, &c, 1).await;
    assert!(checks[0].detail.contains("cannot be reached"), "{checks:?}");
    r.endpoint = "127.0.0.1:1".into();
    assert!(probe_record(&r, &c, 1).await[0].detail.contains("http://"), "an endpoint without a scheme is explained");
}

#[cfg(not(feature = "s3"))]
#[test]
fn without_the_feature_the_error_names_it() {
    let e = open(&record(StoreKind::S3, ""), &StoreCredentials::default()).err().expect("refused");
    assert!(e.to_string().contains("--features s3"), "{e}");
}
