//! Commands from the master that make and destroy replicas.

use crate::world::*;
use fusefs_types::{
    FsError, FsResult, Ino, KeyRange, NodeId, PartitionId, ReplicaId,
    cluster::{Member, MemberChange, NodeCall, NodeReply, ReplicaSpec, SessionStatus, StoreCredentials},
    ops::NewNode,
};
use std::{sync::atomic::Ordering, time::Duration};
use tokio::time::Instant;

const ONE: PartitionId = PartitionId(1);
/// Its replica on node 0, and the one that joins on node 2.
const OLD: ReplicaId = ReplicaId(11);
const NEW: ReplicaId = ReplicaId(19);

/// A third partition of the volume on node 0 alone.
fn spec() -> ReplicaSpec {
    ReplicaSpec {
        partition: PartitionId(3),
        replica: ReplicaId(31),
        volume: VOLUME,
        members: vec![Member { replica: ReplicaId(31), node: node_id(0), addr: addr(0) }],
        ranges: vec![KeyRange::inos(2 * SPAN, 3 * SPAN)],
        hash_key: [9; 16],
        store: store(),
        credentials: StoreCredentials::default(),
    }
}

/// Checks: SEMANTICS server-disks.
#[tokio::test(start_paused = true)]
async fn a_replica_is_made_once_and_never_from_a_number_that_means_something_else() {
    let world = World::new(1, 2).await;
    let node = world.node(0);
    let before = node.background_tasks();
    let (a, b) = tokio::join!(
        world.command(0, NodeCall::CreateReplica(spec())),
        world.command(0, NodeCall::CreateReplica(spec()))
    );
    assert_eq!((a, b), (Ok(NodeReply::Ok), Ok(NodeReply::Ok)));
    let added = node.background_tasks() - before;
    world.command(0, NodeCall::CreateReplica(spec())).await.unwrap();
    assert_eq!(node.background_tasks() - before, added);
    let other = ReplicaSpec { partition: PartitionId(4), replica: ReplicaId(41), ..spec() };
    let other = ReplicaSpec {
        members: vec![Member { replica: ReplicaId(41), ..spec().members[0].clone() }],
        ranges: vec![KeyRange::inos(3 * SPAN, 4 * SPAN)],
        ..other
    };
    world.command(0, NodeCall::CreateReplica(other)).await.unwrap();
    assert_eq!(node.background_tasks() - before, 2 * added, "two tries took one replica into service twice");

    let moved = vec![Member { node: NodeId(9), ..spec().members[0].clone() }];
    for (what, wrong) in [
        ("volume", ReplicaSpec { volume: fusefs_types::VolumeId(6), ..spec() }),
        ("ranges", ReplicaSpec { ranges: vec![KeyRange::inos(0, SPAN)], ..spec() }),
        ("hash key", ReplicaSpec { hash_key: [8; 16], ..spec() }),
        ("replica", ReplicaSpec { replica: ReplicaId(32), members: vec![], ..spec() }),
        ("node", ReplicaSpec { members: moved.clone(), ..spec() }),
        ("node of a new one", ReplicaSpec { partition: PartitionId(5), members: moved, ..spec() }),
        ("volume number", ReplicaSpec { partition: PartitionId(5), hash_key: [8; 16], ..spec() }),
    ] {
        let refused = world.command(0, NodeCall::CreateReplica(wrong)).await.unwrap_err();
        assert_eq!(refused.error, FsError::Exists, "{what}");
    }
    assert!(node.host().group(PartitionId(5)).is_none());
}

#[tokio::test(start_paused = true)]
async fn only_the_node_that_is_named_destroys() {
    let world = World::new(1, 1).await;
    let group = || world.node(0).host().group(PartitionId(1));
    let call = |node| NodeCall::DestroyReplica(PartitionId(1), ReplicaId(11), node);
    assert_eq!(world.command(0, call(NodeId(5))).await.unwrap_err().error, FsError::NotFound);
    assert!(group().is_some());
    world.command(0, call(node_id(0))).await.unwrap();
    assert!(group().is_none());
    world.command(0, call(node_id(0))).await.unwrap();
}

