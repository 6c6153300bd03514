//! Quotas: limits of directory trees, and of what users and groups own (`docs/design/metadata.md`). The directory
//! with the limit is the *quota root* of its tree, and all inodes in the tree have its number,
//! [`Attr::project`](crate::Attr::project).

use crate::{Hlc, Ino, check::NamePlace};

/// Bit of [`Attr::flags`](crate::Attr::flags): the directory is a quota root.
pub const QUOTA_ROOT: u32 = 1 << 29;

/// Bytes and inodes: what is used, or what may be (0 = no limit).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Amount {
    /// Bytes under extents.
    pub bytes: u64,
    /// Inodes. Deleted files count for as long as they are open, but not in the trash.
    pub inodes: u64,
}

/// A tree with a quota, as one partition knows it, or the sum over all partitions of the volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TreeQuota {
    /// Number of the tree: never 0, and never given to another one.
    pub project: u32,
    /// Its quota root. Only the partition of the volume's root knows the quota root and the limit; `Ino(0)` = not
    /// known, or not limited any more.
    pub root_dir: Ino,
    /// Limit.
    pub limit: Amount,
    /// What its inodes use.
    pub used: Amount,
    /// Directories, of whatever tree, whose entries are still to be sorted ([`QuotaStep::Sort`]).
    pub unsorted: u64,
}

impl TreeQuota {
    /// Adds what another partition knows of the same tree.
    pub fn add(&mut self, other: &TreeQuota) {
        if other.root_dir.0 != 0 {
            (self.root_dir, self.limit) = (other.root_dir, other.limit);
        }
        self.used.bytes = self.used.bytes.saturating_add(other.used.bytes);
        self.used.inodes = self.used.inodes.saturating_add(other.used.inodes);
        self.unsorted = self.unsorted.saturating_add(other.unsorted);
    }
    /// Joins the replies of all partitions, in the order of the trees' numbers.
    pub fn sum(replies: impl IntoIterator<Item = TreeQuota>) -> Vec<TreeQuota> {
        let mut sums = std::collections::BTreeMap::new();
        for tree in replies {
            let sum = sums.entry(tree.project).or_insert(TreeQuota { project: tree.project, ..TreeQuota::default() });
            sum.add(&tree);
        }
        sums.into_values().collect()
    }
}

/// A user or a group, to whom inodes belong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum FileOwner {
    /// User id.
    User(u32),
    /// Group id.
    Group(u32),
}

/// What belongs to a user or group, as one partition knows it, or the sum over all partitions of the volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OwnerQuota {
    /// Who.
    pub owner: FileOwner,
    /// Limit. Only the partition of the volume's root knows it; None = not known, or there is none.
    pub limit: Option<Amount>,
    /// What its inodes use.
    pub used: Amount,
    /// Some inodes are not counted yet: the volume is older than its feature level.
    pub counting: bool,
}

impl OwnerQuota {
    /// Joins the replies of all partitions, in the order of the owners.
    pub fn sum(replies: impl IntoIterator<Item = OwnerQuota>) -> Vec<OwnerQuota> {
        let mut sums = std::collections::BTreeMap::new();
        for part in replies {
            let none = OwnerQuota { owner: part.owner, limit: None, used: Amount::default(), counting: false };
            let sum: &mut OwnerQuota = sums.entry(part.owner).or_insert(none);
            sum.limit = sum.limit.or(part.limit);
            sum.used.bytes = sum.used.bytes.saturating_add(part.used.bytes);
            sum.used.inodes = sum.used.inodes.saturating_add(part.used.inodes);
            sum.counting |= part.counting;
        }
        sums.into_values().collect()
    }
}

/// What has a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Limited {
    /// The whole volume.
    Volume,
    /// The tree with this number.
    Tree(u32),
    /// What a user or group has in the volume.
    Owner(FileOwner),
}

/// A command about limits, from `fusefs quota` or from a leader's background work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuotaStep {
    /// Sets the limit of the tree below a directory, which gets a number with its first limit. None: it is not limited
    /// any more. For the partition of the volume's root.
    Limit {
        /// Quota root.
        root_dir: Ino,
        /// Limit.
        limit: Option<Amount>,
    },
    /// The directory becomes the quota root of this tree. Conflict while a transaction works in it. 0: it is no longer
    /// a quota root, and belongs to the tree around it as soon as its own directory is sorted.
    RootDir {
        /// Directory.
        root_dir: Ino,
        /// Number of the tree.
        project: u32,
    },
    /// The directory's entries are to be sorted: one of them is no longer a quota root. Conflict while a transaction
    /// works in the directory.
    Unsort {
        /// Directory.
        dir: Ino,
    },
    /// Sets what a user or group may have. None: there is no limit any more. For the partition of the volume's root.
    Owner {
        /// Who. Root has no limit.
        owner: FileOwner,
        /// Limit.
        limit: Option<Amount>,
    },
    /// Sorts a batch of entries: their inodes come into the tree of the directory. Counts a batch of inodes for users
    /// and groups, if that is still to be done.
    Sort {
        /// The entry here was sorted by the partition that has its inode. The stamp is that of its unsorted directory.
        sorted: Option<(NamePlace, Hlc)>,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_partitions_know_of_a_tree_adds_up() {
        let (limit, used) = (Amount { bytes: 100, inodes: 0 }, Amount { bytes: 7, inodes: 2 });
        let root = TreeQuota { project: 5, root_dir: Ino(9), limit, used, unsorted: 0 };
        let other = TreeQuota { project: 5, used, unsorted: 3, ..TreeQuota::default() };
        let third = TreeQuota { project: 4, ..other };
        let sum = TreeQuota { used: Amount { bytes: 14, inodes: 4 }, unsorted: 3, ..root };
        assert_eq!(TreeQuota::sum([other, root, third]), [third, sum]);
    }

    #[test]
    fn what_the_partitions_know_of_an_owner_adds_up() {
        let (limit, used) = (Some(Amount { bytes: 100, inodes: 0 }), Amount { bytes: 7, inodes: 2 });
        let root = OwnerQuota { owner: FileOwner::Group(5), limit, used, counting: false };
        let other = OwnerQuota { limit: None, counting: true, ..root };
        let user = OwnerQuota { owner: FileOwner::User(5), ..other };
        let sum = OwnerQuota { used: Amount { bytes: 14, inodes: 4 }, counting: true, ..root };
        assert_eq!(OwnerQuota::sum([root, user, other]), [user, sum]);
    }
}
