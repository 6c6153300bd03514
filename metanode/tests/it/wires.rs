//! Routes around broken links: calls, event streams and steps that are passed on, and maps on disk.

use crate::{
    background::usage,
    world::{Client, VOLUME, World, addr, eventually, name, node_id},
};
use bytes::Bytes;
use fusefs_types::{
    FsError, Ino, PartitionId, ReplicaId, SessionId,
    auth::{ClusterToken, MountClaim},
    cluster::{MasterCall, MasterReply, NodeCall, NodeReply},
    ops::{Envelope, NewNode, Read, Rename, RenameMode, Unlink, Write},
    stream::{ClientBody, ClientEvent, ServerBody},
};
use futures::StreamExt;
use std::{sync::atomic::Ordering, time::Duration};
use tokio::time::Instant;

const ONE: PartitionId = PartitionId(1);

#[tokio::test(start_paused = true)]
async fn masters_see_who_asks_through_a_metanode_and_unauthenticated_callers_are_not_passed_on() {
    let token = ClusterToken::new(b"0123456789abcdef0123").unwrap();
    let world = World::with_token(1, 1, Some(token.clone())).await;
    let (client, node, map) = (Client::new(&world, 1), world.node(0), || MasterCall::GetMap(VOLUME));
    world.net.map_askers.lock().clear();
    let claim = MountClaim { volume: VOLUME, generation: 1, node: "n".into(), expires_s: 1 };
    let mount = Envelope { session: SessionId(0), credential: token.mount_token(&claim), ..client.envelope(None) };
    let session = client.envelope(None);
    for asker in [&session, &mount] {
        let reply = node.pass_master(asker, map()).await;
        assert!(matches!(reply, Ok(MasterReply::Map(_))), "{reply:?}");
        let seen = std::mem::take(&mut *world.net.map_askers.lock());
        let who = |e: &Envelope| (e.session, e.token, e.credential.clone());
        assert_eq!(seen.iter().map(who).collect::<Vec<_>>(), [who(asker)], "once, and as nobody else");
    }
    let other = Bytes::copy_from_slice(&token.session_secret(SessionId(2), VOLUME));
    for credential in [Bytes::new(), other] {
        let stranger = Envelope { credential, ..session.clone() };
        assert_eq!(node.pass_master(&stranger, map()).await.unwrap_err().error, FsError::Unauthenticated);
    }
    assert_eq!(world.net.map_askers.lock().len(), 0);
    world.net.masterless.store(true, Ordering::Relaxed);
    let asked = Instant::now();
    assert_eq!(node.pass_master(&session, map()).await.unwrap_err().error, FsError::Unavailable);
    assert!(asked.elapsed() < Duration::from_secs(3), "it says soon that it reaches none: {:?}", asked.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_passed_on_event_stream_carries_both_directions() {
    let world = World::new(3, 1).await;
    let client = Client::new(&world, 1);
    let ino = client.create(Ino::ROOT, "f", NewNode::File).await.unwrap().ino;
    let leader = world.leader(ONE).await;
    let (other, transport) = (addr((leader + 1) % 3), world.transport());
    let open = |relay: String| transport.events(&other, Envelope { relay, ..client.envelope(None) });
    assert!(open("elsewhere:1".into()).await.is_err(), "a client sends nobody to foreign addresses");
    let mut stream = open(addr(leader)).await.unwrap();
    let hello = stream.receive.next().await.unwrap().unwrap();
    assert_eq!((hello.id, hello.body), (1, ServerBody::Hello));

    client.read(Read::Open { ino, write: false, name: None, beyond: None }).await.unwrap();
    client.write(Write::Unlink(Unlink { parent: Ino::ROOT, name: name("f"), directory: false })).await.unwrap();
    assert_eq!(usage(&world, 1).await.orphans, 1, "the client has it open");
    // The leader asks whether that is still so. Only the reply frees the file: no close is ever reported.
    let replies = async {
        while let Some(Ok(event)) = stream.receive.next().await {
            let order = client.envelope(None).order;
            let body = match event.body {
                ServerBody::HeldInodesQuery { group, term, inos } => {
                    ClientBody::HeldInodes { group, term, asked: inos, held: Vec::new(), order }
                }
                ServerBody::OpenFilesAsked { group, term, .. } => {
                    ClientBody::OpenFiles { group, term, order, inos: Vec::new(), doubt: 0 }
                }
                _ => ClientBody::Nothing,
            };
            stream.send.send(ClientEvent { envelope: None, ack: event.id, body }).await.unwrap();
        }
    };
    tokio::select! {
        () = eventually("the orphan is freed", || async { usage(&world, 1).await.orphans == 0 }) => {}
        () = replies => panic!("the stream ended"),
    }
}

#[tokio::test(start_paused = true)]
async fn orders_are_executed_by_the_node_that_is_meant() {
    let world = World::new(3, 1).await;
    let destroy = NodeCall::DestroyReplica(ONE, ReplicaId(12), node_id(1));
    let refused = world.command(0, destroy.clone()).await.unwrap_err();
    assert_eq!(refused.error, FsError::NotFound, "it is not meant for this one");
    let relayed = Envelope { relay: addr(1), ..world.envelope() };
    assert_eq!(world.node(0).call(relayed, destroy).await, Ok(NodeReply::Ok));
    let has = |node: usize| world.node(node).host().group(ONE).is_some();
    assert_eq!([has(0), has(1), has(2)], [true, false, true]);
}

/// The nodes that lead partitions 1 and 2, never the same.
async fn leaders(world: &World) -> (usize, usize) {
    for _ in 0..30 {
        let (one, two) = (world.leader(ONE).await, world.leader(PartitionId(2)).await);
        if one != two {
            return (one, two);
        }
        world.stop(two).await;
        world.leader(ONE).await;
        world.leader(PartitionId(2)).await;
        world.start(two).await;
    }
    panic!("one node leads both partitions, whatever happens to it");
}

#[tokio::test(start_paused = true)]
async fn steps_go_around_a_cut_wire() {
    let world = World::new(3, 2).await;
    let client = Client::new(&world, 1);
    let dirs = [client.directory_in(1, "one").await, client.directory_in(2, "two").await];
    let ino = client.create(dirs[0], "f", NewNode::File).await.unwrap().ino;
    for round in 0..6 {
        let (one, two) = leaders(&world).await;
        world.raft_net.cut(node_id(one), node_id(two));
        world.raft_net.cut(node_id(two), node_id(one));
        tokio::time::sleep_until(Instant::now() + Duration::from_secs(3)).await;
        let (from, to) = (dirs[round % 2], dirs[(round + 1) % 2]);
        let mode = RenameMode::Replace;
        let rename = Rename { parent: from, name: name("f"), new_parent: to, new_name: name("f"), mode };
        client.write(Write::Rename(rename)).await.unwrap();
        assert_eq!(client.lookup(to, "f").await, Ok(Some(ino)));
        world.raft_net.heal();
        if world.net.relayed.load(Ordering::Relaxed) > 0 {
            return;
        }
        // A partition changed its leader meanwhile: once more.
    }
    panic!("no step was passed on");
}

/// The two have no partition in common: only calls without a reply show that the link is broken.
#[tokio::test(start_paused = true)]
async fn steps_to_strangers_go_around_a_cut_wire() {
    let world = World::three_apart().await;
    let client = Client::new(&world, 1);
    let dir = client.directory_in(2, "two").await;
    let ino = client.create(Ino::ROOT, "f", NewNode::File).await.unwrap().ino;
    *world.net.cut.lock() = Some(addr(1));
    let (parent, mode) = (Ino::ROOT, RenameMode::Replace);
    let rename = Rename { parent, name: name("f"), new_parent: dir, new_name: name("f"), mode };
    client.write(Write::Rename(rename)).await.unwrap();
    assert_eq!(client.lookup(dir, "f").await, Ok(Some(ino)));
    assert!(world.net.relayed.load(Ordering::Relaxed) > 0);
}

#[tokio::test(start_paused = true)]
async fn partition_maps_survive_a_restart_without_masters_and_damaged_ones_count_as_none() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("maps").join(VOLUME.to_string());
    let world = World::new(1, 1).await;
    let restart = async || {
        world.stop(0).await;
        world.start(0).await;
        world.leader(ONE).await;
    };
    *world.data.lock() = Some(dir.path().into());
    restart().await;
    eventually("the map is kept", || async { file.exists() }).await;
    world.net.masterless.store(true, Ordering::Relaxed);
    restart().await;
    assert_eq!(world.node(0).map_generation(VOLUME), 3);

    let mut bytes = std::fs::read(&file).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(&file, bytes).unwrap();
    restart().await;
    assert_eq!(world.node(0).map_generation(VOLUME), 0);
    world.net.masterless.store(false, Ordering::Relaxed);
    eventually("the masters are asked again", || async { world.node(0).map_generation(VOLUME) == 3 }).await;
}
