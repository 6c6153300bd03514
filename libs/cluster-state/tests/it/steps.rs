//! Single rules, by example.

use fusefs_cluster_state::{ClusterCommand, ClusterOutcome, ClusterState, command::*, record::SweepRound};
use fusefs_types::{cluster::*, *};

fn ready() -> ClusterState {
    let mut s = ClusterState::new();
    let node =
        NodeRecord { id: NodeId(1), addr: "h:1".into(), host: String::new(), capacity: 0, memory: 0, feature_level: 1 };
    let store = StoreRecord {
        id: StoreId(1),
        name: "st".into(),
        kind: StoreKind::Memory,
        endpoint: String::new(),
        region: String::new(),
        bucket: String::new(),
        prefix: String::new(),
        path_style: false,
        credential: String::new(),
        probe: vec![],
    };
    let spec = VolumeSpec {
        name: "vol".into(),
        store: "st".into(),
        capacity: 0,
        inodes: 0,
        partitions: 2,
        replicas: 1,
        labels: vec![],
    };
    for c in [
        ClusterCommand::Init(ClusterId(7)),
        ClusterCommand::RegisterNode(node),
        ClusterCommand::ReserveStore,
        ClusterCommand::AddStore(store),
        ClusterCommand::CreateVolume(CreateVolume {
            spec,
            placement: vec![vec![NodeId(1)]; 2],
            redundancy: String::new(),
            hash_key: [0; 16],
            at_ns: 1,
        }),
        ClusterCommand::VolumeReady(VolumeId(1)),
    ] {
        s.apply(&c).unwrap();
    }
    s
}

fn open(session: u128, mount: u128) -> ClusterCommand {
    ClusterCommand::OpenSession(OpenSession {
        volume: "vol".into(),
        session: SessionId(session),
        resume: false,
        mount: MountId(mount),
        token: Token::default(),
        client: "c".into(),
        read_only: false,
        at_ns: 1,
    })
}

fn end(session: u128, token: Option<Token>, leftovers: u64) -> ClusterCommand {
    ClusterCommand::EndSession(EndSession { session: SessionId(session), token, leftovers, at_ns: 2 })
}

#[test]
fn the_first_name_of_the_cluster_stays() {
    let mut s = ready();
    assert_eq!(s.apply(&ClusterCommand::Init(ClusterId(8))), Ok(ClusterOutcome::Cluster(ClusterId(7))));
}

#[test]
fn session_ids_must_be_fresh() {
    let mut s = ready();
    s.apply(&open(5, 1)).unwrap();
    assert!(s.apply(&open(5, 2)).is_err());
    assert!(s.apply(&open(0, 2)).is_err());
    assert!(s.apply(&open(1 << 127, 2)).is_err(), "the top bit belongs to metanodes");
    s.apply(&end(5, None, 0)).unwrap();
    assert_eq!(s.sweeps().count(), 1);
    assert!(s.apply(&open(5, 2)).is_err(), "its objects are still to be swept");
}

#[test]
fn sweeps_have_two_rounds_and_clean_closes_none() {
    let mut s = ready();
    s.apply(&open(5, 1)).unwrap();
    s.apply(&end(5, Some(Token { attach: 1, ..Token::default() }), 0)).unwrap();
    assert_eq!((s.sessions().count(), s.sweeps().count()), (0, 0));
    s.apply(&open(6, 1)).unwrap();
    s.apply(&end(6, None, 0)).unwrap();
    let done = |round| ClusterCommand::SweepDone((SessionId(6), round));
    s.apply(&done(SweepRound::Second)).unwrap();
    assert_eq!(s.sweeps().next().map(|x| x.round), Some(SweepRound::First), "the second cannot come first");
    s.apply(&done(SweepRound::First)).unwrap();
    s.apply(&done(SweepRound::First)).unwrap();
    assert_eq!(s.sweeps().next().map(|x| x.round), Some(SweepRound::Second));
    s.apply(&done(SweepRound::Second)).unwrap();
    assert_eq!(s.sweeps().count(), 0);
}

