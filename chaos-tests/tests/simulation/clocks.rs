//! Wall clocks that jump or drift, and are put right again. About one seed in three has them, all the time and on top
//! of all other faults.

use crate::sim::{
    env::{SimRng, Wrong, pause_ms},
    volume::{NODES, PARTITIONS},
    world::World,
};
use fusefs_types::PartitionId;
use std::sync::Arc;

const SALT: u64 = 0xc10c;
const S: i64 = 1_000_000_000;
const HOUR: i64 = 3_600 * S;
/// The node of a clock that is further than this from the middle clock reports it and leads nothing. A node reports no
/// clock that is nearer than [`NEAR_NS`]. Between them both are right.
const FAR_NS: i64 = 300_000_000;
const NEAR_NS: i64 = 190_000_000;
/// Time for a node to notice a wrong clock and to hand its groups over, or to withdraw its report.
const NOTICE_MS: u64 = 5_000;

/// The clocks of a seed.
pub struct Clocks {
    world: Arc<World>,
    wrong: bool,
}

impl Clocks {
    /// Makes some clocks wrong, or none.
    pub fn go_wrong(world: &Arc<World>, seed: u64) -> Clocks {
        let rng = SimRng::new(seed ^ SALT);
        let clocks = Clocks { world: world.clone(), wrong: rng.below(3) == 0 };
        if clocks.wrong {
            let sign = if rng.below(2) == 0 { 1 } else { -1 };
            let first = rng.below(NODES as u64) as usize;
            let (name, wrong, how_many) = match rng.below(4) {
                0 => ("clocks off by a second", Wrong { by_ns: sign * S, gains_ms: 0 }, 1),
                1 => ("clocks off by an hour", Wrong { by_ns: sign * HOUR, gains_ms: 0 }, 1),
                2 => ("most clocks off by an hour", Wrong { by_ns: sign * HOUR, gains_ms: 0 }, 2),
                _ => ("clocks that drift", Wrong { by_ns: 0, gains_ms: sign * (50 + rng.below(200) as i64) }, 1),
            };
            world.net.counts.add(name);
            (0..how_many).filter_map(|n| world.clock((first + n) % NODES)).for_each(|clock| clock.set(wrong));
        }
        clocks
    }

    /// Whether a seed has wrong clocks.
    pub fn are_wrong_in(seed: u64) -> bool {
        SimRng::new(seed ^ SALT).below(3) == 0
    }

    /// Whether some clocks are wrong.
    pub fn are_wrong(&self) -> bool {
        self.wrong
    }

    /// How far each clock is from the middle one.
    fn errors(&self) -> Vec<i64> {
        let all: Vec<i64> = (0..NODES).filter_map(|n| self.world.clock(n)).map(|c| c.error_ns()).collect();
        let mut sorted = all.clone();
        sorted.sort_unstable();
        let middle = sorted.get(sorted.len() / 2).copied().unwrap_or(0);
        all.iter().map(|e| (e - middle).abs()).collect()
    }

    /// Called when everything else is healed. Nodes with wrong clocks must report them and lead nothing. Then the
    /// clocks are put right, and no node may report one.
    pub async fn put_right(&self) -> Result<(), String> {
        if !self.wrong {
            return Ok(());
        }
        self.check("wrong").await?;
        (0..NODES).filter_map(|n| self.world.clock(n)).for_each(|clock| clock.set(Wrong::default()));
        self.check("right again").await
    }

    async fn check(&self, when: &str) -> Result<(), String> {
        let before = self.errors();
        pause_ms(NOTICE_MS).await;
        for (node, (before, now)) in before.iter().zip(self.errors()).enumerate() {
            let Some(live) = self.world.net.nodes.live(node) else { continue };
            let said = live.core.problems().list().into_iter().find(|f| f.key == "clock");
            if *before.min(&now) > FAR_NS && said.is_none() {
                return Err(format!("clocks are {when}: node {node} is {now} ns off and does not report it"));
            }
            if let Some(fault) = said.filter(|_| *before.max(&now) < NEAR_NS) {
                return Err(format!("clocks are {when}: node {node} is only {now} ns off and reports {}", fault.text));
            }
            if *before.min(&now) > FAR_NS
                && let Some(p) = (1..=PARTITIONS).find(|p| self.world.leads(PartitionId(*p)) == Some(node))
            {
                return Err(format!("clocks are {when}: node {node} is {now} ns off and leads partition {p}"));
            }
        }
        Ok(())
    }
}