fn member(replica: ReplicaId, node: usize) -> Member {
    Member { replica, node: node_id(node), addr: addr(node) }
}

/// Node 2 joins the first partition, which node 0 has alone.
fn joining() -> ReplicaSpec {
    let members = vec![member(OLD, 0), member(NEW, 2)];
    ReplicaSpec { partition: ONE, replica: NEW, members, ranges: vec![KeyRange::inos(0, SPAN)], ..spec() }
}

#[tokio::test(start_paused = true)]
async fn a_replica_joins_once_where_it_is_meant_to_and_founds_nothing() {
    let world = World::apart_beside_a_third().await;
    let join = |node| world.command(node, NodeCall::JoinReplica(joining()));
    assert_eq!(join(1).await.unwrap_err().error, FsError::Exists, "it is meant for another node");
    join(2).await.unwrap();
    let tasks = world.node(2).background_tasks();
    join(2).await.unwrap();
    assert_eq!(world.node(2).background_tasks(), tasks, "two orders took one replica into service twice");
    let twice = ReplicaSpec { replica: ReplicaId(18), members: vec![member(ReplicaId(18), 2)], ..joining() };
    assert_eq!(world.command(2, NodeCall::JoinReplica(twice)).await.unwrap_err().error, FsError::Exists);

    tokio::time::sleep_until(Instant::now() + Duration::from_secs(10)).await;
    let status = world.node(2).host().group(ONE).unwrap().status();
    assert!(!status.is_leader && status.applied == 0, "its group does not know it yet: {status:?}");
    let asked = world.command(2, NodeCall::Members(ONE)).await.unwrap_err();
    assert_eq!(asked.error, FsError::NotLeader);

    world.command(2, NodeCall::DestroyReplica(ONE, NEW, node_id(2))).await.unwrap();
    assert_eq!(join(2).await.unwrap_err().error, FsError::Exists, "a destroyed one never comes back");
}

#[tokio::test(start_paused = true)]
async fn a_replica_joins_only_when_the_masters_have_said_which_sessions_ended() {
    let world = World::apart_beside_a_third().await;
    world.net.masterless.store(true, Ordering::Relaxed);
    let join = || world.command(2, NodeCall::JoinReplica(joining()));
    assert_eq!(join().await.unwrap_err().error, FsError::Unavailable);
    world.net.masterless.store(false, Ordering::Relaxed);
    join().await.unwrap();
}

