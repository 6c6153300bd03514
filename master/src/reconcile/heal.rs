//! Which replicas should move: the plan is a function of the masters' state (`cluster-state::heal`) and of the reports
//! that this master has received. Metanodes that were to be removed are forgotten when they have nothing left.
//!
//! A master failover restarts the wait before a lost replica is rebuilt.

use super::{context::JobContext, digests::has_compared, moves::advance, recover::advance_recovery};
use crate::{
    calls::replicas::Look,
    memory::{LeaderReport, Memory, Seen},
};
use async_trait::async_trait;
use fusefs_cluster_state::{
    ClusterCommand, ClusterOutcome, ClusterState,
    command::StartMove,
    heal::{self, HealFacts, HealSettings, NodeFacts, Plan},
    record::{Move, MoveReason, Partition},
};
use fusefs_jobs::{Attempts, BackgroundJob, JobResult, Setback};
use fusefs_types::{
    NodeId, PartitionId, ReplicaId,
    cluster::{Duty, NodeRecord, VolumeState},
    problems::{MEMORY, SPACE},
};
use futures::future::join_all;

/// A metanode whose new replica never came gets no other one for so long. And a partition that could not do without one
/// of its replicas keeps them all for so long.
const PASSED_OVER_NS: u64 = 600_000_000_000;

/// Begins the moves that the plan wants, and takes the next steps of all that are under way. A move that cannot go on
/// is reported with its progress, and given up in time.
pub(super) struct MovesJob<'a> {
    pub cx: JobContext<'a>,
}

#[async_trait]
impl BackgroundJob for MovesJob<'_> {
    async fn step(&mut self, attempts: &Attempts) -> JobResult {
        if !self.cx.memory.lock().heal.is_due(self.cx.clock.boot_ns(), self.cx.settings.background_ms) {
            return Err(Setback::Waits("the last step was a moment ago".into()));
        }
        self.begin_moves().await;
        let moves: Vec<Move> = self.cx.view(|s| s.moves().copied().collect());
        self.cx.memory.lock().heal.keep(&moves);
        join_all(moves.iter().map(|m| attempts.tend(format!("partition {}", m.partition), self.go_on(m)))).await;
        Ok(())
    }
}

impl MovesJob<'_> {
    async fn go_on(&self, m: &Move) -> JobResult {
        if m.why == MoveReason::Recovery {
            advance_recovery(&self.cx, m).await
        } else {
            advance(&self.cx, m).await
        }
        Ok(())
    }

    /// Begins the moves of the plan.
    async fn begin_moves(&self) {
        self.look_at_replicas();
        // Silence proves nothing yet.
        if !self.cx.still_listening() {
            let plan = self.heal_plan();
            {
                let heal = &mut self.cx.memory.lock().heal;
                (heal.waits, heal.wishes) = (plan.waits, plan.wishes);
            }
            let compared = join_all(plan.start.iter().map(|start| self.may_begin(start))).await;
            for (start, _) in plan.start.into_iter().zip(compared).filter(|(_, compared)| *compared) {
                if let Ok(ClusterOutcome::Move(m)) = self.cx.commit(ClusterCommand::StartMove(start)).await {
                    let (partition, old, new, to) = (m.partition, m.old, m.new, m.to);
                    tracing::info!(%partition, %old, %new, %to, why = ?m.why, "a replica begins to move");
                }
            }
        }
        for node in self.empty_leavers() {
            if self.cx.commit(ClusterCommand::RemoveNode(node)).await.is_ok() {
                tracing::info!(%node, "metanode removed");
            }
        }
    }

    /// Replicas that differ are not taken away, and only the last leading master may have known of them. The next plan
    /// reckons with what is found here.
    async fn may_begin(&self, start: &StartMove) -> bool {
        start.old == ReplicaId(0) || has_compared(&self.cx, start.partition).await
    }

    /// Notes since when replicas have been unwell.
    fn look_at_replicas(&self) {
        let (mut memory, now) = (self.cx.memory.lock(), self.cx.clock.boot_ns());
        let unwell: Vec<ReplicaId> = self.cx.view(|s| {
            let look = Look { state: s, memory: &memory, now, silent_ms: self.cx.settings.node_silent_ms };
            let ready = s.volumes().filter(|v| v.state == VolumeState::Ready);
            let partitions = ready.flat_map(|v| v.partitions.iter()).filter_map(|id| s.partition(*id));
            let unwell = |p: &Partition| {
                let unwell = p.members.iter().filter(|(replica, node)| look.trouble(p, *replica, *node).is_some());
                unwell.map(|(replica, _)| *replica).collect::<Vec<_>>()
            };
            partitions.flat_map(unwell).collect()
        });
        let calm = unwell.is_empty() && !self.cx.view(heal::repairs);
        memory.heal.look(unwell.into_iter(), now);
        memory.heal.note_calm(calm, now);
        memory.heal.passed_over.retain(|_, at| now.saturating_sub(*at) < PASSED_OVER_NS);
        memory.heal.kept.retain(|_, at| now.saturating_sub(*at) < PASSED_OVER_NS);
        memory.heal.leads_on.retain(|_, at| now.saturating_sub(*at) < PASSED_OVER_NS);
    }

    fn heal_plan(&self) -> Plan {
        let settings = HealSettings { grace_ms: self.cx.settings.heal_grace_ms, moves_max: self.cx.settings.moves_max };
        let (mut memory, now) = (self.cx.memory.lock(), self.cx.clock.boot_ns());
        let calm = memory.heal.may_spread(now, self.cx.settings.balance_after_ms);
        let facts = HealFacts { calm, ..heal_facts(&self.cx, &memory, now) };
        self.cx.view(|s| heal::plan(s, self.cx.now_ns(), &facts, &settings))
    }

    /// Metanodes that were to be removed and have no replica any more. A living one destroys its old replicas first.
    fn empty_leavers(&self) -> Vec<NodeId> {
        let (memory, now) = (self.cx.memory.lock(), self.cx.clock.boot_ns());
        let lives = |id: NodeId| memory.silent_ms(id, now) <= self.cx.settings.node_silent_ms;
        self.cx.view(|s| {
            let leaving = s.nodes().filter(|n| s.duty(n.id) == Some(Duty::Leaving));
            let empty = |n: &&NodeRecord| {
                let doomed = lives(n.id) && s.doomed().any(|(_, d)| d.node == n.id);
                !doomed && !has_replicas(s, n.id) && s.moves().all(|m| m.to != n.id)
            };
            leaving.filter(empty).map(|n| n.id).collect()
        })
    }
}

