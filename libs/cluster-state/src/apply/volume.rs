//! Volumes and their partitions: Creating -> Ready -> Deleting -> gone.

use crate::{ClusterState, command::*, record::*, valid};
use fusefs_types::{
    FsError, Ino, KeyRange, NodeId, PartitionId, ReplicaId, StoreId, VolumeId,
    cluster::eviction::{EVICT_LABEL, EVICT_SET_LABEL},
    cluster::{IMPORTED_LABEL, VolumeSpec, VolumeState, point_call::UNDELETED_LABEL},
    limits,
    trash::{TRASH_LABEL, TRASH_SET_LABEL},
    units,
};
use std::collections::BTreeSet;

/// The `n`th range of inode numbers of a volume; the first starts at the root.
pub fn ino_range(n: u64) -> KeyRange {
    let start = n.saturating_mul(limits::RANGE_INOS).max(Ino::ROOT.0);
    KeyRange::inos(start, n.saturating_add(1).saturating_mul(limits::RANGE_INOS))
}

/// Most ranges of one volume: inode numbers stay below 2^63.
pub(super) const RANGES_MAX: u64 = (1 << 63) / limits::RANGE_INOS;

impl ClusterState {
    /// The volume of that name if it was asked for with the same parameters; a rejection if with others; None if the
    /// name is free.
    pub fn existing_volume(&self, spec: &VolumeSpec) -> Result<Option<VolumeId>, Reject> {
        let Some(v) = self.live_volume(&spec.name) else { return Ok(None) };
        let sorted = |s: &VolumeSpec| {
            let mut s = s.clone();
            s.labels.retain(|(key, _)| {
                ![TRASH_SET_LABEL, EVICT_SET_LABEL, UNDELETED_LABEL, IMPORTED_LABEL].contains(&key.as_str())
            });
            s.labels.sort();
            s
        };
        if sorted(&v.spec) == sorted(spec) {
            return Ok(Some(v.id));
        }
        reject(
            FsError::Exists,
            format!("volume {} exists with other parameters ({})", spec.name, differences(&v.spec, spec)),
        )
    }

    pub(super) fn create_volume(&mut self, c: &CreateVolume) -> Applied {
        valid::spec(&c.spec)?;
        let Some(store) = self.store_by_name(&c.spec.store).map(|s| s.id) else {
            return reject(FsError::NotFound, format!("no store named {}", valid::clip(&c.spec.store)));
        };
        if let Some(id) = self.existing_volume(&c.spec)? {
            return Ok(ClusterOutcome::Volume(id));
        }
        self.check_placement(&c.placement)?;
        Ok(ClusterOutcome::Volume(self.add_volume(c, store)))
    }

    /// Adds a volume whose parameters have been checked.
    pub(super) fn add_volume(&mut self, c: &CreateVolume, store: StoreId) -> VolumeId {
        let id = VolumeId(self.next_volume);
        self.next_volume += 1;
        let mut volume = Volume {
            id,
            spec: c.spec.clone(),
            store,
            state: VolumeState::Creating,
            capacity: c.spec.capacity,
            inodes: c.spec.inodes,
            replicas: 0,
            hash_key: c.hash_key,
            redundancy: String::new(),
            partitions: Vec::new(),
            next_range: 0,
            generation: 0,
            created_ns: c.at_ns,
            served: false,
        };
        self.place(&mut volume, &c.placement, &c.redundancy);
        self.volumes.insert(id, volume);
        id
    }

    /// Gives a volume new partitions, in place of those that it had. The numbers of ranges start again at 0: no file
    /// exists yet.
    fn place(&mut self, volume: &mut Volume, placement: &[Vec<NodeId>], redundancy: &str) {
        volume.partitions.clear();
        volume.redundancy = redundancy.to_owned();
        volume.replicas = placement.first().map_or(0, |p| p.len() as u32);
        volume.generation += 1;
        volume.next_range = placement.len() as u64;
        for (n, nodes) in (0u64..).zip(placement) {
            let id = PartitionId(self.next_partition);
            self.next_partition += 1;
            let mut members = Vec::with_capacity(nodes.len());
            for node in nodes {
                members.push((ReplicaId(self.next_replica), *node));
                self.next_replica += 1;
            }
            let ranges = vec![ino_range(n)];
            self.partitions.insert(id, Partition { id, volume: volume.id, members, ranges, undelivered: Vec::new() });
            volume.partitions.push(id);
        }
    }

