//! Metanodes that are taken out of service, partitions, and moves of their replicas. These calls log what is wanted,
//! and the background work does it. Each may be repeated.

use super::replicas::Look;
use crate::{
    core::{Halt, HaltResult, Leading, halt},
    memory::healing::Progress,
};
use fusefs_cluster_state::{
    ClusterCommand, ClusterState,
    command::StartMove,
    heal::{self, HealFacts},
    record::{Move, MoveReason, Partition},
    valid,
};
use fusefs_types::{
    FsError, NodeId, PartitionId, ReplicaId, VolumeId,
    cluster::{Duty, LogEnd, MasterReply, MoveStatus, PartitionStatus, ReplicaStatus, VolumeState},
};

impl Leading<'_> {
    pub(super) async fn drain_node(&self, node: &str, on: bool) -> HaltResult<MasterReply> {
        self.barrier().await?;
        let node = self.node_named(node, true)?;
        let duty = self.view(|s| s.duty(node));
        // A metanode that is to be removed is drained already.
        let wanted = if on { duty.or(Some(Duty::Drained)) } else { None };
        if duty != wanted {
            self.commit(ClusterCommand::SetDuty((node, wanted))).await?;
        }
        Ok(MasterReply::Ok)
    }

    pub(super) async fn remove_node(&self, node: &str) -> HaltResult<MasterReply> {
        self.barrier().await?;
        let node = match self.node_named(node, false) {
            // An earlier call has removed it. An address may be misspelt, and a success says that a disk may be erased.
            Err(Halt::Refused(r)) if r.error == FsError::NotFound && node.parse::<NodeId>().is_ok() => {
                return Ok(MasterReply::Ok);
            }
            named => named?,
        };
        if self.view(|s| s.duty(node)) != Some(Duty::Leaving) {
            if let Some(why) = self.still_needed(node) {
                return halt(FsError::InUse, why);
            }
            match self.commit(ClusterCommand::SetDuty((node, Some(Duty::Leaving)))).await {
                Err(Halt::Refused(r)) if r.error == FsError::NotFound => {} // forgotten in this moment
                logged => drop(logged?),
            }
        }
        Ok(MasterReply::Ok)
    }

    /// The metanode with that address or id. A new one may have the address of a dead one: then the one that is `alive`
    /// is meant, or else the dead one.
    fn node_named(&self, name: &str, alive: bool) -> HaltResult<NodeId> {
        let mut found: Vec<NodeId> =
            self.view(|s| match name.parse::<NodeId>().ok().filter(|id| s.node(*id).is_some()) {
                Some(id) => vec![id],
                None => s.nodes().filter(|n| n.addr == name).map(|n| n.id).collect(),
            });
        if found.len() > 1 {
            let (memory, now) = (self.memory.lock(), self.clock.boot_ns());
            let fits = |id: &NodeId| (memory.silent_ms(*id, now) <= self.settings.node_silent_ms) == alive;
            if found.iter().any(fits) {
                found.retain(fits);
            }
        }
        match found[..] {
            [one] => Ok(one),
            [] => {
                halt(FsError::NotFound, format!("no metanode {}; `fusefs node list` shows them all", valid::clip(name)))
            }
            _ => halt(
                FsError::Conflict,
                format!(
                    "{} metanodes have had the address {name}; name one by its id (`fusefs node list`)",
                    found.len()
                ),
            ),
        }
    }

    /// The same; None for an empty name.
    pub(super) fn node_if_named(&self, name: &str, alive: bool) -> HaltResult<Option<NodeId>> {
        if name.is_empty() { Ok(None) } else { self.node_named(name, alive).map(Some) }
    }

    /// Why the cluster cannot do without a metanode, in words. None: others can take its replicas.
    fn still_needed(&self, id: NodeId) -> Option<String> {
        let (memory, now) = (self.memory.lock(), self.clock.boot_ns());
        let lives = |node| memory.silent_ms(node, now) <= self.settings.node_silent_ms;
        self.view(|s| {
            let addr = &s.node(id)?.addr;
            for p in s.partitions().filter(|p| has_replica(p, id)) {
                let Some(v) = s.volume(p.volume).filter(|v| v.state != VolumeState::Deleting) else { continue };
                let (name, of) = (&v.spec.name, p.members.len());
                if of == 1 && !lives(id) {
                    return Some(format!(
                        "metanode {addr} is unresponsive, and has the only replica of partition {} of volume {name}: \
                         start it again, or delete the volume",
                        p.id
                    ));
                }
                let free = |node| lives(node) && s.duty(node).is_none() && !has_replica(p, node);
                if of <= s.wish(v) as usize && !s.nodes().any(|n| free(n.id)) {
                    return Some(format!(
                        "no other metanode can take the replica that {addr} has of partition {} of volume {name}: \
                         start one first, or want fewer replicas (`fusefs volume set {name} --replicas N`)",
                        p.id
                    ));
                }
            }
            None
        })
    }

    pub(super) async fn list_partitions(&self, volume: VolumeId) -> HaltResult<MasterReply> {
        self.barrier().await?;
        let (memory, now) = (self.memory.lock(), self.clock.boot_ns());
        Ok(MasterReply::Partitions(self.view(|s| {
            let look = Look { state: s, memory: &memory, now, silent_ms: self.settings.node_silent_ms };
            let wanted = s.partitions().filter(|p| volume == VolumeId(0) || p.volume == volume);
            wanted.map(|p| partition_status(&look, p)).collect()
        })))
    }

    pub(super) async fn move_replica(&self, partition: PartitionId, from: &str, to: &str) -> HaltResult<MasterReply> {
        self.barrier().await?;
        let (from, to) = (self.node_if_named(from, false)?, self.node_if_named(to, true)?);
        let found = self.view(|s| s.partition(partition).map(|p| (p.clone(), s.move_of(partition).copied())));
        let Some((p, running)) = found else { return halt(FsError::NotFound, no_partition(partition)) };
        let replica_on = |node| p.members.iter().find(|(_, n)| *n == node).map(|(replica, _)| *replica);
        if let Some(m) = running {
            let same = from.is_none_or(|n| replica_on(n) == Some(m.old)) && to.is_none_or(|n| n == m.to);
            if same {
                return Ok(MasterReply::Ok);
            }
            return halt(FsError::Conflict, format!("another replica of partition {partition} is being moved"));
        }
        let gone = from.is_none_or(|n| replica_on(n).is_none());
        let came = to.is_none_or(|n| replica_on(n).is_some());
        if (from.is_some() || to.is_some()) && gone && came {
            return Ok(MasterReply::Ok); // by an earlier attempt, whose reply was lost
        }
        let old = match from {
            None => None,
            Some(node) => match replica_on(node) {
                None => {
                    return halt(FsError::NotFound, format!("the metanode has no replica of partition {partition}"));
                }
                replica => replica,
            },
        };
        let (old, to) = self.choose(&p, old, to)?;
        let start = StartMove { partition, old, to, why: MoveReason::Asked, at_ns: self.now_ns() };
        self.commit(ClusterCommand::StartMove(start)).await?;
        Ok(MasterReply::Ok)
    }

    /// Completes a move that an operator asked for: the replica that goes, and the metanode of the new one.
    fn choose(&self, p: &Partition, old: Option<ReplicaId>, to: Option<NodeId>) -> HaltResult<(ReplicaId, NodeId)> {
        let (memory, now) = (self.memory.lock(), self.clock.boot_ns());
        let facts = self.heal_facts(&memory, now);
        self.view(|s| {
            if !facts.led.contains_key(&p.id) {
                return halt(
                    FsError::Unavailable,
                    format!("no command could change the members of partition {} now; `fusefs status` says why", p.id),
                );
            }
            if heal::running(s, &facts).len() >= self.settings.moves_max as usize {
                return halt(
                    FsError::Conflict,
                    format!("{} replicas move already; try again when one is done", self.settings.moves_max),
                );
            }
            let Some(old) = old.or_else(|| worst(s, &facts, p)) else {
                return halt(FsError::NotFound, no_partition(p.id));
            };
            match to {
                Some(to) => check_target(s, &facts, to).map(|()| (old, to)),
                None => match heal::target(s, &facts, p, old) {
                    Some(to) => Ok((old, to)),
                    None => halt(FsError::Unavailable, "no other metanode can take the replica now; start one"),
                },
            }
        })
    }

    pub(super) async fn transfer_leader(&self, partition: PartitionId, to: &str) -> HaltResult<MasterReply> {
        self.barrier().await?;
        let node = self.node_if_named(to, true)?;
        let Some(p) = self.view(|s| s.partition(partition).cloned()) else {
            return halt(FsError::NotFound, no_partition(partition));
        };
        if p.members.len() == 1 {
            return halt(FsError::Invalid, format!("partition {partition} has only one replica"));
        }
        let to = match node {
            None => ReplicaId(0),
            Some(node) => match p.members.iter().find(|(_, n)| *n == node) {
                Some((replica, _)) => *replica,
                None => return halt(FsError::NotFound, format!("{to} has no replica of partition {partition}")),
            },
        };
        let Ok(group) = self.commands().group_members(partition).await else {
            return halt(FsError::Unavailable, format!("partition {partition} has no leader that answers"));
        };
        if group.leader != to && self.commands().request_transfer(partition, group.leader, to).await.is_err() {
            let text = format!("no other replica of partition {partition} has taken over; the old leader leads on");
            return halt(FsError::Unavailable, text);
        }
        Ok(MasterReply::Ok)
    }

    pub(super) async fn set_replicas(&self, volume: &str, replicas: u32) -> HaltResult<MasterReply> {
        self.barrier().await?;
        let Some(id) = self.view(|s| s.live_volume(volume).map(|v| v.id)) else {
            return halt(
                FsError::NotFound,
                format!("no volume named {}; `fusefs volume list` shows them all", valid::clip(volume)),
            );
        };
        self.commit(ClusterCommand::SetReplicas((id, replicas))).await?;
        Ok(MasterReply::Ok)
    }
}

