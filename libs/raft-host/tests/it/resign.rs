//! Leaders that should not lead.

use crate::cluster::{Cluster, GROUP, pause, simulate};
use fusefs_raft_host::Unfit;
use fusefs_types::NodeId;

/// How often the group changed hands.
fn term(c: &Cluster) -> u64 {
    c.up().into_iter().map(|i| c.group(i).status().term).max().unwrap()
}

/// Checks: PROTOCOL 24.
#[test]
fn a_leader_that_should_not_lead_transfers_leadership_within_a_second() {
    for seed in 0..20 {
        simulate(async move {
            let c = Cluster::new(3, seed).await;
            let l = c.leader(3000).await;
            c.write("before").await;
            let before = term(&c);
            c.host(l).unfit(Unfit::Asked, true);
            pause(1000).await;
            let next = c.leader(0).await;
            assert_ne!(next, l, "seed {seed}");
            assert_eq!(c.write("after").await, 2, "seed {seed}");
            // It follows, and takes nothing back while it is unfit or when it is fit again.
            pause(30_000).await;
            c.host(l).unfit(Unfit::Asked, false);
            pause(30_000).await;
            assert_eq!(c.leader(0).await, next, "seed {seed}");
            assert_eq!(term(&c), before + 1, "seed {seed}: the leadership flaps");
            assert_eq!(c.texts(l), ["before", "after"]);
        });
    }
}

#[test]
fn somebody_leads_although_nobody_should() {
    for seed in 0..5 {
        simulate(async move {
            let mut c = Cluster::new(3, seed).await;
            let l = c.leader(3000).await;
            (0..3).for_each(|i| c.host(i).unfit(Unfit::Asked, true));
            let before = term(&c);
            pause(20_000).await;
            assert_eq!((c.leader(0).await, term(&c)), (l, before), "nobody is better");
            c.crash(l);
            let next = c.leader(5000).await;
            assert_eq!(c.write("x").await, 1);
            assert_ne!(next, l);
        });
    }
}

#[test]
fn a_leader_stays_when_no_quorum_could_follow_it() {
    simulate(async {
        let c = Cluster::new(2, 1).await;
        let l = c.leader(3000).await;
        let before = term(&c);
        c.host(l).unfit(Unfit::Asked, true);
        pause(20_000).await;
        assert_eq!((c.leader(0).await, term(&c)), (l, before), "two voters");
    });
    simulate(async {
        let mut c = Cluster::new(3, 1).await;
        let l = c.leader(3000).await;
        let before = term(&c);
        c.crash((l + 1) % 3);
        c.host(l).unfit(Unfit::Asked, true);
        for i in 0..20 {
            assert_eq!(c.write("x").await, i + 1);
            pause(500).await;
        }
        assert_eq!((c.leader(0).await, term(&c)), (l, before), "one of three is away");
        c.start((l + 1) % 3).await;
        pause(3000).await;
        assert_ne!(c.leader(0).await, l, "now there is a quorum without it");
    });
}

/// The successor dies just after it said yes: the silent leader goes on, or the third takes over.
#[test]
fn a_lost_successor_costs_no_more_than_the_silence() {
    for seed in 0..10 {
        simulate(async move {
            let mut c = Cluster::new(3, seed).await;
            let l = c.leader(3000).await;
            c.write("before").await;
            c.host(l).unfit(Unfit::Asked, true);
            while c.host(l).group(GROUP).unwrap().status().ready {
                pause(5).await;
            }
            let all: Vec<NodeId> = c.nodes.iter().map(|n| n.id).collect();
            if seed % 2 == 0 {
                c.crash((l + 1) % 3);
            } else {
                c.net.isolate(all[(l + 1) % 3], &all);
            }
            c.leader(5000).await;
            assert_eq!(c.write("after").await, 2, "seed {seed}");
        });
    }
}

/// A firewall in front of the leader's port: its own connections work, so it would lead on.
/// Checks: PROTOCOL 24; SEMANTICS network-failures.
#[test]
fn a_leader_that_nobody_reaches_transfers_leadership_and_takes_nothing_back() {
    for seed in 0..20 {
        simulate(async move {
            let c = Cluster::new(3, seed).await;
            let l = c.leader(3000).await;
            c.write("before").await;
            let before = term(&c);
            c.net.block_inbound(c.nodes[l].id);
            pause(2500).await;
            let others = [(l + 1) % 3, (l + 2) % 3];
            let next = others.into_iter().find(|i| c.group(*i).status().ready);
            let next = next.unwrap_or_else(|| panic!("seed {seed}: nobody took over"));
            assert!(c.group(next).propose("after".into()).await.is_ok(), "seed {seed}");
            pause(30_000).await;
            assert!(c.group(next).status().ready && !c.group(l).status().ready, "seed {seed}: the deaf one leads");
            assert_eq!(c.group(next).status().term, before + 1, "seed {seed}: the leadership flaps");
            let says = |i: usize| c.host(i).problems().list().into_iter().any(|f| f.key == "deaf");
            assert!(says(l) && !says(next), "seed {seed}");
            c.net.heal();
            pause(3000).await;
            assert_eq!((c.texts(l), says(l)), (vec!["before".to_owned(), "after".to_owned()], false), "seed {seed}");
            assert!(c.group(next).status().ready && term(&c) == before + 1, "seed {seed}");
        });
    }
}

/// One follower that cannot reach the leader is no reason to change it.
#[test]
fn a_leader_that_a_majority_reaches_stays() {
    simulate(async {
        let c = Cluster::new(3, 3).await;
        let l = c.leader(3000).await;
        let before = term(&c);
        c.net.cut(c.nodes[(l + 1) % 3].id, c.nodes[l].id);
        pause(20_000).await;
        assert_eq!((c.leader(0).await, term(&c)), (l, before));
    });
}
