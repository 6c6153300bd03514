//! The routes that the client takes around broken links.

use crate::{Odd, advance, fake::*, settle};
use fusefs_meta_client::{MetaClient, MetaSettings};
use fusefs_types::{
    Ino, PartitionId,
    problems::EDGE_METANODE,
    stream::{ServerBody, ServerEvent},
};
use std::{sync::Arc, time::Duration};

fn part_from_masters(fake: &Fake) {
    fake.with(|s| s.down = MASTERS.iter().map(|m| ((*m).to_owned(), "no route".to_owned())).collect());
}

#[tokio::test(start_paused = true)]
async fn masters_that_cannot_be_reached_are_asked_through_a_metanode() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    let faults = || client.problems().list().into_iter().map(|f| f.key).collect::<Vec<_>>();
    fake.with(|s| s.passes = true);
    part_from_masters(&fake);
    advance(Duration::from_secs(60)).await;
    assert!(client.lease_valid(), "without a renewal it lasts 20 s");
    assert_eq!(faults(), ["masters"]);
    let passed = fake.with(|s| std::mem::take(&mut s.passed));
    assert!(passed.len() >= 6, "{}", passed.len());
    assert!(passed.iter().all(|e| e.session.0 == 77 && &e.credential[..] == b"session secret"), "{passed:?}");

    fake.with(|s| s.down.clear());
    advance(Duration::from_secs(20)).await;
    assert_eq!(faults(), Vec::<String>::new());
    fake.with(|s| s.passed.clear());
    advance(Duration::from_secs(30)).await;
    assert_eq!(fake.with(|s| s.passed.len()), 0, "the direct way works again");
    assert!(client.lease_valid());
}

#[tokio::test(start_paused = true)]
async fn masters_soon_hear_of_a_client_that_does_not_reach_them() {
    let fake = Fake::new();
    fake.with(|s| s.watched = Some(Vec::new()));
    let _client = connect(&fake).await;
    advance(Duration::from_secs(1)).await;
    fake.with(|s| (s.passes, s.watched) = (true, None));
    part_from_masters(&fake);
    // Without the end of the stream the next renewal is due after 5.7 s.
    advance(Duration::from_secs(3)).await;
    assert!(fake.with(|s| s.told.iter().any(|f| f.key == "masters")), "nobody told them");
}

#[tokio::test(start_paused = true)]
async fn partitions_are_asked_for_proof_as_soon_as_nobody_reaches_a_master() {
    let fake = Fake::new();
    let _client = connect(&fake).await;
    part_from_masters(&fake);
    // The first renewal is due after 6.7 s, and gives up at 10.7 s if it does not notice.
    advance(Duration::from_secs(8)).await;
    assert!(fake.with(|s| !s.passed.is_empty()), "no metanode was asked");
    assert!(fake.with(|s| s.seen.iter().any(|(.., name)| *name == "statfs")), "no partition was asked");
}

#[tokio::test(start_paused = true)]
async fn metanodes_are_not_asked_all_the_time_for_masters_that_are_away() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    part_from_masters(&fake);
    advance(Duration::from_secs(20)).await;
    fake.with(|s| s.passed.clear());
    advance(Duration::from_secs(60)).await;
    let asked = fake.with(|s| s.passed.len());
    assert!((10..100).contains(&asked), "{asked} times in a minute");
    fake.with(|s| s.down.clear());
    advance(Duration::from_secs(3)).await;
    assert!(client.lease_valid(), "masters that are back are noticed soon");
}

#[tokio::test(start_paused = true)]
async fn events_of_a_metanode_behind_a_cut_wire_come_through_another_one() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    client.set_listener(Arc::new(Odd::default()));
    settle().await;
    let log = CLIENT_EVENTS.with(Arc::clone);
    let asked = async || {
        let body = ServerBody::HeldInodesQuery { group: PartitionId(1), term: 4, inos: vec![Ino(1)] };
        let to = fake.with(|s| s.events[NODES[0]].clone());
        to.try_send(Ok(ServerEvent { id: 2, body })).unwrap();
        settle().await;
        log.lock().last().map(|(addr, event)| (addr.clone(), event.ack))
    };
    let around = || fake.with(|s| s.around.get(NODES[0]).cloned());
    let faults = || client.problems().list().into_iter().map(|f| (f.key, f.subject)).collect::<Vec<_>>();
    fake.with(|s| {
        s.down.insert(NODES[0].into(), "no route".into());
        s.events.remove(NODES[0]);
    });
    advance(Duration::from_secs(8)).await;
    assert!(around().is_some_and(|other| other != NODES[0]), "{:?}", around());
    assert_eq!(asked().await, Some((NODES[0].to_owned(), 2)));
    assert_eq!(faults(), [(EDGE_METANODE.to_owned(), NODES[0].to_owned())]);

    fake.with(|s| s.down.clear());
    advance(Duration::from_secs(5)).await;
    assert_eq!(around(), None, "the direct way again");
    assert_eq!(asked().await, Some((NODES[0].to_owned(), 2)));
    assert!(faults().is_empty(), "{:?}", faults());
}

/// The mount was given another master, which names it as the leader.
#[tokio::test(start_paused = true)]
async fn a_leading_master_that_cannot_be_reached_is_not_called_a_metanode() {
    let fake = Fake::new();
    fake.with(|s| s.master_hint = s.master_leader.clone());
    let one = MetaSettings { masters: vec![MASTERS[0].into()], ..settings() };
    let client = MetaClient::connect(one, components(&fake, &TestClock::new()), request("v")).await.unwrap();
    fake.with(|s| s.down.extend(s.master_leader.clone().map(|leader| (leader, "no route".to_owned()))));
    advance(Duration::from_secs(30)).await;
    let faults: Vec<String> = client.problems().list().into_iter().map(|f| f.key).collect();
    assert!(!faults.is_empty() && faults.iter().all(|key| key != EDGE_METANODE), "{faults:?}");
}

#[tokio::test(start_paused = true)]
async fn a_leading_master_behind_a_cut_wire_is_asked_through_a_metanode() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    fake.with(|s| {
        s.passes = true;
        s.master_hint = s.master_leader.clone();
        s.down.extend(s.master_leader.clone().map(|leader| (leader, "no route".to_owned())));
        s.passed.clear();
    });
    advance(Duration::from_secs(60)).await;
    assert!(client.lease_valid());
    let passed = fake.with(|s| s.passed.len());
    assert!((6..60).contains(&passed), "{passed} calls went through a metanode in a minute");
}
