//! The client against a scripted cluster, under paused time.

mod delegations;
mod fake;
mod faults;
mod grpc;
mod read_leases;
mod tokens;
mod wires;

use fake::*;
use fusefs_meta_client::{MasterClient, MetaClient, MetaSettings, SessionListener};
use fusefs_types::{
    FsError, Ino, KeyRange, NodeId, PartitionId, ReplicaId, VolumeId,
    cluster::{MasterCall, Member, VolumeSpace},
    ids::{OpId, Origin},
    lock::LockTurn,
    ops::{PartitionUsage, Read, ReadReply, Refusal},
    stream::{ClientBody, ServerBody, ServerEvent},
};
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

async fn advance(d: Duration) {
    tokio::time::sleep_until(Instant::now() + d).await;
}

/// Lets background tasks come to rest.
async fn settle() {
    advance(Duration::from_millis(20)).await;
}

#[tokio::test(start_paused = true)]
async fn masters_in_any_order_and_the_leader_is_followed() {
    let fake = Fake::new();
    fake.with(|s| {
        s.down.insert(MASTERS[0].into(), "connection refused".into());
        s.master_hint = Some(MASTERS[2].into());
    });
    let begin = Instant::now();
    let client = connect(&fake).await;
    assert!(begin.elapsed() < Duration::from_millis(50), "took {:?}", begin.elapsed());
    assert_eq!(client.grant().volume.name, "v");
    assert!(client.lease_valid() && !client.ended());
}

#[tokio::test(start_paused = true)]
async fn nobody_answers_names_every_address_and_why() {
    let fake = Fake::new();
    fake.with(|s| {
        s.down.insert(MASTERS[0].into(), "connection refused".into());
        s.down.insert(MASTERS[1].into(), "no route to host".into());
        s.master_leader = None;
    });
    let begin = Instant::now();
    let e = MetaClient::connect(settings(), components(&fake, &TestClock::new()), request("v")).await.err().unwrap();
    assert!(begin.elapsed() <= Duration::from_secs(15), "{:?}", begin.elapsed());
    for part in ["m1:1: connection refused", "m2:1: no route to host", "m3:1: is not the leader and knows none"] {
        assert!(e.message.contains(part), "{}", e.message);
    }
    let none = MasterClient::new(
        MetaSettings::new(vec![], bytes::Bytes::new()),
        fake.clone(),
        components(&fake, &TestClock::new()).rng,
    );
    assert_eq!(none.call(MasterCall::ListVolumes).await.unwrap_err().error, FsError::Invalid);
}

#[tokio::test(start_paused = true)]
async fn an_election_is_waited_for_and_a_lost_quorum_is_named() {
    let fake = Fake::new();
    let masters = MasterClient::new(settings(), fake.clone(), components(&fake, &TestClock::new()).rng);
    let ask = || masters.call_with_quorum(MasterCall::GetMap(VolumeId(5)), Duration::from_secs(20));
    let loses = |master: &str| {
        fake.with(|s| {
            s.down.insert(master.into(), "no route".into());
            s.master_leader = None;
        });
    };
    loses(MASTERS[0]);
    let election = async {
        advance(Duration::from_secs(10)).await;
        fake.with(|s| s.master_leader = Some(MASTERS[1].into()));
    };
    let (reply, ()) = tokio::join!(ask(), election);
    assert!(reply.is_ok(), "{reply:?}");

    loses(MASTERS[1]);
    fake.with(|s| s.lonely = true);
    let begin = Instant::now();
    let refusal = ask().await.unwrap_err();
    assert!(begin.elapsed() < Duration::from_secs(3), "{:?}", begin.elapsed());
    for part in ["m1:1: no route", "m2:1: no route", "m3:1: no quorum"] {
        assert!(refusal.message.contains(part), "{}", refusal.message);
    }

    loses(MASTERS[2]);
    let refusal = ask().await.unwrap_err();
    assert!(MASTERS.iter().all(|m| refusal.message.contains(&format!("{m}: no route"))), "{}", refusal.message);
}

