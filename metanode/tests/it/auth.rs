//! Unauthenticated clients get nothing (PROTOCOL 50).

use crate::{
    server::{TOKEN, http, master, replica, run, session_envelope, settings},
    world::{CLUSTER, Client, LISTED_TOKEN, VOLUME, World, create, name},
};
use bytes::Bytes;
use fusefs_listener::CREDENTIAL_METADATA;
use fusefs_meta_client::{GrpcTransport, Transport};
use fusefs_metanode::MetanodeSettings;
use fusefs_proto::raft::v1::{PeerFrame, peer_client::PeerClient};
use fusefs_types::{
    ClusterId, FsError, Ino, NodeId, PartitionId, ReplicaId, SessionId, VolumeId,
    auth::{AccessClaim, AccessRole, ClusterToken, MountClaim},
    backup::{ImageStore, PointStep, ReplicaSeed},
    check::{CheckQuery, Mend},
    cluster::{LogEnd, MasterCall, MemberChange, MembersAt, NodeCall, ReplicaSpec},
    ops::{Envelope, NewNode, Read, Rename, RenameMode, Reply, Write},
    tree::TreeQuery,
    txn::{Internal, TxnId, TxnMessage, TxnStep},
    write_behind::WriteBehindBatch,
};
use std::{collections::BTreeMap, sync::atomic::Ordering, time::Duration};
use tonic::{Code, Request, metadata::MetadataValue};

/// Checks: SEMANTICS authentication.
#[tokio::test(start_paused = true)]
async fn unauthenticated_callers_and_wrong_sessions_are_refused_before_anything_else() {
    let token = ClusterToken::new(b"0123456789abcdef0123").unwrap();
    let world = World::with_token(1, 1, Some(token.clone())).await;
    let client = Client::new(&world, 1);
    client.create(Ino::ROOT, "mine", NewNode::File).await.unwrap();
    let node = world.node(0);

    let good = client.envelope(Some(client.op()));
    let no_credential = Envelope { credential: Bytes::new(), ..good.clone() };
    let other_session = Envelope { session: SessionId(2), ..good.clone() };
    let wrong = Envelope { credential: Bytes::from_static(b"0123456789abcdef0124"), ..good.clone() };
    for bad in [no_credential, other_session, wrong] {
        let e = node.write(bad.clone(), create(Ino::ROOT, "x", NewNode::File)).await.unwrap_err();
        assert_eq!(e, FsError::Unauthenticated.into());
        let e = node.read(bad.clone(), PartitionId(0), Read::GetAttr { ino: Ino::ROOT }).await.unwrap_err();
        assert_eq!(e, FsError::Unauthenticated.into());
        let e = node.call(bad.clone(), NodeCall::Fsck(PartitionId(1))).await.unwrap_err();
        assert_eq!(e, FsError::Unauthenticated.into());
        assert_eq!(node.open_stream(&bad).err(), Some(FsError::Unauthenticated.into()));
    }
    // A session's own secret does not admit it to the calls of masters and metanodes.
    let e = node.call(good.clone(), NodeCall::Fsck(PartitionId(1))).await.unwrap_err();
    assert_eq!(e, FsError::Unauthenticated.into());
    let elsewhere = Envelope { cluster: ClusterId(CLUSTER.0 + 1), ..good };
    let e = node.read(elsewhere, PartitionId(0), Read::GetAttr { ino: Ino::ROOT }).await.unwrap_err();
    assert_eq!(e, FsError::WrongCluster.into());
}

/// The token file has reached one of two metanodes. Each leads one of the partitions, so they need each other.
/// Checks: SEMANTICS rotation.
#[tokio::test(start_paused = true)]
async fn metanodes_with_the_old_and_the_new_token_work_together() {
    let [old, new] = [b"0123456789abcdef-old", b"0123456789abcdef-new"].map(|t| ClusterToken::new(t).unwrap());
    let world = World::apart_with_token(old).await;
    let client = Client::new(&world, 1);
    let there = client.directory_in(2, "d").await;
    let file = client.create(Ino::ROOT, "f", NewNode::File).await.unwrap();
    assert!(world.tokens.lock()[&0].learn(vec![new]));
    for (parent, new_parent) in [(Ino::ROOT, there), (there, Ino::ROOT)] {
        let mode = RenameMode::Replace;
        let to = Rename { parent, name: name("f"), new_parent, new_name: name("f"), mode };
        let moved = tokio::time::timeout(Duration::from_secs(5), client.write(Write::Rename(to))).await;
        moved.expect("they refuse each other").unwrap();
        assert_eq!(client.lookup(new_parent, "f").await, Ok(Some(file.ino)));
    }
}