pub(super) fn no_partition(partition: PartitionId) -> String {
    format!("no partition {partition}; `fusefs partition list` shows them all")
}

pub(super) fn has_replica(p: &Partition, node: NodeId) -> bool {
    p.members.iter().any(|(_, n)| *n == node)
}

/// The replica that a partition misses least: the one that has been unwell for the longest time, then one on a drained
/// metanode, then that of the fullest one.
fn worst(s: &ClusterState, facts: &HealFacts, p: &Partition) -> Option<ReplicaId> {
    let key = |(replica, node): &&(ReplicaId, NodeId)| {
        let used = facts.nodes.get(node).map_or(0, |n| n.memory_used);
        (facts.unwell.get(replica).copied(), s.duty(*node).is_some(), used)
    };
    p.members.iter().max_by_key(key).map(|(replica, _)| *replica)
}

/// Refuses a metanode that an operator chose and that cannot take a replica now. `apply` looks at what the state says.
fn check_target(s: &ClusterState, facts: &HealFacts, to: NodeId) -> HaltResult<()> {
    let addr = s.node(to).map_or("", |n| n.addr.as_str());
    let heard = facts.nodes.get(&to).filter(|n| n.silent_ms <= heal::SILENT_MS);
    match heard {
        None => halt(FsError::Unavailable, format!("metanode {addr} is unresponsive")),
        Some(n) if n.full => {
            halt(FsError::NoSpace, format!("metanode {addr} is out of space, or rejected a replica a few minutes ago"))
        }
        Some(_) if heal::running(s, facts).iter().any(|m| m.to == to) => {
            halt(FsError::Conflict, format!("metanode {addr} is getting another replica; try again when that is done"))
        }
        Some(_) => Ok(()),
    }
}

