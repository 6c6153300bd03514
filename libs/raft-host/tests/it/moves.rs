//! Replicas that come and go while clients write. What was acknowledged is on all members afterwards, once.

use crate::{
    cluster::{Cluster, GROUP, pause, simulate},
    support::Journal,
};
use bytes::Bytes;
use fusefs_raft_host::{ChangeError, Host, Injected, MemNetSettings, SimFault, Unfit};
use fusefs_types::{NodeId, ReplicaId, cluster::MemberChange};
use std::{
    collections::BTreeSet,
    panic::AssertUnwindSafe,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{task::JoinHandle, time::Instant};

/// `n` nodes; the first `voters` of them have the group. Replica `i + 1` is on node `i`.
async fn nodes(n: usize, voters: usize, seed: u64, injected: Injected) -> Cluster {
    let mut c = Cluster::empty(n, seed);
    c.injected = injected;
    c.checkpoint_bytes = 32 << 10;
    for i in 0..n {
        c.start(i).await;
    }
    for i in 0..voters {
        c.create(i, voters).await;
    }
    c.leader(3000).await;
    c
}

/// Five nodes, three of them with a state of several chunks. A copy of it takes seconds.
async fn large(seed: u64) -> Cluster {
    let mut c = Cluster::empty(5, seed);
    c.checkpoint_bytes = 256 << 10;
    c.move_bytes_per_s = 1 << 20;
    for i in 0..5 {
        c.start(i).await;
    }
    for i in 0..3 {
        c.create(i, 3).await;
    }
    for n in 0..12 {
        c.write(&format!("{n} {}", "s".repeat(300_000))).await;
    }
    c
}

/// Waits until a part of a checkpoint has arrived at a node, and not all of it.
async fn half_copied(c: &Cluster, i: usize) {
    let until = Instant::now() + Duration::from_secs(10);
    while c.group(i).incoming().0 == 0 {
        assert!(Instant::now() < until, "seed {}: no checkpoint arrives", c.seed);
        pause(10).await;
    }
    let (received, expected) = c.group(i).incoming();
    assert!(received < expected, "seed {}: {received} of {expected}", c.seed);
}

/// Clients that write.
struct Writer {
    stop: Arc<AtomicBool>,
    task: JoinHandle<Vec<String>>,
}

/// Writes through the hosts that run now.
fn writer(c: &Cluster, bytes: usize) -> Writer {
    let hosts: Vec<Arc<Host<Journal>>> = c.up().into_iter().map(|i| c.host(i).clone()).collect();
    let stop = Arc::new(AtomicBool::new(false));
    let end = Arc::clone(&stop);
    let task = tokio::spawn(async move {
        let (mut acked, mut n) = (Vec::new(), 0);
        while !end.load(Ordering::Relaxed) {
            for group in hosts.iter().filter_map(|host| host.group(GROUP)) {
                // Each try is a command of its own: one without a reply may have been executed.
                n += 1;
                let text = format!("{n} {}", "w".repeat(bytes));
                if group.propose(Bytes::from(text.clone())).await.is_ok() {
                    acked.push(text);
                }
            }
            pause(5).await;
        }
        acked
    });
    Writer { stop, task }
}

impl Writer {
    /// What was acknowledged.
    async fn end(self) -> Vec<String> {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await.unwrap()
    }
}

/// The node that has a replica.
fn node_of(c: &Cluster, replica: ReplicaId) -> Option<usize> {
    c.up().into_iter().find(|i| c.host(*i).group(GROUP).is_some_and(|g| g.spec().replica == replica))
}

/// These are the members, and all of them have what was acknowledged, once and in one order.
async fn judge(c: &Cluster, voters: &[u64], acked: &[String]) {
    c.write("the end").await;
    let (_, now) = c.membership().await;
    let found: BTreeSet<u64> = now.voters.iter().flatten().map(|replica| replica.0).collect();
    let wanted: BTreeSet<u64> = voters.iter().copied().collect();
    assert_eq!((found, now.voters.len()), (wanted, 1), "seed {}", c.seed);
    assert_eq!(now.learners, [], "seed {}", c.seed);
    let until = Instant::now() + Duration::from_secs(60);
    let texts = loop {
        let here = now.voters[0].iter().filter_map(|replica| node_of(c, *replica));
        let all: Vec<Vec<String>> = here.map(|i| c.texts(i)).collect();
        let ended = all.iter().all(|t| *t == all[0] && t.iter().any(|text| text == "the end"));
        if ended && all.len() == voters.len() {
            break all[0].clone();
        }
        assert!(Instant::now() < until, "seed {}: replicas differ: {:?}", c.seed, c.statuses());
        pause(100).await;
    };
    let once: BTreeSet<&String> = texts.iter().filter(|text| *text != "the end").collect();
    let count = texts.iter().filter(|text| *text != "the end").count();
    assert_eq!(once.len(), count, "seed {}: executed twice", c.seed);
    for text in acked {
        assert!(once.contains(text), "seed {}: acknowledged and lost: {text:.20}", c.seed);
    }
}

/// Checks: PROTOCOL 71.
#[test]
fn a_dead_replica_is_replaced_under_writes() {
    for seed in 0..12 {
        simulate(async move {
            let mut c = nodes(4, 3, seed, Injected::default()).await;
            let clients = writer(&c, 300);
            pause(1000).await;
            let leader = c.leader(0).await;
            // Every other time the dead one was the leader.
            let dead = if seed % 2 == 0 { leader } else { (leader + 1) % 3 };
            c.crash(dead);
            let voters: Vec<u64> = (1..=3).filter(|id| *id != dead as u64 + 1).chain([11]).collect();
            c.replace(3, 11, &voters).await;
            pause(1000).await;
            let acked = clients.end().await;
            assert!(acked.len() > 50, "seed {seed}: {} commands", acked.len());
            judge(&c, &voters, &acked).await;
            // The new one votes: with one of the others it is a majority.
            let other = (0..3).find(|i| *i != dead).unwrap();
            c.crash(other);
            c.leader(5000).await;
            c.write("without the others").await;
        });
    }
}

#[test]
fn a_living_leader_is_replaced_and_never_leads_again() {
    for seed in 0..12 {
        simulate(async move {
            let mut c = nodes(4, 3, seed, Injected::default()).await;
            let clients = writer(&c, 300);
            pause(500).await;
            let old = c.leader(0).await;
            let voters: Vec<u64> = (1..=3).filter(|id| *id != old as u64 + 1).chain([11]).collect();
            c.replace(3, 11, &voters).await;
            pause(5000).await;
            let term = c.group(c.leader(0).await).status().term;
            // It comes back with the members that it remembers, and asks them for votes.
            c.crash(old);
            c.start(old).await;
            for _ in 0..100 {
                pause(200).await;
                assert!(!c.group(old).status().is_leader, "seed {seed}: a removed replica leads");
            }
            assert_eq!(c.group(c.leader(0).await).status().term, term, "seed {seed}: it disturbs the others");
            let acked = clients.end().await;
            judge(&c, &voters, &acked).await;
            c.host(old).destroy_group(GROUP, ReplicaId(old as u64 + 1)).await.unwrap();
            c.write("afterwards").await;
        });
    }
}

/// The only replica goes to another node: nothing is lost with the first node.
#[test]
fn the_only_replica_moves() {
    for seed in 0..8 {
        simulate(async move {
            let mut c = nodes(2, 1, seed, Injected::default()).await;
            let clients = writer(&c, 300);
            pause(500).await;
            c.replace(1, 11, &[1, 11]).await;
            c.change(MemberChange::Voters(vec![ReplicaId(11)])).await;
            pause(3000).await;
            let acked = clients.end().await;
            assert!(acked.len() > 50, "seed {seed}: {} commands", acked.len());
            c.crash(0);
            judge(&c, &[11], &acked).await;
            // Alone, and started again, it bootstraps nothing and has everything.
            c.crash(1);
            c.start(1).await;
            c.leader(3000).await;
            judge(&c, &[11], &acked).await;
        });
    }
}

/// The leader stopped between the two halves of a change, and the replica that is to go was elected. Nothing is decided
/// without its vote, and it transfers leadership all the same.
#[test]
fn a_leader_that_is_to_go_transfers_leadership_in_the_middle_of_a_change() {
    for seed in 0..6 {
        simulate(async move {
            let mut c = nodes(3, 2, seed, Injected::default()).await;
            let target = c.join(2, 11).await;
            c.change(MemberChange::AddLearner(target)).await;
            let until = Instant::now() + Duration::from_secs(60);
            let at = loop {
                let (leader, now) = c.membership().await;
                if leader == 0 {
                    let _ = c.group(0).transfer_leader(Some(ReplicaId(2))).await;
                } else if now.learners.iter().all(|learner| learner.behind == 0) {
                    break now.at;
                }
                assert!(Instant::now() < until, "seed {seed}: {now:?}");
                pause(50).await;
            };
            let next = || MemberChange::Voters(vec![ReplicaId(2), ReplicaId(11)]);
            let ids: Vec<NodeId> = c.nodes.iter().map(|node| node.id).collect();
            c.net.isolate(ids[2], &ids);
            // The first half needs the new replica, and stays undecided.
            assert_eq!(c.group(1).change_members(at, next()).await, Ok(()), "seed {seed}");
            c.crash(1);
            c.net.heal();
            c.start(1).await;
            [1, 2].iter().for_each(|i| c.host(*i).unfit(Unfit::Asked, true));
            let (leader, now) = c.membership().await;
            assert_eq!((leader, now.voters.len()), (0, 2), "seed {seed}: {now:?}");
            [1, 2].iter().for_each(|i| c.host(*i).unfit(Unfit::Asked, false));
            c.change(next()).await;
            judge(&c, &[2, 11], &[]).await;
        });
    }
}

/// The target dies while it gets a checkpoint. Its number is given up, and another node takes the replica.
#[test]
fn a_target_that_dies_in_the_copy_is_given_up() {
    for seed in 0..6 {
        simulate(async move {
            let mut c = large(seed).await;
            let clients = writer(&c, 300);
            let target = c.join(3, 11).await;
            c.change(MemberChange::AddLearner(target)).await;
            half_copied(&c, 3).await;
            c.crash(3);
            pause(2000).await;
            c.change(MemberChange::Settle).await;
            c.replace(4, 12, &[1, 2, 12]).await;
            c.start(3).await;
            pause(3000).await;
            assert!(!c.group(3).status().is_leader && c.texts(3).is_empty(), "seed {seed}: a member by mistake");
            let acked = clients.end().await;
            judge(&c, &[1, 2, 12], &acked).await;
        });
    }
}

#[test]
fn a_copy_survives_a_change_of_leader() {
    for seed in 0..6 {
        simulate(async move {
            let mut c = large(seed).await;
            let clients = writer(&c, 300);
            let target = c.join(3, 11).await;
            c.change(MemberChange::AddLearner(target)).await;
            half_copied(&c, 3).await;
            let old = c.leader(0).await;
            c.crash(old);
            let voters: Vec<u64> = (1..=3).filter(|id| *id != old as u64 + 1).chain([11]).collect();
            c.change(MemberChange::Voters(voters.iter().map(|id| ReplicaId(*id)).collect())).await;
            let acked = clients.end().await;
            judge(&c, &voters, &acked).await;
        });
    }
}

/// Broken connections and new commands do not have it begin anew.
#[test]
fn a_copy_goes_on_where_it_broke() {
    simulate(async {
        let mut c = Cluster::empty(2, 2);
        c.checkpoint_bytes = 256 << 10;
        c.move_bytes_per_s = 1 << 20;
        c.start(0).await;
        c.start(1).await;
        c.create(0, 1).await;
        c.leader(3000).await;
        for n in 0..40 {
            c.write(&format!("{n} {}", "s".repeat(500_000))).await;
        }
        pause(2000).await;
        c.group(0).checkpoint().await.unwrap();
        let (size, before, begun) = (c.group(0).checkpoint_bytes(), c.net.sent_bytes(), Instant::now());
        assert!(size > 19 << 20, "{size}");
        let target = c.join(1, 11).await;
        c.change(MemberChange::AddLearner(target)).await;
        let all = [c.nodes[0].id, c.nodes[1].id];
        let mut commands = 0;
        while c.texts(1).len() < 40 {
            pause(5500).await;
            c.net.isolate(all[0], &all);
            pause(500).await;
            c.net.heal();
            // Soon there is more log than usual behind the checkpoint.
            commands += 1;
            c.write(&format!("more {commands} {}", "s".repeat(130_000))).await;
            assert!(begun.elapsed() < Duration::from_secs(300), "{:?} of {size}", c.group(1).incoming());
        }
        let sent = c.net.sent_bytes() - before;
        assert!(commands > 2 && sent < size * 3 / 2, "{sent} bytes for {size}, with {commands} breaks");
        assert!(begun.elapsed() >= Duration::from_secs(19), "faster than it may: {:?}", begun.elapsed());
        c.change(MemberChange::Voters(vec![ReplicaId(1), ReplicaId(11)])).await;
        judge(&c, &[1, 11], &[]).await;
    });
}

/// More is written meanwhile than the log usually keeps behind a checkpoint that is copied.
#[test]
fn a_copy_of_a_large_state_arrives_under_steady_writes() {
    simulate(async {
        let mut c = Cluster::empty(2, 4);
        c.checkpoint_bytes = 64 << 10;
        c.move_bytes_per_s = 1 << 20;
        c.start(0).await;
        c.start(1).await;
        c.create(0, 1).await;
        c.leader(3000).await;
        for n in 0..20 {
            c.write(&format!("{n} {}", "s".repeat(500_000))).await;
        }
        let target = c.join(1, 11).await;
        c.change(MemberChange::AddLearner(target)).await;
        half_copied(&c, 1).await;
        let clients = writer(&c, 3000);
        let (checkpoints, begun) = (c.group(0).stats().checkpoints, Instant::now());
        while c.texts(1).len() < 20 {
            assert!(begun.elapsed() < Duration::from_secs(60), "{:?}", c.group(1).incoming());
            pause(100).await;
        }
        assert_eq!(c.group(0).stats().checkpoints, checkpoints, "the copy began anew");
        let acked = clients.end().await;
        assert!(acked.len() * 3000 > 8 * (64 << 10), "{} commands: the usual log was enough", acked.len());
        c.change(MemberChange::Voters(vec![ReplicaId(1), ReplicaId(11)])).await;
        judge(&c, &[1, 11], &acked).await;
    });
}

/// The log behind the copied checkpoint would fill the disk long before it has eight times its usual length.
#[test]
fn a_copy_does_not_fill_the_disk_with_log() {
    simulate(async {
        let mut c = Cluster::empty(2, 4);
        c.checkpoint_bytes = 64 << 10;
        c.move_bytes_per_s = 1 << 20;
        c.start(0).await;
        c.start(1).await;
        c.create(0, 1).await;
        c.leader(3000).await;
        for n in 0..20 {
            c.write(&format!("{n} {}", "s".repeat(500_000))).await;
        }
        pause(2000).await;
        c.group(0).checkpoint().await.unwrap();
        let target = c.join(1, 11).await;
        c.change(MemberChange::AddLearner(target)).await;
        half_copied(&c, 1).await;
        let before = c.group(0).stats().checkpoints;
        // Another checkpoint fits, and the reserve for the one after it is gone.
        c.nodes[0].disk.fault(SimFault::FullAfter(c.group(0).checkpoint_bytes() * 5 / 4));
        let mut commands = 0;
        while c.group(0).stats().checkpoints == before {
            assert!(commands < 10, "the log grows on");
            commands += 1;
            c.write(&format!("more {commands} {}", "s".repeat(30_000))).await;
            pause(300).await;
        }
        assert!(commands > 2, "the usual log has to fit");
        c.nodes[0].disk.make_room();
        c.change(MemberChange::Voters(vec![ReplicaId(1), ReplicaId(11)])).await;
        judge(&c, &[1, 11], &[]).await;
    });
}

/// Nothing is known of a node that shares no group with this one any more. It counts as alive.
#[test]
fn a_former_peer_does_not_count_as_dead() {
    simulate(async {
        let mut c = Cluster::new(2, 1).await;
        c.leader(3000).await;
        let way = Duration::from_millis(200);
        c.net.set(MemNetSettings { delay_min: way, delay_max: way, ..Default::default() });
        pause(1000).await;
        c.host(0).destroy_group(GROUP, ReplicaId(1)).await.unwrap();
        // Replies to the last heartbeats arrive after it has gone.
        pause(1000).await;
        let former = c.nodes[1].id;
        c.crash(1);
        pause(2000).await;
        assert!(c.host(0).node_alive(former));
    });
}

/// A short log is there from its first entry on, and the new replica gets a checkpoint all the same.
async fn whole_log(seed: u64, injected: Injected) {
    let c = nodes(4, 3, seed, injected).await;
    for n in 0..20 {
        c.write(&format!("{n}")).await;
    }
    assert!((0..3).all(|i| c.group(i).checkpoint_bytes() == 0), "the log is not whole");
    c.replace(3, 11, &[1, 2, 11]).await;
    judge(&c, &[1, 2, 11], &[]).await;
    assert!(c.group(3).checkpoint_bytes() > 0, "seed {seed}: it began with the first entry of the log");
}

/// Checks: PROTOCOL 71.
#[test]
fn a_replica_joins_with_a_checkpoint_however_short_the_log() {
    for seed in 0..6 {
        simulate(whole_log(seed, Injected::default()));
    }
}

/// An order of a master that leads no more, or that was long on its way.
async fn late_order(seed: u64, injected: Injected) {
    let c = nodes(4, 3, seed, injected).await;
    let (leader, old) = c.membership().await;
    let target = c.join(3, 11).await;
    c.change(MemberChange::AddLearner(target.clone())).await;
    // The move is abandoned: the same voters, at another place in the log.
    c.change(MemberChange::Settle).await;
    for order in [MemberChange::AddLearner(target), MemberChange::Voters(vec![ReplicaId(1)]), MemberChange::Settle] {
        let reply = c.group(leader).change_members(old.at, order.clone()).await;
        let refused = matches!(reply, Err(ChangeError::Changed | ChangeError::Group(_)));
        assert!(refused, "seed {seed}: {order:?}: {reply:?}");
    }
    judge(&c, &[1, 2, 3], &[]).await;
}

/// Checks: PROTOCOL 71.
#[test]
fn an_order_for_members_that_have_changed_is_refused() {
    for seed in 0..6 {
        simulate(late_order(seed, Injected::default()));
    }
}

/// A replica that has nothing of the log gets no vote, and neither do several that do not respond.
#[test]
fn voters_that_would_stop_the_group_are_refused() {
    simulate(async {
        let mut c = nodes(4, 3, 1, Injected::default()).await;
        let target = c.join(3, 11).await;
        c.change(MemberChange::AddLearner(target)).await;
        c.crash(3);
        let order = async |voters: &[u64]| {
            let (leader, now) = c.membership().await;
            let voters = voters.iter().map(|id| ReplicaId(*id)).collect();
            c.group(leader).change_members(now.at, MemberChange::Voters(voters)).await
        };
        for voters in [&[1, 2, 11][..], &[1, 2, 12], &[]] {
            let reply = order(voters).await;
            assert!(matches!(reply, Err(ChangeError::NotYet(_))), "{voters:?}: {reply:?}");
        }
        let leads = c.leader(0).await as u64 + 1;
        let others: Vec<u64> = (1..=3).filter(|id| *id != leads).collect();
        let reply = order(&others[..]).await;
        assert!(matches!(&reply, Err(ChangeError::NotYet(why)) if why.contains("transfer leadership")), "{reply:?}");
        let follower = (c.leader(0).await + 1) % 3;
        assert!(matches!(c.group(follower).membership().await, Err(e) if e.to_string().contains("leader")));
        c.change(MemberChange::Settle).await;
        judge(&c, &[1, 2, 3], &[]).await;
    });
}

/// The one voter that remains has no other disk to rely on, whatever the group was created with.
async fn lone_voter(seed: u64, injected: Injected) {
    let mut c = nodes(3, 3, seed, injected).await;
    let left = c.leader(0).await;
    c.change(MemberChange::Voters(vec![ReplicaId(left as u64 + 1)])).await;
    let mut acked = Vec::new();
    for round in 0..6 {
        for n in 0..5 {
            let text = format!("{round}.{n}");
            if c.group(left).propose(Bytes::from(text.clone())).await.is_ok() {
                acked.push(text);
            }
        }
        c.crash(left);
        c.start(left).await;
        let until = Instant::now() + Duration::from_secs(10);
        while !c.group(left).status().ready {
            assert!(Instant::now() < until, "seed {seed}: {:?}", c.statuses());
            pause(50).await;
        }
        let texts = c.texts(left);
        assert!(acked.iter().all(|text| texts.contains(text)), "seed {seed}, round {round}: acknowledged and lost");
    }
    assert_eq!(acked.len(), 30, "seed {seed}");
}

#[test]
fn a_group_that_shrank_to_one_voter_loses_nothing_with_its_power() {
    for seed in 0..10 {
        simulate(lone_voter(seed, Injected::default()));
    }
}

/// A leader that is partitioned from the voters, and not from a replica without a vote, reads nothing stale.
async fn cut_with_learner(seed: u64, injected: Injected) {
    let c = nodes(4, 3, seed, injected).await;
    let target = c.join(3, 11).await;
    c.change(MemberChange::AddLearner(target)).await;
    pause(2000).await;
    let old = c.leader(0).await;
    let others: Vec<usize> = (0..3).filter(|i| *i != old).collect();
    let ids: Vec<NodeId> = c.nodes.iter().map(|node| node.id).collect();
    for other in &others {
        for near in [old, 3] {
            c.net.cut(ids[near], ids[*other]);
            c.net.cut(ids[*other], ids[near]);
        }
    }
    let until = Instant::now() + Duration::from_secs(10);
    let mut written = false;
    while !written {
        for other in &others {
            written |= c.group(*other).propose(Bytes::from_static(b"news")).await.is_ok();
        }
        // A client that reads keeps the lease, if there is one.
        let _ = c.group(old).read_leased(|_| ());
        assert!(Instant::now() < until, "seed {seed}: the others elect no leader");
        pause(50).await;
    }
    let seen = c.group(old).read_leased(|j| j.entries.iter().any(|(_, text)| text == b"news"));
    assert_ne!(seen, Some(false), "seed {seed}: an old state was read");
}

#[test]
fn a_replica_without_a_vote_lends_no_lease() {
    for seed in 0..10 {
        simulate(cut_with_learner(seed, Injected::default()));
    }
}

/// Runs seeds until the scenario notices the injected bug. Without the bug the same seed must pass: a scenario that
/// fails for another reason notices nothing.
fn caught<F: Future<Output = ()>>(what: &str, injected: Injected, scenario: impl Fn(u64, Injected) -> F) {
    let run = |seed, injected| simulate(scenario(seed, injected));
    let seed = (0..30).find(|seed| std::panic::catch_unwind(AssertUnwindSafe(|| run(*seed, injected))).is_err());
    println!("{what}: caught by seed {seed:?}");
    run(seed.unwrap_or_else(|| panic!("{what}: not noticed")), Injected::default());
}

#[test]
fn injected_bugs_of_moves_are_caught() {
    let none = Injected::default();
    caught("a joiner founds", Injected { joiner_bootstraps: true, ..none }, whole_log);
    caught("late orders", Injected { late_commands: true, ..none }, late_order);
    caught("first voters", Injected { first_voters: true, ..none }, lone_voter);
    caught("learners vote", Injected { learner_votes: true, ..none }, cut_with_learner);
}
