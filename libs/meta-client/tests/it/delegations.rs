//! Write-behind operations, which the client has acknowledged under a delegation, on their way to their partition.

use crate::{fake::*, settle};
use fusefs_meta_client::SessionListener;
use fusefs_types::{
    FsError, Hlc, Incarnation, Ino, PartitionId, SessionId, Token,
    ops::Envelope,
    stream::{Recall, ServerBody, ServerEvent},
    write_behind::{WriteBehindBatch, WriteBehindBody, WriteBehindOp},
};
use std::sync::Arc;

const ONE: PartitionId = PartitionId(1);

/// One operation.
fn batch(first: u64, told: u64) -> WriteBehindBatch {
    let op = WriteBehindOp {
        told: Hlc(told),
        makes: Ino(0),
        print: 0,
        found: Vec::new(),
        body: WriteBehindBody::Return(Ino(2)),
    };
    let token = Token { attach: 0, incarnation: Incarnation(1) };
    WriteBehindBatch { session: SessionId(77), token, delegation: 9, first, ops: vec![op], ends: false }
}

/// Envelopes in which batches were sent.
fn sent(fake: &Fake) -> Vec<Envelope> {
    let write_behind = |(_, envelope, name): &(String, Envelope, &str)| (*name == "answered").then(|| envelope.clone());
    fake.with(|s| s.seen.iter().filter_map(write_behind).collect())
}

#[tokio::test(start_paused = true)]
async fn a_batch_whose_answer_is_lost_is_sent_again_as_it_was() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    client.read(lookup(2)).await.unwrap(); // shows the level
    fake.script(NODES[0], Act::LoseReply);
    let reply = client.send_write_behind(ONE, &batch(1, 5), &[Ino(7)]).await.unwrap();
    assert_eq!(reply.watermark, 1);
    assert_eq!(fake.with(|s| s.batches.clone()), vec![(batch(1, 5), vec![Ino(7)]); 2]);
    // A close that is reported between the two copies counts, although the second one arrives after it.
    let orders: Vec<u64> = sent(&fake).iter().map(|envelope| envelope.order).collect();
    assert!(orders.len() > 1 && orders.iter().all(|order| *order == orders[0] && *order > 0), "{orders:?}");
    client.send_write_behind(ONE, &batch(2, 6), &[]).await.unwrap();
    assert!(sent(&fake).last().unwrap().order > orders[0]);
}

#[tokio::test(start_paused = true)]
async fn a_batch_follows_its_partition_to_the_next_leader() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    for (place, leader) in [(1, NODES[0]), (2, NODES[2]), (3, NODES[1])] {
        fake.with(|s| s.leaders.insert(ONE, leader.into()));
        assert_eq!(client.send_write_behind(ONE, &batch(place, place), &[]).await.unwrap().watermark, place);
    }
    assert_eq!(fake.with(|s| s.batches.len()), 3);
}

/// The client has dated its write-behind operations itself. Their partition has to be ahead of that, and no other one.
#[tokio::test(start_paused = true)]
async fn only_the_partition_of_a_batch_hears_when_it_was_acknowledged() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    let told = 1 << 60;
    client.send_write_behind(ONE, &batch(1, told), &[]).await.unwrap();
    assert_eq!(sent(&fake).last().unwrap().hlc, Hlc(told));
    client.read(lookup(1500)).await.unwrap();
    assert!(fake.with(|s| s.seen.last().unwrap().1.hlc) < Hlc(told));
}

#[tokio::test(start_paused = true)]
async fn operations_that_are_lost_are_not_sent_for_ever() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    client.read(lookup(2)).await.unwrap(); // shows the level
    fake.script(NODES[0], Act::Refuse(FsError::DelegationLost.into()));
    assert_eq!(client.send_write_behind(ONE, &batch(1, 5), &[]).await, Err(FsError::DelegationLost));
    assert_eq!(sent(&fake).len(), 1);
}

/// Notes for which directories it is asked.
#[derive(Default)]
struct Delegate(parking_lot::Mutex<Vec<Recall>>);

impl SessionListener for Delegate {
    fn holds(&self, _: Ino) -> bool {
        false
    }
    fn recalled(&self, asked: &Recall) {
        self.0.lock().push(asked.clone());
    }
}

#[tokio::test(start_paused = true)]
async fn the_mount_hears_that_others_want_its_directories() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    let delegate = Arc::new(Delegate::default());
    client.set_listener(delegate.clone());
    settle().await;
    let asked = Recall { group: ONE, delegation: 9, dirs: vec![Ino(2), Ino(3)], all: false };
    let event = ServerEvent { id: 2, body: ServerBody::Recall(asked.clone()) };
    fake.with(|s| s.events[NODES[0]].clone()).try_send(Ok(event)).unwrap();
    settle().await;
    assert_eq!(*delegate.0.lock(), [asked]);
}