#[tokio::test(start_paused = true)]
async fn a_refused_session_is_final() {
    let fake = Fake::new();
    let c = components(&fake, &TestClock::new());
    let e = MetaClient::connect(settings(), c, request("nope")).await.err().unwrap();
    assert_eq!(e.error, FsError::NotFound);
}

#[tokio::test(start_paused = true)]
async fn masters_pointing_in_circles_do_not_spin() {
    let fake = Fake::new();
    fake.with(|s| {
        s.master_leader = None;
        s.master_hint = Some(MASTERS[1].into());
    });
    let client = MasterClient::new(settings(), fake.clone(), components(&fake, &TestClock::new()).rng);
    let e = client.call_within(MasterCall::Info, Duration::from_secs(5)).await.unwrap_err();
    assert_eq!(e.error, FsError::Unavailable);
    assert!(e.message.contains("names m2:1"), "{}", e.message);
}

#[tokio::test(start_paused = true)]
async fn one_rpc_per_operation_once_the_leader_is_known() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    client.write(client.fuse_op(2), chmod(2)).await.unwrap();
    client.read(lookup(1500)).await.unwrap();
    let before = client.counters().snapshot();
    for n in 0..10 {
        client.write(client.fuse_op(10 + n * 2), chmod(2)).await.unwrap();
        client.read(lookup(1500)).await.unwrap();
    }
    let after = client.counters().snapshot();
    assert_eq!(after["setattr"] - before["setattr"], 10);
    assert_eq!(after["lookup"] - before["lookup"], 10);
}

#[tokio::test(start_paused = true)]
async fn a_change_of_leader_is_followed_with_the_same_op_id() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    client.write(client.fuse_op(2), chmod(2)).await.unwrap();
    fake.with(|s| {
        s.leaders.insert(PartitionId(1), NODES[2].into());
        s.seen.clear();
    });
    client.write(client.fuse_op(4), chmod(2)).await.unwrap();
    let seen = fake.with(|s| s.seen.iter().map(|(a, e, _)| (a.clone(), e.op)).collect::<Vec<_>>());
    let op = Some(client.fuse_op(4));
    assert_eq!(seen, [(NODES[0].to_owned(), op), (NODES[2].to_owned(), op)]);
}

#[tokio::test(start_paused = true)]
async fn an_election_is_waited_for_without_a_storm() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    client.write(client.fuse_op(2), chmod(2)).await.unwrap();
    fake.with(|s| {
        s.down.insert(NODES[0].into(), "connection reset".into());
        s.leaders.remove(&PartitionId(1));
        s.seen.clear();
    });
    let (begin, rival) = (Instant::now(), fake.clone());
    let election = async move {
        advance(Duration::from_millis(1500)).await;
        rival.with(|s| s.leaders.insert(PartitionId(1), NODES[1].into()));
    };
    let (result, ()) = tokio::join!(client.write(client.fuse_op(4), chmod(2)), election);
    result.unwrap();
    assert!(begin.elapsed() < Duration::from_millis(1900), "{:?}", begin.elapsed());
    let calls = fake.with(|s| s.seen.len());
    assert!(calls < 60, "{calls} calls");
    let maps = fake.with(|s| s.master_calls.iter().filter(|call| *call == "GetMap").count());
    assert_eq!(maps, 0, "all clients ask the masters at each election");
}

#[tokio::test(start_paused = true)]
async fn a_lost_reply_is_asked_for_again_under_the_same_id() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    client.write(client.fuse_op(2), chmod(2)).await.unwrap();
    fake.script(NODES[0], Act::LoseReply);
    fake.script(NODES[0], Act::Hang);
    client.write(client.fuse_op(4), chmod(2)).await.unwrap();
    let executed = fake.with(|s| s.executed.clone());
    assert_eq!(executed.keys().copied().collect::<Vec<_>>(), [client.fuse_op(2), client.fuse_op(4)]);
    assert_eq!(executed[&client.fuse_op(4)], 2, "the partition saw a retry, its reply table answers it");
}

