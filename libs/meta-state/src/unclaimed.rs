//! Removed files that wait only for mounts which may have kept them under a read lease (PROTOCOL 102). Not replicated.
//!
//! The leader cannot free them while such a mount is silent, and others may have made them large. Their bytes count
//! towards no limit, so that a paused reader never gives a writer ENOSPC.

use crate::Partition;
use fusefs_types::{
    Ino,
    ops::{PartitionUsage, ReadReply},
    quota::{FileOwner, Limited},
};
use std::collections::{BTreeMap, BTreeSet};

/// See the module. It has no more files than the partition has orphans.
#[derive(Default)]
pub struct UnclaimedFiles {
    files: BTreeMap<Ino, (u64, [Limited; 4])>,
    bytes: BTreeMap<Limited, u64>,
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
                let sum = self.bytes.entry(account).or_default();
                *sum = sum.saturating_add(inode.allocated);
            }
            self.files.insert(*ino, (inode.allocated, accounts));
        }
    }

    pub(crate) fn remove(&mut self, ino: Ino) {
        let Some((bytes, accounts)) = self.files.remove(&ino) else { return };
        for account in accounts {
            let left = self.bytes.remove(&account).unwrap_or(0).saturating_sub(bytes);
            self.bytes.extend((left > 0).then_some((account, left)));
        }
    }

    fn deduct(&self, account: Limited, used: &mut u64) {
        *used = used.saturating_sub(self.bytes.get(&account).copied().unwrap_or(0));
    }

    /// Takes their bytes out of the partition's usage.
    pub fn deduct_from_usage(&self, usage: &mut PartitionUsage) {
        self.deduct(Limited::Volume, &mut usage.bytes);
    }

    /// The same for a reply about the volume or its quotas.
    pub fn deduct_from_reply(&self, reply: &mut ReadReply) {
        match reply {
            ReadReply::StatFs(usage) => self.deduct_from_usage(usage),
            ReadReply::Quotas(trees) => {
                trees.iter_mut().for_each(|tree| self.deduct(Limited::Tree(tree.project), &mut tree.used.bytes));
            }
            ReadReply::Owners(quotas) => {
                quotas.iter_mut().for_each(|quota| self.deduct(Limited::Owner(quota.owner), &mut quota.used.bytes));
            }
            _ => {}
        }
    }
}
