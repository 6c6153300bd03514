//! How groups begin, and lost disks.

use crate::{
    cluster::{Cluster, GROUP, member, pause, simulate},
    support::Journal,
};
use bytes::Bytes;
use fusefs_raft_host::{Group, GroupSpec, Host, HostError, JoinMode, SimDisk, Standing};
use fusefs_types::ReplicaId;
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::{task::JoinHandle, time::timeout};

/// A member that is being bootstrapped.
struct Bootstrap {
    task: JoinHandle<Result<Group<Journal>, HostError>>,
    said: Arc<Mutex<Standing>>,
    order: Arc<Mutex<JoinMode>>,
}

fn found(host: Arc<Host<Journal>>, i: usize, order: JoinMode) -> Bootstrap {
    let (said, order) = (Arc::new(Mutex::new(Standing::default())), Arc::new(Mutex::new(order)));
    let (s, o) = (said.clone(), order.clone());
    let members = (0..3).map(member).collect();
    let spec = GroupSpec { group: GROUP, replica: ReplicaId(i as u64 + 1), members, label: Bytes::new() };
    let task = tokio::spawn(async move {
        let say = move |standing: &Standing| *s.lock() = standing.clone();
        host.bootstrap_group(spec, &move || *o.lock(), &say).await
    });
    Bootstrap { task, said, order }
}

impl Bootstrap {
    async fn done(self) -> Group<Journal> {
        timeout(Duration::from_secs(30), self.task).await.expect("not founded").unwrap().unwrap()
    }
}

async fn bootstrapped(seed: u64) -> Cluster {
    let mut c = Cluster::empty(3, seed);
    let mut all = Vec::new();
    for i in 0..3 {
        c.start(i).await;
        all.push(found(c.host(i).clone(), i, JoinMode::None));
    }
    for one in all {
        one.done().await;
    }
    c
}

/// Commits a command through the replica that leads.
async fn put(c: &Cluster, text: &'static str) {
    for _ in 0..200 {
        for i in c.up() {
            let Some(group) = c.host(i).group(GROUP) else { continue };
            if group.status().ready && group.propose(Bytes::from_static(text.as_bytes())).await.is_ok() {
                return;
            }
        }
        pause(100).await;
    }
    panic!("{text}: no leader");
}

fn texts(group: &Group<Journal>) -> Vec<String> {
    group.read(|m| m.entries.iter().map(|(_, e)| String::from_utf8(e.clone()).unwrap()).collect())
}

/// Its power goes, and its disk with it.
fn lose(c: &mut Cluster, i: usize) {
    c.crash(i);
    c.nodes[i].disk = SimDisk::new(Duration::from_micros(300));
}

/// The leader has all of `want`, once, in this order.
async fn leader_has(c: &Cluster, want: &[&str]) {
    put(c, "end").await;
    let leads = |i: &usize| c.host(*i).group(GROUP).is_some_and(|g| g.status().ready);
    let leader = c.up().into_iter().find(leads).expect("a leader");
    let mut found = texts(&c.group(leader));
    found.retain(|t| t != "end");
    found.dedup(); // a command whose reply was lost is sent again
    assert_eq!(found, want);
}

#[test]
fn a_group_begins_when_all_members_are_empty_in_any_order() {
    for order in [[0, 1, 2], [2, 1, 0], [1, 2, 0]] {
        simulate(async move {
            let mut c = Cluster::empty(3, 7);
            let mut all = Vec::new();
            for i in &order[..2] {
                c.start(*i).await;
                all.push(found(c.host(*i).clone(), *i, JoinMode::None));
            }
            pause(3000).await;
            for one in &all {
                assert!(!one.task.is_finished(), "founded without {}", order[2]);
                assert_eq!(one.said.lock().silent[0].0, member(order[2]).addr);
            }
            c.start(order[2]).await;
            all.push(found(c.host(order[2]).clone(), order[2], JoinMode::None));
            for one in all {
                one.done().await;
            }
            put(&c, "x").await;
        });
    }
}