/// Checks: PROTOCOL 17.
#[tokio::test(start_paused = true)]
async fn wrong_range_fetches_the_map_and_retries_the_same_id() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    client.write(client.fuse_op(2), chmod(500)).await.unwrap();
    fake.with(|s| {
        s.map = map(2);
        s.map.partitions[0].ranges = vec![KeyRange::inos(1, 500)];
        s.map.partitions[1].ranges = vec![KeyRange::inos(500, 2000)];
        s.seen.clear();
    });
    client.write(client.fuse_op(4), chmod(500)).await.unwrap();
    assert_eq!(client.map().generation, 2);
    let seen = fake.with(|s| s.seen.iter().map(|(a, e, _)| (a.clone(), e.op, e.map_generation)).collect::<Vec<_>>());
    let op = Some(client.fuse_op(4));
    assert_eq!(seen.first(), Some(&(NODES[0].to_owned(), op, 1)));
    assert_eq!(seen.last(), Some(&(NODES[1].to_owned(), op, 2)));
    assert_eq!(fake.with(|s| s.executed[&client.fuse_op(4)]), 1);
}

/// As after a long sleep: no metanode of the old map is left that could name a newer one.
/// Checks: SEMANTICS suspended-machines.
#[tokio::test(start_paused = true)]
async fn a_client_whose_map_names_only_dead_metanodes_gets_a_newer_one() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    let living = "n4:1";
    fake.with(|s| {
        s.map = map(2);
        for p in &mut s.map.partitions {
            p.members = vec![Member { replica: ReplicaId(p.id.0 * 10 + 4), node: NodeId(4), addr: living.into() }];
        }
        s.leaders.values_mut().for_each(|leader| *leader = living.into());
        s.down = NODES.iter().map(|n| ((*n).to_owned(), "no route".to_owned())).collect();
    });
    let begin = Instant::now();
    client.write(client.fuse_op(2), chmod(2)).await.unwrap();
    // The next renewal of the lease would tell it, too, after 5 s.
    assert!(begin.elapsed() < Duration::from_secs(3), "{:?}", begin.elapsed());
    assert_eq!(client.map().generation, 2);
}

#[tokio::test(start_paused = true)]
async fn masters_are_asked_for_a_newer_map_once_a_second_at_most() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    fake.with(|s| {
        s.down = NODES.iter().map(|n| ((*n).to_owned(), "no route".to_owned())).collect();
        s.master_calls.clear();
    });
    let writes: Vec<_> = (1..=20)
        .map(|n| {
            let asked = client.clone();
            tokio::spawn(async move { asked.write(asked.fuse_op(n * 2), chmod(2)).await })
        })
        .collect();
    advance(Duration::from_secs(10)).await;
    let asked = fake.with(|s| s.master_calls.iter().filter(|call| *call == "GetMap").count());
    assert!((5..=11).contains(&asked), "{asked} times in 10 s");
    writes.iter().for_each(|write| write.abort());
}

#[tokio::test(start_paused = true)]
async fn an_inode_that_nobody_owns_is_stale_after_a_look_at_the_newest_map() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    assert_eq!(client.read(lookup(1 << 50)).await, Err(FsError::Stale));
    assert!(fake.with(|s| s.master_calls.contains(&"GetMap".to_owned())));
}

#[tokio::test(start_paused = true)]
async fn an_unknown_owner_is_no_verdict_while_no_master_answers() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    fake.with(|s| {
        // The range was granted a moment ago; this client has not learned of it.
        s.map.generation = 2;
        s.map.partitions[1].ranges = vec![KeyRange::inos(500, 1 << 51)];
        s.down = MASTERS.iter().map(|m| ((*m).to_owned(), "cut off".to_owned())).collect();
    });
    let asked = client.clone();
    let write = tokio::spawn(async move { asked.write(asked.fuse_op(2), chmod(1 << 50)).await });
    advance(Duration::from_secs(30)).await;
    assert!(!write.is_finished(), "Stale would fence the whole mount");
    fake.with(|s| s.down.clear());
    assert!(write.await.unwrap().is_ok());
}

