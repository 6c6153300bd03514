//! Object stores: probe, marker, credentials.

use crate::fake::*;
use bytes::Bytes;
use fusefs_data_path::{PutMode, object};
use fusefs_types::{FsError, StoreId, cluster::*};

#[tokio::test(start_paused = true)]
async fn a_store_is_probed_marked_and_added_once() {
    let rig = Rig::start(&[], quick_settings(), None).await;
    let store = rig.store("st").await;
    assert!(store.probe.iter().any(|c| c.name == "marker" && c.ok), "{:?}", store.probe);
    assert_eq!(rig.store("st").await.id, store.id, "the same request again");
    let r = rig.refused(MasterCall::AddStore(StoreRecord { prefix: "other".into(), ..memory_store("st") })).await;
    assert_eq!(r.error, FsError::Exists);
    assert_eq!(rig.ok(MasterCall::ListStores).await, MasterReply::Stores(vec![store], StoreId(0)));
}

#[tokio::test(start_paused = true)]
async fn a_second_store_of_the_same_bucket_is_refused() {
    let rig = Rig::start(&[], quick_settings(), None).await;
    let first = rig.store("st").await;
    let again = StoreRecord { name: "again".into(), ..first.clone() };
    let r = rig.refused(MasterCall::AddStore(again.clone())).await;
    assert!(r.error == FsError::Exists && r.message.contains("is the store st already"), "{r:?}");
    rig.ok(MasterCall::AddStore(StoreRecord { prefix: "own".into(), ..again })).await;
}

#[tokio::test(start_paused = true)]
async fn volumes_without_a_store_get_the_default_one_and_a_removed_store_is_free_for_another() {
    let rig = Rig::start(&["a"], quick_settings(), None).await;
    let (a, b) = (rig.store("aa").await, rig.store("bb").await);
    let r = rig.refused(MasterCall::CreateVolume(spec("vol"))).await;
    assert!(r.error == FsError::Invalid && r.message.contains("store set-default"), "{r:?}");
    assert_eq!(rig.refused(MasterCall::SetDefaultStore("cc".into())).await.error, FsError::NotFound);
    rig.ok(MasterCall::SetDefaultStore("bb".into())).await;
    let v = rig.volume("vol").await;
    assert_eq!(v.store, b.id);
    rig.ok(MasterCall::SetDefaultStore("aa".into())).await;
    assert_eq!(rig.volume("vol").await.id, v.id, "the same request again");
    let MasterReply::Stores(all, default) = rig.ok(MasterCall::ListStores).await else { panic!() };
    assert_eq!((all.len(), default), (2, a.id));

    let r = rig.refused(MasterCall::RemoveStore("bb".into(), true)).await;
    assert!(r.error == FsError::InUse && r.message.contains("vol uses"), "{r:?}");
    rig.ok(MasterCall::RemoveStore("aa".into(), false)).await;
    assert_eq!(rig.refused(MasterCall::RemoveStore("aa".into(), false)).await.error, FsError::NotFound);
    let MasterReply::Stores(left, default) = rig.ok(MasterCall::ListStores).await else { panic!() };
    assert_eq!((left.len(), default), (1, StoreId(0)));
    assert!(rig.store("aa").await.id > b.id, "the same bucket again, under a new number");
}

/// Checks: PROTOCOL 1.
#[tokio::test(start_paused = true)]
async fn unusable_stores_are_refused_with_the_reason() {
    let rig = Rig::start(&[], quick_settings(), None).await;
    let dir =
        StoreRecord { kind: StoreKind::Dir, endpoint: "/proc/fusefs-no-such-directory".into(), ..memory_store("st") };
    let r = rig.refused(MasterCall::AddStore(dir)).await;
    assert!(r.error == FsError::Invalid && r.message.contains("/proc/fusefs-no-such-directory"), "{r:?}");
    let mine = memory_store("claimed");
    let root = object::open_root(&mine, &StoreCredentials::default(), object::Timeouts::default()).unwrap();
    let foreign = Bytes::from_static(b"fusefs marker 1\ncluster 000000000000000000000000000000aa\n");
    root.put("pre/fusefs-marker", foreign, PutMode::Any).await.unwrap();
    let r = rig.refused(MasterCall::AddStore(mine)).await;
    assert!(r.message.contains("another cluster"), "{r:?}");
    for (what, bad) in [
        ("bucket", StoreRecord { kind: StoreKind::S3, ..memory_store("st") }),
        ("prefix", StoreRecord { prefix: "a//b".into(), ..memory_store("st") }),
        ("another prefix", StoreRecord { prefix: "a/fusefs-volume-7".into(), ..memory_store("st") }),
        ("absolute", StoreRecord { kind: StoreKind::Dir, endpoint: "x".into(), ..memory_store("st") }),
        ("name", memory_store("ST")),
    ] {
        let r = rig.refused(MasterCall::AddStore(bad)).await;
        assert!(r.error == FsError::Invalid && r.message.contains(what), "{what}: {r:?}");
    }
    assert_eq!(rig.view(|s| s.stores().count()), 0);
}

#[tokio::test(start_paused = true)]
async fn only_stores_with_keys_have_an_sts() {
    let rig = Rig::start(&[], quick_settings(), None).await;
    rig.store("st").await;
    let set = |store: &str, sts| MasterCall::SetStoreSts(store.into(), sts);
    for (store, error) in [("st", FsError::Invalid), ("other", FsError::NotFound)] {
        assert_eq!(rig.refused(set(store, Some(StoreSts::default()))).await.error, error);
    }
    let MasterReply::Store(store) = rig.ok(set("st", None)).await else { panic!() };
    assert!(!store.has_volume_keys());
}

/// Checks: PROTOCOL 50.
#[tokio::test(start_paused = true)]
async fn named_credentials_come_from_the_masters_directory() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("good.toml"), "access_key = 'AK'\nsecret_key = 'SK-very-secret'\n").unwrap();
    std::fs::write(dir.path().join("bad.toml"), "access_key = 'AK'\nsecret = 'SK-very-secret'\n").unwrap();
    let settings = fusefs_master::MasterSettings { credentials_dir: Some(dir.path().to_owned()), ..quick_settings() };
    let rig = Rig::start(&[], settings, None).await;
    let store = |credential: &str| StoreRecord {
        kind: StoreKind::S3,
        endpoint: "http://127.0.0.1:1".into(),
        bucket: "b".into(),
        credential: credential.into(),
        ..memory_store("st")
    };
    for (credential, want) in [("missing", "missing.toml"), ("bad", "unknown key secret;"), ("../good", "not allowed")]
    {
        let r = rig.refused(MasterCall::AddStore(store(credential))).await;
        assert!(r.message.contains(want) && !r.message.contains("SK-"), "{credential}: {r:?}");
    }
}
