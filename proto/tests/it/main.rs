//! Every message goes to the wire and back unchanged, and no bytes make a decoder panic.

mod golden;
mod make;

use fusefs_proto::{
    convert::{common, journaled, node, ops, stream, txn, write_behind},
    metanode::v1 as pb,
};
use fusefs_types::{
    Extent, FileKind, FsError, Hlc, Ino, Name, Source,
    command::{Body, Command},
    limits,
    ops::{Commit, CommitFile, Create, NewNode, Piece, Reply, SetOnCommit, SetXattr, Write, XattrMode},
    txn::Internal,
    write_behind::{WriteBehindBatch, WriteBehindBody, WriteBehindOp},
};
use make::Make;
use proptest::prelude::*;
use prost::Message;

/// Through real bytes, not only through the generated structs.
fn wire<M: Message + Default>(m: &M) -> M {
    M::decode(&m.encode_to_vec()[..]).unwrap()
}

// A failing case is printed with its `seed`; replay: PROPTEST_CASES=1 and the seed pasted into `Make::new`.
proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn writes_round_trip(seed: u64) {
        let mut m = Make::new(seed);
        for variant in 0..Make::WRITES {
            let (envelope, write) = (m.envelope(), m.write(variant));
            let back = ops::from_write_request(wire(&ops::write_request(&envelope, &write)));
            prop_assert_eq!(back, Ok((envelope, write)));
        }
        for variant in 0..Make::WRITE_REPLIES {
            let mut reply = m.reply(|m| m.write_reply(variant));
            if let Ok(fusefs_types::ops::WriteReply::Locked { quiet_ms, .. }) = &mut reply.result {
                *quiet_ms = m.u32();
            }
            prop_assert_eq!(ops::from_write_response(wire(&ops::write_response(&reply))), Ok(reply));
        }
    }

    #[test]
    fn reads_round_trip(seed: u64) {
        let mut m = Make::new(seed);
        for variant in 0..Make::READS {
            let (envelope, partition, mut read) = (m.envelope(), m.partition(), m.read(variant));
            if let fusefs_types::ops::Read::Lookup { lease, .. } = &mut read {
                *lease = m.below(2) == 1; // not in the golden file, which has the bytes of earlier versions
            }
            let back = ops::from_read_request(wire(&ops::read_request(&envelope, partition, &read)));
            prop_assert_eq!(back, Ok((envelope, partition, read)));
        }
        for variant in 0..Make::READ_REPLIES {
            let mut reply = m.reply(|m| m.read_reply(variant));
            if let Ok(fusefs_types::ops::ReadReply::Entry { lease_ms, .. }) = &mut reply.result {
                *lease_ms = m.u32();
            }
            prop_assert_eq!(ops::from_read_response(wire(&ops::read_response(&reply))), Ok(reply));
        }
    }

    #[test]
    fn read_leases_round_trip_and_earlier_versions_see_a_plain_read(seed: u64) {
        use fusefs_types::{Ino, Time, ops::{Read, ReadLeaseGrant, ReadReply, Reply}, read_lease::*};
        let mut m = Make::new(seed);
        let (ino, position) = (Ino(seed), ChangePosition { epoch: !seed, count: m.u32().into() });
        let (plain, siblings) = (Read::GetAttr { ino }, vec![Sibling { ino, with_extents: m.below(2) == 1 }]);
        let accepts_narrow = m.below(2) == 1;
        let asked = ReadLeaseRequest { since: position, siblings, sibling_bytes: 9, accepts_narrow };
        let read = plain.clone().with_lease(asked);
        let request = wire(&ops::read_request(&m.envelope(), m.partition(), &read));
        prop_assert_eq!(ops::from_read(request.op.clone()), Ok(plain));
        prop_assert_eq!(ops::from_read_request(request).map(|parts| parts.2), Ok(read));
        let some = [None, Some(Time(0)), Some(Time(-1))].map(|atime| InodeChange { ino, atime });
        for changes in [None, Some(Vec::new()), Some(some.to_vec())] {
            let narrow = accepts_narrow.then(|| NarrowScope { table: seed, covered: vec![ino] });
            let grant = ReadLeaseGrant { lease_ms: m.u32(), position, changes, opened: vec![m.read_reply(1)], narrow };
            let result = Ok(ReadReply::Leased(Box::new(m.read_reply(0)), grant));
            let reply = Reply { head: Default::default(), result };
            prop_assert_eq!(ops::read_response(&reply).lease.is_none(), accepts_narrow);
            prop_assert_eq!(ops::from_read_response(wire(&ops::read_response(&reply))), Ok(reply));
        }
    }

    #[test]
    fn commands_round_trip(seed: u64) {
        let mut m = Make::new(seed);
        let bodies = (0..Make::WRITES).map(|v| (true, v)).chain((0..Make::INTERNALS).map(|v| (false, v)));
        for (client, v) in bodies.collect::<Vec<_>>() {
            let body = if client { Body::Client(m.caller(), m.write(v)) } else { Body::Internal(m.internal(v)) };
            let command = Command { stamp: m.hlc(), level: m.u32(), body };
            prop_assert_eq!(txn::decode_command(txn::encode_command(&command)), Ok(command));
        }
    }

    #[test]
    fn write_behind_operations_round_trip(seed: u64) {
        let mut m = Make::new(seed);
        let (envelope, partition, batch, opened) = (m.envelope(), m.partition(), m.batch(), m.inos());
        let back = write_behind::from_request(wire(&write_behind::request(&envelope, partition, &batch, &opened)));
        prop_assert_eq!(back, Ok((envelope, partition, batch.clone(), opened)));
        let command = Command { stamp: m.hlc(), level: m.u32(), body: Body::WriteBehind(batch) };
        prop_assert_eq!(txn::decode_command(txn::encode_command(&command)), Ok(command));
        let reply = m.reply(Make::write_behind_reply);
        prop_assert_eq!(write_behind::from_response(wire(&write_behind::response(&reply))), Ok(reply));
        let record = m.journaled_operation();
        prop_assert_eq!(journaled::decode(&journaled::encode(&record)), Ok(record));
    }

    #[test]
    fn messages_between_nodes_round_trip(seed: u64) {
        let mut m = Make::new(seed);
        for part in 0..Make::PARTS {
            let (envelope, message) = (m.envelope(), m.txn_message(part));
            let back = txn::from_peer_request(wire(&txn::peer_request(&envelope, &message)));
            prop_assert_eq!(back, Ok((envelope, message)));
        }
        let reply = m.reply(Make::part_reply);
        prop_assert_eq!(txn::from_peer_response(wire(&txn::peer_response(&reply))), Ok(reply));
        for variant in 0..Make::NODE_CALLS {
            let (envelope, call) = (m.envelope(), m.node_call(variant));
            let back = node::from_node_request(wire(&node::node_request(&envelope, &call)));
            prop_assert_eq!(back, Ok((envelope, call)));
        }
        for variant in 0..Make::NODE_REPLIES {
            let reply = m.reply(|m| m.node_reply(variant));
            prop_assert_eq!(node::from_node_response(wire(&node::node_response(&reply))), Ok(reply));
        }
    }

    #[test]
    fn events_round_trip(seed: u64) {
        let mut m = Make::new(seed);
        for variant in 0..Make::SERVER_EVENTS {
            let event = m.server_event(variant);
            prop_assert_eq!(stream::from_server_event(wire(&stream::server_event(&event))), Ok(event));
        }
        for variant in 0..Make::CLIENT_EVENTS {
            let event = m.client_event(variant);
            prop_assert_eq!(stream::from_client_event(wire(&stream::client_event(&event))), Ok(event));
        }
    }
}

