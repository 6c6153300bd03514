//! Which inodes a command may change, as far as the leader can tell before it proposes the command (PROTOCOL 99).

use crate::{Partition, record::Inode};
use fusefs_types::{
    Hlc, Ino,
    command::Body,
    ops::Write,
    txn::Internal,
    write_behind::{WriteBehindBatch, WriteBehindBody, WriteBehindOp},
};

/// The existing inodes that a command may change. A name counts as its directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Footprint {
    /// These inodes, whenever the command is applied.
    Exact(Vec<Ino>),
    /// These inodes in the present state. Some were found by their names, so the command may instead change an inode
    /// that an overlapping command moves there.
    Resolved(Vec<Ino>),
    /// Any inode: a transaction, a late merge or most internal commands.
    Unbounded,
}

impl Footprint {
    /// The inodes, unless it is unbounded.
    pub fn inodes(&self) -> Option<&[Ino]> {
        match self {
            Footprint::Exact(inos) | Footprint::Resolved(inos) => Some(inos),
            Footprint::Unbounded => None,
        }
    }
}

impl Partition {
    /// The footprint of a command that is about to be proposed.
    pub fn footprint(&self, body: &Body) -> Footprint {
        match body {
            // The first command of a partition also sets the times of the root.
            _ if self.last() == Hlc(0) => Footprint::Unbounded,
            Body::Client(_, write) => self.footprint_of_writes([write], Vec::new()),
            Body::WriteBehind(batch) if self.is_merged(batch) => Footprint::Unbounded,
            Body::WriteBehind(batch) => {
                let (mut writes, mut returned) = (Vec::new(), Vec::new());
                for op in &batch.ops {
                    match &op.body {
                        WriteBehindBody::Write(write) => writes.push(write),
                        WriteBehindBody::Return(dir) => returned.push(*dir),
                    }
                }
                self.footprint_of_writes(writes, returned)
            }
            Body::Internal(Internal::ClearCovers { inos }) => Footprint::Exact(inos.clone()),
            Body::Internal(_) => Footprint::Unbounded,
        }
    }

    /// Whether the batch may be merged, which can restore directories that it does not name.
    fn is_merged(&self, batch: &WriteBehindBatch) -> bool {
        let is_live = self.t.delegations.get(&batch.delegation).is_some_and(|delegation| delegation.over.is_none());
        !is_live || batch.ops.iter().any(WriteBehindOp::spares)
    }

    fn footprint_of_writes<'a>(&self, writes: impl IntoIterator<Item = &'a Write>, mut inos: Vec<Ino>) -> Footprint {
        let mut uses_names = false;
        for write in writes {
            inos.extend(write.inodes());
            inos.extend(write.effect().leased_directories());
            for (dir, name) in write.effect().displaced_names() {
                uses_names = true;
                inos.extend(self.find(dir, name).map(|(_, entry)| entry.ino));
            }
        }
        inos.sort_unstable();
        inos.dedup();
        if uses_names { Footprint::Resolved(inos) } else { Footprint::Exact(inos) }
    }

    /// Whether narrow leases may be granted: the later steps of a transaction wait for no lease.
    pub fn may_lease_narrowly(&self) -> bool {
        self.t.txns.is_empty() && self.t.locks.is_empty()
    }

    /// Whether a narrow lease may cover the inode: it has a name, is not delegated, and has not changed after `stamp`.
    pub fn may_lease_inode(&self, ino: Ino, stamp: Hlc) -> bool {
        let is_stable = |inode: Inode| {
            inode.nlink > 0 && inode.change <= stamp && (inode.delegation == 0 || self.delegated_dir(ino).is_none())
        };
        self.t.inodes.get(&ino).is_some_and(is_stable)
    }
}