/// Checks: PROTOCOL 2.
#[test]
fn a_grant_that_has_not_arrived_is_not_granted_twice() {
    let mut s = ready();
    let first = s.apply(&ClusterCommand::GrantRange(PartitionId(1))).unwrap();
    assert_eq!(s.apply(&ClusterCommand::GrantRange(PartitionId(1))), Ok(first.clone()));
    let ClusterOutcome::Range(range, generation) = first else { panic!() };
    assert_eq!(range, KeyRange::inos(2 << 40, 3 << 40));
    let grant = fusefs_cluster_state::record::Grant { range, generation };
    s.apply(&ClusterCommand::RangeDelivered((PartitionId(1), grant))).unwrap();
    let next = s.apply(&ClusterCommand::GrantRange(PartitionId(1)));
    assert_eq!(next, Ok(ClusterOutcome::Range(KeyRange::inos(3 << 40, 4 << 40), generation + 1)));
}

/// Checks: PROTOCOL 10.
#[test]
fn attach_generations_grow_and_are_unique_in_a_volume() {
    let mut s = ready();
    let bump =
        |s: &mut ClusterState, node: &str| s.apply(&ClusterCommand::BumpAttach((VolumeId(1), node.into()))).unwrap();
    assert_eq!(bump(&mut s, "a"), ClusterOutcome::Generation(1));
    assert_eq!(bump(&mut s, "b"), ClusterOutcome::Generation(2));
    assert_eq!(bump(&mut s, "a"), ClusterOutcome::Generation(3));
    for (volume, node, want) in [(1, "n".repeat(1025), "a node name has"), (9, "a".to_owned(), "no volume number 9")] {
        let refused = s.apply(&ClusterCommand::BumpAttach((VolumeId(volume), node))).unwrap_err();
        assert!(refused.message.starts_with(want), "{}", refused.message);
    }
}

fn publish(s: &mut ClusterState, node: &str, mode: AccessMode, read_only: bool) -> Result<Publication, FsError> {
    let spec = PublishSpec { volume: "vol".into(), part: String::new(), node: node.into(), mode, read_only };
    match s.apply(&ClusterCommand::Publish(spec)) {
        Ok(ClusterOutcome::Publication(p)) => Ok(p),
        Ok(other) => panic!("{other:?}"),
        Err(r) => Err(r.error),
    }
}

fn unpublish(s: &mut ClusterState, node: &str) {
    let c = Unpublish { volume: "vol".into(), part: String::new(), node: node.into(), at_ns: 5 };
    assert_eq!(s.apply(&ClusterCommand::Unpublish(c)), Ok(ClusterOutcome::Ok));
}

fn with_nodes() -> ClusterState {
    let mut s = ready();
    for node in ["a", "b"] {
        s.apply(&ClusterCommand::AddMounter((node.into(), 1))).unwrap();
    }
    s
}

fn open_attached(session: u128, attach: u64) -> ClusterCommand {
    let ClusterCommand::OpenSession(c) = open(session, session) else { panic!() };
    ClusterCommand::OpenSession(OpenSession { token: Token { attach, ..Token::default() }, ..c })
}

/// Checks: PROTOCOL 14.
#[test]
fn a_volume_for_one_node_moves_only_after_the_fence() {
    let mut s = with_nodes();
    let mode = AccessMode::SingleNodeWriter;
    assert_eq!(publish(&mut s, "nobody", mode, false), Err(FsError::NotFound));
    let a = publish(&mut s, "a", mode, false).unwrap();
    assert_eq!(publish(&mut s, "a", mode, false), Ok(a.clone()), "the same request is the same right");
    assert_eq!(publish(&mut s, "a", mode, true), Err(FsError::Exists));
    assert_eq!(publish(&mut s, "b", mode, false), Err(FsError::InUse));
    assert_eq!(publish(&mut s, "b", AccessMode::MultiNodeMultiWriter, false), Err(FsError::InUse));

    s.apply(&open_attached(1, a.generation)).unwrap();
    s.apply(&open(2, 2)).unwrap(); // mounted by hand, without a publication
    let attach = Attach {
        session: SessionId(1),
        partition: PartitionId(1),
        token: Token { attach: a.generation, incarnation: Incarnation(1) },
    };
    s.apply(&ClusterCommand::AttachSession(attach)).unwrap();
    let delete = DeleteVolume { name: "vol".into(), force: false, at_ns: 4 };
    assert_eq!(s.apply(&ClusterCommand::DeleteVolume(delete)).unwrap_err().error, FsError::InUse);

    unpublish(&mut s, "a");
    assert!(s.session(SessionId(1)).unwrap().ending.is_some(), "its session is being ended");
    assert!(s.session(SessionId(2)).unwrap().ending.is_none(), "others go on");
    assert_eq!(publish(&mut s, "b", mode, false), Err(FsError::Conflict), "not before the fence");
    assert_eq!(publish(&mut s, "a", mode, false), Err(FsError::Conflict));
    assert_eq!(s.apply(&open_attached(3, a.generation)).unwrap_err().error, FsError::Fenced);

    let told = SessionEnded { session: SessionId(1), partitions: vec![PartitionId(1)], at_ns: 6 };
    s.apply(&ClusterCommand::SessionEnded(told)).unwrap();
    let b = publish(&mut s, "b", mode, false).unwrap();
    assert!(b.generation > a.generation);
    assert_eq!(s.apply(&open_attached(3, a.generation)).unwrap_err().error, FsError::Fenced, "the old right is void");
    s.apply(&open_attached(4, b.generation)).unwrap();
    unpublish(&mut s, "");
    assert_eq!(s.publications().count(), 0, "a session without partitions ends at once");
    unpublish(&mut s, "");
}