/// The last arm of a maker takes every higher number, too: a count that is too small would leave it out.
fn reaches_the_last<T>(what: &str, count: usize, make: impl Fn(&mut Make, usize) -> T) {
    let mut m = Make::new(1);
    let [last, above] = [count - 1, count].map(|variant| std::mem::discriminant(&make(&mut m, variant)));
    assert!(last == above, "{what}: there are more than {count}");
}

#[test]
fn every_kind_of_message_is_made() {
    reaches_the_last("writes", Make::WRITES, Make::write);
    reaches_the_last("answers to writes", Make::WRITE_REPLIES, Make::write_reply);
    reaches_the_last("reads", Make::READS, Make::read);
    reaches_the_last("answers to reads", Make::READ_REPLIES, Make::read_reply);
    reaches_the_last("internal commands", Make::INTERNALS, Make::internal);
    reaches_the_last("parts", Make::PARTS, Make::part);
    reaches_the_last("orders", Make::NODE_CALLS, Make::node_call);
    reaches_the_last("answers to orders", Make::NODE_REPLIES, Make::node_reply);
    reaches_the_last("server events", Make::SERVER_EVENTS, |m, variant| m.server_event(variant).body);
    reaches_the_last("client events", Make::CLIENT_EVENTS, |m, variant| m.client_event(variant).body);
    reaches_the_last("calls to masters", Make::MASTER_CALLS, Make::master_call);
    reaches_the_last("answers of masters", Make::MASTER_REPLIES, Make::master_reply);
}