#[test]
fn a_member_whose_founding_was_cut_short_is_on_the_roll_of_the_others() {
    simulate(async {
        let mut c = Cluster::empty(3, 3);
        for i in 0..3 {
            c.start(i).await;
        }
        let (a, b) = (found(c.host(0).clone(), 0, JoinMode::None), found(c.host(1).clone(), 1, JoinMode::None));
        // Number 2 only replies to queries: its own bootstrap comes after the others have started.
        a.done().await;
        b.done().await;
        put(&c, "early").await;
        c.crash(2);
        c.start(2).await;
        let late = found(c.host(2).clone(), 2, JoinMode::None).done().await;
        pause(1000).await;
        assert_eq!(texts(&late), ["early"]);
    });
}

/// The case that lost volumes: c is away, an entry is committed by a and b, both die, and b's disk is replaced.
/// Checks: SEMANTICS server-disks.
#[test]
fn an_empty_disk_does_not_elect_anybody_without_the_one_that_knows() {
    for lost in [1, 0] {
        simulate(async move {
            let (keeps, stale) = (1 - lost, 2);
            let mut c = bootstrapped(11).await;
            put(&c, "before").await;
            pause(500).await;
            c.crash(stale);
            put(&c, "acknowledged").await;
            c.crash(keeps);
            lose(&mut c, lost);
            c.start(lost).await;
            c.start(stale).await;
            let blank = found(c.host(lost).clone(), lost, JoinMode::None);
            pause(10_000).await;
            assert!(!blank.task.is_finished());
            assert!(!c.group(stale).status().ready, "elected by a voter without memory");
            let said = blank.said.lock().clone();
            assert_eq!((said.members, said.leader), (vec![member(stale).addr], None));
            assert_eq!(said.silent[0].0, member(keeps).addr);
            // A request to be refilled does not help either while no replica can lead without the lost one.
            *blank.order.lock() = JoinMode::Rejoin;
            pause(5_000).await;
            assert!(!blank.task.is_finished());
            c.start(keeps).await;
            let refilled = blank.done().await;
            assert!(texts(&refilled).contains(&"acknowledged".to_owned()));
            // Now it is a voter again: without the one that knew, it makes a quorum that knows.
            c.crash(keeps);
            leader_has(&c, &["before", "acknowledged"]).await;
        });
    }
}

/// Checks: SEMANTICS server-disks.
#[test]
fn a_lost_member_is_refilled_while_the_leader_lives() {
    for seed in 0..4 {
        simulate(async move {
            let mut c = bootstrapped(seed).await;
            for _ in 0..50 {
                put(&c, "x").await;
            }
            let leads = |c: &Cluster, i: usize| c.host(i).group(GROUP).is_some_and(|g| g.status().is_leader);
            let lost = (0..3).find(|i| !leads(&c, *i)).unwrap();
            lose(&mut c, lost);
            put(&c, "y").await;
            c.start(lost).await;
            let joining = found(c.host(lost).clone(), lost, JoinMode::None);
            pause(2000).await;
            assert!(!joining.task.is_finished(), "joined without an order");
            assert!(joining.said.lock().leader.is_some());
            *joining.order.lock() = JoinMode::Rejoin;
            let group = joining.done().await;
            put(&c, "z").await;
            pause(1000).await;
            let all = texts(&group);
            assert_eq!((all.len(), &all[50..]), (52, &["y".to_owned(), "z".to_owned()][..]), "seed {seed}");
            // It is a member for good: after a restart no command is needed.
            c.crash(lost);
            c.start(lost).await;
            assert!(c.host(lost).group(GROUP).is_some());
            let other = (0..3).find(|i| *i != lost && !leads(&c, *i)).unwrap();
            c.crash(other);
            put(&c, "w").await;
        });
    }
}

