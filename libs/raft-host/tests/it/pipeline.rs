//! Several appends under way to followers that are far. Time is simulated.

use crate::{
    cluster::{Cluster, pause, simulate},
    support::Journal,
};
use bytes::Bytes;
use fusefs_raft_host::{Group, MemNetSettings};
use std::time::Duration;
use tokio::{task::JoinHandle, time::Instant};

/// Each way takes between so many milliseconds.
fn far(least: u64, most: u64) -> MemNetSettings {
    let (delay_min, delay_max) = (Duration::from_millis(least), Duration::from_millis(most));
    MemNetSettings { delay_min, delay_max, ..MemNetSettings::default() }
}

/// Proposes the numbers below `count` at this pace. Each task returns how long its command took if it was acknowledged.
async fn propose(group: &Group<Journal>, count: u64, every_ms: u64) -> Vec<JoinHandle<Option<Duration>>> {
    let mut commands = Vec::new();
    for n in 0..count {
        let (group, begun) = (group.clone(), Instant::now());
        let command = async move { group.propose(Bytes::from(n.to_string())).await.ok().map(|_| begun.elapsed()) };
        commands.push(tokio::spawn(command));
        pause(every_ms).await;
    }
    commands
}

async fn times(commands: Vec<JoinHandle<Option<Duration>>>) -> Vec<Option<Duration>> {
    futures::future::join_all(commands).await.into_iter().map(Result::unwrap).collect()
}

/// With one append at a time it would take 1.5 times as long as one that comes alone.
#[test]
fn a_command_does_not_wait_for_the_answers_to_those_before_it() {
    simulate(async {
        const COMMANDS: u64 = 500;
        let c = Cluster::new(3, 8).await;
        let group = c.group(c.leader(3000).await);
        c.net.set(far(8, 12));
        let mut alone = None;
        for every_ms in [100, 20, 10, 5, 1] {
            let before = c.net.delivered();
            let times = times(propose(&group, COMMANDS, every_ms).await).await;
            let mean = times.into_iter().map(Option::unwrap).sum::<Duration>().as_secs_f64() * 1e3 / COMMANDS as f64;
            let ratio = mean / *alone.get_or_insert(mean);
            let messages = (c.net.delivered() - before) as f64 / COMMANDS as f64;
            println!("a command each {every_ms} ms: {mean:.1} ms, {ratio:.2} of one alone; {messages:.2} messages");
            assert!(ratio < 1.25);
        }
    });
}

#[test]
fn followers_that_are_near_get_one_append_at_a_time() {
    simulate(async {
        let c = Cluster::new(3, 8).await;
        let group = c.group(c.leader(3000).await);
        c.net.set(far(0, 0));
        times(propose(&group, 200, 1).await).await;
        assert_eq!(group.stats().pipelined, 0);
    });
}

/// The last appends have left before their entries were committed, and openraft does not know that.
#[test]
fn followers_hear_of_the_last_commits_without_a_heartbeat() {
    for seed in 0..20 {
        simulate(async move {
            let c = Cluster::new(3, seed).await;
            let group = c.group(c.leader(3000).await);
            c.net.set(far(5, 10));
            times(propose(&group, 300 + seed, 3).await).await;
            assert!(group.stats().pipelined > 0, "seed {seed}");
            pause(80).await;
            (0..3).for_each(|i| assert_eq!(c.texts(i).len() as u64, 300 + seed, "seed {seed}, replica {i}"));
        });
    }
}

/// Appends overtake each other, get lost and come twice. Then all machines lose power, and the leader stays away.
#[test]
fn what_a_pipeline_has_acknowledged_is_on_a_quorum_of_disks() {
    for seed in 0..40 {
        simulate(async move {
            let mut c = Cluster::new(3, seed).await;
            let l = c.leader(3000).await;
            let group = c.group(l);
            c.net.set(MemNetSettings { loss_ppm: 5_000, duplicate_ppm: 20_000, ..far(2, 25) });
            let commands = propose(&group, 700 + seed, 2).await;
            assert!(group.stats().pipelined > 0, "seed {seed}");
            (0..3).for_each(|i| c.crash(i));
            let times = times(commands).await;
            for follower in [(l + 1) % 3, (l + 2) % 3] {
                c.start(follower).await;
            }
            let next = c.leader(10_000).await;
            let count = c.write("the end").await;
            pause(1000).await;
            let acknowledged = times.iter().rposition(Option::is_some).unwrap() + 1;
            let numbers: Vec<String> = (0..acknowledged).map(|n| n.to_string()).collect();
            assert!(c.texts(next).starts_with(&numbers), "seed {seed}: {count} are left of {acknowledged}");
        });
    }
}
