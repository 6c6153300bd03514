//! What surrounds a reply: proofs that a session lives, and requests that are passed on.

use crate::world::{Client, VOLUME, World, addr, create, name};
use fusefs_types::{
    FsError, Incarnation, Ino, PartitionId, Token,
    auth::{ClusterToken, SessionLimits},
    cluster::NodeCall,
    lock::LOCK_END,
    ops::{
        Envelope, LockOp, LockOwner, LockSpace, NewNode, Read, ReadReply, Rename, RenameMode, SetLock, Write,
        WriteReply,
    },
    txn::Internal,
};
use std::{sync::atomic::Ordering, time::Duration};
use tokio::time::{Instant, sleep_until};

const ONE: PartitionId = PartitionId(1);
const ROOT: Read = Read::GetAttr { ino: Ino::ROOT };

/// Checks: PROTOCOL 13.
#[tokio::test(start_paused = true)]
async fn only_a_partition_that_knows_the_living_session_proves_it() {
    let world = World::new(1, 1).await;
    let (client, node) = (Client::new(&world, 1), world.node(0));
    let asks = |prove| Envelope { prove, ..client.envelope(None) };
    let lease = async |envelope| {
        let reply = node.serve_read(envelope, PartitionId(0), ROOT).await;
        reply.result.map(|_| reply.head.lease_ms).map_err(|r| r.error)
    };
    world.net.masterless.store(true, Ordering::Relaxed);
    assert_eq!(lease(asks(true)).await, Ok(0), "a partition that has never heard of the session");
    world.net.masterless.store(false, Ordering::Relaxed);
    client.create(Ino::ROOT, "f", NewNode::File).await.unwrap();
    assert_eq!(lease(asks(false)).await, Ok(0), "nobody asked");
    assert!(lease(asks(true)).await.unwrap() > 0);
    let newer = Token { attach: 0, incarnation: Incarnation(2) };
    let fence = Internal::Fence { session: client.session, token: newer };
    world.command(0, NodeCall::Command(ONE, fence)).await.unwrap();
    assert_eq!(lease(asks(true)).await, Err(FsError::Fenced), "an older client gets no answer, and no lease");
    assert!(lease(Envelope { token: newer, ..asks(true) }).await.unwrap() > 0);
    let end = Internal::EndSession { session: client.session, revoked: true };
    world.command(0, NodeCall::Command(ONE, end)).await.unwrap();
    assert_eq!(lease(Envelope { token: newer, ..asks(true) }).await, Err(FsError::Fenced));
}

/// Checks: PROTOCOL 11; SEMANTICS ended-sessions.
#[tokio::test(start_paused = true)]
async fn a_session_reads_nothing_when_its_end_is_over_everywhere() {
    let world = World::new(1, 1).await;
    let (client, ended) = (Client::new(&world, 1), Client::new(&world, 2));
    client.getattr(Ino::ROOT).await.unwrap();
    client.getattr(Ino::ROOT).await.unwrap();
    assert_eq!(*world.net.attaches.lock(), [(client.session, ONE)], "the masters are asked once");
    // A partition that never knew the session, or has forgotten it since.
    *world.net.attach_error.lock() = Some(FsError::Stale);
    assert_eq!(ended.getattr(Ino::ROOT).await.unwrap_err(), FsError::Fenced);
    client.getattr(Ino::ROOT).await.unwrap();
    // The partition is notified of the end of a session that reads here.
    let end = Internal::EndSession { session: client.session, revoked: true };
    world.command(0, NodeCall::Command(ONE, end)).await.unwrap();
    assert_eq!(client.getattr(Ino::ROOT).await.unwrap_err(), FsError::Fenced);
}