fn partition_status(look: &Look<'_>, p: &Partition) -> PartitionStatus {
    let s = look.state;
    let leader = look.memory.leaders.get(&p.id).map(|l| l.replica);
    let members = s.members(p).into_iter().map(|m| {
        let trouble = look.trouble(p, m.replica, m.node);
        let report = look.memory.report_of(m.node, m.replica);
        let silent = trouble.as_ref().is_some_and(String::is_empty);
        ReplicaStatus {
            replica: m.replica,
            node: m.node,
            addr: m.addr,
            leads: leader == Some(m.replica) && trouble.is_none(),
            applied: report.map_or(0, |r| r.applied),
            bytes: report.map_or(0, |r| r.bytes),
            state_bytes: report.map_or(0, |r| r.memory),
            // What a silent metanode said last may be gone with its disk.
            log: report.filter(|_| !silent).map_or(LogEnd::default(), |r| r.log),
            trouble: trouble.map_or_else(String::new, |why| if why.is_empty() { SILENT.to_owned() } else { why }),
        }
    });
    let members: Vec<ReplicaStatus> = members.collect();
    let of_leader = members.iter().find(|m| m.leads).and_then(|m| look.memory.report_of(m.node, m.replica));
    PartitionStatus {
        id: p.id,
        volume: s.volume(p.volume).map_or_else(String::new, |v| v.spec.name.clone()),
        members,
        delegations: of_leader.map(|r| r.delegations).unwrap_or_default(),
        moving: s.move_of(p.id).map(|m| move_status(look, m)),
        executed: look.memory.leaders.get(&p.id).map_or(0, |l| l.applied),
    }
}

const SILENT: &str = "its metanode is unresponsive";

/// A move as operators see it.
pub(super) fn move_status(look: &Look<'_>, m: &Move) -> MoveStatus {
    let s = look.state;
    let addr = |node: NodeId| s.node(node).map_or_else(String::new, |n| n.addr.clone());
    let p = s.partition(m.partition);
    let from = p.and_then(|p| p.members.iter().find(|(replica, _)| *replica == m.old));
    let progress = look.memory.heal.progress.get(&m.partition).cloned().unwrap_or_else(|| Progress::new(look.now));
    let why = match m.why {
        MoveReason::Lost if look.memory.heal.is_lone(m.partition, m.old) => "differs from the others",
        MoveReason::Lost => "lost",
        MoveReason::Drain => "drained",
        MoveReason::Raise => "too few replicas",
        MoveReason::Lower => "too many replicas",
        MoveReason::Asked => "asked for",
        MoveReason::Apart => "too close to another one",
        MoveReason::Balance => "for balance",
        MoveReason::Recovery => "continues alone",
    };
    MoveStatus {
        partition: m.partition,
        volume: p.and_then(|p| s.volume(p.volume)).map_or_else(String::new, |v| v.spec.name.clone()),
        from: from.map_or_else(String::new, |(_, node)| addr(*node)),
        to: addr(m.to),
        why: why.to_owned(),
        left_s: progress.left_s(look.now),
        step: progress.step,
        received: progress.received,
        expected: progress.expected,
    }
}