/// Feeds bytes to every decoder of the metanode service; only panics matter.
fn decode_all(bytes: &[u8]) {
    let _ = txn::decode_command(bytes.to_vec().into());
    let _ = pb::WriteRequest::decode(bytes).map(ops::from_write_request);
    let _ = pb::WriteResponse::decode(bytes).map(ops::from_write_response);
    let _ = pb::ReadRequest::decode(bytes).map(ops::from_read_request);
    let _ = pb::ReadResponse::decode(bytes).map(ops::from_read_response);
    let _ = pb::WriteBehindRequest::decode(bytes).map(write_behind::from_request);
    let _ = pb::WriteBehindResponse::decode(bytes).map(write_behind::from_response);
    let _ = journaled::decode(bytes);
    let _ = pb::PeerRequest::decode(bytes).map(txn::from_peer_request);
    let _ = pb::PeerResponse::decode(bytes).map(txn::from_peer_response);
    let _ = pb::NodeRequest::decode(bytes).map(node::from_node_request);
    let _ = pb::NodeResponse::decode(bytes).map(node::from_node_response);
    let _ = pb::ServerEvent::decode(bytes).map(stream::from_server_event);
    let _ = pb::ClientEvent::decode(bytes).map(stream::from_client_event);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn random_bytes_are_an_error_at_worst(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        decode_all(&bytes);
    }

    /// Valid messages with a few damaged bytes reach much deeper than noise.
    #[test]
    fn damaged_messages_are_an_error_at_worst(
        seed: u64, hits in proptest::collection::vec((any::<u16>(), any::<u8>()), 1..6)
    ) {
        let mut m = Make::new(seed);
        let (writes, internals) = (m.below(Make::WRITES), m.below(Make::INTERNALS));
        let command = Command { stamp: m.hlc(), level: 1, body: Body::Internal(m.internal(internals)) };
        let (write, envelope) = (m.write(writes), m.envelope());
        let reads = m.below(Make::READ_REPLIES);
        let reply = m.reply(|m| m.read_reply(reads));
        for mut bytes in [
            txn::encode_command(&command).to_vec(),
            ops::write_request(&envelope, &write).encode_to_vec(),
            ops::read_response(&reply).encode_to_vec(),
        ] {
            for (at, value) in &hits {
                let len = bytes.len().max(1);
                if let Some(b) = bytes.get_mut(usize::from(*at) % len) {
                    *b = *value;
                }
            }
            decode_all(&bytes);
        }
    }
}

fn refused(write: &Write) -> FsError {
    let wire = ops::write(write);
    ops::from_write(Some(wire)).unwrap_err()
}

fn commit(pieces: Vec<Piece>) -> Write {
    let file = CommitFile { ino: Ino(2), trunc_seq: 0, pieces, mtime: None, grow_to: 0, kill_priv: false, set: None };
    Write::Commit(Commit { files: vec![file] })
}

fn create(node: NewNode, mode: u16) -> Write {
    let name = Name::new("a").unwrap();
    Write::Create(Create { parent: Ino(1), name, node, mode, masked: 0, uid: 0, gid: 0, exclusive: true })
}

