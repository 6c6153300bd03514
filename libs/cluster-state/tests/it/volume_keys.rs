//! Prefixes of volumes, and where mounts get keys for them: earlier volumes keep their place, and formats are pinned.

use crate::fixture::{VOLUME, cluster, log, node};
use fusefs_cluster_state::{ClusterCommand, ClusterState, command::*};
use fusefs_types::{FsError, NodeId, StoreId, VolumeId, cluster::*};

const STORE: StoreId = StoreId(2);

fn sts(role: &str) -> Option<StoreSts> {
    Some(StoreSts { endpoint: "https://sts".into(), role: role.into() })
}

/// A cluster with one volume, and a bucket as its second store.
fn with_bucket() -> ClusterState {
    let mut s = cluster(1, 1, 1);
    log(&mut s, ClusterCommand::ReserveStore);
    let memory = s.store(StoreId(1)).unwrap().clone();
    let bucket = StoreRecord { id: STORE, name: "s3".into(), kind: StoreKind::S3, bucket: "b".into(), ..memory };
    log(&mut s, ClusterCommand::AddStore(StoreRecord { prefix: "p".into(), ..bucket }));
    s
}

fn volume(s: &mut ClusterState, name: &str, store: &str) -> VolumeId {
    let spec = VolumeSpec { name: name.into(), store: store.into(), ..s.volume(VOLUME).unwrap().spec.clone() };
    let (placement, redundancy) = (vec![vec![NodeId(1)]], String::new());
    let create = CreateVolume { spec, placement, redundancy, hash_key: [0; 16], at_ns: 1 };
    log(s, ClusterCommand::CreateVolume(create));
    s.live_volume(name).unwrap().id
}

#[test]
fn volumes_from_the_next_level_on_have_a_prefix_of_their_own() {
    let mut s = with_bucket();
    let old = volume(&mut s, "old", "s3");
    log(&mut s, ClusterCommand::SetLevel(5));
    let prefix = |s: &ClusterState, volume, store| s.store_of(volume, store).unwrap().prefix;
    assert_eq!(prefix(&s, old, STORE), "p");
    log(&mut s, ClusterCommand::SetLevel(6));
    let (new, other) = (volume(&mut s, "new", "s3"), volume(&mut s, "other", "st"));
    log(&mut s, ClusterCommand::SetLevel(6));
    assert_eq!(prefix(&s, old, STORE), "p", "its objects are there");
    assert_eq!(prefix(&s, new, STORE), format!("p/fusefs-volume-{new}"));
    assert_eq!(prefix(&s, other, StoreId(1)), "", "only buckets have keys");

    // The sweeps for a deleted volume's objects come later.
    log(&mut s, ClusterCommand::DeleteVolume(DeleteVolume { name: "new".into(), force: false, at_ns: 2 }));
    log(&mut s, ClusterCommand::VolumeGone(new));
    assert_eq!(prefix(&s, new, STORE), format!("p/fusefs-volume-{new}"));
    assert!(s.store_of(new, StoreId(9)).is_none());
}

#[test]
fn a_store_may_have_its_sts_before_it_is_there_and_loses_it_with_its_record() {
    let mut s = with_bucket();
    let set = |store, sts| ClusterCommand::SetSts((store, sts));
    log(&mut s, ClusterCommand::SetLevel(6));
    assert_eq!(s.apply(&set(StoreId(3), sts("r"))).unwrap_err().error, FsError::NotFound);
    log(&mut s, ClusterCommand::ReserveStore);
    log(&mut s, set(StoreId(3), sts("r")));
    let odd = StoreSts { endpoint: "sts".into(), role: String::new() };
    assert_eq!(s.apply(&set(STORE, Some(odd))).unwrap_err().error, FsError::Invalid);
    log(&mut s, set(STORE, sts("r")));
    assert_eq!((s.sts(STORE).cloned(), s.sts(StoreId(1))), (sts("r"), None));
    log(&mut s, ClusterCommand::RemoveStore(RemoveStore { store: STORE, force: false }));
    assert_eq!(s.sts(STORE), None);
    log(&mut s, set(StoreId(3), None));
    assert_eq!(s.sts(StoreId(3)), None);
}