fn access_token(token: &ClusterToken, id: u64, role: AccessRole, expires_s: u64) -> Bytes {
    token.access_token(&AccessClaim { id, role, volume: VolumeId(0), read_only: false, node: String::new(), expires_s })
}

/// Checks: SEMANTICS token-scope.
#[tokio::test(start_paused = true)]
async fn monitoring_goes_on_without_masters_with_a_token_that_they_took_last() {
    let token = ClusterToken::new(b"0123456789abcdef0123").unwrap();
    let world = World::with_token(1, 1, Some(token.clone())).await;
    let (node, net) = (world.node(0), &world.net);
    let read = async |expires_s| {
        tokio::time::advance(Duration::from_secs(11)).await; // the masters' last confirmation is old
        let credential = access_token(&token, LISTED_TOKEN, AccessRole::Metrics, expires_s);
        node.admit_reader(&Envelope { credential, ..Envelope::default() }).await
    };
    let (unknown, refused) = (Err(FsError::Unavailable), Err(FsError::Unauthenticated));
    for (away, revoked, expires_s, reply) in [
        (true, false, u64::MAX, unknown),
        (false, false, u64::MAX, Ok(())),
        (true, false, u64::MAX, Ok(())),
        (true, false, 1, refused),
        (false, true, u64::MAX, refused),
        (true, true, u64::MAX, unknown),
    ] {
        net.masterless.store(away, Ordering::Relaxed);
        net.revoked.store(revoked, Ordering::Relaxed);
        let _ = read(expires_s).await; // a metanode looks in the background whether masters are back
        assert_eq!(read(expires_s).await, reply, "masters away: {away}, revoked: {revoked}, end: {expires_s}");
    }
}

/// The token of `metrics_token_file`.
const MONITORING: &[u8] = b"a-token-for-monitoring";
/// No metanode of the test has it: what is allowed changes nothing.
const NOWHERE: PartitionId = PartitionId(99);

/// Who may ask a metanode for what: c = the cluster token, s = a session, m = a mount token, f = the token of
/// `metrics_token_file`; access tokens: a = admin, o = operator, v = user of the volume, r = reader of metrics,
/// n = a node plugin, x = an admin's that was revoked; - = no token, w = that of another cluster, t = the secret of
/// another session.
const TABLE: &[(&str, &str)] = &[
    ("write", "cs"),
    ("read", "cs"),
    ("read of usage", "csao"),
    ("answered", "cs"),
    ("stream", "cs"),
    ("stream of another metanode", "cs"),
    // The masters decide.
    ("call for the masters", "csmaovrnx"),
    ("step of a transaction", "c"),
    ("raft", "c"),
    ("/metrics", "cfaor"),
    ("/healthz", "csmfaovrnx-wt"),
    ("/readyz", "csmfaovrnx-wt"),
    ("create replica", "c"),
    ("destroy replica", "c"),
    ("mend", "ca"),
    ("end session", "ca"),
    ("another command", "c"),
    ("list objects", "ca"),
    ("living objects", "ca"),
    ("fsck", "ca"),
    ("check", "ca"),
    ("digest", "c"),
    ("join replica", "c"),
    ("members", "c"),
    ("change members", "c"),
    ("hand over", "c"),
    ("recover replica", "c"),
    ("restart replica", "c"),
    ("count tree", "c"),
    ("holders", "c"),
    ("loads", "cao"),
    ("point", "c"),
    ("seed replica", "c"),
    ("object lives", "ca"),
    ("files of", "ca"),
];

