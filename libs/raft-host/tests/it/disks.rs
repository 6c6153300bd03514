//! Disks that are full, slow, hung or damaged.

use crate::cluster::{Cluster, GROUP, member, pause, simulate};
use bytes::Bytes;
use fusefs_raft_host::{Disk, GroupSpec, SimFault};
use fusefs_types::{PartitionId, ReplicaId};
use std::time::Duration;
use tokio::time::Instant;

const HUNG: SimFault = SimFault::Slow(u32::MAX);

async fn loaded(seed: u64, commands: usize) -> Cluster {
    let mut c = Cluster::empty(3, seed);
    c.checkpoint_bytes = 32 << 10;
    for i in 0..3 {
        c.start(i).await;
    }
    for i in 0..3 {
        c.create(i, 3).await;
    }
    c.leader(3000).await;
    for n in 0..commands {
        c.write(&format!("{n} {}", "d".repeat(500))).await;
    }
    c
}

/// Waits until all three replicas run and have the same commands.
async fn agree(c: &Cluster, what: &str) {
    let until = Instant::now() + Duration::from_secs(120);
    loop {
        let all: Vec<_> = (0..3).filter(|i| c.host(*i).group(GROUP).is_some()).map(|i| c.texts(i)).collect();
        if all.len() == 3 && !all[0].is_empty() && all.iter().all(|t| *t == all[0]) {
            return;
        }
        let failed: Vec<_> = (0..3).map(|i| c.host(i).failed_groups()).collect();
        assert!(Instant::now() < until, "{what}: {:?} {failed:?}", all.iter().map(Vec::len).collect::<Vec<_>>());
        pause(100).await;
    }
}

fn faults(c: &Cluster, i: usize) -> Vec<String> {
    c.host(i).problems().list().iter().map(|f| f.line("")).collect()
}

/// Checks: SEMANTICS server-disks.
#[test]
fn a_full_disk_is_reported_and_no_replica_stops() {
    simulate(async {
        let c = loaded(3, 10).await;
        let l = c.leader(3000).await;
        let follower = (l + 1) % 3;
        c.nodes[follower].disk.fault(SimFault::FullAfter(3 << 10));
        // Its next checkpoints fail, then its log waits.
        for n in 0..400 {
            c.write(&format!("{n} {}", "e".repeat(1000))).await;
        }
        let _ = c.group(follower).checkpoint().await;
        pause(2000).await;
        assert!(faults(&c, follower).iter().any(|f| f.contains("full") || f.contains("checkpoint")), "nothing is said");
        let left = c.nodes[follower].disk.list("ckpt").unwrap();
        assert!(!left.iter().any(|name| name.ends_with("tmp")), "half-written checkpoints stay: {left:?}");
        assert_eq!(c.group(follower).status().stopped, None);
        c.nodes[follower].disk.heal();
        agree(&c, "room again").await;
        pause(70_000).await;
        assert_eq!(faults(&c, follower), [""; 0], "healed, and still reported");
        assert!(c.host(follower).log_stats().segments <= 5, "{:?}", c.host(follower).log_stats());
    });
}

/// Latency is that of the median disk: neither a slow leader nor a slow follower is waited for.
/// Checks: SEMANTICS server-disks.
#[test]
fn one_slow_or_hung_disk_delays_nobody() {
    for (seed, fault) in [(4, SimFault::Slow(1000)), (6, HUNG)] {
        for leads in [true, false] {
            simulate(async move {
                let mut c = loaded(seed, 3).await;
                let l = c.leader(3000).await;
                let degraded = if leads { l } else { (l + 1) % 3 };
                c.nodes[degraded].disk.fault(fault);
                let begun = Instant::now();
                for n in 0..20 {
                    c.write(&format!("sick {n}")).await;
                }
                let took = begun.elapsed();
                assert!(took < Duration::from_millis(200), "{fault:?}, leader {leads}: 20 commands took {took:?}");
                // No other replica misses what the degraded disk never got.
                c.crash(degraded);
                c.write("after").await;
                c.nodes[degraded].disk.heal();
                c.start(degraded).await;
                agree(&c, "after the crash").await;
                let texts = c.texts(degraded);
                assert!((0..20).all(|n| texts.contains(&format!("sick {n}"))), "lost with the leader's disk");
            });
        }
    }
}

/// openraft ignores the request for a checkpoint while it writes another one.
#[test]
fn a_checkpoint_that_is_ordered_while_an_older_one_is_written_follows_it() {
    simulate(async {
        let c = loaded(5, 3).await;
        let l = c.leader(3000).await;
        let order = || {
            let group = c.group(l);
            tokio::spawn(async move { group.checkpoint().await })
        };
        pause(2000).await;
        c.nodes[l].disk.fault(HUNG);
        let older = order();
        pause(50).await;
        c.write("since").await;
        let newer = order();
        pause(50).await;
        assert!(!older.is_finished() && !newer.is_finished(), "the disk hangs");
        c.nodes[l].disk.heal();
        let begun = Instant::now();
        assert_eq!((older.await.unwrap(), newer.await.unwrap()), (Ok(()), Ok(())));
        assert!(begun.elapsed() < Duration::from_secs(5), "it took {:?}", begun.elapsed());
    });
}

/// Nothing is acknowledged that is on one disk only.
/// Checks: SEMANTICS server-disks.
#[test]
fn with_one_disk_hung_and_one_node_down_nobody_is_told_ok() {
    simulate(async {
        let mut c = loaded(8, 3).await;
        let l = c.leader(3000).await;
        c.crash((l + 1) % 3);
        c.nodes[l].disk.fault(HUNG);
        let reply = c.group(l).propose(Bytes::from_static(b"x")).await;
        assert!(reply.is_err(), "the only durable copy is the follower's: {reply:?}");
    });
}