    pub(super) fn check_placement(&self, placement: &[Vec<NodeId>]) -> Result<(), Reject> {
        let replicas = placement.first().map_or(0, Vec::len);
        let whole = |nodes: &Vec<NodeId>| {
            nodes.len() == replicas
                && nodes.iter().collect::<BTreeSet<_>>().len() == replicas
                && nodes.iter().all(|n| self.nodes.contains_key(n))
        };
        let count = 1..=limits::PARTITIONS_MAX as usize;
        if replicas == 0 || !count.contains(&placement.len()) || !placement.iter().all(whole) {
            return reject(FsError::Invalid, "the placement names unknown or repeated metanodes");
        }
        Ok(())
    }

    pub(super) fn replace_volume(&mut self, c: &ReplaceVolume) -> Applied {
        self.check_placement(&c.placement)?;
        let found = self.volumes.get(&c.volume);
        if !found.is_some_and(|v| v.state == VolumeState::Creating && v.generation == c.generation) {
            return reject(FsError::Conflict, "the volume is not being created any more");
        }
        self.place_again(c.volume, &c.placement, &c.redundancy);
        Ok(ClusterOutcome::Ok)
    }

    /// Replaces the partitions of a volume that is being created.
    pub(super) fn place_again(&mut self, id: VolumeId, placement: &[Vec<NodeId>], redundancy: &str) {
        let Some(mut volume) = self.volumes.get(&id).cloned() else { return };
        self.doom_partitions(&volume.partitions);
        self.place(&mut volume, placement, redundancy);
        self.volumes.insert(id, volume);
        self.shape_like_seed(id);
    }

    pub(super) fn doom_partitions(&mut self, partitions: &[PartitionId]) {
        for id in partitions {
            let Some(p) = self.partitions.remove(id) else { continue };
            for (replica, node) in p.members {
                self.doomed.insert(replica, Doomed { partition: *id, node });
            }
            if let Some(m) = self.moves.remove(id) {
                self.doom_new(&m);
            }
        }
    }

    pub(super) fn volume_ready(&mut self, volume: VolumeId) -> Applied {
        match self.volumes.get_mut(&volume) {
            Some(v) if v.state != VolumeState::Deleting => {
                v.state = VolumeState::Ready;
                v.served = true;
                self.note_ready(volume);
                Ok(ClusterOutcome::Ok)
            }
            _ => reject(FsError::NotFound, "the volume was deleted"),
        }
    }

    pub(super) fn expand_volume(&mut self, c: &ExpandVolume) -> Applied {
        let Some(id) = self.live_volume(&c.name).filter(|v| v.state == VolumeState::Ready).map(|v| v.id) else {
            return reject(FsError::NotFound, no_volume(&c.name));
        };
        let Some(v) = self.volumes.get_mut(&id) else { return reject(FsError::NotFound, no_volume(&c.name)) };
        // 0 is "unlimited", the largest of all.
        let smaller = |new: u64, old: u64| new.wrapping_sub(1) < old.wrapping_sub(1);
        if smaller(c.capacity, v.capacity) || smaller(c.inodes, v.inodes) {
            return reject(
                FsError::Invalid,
                format!(
                    "volume {} can only grow: it has {} and {}",
                    c.name,
                    bytes_text(v.capacity),
                    inodes_text(v.inodes)
                ),
            );
        }
        v.capacity = c.capacity;
        v.inodes = c.inodes;
        self.note_settings(id);
        Ok(ClusterOutcome::Volume(id))
    }

