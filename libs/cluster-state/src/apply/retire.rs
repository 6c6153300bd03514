//! Deleted volumes that have restore points.

use super::volume::no_number;
use crate::{
    ClusterState,
    command::backup::{Reaped, RetireVolume, needs_digest},
    command::{Reject, RemoveStore, reject},
    family::{Branch, Family, Ledger},
};
use fusefs_types::{FsError, VolumeId};

impl ClusterState {
    /// Backups go with their volume; snapshots and the bases of clones stay.
    pub(super) fn note_deletion(&mut self, volume: VolumeId) {
        let Some(id) = self.backups.branches.get(&volume).copied() else { return };
        if let Some(former) = self.former_self(volume) {
            self.purge(former);
        }
        self.change_branch(id, |branch| {
            branch.deleted = true;
            (branch.open, branch.seed, branch.awaits) = (None, None, None);
            branch.wanted.clear();
            branch.points.values_mut().for_each(|point| point.is_backup = false);
        });
    }

    /// The objects of a volume without points are deleted.
    pub(super) fn note_gone(&mut self, volume: VolumeId) {
        if let Some(id) = self.backups.branches.remove(&volume) {
            self.change_branch(id, |branch| branch.volume = VolumeId(0));
        }
        self.prune_backups();
    }

    pub(super) fn retire_volume(&mut self, c: &RetireVolume) -> Result<(), Reject> {
        let Some((family, branch)) = self.branch_of(c.volume) else { return Err(no_number(c.volume)) };
        let open = branch.open.map(|point| (family.generation, point));
        if c.ledger.as_ref().is_some_and(|(chain, _)| open != Some((chain.generation, chain.point))) {
            return reject(FsError::Conflict, "another master has begun the ledger again");
        }
        let clock_ms = family.clock_ms;
        self.remove_volume(c.volume)?;
        // Without partitions, a sweep would take all objects of its session for unreferenced (PROTOCOL 92).
        self.sweeps.retain(|_, sweep| sweep.volume != c.volume);
        let ledger = c.ledger.clone().map(|(chain, pages)| Ledger { chain, pages, reaped: Vec::new(), held_bytes: 0 });
        if let Some(branch) = self.backups.branches.get(&c.volume).copied().and_then(|id| self.branch_mut(id)) {
            (branch.ledger, branch.open) = (ledger, None);
            // A volume that has lost its replicas gets no last backup. Its retention begins now all the same.
            if !std::mem::take(&mut branch.wanted).is_empty()
                && let Some(newest) = branch.points.values_mut().rfind(|point| point.is_backup)
            {
                newest.made_ms = clock_ms;
            }
        }
        self.note_gone(c.volume);
        Ok(())
    }

    pub(super) fn reaped(&mut self, c: &Reaped) -> Result<(), Reject> {
        let needs = self.family(c.branch.0).and_then(|family| family.to_reap(family.branches.get(&c.branch.1)?));
        let Some(needs) = needs.filter(|needs| needs_digest(needs) == c.needs) else {
            return reject(FsError::Conflict, "the restore points changed meanwhile");
        };
        if let Some(ledger) = self.branch_mut(c.branch).and_then(|branch| branch.ledger.as_mut()) {
            (ledger.reaped, ledger.held_bytes) = (needs, c.held_bytes);
        }
        self.backups.families.entry(c.branch.0).and_modify(|family| family.fold(self.level));
        Ok(())
    }

    /// Refuses to remove a store that has restore points, or objects that wait for their deletion.
    pub(super) fn check_no_families(&self, c: &RemoveStore, name: &str) -> Result<(), Reject> {
        let branches = || self.families().filter(|f| f.store == c.store).flat_map(|f| f.branches.values());
        if let Some(snapshot) = branches().flat_map(|branch| branch.kept()).find_map(|(_, point)| point.names.first()) {
            return reject(FsError::InUse, format!("snapshot {snapshot} is in the store {name}"));
        }
        // The backups of deleted volumes stay in the bucket.
        let stays = |f: &Family| f.is_published() && f.branches.values().any(Branch::is_retained);
        match self.families().filter(|f| f.store == c.store && !stays(f)).flat_map(|f| f.branches.values()).next() {
            Some(branch) if !c.force => reject(
                FsError::InUse,
                format!(
                    "the store {name} still has objects of volume {}; try again later, or --force leaves them in the \
                     bucket",
                    branch.spec.name
                ),
            ),
            _ => Ok(()),
        }
    }
}
