//! Tests that need this crate's insides: openraft's storage conformance suite, leases, checkpoints.

use crate::{
    api::{Frozen, GroupSpec, HostSettings, LogPos, Machine, Stop},
    codec,
    disk::{Disk, SimDisk, SimFault},
    hard_state::{self, HardState, ReplicaKey},
    host::{Host, HostComponents},
    log::Log,
    machine::{Cell, Sm},
    net::{MemNet, MemNetSettings, PeerBody, PeerHandler, PeerReplyBody, PeerRequest, SnapshotChunk},
    raft::{
        AppendReply, AppendRequest, LogEntry, Membership, PeerNode, SnapshotMeta, StorageError, Types, Vote, VoteReply,
        VoteRequest,
    },
    roster,
    store::LogStore,
};
use bytes::Bytes;
use fusefs_types::{Clock, ClusterId, NodeId, PartitionId, ReplicaId, Rng, cluster::Member, problems::Problems};
use openraft::{
    EntryPayload, RaftSnapshotBuilder,
    storage::{RaftLogStorage, RaftStateMachine},
    testing::{StoreBuilder, Suite},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    io::{Read, Write},
    sync::{Arc, Barrier},
    time::Duration,
};

#[derive(Clone, Default)]
struct Nothing;

impl Machine for Nothing {
    type Reply = ();
    fn apply(&mut self, _: LogPos, _: &Bytes) -> Result<(), Stop> {
        Ok(())
    }
    fn freeze(&self) -> Box<dyn Frozen> {
        Box::new(Nothing)
    }
    fn restore(&mut self, from: &mut dyn Read) -> std::io::Result<()> {
        let mut rest = Vec::new();
        from.read_to_end(&mut rest)?;
        Ok(())
    }
}

impl Frozen for Nothing {
    fn write_to(&self, out: &mut dyn Write) -> std::io::Result<()> {
        out.write_all(b"nothing")
    }
}

struct Still;

impl Clock for Still {
    fn wall_ns(&self) -> u64 {
        1
    }
    fn boot_ns(&self) -> u64 {
        1
    }
}

impl Rng for Still {
    fn next_u64(&self) -> u64 {
        7
    }
}

fn member(n: u64) -> Member {
    Member { replica: ReplicaId(n), node: NodeId(u128::from(n)), addr: format!("n{n}") }
}

fn spec(replica: u64) -> GroupSpec {
    let members = (1..=3).map(member).collect();
    GroupSpec { group: PartitionId(1), replica: ReplicaId(replica), members, label: Bytes::new() }
}

struct Builder;

impl StoreBuilder<Types, LogStore, Sm<Nothing>, ()> for Builder {
    async fn build(&self) -> Result<((), LogStore, Sm<Nothing>), StorageError> {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(Duration::ZERO));
        let log = Log::open(Arc::clone(&disk), 1, 1 << 20, true).unwrap();
        let key = ReplicaKey { group: PartitionId(1), replica: ReplicaId(0) };
        let spec = GroupSpec { replica: ReplicaId(0), ..spec(1) };
        let problems = Problems::new(Arc::new(Still));
        let cell = Cell::load(spec, Arc::new(|_| Nothing), disk, log.clone(), problems).unwrap();
        Ok(((), LogStore::new(log, key, 1), Sm(cell)))
    }
}

#[test]
fn openraft_finds_the_storage_conforming() {
    Suite::test_all(Builder).unwrap();
}

fn run<T>(f: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap().block_on(f)
}

async fn pause(ms: u64) {
    tokio::time::sleep_until(tokio::time::Instant::now() + Duration::from_millis(ms)).await;
}

async fn open(disk: &SimDisk, node: u64) -> Arc<Host<Nothing>> {
    let net = MemNet::new(1, MemNetSettings::default());
    let components = HostComponents {
        disk: Arc::new(disk.clone()),
        net: net.endpoint(NodeId(u128::from(node))),
        clock: Arc::new(Still),
        rng: Arc::new(Still),
    };
    let mut settings = HostSettings::new(ClusterId(1), NodeId(u128::from(node)));
    settings.segment_bytes = 64 << 10;
    Host::open(settings, components, Arc::new(|_| Nothing)).await.unwrap()
}

async fn ask(host: &Arc<Host<Nothing>>, to: u64, body: PeerBody) -> PeerReplyBody {
    let request = PeerRequest { group: PartitionId(1), to: ReplicaId(to), body };
    host.handle(NodeId(1), request).await.0
}

