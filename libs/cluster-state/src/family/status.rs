//! A family as lists show it.

use super::{Branch, Family, RestorePoint};
use fusefs_types::backup::{BackedVolume, PointStatus, VolumeBackups};

fn point_status(number: u64, point: &RestorePoint) -> PointStatus {
    PointStatus {
        number,
        at_ns: point.at_ns,
        volume: point.volume.clone(),
        snapshots: point.names.iter().cloned().collect(),
        is_backup: point.is_backup,
        capacity: point.capacity,
        bytes: point.bytes,
    }
}

impl Family {
    /// The points of a branch that are in the store, oldest first.
    pub fn stored<'a>(&self, branch: &'a Branch) -> impl DoubleEndedIterator<Item = (u64, &'a RestorePoint)> + use<'a> {
        let published = self.published;
        branch.kept().filter(move |(_, point)| point.made_in <= published)
    }

    /// The point from which a restore would start a branch now.
    pub fn newest_stored(&self, branch: &Branch) -> Option<u64> {
        self.stored(branch).next_back().map(|(number, _)| number).or(branch.base)
    }

    /// One branch, as far as the replicated state knows it.
    pub fn status(&self, branch: &Branch) -> VolumeBackups {
        let mut points: Vec<PointStatus> = self.stored(branch).map(|(n, point)| point_status(n, point)).collect();
        if let Some((number, base)) = branch.base.and_then(|number| Some((number, self.point(number)?)))
            && points.is_empty()
            && !branch.deleted
        {
            points.push(PointStatus { snapshots: Vec::new(), is_backup: false, ..point_status(number, base) });
        }
        let unpublished = branch.kept().filter(|(_, point)| point.made_in > self.published);
        let pending = unpublished.flat_map(|(_, point)| &point.names).chain(branch.wanted.keys());
        let pending = pending.filter(|name| *name != super::LAST_POINT);
        let state = match branch {
            _ if branch.deleted => BackedVolume::Deleted,
            _ if branch.is_ready() => BackedVolume::Live,
            _ => BackedVolume::Loading,
        };
        VolumeBackups {
            name: branch.spec.name.clone(),
            family: self.id,
            store: self.store,
            state,
            trouble: String::new(),
            held_bytes: branch.ledger.as_ref().map_or(0, |ledger| ledger.held_bytes),
            points,
            pending: pending.cloned().collect(),
        }
    }
}
