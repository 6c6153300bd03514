//! The data path's store suite over the double and over versitygw; faults over real HTTP.

use bytes::Bytes;
use fusefs_chaos_tests::{
    s3double::{self, Faults, S3Double},
    versitygw,
};
use fusefs_data_path::{
    PutMode,
    object::{
        ObjectStore, RetryPolicy, Retrying, StoreError, Timeouts, check_part_keys, open, open_root, part_keys,
        probe_record,
    },
    testing::store_suite,
};
use fusefs_types::{
    VolumeId,
    cluster::{StoreCredentials, StoreRecord, StoreSts},
};
use std::{sync::atomic::Ordering, time::Duration};

async fn suite(record: &StoreRecord, credentials: &StoreCredentials, nonce: u64) {
    store_suite(open(record, credentials).expect("open"), nonce, true).await;
    let checks = probe_record(record, credentials, nonce).await;
    assert!(checks.len() >= 5 && checks.iter().all(|c| c.ok), "{checks:?}");
}

/// Unreachable, wrong bucket, wrong key and wrong secret are told apart, quickly.
async fn refusals(good: &StoreRecord, credentials: &StoreCredentials) {
    let cases = [
        (
            StoreRecord { bucket: "nobucket".into(), ..good.clone() },
            credentials.clone(),
            "bucket \"nobucket\" does not exist",
        ),
        (good.clone(), s3double::credentials("wrong", &credentials.secret_key), "access key \"wrong\""),
        (good.clone(), s3double::credentials(&credentials.access_key, "wrong"), "secret key"),
        (
            StoreRecord { endpoint: "http://127.0.0.1:1".into(), ..good.clone() },
            credentials.clone(),
            "cannot be reached",
        ),
    ];
    for (record, credentials, words) in cases {
        let begin = tokio::time::Instant::now();
        let checks = probe_record(&record, &credentials, 1).await;
        assert!(checks.len() == 1 && checks[0].detail.contains(words), "wanted {words:?}: {checks:?}");
        assert!(begin.elapsed() < Duration::from_secs(10));
    }
}

#[tokio::test]
async fn the_double_in_memory_passes_the_suite() {
    let s3 = S3Double::memory().await.expect("start");
    suite(&s3.record(), &s3.credentials(), 1).await;
    refusals(&s3.record(), &s3.credentials()).await;
    assert_eq!(s3.store().list("", None, 10).await, Ok(vec![]), "nothing is left");
}

#[tokio::test]
async fn the_double_in_a_directory_passes_the_suite_and_restarts() {
    let dir = tempfile::tempdir().expect("tempdir");
    let s3 = S3Double::dir(dir.path()).await.expect("start");
    suite(&s3.record(), &s3.credentials(), 2).await;
    let store = open(&s3.record(), &s3.credentials()).expect("open");
    store.put("a/b", Bytes::from_static(b"kept"), PutMode::Any).await.expect("put");
    drop(s3);
    let s3 = S3Double::dir(dir.path()).await.expect("restart");
    let store = open(&s3.record(), &s3.credentials()).expect("open");
    assert_eq!(store.get("a/b", None).await, Ok(Bytes::from_static(b"kept")));
}

#[tokio::test]
async fn versitygw_passes_the_suite() {
    let dir = tempfile::tempdir().expect("tempdir");
    let server = versitygw::start(dir.path()).expect("start");
    suite(&server.record(), &server.credentials(), 3).await;
    refusals(&server.record(), &server.credentials()).await;
}