/// Membership and a first entry of replica 1's term 5.
fn leader_entries() -> AppendRequest {
    let nodes: BTreeMap<u64, PeerNode> = (1..=3).map(|n| (n, PeerNode::from(&member(n)))).collect();
    let membership = Membership::new(vec![BTreeSet::from([1, 2, 3])], nodes);
    let entries = vec![
        LogEntry { log_id: codec::log_id(0, 0), payload: EntryPayload::Membership(membership) },
        LogEntry { log_id: codec::log_id(5, 1), payload: EntryPayload::Blank },
    ];
    AppendRequest { vote: Vote::new_committed(5, 1), prev_log_id: None, entries, leader_commit: None }
}

async fn vote(host: &Arc<Host<Nothing>>) -> VoteReply {
    let request = VoteRequest::new(Vote::new(6, 3), Some(codec::log_id(5, 1)));
    match ask(host, 2, PeerBody::Vote(request)).await {
        PeerReplyBody::Vote(reply) => reply,
        other => panic!("{other:?}"),
    }
}

/// PROTOCOL 23: the promise not to vote for another replica while the leader's lease may run survives a restart.
/// Checks: PROTOCOL 23.
#[test]
fn a_follower_that_restarts_inside_a_lease_keeps_its_promise() {
    run(async {
        let disk = SimDisk::new(Duration::from_micros(100));
        let host = open(&disk, 2).await;
        host.create_group(spec(2)).await.unwrap();
        let reply = ask(&host, 2, PeerBody::Append(leader_entries())).await;
        assert!(matches!(reply, PeerReplyBody::Append(AppendReply::Success)), "{reply:?}");
        host.abort();
        let disk = disk.crash(1);
        let host = open(&disk, 2).await;
        pause(100).await;
        assert!(!vote(&host).await.vote_granted, "the vote lease was forgotten");
        let query = crate::net::PreVote { term: 6, last_log: Some(codec::log_id(5, 1)) };
        let reply = ask(&host, 2, PeerBody::PreVote(query.clone())).await;
        assert!(matches!(reply, PeerReplyBody::PreVote(false, _)), "{reply:?}");
        pause(600).await;
        let reply = ask(&host, 2, PeerBody::PreVote(query)).await;
        assert!(matches!(reply, PeerReplyBody::PreVote(true, _)), "{reply:?}");
        assert!(vote(&host).await.vote_granted);
        host.shutdown().await;
    });
}

async fn order(host: &Arc<Host<Nothing>>, term: u64, last: u64) -> bool {
    let lead = crate::net::Lead { term, last: codec::log_id(5, last) };
    match ask(host, 2, PeerBody::Lead(lead)).await {
        PeerReplyBody::Lead(campaigns) => campaigns,
        other => panic!("{other:?}"),
    }
}

/// A leader's request to take over counts in its term, and only while the leader has not gone on.
/// Checks: PROTOCOL 24.
#[test]
fn a_late_order_to_take_over_deposes_no_leader() {
    run(async {
        let host = open(&SimDisk::new(Duration::from_micros(100)), 2).await;
        host.create_group(spec(2)).await.unwrap();
        let reply = ask(&host, 2, PeerBody::Append(leader_entries())).await;
        assert!(matches!(reply, PeerReplyBody::Append(AppendReply::Success)), "{reply:?}");
        pause(10).await;
        assert!(!order(&host, 4, 1).await, "of a leader before");
        assert!(!order(&host, 5, 0).await, "the leader has gone on");
        let newer = || AppendRequest {
            vote: Vote::new_committed(6, 3),
            prev_log_id: Some(codec::log_id(5, 1)),
            entries: Vec::new(),
            leader_commit: None,
        };
        let reply = ask(&host, 2, PeerBody::Append(newer())).await;
        assert!(matches!(reply, PeerReplyBody::Append(AppendReply::Success)), "{reply:?}");
        assert!(!order(&host, 5, 1).await, "another leader was elected, and has this replica's promise");
        pause(10).await;
        assert!(order(&host, 6, 1).await);
        let reply = ask(&host, 2, PeerBody::Append(newer())).await;
        assert!(matches!(reply, PeerReplyBody::Append(AppendReply::HigherVote(_))), "{reply:?}");
        assert!(!order(&host, 6, 1).await, "the order came twice");
        host.shutdown().await;
    });
}