#[test]
fn a_blank_beginning_is_an_order_of_its_own() {
    simulate(async {
        let mut c = bootstrapped(5).await;
        put(&c, "old").await;
        pause(500).await;
        c.crash(2);
        put(&c, "only on the lost disks").await;
        lose(&mut c, 0);
        lose(&mut c, 1);
        c.start(1).await;
        c.start(2).await;
        let blank = found(c.host(1).clone(), 1, JoinMode::Rejoin);
        pause(5_000).await;
        assert!(!blank.task.is_finished());
        *blank.order.lock() = JoinMode::Blank;
        blank.done().await;
        leader_has(&c, &["old"]).await;
    });
}

/// Two of the listed members have left their group, and all three disks are empty. The others still count the third in.
/// Checks: PROTOCOL 73.
#[test]
fn nothing_is_founded_while_a_group_calls() {
    simulate(async {
        let mut c = Cluster::empty(5, 9);
        let mut all = Vec::new();
        for i in 0..5 {
            c.start(i).await;
        }
        for i in 0..3 {
            all.push(found(c.host(i).clone(), i, JoinMode::None));
        }
        for one in all {
            one.done().await;
        }
        put(&c, "acknowledged").await;
        c.replace(3, 41, &[1, 2, 3, 41]).await;
        c.replace(4, 42, &[1, 41, 42]).await;
        for i in 0..3 {
            lose(&mut c, i);
        }
        let mut all = Vec::new();
        for i in 0..3 {
            c.start(i).await;
            all.push(found(c.host(i).clone(), i, JoinMode::None));
        }
        pause(20_000).await;
        assert!(all.iter().all(|one| !one.task.is_finished()), "there are two groups");
        assert!(all[0].said.lock().called);
        leader_has(&c, &["acknowledged"]).await;
    });
}

/// Two members have lost their disks and came back under new numbers. No call of theirs reaches the third, which has
/// lost its disk, too.
/// Checks: PROTOCOL 73.
#[test]
fn members_under_other_numbers_are_no_empty_disks() {
    simulate(async {
        let mut c = bootstrapped(17).await;
        put(&c, "acknowledged").await;
        for (i, new, voters) in [(1, 42, [1, 3, 42]), (2, 43, [1, 42, 43])] {
            lose(&mut c, i);
            c.start(i).await;
            c.replace(i, new, &voters).await;
        }
        lose(&mut c, 0);
        c.net.block_inbound(c.nodes[0].id);
        c.start(0).await;
        let blank = found(c.host(0).clone(), 0, JoinMode::None);
        for order in [JoinMode::None, JoinMode::Blank] {
            *blank.order.lock() = order;
            pause(10_000).await;
            assert!(!blank.task.is_finished(), "{order:?}: there are two groups");
            assert!(blank.said.lock().called);
        }
        leader_has(&c, &["acknowledged"]).await;
    });
}

/// Checks: PROTOCOL 73.
#[test]
fn a_disk_that_is_to_join_founds_nothing() {
    simulate(async {
        let mut c = Cluster::empty(3, 13);
        let mut all = Vec::new();
        for i in 0..3 {
            c.start(i).await;
            let order = if i == 2 { JoinMode::Join } else { JoinMode::None };
            all.push(found(c.host(i).clone(), i, order));
        }
        // The other two see an empty disk, and begin with it on their roll. It goes on waiting.
        let joining = all.pop().unwrap();
        for one in all {
            one.done().await;
        }
        put(&c, "x").await;
        assert!(!joining.task.is_finished());
        c.replace(2, 77, &[1, 2, 77]).await;
        let group = joining.done().await;
        pause(1_000).await; // until it knows the last members
        assert_eq!((group.spec().replica, group.never_voted()), (ReplicaId(77), false));
        let voters: Vec<ReplicaId> = group.voters().iter().map(|m| m.replica).collect();
        assert_eq!(voters, [1, 2, 77].map(ReplicaId));
        leader_has(&c, &["x"]).await;
    });
}
