//! Deleted volumes that can come back.

use super::{clones::with_own_trash, volume::no_number};
use crate::{
    ClusterState,
    command::{Applied, ClusterOutcome, CreateVolume, DeleteVolume, backup::ReviveVolume, reject},
    family::{Branch, BranchId, LAST_POINT},
    valid,
};
use fusefs_types::{
    FsError, VolumeId,
    cluster::{VolumeSpec, point_call::UNDELETED_LABEL},
};

impl ClusterState {
    /// The deleted volumes of this name that can come back.
    pub fn retained(&self, name: &str) -> Vec<(BranchId, &Branch)> {
        let all = self.families().flat_map(|f| f.branches.iter().map(move |(number, b)| ((f.id, *number), b)));
        all.filter(|(_, branch)| branch.spec.name == name && branch.is_retained()).collect()
    }

    pub(super) fn delete_retaining(&mut self, c: &DeleteVolume) -> Applied {
        if self.ready_volume(&c.name).is_none() {
            return self.delete_volume(c);
        }
        let force = c.force || self.is_detached(&c.name);
        self.begin_deletion(&DeleteVolume { force, ..c.clone() }, ClusterState::want_last_point)
    }

    fn want_last_point(&mut self, volume: VolumeId) {
        let Some(v) = self.volume(volume).cloned() else { return };
        let id = self.enrol(&v);
        self.retain_tokens(volume, &v.spec.name, id);
        self.change_branch(id, |branch| {
            (branch.deleted, branch.open) = (true, None);
            branch.wanted = [(LAST_POINT.to_owned(), 0)].into();
        });
    }

    /// The deleted volume whose backups this undeleted one is about to inherit.
    pub(super) fn former_self(&self, volume: VolumeId) -> Option<BranchId> {
        let (family, branch) = self.branch_of(volume).filter(|(_, branch)| branch.is_ready())?;
        let name = branch.undeleted_from().filter(|name| *name == branch.spec.name)?;
        let mut all = self.retained(name).into_iter();
        all.find(|(id, old)| id.0 == family.id && family.newest(old) == branch.base).map(|(id, _)| id)
    }

    pub(super) fn purge(&mut self, id: BranchId) {
        if self.branch_mut(id).is_some_and(|branch| branch.is_retained()) {
            self.change_branch(id, |branch| {
                if branch.wanted.remove(LAST_POINT).is_some() {
                    branch.open = None;
                }
                branch.points.values_mut().for_each(|point| point.is_backup = false);
            });
        }
    }

    pub(super) fn undelete_volume(&mut self, c: &ReviveVolume, name: &str) -> Applied {
        valid::name("volume", name)?;
        self.check_placement(&c.placement)?;
        if self.live_volume(name).is_some() {
            return reject(FsError::Exists, format!("a volume named {name} exists; choose another name with --as"));
        }
        let family = self.backups.families.get_mut(&c.branch.0).ok_or_else(|| no_number(VolumeId(0)))?;
        let has_point =
            |b: &&Branch| b.kept().any(|(n, point)| n == c.point && point.images.len() == c.placement.len());
        let Some(old) = family.branches.get(&c.branch.1).filter(|b| b.deleted).filter(has_point) else {
            return reject(FsError::NotFound, format!("restore point {} has expired", c.point));
        };
        let mut spec = VolumeSpec { name: name.to_owned(), ..with_own_trash(&old.spec) };
        spec.labels.retain(|(key, _)| key != UNDELETED_LABEL);
        spec.labels.push((UNDELETED_LABEL.to_owned(), old.spec.name.clone()));
        let Branch { capacity, inodes, replicas, every_ms, keep_ms, .. } = *old;
        let (base, seed, new) = (Some(c.point), Some(c.point), Branch::new(VolumeId(0), spec.clone()));
        let id = (family.id, family.next_branch);
        family.next_branch += 1;
        family.branches.insert(id.1, Branch { capacity, inodes, replicas, every_ms, keep_ms, base, seed, ..new });
        let (placement, redundancy) = (c.placement.clone(), c.redundancy.clone());
        let create = CreateVolume { spec, placement, redundancy, hash_key: [0; 16], at_ns: c.at_ns };
        let outcome = self.place_branch(id, &create)?;
        if let ClusterOutcome::Volume(volume) = outcome {
            self.pass_tokens_on(c.branch, volume, name);
        }
        Ok(outcome)
    }
}
