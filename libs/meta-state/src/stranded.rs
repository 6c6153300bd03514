//! Removed directories that a late operation needs, and that the merge cannot restore within this partition. The leader
//! first gives each a name by an ordinary [`Recall`], which may be a transaction (PROTOCOL 65).

use crate::{
    Partition,
    merge::{RESTORED_DEPTH_MAX, conflict_name},
    record::Inode,
};
use fusefs_types::{
    Ino, Name,
    answered::{AnsweredBatch, AnsweredBody, DelegationEnd},
    ops::{EVICTION_LEVEL, Recall, Write},
    trash::RemovedId,
};
use std::collections::BTreeMap;

impl Partition {
    /// What brings those of a batch back into their last parents.
    pub fn stranded_directories(&self, batch: &AnsweredBatch) -> Vec<Recall> {
        let is_late = |over| over == Some(DelegationEnd::Revoked) && self.level() >= EVICTION_LEVEL;
        let Some(standing) = self.standing(batch).ok().filter(|answer| is_late(answer.over)) else { return Vec::new() };
        let applied = standing.mark.saturating_add(1).saturating_sub(batch.first);
        let needed = batch.ops.iter().skip(applied as usize).filter_map(|op| match &op.body {
            AnsweredBody::Write(Write::Create(x)) => Some(x.parent),
            AnsweredBody::Write(Write::Link(x)) => Some(x.parent),
            AnsweredBody::Write(Write::Rename(x)) => Some(x.new_parent),
            _ => None,
        });
        let parents: BTreeMap<Ino, Ino> = needed.filter_map(|dir| self.stranded_above(dir)).collect();
        let recall = |(dir, parent)| {
            let name = conflict_name(&Name::new("removed").ok()?, dir).ok()?;
            Some(Recall { id: RemovedId::for_merge(dir), uid: 0, to: Some((parent, name)) })
        };
        parents.into_iter().filter_map(recall).collect()
    }

    /// The first removed directory from `ino` upward whose parent is elsewhere or under another quota, and that parent.
    fn stranded_above(&self, mut ino: Ino) -> Option<(Ino, Ino)> {
        for _ in 0..RESTORED_DEPTH_MAX {
            let dir = self.t.inodes.get(&ino).filter(|dir| dir.is_dir() && dir.nlink == 0)?;
            if self.t.inodes.get(&dir.parent).is_none_or(|parent| parent.project != dir.project) {
                return Some((ino, dir.parent));
            }
            ino = dir.parent;
        }
        None
    }

    /// Whether a recall is of this kind.
    pub(crate) fn is_stranded(&self, id: RemovedId, inode: &Inode) -> bool {
        id == RemovedId::for_merge(id.ino) && self.level() >= EVICTION_LEVEL && inode.is_dir() && inode.nlink == 0
    }
}