/// Flips one byte in the log of a node that is down; only the replica that it hits is rebuilt.
/// Checks: SEMANTICS server-disks.
#[test]
fn a_damaged_record_costs_no_more_than_its_replica() {
    const OTHER: PartitionId = PartitionId(8);
    let mut rebuilt = 0;
    for seed in 0..24 {
        simulate(async {
            let mut c = loaded(seed, 30).await;
            for i in 0..3 {
                let members = (0..3)
                    .map(member)
                    .map(|m| fusefs_types::cluster::Member { replica: ReplicaId(m.replica.0 + 10), ..m });
                let spec = GroupSpec {
                    group: OTHER,
                    replica: ReplicaId(i as u64 + 11),
                    members: members.collect(),
                    label: Bytes::new(),
                };
                c.host(i).create_group(spec).await.unwrap();
            }
            pause(3000).await;
            let victim = (seed % 3) as usize;
            c.crash(victim);
            let disk = c.nodes[victim].disk.clone();
            let files = disk.list("log").unwrap();
            let name = format!("log/{}", files[seed as usize % files.len()]);
            let len = disk.open(&name).unwrap().len().unwrap();
            // Most of a segment is empty: look for a byte that is not.
            let mut data = vec![0; len as usize];
            disk.open(&name).unwrap().read_at(0, &mut data).unwrap();
            let used: Vec<usize> = (0..data.len()).filter(|i| data[*i] != 0).collect();
            let at = used[(seed as usize * 7919) % used.len()];
            if seed % 4 == 3 {
                assert!(disk.spoil(&name, at as u64));
            } else {
                assert!(disk.flip(&name, at as u64, 0x5a));
            }
            c.start(victim).await;
            rebuilt += c.host(victim).failed_groups().len();
            agree(&c, &format!("seed {seed}: {name} {at}")).await;
            assert_eq!(c.texts(victim).len(), 30, "seed {seed}");
            let other = Instant::now() + Duration::from_secs(60);
            while c.host(victim).group(OTHER).is_none_or(|g| g.status().leader.is_none()) {
                assert!(Instant::now() < other, "seed {seed}: the other group does not come back");
                pause(100).await;
            }
            // The damage is gone: the next start finds nothing.
            c.crash(victim);
            c.start(victim).await;
            assert_eq!(c.host(victim).failed_groups(), [], "seed {seed}: damaged again");
            agree(&c, "after another start").await;
        });
    }
    println!("{rebuilt} replicas were rebuilt");
    assert!(rebuilt > 5);
}

/// The last batch was synced, and its end cannot be read any more: that is no torn write.
#[test]
fn an_unreadable_end_of_the_log_is_damage() {
    simulate(async {
        let mut c = loaded(12, 30).await;
        pause(3000).await;
        let victim = (c.leader(3000).await + 1) % 3;
        c.crash(victim);
        let disk = c.nodes[victim].disk.clone();
        let names = disk.list("log").unwrap();
        let name = format!("log/{}", names.iter().rfind(|name| name.ends_with(".seg")).unwrap());
        let file = disk.open(&name).unwrap();
        let mut data = vec![0; file.len().unwrap() as usize];
        file.read_at(0, &mut data).unwrap();
        let end = data.iter().rposition(|byte| *byte != 0).unwrap();
        assert!(disk.spoil(&name, end as u64));
        c.start(victim).await;
        assert_eq!(c.host(victim).failed_groups().len(), 1, "what was synced is forgotten as if it had never been");
        agree(&c, "rebuilt").await;
        c.crash(victim);
        c.start(victim).await;
        assert_eq!(c.host(victim).failed_groups(), [], "damaged again");
    });
}

/// Checks: SEMANTICS server-disks.
#[test]
fn a_damaged_checkpoint_is_replaced_by_the_peers() {
    simulate(async {
        let mut c = loaded(5, 200).await;
        let l = c.leader(3000).await;
        let victim = (l + 1) % 3;
        c.group(victim).checkpoint().await.unwrap();
        pause(3000).await;
        c.crash(victim);
        let disk = c.nodes[victim].disk.clone();
        for name in disk.list("ckpt").unwrap() {
            assert!(disk.flip(&format!("ckpt/{name}"), 3000, 4));
        }
        c.start(victim).await;
        assert_eq!(c.host(victim).failed_groups().len(), 1);
        c.write("more").await;
        agree(&c, "rebuilt").await;
        assert_eq!(c.host(victim).failed_groups(), []);
        c.crash(victim);
        c.start(victim).await;
        agree(&c, "after another start").await;
    });
}

/// Small entries: the memory that knows their places is bounded.
#[test]
fn many_small_entries_bring_checkpoints_forward() {
    simulate(async {
        let mut c = Cluster::empty(1, 6);
        c.index_entries = 200;
        c.start(0).await;
        c.create(0, 1).await;
        c.leader(2000).await;
        for n in 0..3000 {
            c.group(0).propose(Bytes::from(format!("{n}"))).await.unwrap();
        }
        pause(2000).await;
        let held = c.host(0).log_entries_held();
        assert!(held <= 400, "{held} entries are kept in memory");
        let before = c.texts(0);
        c.crash(0);
        c.start(0).await;
        c.leader(2000).await;
        assert_eq!(c.texts(0), before);
    });
}
