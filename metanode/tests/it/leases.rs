//! Leases on names: whom they hold back, and that no other leader is in their way.

use crate::{
    transactions::raise_to,
    world::{Client, World, create, name},
};
use fusefs_types::{
    Ino, PartitionId,
    cluster::NodeCall,
    limits::NAME_LEASE_PAUSE_MS,
    ops::{Delegate, NewNode, Read, ReadReply, Rename, RenameMode, Write},
};
use std::{sync::atomic::Ordering, time::Duration};
use tokio::time::{Instant, sleep_until};

const ONE: PartitionId = PartitionId(1);

/// Asks for a lease. Returns when it ends; None = there is none.
async fn ask(client: &Client<'_>, parent: Ino) -> Option<Instant> {
    let sent = Instant::now();
    match client.read(Read::Lookup { parent, name: name("f"), lease: true }).await {
        Ok(ReadReply::Entry { lease_ms, .. }) => (lease_ms > 0).then(|| sent + Duration::from_millis(lease_ms.into())),
        other => panic!("{other:?}"),
    }
}

/// Gets a lease that has most of its time before it.
async fn lease(client: &Client<'_>, dir: Ino) -> Instant {
    for _ in 0..200 {
        match ask(client, dir).await {
            Some(end) if end > Instant::now() + Duration::from_millis(200) => return end,
            _ => sleep_until(Instant::now() + Duration::from_millis(10)).await,
        }
    }
    panic!("no lease");
}

/// Whether a mutation ends before that time.
async fn overtakes(client: &Client<'_>, write: Write, end: Instant) -> bool {
    client.write(write).await.unwrap();
    Instant::now() < end
}

/// Checks: PROTOCOL 54; SEMANTICS exact-names.
#[tokio::test(start_paused = true)]
async fn only_changes_of_names_by_others_wait_for_a_lease_and_then_there_is_none_for_a_time() {
    let world = World::new(3, 1).await;
    let (holder, other) = (Client::new(&world, 1), Client::new(&world, 2));
    let dir = holder.create(Ino::ROOT, "d", NewNode::Directory).await.unwrap().ino;
    other.create(dir, "first", NewNode::File).await.unwrap();
    let end = lease(&holder, dir).await;
    assert!(overtakes(&holder, create(dir, "own", NewNode::File), end).await);
    assert!(overtakes(&other, create(Ino::ROOT, "beside", NewNode::File), end).await);
    assert!(!overtakes(&other, create(dir, "f", NewNode::File), end).await);
    assert_eq!(ask(&holder, dir).await, None);
    sleep_until(Instant::now() + Duration::from_millis(NAME_LEASE_PAUSE_MS)).await;
    lease(&holder, dir).await;
}

/// Checks: PROTOCOL 54.
#[tokio::test(start_paused = true)]
async fn a_delegation_waits_for_a_lease_and_no_lease_is_granted_beside_it() {
    let world = World::new(1, 1).await;
    raise_to(&world, fusefs_meta_state::LEVEL).await;
    let (holder, other) = (Client::new(&world, 1), Client::new(&world, 2));
    let dir = holder.create(Ino::ROOT, "d", NewNode::Directory).await.unwrap().ino;
    let end = lease(&holder, dir).await;
    assert!(!overtakes(&other, Write::Delegate(Delegate { dir, known: 0 }), end).await);
    let may_lease = |client: &Client<'_>| {
        world.node(0).host().group(ONE).unwrap().read(|m| m.partition().unwrap().may_lease(client.session, dir))
    };
    assert!(may_lease(&other) && !may_lease(&holder));
}

/// Checks: PROTOCOL 54.
#[tokio::test(start_paused = true)]
async fn a_rename_between_partitions_waits_for_the_leases_of_both() {
    let world = World::apart().await;
    let (holder, other) = (Client::new(&world, 1), Client::new(&world, 2));
    let (parent, new_parent) = (other.directory_in(1, "a").await, other.directory_in(2, "b").await);
    let rename = Rename { parent, name: name("f"), new_parent, new_name: name("f"), mode: RenameMode::Replace };
    for leased in [parent, new_parent] {
        other.create(parent, "f", NewNode::File).await.unwrap();
        let end = lease(&holder, leased).await;
        assert!(!overtakes(&other, Write::Rename(rename.clone()), end).await);
    }
    let back = Rename { parent: new_parent, new_parent: parent, ..rename.clone() };
    sleep_until(Instant::now() + Duration::from_millis(NAME_LEASE_PAUSE_MS)).await;
    let end = lease(&other, parent).await;
    assert!(overtakes(&other, Write::Rename(back), end).await, "it has waited for its own lease");
    // While the step is on its way, the name is still there, and its end is not in this leader's hands.
    world.net.step_ms.store(500, Ordering::Relaxed);
    let meanwhile = async {
        sleep_until(Instant::now() + Duration::from_millis(100)).await;
        holder.read(Read::Lookup { parent, name: name("g"), lease: true }).await
    };
    let (renamed, found) = tokio::join!(other.write(Write::Rename(rename)), meanwhile);
    assert!(renamed.is_ok() && matches!(found, Ok(ReadReply::Entry { lease_ms: 0, .. })), "{found:?}");
}