/// Checks: PROTOCOL 11; SEMANTICS ended-sessions.
#[tokio::test(start_paused = true)]
async fn reads_wait_for_no_master_that_is_away() {
    let world = World::new(1, 1).await;
    world.net.masterless.store(true, Ordering::Relaxed);
    let asked = Instant::now();
    for session in 1..=50 {
        Client::new(&world, session).getattr(Ino::ROOT).await.unwrap();
    }
    assert!(asked.elapsed() < Duration::from_secs(1), "{:?}", asked.elapsed());
    // One read looks whether they are back, and no other waits for that.
    sleep_until(Instant::now() + Duration::from_secs(6)).await;
    let waited = futures::future::join_all((51..=70).map(|session| {
        let client = Client::new(&world, session);
        async move {
            let asked = Instant::now();
            client.getattr(Ino::ROOT).await.unwrap();
            asked.elapsed() > Duration::from_millis(400)
        }
    }));
    assert_eq!(waited.await.into_iter().filter(|waited| *waited).count(), 1);
    // The masters are back, and know better.
    world.net.masterless.store(false, Ordering::Relaxed);
    *world.net.attach_error.lock() = Some(FsError::Stale);
    for _ in 0..10 {
        sleep_until(Instant::now() + Duration::from_secs(6)).await;
        if Client::new(&world, 1).getattr(Ino::ROOT).await == Err(FsError::Fenced) {
            return;
        }
    }
    panic!("a session that has ended still reads");
}

/// Checks: PROTOCOL 50; SEMANTICS token-scope.
#[tokio::test(start_paused = true)]
async fn a_session_stays_within_the_limits_of_its_secret() {
    let token = ClusterToken::new(b"a-token-of-this-cluster").unwrap();
    let world = World::with_token(1, 1, Some(token.clone())).await;
    let (client, node) = (Client::new(&world, 1), world.node(0));
    let users = client.create(Ino::ROOT, "users", NewNode::Directory).await.unwrap().ino;
    let jane = client.create(users, "jane", NewNode::Directory).await.unwrap().ino;
    let joe = client.create(users, "joe", NewNode::Directory).await.unwrap().ino;
    let file = client.create(users, "file", NewNode::File).await.unwrap().ino;
    let with = |limits: &SessionLimits| Envelope {
        credential: token.limited_secret(client.session, VOLUME, limits),
        ..client.envelope(Some(client.op()))
    };
    let make = async |limits: &SessionLimits, parent: Ino, text: &str| {
        node.serve_write(with(limits), create(parent, text, NewNode::File)).await.result.map(drop).map_err(|r| r.error)
    };
    let look = async |limits: &SessionLimits, read: Read| {
        node.serve_read(with(limits), PartitionId(0), read).await.result.map(drop).map_err(|r| r.error)
    };
    let lookup = |parent, text: &str| Read::Lookup { parent, name: name(text), lease: false };
    let list = |ino| Read::ReadDir { ino, after: 0, limit: 10, plus: false };

    let reader = SessionLimits::new(true, "");
    assert_eq!(make(&reader, users, "a").await, Err(FsError::ReadOnly));
    assert_eq!(look(&reader, list(users)).await, Ok(()));
    let (ino, owner) = (file, LockOwner { space: LockSpace::Flock, id: 1 });
    let lock = SetLock {
        ino,
        owner,
        start: 0,
        end: LOCK_END,
        op: LockOp::Read,
        pid: 1,
        wait: false,
        memory: Default::default(),
    };
    let locked = node.serve_write(with(&reader), Write::SetLock(lock)).await.result;
    assert!(locked.is_ok(), "applications may lock what they read: {locked:?}");

    let confined = SessionLimits::new(false, "users/jane");
    let denied = Err(FsError::AccessDenied);
    for (read, reply) in [
        (Read::GetAttr { ino: Ino::ROOT }, Ok(())),
        (lookup(Ino::ROOT, "users"), Ok(())),
        (lookup(Ino::ROOT, "other"), denied),
        (lookup(users, "jane"), Ok(())),
        (lookup(users, "joe"), denied),
        (list(Ino::ROOT), denied),
        (list(users), denied),
        (list(jane), Ok(())),
        (lookup(jane, "users"), Ok(())),
    ] {
        assert_eq!(look(&confined, read.clone()).await, reply, "{read:?}");
    }
    assert_eq!((make(&confined, users, "b").await, make(&confined, jane, "b").await), (denied, Ok(())));
    let (old, new) = (name("b"), name("c"));
    let moved = Rename { parent: jane, name: old, new_parent: users, new_name: new, mode: RenameMode::Replace };
    let refused = node.serve_write(with(&confined), Write::Rename(moved)).await.result.unwrap_err();
    assert_eq!(refused.error, FsError::AccessDenied);
    assert_eq!(look(&confined, list(joe)).await, Ok(()), "a known limit: inodes are not confined (docs/LIMITS.md)");
}

