//! What a host does for its groups again and again: it looks after elections, checkpoints and failed replicas. Groups
//! that sleep (PROTOCOL 25) need that less often.

use crate::{api::Machine, group::Group, host::Host};
use std::{sync::Weak, time::Duration};
use tokio::time::{Interval, MissedTickBehavior, interval};

/// Elections are looked after this often.
const ELECTION_TICK: Duration = Duration::from_millis(50);
/// Checkpoints are looked after this often.
const CHECKPOINT_TICK: Duration = Duration::from_millis(500);
/// Failed replicas are looked after this often.
const FAILURE_TICK: Duration = Duration::from_millis(250);
/// Groups that sleep have their turn with each tenth of these ticks. For elections that is half a second: a replica
/// that misses its leader for so long is awake before it has to campaign.
const ASLEEP_TICKS: u32 = 10;

fn every(time: Duration) -> Interval {
    let mut tick = interval(time);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    tick
}

impl<M: Machine> Host<M> {
    /// Groups that are awake, or `all`.
    fn to_tend(&self, all: bool) -> Vec<Group<M>> {
        self.groups.read().values().filter(|group| all || !group.0.is_asleep()).cloned().collect()
    }

    /// How many peers count as dead.
    fn dead_peers(&self) -> usize {
        let dead = self.settings.timers.node_dead;
        self.seen.lock().values().filter(|at| at.elapsed() >= dead).count()
    }

    pub(crate) async fn elections(weak: Weak<Self>) {
        let (mut tick, mut dead) = (every(ELECTION_TICK), 0);
        for n in (0..ASLEEP_TICKS).cycle() {
            tick.tick().await;
            let Some(host) = weak.upgrade() else { return };
            let cut_off = if host.settings.planted.leads_deaf { Vec::new() } else { host.reach.cut_off() };
            let before = std::mem::replace(&mut dead, host.dead_peers());
            // What concerns nodes concerns all of their groups at once.
            let all = n == 0 || dead != before || !cut_off.is_empty() || !host.fitness.fit();
            for group in host.to_tend(all) {
                group.tend_election(&|node| host.node_alive(node), &cut_off);
            }
        }
    }

    pub(crate) async fn checkpoints(weak: Weak<Self>) {
        let mut tick = every(CHECKPOINT_TICK);
        for n in (0..ASLEEP_TICKS).cycle() {
            tick.tick().await;
            let Some(host) = weak.upgrade() else { return };
            let (count, most) = (host.groups.read().len(), host.settings.index_entries);
            let crowded = host.log.held() > most;
            let groups = host.to_tend(crowded || n == 0);
            host.keep_members(&groups).await;
            host.note_largest();
            let share = if crowded { most / count.max(1) } else { usize::MAX };
            for group in groups {
                group.0.tend_checkpoint(share).await;
            }
        }
    }

    pub(crate) async fn failures(weak: Weak<Self>) {
        let mut tick = every(FAILURE_TICK);
        loop {
            tick.tick().await;
            let Some(host) = weak.upgrade() else { return };
            host.tend_failed().await;
        }
    }
}