/// The reports that this master has received, in the form that the plan takes.
pub(super) fn heal_facts(cx: &JobContext<'_>, memory: &Memory, now: u64) -> HealFacts {
    let leaders = memory.leaders_by_node();
    let node = |(id, seen): (&NodeId, &Seen)| {
        let h = &seen.heartbeat;
        let short = h.faults.iter().any(|f| f.key == SPACE || f.key == MEMORY);
        let facts = NodeFacts {
            silent_ms: memory.silent_ms(*id, now),
            full: short || memory.heal.passed_over.contains_key(id),
            memory_used: h.memory_used,
            leaders: leaders.of(*id),
        };
        (*id, facts)
    };
    // The report of a leader stays until another replica leads, also when its metanode is dead.
    let lives = |id: NodeId| memory.silent_ms(id, now) <= cx.settings.node_silent_ms;
    let foreign = &memory.heal.foreign;
    // Sorted once, for the three maps that are built from it.
    let mut reports: Vec<(PartitionId, &LeaderReport)> = memory.leaders.iter().map(|(p, l)| (*p, l)).collect();
    reports.sort_unstable_by_key(|(p, _)| *p);
    let led = reports.iter().filter(|(p, l)| lives(l.node) && !foreign.contains_key(p));
    HealFacts {
        nodes: memory.nodes.iter().map(node).collect(),
        unwell: memory.heal.unwell.iter().map(|(r, at)| (*r, now.saturating_sub(*at) / 1_000_000)).collect(),
        led: led.map(|(p, l)| (*p, (l.bytes, l.level))).collect(),
        memory: reports.iter().filter(|(_, l)| l.memory > 0).map(|(p, l)| (*p, l.memory)).collect(),
        relieves: cx.settings.balance_after_ms > 0,
        foreign: foreign.keys().copied().collect(),
        differ: memory.diverged.keys().copied().collect(),
        lone: memory.heal.lone.iter().filter(|(_, l)| !l.replaced).map(|(p, l)| (*p, l.replica)).collect(),
        kept: memory.heal.kept.keys().copied().collect(),
        calm: false,
        turn: memory.heal.looks,
        leaders: reports.iter().map(|(p, l)| (*p, l.replica)).collect(),
        leads_on: memory.heal.leads_on.keys().copied().collect(),
    }
}

/// Whether a metanode has a replica in the partition map.
fn has_replicas(s: &ClusterState, node: NodeId) -> bool {
    s.partitions().any(|p| p.members.iter().any(|(_, n)| *n == node))
}