#[test]
fn a_detached_volume_is_deleted_only_while_no_client_and_no_node_has_it() {
    let (mut s, mode) = (with_nodes(), AccessMode::MultiNodeMultiWriter);
    let a = publish(&mut s, "a", mode, false).unwrap();
    s.apply(&open_attached(1, a.generation)).unwrap();
    let token = Token { attach: a.generation, incarnation: Incarnation(1) };
    s.apply(&ClusterCommand::AttachSession(Attach { session: SessionId(1), partition: PartitionId(1), token }))
        .unwrap();
    let delete = DeleteVolume { name: "vol".into(), force: false, at_ns: 6 };
    let detached = ClusterCommand::DeleteDetached(DeleteVolume { force: true, ..delete.clone() });
    assert_eq!(s.apply(&detached).unwrap_err().error, FsError::InUse);
    unpublish(&mut s, "a");
    assert_eq!(
        s.apply(&ClusterCommand::DeleteVolume(delete)).unwrap_err().error,
        FsError::InUse,
        "as in earlier versions"
    );
    // Between the masters' look and the command:
    let (mut mounted, mut published) = (s.clone(), s.clone());
    mounted.apply(&open(2, 2)).unwrap();
    assert_eq!(mounted.apply(&detached).unwrap_err().error, FsError::InUse);
    publish(&mut published, "b", mode, false).unwrap();
    assert_eq!(published.apply(&detached).unwrap_err().error, FsError::InUse);
    s.apply(&detached).unwrap();
    assert_eq!(s.volume(VolumeId(1)).unwrap().state, VolumeState::Deleting);
}

#[test]
fn one_writer_among_many_nodes() {
    let mut s = with_nodes();
    let mode = AccessMode::MultiNodeSingleWriter;
    assert!(publish(&mut s, "a", mode, false).unwrap().writer);
    assert!(!publish(&mut s, "b", mode, false).unwrap().writer);
    assert!(!publish(&mut s, "b", mode, false).unwrap().writer, "asking again changes nothing");
    unpublish(&mut s, "");
    assert!(!publish(&mut s, "a", AccessMode::MultiNodeReader, false).unwrap().writer);
}

#[test]
fn snapshots_of_earlier_versions_are_read() {
    let (s, mut newest) = (ready(), Vec::new());
    s.write_to(&mut newest).unwrap();
    for version in 1..newest[4] {
        let added = fusefs_cluster_state::added_after(version);
        let whole = [&newest[..newest.len() - 4], &fusefs_cluster_state::added_after(newest[4])].concat();
        let mut old = whole.strip_suffix(&added[..]).unwrap().to_vec();
        old[4] = version;
        let length = (old.len() - 13) as u64;
        old[5..13].copy_from_slice(&length.to_le_bytes());
        let crc = crc32c::crc32c(&old);
        old.extend_from_slice(&crc.to_le_bytes());
        assert_eq!(ClusterState::read_from(&mut &old[..]).unwrap(), s, "version {version}");
    }
}