/// After a refusal the masters would pass the node over for minutes.
#[tokio::test(start_paused = true)]
async fn a_node_that_is_being_stopped_is_asked_again_for_a_replica() {
    let world = World::apart_beside_a_third().await;
    world.node(2).shutdown().await;
    assert_eq!(world.command(2, NodeCall::JoinReplica(joining())).await.unwrap_err().error, FsError::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn a_full_node_takes_no_replica_of_an_old_group() {
    let world = World::apart().await;
    world.memory.store(1, Ordering::Relaxed);
    world.stop(0).await;
    world.start(0).await;
    world.leader(ONE).await;
    world.node(0).measure();
    let two = PartitionId(2);
    let joining = ReplicaSpec {
        partition: two,
        replica: ReplicaId(29),
        members: vec![member(ReplicaId(22), 1), member(ReplicaId(29), 0)],
        ranges: vec![KeyRange::inos(SPAN, 2 * SPAN)],
        ..spec()
    };
    assert_eq!(world.command(0, NodeCall::JoinReplica(joining)).await.unwrap_err().error, FsError::NoSpace);
    assert!(world.node(0).host().group(two).is_none());
}

/// Changes the members of the first partition as the masters do: they query them, and name them in the command.
async fn order_members(world: &World, change: MemberChange) {
    let taken = || async {
        let leader = world.leader(ONE).await;
        let Ok(NodeReply::Members(now)) = world.command(leader, NodeCall::Members(ONE)).await else { return false };
        now.settled && world.command(leader, NodeCall::ChangeMembers(ONE, now.at, change.clone())).await.is_ok()
    };
    eventually("an order that is taken", taken).await;
}

/// Moves the first partition from node 0 to node 2. Then a client writes whose session the masters had ended before,
/// while the group could not learn of it.
async fn write_after_a_move(joins_unfenced: bool) -> FsResult<()> {
    let world = World::apart_beside_a_third().await;
    world.injected.lock().joins_unfenced = joins_unfenced;
    world.stop(2).await;
    world.start(2).await;
    let client = Client::new(&world, 1);
    client.create(Ino::ROOT, "before", NewNode::File).await?;
    *world.net.sessions.lock() = vec![SessionStatus {
        session: client.session,
        volume: VOLUME,
        token: client.token,
        client: "gone".into(),
        leased: false,
        silent_ms: 0,
        attached: vec![ONE],
        ending: true,
        access: None,
    }];
    world.command(2, NodeCall::JoinReplica(joining())).await.unwrap();
    order_members(&world, MemberChange::AddLearner(member(NEW, 2))).await;
    order_members(&world, MemberChange::Voters(vec![OLD, NEW])).await;
    let handed = || async { world.command(world.leader(ONE).await, NodeCall::TransferLeader(ONE, NEW)).await.is_ok() };
    eventually("a leader that hands over", handed).await;
    order_members(&world, MemberChange::Voters(vec![NEW])).await;
    world.command(0, NodeCall::DestroyReplica(ONE, OLD, node_id(0))).await.unwrap();
    assert_eq!(world.leader(ONE).await, 2);
    client.create(Ino::ROOT, "after", NewNode::File).await.map(drop)
}

/// Checks: PROTOCOL 14.
#[tokio::test(start_paused = true)]
async fn a_replica_that_joined_refuses_sessions_that_had_ended_before() {
    assert_eq!(write_after_a_move(false).await, Err(FsError::Stale));
    assert_eq!(write_after_a_move(true).await, Ok(()), "this test does not see the bug that was planted");
}

/// Only the lost replicas had the end of a session, and the masters have forgotten it since.
#[tokio::test(start_paused = true)]
async fn a_replica_that_goes_on_alone_refuses_sessions_that_the_masters_do_not_know() {
    let world = World::new(3, 1).await;
    let (ended, living) = (Client::new(&world, 1), Client::new(&world, 2));
    for client in [&ended, &living] {
        client.create(Ino::ROOT, &format!("of-{}", client.session), NewNode::File).await.unwrap();
    }
    let end = |node: usize| world.node(node).host().group(ONE).unwrap().log_end();
    eventually("a log that all have", || async { end(0) == end(1) && end(0) == end(2) }).await;
    world.stop(1).await;
    world.stop(2).await;
    *world.net.sessions.lock() = vec![SessionStatus {
        session: living.session,
        volume: VOLUME,
        token: living.token,
        client: "living".into(),
        leased: true,
        silent_ms: 0,
        attached: vec![ONE],
        ending: false,
        access: None,
    }];
    let alone = || async { world.command(0, NodeCall::RecoverReplica(ONE, OLD, NEW, end(0))).await.is_ok() };
    eventually("a replica that goes on alone", alone).await;
    assert_eq!(ended.create(Ino::ROOT, "late", NewNode::File).await.map(drop), Err(FsError::Stale));
    living.create(Ino::ROOT, "news", NewNode::File).await.unwrap();
    // No master says it again to the next process.
    world.stop(0).await;
    world.start(0).await;
    assert_eq!(ended.create(Ino::ROOT, "later", NewNode::File).await.map(drop), Err(FsError::Stale));
    living.create(Ino::ROOT, "more news", NewNode::File).await.unwrap();
}
