//! Restore points of living volumes: made, named, published, expired.

use super::volume::no_number;
use crate::{
    ClusterState,
    command::backup::{BackupCommand, FamilyTime, FinishPoint},
    command::{Applied, ClusterOutcome, Reject, reject},
    family::{LAST_POINT, RestorePoint},
    record::{MoveReason, Volume},
    valid,
};
use fusefs_types::{FamilyId, FsError, VolumeId, backup::PartitionImage, cluster::VolumeState};

/// The refusal of a snapshot or clone for which a catalog has no room.
pub(super) const FULL: &str = "this volume and its clones have too many snapshots and clones; delete some";

impl ClusterState {
    pub(super) fn backup(&mut self, command: &BackupCommand) -> Applied {
        match command {
            BackupCommand::Begin(volume) => return self.begin_point(*volume),
            BackupCommand::Clone(c) => return self.clone_volume(c),
            BackupCommand::Revive(c) => return self.revive_volume(c),
            BackupCommand::Abort((volume, point)) => self.abort_point(*volume, *point),
            BackupCommand::Finish(c) => self.finish_point(c)?,
            BackupCommand::Published((family, sequence)) => self.published(*family, *sequence),
            BackupCommand::Age((family, time)) => self.age(*family, *time),
            BackupCommand::SetSchedule((volume, times)) => self.set_schedule(*volume, *times)?,
            BackupCommand::WantSnapshot((volume, name)) => self.want_snapshot(*volume, name)?,
            BackupCommand::DeleteSnapshot(name) => self.delete_snapshot(name)?,
            BackupCommand::Retire(c) => self.retire_volume(c)?,
            BackupCommand::Reaped(c) => self.reaped(c)?,
            BackupCommand::Stage((offset, bytes)) => self.stage_catalog(*offset, bytes)?,
            BackupCommand::Adopt((store, generation)) => self.adopt_family(*store, *generation)?,
            BackupCommand::DeleteRetaining(c) => return self.delete_retaining(c),
            BackupCommand::Undelete((c, name)) => return self.undelete_volume(c, name),
            BackupCommand::Purge(branch) => self.purge(*branch),
            BackupCommand::WantReplacement((volume, (name, old))) => self.want_replacement(*volume, name, *old)?,
            BackupCommand::Pin((id, pin)) => self.set_pin(*id, *pin)?,
            BackupCommand::FinishSized((c, memory)) => {
                self.finish_point(c)?;
                if let Some((family, _)) = self.backups.branches.get(&c.volume) {
                    self.point_notes.memory.entry(*family).or_default().insert(c.point, memory.clone());
                }
            }
        }
        Ok(ClusterOutcome::Ok)
    }

    fn ready(&self, volume: VolumeId) -> Result<Volume, Reject> {
        self.volume(volume).filter(|v| v.state == VolumeState::Ready).cloned().ok_or_else(|| no_number(volume))
    }

    fn begin_point(&mut self, volume: VolumeId) -> Applied {
        let v = self.volume(volume).filter(|v| v.served).cloned().ok_or_else(|| no_number(volume))?;
        let recovers = |p| self.move_of(p).is_some_and(|m| m.why == MoveReason::Recovery);
        if v.state == VolumeState::Ready && v.partitions.iter().copied().any(recovers) {
            return reject(FsError::Conflict, "a partition is being recovered");
        }
        if v.state == VolumeState::Deleting && self.branch_of(volume).is_none() {
            return Err(no_number(volume));
        }
        let id = self.enrol(&v);
        let family = self.backups.families.get_mut(&id.0).ok_or_else(|| no_number(volume))?;
        let point = family.next_point;
        family.next_point += 1;
        family.branches.entry(id.1).and_modify(|branch| branch.open = Some(point));
        Ok(ClusterOutcome::Generation(point))
    }

    fn abort_point(&mut self, volume: VolumeId, point: u64) {
        let id = self.backups.branches.get(&volume).copied();
        if let Some(branch) = id.and_then(|id| self.branch_mut(id)) {
            branch.open.take_if(|open| *open == point);
        }
    }

