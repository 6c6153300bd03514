//! Replies that say nothing, partitions that are unreachable, leaders that were replaced, nodes that moved.

use crate::world::*;
use fusefs_meta_state::LEVEL;
use fusefs_types::{
    FsError, Ino, KeyRange, NodeId, PartitionId, ReplicaId,
    cluster::{Member, NodeCall, PartitionInfo},
    ops::{NewNode, Read, ReadReply, Rename, RenameMode, Write, WriteReply},
    txn::Internal,
};
use std::{sync::atomic::Ordering, time::Duration};
use tokio::time::{Instant, timeout};

async fn pause(ms: u64) {
    tokio::time::sleep_until(Instant::now() + Duration::from_millis(ms)).await;
}

/// Two metanodes with one partition each, so that every transaction goes over the network.
/// Checks: SEMANTICS atomic-operations.
#[tokio::test(start_paused = true)]
async fn an_answer_that_cannot_be_read_is_no_verdict() {
    let world = World::apart().await;
    let client = Client::new(&world, 1);
    let there = client.directory_in(2, "d").await;
    let file = client.create(Ino::ROOT, "f", NewNode::File).await.unwrap();
    // The other partition takes its part, and the coordinator cannot read that it did.
    world.net.garble.store(3, Ordering::Relaxed);
    let mode = RenameMode::Replace;
    let to = Rename { parent: Ino::ROOT, name: name("f"), new_parent: there, new_name: name("g"), mode };
    let moved = timeout(Duration::from_secs(60), client.write(Write::Rename(to))).await.expect("never ends");
    assert!(matches!(moved, Ok(WriteReply::Renamed { .. })), "{moved:?}");
    assert_eq!(world.net.garble.load(Ordering::Relaxed), 0, "the fault did not happen");
    assert_eq!(client.lookup(Ino::ROOT, "f").await, Ok(None));
    assert_eq!(client.lookup(there, "g").await, Ok(Some(file.ino)));
    assert_eq!(world.fsck().await, Vec::<String>::new());
}

/// The other metanode can be reached all the time, so only the time shows that its reply will not come.
/// Checks: SEMANTICS atomic-operations.
#[tokio::test(start_paused = true)]
async fn a_lost_step_is_sent_again_before_clients_give_up() {
    let world = World::apart().await;
    let client = Client::new(&world, 1);
    let there = client.directory_in(2, "d").await;
    let file = client.create(Ino::ROOT, "f", NewNode::File).await.unwrap();
    world.net.lost.store(1, Ordering::Relaxed);
    let mode = RenameMode::Replace;
    let to = Rename { parent: Ino::ROOT, name: name("f"), new_parent: there, new_name: name("g"), mode };
    let begin = Instant::now();
    let moved = client.write(Write::Rename(to)).await;
    assert_eq!(moved, Ok(WriteReply::Renamed { ino: file.ino, replaced: None }));
    assert_eq!(world.net.lost.load(Ordering::Relaxed), 0, "the fault did not happen");
    assert!(begin.elapsed() < Duration::from_secs(5), "it took {:?}", begin.elapsed());
}

/// Checks: PROTOCOL 21; SEMANTICS server-failures.
#[tokio::test(start_paused = true)]
async fn directories_are_not_put_where_nobody_answers() {
    let world = World::new(3, 2).await;
    let nobody = Member { replica: ReplicaId(31), node: NodeId(999), addr: "nowhere:1".into() };
    world.net.map.lock().partitions.push(PartitionInfo {
        id: PartitionId(3),
        volume: VOLUME,
        ranges: vec![KeyRange::inos(2 * SPAN, 3 * SPAN)],
        members: vec![nobody],
        leader: None,
    });
    let client = Client::new(&world, 1);
    let mut seen = [0; 2];
    for i in 0..40 {
        let text = format!("d{i}");
        let making = client.create(Ino::ROOT, &text, NewNode::Directory);
        let made = timeout(Duration::from_secs(3), making).await.expect("waits for a partition that is down").unwrap();
        seen[(made.ino.0 / SPAN) as usize] += 1;
    }
    assert!(seen[0] > 0 && seen[1] > 0, "the others are still used: {seen:?}");
}

/// Checks: SEMANTICS atomic-operations.
#[tokio::test(start_paused = true)]
async fn a_leader_that_was_cut_off_takes_no_close() {
    let world = World::new(3, 1).await;
    let client = Client::new(&world, 1);
    let file = client.create(Ino::ROOT, "f", NewNode::File).await.unwrap();
    client.read(Read::Open { ino: file.ino, write: false, name: None, beyond: None }).await.unwrap();
    let old = world.leader(PartitionId(1)).await;
    let others: Vec<NodeId> = (0..3).filter(|n| *n != old).map(node_id).collect();
    world.raft_net.isolate(node_id(old), &others);
    // Beyond its lease, and before it gives up: it still believes that it leads.
    pause(400).await;
    let leads = world.node(old).host().group(PartitionId(1)).unwrap().status().is_leader;
    assert!(leads, "the fault did not happen: it noticed already");
    let close = Read::Close { inos: vec![file.ino], order: 99 };
    let reply = world.node(old).read(client.envelope(None), PartitionId(1), close.clone()).await;
    let refused = reply.expect_err("a deposed leader took a close");
    assert!(matches!(refused.error, FsError::Unavailable | FsError::NotLeader), "{refused:?}");
    world.raft_net.heal();
    assert_eq!(client.read(close).await, Ok(ReadReply::Closed));
}

/// Checks: SEMANTICS network-failures.
#[tokio::test(start_paused = true)]
async fn a_node_learns_from_the_masters_who_moved() {
    let world = World::new(1, 1).await;
    *world.net.addresses.lock() = vec![(node_id(0), "me:1".into()), (NodeId(55), "moved:7".into())];
    let node = world.node(0);
    let reporting = tokio::spawn(node.clone().report("node0:1".into()));
    eventually("the address is known", || async { node.host().address(NodeId(55)).as_deref() == Some("moved:7") })
        .await;
    assert_eq!(node.host().address(node_id(0)), None, "its own address is its own affair");
    reporting.abort();
}

/// The nodes here take themselves to be newer than what their replicas know: an upgraded leader among older followers.
/// Checks: PROTOCOL 4.
#[tokio::test(start_paused = true)]
async fn a_newer_leader_says_nothing_that_stops_older_followers() {
    let world = World::new(3, 1).await;
    let client = Client::new(&world, 1);
    client.create(Ino::ROOT, "f", NewNode::File).await.unwrap();
    let leader = world.leader(PartitionId(1)).await;
    let level = LEVEL + world.injected.lock().newer + 1;
    let raise = NodeCall::Command(PartitionId(1), Internal::SetLevel { level });
    let refused = world.command(leader, raise).await.expect_err("a level that no binary knows");
    assert_eq!(refused.error, FsError::UpgradeNeeded);
    client.create(Ino::ROOT, "g", NewNode::File).await.unwrap();
    for node in 0..3 {
        let status = world.node(node).host().group(PartitionId(1)).unwrap().status();
        assert_eq!(status.stopped, None, "replica on node {node}");
    }
}
