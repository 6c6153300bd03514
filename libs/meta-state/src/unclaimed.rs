//! Removed files that wait only for mounts which may have kept them under a read lease (PROTOCOL 102), or whose open
//! files a new leader does not know yet. Not replicated.
//!
//! The leader cannot free them while such a mount is silent, and others may have made them large. They count
//! towards no limit, so that a paused reader never gives a writer ENOSPC. Freeing needs a reply because the mount may
//! have opened the file just before it went silent.

use crate::Partition;
use fusefs_types::{
    Ino,
    ops::{PartitionUsage, ReadReply},
    quota::{Amount, FileOwner, Limited},
};
use std::collections::{BTreeMap, BTreeSet};

/// See the module. It has no more files than the partition has orphans.
#[derive(Default)]
pub struct UnclaimedFiles {
    files: BTreeMap<Ino, (u64, [Limited; 4])>,
    sums: BTreeMap<Limited, Amount>,
}

impl UnclaimedFiles {
    pub(crate) fn contains(&self, ino: Ino) -> bool {
        self.files.contains_key(&ino)
    }

    /// These are all such files in a range of inode numbers.
    pub(crate) fn replace(&mut self, p: &Partition, (from, until): (Ino, Option<Ino>), inos: &BTreeSet<Ino>) {
        let known = self.files.range(from..).map(|(ino, _)| *ino).take_while(|ino| until.is_none_or(|end| *ino < end));
        known.collect::<Vec<_>>().into_iter().for_each(|ino| self.remove(ino));
        for ino in inos {
            // What the trash has given up is not counted anyway.
            let is_counted = |inode: &_| p.kept_inode(*ino, inode).is_none();
            let Some(inode) = p.inode(*ino).ok().filter(is_counted) else { continue };
            let [user, group] = [FileOwner::User(inode.uid), FileOwner::Group(inode.gid)].map(Limited::Owner);
            let accounts = [Limited::Volume, Limited::Tree(inode.project), user, group];
            for account in accounts {
                let sum = self.sums.entry(account).or_default();
                *sum = Amount { bytes: sum.bytes.saturating_add(inode.charged_bytes()), inodes: sum.inodes + 1 };
            }
            self.files.insert(*ino, (inode.charged_bytes(), accounts));
        }
    }

    pub(crate) fn remove(&mut self, ino: Ino) {
        let Some((bytes, accounts)) = self.files.remove(&ino) else { return };
        for account in accounts {
            let left = less(self.sums.remove(&account).unwrap_or_default(), Amount { bytes, inodes: 1 });
            self.sums.extend((left.inodes > 0).then_some((account, left)));
        }
    }

    fn sum(&self, account: Limited) -> Amount {
        self.sums.get(&account).copied().unwrap_or_default()
    }

    /// Takes their bytes out of the partition's usage. Its inodes include all orphans.
    pub fn deduct_from_usage(&self, usage: &mut PartitionUsage) {
        usage.bytes = usage.bytes.saturating_sub(self.sum(Limited::Volume).bytes);
    }

    /// Takes them out of a reply about the volume or its quotas. Clients enforce limits by these replies, so the
    /// replicated totals stay exact.
    pub fn deduct_from_reply(&self, reply: &mut ReadReply, is_for_mount: bool) {
        match reply {
            ReadReply::StatFs(usage) => {
                self.deduct_from_usage(usage);
                // Mounts leave the trash out of the inode limit. Operators see the real trash.
                usage.trash_inodes += if is_for_mount { self.sum(Limited::Volume).inodes } else { 0 };
            }
            ReadReply::Quotas(trees) => {
                trees.iter_mut().for_each(|tree| tree.used = less(tree.used, self.sum(Limited::Tree(tree.project))));
            }
            ReadReply::Owners(quotas) => {
                quotas
                    .iter_mut()
                    .for_each(|quota| quota.used = less(quota.used, self.sum(Limited::Owner(quota.owner))));
            }
            _ => {}
        }
    }
}

fn less(all: Amount, part: Amount) -> Amount {
    Amount { bytes: all.bytes.saturating_sub(part.bytes), inodes: all.inodes.saturating_sub(part.inodes) }
}