#[test]
fn limits_answer_with_their_errno() {
    let inline = |n: usize| Piece::Inline { offset: 0, bytes: vec![0; n].into() };
    let zero = |offset, len| Piece::Extent(Extent { offset, len, codec: 0, source: Source::Zero });
    let xattr = |name: usize, value: usize| {
        let (name, value) = (vec![b'x'; name].into(), vec![0; value].into());
        Write::SetXattr(SetXattr { ino: Ino(1), name, value, mode: XattrMode::Any, kill_set_gid: false })
    };
    let cases = [
        (create(NewNode::Symlink(vec![b'x'; limits::SYMLINK_MAX + 1].into()), 0), FsError::NameTooLong),
        (create(NewNode::Symlink(Vec::new().into()), 0), FsError::Invalid),
        (create(NewNode::Special(FileKind::Directory, 0), 0), FsError::Invalid),
        (create(NewNode::File, 0o10000), FsError::Invalid),
        (xattr(limits::XATTR_NAME_MAX + 1, 0), FsError::Range),
        (xattr(0, 0), FsError::Range),
        (xattr(1, limits::XATTR_VALUE_MAX + 1), FsError::TooBig),
        (commit(vec![inline(limits::STAGED_COMMIT_BYTES_MAX + 1)]), FsError::Invalid),
        (commit(vec![zero(0, 1); limits::COMMIT_ITEMS_MAX + 1]), FsError::Invalid),
        (commit(vec![zero(0, 0)]), FsError::Invalid),
        (commit(vec![zero(limits::FILE_SIZE_MAX, 1)]), FsError::FileTooBig),
        (commit(vec![zero(u64::MAX, 2)]), FsError::FileTooBig),
    ];
    for (write, want) in &cases {
        assert_eq!(refused(write), *want, "{write:?}");
    }
    assert_eq!(ops::from_write(Some(ops::write(&xattr(255, 65536)))), Ok(xattr(255, 65536)));
}

#[test]
fn a_batch_has_no_more_operations_and_pieces_than_a_command_may_bring() {
    let op = |pieces| {
        let body = WriteBehindBody::Write(commit(vec![Piece::Hole { offset: 0, len: 1 }; pieces]));
        WriteBehindOp { told: Hlc(1), makes: Ino(0), print: 0, found: Vec::new(), body }
    };
    let taken = |count, pieces| {
        let (session, token, ops) = (Default::default(), Default::default(), vec![op(pieces); count]);
        let batch = WriteBehindBatch { session, token, delegation: 1, first: 1, ops, ends: false };
        write_behind::from_batch(write_behind::batch(&batch)).map(|back| back == batch)
    };
    let (many, full) = (limits::COMMIT_ITEMS_MAX, limits::WRITE_BEHIND_PIECES_MAX / limits::COMMIT_ITEMS_MAX);
    assert_eq!([taken(limits::WRITE_BEHIND_OPS_MAX, 1), taken(full, many)], [Ok(true); 2]);
    assert_eq!([taken(limits::WRITE_BEHIND_OPS_MAX + 1, 1), taken(full + 1, many)], [Err(FsError::Invalid); 2]);
}

#[test]
fn names_are_checked_on_the_way_in() {
    for (name, want) in [
        (&b""[..], FsError::Invalid),
        (b".", FsError::Invalid),
        (b"..", FsError::Invalid),
        (b"a/b", FsError::Invalid),
        (b"a\0b", FsError::Invalid),
        (&[b'n'; 256], FsError::NameTooLong),
    ] {
        let op = pb::read_op::Op::Lookup(pb::Lookup { parent: 1, name: name.to_vec().into(), lease: false });
        assert_eq!(ops::from_read(Some(pb::ReadOp { op: Some(op) })), Err(want), "{name:?}");
    }
}

/// Checks: PROTOCOL 4.
#[test]
fn what_a_newer_binary_sends_asks_for_an_upgrade() {
    // Field 9000 of the oneof: unknown here, so the oneof is empty.
    let unknown = [0xc2, 0xb2, 0x04, 0x00];
    let mut command =
        txn::command(&Command { stamp: Default::default(), level: 1, body: Body::Internal(Internal::TermStart) });
    command.body = None;
    let mut bytes = command.encode_to_vec();
    bytes.extend_from_slice(&unknown);
    assert_eq!(txn::decode_command(bytes.into()), Err(FsError::UpgradeNeeded));
    assert_eq!(txn::decode_command(vec![0xff; 9].into()), Err(FsError::Corrupt));
    assert_eq!(ops::from_write(None), Err(FsError::UpgradeNeeded));
}