/// A change here is a new version, not an edit.
#[test]
fn the_formats_of_volume_keys_are_pinned() {
    let set = ClusterCommand::SetSts((StoreId(1), Some(StoreSts { endpoint: String::new(), role: "ab".into() })));
    let packed = [0, 0, 0, 0, 2, 0, 0, 0, b'a', b'b'];
    assert_eq!(set.encode(), [&[1, 102, 1, 0, 0, 0, 1][..], &packed[..]].concat());

    let written = |s: &ClusterState| {
        let mut bytes = Vec::new();
        s.write_to(&mut bytes).unwrap();
        bytes
    };
    let mut s = ClusterState::new();
    log(&mut s, ClusterCommand::RegisterNode(node(1)));
    log(&mut s, ClusterCommand::ReserveStore);
    log(&mut s, ClusterCommand::SetLevel(6));
    log(&mut s, set);
    let after = written(&s);
    // The first volume that will have a prefix, and one store.
    let tail = [&1u64.to_le_bytes()[..], &[1, 0, 0, 0, 1, 0, 0, 0][..], &packed[..]].concat();
    assert!(after.windows(tail.len()).any(|bytes| bytes == tail));
    assert_eq!(ClusterState::read_from(&mut &after[..]).unwrap(), s);
}

#[test]
fn a_marker_is_required_only_once_it_is_recorded_which_survives_a_snapshot() {
    use fusefs_cluster_state::{level::VOLUME_MARKERS, markers::MarkerChanges};
    let mut s = with_bucket();
    log(&mut s, ClusterCommand::SetLevel(VOLUME_MARKERS - 1));
    let id = volume(&mut s, "new", "s3");
    let marker = |s: &ClusterState| s.store_of(id, STORE).unwrap().marker();
    let places = Vec::from_iter(s.places_to_mark().into_iter().map(|(_, place)| place));
    assert_eq!(places.len(), 1, "a store in memory has none");
    let change = |written, deleted| ClusterCommand::ChangeMarkers(MarkerChanges { store: STORE, written, deleted });
    assert_eq!(s.apply(&change(places.clone(), vec![])).unwrap_err().error, FsError::UpgradeNeeded);
    log(&mut s, ClusterCommand::SetLevel(VOLUME_MARKERS));
    assert_eq!(marker(&s), None);
    log(&mut s, ClusterCommand::decode(&change(places.clone(), vec![]).encode()).unwrap());
    let mut snapshot = Vec::new();
    s.write_to(&mut snapshot).unwrap();
    assert_eq!(marker(&ClusterState::read_from(&mut &snapshot[..]).unwrap()), Some(s.cluster()));
    log(&mut s, change(vec![], places));
    assert_eq!(marker(&s), None);
}

/// Checks: PROTOCOL 108.
#[test]
fn signing_outlasts_a_probe_that_began_earlier_and_a_snapshot() {
    let mut s = with_bucket();
    log(&mut s, ClusterCommand::SetLevel(fusefs_cluster_state::level::SIGNED_URLS));
    use fusefs_types::cluster::MountAccess::{Keys, Relayed};
    log(&mut s, ClusterCommand::SetSigning((STORE, Keys)));
    let outdated = s.store(STORE).unwrap().probe.clone();
    log(&mut s, ClusterCommand::decode(&ClusterCommand::SetSigning((STORE, Relayed)).encode()).unwrap());
    log(&mut s, ClusterCommand::SetProbe((STORE, outdated)));
    let mut snapshot = Vec::new();
    s.write_to(&mut snapshot).unwrap();
    assert_eq!(ClusterState::read_from(&mut &snapshot[..]).unwrap().store(STORE).unwrap().signing(), Some(Relayed));
}