    pub(super) fn set_trash(&mut self, volume: VolumeId, seconds: u64) -> Applied {
        let Some(v) = self.volumes.get_mut(&volume).filter(|v| v.state != VolumeState::Deleting) else {
            return reject(FsError::NotFound, format!("no volume number {volume}"));
        };
        v.spec.labels.retain(|(key, _)| key != TRASH_SET_LABEL);
        v.spec.labels.push((TRASH_SET_LABEL.to_owned(), seconds.to_string()));
        v.generation += 1; // partitions refuse an older order that comes late
        self.note_settings(volume);
        Ok(ClusterOutcome::Ok)
    }

    pub(super) fn delete_volume(&mut self, c: &DeleteVolume) -> Applied {
        self.begin_deletion(c, ClusterState::note_deletion)
    }

    /// `note` decides what becomes of the volume's restore points.
    pub(super) fn begin_deletion(&mut self, c: &DeleteVolume, note: fn(&mut ClusterState, VolumeId)) -> Applied {
        let Some(id) = self.live_volume(&c.name).map(|v| v.id) else {
            return reject(FsError::NotFound, no_volume(&c.name));
        };
        let open: Vec<_> =
            self.sessions.values().filter(|s| s.volume == id && s.ending.is_none()).map(|s| s.id).collect();
        if let (Some(first), false) = (open.first().and_then(|s| self.sessions.get(s)), c.force) {
            return reject(
                FsError::InUse,
                format!(
                    "volume {} is mounted by {} client(s), for example {}; unmount, or force the deletion",
                    c.name,
                    open.len(),
                    if first.client.is_empty() { "an unnamed one" } else { &first.client }
                ),
            );
        }
        if let (Some(p), false) = (self.publications_of(id).next(), c.force) {
            return reject(FsError::InUse, format!("volume {} is attached to node {}", c.name, p.node));
        }
        if !c.force && self.branch_of(id).is_some_and(|(_, branch)| branch.is_being_restored()) {
            let text = format!("volume {} is being restored; a forced deletion also drops its backups", c.name);
            return reject(FsError::InUse, text);
        }
        if self.is_being_cloned(id) {
            return reject(FsError::InUse, format!("volume {} is being cloned; wait, or delete the clone", c.name));
        }
        if let Some(v) = self.volumes.get_mut(&id) {
            v.state = VolumeState::Deleting;
        }
        note(self, id);
        self.stop_growth(id);
        for session in open {
            self.end_session(&EndSession { session, token: None, leftovers: 0, at_ns: c.at_ns })?;
        }
        Ok(ClusterOutcome::Volume(id))
    }

    /// Rights that are being withdrawn do not hold this deletion back. That of [`Self::delete_volume`] they do: earlier
    /// masters must decide the same.
    pub(super) fn delete_detached(&mut self, c: &DeleteVolume) -> Applied {
        self.delete_volume(&DeleteVolume { force: self.is_detached(&c.name), ..c.clone() })
    }

    pub(super) fn is_detached(&self, name: &str) -> bool {
        self.live_volume(name).map(|v| v.id).is_some_and(|id| {
            let mounted = self.sessions.values().any(|s| s.volume == id && s.ending.is_none());
            !mounted && self.publications_of(id).all(|p| p.ending)
        })
    }

    pub(super) fn volume_gone(&mut self, volume: VolumeId) -> Applied {
        if self.branch_of(volume).is_some_and(|(_, branch)| !branch.points.is_empty()) {
            return reject(FsError::InUse, "the volume has restore points");
        }
        self.remove_volume(volume)?;
        self.note_gone(volume);
        Ok(ClusterOutcome::Ok)
    }

