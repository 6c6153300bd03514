//! A family: a volume and its clones, with their restore points (`docs/design/backup.md`). This module decides which
//! points stay and which objects they need; `catalog` is the form in which the object store has a family.

pub mod catalog;
mod record;
mod retention;
mod status;

pub(crate) use record::LAST_POINT;
pub use record::{Branch, BranchId, Family, Ledger, ObjectPlace, RestorePoint};

use fusefs_types::{
    Hlc,
    backup::{ChainId, DeletePermit, PointNeeds},
};
use std::collections::BTreeSet;

/// Most images that the points of a family may have together. It bounds a catalog to about 40 MB.
pub const IMAGES_MAX: usize = 1 << 18;
/// Most backups that retention keeps of one volume in a crowded family, with those that are being dropped.
const BACKUPS_MAX: usize = 10;

impl Family {
    /// A point of any branch.
    pub fn point(&self, number: u64) -> Option<&RestorePoint> {
        self.branches.values().find_map(|branch| branch.points.get(&number))
    }

    /// The point from which a restore starts a branch: its newest, or else its base.
    pub fn newest(&self, branch: &Branch) -> Option<u64> {
        branch.kept().next_back().map(|(number, _)| number).or(branch.base)
    }

    /// What must stay of the objects of a branch's partition at this position of its map.
    pub fn needs(&self, branch: &Branch, position: usize) -> PointNeeds {
        let stamp = |point: &RestorePoint| point.images.get(position).map(|image| image.stamp);
        let mut stamps: Vec<Hlc> = branch.points.values().filter_map(stamp).collect();
        stamps.sort_unstable();
        stamps.dedup();
        // After a recovery the stamps of deaths say nothing about a point with commands that were lost.
        let diverged = branch.points.values().filter(|point| point.diverged);
        let floor = branch.base.and_then(|base| self.point(base)).into_iter().chain(diverged).filter_map(stamp).max();
        PointNeeds { floor: floor.unwrap_or_default(), stamps }
    }

    /// What that partition may delete (PROTOCOL 88).
    pub fn permit(&self, branch: &Branch, position: usize) -> DeletePermit {
        let sound = branch.points.values().filter(|point| !point.diverged);
        let newest = sound.filter_map(|point| point.images.get(position)).map(|image| image.stamp).next_back();
        let until = branch.open.map(|_| newest.unwrap_or_default());
        DeletePermit { needs: self.needs(branch, position), until }
    }

    /// What a pass over the ledger of a retired branch must keep now; None = the last pass kept just that.
    pub fn to_reap(&self, branch: &Branch) -> Option<Vec<PointNeeds>> {
        let ledger = branch.ledger.as_ref()?;
        let needs: Vec<PointNeeds> = (0..ledger.pages.len()).map(|position| self.needs(branch, position)).collect();
        (needs != ledger.reaped).then_some(needs)
    }

    /// Chains that a point or a ledger uses.
    pub fn chains(&self) -> BTreeSet<ChainId> {
        let points = self.branches.values().flat_map(|branch| branch.points.values());
        points.flat_map(|point| &point.images).map(|image| image.chain).chain(self.ledger_chains()).collect()
    }

    /// Chains that a ledger uses.
    pub fn ledger_chains(&self) -> impl Iterator<Item = ChainId> {
        self.branches.values().filter_map(|branch| branch.ledger.as_ref().map(|ledger| ledger.chain))
    }

    /// Whether the store has the catalog of this state.
    pub fn is_published(&self) -> bool {
        self.published >= self.sequence
    }

    /// Whether a chain that is not among [`Family::chains`] can never be used again. Chains of a later generation or
    /// point belong to a cluster or master that has replaced this one.
    pub fn has_abandoned(&self, chain: ChainId) -> bool {
        let is_own = chain.generation == self.generation;
        let is_open = self.branches.values().any(|branch| branch.open == Some(chain.point));
        chain.generation < self.generation || (is_own && chain.point < self.next_point && !is_open)
    }