/// The masters replied to a detaching orchestrator although the partition could not log the end of the session.
/// Checks: PROTOCOL 14.
#[tokio::test(start_paused = true)]
async fn a_replica_that_heard_of_a_sessions_end_does_not_serve_it_when_it_leads() {
    let world = World::new(3, 1).await;
    let (client, other) = (Client::new(&world, 1), Client::new(&world, 2));
    client.create(Ino::ROOT, "f", NewNode::File).await.unwrap();
    let leader = world.leader(ONE).await;
    for follower in (0..3).filter(|n| *n != leader) {
        let end = Internal::EndSession { session: client.session, revoked: true };
        let refused = world.command(follower, NodeCall::Command(ONE, end)).await.unwrap_err();
        assert_eq!(refused.error, FsError::NotLeader);
    }
    world.stop(leader).await;
    assert_eq!(client.create(Ino::ROOT, "late", NewNode::File).await.unwrap_err(), FsError::Stale);
    assert_eq!(client.getattr(Ino::ROOT).await.unwrap_err(), FsError::Fenced);
    other.create(Ino::ROOT, "late", NewNode::File).await.unwrap();
    let end = Internal::EndSession { session: client.session, revoked: true };
    world.command(world.leader(ONE).await, NodeCall::Command(ONE, end)).await.unwrap();
    assert_eq!(client.create(Ino::ROOT, "later", NewNode::File).await.unwrap_err(), FsError::Stale, "the log says so");
}

#[tokio::test(start_paused = true)]
async fn a_follower_passes_on_what_cannot_reach_its_leader_and_nothing_else() {
    let world = World::new(3, 1).await;
    let client = Client::new(&world, 1);
    client.create(Ino::ROOT, "before", NewNode::File).await.unwrap();
    let leader = world.leader(ONE).await;
    let (follower, third) = (world.node((leader + 1) % 3), (leader + 2) % 3);
    let op = client.op();
    let ask = |relay: &str| Envelope { relay: relay.into(), ..client.envelope(Some(op)) };
    let make = || create(Ino::ROOT, "f", NewNode::File);
    for relay in ["", &addr(third)] {
        let refusal = follower.serve_write(ask(relay), make()).await.result.unwrap_err();
        assert_eq!((refusal.error, refusal.leader), (FsError::NotLeader, Some(addr(leader))), "{relay:?}");
    }
    let made = follower.serve_write(ask(&addr(leader)), make()).await.result.unwrap();
    let WriteReply::Created { attr, existed: false, .. } = &made else { panic!("{made:?}") };
    // A copy that took the direct way, late: executed once.
    assert_eq!(world.node(leader).serve_write(ask(""), make()).await.result, Ok(made.clone()));
    let look = Read::Lookup { parent: Ino::ROOT, name: name("f"), lease: false };
    let found = follower.serve_read(ask(&addr(leader)), PartitionId(0), look).await.result.unwrap();
    assert!(matches!(found, ReadReply::Entry { entry: Some((ino, _)), .. } if ino == attr.ino), "{found:?}");
}

#[tokio::test(start_paused = true)]
async fn a_session_that_is_confined_to_a_directory_gets_only_narrow_read_leases() {
    let token = ClusterToken::new(b"a-token-of-this-cluster").unwrap();
    let world = World::with_token(1, 1, Some(token.clone())).await;
    let (client, node) = (Client::new(&world, 1), world.node(0));
    let ino = client.create(Ino::ROOT, "jane", NewNode::Directory).await.unwrap().ino;
    sleep_until(Instant::now() + Duration::from_secs(11)).await;
    for part in ["", "/jane", ""] {
        let limits = SessionLimits::new(true, part);
        let (mut is_full, mut is_leased) = (false, false);
        for _ in 0..3 {
            let credential = token.limited_secret(client.session, VOLUME, &limits);
            let read = Read::GetAttr { ino }
                .with_lease(fusefs_types::read_lease::ReadLeaseRequest { accepts_narrow: true, ..Default::default() });
            let reply = node.serve_read(Envelope { credential, ..client.envelope(None) }, PartitionId(0), read).await;
            if let ReadReply::Leased(_, grant) = reply.result.unwrap() {
                (is_full, is_leased) = (is_full || grant.narrow.is_none(), true);
            }
        }
        assert_eq!((is_leased, is_full), (true, part.is_empty()), "{part:?}");
    }
}