#[tokio::test(start_paused = true)]
async fn errors_of_the_file_system_are_final_and_refusals_are_not() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    for error in
        [FsError::Conflict, FsError::Overloaded, FsError::NotAttached, FsError::Unavailable, FsError::ClockSkew]
    {
        fake.script(NODES[0], Act::Refuse(Refusal { backoff_ms: 7, ..error.into() }));
        assert!(client.write(client.next_internal_op(), chmod(2)).await.is_ok(), "{error:?}");
    }
    client.read(lookup(2)).await.unwrap();
    fake.script(NODES[0], Act::Refuse(FsError::NotEmpty.into()));
    assert_eq!(client.write(client.next_internal_op(), chmod(2)).await, Err(FsError::NotEmpty));
}

#[tokio::test(start_paused = true)]
async fn a_metanode_that_has_too_much_of_this_client_to_do_is_asked_again_and_no_other_one() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    client.read(lookup(2)).await.unwrap(); // now it knows the leader
    (0..5).for_each(|_| fake.script(NODES[0], Act::Full));
    fake.with(|s| s.seen.clear());
    client.write(client.next_internal_op(), chmod(2)).await.unwrap();
    let asked: Vec<String> = fake.with(|s| s.seen.iter().map(|(addr, ..)| addr.clone()).collect());
    assert_eq!(asked, [NODES[0]; 6]);
}

#[tokio::test(start_paused = true)]
async fn operations_wait_for_ever_unless_told_otherwise() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    let all_down = |why: &str| {
        fake.with(|s| s.down = NODES.iter().map(|n| ((*n).to_owned(), why.to_owned())).collect());
    };
    all_down("no route");
    let op = client.fuse_op(2);
    let waiting = client.write(op, chmod(2));
    tokio::pin!(waiting);
    assert!(tokio::time::timeout(Duration::from_secs(600), &mut waiting).await.is_err());
    fake.with(|s| s.down.clear());
    waiting.await.unwrap();

    let bounded = MetaSettings { io_timeout: Some(Duration::from_secs(9)), ..settings() };
    let client = MetaClient::connect(bounded, components(&fake, &TestClock::new()), request("v")).await.unwrap();
    all_down("no route");
    let begin = Instant::now();
    assert_eq!(client.write(client.fuse_op(4), chmod(2)).await, Err(FsError::Unavailable));
    assert_eq!(begin.elapsed().as_secs(), 9);
}

/// Checks: PROTOCOL 13.
#[tokio::test(start_paused = true)]
async fn the_lease_is_kept_lost_and_won_back() {
    let (fake, clock) = (Fake::new(), TestClock::new());
    let client = MetaClient::connect(settings(), components(&fake, &clock), request("v")).await.unwrap();
    advance(Duration::from_secs(120)).await;
    assert!(client.lease_valid());
    let renewals = fake.with(|s| s.renewals);
    assert!((17..=19).contains(&renewals), "{renewals} renewals in 120 s");

    // The volume's space comes with each renewal; a master that says nothing of it changes nothing.
    assert_eq!(client.space(), client.grant().volume.space());
    let space = |capacity| VolumeSpace { capacity, inodes: 9, used: 3, used_inodes: 2 };
    for (said, shown) in [(Some(space(7)), space(7)), (None, space(7)), (Some(space(0)), space(0))] {
        fake.with(|s| s.space = said);
        advance(Duration::from_secs(7)).await;
        assert_eq!(client.space(), shown);
    }
    // Asked ahead of time, at most every so often.
    let before = fake.with(|s| std::mem::replace(&mut s.renewals, 0));
    assert!(before > 0 && client.recount() && !client.recount());
    fake.with(|s| s.space = Some(space(8)));
    advance(Duration::from_millis(250)).await;
    assert_eq!(client.space(), space(8));
    assert!(client.recount());
    advance(Duration::from_millis(10)).await;
    assert_eq!(fake.with(|s| s.renewals), 2);

    fake.with(|s| s.master_leader = None);
    advance(Duration::from_secs(21)).await;
    assert!(!client.lease_valid());
    let waiting = client.wait_lease();
    tokio::pin!(waiting);
    assert!(tokio::time::timeout(Duration::from_secs(60), &mut waiting).await.is_err());
    fake.with(|s| s.master_leader = Some(MASTERS[0].into()));
    let begin = Instant::now();
    waiting.await.unwrap();
    assert!(begin.elapsed() < Duration::from_secs(8) && client.lease_valid(), "{:?}", begin.elapsed());

    // The machine slept: only CLOCK_BOOTTIME knows. The first waiter renews at once.
    clock.suspend(Duration::from_secs(3600));
    assert!(!client.lease_valid());
    let begin = Instant::now();
    client.wait_lease().await.unwrap();
    assert!(begin.elapsed() < Duration::from_millis(100), "{:?}", begin.elapsed());
}