/// PROTOCOL 23: a stored leadership of this node itself is demoted.
/// Checks: PROTOCOL 23.
#[test]
fn a_restarted_leader_is_no_leader() {
    run(async {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(Duration::ZERO));
        let log = Log::open(disk, 1, 1 << 20, true).unwrap();
        let key = ReplicaKey { group: PartitionId(1), replica: ReplicaId(2) };
        let mut store = LogStore::new(log, key, 3);
        store.save_vote(&Vote::new_committed(5, 2)).await.unwrap();
        assert_eq!(store.read_vote().await.unwrap(), Some(Vote::new(5, 2)));
        store.save_vote(&Vote::new_committed(6, 1)).await.unwrap();
        assert_eq!(store.read_vote().await.unwrap(), Some(Vote::new_committed(6, 1)));
    });
}

/// PROTOCOL 1: a destroyed replica leaves a tombstone and its id is not used again.
/// Checks: PROTOCOL 1.
#[test]
fn a_destroyed_replica_stays_destroyed() {
    run(async {
        let disk = SimDisk::new(Duration::from_micros(100));
        let host = open(&disk, 2).await;
        host.create_group(spec(2)).await.unwrap();
        host.create_group(spec(2)).await.unwrap();
        host.destroy_group(PartitionId(1), ReplicaId(2)).await.unwrap();
        host.destroy_group(PartitionId(1), ReplicaId(2)).await.unwrap();
        host.abort();
        let host = open(&disk.crash(4), 2).await;
        assert!(host.groups().is_empty());
        let again = host.create_group(spec(2)).await;
        assert!(matches!(again, Err(crate::api::HostError::Destroyed(..))));
        let reply = ask(&host, 2, PeerBody::Append(leader_entries())).await;
        assert!(matches!(reply, PeerReplyBody::Refused(_)), "{reply:?}");
        host.shutdown().await;
    });
}

/// A replica that joins a group waits for that group's leader, whatever the order of the members, and takes no log from
/// its first entry on.
#[test]
fn a_replica_that_joins_founds_nothing_and_begins_with_a_checkpoint() {
    run(async {
        let disk = SimDisk::new(Duration::from_micros(100));
        let host = open(&disk, 1).await;
        let alone = GroupSpec { members: vec![member(1)], ..spec(1) };
        assert!(matches!(host.join_group(alone).await, Err(crate::api::HostError::Invalid(_))));
        host.join_group(spec(1)).await.unwrap();
        host.join_group(spec(1)).await.unwrap();
        host.abort();
        let host = open(&disk.crash(3), 1).await;
        pause(5000).await;
        let group = host.group(PartitionId(1)).unwrap();
        assert_eq!((group.status().last_log, group.status().term), (0, 0), "it founded a group");
        assert_eq!(group.members().len(), 3);
        let leads = |request: AppendRequest| AppendRequest { vote: Vote::new_committed(5, 2), ..request };
        let reply = ask(&host, 1, PeerBody::Append(leads(leader_entries()))).await;
        assert!(matches!(&reply, PeerReplyBody::Refused(why) if why.contains("checkpoint")), "{reply:?}");
        let heartbeat = AppendRequest { entries: Vec::new(), ..leads(leader_entries()) };
        let reply = ask(&host, 1, PeerBody::Append(heartbeat)).await;
        assert!(matches!(reply, PeerReplyBody::Append(AppendReply::Success)), "{reply:?}");
        host.shutdown().await;
    });
}

/// The earlier version drops the mark of a replica that has joined when it writes the record again.
#[test]
fn a_replica_that_joined_founds_nothing_without_its_mark_either() {
    run(async {
        let disk = SimDisk::new(Duration::from_micros(100));
        let host = open(&disk, 1).await;
        host.join_group(spec(1)).await.unwrap();
        let key = ReplicaKey { group: PartitionId(1), replica: ReplicaId(1) };
        let lsn = host.log.update(key, |s| s.joined = false).unwrap();
        host.log.flushed(lsn).await.unwrap();
        host.abort();
        let host = open(&disk.crash(3), 1).await;
        pause(5000).await;
        let status = host.group(PartitionId(1)).unwrap().status();
        assert_eq!((status.last_log, status.term), (0, 0), "it founded a group");
        host.shutdown().await;
    });
}