/// A server of an earlier version may only pass a commit on. It sees a piece without content in the place of the
/// attributes.
#[test]
fn a_commit_with_attributes_is_refused_where_they_are_not_known() {
    let pieces = vec![Piece::Hole { offset: 0, len: 1 }];
    let set = Some(SetOnCommit::default());
    let file = CommitFile { ino: Ino(2), trunc_seq: 0, pieces, mtime: None, grow_to: 0, kill_priv: false, set };
    let mut sent = ops::write(&Write::Commit(Commit { files: vec![file] }));
    let Some(pb::write_op::Op::Commit(commit)) = &mut sent.op else { panic!("no commit") };
    let last = commit.files[0].pieces.last_mut().unwrap();
    assert!(matches!(last.piece.take(), Some(pb::piece::Piece::Set(_))));
    assert_eq!(ops::from_write(Some(sent)), Err(FsError::UpgradeNeeded));
}

#[test]
fn refusals_keep_code_and_hints() {
    for error in FsError::ALL {
        assert_eq!(common::from_code(common::code(*error)), *error);
    }
    assert_eq!(common::from_code(70_000), FsError::Io);
    let reply: Reply<fusefs_types::ops::WriteReply> = Reply {
        head: Default::default(),
        result: Err(fusefs_types::ops::Refusal {
            error: FsError::NotLeader,
            leader: Some("10.0.0.1:7001".into()),
            map_generation: 9,
            backoff_ms: 5,
        }),
    };
    assert_eq!(ops::from_write_response(wire(&ops::write_response(&reply))), Ok(reply));
}

#[test]
fn a_small_create_is_a_small_command() {
    let mut m = Make::new(1);
    let body = Body::Client(m.caller_plain(), create(NewNode::File, 0o644));
    let bytes = txn::encode_command(&Command { stamp: m.hlc(), level: 1, body });
    assert!(bytes.len() < 128, "{} bytes", bytes.len());
}

#[test]
fn calls_to_masters_about_stores_and_sessions_travel_whole() {
    use fusefs_proto::convert::master;
    use fusefs_types::{
        SessionId, StoreId,
        cluster::{LeaseGrant, MasterCall, MasterReply, StoreSts},
        ops::Envelope,
    };
    for call in [
        MasterCall::SetStoreSts("main".into(), Some(StoreSts { endpoint: "https://sts".into(), role: "r".into() })),
        MasterCall::SetStoreSts("main".into(), None),
        MasterCall::RemoveStore("main".into(), true),
        MasterCall::SetDefaultStore("main".into()),
        MasterCall::EndSession(SessionId(7), true),
    ] {
        let (_, back, forwarded) =
            master::from_request(wire(&master::request(&Envelope::default(), &call, 1))).unwrap();
        assert_eq!((back, forwarded), (call, 1));
    }
    let lease = LeaseGrant {
        ms: 5,
        map_generation: 6,
        space: None,
        secret: bytes::Bytes::from_static(b"next"),
        wants_token: true,
        upload_tag: "http://store true".into(),
        wants_store_access: true,
    };
    for reply in [MasterReply::Stores(Vec::new(), StoreId(3)), MasterReply::Lease(lease)] {
        assert_eq!(master::from_response(wire(&master::response(&Ok(reply.clone())))), Ok(Ok(reply)));
    }
}