#[test]
fn a_moved_node_makes_a_newer_map() {
    let mut s = ready();
    let before = s.map(VolumeId(1), |_| None).unwrap();
    let moved = NodeRecord { addr: "h2:9".into(), host: String::new(), ..s.nodes().next().unwrap().clone() };
    s.apply(&ClusterCommand::RegisterNode(moved)).unwrap();
    let after = s.map(VolumeId(1), |_| None).unwrap();
    assert!(after.generation > before.generation);
    assert_eq!(after.partitions[0].members[0].addr, "h2:9");
    assert_eq!(s.nodes().next().unwrap().host, "h2");
}

fn second_store(s: &mut ClusterState) -> StoreId {
    let Ok(ClusterOutcome::Store(id)) = s.apply(&ClusterCommand::ReserveStore) else { panic!() };
    let record = StoreRecord { id, name: "st2".into(), ..s.store(StoreId(1)).unwrap().clone() };
    s.apply(&ClusterCommand::AddStore(record)).unwrap();
    id
}

#[test]
fn a_store_is_removed_when_nothing_needs_it() {
    let mut s = ready();
    let remove = |force| ClusterCommand::RemoveStore(RemoveStore { store: StoreId(1), force });
    s.apply(&ClusterCommand::SetDefaultStore(StoreId(1))).unwrap();
    s.apply(&open(5, 1)).unwrap();
    let r = s.apply(&remove(true)).unwrap_err();
    assert!(r.error == FsError::InUse && r.message.contains("volume vol uses"), "{}", r.message);
    s.apply(&ClusterCommand::DeleteVolume(DeleteVolume { name: "vol".into(), force: true, at_ns: 3 })).unwrap();
    let r = s.apply(&remove(true)).unwrap_err();
    assert!(r.message.contains("still being deleted"), "{}", r.message);
    s.apply(&ClusterCommand::VolumeGone(VolumeId(1))).unwrap();
    // The revoked session may have uploaded objects that no partition knew of.
    assert_eq!(s.apply(&remove(false)).unwrap_err().error, FsError::InUse);
    s.apply(&remove(true)).unwrap();
    assert_eq!((s.stores().count(), s.sweeps().count(), s.default_store()), (0, 0, None));
    s.apply(&remove(false)).unwrap();
    let next = s.apply(&ClusterCommand::ReserveStore);
    assert_eq!(next, Ok(ClusterOutcome::Store(StoreId(2))), "numbers are part of objects' keys: never given again");
}

#[test]
fn the_default_store_is_in_the_snapshot() {
    let mut s = ready();
    let written = |s: &ClusterState| {
        let mut bytes = Vec::new();
        s.write_to(&mut bytes).unwrap();
        bytes
    };
    let second = second_store(&mut s);
    assert_eq!(s.apply(&ClusterCommand::SetDefaultStore(StoreId(9))).unwrap_err().error, FsError::NotFound);
    s.apply(&ClusterCommand::SetDefaultStore(second)).unwrap();
    let bytes = written(&s);
    assert_eq!(ClusterState::read_from(&mut &bytes[..]).unwrap(), s);
}

#[test]
fn one_place_is_one_store_however_it_is_written() {
    let mut s = ready();
    let Ok(ClusterOutcome::Store(id)) = s.apply(&ClusterCommand::ReserveStore) else { panic!() };
    let main = StoreRecord {
        id,
        name: "main".into(),
        kind: StoreKind::S3,
        endpoint: "https://s3.example.com".into(),
        bucket: "b".into(),
        ..s.store(StoreId(1)).unwrap().clone()
    };
    s.apply(&ClusterCommand::AddStore(main.clone())).unwrap();
    let other = StoreRecord { name: "other".into(), region: "eu".into(), ..main.clone() };
    for endpoint in ["https://s3.example.com", "https://S3.example.com:443/"] {
        let same = StoreRecord { endpoint: endpoint.into(), ..other.clone() };
        assert_eq!(s.store_at(&same).map(|s| s.name.as_str()), Some("main"), "{endpoint}");
    }
    for elsewhere in [
        StoreRecord { endpoint: "https://s3.example.com:444".into(), ..other.clone() },
        StoreRecord { bucket: "c".into(), ..other.clone() },
        StoreRecord { prefix: "p".into(), ..other },
    ] {
        assert_eq!(s.store_at(&elsewhere), None);
    }
    assert_eq!(s.store_at(&main), None, "the same request again");
}