    /// Forgets a deleted volume whose sessions have ended. Its replicas are doomed.
    pub(super) fn remove_volume(&mut self, volume: VolumeId) -> Result<(), Reject> {
        let Some(v) = self.volumes.get(&volume) else { return Ok(()) };
        if v.state != VolumeState::Deleting || self.sessions.values().any(|s| s.volume == volume) {
            return reject(FsError::InUse, "the volume is not being deleted or its sessions have not ended");
        }
        let partitions = v.partitions.clone();
        self.doom_partitions(&partitions);
        self.volumes.remove(&volume);
        self.wishes.remove(&volume);
        self.attachments.retain(|(v, _), _| *v != volume);
        self.publications.retain(|(v, _), _| *v != volume);
        Ok(())
    }

    pub(super) fn grant_range(&mut self, partition: PartitionId) -> Applied {
        let gone = || reject(FsError::NotFound, format!("no partition {partition}"));
        let Some(p) = self.partitions.get_mut(&partition) else { return gone() };
        let Some(v) = self.volumes.get_mut(&p.volume) else { return gone() };
        if let Some(g) = p.undelivered.last() {
            // The partition has not taken the last grant yet; a repeated request must not use up another range.
            return Ok(ClusterOutcome::Range(g.range, g.generation));
        }
        if v.next_range >= RANGES_MAX {
            return reject(FsError::NoSpace, "the volume has used up its inode numbers");
        }
        let range = ino_range(v.next_range);
        v.next_range += 1;
        v.generation += 1;
        p.ranges.push(range);
        p.undelivered.push(Grant { range, generation: v.generation });
        Ok(ClusterOutcome::Range(range, v.generation))
    }

    pub(super) fn bump_attach(&mut self, volume: VolumeId, node: &str) -> Applied {
        if node.len() > valid::TEXT_BYTES_MAX {
            return reject(FsError::Invalid, format!("a node name has at most {} bytes", valid::TEXT_BYTES_MAX));
        }
        if !self.volumes.contains_key(&volume) {
            return reject(FsError::NotFound, format!("no volume number {volume}"));
        }
        Ok(ClusterOutcome::Generation(self.next_generation(volume, node)))
    }
}

pub(crate) fn no_volume(name: &str) -> String {
    format!("no volume named {}; `fusefs volume list` shows them all", valid::clip(name))
}

pub(super) fn no_number(volume: VolumeId) -> Reject {
    Reject { error: FsError::NotFound, message: format!("no volume number {volume}") }
}

fn bytes_text(n: u64) -> String {
    if n == 0 { "unlimited bytes".into() } else { units::exact(n) }
}

fn inodes_text(n: u64) -> String {
    if n == 0 { "unlimited inodes".into() } else { format!("{n} inodes") }
}

fn differences(old: &VolumeSpec, new: &VolumeSpec) -> String {
    let mut words = Vec::new();
    let mut differ = |what: &str, old: String, new: String| {
        if old != new {
            words.push(format!("{what} {old}, not {new}"));
        }
    };
    differ("store", old.store.clone(), new.store.clone());
    differ("capacity", bytes_text(old.capacity), bytes_text(new.capacity));
    differ("limit", inodes_text(old.inodes), inodes_text(new.inodes));
    differ("partitions", old.partitions.to_string(), new.partitions.to_string());
    differ("replicas", old.replicas.to_string(), new.replicas.to_string());
    let root = |s: &VolumeSpec| s.root().map_or_else(|_| "unknown".to_owned(), |r| r.to_string());
    differ("owner and mode", root(old), root(new));
    let time = |s: &VolumeSpec, wanted: &str| {
        let label = s.labels.iter().find(|(key, _)| key == wanted);
        label.map_or_else(|| "off".to_owned(), |(_, seconds)| format!("{seconds} s"))
    };
    differ("trash", time(old, TRASH_LABEL), time(new, TRASH_LABEL));
    let eviction = |s: &VolumeSpec| match s.labels.iter().any(|(key, _)| key == EVICT_LABEL) {
        true => time(s, EVICT_LABEL),
        false => "the default or off".to_owned(),
    };
    differ("evict-after", eviction(old), eviction(new));
    if words.is_empty() {
        words.push("other labels".into());
    }
    words.join("; ")
}