/// On a full disk all replicas of a node would wait.
#[test]
fn a_copy_that_would_fill_the_disk_does_not_begin() {
    run(async {
        let disk = SimDisk::new(Duration::from_micros(100));
        let host = open(&disk, 1).await;
        let group = host.join_group(spec(1)).await.unwrap();
        let begin = async |total: u64| {
            let meta = SnapshotMeta { snapshot_id: format!("{total} bytes"), ..SnapshotMeta::default() };
            let (vote, data) = (Vote::new_committed(5, 2), Bytes::new());
            ask(&host, 1, PeerBody::Snapshot(SnapshotChunk { vote, meta, total, offset: 0, crc: 0, data })).await
        };
        // Beside the copy there must be room for a checkpoint that is half as large again, and for 64 MiB of log.
        disk.fault(SimFault::FullAfter(100 << 20));
        let reply = begin(20 << 20).await;
        assert!(matches!(&reply, PeerReplyBody::Refused(why) if why.contains("no space")), "{reply:?}");
        assert!(group.refused_copy().is_some(), "the masters do not hear of it");
        let reply = begin(10 << 20).await;
        assert!(matches!(reply, PeerReplyBody::SnapshotNext(0)), "{reply:?}");
        assert_eq!(group.refused_copy(), None);
        host.shutdown().await;
    });
}

/// PROTOCOL 28: a second sync would succeed without the bytes that the first one has dropped.
/// Checks: PROTOCOL 28.
#[test]
fn a_copy_begins_anew_after_a_failed_sync() {
    const CHUNK: u64 = 256 << 10;
    run(async {
        let disk = SimDisk::new(Duration::from_micros(100));
        let host = open(&disk, 1).await;
        host.join_group(spec(1)).await.unwrap();
        let send = async |offset: u64| {
            let data = Bytes::from(vec![7; CHUNK as usize]);
            let (vote, meta, crc) = (Vote::new_committed(5, 2), SnapshotMeta::default(), crc32c::crc32c(&data));
            ask(&host, 1, PeerBody::Snapshot(SnapshotChunk { vote, meta, total: 9 * CHUNK, offset, crc, data })).await
        };
        assert!(matches!(send(0).await, PeerReplyBody::SnapshotNext(CHUNK)));
        disk.fault(SimFault::SyncFailsOnce);
        let reply = send(CHUNK).await;
        assert!(matches!(&reply, PeerReplyBody::Refused(why) if why.contains("sync failed")), "{reply:?}");
        let reply = send(CHUNK).await;
        assert!(matches!(reply, PeerReplyBody::SnapshotNext(0)), "{reply:?}");
        assert!(matches!(send(0).await, PeerReplyBody::SnapshotNext(CHUNK)));
        host.shutdown().await;
    });
}

/// A leader that was replaced goes on sending its checkpoint. The next leader's copy does not begin anew for that.
#[test]
fn a_copy_of_a_leader_before_does_not_disturb_the_present_one() {
    run(async {
        let host = open(&SimDisk::new(Duration::from_micros(100)), 1).await;
        host.join_group(spec(1)).await.unwrap();
        let send = async |term: u64, offset: u64| {
            let data = Bytes::from_static(b"part");
            let meta = SnapshotMeta { snapshot_id: format!("of term {term}"), ..SnapshotMeta::default() };
            let (vote, crc) = (Vote::new_committed(term, 2), crc32c::crc32c(&data));
            ask(&host, 1, PeerBody::Snapshot(SnapshotChunk { vote, meta, total: 100, offset, crc, data })).await
        };
        assert!(matches!(send(5, 0).await, PeerReplyBody::SnapshotNext(4)));
        assert!(matches!(send(6, 0).await, PeerReplyBody::SnapshotNext(4)));
        let reply = send(5, 4).await;
        assert!(matches!(reply, PeerReplyBody::SnapshotDone(vote) if vote == Vote::new_committed(6, 2)), "{reply:?}");
        assert!(matches!(send(6, 4).await, PeerReplyBody::SnapshotNext(8)));
        host.shutdown().await;
    });
}