    fn finish_point(&mut self, c: &FinishPoint) -> Result<(), Reject> {
        let is_last = self.branch_of(c.volume).is_some_and(|(_, branch)| branch.is_saving());
        let v = self.volume(c.volume).filter(|_| is_last).cloned().map_or_else(|| self.ready(c.volume), Ok)?;
        let Some((family, _)) = self.branch_of(v.id).filter(|(_, branch)| branch.open == Some(c.point)) else {
            return reject(FsError::Conflict, "the restore point was aborted");
        };
        // An image may extend a chain whose points were dropped meanwhile, and that is being deleted.
        let chains = family.chains();
        let is_new = |i: &PartitionImage| (i.chain.generation, i.chain.point) == (family.generation, c.point);
        let are_stored = c.images.iter().all(|image| is_new(image) || chains.contains(&image.chain));
        if !are_stored || !c.images.iter().map(|image| &image.partition).eq(&v.partitions) {
            return reject(FsError::Conflict, "the volume's partitions or restore points changed meanwhile");
        }
        let ranges = v.partitions.iter().map(|p| self.partition(*p).map(|p| p.ranges.clone()).unwrap_or_default());
        let mut point = RestorePoint {
            at_ns: c.at_ns,
            made_ms: family.clock_ms.max(c.time.clock_ms),
            volume: v.spec.name.clone(),
            capacity: v.capacity,
            inodes: v.inodes,
            bytes: c.bytes,
            images: c.images.clone(),
            ranges: ranges.collect(),
            next_range: v.next_range,
            generation: v.generation,
            names: Default::default(),
            is_backup: true, // until `age` sees that backup is off
            diverged: false,
            made_in: family.sequence + 1,
            dropped_in: None,
        };
        let id = self.enrol(&v);
        let Some(family) = self.backups.families.get_mut(&id.0) else { return Ok(()) };
        let (mut clones, pins) = (Vec::new(), self.point_notes.pins_of(id.0));
        for branch in family.branches.values_mut() {
            if branch.awaits.take_if(|(source, lowest)| *source == id.1 && *lowest <= c.point).is_some() {
                (branch.base, branch.seed) = (Some(c.point), Some(c.point));
                clones.push(branch.volume);
            }
        }
        if let Some(branch) = family.branches.get_mut(&id.1) {
            point.names = branch.wanted.extract_if(.., |_, lowest| *lowest <= c.point).map(|(name, _)| name).collect();
            point.names.remove(LAST_POINT);
            for (number, older) in branch.points.iter_mut().filter(|(_, p)| !p.names.is_disjoint(&point.names)) {
                older.names.retain(|name| !point.names.contains(name));
                // As a backup it stays while it is read.
                older.is_backup |= pins.iter().any(|pin| (pin.first..=pin.last).contains(number));
            }
            branch.points.insert(c.point, point);
            branch.open = None;
        }
        family.age(self.level, c.time.default, c.time.clock_ms, &pins);
        family.changed();
        clones.into_iter().for_each(|clone| self.shape_like_seed(clone));
        Ok(())
    }

    fn published(&mut self, id: FamilyId, sequence: u64) {
        let Some(family) = self.backups.families.get_mut(&id) else { return };
        family.publish(self.level, sequence);
        if family.branches.is_empty() && family.published == family.sequence {
            self.backups.families.remove(&id);
        }
        self.prune_point_notes(id);
    }

    fn age(&mut self, id: FamilyId, time: FamilyTime) {
        if let Some(family) = self.backups.families.get_mut(&id)
            && family.age(self.level, time.default, time.clock_ms, &self.point_notes.pins_of(id))
        {
            family.changed();
        }
    }

    fn set_schedule(&mut self, volume: VolumeId, (every, keep): (Option<u64>, Option<u64>)) -> Result<(), Reject> {
        let id = self.enrol(&self.ready(volume)?);
        self.change_branch(id, |b| (b.every_ms, b.keep_ms) = (every.or(b.every_ms), keep.or(b.keep_ms)));
        Ok(())
    }

    fn want_snapshot(&mut self, volume: VolumeId, name: &str) -> Result<(), Reject> {
        valid::name("snapshot", name)?;
        let v = self.ready(volume)?;
        if let Some((id, point)) = self.snapshot(name) {
            let of = point.and_then(|point| self.family(id.0)?.point(point)).map(|point| &point.volume);
            // A clone may have inherited the snapshot from its source.
            if self.backups.branches.get(&volume) == Some(&id) && of.is_none_or(|of| *of == v.spec.name) {
                return Ok(());
            }
            return reject(FsError::Exists, format!("another volume has a snapshot named {name}"));
        }
        if self.branch_of(volume).is_some_and(|(family, _)| !family.has_room(v.partitions.len())) {
            return reject(FsError::NoSpace, FULL);
        }
        let id = self.enrol(&v);
        let lowest = self.family(id.0).map_or(0, |family| family.next_point);
        self.branch_mut(id).map(|branch| branch.wanted.insert(name.to_owned(), lowest));
        Ok(())
    }

    /// The old point is dropped with the catalog that has the new one.
    fn want_replacement(&mut self, volume: VolumeId, name: &str, old: u64) -> Result<(), Reject> {
        self.want_snapshot(volume, name)?;
        if let Some((id, _)) = self.snapshot(name).filter(|(_, point)| *point == Some(old)) {
            let lowest = self.family(id.0).map_or(0, |family| family.next_point);
            self.branch_mut(id).map(|branch| branch.wanted.entry(name.to_owned()).or_insert(lowest));
        }
        Ok(())
    }

    fn delete_snapshot(&mut self, name: &str) -> Result<(), Reject> {
        let Some((id, _)) = self.snapshot(name) else {
            let text = format!("no snapshot named {}; `fusefs snapshot list` shows them all", valid::clip(name));
            return reject(FsError::NotFound, text);
        };
        self.change_branch(id, |branch| {
            branch.wanted.remove(name);
            for point in branch.points.values_mut() {
                point.names.remove(name);
            }
        });
        Ok(())
    }

    /// A partition of the volume continues from a replica that may lack commands of the volume's points (PROTOCOL 93).
    pub(super) fn note_recovery(&mut self, volume: VolumeId) {
        let Some(id) = self.backups.branches.get(&volume).copied() else { return };
        if self.branch_of(volume).is_some_and(|(_, branch)| !branch.points.is_empty()) {
            let open = self.sessions.values().filter(|s| s.volume == volume).map(|s| s.id);
            let ended = self.sweeps.values().filter(|s| s.volume == volume).map(|s| s.session);
            self.backups.spared.extend(open.chain(ended));
        }
        self.change_branch(id, |branch| {
            branch.open = None;
            branch.points.values_mut().for_each(|point| point.diverged = true);
        });
    }
}