fn every_credential(session: SessionId) -> Vec<(char, Bytes)> {
    let token = ClusterToken::new(TOKEN).unwrap();
    let listed = |role| access_token(&token, LISTED_TOKEN, role, u64::MAX);
    let mount = MountClaim { volume: VOLUME, generation: 1, node: "node".into(), expires_s: u64::MAX };
    vec![
        ('c', token.credential()),
        ('s', session_envelope(session, 0).credential),
        ('m', token.mount_token(&mount)),
        ('f', Bytes::from_static(MONITORING)),
        ('a', listed(AccessRole::Admin)),
        ('o', listed(AccessRole::Operator)),
        ('v', listed(AccessRole::Volume)),
        ('r', listed(AccessRole::Metrics)),
        ('n', listed(AccessRole::Node)),
        ('x', access_token(&token, LISTED_TOKEN + 1, AccessRole::Admin, u64::MAX)),
        ('-', Bytes::new()),
        ('w', Bytes::from_static(b"a-token-of-another-cluster")),
        ('t', session_envelope(SessionId(session.0 + 1), 0).credential),
    ]
}

/// Its row in the table. A new call does not compile before it has one; it belongs into [`every_order`], too.
fn row(command: &NodeCall) -> &'static str {
    match command {
        NodeCall::CreateReplica(_) => "create replica",
        NodeCall::DestroyReplica(..) => "destroy replica",
        NodeCall::Command(_, Internal::Mend(_)) => "mend",
        NodeCall::Command(_, Internal::EndSession { .. }) => "end session",
        NodeCall::Command(..) => "another command",
        NodeCall::ListObjects(..) => "list objects",
        NodeCall::LivingObjects(..) => "living objects",
        NodeCall::Fsck(_) => "fsck",
        NodeCall::Check(..) => "check",
        NodeCall::Digest(_) => "digest",
        NodeCall::JoinReplica(_) => "join replica",
        NodeCall::Members(_) => "members",
        NodeCall::ChangeMembers(..) => "change members",
        NodeCall::TransferLeader(..) => "hand over",
        NodeCall::RecoverReplica(..) => "recover replica",
        NodeCall::RestartReplica(..) => "restart replica",
        NodeCall::CountTree(..) => "count tree",
        NodeCall::Openers(..) => "holders",
        NodeCall::Loads => "loads",
        NodeCall::Point(..) => "point",
        NodeCall::SeedReplica(..) => "seed replica",
        NodeCall::ObjectLives(..) => "object lives",
        NodeCall::FilesOf(..) => "files of",
    }
}

fn every_order(spec: &ReplicaSpec) -> Vec<NodeCall> {
    let mut spec = ReplicaSpec { partition: NOWHERE, ..spec.clone() };
    spec.members[0].node = NodeId(1);
    let one = ReplicaId(1);
    let at =
        ImageStore { store: spec.store.clone(), credentials: spec.credentials.clone(), family: Default::default() };
    let seed = ReplicaSeed { at, image: Default::default(), rebirth: Default::default() };
    vec![
        NodeCall::CreateReplica(spec.clone()),
        NodeCall::DestroyReplica(NOWHERE, one, NodeId(1)),
        NodeCall::Command(NOWHERE, Internal::Mend(Mend::FenceNames { mended: 0 })),
        NodeCall::Command(NOWHERE, Internal::EndSession { session: SessionId(9), revoked: true }),
        NodeCall::Command(NOWHERE, Internal::Credit { bytes: 1, inodes: 1 }),
        NodeCall::ListObjects(NOWHERE, None, 1),
        NodeCall::LivingObjects(NOWHERE, None, 1),
        NodeCall::Fsck(NOWHERE),
        NodeCall::Check(NOWHERE, CheckQuery::Marks),
        NodeCall::Digest(NOWHERE),
        NodeCall::JoinReplica(spec.clone()),
        NodeCall::Members(NOWHERE),
        NodeCall::ChangeMembers(NOWHERE, MembersAt::default(), MemberChange::Settle),
        NodeCall::TransferLeader(NOWHERE, one),
        NodeCall::RecoverReplica(NOWHERE, one, ReplicaId(2), LogEnd::default()),
        NodeCall::RestartReplica(NOWHERE, one),
        NodeCall::CountTree(NOWHERE, TreeQuery { dirs: vec![Ino::ROOT], from: 0, files: vec![] }),
        NodeCall::Openers(NOWHERE, Ino::ROOT),
        NodeCall::Loads,
        NodeCall::Point(NOWHERE, PointStep::Hold),
        NodeCall::SeedReplica(spec, Box::new(seed)),
        NodeCall::ObjectLives(NOWHERE, None, 1),
        NodeCall::FilesOf(NOWHERE, vec![]),
    ]
}