/// A replica that was alone got a second voter, and its log lost the record that says so: it must not go on alone.
#[test]
fn a_damaged_replica_is_alone_only_if_the_copy_says_so_too() {
    run(async {
        let disk = SimDisk::new(Duration::from_micros(100));
        let host = open(&disk, 1).await;
        let alone = GroupSpec { members: vec![member(1)], ..spec(1) };
        host.create_group(alone).await.unwrap();
        let key = ReplicaKey { group: PartitionId(1), replica: ReplicaId(1) };
        host.log.spoilt(key);
        host.judge_damage().await.unwrap();
        assert!(!host.lost(key.group, key.replica), "there is no other replica to ask");
        roster::keep(&disk, &GroupSpec { members: vec![member(1), member(2)], ..spec(1) }).unwrap();
        host.log.spoilt(key);
        host.judge_damage().await.unwrap();
        assert!(host.lost(key.group, key.replica), "the other voter may have what is damaged here");
        host.shutdown().await;
    });
}

/// What the log says of a replica survives, in each combination.
#[test]
fn marks_of_a_replica_are_read_as_written() {
    for mark in 0..8_u8 {
        let (tombstone, lost, joined) = (mark & 1 != 0, mark & 2 != 0, mark & 4 != 0);
        let state = HardState { tombstone, lost, joined, spec: Some(spec(2)), ..HardState::default() };
        let mut bytes = Vec::new();
        hard_state::put_state(&mut bytes, &state);
        assert_eq!(hard_state::get_state(bytes.into()), Ok(state));
    }
}

/// Counts commands, and stops within the 590th until the test lets it go on.
#[derive(Clone)]
struct Gated {
    count: u64,
    /// Bytes that each command copies.
    copies: u64,
    inside: Arc<Barrier>,
    go_on: Arc<Barrier>,
}

impl Machine for Gated {
    type Reply = ();
    fn apply(&mut self, _: LogPos, _: &Bytes) -> Result<(), Stop> {
        self.count += 1;
        if self.count == 590 {
            self.inside.wait();
            self.go_on.wait();
        }
        Ok(())
    }
    fn copied_bytes(&self) -> u64 {
        self.count * self.copies
    }
    fn view(&self) -> Option<Gated> {
        Some(self.clone())
    }
    fn freeze(&self) -> Box<dyn Frozen> {
        Box::new(Nothing)
    }
    fn restore(&mut self, _: &mut dyn Read) -> std::io::Result<()> {
        Ok(())
    }
}

/// Applies 600 commands in entries of `per_entry`, and calls `within` during the 590th. Its second argument is the
/// number of machines that exist.
fn while_applying(copies: u64, per_entry: u64, within: impl FnOnce(&Arc<Cell<Gated>>, usize)) {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _inside_of_it = runtime.enter();
    let (inside, go_on) = (Arc::new(Barrier::new(2)), Arc::new(Barrier::new(2)));
    let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(Duration::ZERO));
    let log = Log::open(Arc::clone(&disk), 1, 1 << 20, true).unwrap();
    let empty = Gated { count: 0, copies, inside: Arc::clone(&inside), go_on: Arc::clone(&go_on) };
    let cell =
        Cell::load(spec(1), Arc::new(move |_| empty.clone()), disk, log, Problems::new(Arc::new(Still))).unwrap();
    let entry = move |index| {
        let batch = crate::raft::Batch {
            payloads: vec![Bytes::from_static(b"x"); per_entry as usize].into(),
            ..Default::default()
        };
        LogEntry { log_id: codec::log_id(1, index), payload: EntryPayload::Normal(batch) }
    };
    let mut machine = Sm(Arc::clone(&cell));
    let applying = std::thread::spawn(move || {
        futures::executor::block_on(machine.apply((0..600 / per_entry).map(entry).collect::<Vec<_>>())).unwrap().len()
    });
    inside.wait();
    within(&cell, Arc::strong_count(&inside) - 2); // without this function's, and that of the empty machine
    go_on.wait();
    assert_eq!((applying.join().unwrap() as u64, cell.read(|m| m.count)), (600 / per_entry, 600));
}

fn read_at_once(cell: &Arc<Cell<Gated>>) -> u64 {
    let ((tell, told), reading) = (std::sync::mpsc::channel(), Arc::clone(cell));
    std::thread::spawn(move || tell.send(reading.read(|m| m.count)));
    told.recv_timeout(Duration::from_secs(20)).expect("a reader waits for the batch")
}

/// After a restart all that the log holds is one batch.
#[test]
fn readers_do_not_wait_for_a_long_batch() {
    while_applying(0, 30, |cell, _| {
        assert_eq!(read_at_once(cell), 540, "what whole slices did, and nothing of the one that runs");
    });
}