#[tokio::test(start_paused = true)]
async fn an_ended_session_says_so() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    fake.with(|s| s.renewals_fail = Some(FsError::Stale));
    fake.with(|s| s.leaders.clear());
    // An operation that waits for a leader ends, too.
    assert_eq!(client.write(client.fuse_op(2), chmod(2)).await, Err(FsError::Stale));
    assert!(client.ended() && !client.lease_valid());
    assert_eq!(client.wait_lease().await, Err(FsError::Stale));
    assert_eq!(client.read(lookup(2)).await, Err(FsError::Stale));

    let fake = Fake::new();
    let client = connect(&fake).await;
    fake.script(NODES[0], Act::Refuse(FsError::Fenced.into()));
    assert_eq!(client.write(client.fuse_op(2), chmod(2)).await, Err(FsError::Stale));
    assert!(client.ended());
}

#[tokio::test(start_paused = true)]
async fn only_replies_that_reached_the_caller_are_acknowledged() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    let slow = client.fuse_op(301);
    client.write(slow, chmod(2)).await.unwrap();
    for n in 1..=400 {
        let op = client.fuse_op(n * 2);
        client.write(op, chmod(2)).await.unwrap();
        client.acknowledge(op);
    }
    let sent: Vec<_> = fake.with(|s| s.seen.iter().flat_map(|(_, e, _)| e.acks.clone()).collect());
    assert!(!sent.is_empty());
    assert!(sent.iter().all(|r| r.last < 301), "{sent:?}");
    assert_eq!(sent.iter().map(|r| r.last).max(), Some(300), "all below the outstanding one");
    assert!(sent.windows(2).all(|w| w[0].last < w[1].first), "each once: {sent:?}");
    client.acknowledge(slow);
    for n in 401..=600 {
        let op = client.fuse_op(n * 2);
        client.write(op, chmod(2)).await.unwrap();
        client.acknowledge(op);
    }
    let last = fake.with(|s| s.seen.iter().flat_map(|(_, e, _)| e.acks.clone()).map(|r| r.last).max());
    assert!(last > Some(1000), "{last:?}");
    let other = fake.with(|s| s.seen.len());
    client.write(client.fuse_op(5000), chmod(1500)).await.unwrap();
    assert!(fake.with(|s| s.seen[other..].iter().all(|(_, e, _)| e.acks.is_empty())), "nothing is stored there");
}

#[tokio::test(start_paused = true)]
async fn acknowledgements_of_a_lost_call_are_sent_again() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    for n in 1..200 {
        let op = client.fuse_op(n * 2);
        // Every carrier of acknowledgements is lost once.
        let carries = fake.with(|s| s.seen.last().is_some_and(|(_, e, _)| !e.acks.is_empty()));
        if carries {
            fake.script(NODES[0], Act::Refuse(FsError::Conflict.into()));
        }
        client.write(op, chmod(2)).await.unwrap();
        client.acknowledge(op);
    }
    let mut floor = 0;
    let replied = fake.with(|s| s.seen.clone());
    for range in replied.iter().flat_map(|(_, e, _)| &e.acks) {
        assert!(range.first <= floor + 1, "a gap before {range:?}");
        floor = floor.max(range.last);
    }
    assert!(floor > 200);
}

