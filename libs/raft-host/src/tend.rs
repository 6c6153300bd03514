//! What a host does for its groups again and again: it looks after elections, checkpoints and failed replicas. Groups
//! that hibernate (PROTOCOL 25) need that less often.

use crate::{
    api::Machine,
    group::{Group, Share},
    host::Host,
    schedule::{self, Backlog},
};
use std::{
    sync::{Weak, atomic::Ordering},
    time::Duration,
};
use tokio::time::{Interval, MissedTickBehavior, interval};

/// Elections are looked after this often.
const ELECTION_TICK: Duration = Duration::from_millis(50);
/// Checkpoints are looked after this often.
const CHECKPOINT_TICK: Duration = Duration::from_millis(500);
/// Failed replicas are looked after this often.
const FAILURE_TICK: Duration = Duration::from_millis(250);
/// Hibernating groups have their turn with each tenth of these ticks. For elections that is half a second, and only for
/// followers that miss their leaders: these are awake before they have to campaign.
const HIBERNATING_TICKS: u32 = 10;
/// The replicas of a disk together keep as much log behind their checkpoints as one may have in front of its next: a
/// restart reads all of it. None keeps more than if they were so many.
const KEEPERS: u64 = 8;

fn every(time: Duration) -> Interval {
    let mut tick = interval(time);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    tick
}

impl<M: Machine> Host<M> {
    /// Groups that are awake, or `all`.
    pub(crate) fn to_tend(&self, all: bool) -> Vec<Group<M>> {
        if all { self.groups() } else { self.hibernation_table.awake(&self.groups.read(), None) }
    }

    /// How many peers count as dead.
    fn dead_peers(&self) -> usize {
        let dead = self.settings.timers.node_dead;
        self.seen.lock().values().filter(|at| at.elapsed() >= dead).count()
    }

    pub(crate) async fn elections(weak: Weak<Self>) {
        let (mut tick, mut trouble) = (every(ELECTION_TICK), (0, false));
        for n in (0..HIBERNATING_TICKS).cycle() {
            tick.tick().await;
            let Some(host) = weak.upgrade() else { return };
            let cut_off = if host.settings.injected.leads_unreachable { Vec::new() } else { host.reach.cut_off() };
            let is_unfit = !cut_off.is_empty() || !host.fitness.fit();
            let before = std::mem::replace(&mut trouble, (host.dead_peers(), is_unfit));
            // What concerns nodes concerns all of their groups at once.
            let groups = if is_unfit || trouble != before {
                host.groups()
            } else {
                host.hibernation_table.awake(&host.groups.read(), (n == 0).then_some(host.settings.timers.lease))
            };
            for group in groups {
                group.tend_election(&|node| host.node_alive(node), &cut_off);
            }
        }
    }

    pub(crate) async fn checkpoints(weak: Weak<Self>) {
        let (mut tick, mut is_behind) = (every(CHECKPOINT_TICK), false);
        for n in (0..HIBERNATING_TICKS).cycle() {
            tick.tick().await;
            let Some(host) = weak.upgrade() else { return };
            is_behind = host.tend_checkpoints(n == 0 || is_behind).await;
        }
    }

    /// One round, also for hibernating groups if `all`. True: checkpoints are being written, and more may be wanted.
    async fn tend_checkpoints(&self, all: bool) -> bool {
        let (count, settings) = (self.groups.read().len().max(1), &self.settings);
        let crowded = self.log.held() > settings.index_entries;
        let share = Share {
            entries: if crowded { settings.index_entries / count } else { usize::MAX },
            kept: settings.checkpoint_bytes / KEEPERS.max(count as u64),
            is_short: self.is_short.load(Ordering::Relaxed) || self.log.health().full,
        };
        let groups = self.to_tend(all || crowded);
        self.keep_members(&groups).await;
        let backlogs: Vec<Backlog> = groups.iter().map(|group| group.0.backlog(share)).collect();
        self.note_largest(all);
        let turns = schedule::turns(&backlogs, settings.checkpoint_bytes, settings.replay);
        for (place, (group, backlog)) in groups.iter().zip(&backlogs).enumerate() {
            group.0.tend_checkpoint(backlog, turns.contains(&place), share).await;
        }
        !turns.is_empty() || backlogs.iter().any(|backlog| backlog.is_writing)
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
