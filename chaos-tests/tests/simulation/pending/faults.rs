//! Who is paused or partitioned, and for how long.

use super::DELEGATE;
use crate::sim::{
    env::{SimRng, pause_ms},
    nemesis::ordinary,
    net::Weather,
    nodes::Who,
    volume::{NODES, node_id},
    world::World,
};
use fusefs_raft_host::MemNetSettings;
use std::{fmt, ops::Range, time::Duration};

/// What happens to the delegate and to the leader of its partition.
#[derive(Clone, Copy, Debug)]
pub enum InterruptionKind {
    /// The delegate does not run.
    DelegatePaused,
    /// It runs, and reaches no server.
    DelegatePartitioned,
    /// Its requests arrive, but no reply or recall does.
    DelegateHearsNothing,
    /// The leader does not run.
    LeaderPaused,
    /// It runs, and reaches neither the other metanodes nor the delegate. The other clients reach it.
    LeaderPartitioned,
    /// Two metanodes do not run. The leader may be the third.
    MajorityPaused,
    /// The delegate is partitioned, and the leader is paused halfway through that.
    DelegateAndLeader,
    /// No process runs and no timer fires, as in a suspended machine. The delegate continues last.
    AllPaused,
}

/// Every kind, with its counter.
pub const INTERRUPTIONS: [(&str, InterruptionKind); 8] = [
    ("delegates paused", InterruptionKind::DelegatePaused),
    ("delegates partitioned", InterruptionKind::DelegatePartitioned),
    ("leaders paused", InterruptionKind::LeaderPaused),
    ("leaders partitioned", InterruptionKind::LeaderPartitioned),
    ("majorities paused", InterruptionKind::MajorityPaused),
    ("delegates that hear nothing", InterruptionKind::DelegateHearsNothing),
    ("whole clusters paused", InterruptionKind::AllPaused),
    ("delegates partitioned and leaders paused", InterruptionKind::DelegateAndLeader),
];

/// Lengths, on both sides of the shadow's trust (6 s), the shortest timeout (10 s) and the session's lease (20 s).
/// Their number is coprime to that of the kinds, so consecutive seeds reach every pair.
const LENGTHS_MS: [Range<u64>; 7] =
    [1_000..2_000, 280_000..300_001, 2_000..6_000, 12_000..20_000, 6_000..12_000, 60_000..280_000, 20_000..60_000];
/// Before and after a pause of all processes, only the delegate is paused for so long: requests wait at the leader.
const DELEGATE_ALONE_MS: u64 = 400;

/// The fault of a seed.
pub struct Interruption {
    /// Its counter.
    pub name: &'static str,
    kind: InterruptionKind,
    /// How long it lasts.
    pub length: Duration,
}

impl Interruption {
    /// Kinds and lengths take turns, so that few seeds have them all.
    pub fn of(seed: u64) -> Interruption {
        let (name, kind) = INTERRUPTIONS[seed as usize % INTERRUPTIONS.len()];
        let Range { start, end } = LENGTHS_MS[seed as usize % LENGTHS_MS.len()];
        let length = Duration::from_millis(start + SimRng::new(seed ^ 0x1e46).below(end - start));
        Interruption { name, kind, length }
    }

    /// Begins at the first poll, and returns when all is healed. Half of the seeds also lose and repeat messages.
    pub async fn strike(&self, world: &World, leader: usize, rng: &SimRng) {
        let (net, delegate, length_ms) = (&world.net, Who::Client(DELEGATE), self.length.as_millis() as u64);
        if rng.below(2) == 0 {
            let (calls, raft) = ordinary();
            net.set(calls);
            world.raft.set(raft);
        }
        let servers = || (0..NODES).map(Who::Node).chain([Who::Master]);
        let part = |one: Who, other: Who| {
            net.cut(one, other);
            net.cut(other, one);
        };
        let mut left_ms = length_ms;
        match self.kind {
            InterruptionKind::DelegatePaused => net.paused.pause(delegate),
            InterruptionKind::DelegatePartitioned => servers().for_each(|server| part(delegate, server)),
            InterruptionKind::DelegateHearsNothing => servers().for_each(|server| net.cut(server, delegate)),
            InterruptionKind::LeaderPaused => net.paused.pause(Who::Node(leader)),
            InterruptionKind::LeaderPartitioned => {
                world.raft.isolate(node_id(leader), &(0..NODES).map(node_id).collect::<Vec<_>>());
                let peers = (0..NODES).filter(|node| *node != leader).map(Who::Node);
                peers.chain([delegate]).for_each(|other| part(Who::Node(leader), other));
            }
            InterruptionKind::MajorityPaused => {
                let runs = rng.below(NODES as u64) as usize;
                (0..NODES).filter(|node| *node != runs).for_each(|node| net.paused.pause(Who::Node(node)));
            }
            InterruptionKind::DelegateAndLeader => {
                servers().for_each(|server| part(delegate, server));
                left_ms /= 2;
                pause_ms(length_ms - left_ms).await;
                net.paused.pause(Who::Node(leader));
            }
            InterruptionKind::AllPaused => {
                net.paused.pause(delegate);
                pause_ms(DELEGATE_ALONE_MS).await;
                tokio::time::advance(Duration::from_millis(length_ms - 2 * DELEGATE_ALONE_MS)).await;
                left_ms = DELEGATE_ALONE_MS;
            }
        }
        pause_ms(left_ms).await;
        net.set(Weather::default());
        world.raft.set(MemNetSettings::default());
        net.heal();
        world.raft.heal();
        net.paused.resume_all();
        world.healed();
    }
}

impl fmt::Display for Interruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} for {:?}", self.kind, self.length)
    }
}
