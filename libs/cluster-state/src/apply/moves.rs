//! Moves of replicas, and what is meant to become of metanodes and volumes. The masters log only a move's beginning and
//! its end; what happens between them is in the log of the partition's group.

use crate::{
    ClusterState,
    command::*,
    history::Behaviour::VolumePrefixes,
    record::*,
    valid::{self, REPLICAS_MAX},
};
use fusefs_types::{
    FsError, NodeId, PartitionId, ReplicaId, VolumeId,
    cluster::{Duty, NodeRecord, VolumeState},
};

impl ClusterState {
    pub(super) fn set_level(&mut self, level: u32) -> Applied {
        if !VolumePrefixes.holds_at(self.level) && VolumePrefixes.holds_at(level) {
            self.prefixes_from = VolumeId(self.next_volume); // the objects of earlier volumes stay where they are
        }
        self.level = self.level.max(level);
        Ok(ClusterOutcome::Ok)
    }

    /// Begins to have the replica `old` go on alone, where it is. A move that is under way ends: its partition has
    /// stopped. Its new replica may vote by now, so it counts as a member, and nothing is destroyed until the recovery
    /// is done: the others may come back, and the group go on. Another replica may be chosen while this one has not
    /// gone on.
    fn start_recovery(&mut self, c: &StartMove) -> Applied {
        let running = self.moves.get(&c.partition).copied();
        let (recovery, stopped) = (running.filter(|m| m.why == c.why), running.filter(|m| m.why != c.why));
        if let Some(m) = recovery.filter(|m| (m.old, m.to) == (c.old, c.to)) {
            return Ok(ClusterOutcome::Move(m));
        }
        let came = stopped.filter(|m| m.new != ReplicaId(0)).map(|m| (m.new, m.to));
        let chosen = (c.old, c.to);
        let known = |p: &&mut Partition| came == Some(chosen) || p.members.contains(&chosen);
        let Some(p) = self.partitions.get_mut(&c.partition).filter(known) else {
            return reject(FsError::NotFound, format!("partition {} has no such replica", c.partition));
        };
        p.members.extend(came);
        let volume = p.volume;
        self.note_recovery(volume);
        if let Some(m) = recovery {
            self.doom_new(&m);
        }
        let new = self.number_replica();
        let started = Move { partition: c.partition, old: c.old, new, to: c.to, why: c.why, since_ns: c.at_ns };
        self.moves.insert(c.partition, started);
        Ok(ClusterOutcome::Move(started))
    }

    pub(super) fn number_replica(&mut self) -> ReplicaId {
        self.next_replica += 1;
        ReplicaId(self.next_replica - 1)
    }

    pub(super) fn start_move(&mut self, c: &StartMove) -> Applied {
        let Some(p) = self.partitions.get(&c.partition) else {
            return reject(FsError::NotFound, format!("no partition {}", c.partition));
        };
        let ready =
            self.volumes.get(&p.volume).is_some_and(|v| v.state == VolumeState::Ready) && !self.is_pending(p.id);
        if ready && c.why == MoveReason::Recovery {
            return self.start_recovery(c);
        }
        let running = self.moves.get(&c.partition).copied();
        // A group that goes on without its recovery drops what an earlier move has left.
        let ends = |m: &Move| m.why == MoveReason::Recovery && c.why == MoveReason::Lower;
        if let Some(running) = running.filter(|m| !ends(m)) {
            if (running.old, running.to) == (c.old, c.to) {
                return Ok(ClusterOutcome::Move(running));
            }
            return reject(
                FsError::Conflict,
                format!("another replica of partition {} is being moved; try again when that is done", c.partition),
            );
        }
        if !ready {
            return reject(FsError::Conflict, "the partition's volume is being created or deleted");
        }
        self.check_move(p, c)?;
        if let Some(recovery) = running {
            self.doom_new(&recovery);
        }
        let new = if c.to == NodeId(0) { ReplicaId(0) } else { self.number_replica() };
        let started = Move { partition: c.partition, old: c.old, new, to: c.to, why: c.why, since_ns: c.at_ns };
        self.moves.insert(c.partition, started);
        Ok(ClusterOutcome::Move(started))
    }

    fn check_move(&self, p: &Partition, c: &StartMove) -> Result<(), Reject> {
        let (goes, comes) = (c.old != ReplicaId(0), c.to != NodeId(0));
        if !goes && !comes {
            return reject(FsError::Invalid, "a move removes a replica, or adds one");
        }
        if goes && !p.members.iter().any(|(replica, _)| *replica == c.old) {
            return reject(FsError::NotFound, format!("partition {} has no replica {}", p.id, c.old));
        }
        let count = p.members.len() + usize::from(comes) - usize::from(goes);
        if !(1..=REPLICAS_MAX as usize).contains(&count) {
            return reject(FsError::Invalid, format!("a partition has 1 to {REPLICAS_MAX} replicas"));
        }
        if comes { self.check_target(p, c.to) } else { Ok(()) }
    }

    fn check_target(&self, p: &Partition, to: NodeId) -> Result<(), Reject> {
        let Some(node) = self.nodes.get(&to) else {
            return reject(FsError::NotFound, format!("no metanode {to}"));
        };
        if self.duties.contains_key(&to) {
            return reject(
                FsError::Invalid,
                format!("metanode {} is drained; `fusefs node undrain` gives it replicas again", node.addr),
            );
        }
        if p.members.iter().any(|(_, node)| *node == to) {
            return reject(FsError::Exists, format!("metanode {} has a replica of partition {}", node.addr, p.id));
        }
        // Its metanode would take the new replica for the old one, or the old one's tombstone would come later.
        if self.doomed.values().any(|d| d.partition == p.id && d.node == to) {
            return reject(
                FsError::Conflict,
                format!(
                    "metanode {} has an old replica of partition {} that is to be destroyed first",
                    node.addr, p.id
                ),
            );
        }
        Ok(())
    }