#[test]
fn a_view_holds_no_more_than_a_megabyte_that_commands_have_replaced() {
    while_applying(100 << 10, 1, |cell, machines| assert_eq!((machines, read_at_once(cell)), (2, 583)));
    while_applying(100 << 10, 30, |_, machines| assert_eq!(machines, 1, "an entry is not cut, so its view goes"));
}

/// A group that shrank to one voter and was restarted: no other disk holds what it acknowledges.
#[test]
fn a_lone_voter_waits_for_its_disk_whatever_it_was_created_with() {
    run(async {
        let disk = SimDisk::new(Duration::from_micros(100));
        let host = open(&disk, 2).await;
        host.create_group(spec(2)).await.unwrap();
        let nodes: BTreeMap<u64, PeerNode> = (1..=3).map(|n| (n, PeerNode::from(&member(n)))).collect();
        let alone = Membership::new(vec![BTreeSet::from([2])], nodes);
        let mut request = leader_entries();
        request.entries[0].payload = EntryPayload::Membership(alone);
        request.leader_commit = Some(codec::log_id(5, 1));
        let reply = ask(&host, 2, PeerBody::Append(request)).await;
        assert!(matches!(reply, PeerReplyBody::Append(AppendReply::Success)), "{reply:?}");
        host.abort();
        let disk = disk.kill();
        let host = open(&disk, 2).await;
        let group = host.group(PartitionId(1)).unwrap();
        for _ in 0..100 {
            if group.status().ready {
                break;
            }
            pause(100).await;
        }
        assert_eq!(group.propose(Bytes::from_static(b"a")).await, Ok(()));
        disk.fault(SimFault::Slow(u32::MAX));
        let reply = group.propose(Bytes::from_static(b"b")).await;
        assert!(reply.is_err(), "acknowledged, and on no disk");
    });
}

#[test]
fn a_disk_that_hangs_does_not_keep_a_node_from_ending() {
    run(async {
        let disk = SimDisk::new(Duration::from_micros(100));
        let host = open(&disk, 1).await;
        let alone = GroupSpec { members: vec![member(1)], ..spec(1) };
        host.create_group(alone).await.unwrap();
        disk.fault(SimFault::Slow(u32::MAX));
        let begun = tokio::time::Instant::now();
        let ended = tokio::time::timeout(Duration::from_secs(60), host.shutdown()).await;
        assert!(ended.is_ok() && begun.elapsed() < Duration::from_secs(10), "it took {:?}", begun.elapsed());
    });
}

/// A checkpoint that is being written while its replica is destroyed leaves no file.
#[test]
fn a_late_checkpoint_of_a_destroyed_replica_goes() {
    run(async {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(Duration::ZERO));
        let log = Log::open(Arc::clone(&disk), 1, 1 << 20, true).unwrap();
        let key = ReplicaKey { group: PartitionId(1), replica: ReplicaId(1) };
        let problems = Problems::new(Arc::new(Still));
        let cell = Cell::load(spec(1), Arc::new(|_| Nothing), Arc::clone(&disk), log.clone(), problems).unwrap();
        let mut builder = Sm(cell).get_snapshot_builder().await;
        log.update(key, |s| s.tombstone = true).unwrap();
        crate::checkpoint::remove_all(disk.as_ref(), key).unwrap();
        let _ = builder.build_snapshot().await;
        assert_eq!(disk.list("ckpt").unwrap(), [""; 0]);
    });
}

proptest::proptest! {
    /// Random bytes to every decoder: an error, never a panic.
    #[test]
    fn decoders_never_panic(
        bytes in proptest::collection::vec(proptest::prelude::any::<u8>(), 0..300),
        kind in 0..17u8
    ) {
        let mut framed = vec![codec::VERSION, kind];
        framed.extend(&bytes);
        for candidate in [bytes.clone(), framed] {
            let candidate = Bytes::from(candidate);
            let _ = crate::net::codec::decode_request(1, 1, candidate.clone());
            let _ = crate::net::codec::decode_reply(candidate.clone());
            let _ = hard_state::get_state(candidate.clone());
            let _ = crate::log::format::get_record(0, &mut candidate.clone());
            let _ = codec::get_entry(&mut codec::ByteReader(candidate.clone()));
        }
    }
}
