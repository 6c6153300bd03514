//! Which replicas are to move, as a function of the masters' state and of what the leading master has learned
//! (docs/design/replication.md). It only proposes, and `apply` checks each move again. What to do for a move
//! that has begun is in [`step()`].

mod even;
mod facts;
mod lead;
mod recover;
mod relief;
mod step;
mod survey;

pub use even::{gives_way, repairs};
pub use facts::{HealFacts, HealSettings, NodeFacts, SILENT_MS};
pub use lead::{LeaderMove, transfer_leader};
pub use recover::{Remains, recover};
pub use step::{MoveFacts, Step, is_led, settled, step};
pub use survey::patience_ms;

use crate::{
    ClusterState,
    command::StartMove,
    placement::{self, Candidate},
    record::{Move, MoveReason, Partition, Volume},
};
use fusefs_types::{NodeId, ReplicaId, VolumeId, cluster::VolumeState};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};
use survey::{Need, Survey};

const CUT: &str = "half of the metanodes or more are unresponsive, so no replica moves: this looks like a network \
                   partition. `fusefs node remove` removes those that will not return";

/// What the leading master should do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Moves to begin, the most urgent first.
    pub start: Vec<StartMove>,
    /// Lost replicas that cannot be made anew, and why, in words, by volume.
    pub waits: BTreeMap<VolumeId, String>,
    /// The same for what operators want: drained metanodes, and other numbers of replicas. The volume is as safe as it
    /// was.
    pub wishes: BTreeMap<VolumeId, String>,
}

/// Moves that should begin now (`now_ns`: Unix time). A new leading master calls this when each live metanode has sent
/// it a heartbeat.
pub fn plan(state: &ClusterState, now_ns: u64, facts: &HealFacts, settings: &HealSettings) -> Plan {
    let mut plan = Plan::default();
    let survey = Survey::new(state, facts, settings.grace_ms);
    let ready = state.volumes().filter(|v| v.state == VolumeState::Ready);
    let mut needs: Vec<Need<'_>> = ready.flat_map(|v| survey.needs(v)).collect();
    // Large ones first: small ones would scatter over the room that they need.
    needs.sort_by_key(|n| (n.spare, n.why, Reverse(survey.memory(n.partition)), n.partition.id));
    let cut = survey.looks_cut();
    let running = survey.awaited();
    let free = (settings.moves_max as usize).saturating_sub(running.len());
    let mut busy: BTreeSet<NodeId> = running.iter().map(|m| m.to).collect();
    for n in needs {
        let possible = if cut { Err(CUT.to_owned()) } else { survey.possible(&n) };
        if let Err(why) = possible {
            if n.told {
                let told = if n.why == MoveReason::Lost { &mut plan.waits } else { &mut plan.wishes };
                told.entry(n.partition.volume).or_insert(why);
            }
            continue;
        }
        if plan.start.len() >= free {
            continue; // it is still to be seen what cannot begin at all
        }
        let to = if n.comes { survey.target(n.partition, n.old, &busy) } else { Some(NodeId(0)) };
        // Those that could take it are getting another replica: later.
        let Some(to) = to else { continue };
        busy.insert(to);
        plan.start.push(StartMove { partition: n.partition.id, old: n.old, to, why: n.why, at_ns: now_ns });
    }
    // Repairs come first, also those that cannot begin now.
    let idle = !cut && free > 0 && plan.start.is_empty() && plan.waits.is_empty();
    if idle {
        let relief = if repairs(state) { Vec::new() } else { survey.relief(settings.moves_max as usize) };
        let spread = if relief.is_empty() { survey.spread() } else { None };
        for s in relief.into_iter().chain(spread) {
            plan.start.push(StartMove { partition: s.partition.id, old: s.old, to: s.to, why: s.why, at_ns: now_ns });
        }
    }
    plan
}

/// Moves that get on, and that others wait for: not those of partitions that have stopped, nor those that only spread
/// replicas.
pub fn running<'a>(state: &'a ClusterState, facts: &'a HealFacts) -> Vec<&'a Move> {
    Survey::new(state, facts, 0).awaited()
}

/// The best metanode for a new replica of a partition that loses `old` (0 = none). None: no metanode can take it now.
pub fn target(state: &ClusterState, facts: &HealFacts, partition: &Partition, old: ReplicaId) -> Option<NodeId> {
    let survey = Survey::new(state, facts, 0);
    let busy: BTreeSet<NodeId> = survey.awaited().iter().map(|m| m.to).collect();
    survey.target(partition, old, &busy)
}

/// What the volume survives when a move is done, in words.
pub fn redundancy_after(state: &ClusterState, m: &Move) -> String {
    let nodes = |p: &Partition| {
        let (moves, alone) = (p.id == m.partition, m.why == MoveReason::Recovery);
        let stays = |replica: ReplicaId| !moves || (!alone && replica != m.old);
        let stay = p.members.iter().filter(|(replica, _)| stays(*replica)).map(|(_, node)| *node);
        stay.chain(Some(m.to).filter(|to| moves && *to != NodeId(0))).collect()
    };
    let volume = state.partition(m.partition).map(|p| p.volume);
    let placed: Vec<Vec<NodeId>> = state.partitions().filter(|p| Some(p.volume) == volume).map(nodes).collect();
    placement::describe(&places(state), &placed)
}

/// All metanodes, with their zones and hosts.
pub fn places(state: &ClusterState) -> Vec<Candidate> {
    state.nodes().map(|n| Candidate::new(n, state.zone(n.id))).collect()
}

/// What a volume survives while all of its replicas are up, in words. The words in its record are those of its last
/// move, and metanodes ([`places`]) may have got zones since.
pub fn redundancy(state: &ClusterState, places: &[Candidate], v: &Volume) -> String {
    let nodes = |p: &Partition| p.members.iter().map(|(_, node)| *node).collect();
    let placed: Vec<Vec<NodeId>> = v.partitions.iter().filter_map(|id| state.partition(*id)).map(nodes).collect();
    placement::describe(places, &placed)
}