#[test]
fn calls_to_masters_about_moves_travel_whole() {
    use fusefs_proto::convert::master;
    use fusefs_types::{
        NodeId, PartitionId, ReplicaId, VolumeId,
        cluster::{
            ClusterInfo, Duty, Heartbeat, LogEnd, MasterCall, MasterReply, MoveStatus, NodeRecord, NodeStatus,
            PartitionStatus, ReplicaReport, ReplicaStatus,
        },
        ops::Envelope,
    };
    let partition = PartitionId(3);
    let delegations = fusefs_types::cluster::DelegationCounts { living: 5, awaited: 6, recalls: 7, revoked: 8 };
    let report = ReplicaReport {
        partition,
        bytes: 1,
        received: 2,
        expected: 3,
        level: 4,
        delegations,
        ..ReplicaReport::default()
    };
    let beat = Heartbeat {
        node: NodeId(1),
        memory_used: 0,
        disk_used: 0,
        disk: None,
        replicas: vec![report],
        faults: Vec::new(),
        addresses: 0,
        sessions: Vec::new(),
        orders: 1,
        zone: "a".into(),
        suspended: 0,
        takes_plain_text: None,
    };
    for call in [
        MasterCall::Heartbeat(beat),
        MasterCall::DrainNode("a:1".into(), true),
        MasterCall::DrainNode("a:1".into(), false),
        MasterCall::RemoveNode("a:1".into()),
        MasterCall::ListPartitions(VolumeId(2)),
        MasterCall::MoveReplica(partition, "a:1".into(), "b:1".into()),
        MasterCall::TransferLeader(partition, "b:1".into()),
        MasterCall::SetReplicas("home".into(), 5),
        MasterCall::RecoverPartition(partition, "a:1".into()),
        MasterCall::RestartReplica(partition, "a:1".into()),
        MasterCall::SetTrash("home".into(), 86_400),
    ] {
        let (_, back, _) = master::from_request(wire(&master::request(&Envelope::default(), &call, 0))).unwrap();
        assert_eq!(back, call);
    }
    let moving = MoveStatus {
        partition,
        volume: "home".into(),
        from: "a:1".into(),
        to: "b:1".into(),
        why: "lost".into(),
        step: "it is being copied".into(),
        received: 5,
        expected: 6,
        left_s: 7,
    };
    let replica = ReplicaStatus {
        replica: ReplicaId(8),
        node: NodeId(9),
        addr: "a:1".into(),
        leads: true,
        applied: 10,
        bytes: 11,
        state_bytes: 15,
        trouble: "it is missing".into(),
        log: LogEnd { term: 12, index: 13 },
    };
    let members = vec![replica];
    let status = |moving| PartitionStatus {
        id: partition,
        volume: "home".into(),
        members: members.clone(),
        moving,
        executed: 14,
        delegations,
    };
    let record =
        NodeRecord { id: NodeId(1), addr: "a:1".into(), host: String::new(), capacity: 0, memory: 0, feature_level: 1 };
    let node = |duty| NodeStatus {
        record: record.clone(),
        alive: true,
        silent_ms: 0,
        replicas: 0,
        leaders: 0,
        memory_used: 0,
        disk_used: 0,
        disk: None,
        duty,
        zone: "a".into(),
        bytes: 5,
        state_bytes: 6,
    };
    let info = ClusterInfo {
        cluster: fusefs_types::ClusterId(7),
        masters: Vec::new(),
        nodes: [None, Some(Duty::Drained), Some(Duty::Leaving)].map(node).into(),
        volumes: Vec::new(),
        problems: Vec::new(),
        faults: Vec::new(),
        removals: Vec::new(),
        moves: vec![moving.clone()],
    };
    for reply in [
        MasterReply::Faults(Vec::new(), 2),
        MasterReply::Partitions(vec![status(None), status(Some(moving))]),
        MasterReply::Info(info),
    ] {
        assert_eq!(master::from_response(wire(&master::response(&Ok(reply.clone())))), Ok(Ok(reply)));
    }
}

#[test]
fn calls_about_masters_travel_whole_and_each_answer_may_name_them() {
    use fusefs_proto::convert::master;
    use fusefs_types::{
        NodeId, ReplicaId,
        cluster::{MasterCall, MasterMember, MasterReply, Member},
        ops::Envelope,
    };
    let member = |n: u64| Member { replica: ReplicaId(n), node: NodeId(n.into()), addr: format!("{n}:7000") };
    for call in [
        MasterCall::ListMasters,
        MasterCall::ChangeMasters("a:1".into(), "b:1".into()),
        MasterCall::JoinMasters(vec![member(1), member(u64::MAX)]),
    ] {
        let (_, back, _) = master::from_request(wire(&master::request(&Envelope::default(), &call, 0))).unwrap();
        assert_eq!(back, call);
    }
    let one = MasterMember {
        replica: ReplicaId(u64::MAX),
        node: NodeId(2),
        addr: "a:1".into(),
        votes: true,
        leads: true,
        up: true,
        behind: u64::MAX,
    };
    let reply = MasterReply::Masters(vec![one, MasterMember::default()]);
    let present = ["a:1".to_owned(), "b:1".to_owned()];
    let response = wire(&master::naming(master::response(&Ok(reply.clone())), &present));
    assert_eq!(master::masters_named(&response), present);
    assert_eq!(master::from_response(response), Ok(Ok(reply)));
    // Rubbish is no list of masters.
    for named in [vec!["x".repeat(1 << 20)], vec![String::new()], vec!["a:1".into(); 1_000]] {
        let mut response = master::response(&Ok(MasterReply::Ok));
        response.addresses_of_masters = named;
        assert_eq!(master::masters_named(&response), [""; 0]);
    }
}