    /// The move that a command is about. None: it is over.
    fn running(&self, partition: PartitionId, same: impl Fn(&Move) -> bool) -> Result<Option<Move>, Reject> {
        match self.moves.get(&partition) {
            Some(m) if !same(m) => {
                reject(FsError::Conflict, format!("another replica of partition {partition} is being moved"))
            }
            running => Ok(running.copied()),
        }
    }

    pub(super) fn finish_move(&mut self, c: &FinishMove) -> Applied {
        let same = |m: &Move| (m.old, m.new) == (c.old, c.new);
        let Some(m) = self.running(c.partition, same)? else { return Ok(ClusterOutcome::Ok) };
        self.moves.remove(&c.partition);
        let Some(p) = self.partitions.get_mut(&c.partition) else { return Ok(ClusterOutcome::Ok) };
        let end = p.members.len();
        let at = p.members.iter().position(|(replica, _)| *replica == m.old);
        let place = if m.why == MoveReason::Recovery { 0..end } else { at.map_or(end..end, |at| at..at + 1) };
        let new = (m.new != ReplicaId(0)).then_some((m.new, m.to));
        let gone: Vec<_> = p.members.splice(place, new).collect();
        let volume = p.volume;
        for (replica, node) in gone {
            self.doomed.insert(replica, Doomed { partition: c.partition, node });
        }
        if let Some(v) = self.volumes.get_mut(&volume) {
            let members = v.partitions.iter().filter_map(|id| self.partitions.get(id)).map(|p| p.members.len());
            v.replicas = members.min().map_or(0, |fewest| fewest as u32);
            v.redundancy.clone_from(&c.redundancy);
            // Clients learn the new members from a newer map.
            v.generation += 1;
        }
        Ok(ClusterOutcome::Ok)
    }

    pub(super) fn abandon_move(&mut self, c: &AbandonMove) -> Applied {
        let same = |m: &Move| (m.old, m.new) == (c.old, c.new);
        let Some(m) = self.running(c.partition, same)? else { return Ok(ClusterOutcome::Ok) };
        self.moves.remove(&c.partition);
        self.doom_new(&m);
        Ok(ClusterOutcome::Ok)
    }

    /// Dooms the new replica of a move that is over without it.
    pub(super) fn doom_new(&mut self, m: &Move) {
        if m.new != ReplicaId(0) {
            self.doomed.insert(m.new, Doomed { partition: m.partition, node: m.to });
        }
    }

    pub(super) fn set_duty(&mut self, node: NodeId, duty: Option<Duty>) -> Applied {
        if !self.nodes.contains_key(&node) {
            return reject(FsError::NotFound, format!("no metanode {node}"));
        }
        match duty {
            Some(duty) => self.duties.insert(node, duty),
            None => self.duties.remove(&node),
        };
        Ok(ClusterOutcome::Ok)
    }

    pub(super) fn remove_node(&mut self, id: NodeId) -> Applied {
        let Some(node) = self.nodes.get(&id) else { return Ok(ClusterOutcome::Ok) };
        let hosts = |p: &Partition| p.members.iter().any(|(_, node)| *node == id);
        if self.partitions.values().any(hosts) || self.moves.values().any(|m| m.to == id) {
            return reject(FsError::InUse, format!("metanode {} still has replicas", node.addr));
        }
        // An operator may have taken it back since the leading master looked.
        if self.duty(id) != Some(Duty::Leaving) {
            let text = format!("metanode {0} is to stay; `fusefs node remove {0}` takes it out", node.addr);
            return reject(FsError::Conflict, text);
        }
        self.nodes.remove(&id);
        self.duties.remove(&id);
        self.zones.remove(&id);
        // The masters refuse the metanode if it comes back, so its replicas serve no client.
        self.doomed.retain(|_, d| d.node != id);
        Ok(ClusterOutcome::Ok)
    }

    /// The tombstones of a removed metanode went with it. Registered anew, it would keep replicas for ever that were to
    /// be destroyed.
    pub(super) fn update_node(&mut self, node: &NodeRecord) -> Applied {
        if !self.nodes.contains_key(&node.id) {
            return reject(FsError::NotFound, format!("metanode {} was removed", node.id));
        }
        self.register_node(node)
    }

    pub(super) fn set_zone(&mut self, node: NodeId, zone: &str) -> Applied {
        valid::zone(zone)?;
        if !self.nodes.contains_key(&node) {
            return reject(FsError::NotFound, format!("no metanode {node}"));
        }
        if zone.is_empty() {
            self.zones.remove(&node);
        } else {
            self.zones.insert(node, zone.to_owned());
        }
        Ok(ClusterOutcome::Ok)
    }

    pub(super) fn set_replicas(&mut self, volume: VolumeId, replicas: u32) -> Applied {
        if self.volumes.get(&volume).is_none_or(|v| v.state == VolumeState::Deleting) {
            return reject(FsError::NotFound, format!("no volume number {volume}"));
        }
        if !(1..=REPLICAS_MAX).contains(&replicas) {
            return reject(FsError::Invalid, format!("a volume has 1 to {REPLICAS_MAX} replicas of each partition"));
        }
        self.wishes.insert(volume, replicas);
        self.note_settings(volume);
        Ok(ClusterOutcome::Ok)
    }
}