/// With SlowDown, lost responses, truncated bodies and network delays, our retry loop still makes a correct store.
#[tokio::test]
async fn faults_on_the_wire_are_hidden_by_retries() {
    let s3 = S3Double::memory().await.expect("start");
    s3.faults(|f| {
        (f.slow_down, f.lost_replies, f.truncated) = (100, 100, 200);
        f.latency_max = Duration::from_millis(3);
    });
    let root = open_root(&s3.record(), &s3.credentials(), Timeouts::default()).expect("open");
    let policy = RetryPolicy {
        backoff_min: Duration::from_millis(1),
        backoff_max: Duration::from_millis(10),
        patience: Duration::from_secs(60),
        burst: 10_000,
        per_second: 10_000,
    };
    let store = Retrying::new(root, policy);
    for i in 0..150u32 {
        let (key, body) = (format!("k/{i}"), Bytes::from(vec![i as u8; 20_000]));
        store.put(&key, body.clone(), PutMode::IfAbsent).await.expect("put: our own earlier try is recognised");
        assert!(store.get(&key, None).await.expect("get") == body);
        assert!(store.get(&key, Some(5_000..6_000)).await.expect("range") == body.slice(5_000..6_000));
    }
    let c = s3.counters();
    for n in [&c.slow_downs, &c.lost_replies, &c.truncated] {
        assert!(n.load(Ordering::Relaxed) >= 20, "{c:?}");
    }
    s3.faults(|f| *f = Faults { denied: true, ..Faults::default() });
    assert!(matches!(store.get("k/1", None).await, Err(StoreError::Denied(_))));
    s3.faults(|f| *f = Faults { down: true, ..Faults::default() });
    let root = open_root(&s3.record(), &s3.credentials(), Timeouts::default()).expect("open");
    assert!(root.get("k/1", None).await.is_err_and(|e| e.is_transient()));
}

/// Stores that want a Content-MD5 or have no DeleteObjects: the client sends one request per object, and from the
/// second call on it does not try DeleteObjects again.
/// Checks: SEMANTICS garbage-collection.
#[tokio::test]
async fn stores_that_refuse_to_delete_in_bulk_are_served_one_by_one() {
    for code in ["MissingContentMD5", "NotImplemented", "MethodNotAllowed", "InvalidRequest"] {
        let s3 = S3Double::memory().await.expect("start");
        s3.faults(|f| f.no_bulk_delete = Some(code));
        let checks = probe_record(&s3.record(), &s3.credentials(), 1).await;
        let bulk = checks.iter().find(|c| c.name == "bulk-delete").expect("a check");
        assert!(!bulk.ok && bulk.detail.contains(code), "{bulk:?}");
        assert!(checks.iter().all(|c| c.ok || !c.required), "{code}: {checks:?}");
        let store = open(&s3.record(), &s3.credentials()).expect("open");
        let keys: Vec<String> = (0..40).map(|i| format!("k/{i}")).collect();
        for _ in 0..2 {
            for key in &keys {
                store.put(key, Bytes::from_static(b"x"), PutMode::Any).await.expect("put");
            }
            assert_eq!(store.delete_each(&keys).await, Ok(vec![]), "{code}");
        }
        assert_eq!(store.list("", None, 10).await, Ok(vec![]));
        assert_eq!(s3.counters().refused.load(Ordering::Relaxed), 2, "the probe and the first call");
    }
}

/// Checks: SEMANTICS garbage-collection.
#[tokio::test]
async fn an_object_that_cannot_be_deleted_holds_back_no_other() {
    for no_bulk_delete in [None, Some("NotImplemented")] {
        let s3 = S3Double::memory().await.expect("start");
        s3.faults(|f| (f.no_bulk_delete, f.locked) = (no_bulk_delete, Some("k/1")));
        let store = open(&s3.record(), &s3.credentials()).expect("open");
        let keys: Vec<String> = (0..30).map(|i| format!("k/{i:02}")).collect();
        for key in &keys {
            store.put(key, Bytes::from_static(b"x"), PutMode::Any).await.expect("put");
        }
        let kept = store.delete_each(&keys).await.expect("an answer");
        assert!(kept.iter().all(|(_, e)| matches!(e, StoreError::Denied(_))), "{kept:?}");
        assert_eq!(kept.into_iter().map(|(k, _)| k).collect::<Vec<_>>(), keys[10..20]);
        assert_eq!(store.list("", None, 100).await.expect("list").len(), 10, "the others are gone");
        assert!(matches!(store.delete(&keys).await, Err(StoreError::Denied(_))));
    }
}