/// Whether the next leader changes a name before a lease of the last one ends. With one node that starts again, with
/// three the leader transfers leadership.
async fn next_leader_overtakes(nodes: usize, breaks_promise: bool) -> bool {
    let world = World::new(nodes, 1).await;
    world.injected.lock().raft.breaks_promise = breaks_promise;
    for node in 0..nodes {
        world.stop(node).await;
        world.start(node).await;
    }
    let (holder, other) = (Client::new(&world, 1), Client::new(&world, 2));
    other.create(Ino::ROOT, "first", NewNode::File).await.unwrap();
    sleep_until(Instant::now() + Duration::from_secs(1)).await; // a new leader does not transfer leadership at once
    let (end, leader) = (lease(&holder, Ino::ROOT).await, world.leader(ONE).await);
    if nodes == 1 {
        world.stop(leader).await;
        world.start(leader).await;
    } else {
        let next = world.node((leader + 1) % nodes).host().group(ONE).unwrap().spec().replica;
        world.command(leader, NodeCall::TransferLeader(ONE, next)).await.unwrap();
    }
    overtakes(&other, create(Ino::ROOT, "f", NewNode::File), end).await
}

/// Checks: PROTOCOL 55.
#[tokio::test(start_paused = true)]
async fn no_leader_is_elected_before_the_leases_of_the_last_one_have_ended() {
    for nodes in [1, 3] {
        assert!(!next_leader_overtakes(nodes, false).await, "{nodes} nodes");
        assert!(next_leader_overtakes(nodes, true).await, "{nodes} nodes: the planted bug is not noticed");
    }
}

/// A writer at a full quota waits only 3 s for the space of what it has removed.
#[tokio::test(start_paused = true)]
async fn the_holder_of_a_removed_file_is_asked_at_once_if_it_may_keep_the_file() {
    use fusefs_types::{ops::Unlink, stream::ServerBody};
    let world = World::new(1, 1).await;
    let client = Client::new(&world, 1);
    let mut stream = world.node(0).open_stream(&client.envelope(None)).unwrap();
    for is_leased in [false, true] {
        let ino = client.create(Ino::ROOT, "f", NewNode::File).await.unwrap().ino;
        let open = Read::Open { ino, write: false, name: None, beyond: None };
        let reply = client.read(if is_leased { open.with_lease(Default::default()) } else { open }).await;
        assert_eq!(matches!(reply, Ok(ReadReply::Leased(..))), is_leased);
        client.write(Write::Unlink(Unlink { parent: Ino::ROOT, name: name("f"), directory: false })).await.unwrap();
        let removed = Instant::now();
        let is_query = |body| matches!(body, ServerBody::HeldInodesQuery { inos, .. } if inos == [ino]);
        while !is_query(stream.events.recv().await.unwrap().body) {}
        assert_eq!(removed.elapsed() < Duration::from_secs(1), is_leased);
    }
}

/// Checks: PROTOCOL 57.
#[tokio::test(start_paused = true)]
async fn only_commands_that_name_a_leased_entry_or_delegate_its_parent_wait() {
    let world = World::new(1, 1).await;
    raise_to(&world, fusefs_meta_state::LEVEL).await;
    let (holder, other) = (Client::new(&world, 1), Client::new(&world, 2));
    let parent = holder.create(Ino::ROOT, "p", NewNode::Directory).await.unwrap().ino;
    let dir = holder.create(parent, "d", NewNode::Directory).await.unwrap().ino;
    let ask = async |text: &str| {
        let (sent, entries) = (Instant::now(), vec![(parent, name(text), dir)]);
        match holder.read(Read::LeaseEntries { ino: parent, entries }).await {
            Ok(ReadReply::EntryLeases { granted, lease_ms }) => {
                granted[0].then(|| sent + Duration::from_millis(lease_ms.into()))
            }
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(ask("e").await, None, "it does not have that name");
    sleep_until(Instant::now() + Duration::from_secs(1)).await;
    let end = ask("d").await.unwrap();
    assert!(overtakes(&other, create(parent, "beside", NewNode::File), end).await);
    assert!(overtakes(&other, create(dir, "inside", NewNode::File), end).await);
    let rename = Rename { parent, name: name("d"), new_parent: parent, new_name: name("e"), mode: RenameMode::Replace };
    assert!(!overtakes(&other, Write::Rename(rename), end).await);
    assert_eq!(ask("d").await, None);
    let end = ask("e").await.unwrap();
    assert!(!overtakes(&other, Write::Delegate(Delegate { dir: parent, known: 0 }), end).await);
    assert_eq!(ask("e").await, None);
}