/// Checks: PROTOCOL 16.
#[tokio::test(start_paused = true)]
async fn a_number_acknowledged_too_early_runs_under_another_id() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    fake.with(|s| s.too_old = vec![client.fuse_op(2), client.fuse_op(4)]);
    client.write(client.fuse_op(2), chmod(2)).await.unwrap();
    let executed: Vec<OpId> = fake.with(|s| s.executed.keys().copied().collect());
    assert_eq!(executed.len(), 1);
    assert_eq!(executed[0].origin, Origin::Internal);
    // The same operation again (its caller repeats it): the same substitute.
    client.write(client.fuse_op(2), chmod(2)).await.unwrap();
    assert_eq!(fake.with(|s| s.executed.len()), 1);
    // An attempt that may have been executed forbids it.
    fake.script(NODES[0], Act::Refuse(FsError::Unavailable.into()));
    assert_eq!(client.write(client.fuse_op(4), chmod(2)).await, Err(FsError::TooOld));
}

#[tokio::test(start_paused = true)]
async fn statfs_is_the_sum_over_partitions() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    let want = PartitionUsage { inodes: 300, ..PartitionUsage::default() };
    assert_eq!(client.read(Read::StatFs).await, Ok(ReadReply::StatFs(want)));
}

#[tokio::test(start_paused = true)]
async fn a_partition_that_is_away_counts_with_what_it_said_last() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    let second = PartitionId(2);
    for (leader, inodes) in [(None, 100), (Some(NODES[1]), 300), (None, 300)] {
        fake.with(|s| match leader {
            Some(leader) => s.leaders.insert(second, leader.into()),
            None => s.leaders.remove(&second),
        });
        let want = PartitionUsage { inodes, ..PartitionUsage::default() };
        assert_eq!(client.read(Read::StatFs).await, Ok(ReadReply::StatFs(want)), "{leader:?}");
    }
}

/// Holds the odd inodes, and notes what it is told.
#[derive(Default)]
struct Odd(parking_lot::Mutex<Vec<String>>);

impl SessionListener for Odd {
    fn holds(&self, ino: Ino) -> bool {
        ino.0 % 2 == 1
    }
    fn broken(&self, addr: &str) {
        self.0.lock().push(format!("broken {addr}"));
    }
    fn locks_freed(&self, turns: &[LockTurn]) {
        self.0
            .lock()
            .push(format!("freed {}", turns.iter().map(|t| t.ino.0.to_string()).collect::<Vec<_>>().join(",")));
    }
}

/// Checks: PROTOCOL 7.
#[tokio::test(start_paused = true)]
async fn freed_locks_and_broken_streams_are_told() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    let odd = Arc::new(Odd::default());
    client.set_listener(odd.clone());
    settle().await;
    let owner = fusefs_types::lock::LockOwner { space: fusefs_types::lock::LockSpace::Posix, id: 1 };
    let turns = [7, 9].map(|ino| LockTurn { ino: Ino(ino), owner }).to_vec();
    let body = ServerBody::LocksFreed { group: PartitionId(1), turns };
    fake.with(|s| s.events[NODES[0]].clone()).try_send(Ok(ServerEvent { id: 2, body })).unwrap();
    settle().await;
    fake.with(|s| s.events.remove(NODES[0]));
    settle().await;
    assert_eq!(*odd.0.lock(), ["freed 7,9".to_owned(), format!("broken {}", NODES[0])]);
}

