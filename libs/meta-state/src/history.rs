//! What only old logs need. Leaders of earlier releases revoked delegations and merged the late operations. No leader
//! proposes either now.

pub(crate) mod merge;

use crate::{Behaviour, Cx, Partition, record::Inode};
use fusefs_types::{Hlc, trash::RemovedId, write_behind::DelegationEnd};

impl Partition {
    /// Takes a delegation from its session, if the leader that says so still led when the command was logged.
    pub(crate) fn revoke(&mut self, cx: &Cx, delegation: u64, term: u64) {
        let living = self.t.delegations.get(&delegation).filter(|d| d.over.is_none());
        // The next leader may have received a request from the delegate since.
        if let Some(mut d) = living.filter(|_| term == cx.at.term || self.faults.any_term) {
            if self.has(Behaviour::Merges) {
                d.late.revoked = cx.now;
            }
            self.t.delegations.put(&delegation, &d.ended(DelegationEnd::Revoked));
        }
    }

    /// A late operation may restore directories that were made up to this stamp, so they are not freed. 0 = none.
    pub(crate) fn restorable_until(&self) -> Hlc {
        let revoked = self.t.delegations.iter().filter(|(_, d)| d.over == Some(DelegationEnd::Revoked));
        revoked.map(|(_, d)| d.late.revoked).max().unwrap_or_default()
    }

    /// Whether a restore from the trash brings back a removed directory that a late operation needed.
    pub(crate) fn is_stranded(&self, id: RemovedId, inode: &Inode) -> bool {
        id == RemovedId::for_merge(id.ino) && self.has(Behaviour::SparingMerges) && inode.is_dir() && inode.nlink == 0
    }
}