    /// Whether the catalog has no point, so that the store needs none.
    pub fn is_pointless(&self) -> bool {
        self.branches.values().all(|branch| branch.kept().next().is_none())
    }

    /// Whether there is room for another snapshot or clone of a volume with so many partitions.
    pub(crate) fn has_room(&self, partitions: usize) -> bool {
        let points = |branch: &Branch| branch.points.len() + branch.wanted.len() + BACKUPS_MAX;
        self.branches.values().map(points).sum::<usize>().saturating_mul(partitions) < IMAGES_MAX
    }

    /// The catalog has changed. Points that nothing keeps any more are dropped with it. A dropped point gets no new
    /// clone.
    pub(crate) fn changed(&mut self) {
        self.sequence += 1;
        let pins: BTreeSet<u64> = self.branches.values().flat_map(|b| b.base.into_iter().chain(b.seed)).collect();
        for (number, point) in self.branches.values_mut().flat_map(|branch| &mut branch.points) {
            if !point.is_backup && point.names.is_empty() && !pins.contains(number) {
                point.dropped_in.get_or_insert(self.sequence);
            }
        }
    }

    /// The catalog of this sequence is in the store: the points that it lacks are gone.
    pub(crate) fn publish(&mut self, level: u32, sequence: u64) {
        self.published = self.published.max(sequence.min(self.sequence));
        for branch in self.branches.values_mut() {
            branch.points.retain(|_, point| point.dropped_in.is_none_or(|dropped| dropped > self.published));
        }
        self.fold(level);
    }

    /// Removes retired branches that have deleted all they can: one without points is forgotten, and one whose newest
    /// point is the base of a clone hands its points to that clone (PROTOCOL 92).
    pub(crate) fn fold(&mut self, level: u32) {
        while let Some((number, heir)) = self.foldable(level) {
            let Some(mut retired) = self.branches.remove(&number) else { return };
            if let Some(heir) = heir.and_then(|heir| self.branches.get_mut(&heir)) {
                // Until the heir has a backup of its own, its base is the only point that can restore it.
                let is_bare = !heir.deleted && heir.kept().all(|(_, point)| !point.is_backup);
                if let Some(mut base) = retired.points.last_entry().filter(|_| is_bare) {
                    base.get_mut().is_backup = true;
                }
                heir.points.append(&mut retired.points);
                heir.base = retired.base;
            }
            self.changed();
        }
    }

    /// A retired branch that can go, and the branch that inherits its points.
    fn foldable(&self, level: u32) -> Option<(u64, Option<u64>)> {
        let done = self.branches.iter().filter(|(_, branch)| branch.is_retired() && self.to_reap(branch).is_none());
        done.into_iter().find_map(|(number, retired)| {
            let Some((newest, _)) = retired.points.last_key_value() else { return Some((*number, None)) };
            // Only a partition or a ledger has the records by which the heir can delete the objects.
            let inherits = |b: &Branch| b.base == Some(*newest) && (b.is_ready() || b.ledger.is_some());
            let fits =
                |b: &Branch| !crate::history::Behaviour::LastingClones.holds_at(level) || may_inherit(b, retired);
            self.branches.iter().find(|(_, b)| inherits(b) && fits(b)).map(|(heir, _)| (*number, Some(*heir)))
        })
    }
}

/// A volume that can come back gives its points only to its undeleted self. No other heir may get a point older than
/// its base, or lose its only one: a restore would start it from a state that it never had.
fn may_inherit(heir: &Branch, retired: &Branch) -> bool {
    if retired.is_retained() {
        return !heir.deleted && heir.spec.name == retired.spec.name && heir.undeleted_from().is_some();
    }
    let has_only_base = retired.points.len() == 1 && retired.base.is_none();
    (heir.deleted && !heir.is_retained()) || (has_only_base && heir.backups().next().is_some())
}