/// Checks: PROTOCOL 45.
#[tokio::test(start_paused = true)]
async fn open_file_queries_are_answered_and_broken_streams_come_back() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    client.set_listener(Arc::new(Odd::default()));
    settle().await;
    assert_eq!(fake.with(|s| s.opened_streams), 3, "one per metanode");
    let ask = |id| {
        let body = ServerBody::HeldInodesQuery { group: PartitionId(1), term: 4, inos: (1..=4).map(Ino).collect() };
        fake.with(|s| s.events[NODES[0]].clone()).try_send(Ok(ServerEvent { id, body })).unwrap();
    };
    ask(2);
    settle().await;
    let log = CLIENT_EVENTS.with(Arc::clone);
    let (addr, event) = log.lock().last().cloned().unwrap();
    assert_eq!((addr.as_str(), event.ack), (NODES[0], 2));
    let want = |order| ClientBody::HeldInodes {
        group: PartitionId(1),
        term: 4,
        asked: (1..=4).map(Ino).collect(),
        held: vec![Ino(1), Ino(3)],
        order,
    };
    let ClientBody::HeldInodes { order: first, .. } = event.body else { panic!("{event:?}") };
    assert_eq!(event.body, want(first));

    fake.with(|s| s.events.remove(NODES[0]));
    advance(Duration::from_secs(1)).await;
    assert_eq!(fake.with(|s| s.opened_streams), 4);
    ask(2);
    fake.with(|s| s.map = map(3));
    fake.with(|s| s.events[NODES[1]].clone())
        .try_send(Ok(ServerEvent { id: 2, body: ServerBody::MapChanged { generation: 3 } }))
        .unwrap();
    settle().await;
    assert_eq!(
        log.lock()
            .iter()
            .filter(|(_, e)| matches!(&e.body, ClientBody::HeldInodes { order, .. } if e.body == want(*order)))
            .count(),
        2
    );
    assert_eq!(client.map().generation, 3);
}

#[tokio::test(start_paused = true)]
async fn close_ends_the_session_and_the_background_work() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    client.close(0).await.unwrap();
    assert!(client.ended());
    let calls = fake.with(|s| s.master_calls.len());
    assert_eq!(fake.with(|s| s.master_calls.last().cloned()), Some("CloseSession".to_owned()));
    advance(Duration::from_secs(100)).await;
    assert_eq!(fake.with(|s| s.master_calls.len()), calls);
}

/// Checks: PROTOCOL 4.
#[tokio::test(start_paused = true)]
async fn a_commit_waits_until_its_partition_is_at_the_floor() {
    use fusefs_types::ops::{Commit, CommitFile, FLOOR_LEVEL, Write};
    let fake = Fake::new();
    fake.with(|s| s.level = FLOOR_LEVEL - 1);
    let client = connect(&fake).await;
    let file =
        CommitFile { ino: Ino(2), trunc_seq: 9, pieces: vec![], mtime: None, grow_to: 0, kill_priv: false, set: None };
    let mut commit = std::pin::pin!(client.write(client.fuse_op(2), Write::Commit(Commit { files: vec![file] })));
    assert!(tokio::time::timeout(Duration::from_secs(5), &mut commit).await.is_err());
    assert!(fake.with(|s| s.executed.is_empty()));
    fake.with(|s| s.level = FLOOR_LEVEL);
    commit.await.unwrap();
}

/// Levels only rise, and replies overtake each other. A refusal may be of a server that does not have the partition.
#[tokio::test(start_paused = true)]
async fn the_level_of_a_partition_is_the_highest_that_its_leader_has_told() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    assert_eq!(client.level(Ino(2)), 0);
    for (n, (told, known)) in [(5, 5), (0, 5), (6, 6), (5, 6)].into_iter().enumerate() {
        fake.with(|s| s.level = told);
        client.write(client.fuse_op(2 * n as u64 + 2), chmod(2)).await.unwrap();
        assert_eq!(client.level(Ino(2)), known);
    }
}

#[tokio::test(start_paused = true)]
async fn envelopes_say_who_speaks() {
    let fake = Fake::new();
    let client = connect(&fake).await;
    for n in 1..4 {
        client.write(client.fuse_op((n * 2) | (1 << 63)), chmod(2)).await.unwrap();
    }
    let seen = fake.with(|s| s.seen.clone());
    let (_, e, _) = seen.last().unwrap();
    assert_eq!((e.cluster.0, e.volume.0, e.session.0, e.map_generation), (9, 5, 77, 1));
    assert_eq!(&e.credential[..], b"session secret");
    assert_eq!(e.op.unwrap().number, 6, "without the resend bit");
    assert!(e.hlc.0 > 0 && e.deadline_ms > 0 && e.feature_level == fusefs_meta_client::FEATURE_LEVEL);
    assert!(seen.windows(2).all(|w| w[0].1.trace != w[1].1.trace));
}