/// A proxy or a broken server may send a body without end: the client takes no more than it asked for.
#[tokio::test]
async fn a_body_without_end_is_cut_off() {
    let s3 = S3Double::memory().await.expect("start");
    let root = open_root(&s3.record(), &s3.credentials(), Timeouts::default()).expect("open");
    root.put("k", Bytes::from(vec![7; 100_000]), PutMode::Any).await.expect("put");
    s3.faults(|f| f.endless = true);
    for range in [None, Some(0..50_000)] {
        let got = root.get("k", range).await;
        assert!(matches!(&got, Err(StoreError::Broken(why)) if why.contains("more than")), "{got:?}");
    }
}

/// Whatever a mount has to do works with the keys of its volume, and they open nothing else.
/// Checks: PROTOCOL 50; SEMANTICS token-scope.
#[tokio::test]
async fn keys_of_a_volume_open_only_its_objects() {
    let (s3, sts) = (S3Double::memory().await.expect("start"), StoreSts::default());
    let checked = check_part_keys(&s3.record(), &s3.credentials(), &sts, 5).await;
    assert!(checked.is_ok(), "{checked:?}");
    assert_eq!(s3.store().list("", None, 10).await, Ok(vec![]), "the check leaves nothing");

    let volumes = [VolumeId(1), VolumeId(2)].map(|volume| s3.record().part_of(volume));
    let keys = async |at: usize, reads| part_keys(&volumes[at], &s3.credentials(), &sts, reads).await.expect("keys");
    let (own, reads) = (keys(0, false).await, keys(0, true).await);
    assert!(own.expires_ns > 0 && !own.session_token.is_empty());
    store_suite(open(&volumes[0], &own).expect("open"), 6, true).await;

    let all = s3.credentials();
    for record in [&volumes[0], &volumes[1], &s3.record()] {
        let store = open(record, &all).expect("open");
        store.put("aa/x", Bytes::from_static(b"x"), PutMode::Any).await.expect("put");
    }
    let denied =
        |refused: Result<(), StoreError>| assert!(matches!(refused, Err(StoreError::Denied(_))), "{refused:?}");
    for record in [&volumes[1], &s3.record()] {
        let other = open(record, &own).expect("open");
        denied(other.get("aa/x", None).await.map(drop));
        denied(other.get("aa/missing", None).await.map(drop));
        denied(other.list("", None, 10).await.map(drop));
        denied(other.put("aa/y", Bytes::from_static(b"y"), PutMode::Any).await);
        denied(other.delete(&["aa/x".into()]).await);
        denied(other.delete(&["aa/x".into(), "aa/y".into()]).await);
    }
    let reader = open(&volumes[0], &reads).expect("open");
    assert_eq!(reader.get("aa/x", None).await, Ok(Bytes::from_static(b"x")));
    assert_eq!(reader.get("aa/missing", None).await, Err(StoreError::NotFound));
    denied(reader.put("aa/y", Bytes::from_static(b"y"), PutMode::Any).await);
    denied(reader.delete(&["aa/x".into()]).await);
    assert_eq!(s3.store().list("", None, 10).await.expect("list").len(), 3, "nothing came and nothing went");
}

#[tokio::test]
async fn keys_of_a_volume_end_and_their_check_says_what_is_missing() {
    let (s3, sts) = (S3Double::memory().await.expect("start"), StoreSts::default());
    s3.faults(|f| f.keys_last = Some(Duration::ZERO));
    let ended = part_keys(&s3.record(), &s3.credentials(), &sts, false).await.expect("keys");
    let store = open(&s3.record(), &ended).expect("open");
    assert!(matches!(store.get("k", None).await, Err(StoreError::Denied(why)) if why.contains("expired")));
    let again = part_keys(&s3.record(), &ended, &sts, false).await;
    assert!(matches!(&again, Err(StoreError::Denied(_))), "only the user gets keys: {again:?}");
    s3.faults(|f| f.no_sts = true);
    let checked = check_part_keys(&s3.record(), &s3.credentials(), &sts, 5).await;
    assert!(matches!(&checked, Err(StoreError::Denied(why)) if why.contains("AccessDenied")), "{checked:?}");
}
