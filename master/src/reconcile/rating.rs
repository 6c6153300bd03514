//! Rates how full partitions are (`docs/design/growth.md`).

use super::context::JobContext;
use crate::memory::LeaderReport;
use async_trait::async_trait;
use fusefs_cluster_state::growth::{PartitionLoad, RoomFacts};
use fusefs_jobs::{Attempts, BackgroundJob, JobResult};

/// Least time between two ratings. Heartbeats bring news once a second.
const RATE_EVERY_NS: u64 = 100_000_000;
/// A partition counts as active for so long after an operation.
const ACTIVE_NS: u64 = 600_000_000_000;

/// A job of its own, so that a slow new partition delays no rating.
pub(super) struct RatingJob<'a> {
    pub cx: JobContext<'a>,
}

#[async_trait]
impl BackgroundJob for RatingJob<'_> {
    async fn step(&mut self, _: &Attempts) -> JobResult {
        rate(&self.cx);
        Ok(())
    }
}

pub(super) fn rate(cx: &JobContext<'_>) {
    if cx.still_listening() {
        return;
    }
    let (mut memory, now) = (cx.memory.lock(), cx.clock.boot_ns());
    if memory.growth.ratings.is_some() && now < memory.growth.rated.saturating_add(RATE_EVERY_NS) {
        return;
    }
    let before = memory.growth.ratings.take().unwrap_or_default();
    let lives = |node| memory.silent_ms(node, now) <= cx.settings.node_silent_ms;
    let load = |l: &LeaderReport| PartitionLoad {
        memory: if l.memory > 0 { l.memory } else { l.bytes },
        level: l.level,
        is_active: l.active.is_some_and(|at| now.saturating_sub(at) < ACTIVE_NS),
    };
    let living = memory.nodes.iter().filter(|(node, _)| lives(**node));
    let facts = RoomFacts {
        used: living.map(|(node, seen)| (*node, seen.heartbeat.memory_used)).collect(),
        load: &|partition| memory.leaders.get(&partition).filter(|l| lives(l.node)).map(load),
        closed_bytes: cx.settings.partition_bytes.max(1),
    };
    let next = cx.view(|s| before.next(s, &facts));
    (memory.growth.ratings, memory.growth.rated) = (Some(next), now);
}