/// Whether the sender got past the check of its credential.
fn let_in<T>(reply: Reply<T>) -> bool {
    reply.result.err().is_none_or(|refusal| refusal.error != FsError::Unauthenticated)
}

/// Requests everything but commands; returns each row of the table, and whether the sender was admitted.
async fn ask_all_services(addr: &str, asker: &Envelope) -> Vec<(&'static str, bool)> {
    let (t, own) = (GrpcTransport::new(), || asker.clone());
    let (session, token) = (asker.session, asker.token);
    let batch = WriteBehindBatch { session, token, delegation: 1, first: 1, ops: vec![], ends: false };
    let (txn, step) = (TxnId { coordinator: NOWHERE, seq: 1 }, TxnStep::Abort(Ino::ROOT.into()));
    let step = TxnMessage { txn, part: 0, floor: 0, session, project: 0, step };
    let streams = async |asker| t.events(addr, asker).await.err().is_none_or(|e| e.error != FsError::Unauthenticated);
    let passed = t.pass_master(addr, own(), &MasterCall::GetMap(VOLUME)).await.unwrap();
    let mut raft = Request::new(futures::stream::empty::<PeerFrame>());
    raft.metadata_mut().insert_bin(CREDENTIAL_METADATA, MetadataValue::from_bytes(&asker.credential));
    let talked = PeerClient::connect(format!("http://{addr}")).await.unwrap().talk(raft).await;
    let mut all = vec![
        ("write", let_in(t.write(addr, own(), &create(Ino::ROOT, "x", NewNode::File)).await.unwrap())),
        ("read", let_in(t.read(addr, own(), NOWHERE, &Read::GetAttr { ino: Ino::ROOT }).await.unwrap())),
        ("read of usage", let_in(t.read(addr, own(), NOWHERE, &Read::StatFs).await.unwrap())),
        ("answered", let_in(t.write_behind(addr, own(), NOWHERE, &batch, &[]).await.unwrap())),
        ("stream", streams(own()).await),
        ("stream of another metanode", streams(Envelope { relay: "elsewhere:1".into(), ..own() }).await),
        ("call for the masters", passed.is_ok()),
        ("step of a transaction", let_in(t.peer(addr, own(), &step).await.unwrap())),
        ("raft", talked.err().is_none_or(|status| status.code() != Code::Unauthenticated)),
    ];
    // A session's secret is no text, and fits into no header as it is.
    let bearer = asker.credential.escape_ascii().to_string();
    for path in ["/metrics", "/healthz", "/readyz"] {
        let reply = http(addr, path, bearer.as_bytes()).await;
        assert!(["200", "401"].contains(&&reply[9..12]), "{path}: {reply}");
        all.push((path, &reply[9..12] == "200"));
    }
    all
}

/// Checks: PROTOCOL 50; SEMANTICS token-scope.
#[tokio::test]
async fn every_service_of_a_metanode_is_open_exactly_where_the_table_says() {
    let dir = tempfile::tempdir().unwrap();
    let monitoring = dir.path().join("monitoring");
    std::fs::write(&monitoring, MONITORING).unwrap();
    let usual = settings(dir.path(), &master(ClusterId(8)).await);
    let running = run(MetanodeSettings { metrics_token_file: Some(monitoring), ..usual }).await;
    let (session, t, mut found) = (SessionId(7), GrpcTransport::new(), BTreeMap::<&str, String>::new());
    for (letter, credential) in every_credential(session) {
        let asker = Envelope { credential, ..session_envelope(session, 1) };
        let mut replies = ask_all_services(&running.addr, &asker).await;
        for command in every_order(&replica(&running)) {
            replies.push((row(&command), let_in(t.node(&running.addr, asker.clone(), &command).await.unwrap())));
        }
        for (row, let_in) in replies {
            found.entry(row).or_default().extend(let_in.then_some(letter));
        }
    }
    assert_eq!(found, TABLE.iter().map(|(row, who)| (*row, (*who).to_owned())).collect());
    running.end().await.unwrap();
}