#[test]
fn what_the_page_shows_travels_whole() {
    use fusefs_proto::convert::master;
    use fusefs_types::{
        cluster::{MasterCall, MasterReply},
        ops::Envelope,
    };
    let (_, back, _) =
        master::from_request(wire(&master::request(&Envelope::default(), &MasterCall::Overview, 0))).unwrap();
    assert_eq!(back, MasterCall::Overview);
    for seed in 0..50 {
        let reply = MasterReply::Overview(Make::new(seed).overview());
        assert_eq!(master::from_response(wire(&master::response(&Ok(reply.clone())))), Ok(Ok(reply)));
    }
}

/// Lists that grow with the cluster are longer than a message one day.
#[test]
fn long_answers_travel_in_parts() {
    use fusefs_proto::convert::master;
    use fusefs_types::{
        ClusterId, PartitionId, SessionId, Token, VolumeId,
        cluster::{ClusterInfo, MasterReply, MoveStatus, PartitionStatus, SessionStatus, VolumeRemoval},
    };
    let session = |i: u64| SessionStatus {
        session: SessionId(u128::from(i) + 1),
        volume: VolumeId(1),
        token: Token::default(),
        client: format!("host{i}"),
        leased: true,
        silent_ms: i,
        attached: (1..=1_000).map(PartitionId).collect(),
        ending: false,
        access: None,
    };
    let info = ClusterInfo {
        cluster: ClusterId(7),
        masters: vec![("m:1".into(), true, true)],
        nodes: Vec::new(),
        volumes: Vec::new(),
        problems: (0..120_000)
            .map(|i| format!("partition {i} of volume \"data\" has had no leader for 17 s").into())
            .collect(),
        faults: Vec::new(),
        removals: vec![VolumeRemoval { volume: VolumeId(3), name: "old".into(), objects: 9, removed: 4 }],
        moves: vec![MoveStatus { partition: PartitionId(3), ..MoveStatus::default() }],
    };
    let partition = |i| PartitionStatus { id: PartitionId(i), volume: "v".repeat(400), ..PartitionStatus::default() };
    let sessions = MasterReply::Sessions((0..5_000).map(session).collect());
    let partitions = MasterReply::Partitions((1..=20_000).map(partition).collect());
    for reply in [sessions, partitions, MasterReply::Info(info), MasterReply::Sessions(Vec::new()), MasterReply::Ok] {
        let reply = Ok(reply);
        let parts = master::responses(&reply);
        let mut all = Default::default();
        for part in &parts {
            assert!(part.encoded_len() < limits::GRPC_MESSAGE_BYTES_MAX / 2);
            master::join(&mut all, part).unwrap();
        }
        assert_eq!(parts.len() > 1, master::response(&reply).encoded_len() > limits::GRPC_MESSAGE_BYTES_MAX / 2);
        assert!(master::from_response(all) == Ok(reply));
    }
}

#[test]
fn calls_about_access_tokens_travel_whole() {
    use fusefs_proto::convert::master;
    use fusefs_types::{
        VolumeId,
        auth::{AccessClaim, AccessRole},
        cluster::{AccessSpec, AccessStatus, MasterCall, MasterReply},
        ops::Envelope,
    };
    let spec = |role| AccessSpec {
        role,
        note: "n".into(),
        volume: "home".into(),
        read_only: true,
        node: "node-a".into(),
        life_s: 5,
    };
    let made = AccessRole::ALL.map(|role| MasterCall::CreateToken(spec(role)));
    let others = [MasterCall::ListTokens, MasterCall::RevokeToken(u64::MAX), MasterCall::ProveNode("a.b.c".into())];
    for call in made.into_iter().chain(others) {
        let (_, back, _) = master::from_request(wire(&master::request(&Envelope::default(), &call, 0))).unwrap();
        assert_eq!(back, call);
    }
    let (role, volume, node) = (AccessRole::Volume, VolumeId(3), "node-a".to_owned());
    let claim = AccessClaim { id: u64::MAX, role, volume, read_only: true, node, expires_s: 9 };
    let status = AccessStatus { claim, note: "n".into(), volume: "home".into(), made_s: 4, trouble: "revoked".into() };
    for reply in [MasterReply::Token(bytes::Bytes::from_static(b"token")), MasterReply::Tokens(vec![status])] {
        assert_eq!(master::from_response(wire(&master::response(&Ok(reply.clone())))), Ok(Ok(reply)));
    }
}
