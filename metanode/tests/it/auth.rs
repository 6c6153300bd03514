//! Strangers get nothing (PROTOCOL 50).

use crate::world::{CLUSTER, Client, LISTED_TOKEN, World, create, name};
use bytes::Bytes;
use fusefs_types::{
    ClusterId, FsError, Ino, PartitionId, SessionId, VolumeId,
    auth::{AccessClaim, AccessRole, ClusterToken},
    cluster::NodeCall,
    ops::{Envelope, NewNode, Read, Rename, RenameMode, Write},
};
use std::{sync::atomic::Ordering, time::Duration};

#[tokio::test(start_paused = true)]
async fn strangers_and_wrong_sessions_are_refused_before_anything_else() {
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
    // A session's own secret does not open the doors of masters and metanodes.
    let e = node.call(good.clone(), NodeCall::Fsck(PartitionId(1))).await.unwrap_err();
    assert_eq!(e, FsError::Unauthenticated.into());
    let elsewhere = Envelope { cluster: ClusterId(CLUSTER.0 + 1), ..good };
    let e = node.read(elsewhere, PartitionId(0), Read::GetAttr { ino: Ino::ROOT }).await.unwrap_err();
    assert_eq!(e, FsError::WrongCluster.into());
}

/// The token file has reached one of two metanodes. Each leads one of the partitions, so they need each other.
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

#[tokio::test(start_paused = true)]
async fn monitoring_goes_on_without_masters_with_a_token_that_they_took_last() {
    let token = ClusterToken::new(b"0123456789abcdef0123").unwrap();
    let world = World::with_token(1, 1, Some(token.clone())).await;
    let (node, net) = (world.node(0), &world.net);
    let read = async |expires_s| {
        tokio::time::advance(Duration::from_secs(11)).await; // the masters' last word is old
        let credential = access_token(&token, LISTED_TOKEN, AccessRole::Metrics, expires_s);
        node.admit_reader(&Envelope { credential, ..Envelope::default() }).await
    };
    let (unknown, refused) = (Err(FsError::Unavailable), Err(FsError::Unauthenticated));
    for (away, revoked, expires_s, answer) in [
        (true, false, u64::MAX, unknown),
        (false, false, u64::MAX, Ok(())),
        (true, false, u64::MAX, Ok(())),
        (true, false, 1, refused),
        (false, true, u64::MAX, refused),
        (true, true, u64::MAX, unknown),
    ] {
        net.masterless.store(away, Ordering::Relaxed);
        net.revoked.store(revoked, Ordering::Relaxed);
        assert_eq!(read(expires_s).await, answer, "masters away: {away}, revoked: {revoked}, end: {expires_s}");
    }
}
