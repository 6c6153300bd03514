//! What users and groups have in a volume, and what they may have (`docs/design/metadata.md`).
//!
//! - Each inode counts for its user and its group, in the command that changes it, but not in the trash: as for a tree.
//! - That begins with [`Behaviour::OwnerQuotas`]. Inodes that are there by then are counted in the order of
//!   their numbers, a batch per command. A change of one whose turn has not come changes no sum. So each inode is in
//!   the sums exactly once, whatever happens meanwhile.
//! - The partition of the volume's root has the limits. No partition refuses anything for them: the client does.

use crate::{
    Behaviour, Cx, Partition,
    record::{Counted, Owned, OwnerLimit, OwnerUse},
};
use fusefs_types::{
    FsError, FsResult, Ino, limits,
    quota::{Amount, FileOwner, OwnerQuota},
};
use std::collections::BTreeMap;

/// All inodes are counted.
const ALL: Ino = Ino(u64::MAX);

/// Errors: WrongRange, Invalid (root has what the volume has), NoSpace (too many limits).
pub(super) fn set_limit(p: &mut Partition, owner: FileOwner, limit: Option<Amount>) -> FsResult<()> {
    if !p.owns(Ino::ROOT) {
        return Err(FsError::WrongRange);
    }
    if matches!(owner, FileOwner::User(0) | FileOwner::Group(0)) {
        return Err(FsError::Invalid);
    }
    let Some(limit) = limit else {
        p.t.owner_limits.remove(&owner);
        return Ok(());
    };
    if p.t.owner_limits.len() >= limits::QUOTAS_MAX as u64 && !p.t.owner_limits.contains(&owner) {
        return Err(FsError::NoSpace);
    }
    p.t.owner_limits.put(&owner, &OwnerLimit(limit));
    Ok(())
}

/// What the partition knows of these users and groups; of none = of all that have a limit.
pub(super) fn list(p: &Partition, owners: &[FileOwner]) -> Vec<OwnerQuota> {
    let counting = p.uncounted().is_some();
    let about = |owner: FileOwner| OwnerQuota {
        owner,
        limit: p.t.owner_limits.get(&owner).map(|row| row.0),
        used: p.t.owners.get(&owner).unwrap_or_default().0,
        counting,
    };
    if owners.is_empty() {
        return p.t.owner_limits.iter().map(|(owner, _)| about(owner)).collect();
    }
    owners.iter().map(|owner| about(*owner)).collect()
}

/// Counts a batch of inodes that were there before.
pub(crate) fn count(p: &mut Partition, cx: &mut Cx) {
    let Some(from) = p.uncounted() else { return };
    let (mut sums, mut below): (BTreeMap<FileOwner, Amount>, Ino) = (BTreeMap::new(), ALL);
    for (ino, inode) in p.t.inodes.range(&from) {
        if cx.cuts == 0 {
            below = ino;
            break;
        }
        cx.cuts -= 1;
        if p.kept_inode(ino, &inode).is_none() {
            add(&mut sums, &Owned::of(&inode));
        }
    }
    for (owner, more) in sums {
        let OwnerUse(used) = p.t.owners.get(&owner).unwrap_or_default();
        let (bytes, inodes) = (used.bytes.wrapping_add(more.bytes), used.inodes.wrapping_add(more.inodes));
        p.t.owners.put(&owner, &OwnerUse(Amount { bytes, inodes }));
    }
    p.t.counted.put(&(), &Counted { below });
}

fn add(sums: &mut BTreeMap<FileOwner, Amount>, inode: &Owned) {
    for owner in inode.owners {
        let sum = sums.entry(owner).or_default();
        *sum = Amount { bytes: sum.bytes.wrapping_add(inode.bytes), inodes: sum.inodes + 1 };
    }
}

/// What is counted for users and groups, compared with their inodes.
pub(crate) fn fsck(p: &Partition, problems: &mut Vec<String>) {
    let (mut sums, below) = (BTreeMap::new(), p.counted_below());
    for (ino, inode) in p.t.inodes.iter().take_while(|(ino, _)| *ino < below) {
        if p.kept_inode(ino, &inode).is_none() {
            add(&mut sums, &Owned::of(&inode));
        }
    }
    let mut compare = |owner: FileOwner, counted: Amount, found: Amount| {
        if counted != found && problems.len() <= limits::FSCK_PROBLEMS_MAX {
            problems.push(format!("{owner:?}: counted {counted:?}, inodes below {below} say {found:?}"));
        }
    };
    for (owner, OwnerUse(used)) in p.t.owners.iter() {
        compare(owner, used, sums.remove(&owner).unwrap_or_default());
    }
    for (owner, found) in sums {
        compare(owner, Amount::default(), found);
    }
}

impl Partition {
    /// Inodes below this one count. None does before the group has the feature level, and none in what a client knows
    /// of a partition: most are missing there.
    fn counted_below(&self) -> Ino {
        self.t.counted.get(&()).map_or(Ino(0), |row| row.below)
    }
    /// The next inode that has to be counted; None = all are, or the group has not the feature level.
    pub(crate) fn uncounted(&self) -> Option<Ino> {
        Some(self.counted_below()).filter(|below| *below != ALL && self.has(Behaviour::OwnerQuotas))
    }
    /// An inode was made, changed or removed, or went into the trash or out of it. This does not check the feature
    /// level, because write-behind operations are executed at the level of their delegation.
    pub(crate) fn charge_owners(&mut self, ino: Ino, before: Option<Owned>, after: Option<Owned>) {
        if before == after || ino >= self.counted_below() {
            return;
        }
        for i in 0..2 {
            let [old, new] = [before, after].map(|inode| inode.map(|inode| inode.owners[i]));
            if old == new {
                self.charge_owner(old, before, after);
            } else {
                self.charge_owner(old, before, None);
                self.charge_owner(new, None, after);
            }
        }
    }
    fn charge_owner(&mut self, owner: Option<FileOwner>, before: Option<Owned>, after: Option<Owned>) {
        let amount = |inode: Option<Owned>| inode.map_or((0, 0), |inode| (inode.bytes, 1));
        let ((old_bytes, old), (new_bytes, new)) = (amount(before), amount(after));
        let Some(owner) = owner.filter(|_| (old_bytes, old) != (new_bytes, new)) else { return };
        let OwnerUse(mut used) = self.t.owners.get(&owner).unwrap_or_default();
        // What was there before is in the sum.
        used.bytes = used.bytes.wrapping_add(new_bytes).wrapping_sub(old_bytes);
        used.inodes = used.inodes.wrapping_add(new).wrapping_sub(old);
        if used == Amount::default() {
            self.t.owners.remove(&owner);
        } else {
            self.t.owners.put(&owner, &OwnerUse(used));
        }
    }
}
