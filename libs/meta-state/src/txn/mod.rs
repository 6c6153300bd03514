//! Operations over several partitions (`docs/design/metadata.md`).

pub mod coordinator;
mod derive;
mod participant;
mod reply;
mod supersede;
pub mod work;

pub(crate) use coordinator::end_session;
pub use work::Work;

use crate::{
    Cx, Faults, InternalReply, Partition,
    ops::quota::{self, QuotaWork},
    record::TxnState,
};
use fusefs_types::{
    FsError, FsResult,
    txn::{Internal, TxnId},
};

/// Executes a transaction command.
pub fn apply(p: &mut Partition, cx: &mut Cx, internal: &Internal) -> FsResult<InternalReply> {
    match internal {
        Internal::TxnBegin { caller, write, spill_to } => coordinator::begin(p, cx, caller, write, *spill_to),
        Internal::TxnPrepared { txn, part, result } => {
            mine(p, txn)?;
            coordinator::prepared(p, cx, txn.seq, *part, result)
        }
        Internal::TxnAncestry { txn, cycle } => {
            mine(p, txn)?;
            Ok(coordinator::ancestry(p, cx, txn.seq, *cycle))
        }
        Internal::TxnFinished { txn, part, reply } => {
            mine(p, txn)?;
            coordinator::finished(p, cx, txn.seq, *part, reply)
        }
        Internal::Txn(msg) => participant::step(p, cx, msg).map(InternalReply::Part),
        // Nothing to do: transaction records take the place of the outbox.
        Internal::OutboxDone { .. } => Ok(InternalReply::Done),
        _ => Err(FsError::Invalid),
    }
}

fn mine(p: &Partition, txn: &TxnId) -> FsResult<()> {
    if txn.coordinator == p.id { Ok(()) } else { Err(FsError::Invalid) }
}

impl Partition {
    /// What a leader must do for the running transactions, oldest first, for directories that come into another tree,
    /// and for inodes that no user or group has been charged with. Everything is idempotent.
    pub fn txn_work(&self) -> Vec<Work> {
        let mut out: Vec<Work> = self.running_txns().flat_map(|seq| self.steps_of(seq)).collect();
        out.extend(self.sorting_work());
        out
    }
    /// Numbers of the transactions that this partition coordinates, oldest first.
    pub fn running_txns(&self) -> impl Iterator<Item = u64> {
        self.t.txns.keys()
    }
    /// The part of [`Partition::txn_work`] for one transaction; nothing for one that has ended. Decodes one record.
    pub fn steps_of(&self, seq: u64) -> Vec<Work> {
        let Some(r) = self.t.txns.get(&seq) else { return Vec::new() };
        let mut messages = Vec::new();
        coordinator::messages(self, seq, &r, coordinator::floor(self), &mut messages);
        let mut out: Vec<Work> = messages.into_iter().map(Work::SendTxn).collect();
        if r.state == TxnState::Ancestry {
            let txn = TxnId { coordinator: self.id, seq };
            out.push(Work::CheckAncestry { txn, moves: coordinator::moved_directories(&r) });
        }
        out
    }
    /// The part of [`Partition::txn_work`] that belongs to no transaction.
    pub fn sorting_work(&self) -> Vec<Work> {
        let mut out = Vec::new();
        let QuotaWork { here, strays, delegated } = quota::work(self);
        out.extend(strays.into_iter().map(Work::Enlist));
        out.extend((here || self.uncounted().is_some()).then_some(Work::Sort));
        out.extend((!delegated.is_empty()).then_some(Work::Recall(delegated)));
        out
    }
    /// Running transactions and held locks: both 0 at rest.
    pub fn txn_counts(&self) -> (u64, u64) {
        (self.t.txns.len(), self.t.locks.len())
    }
    /// Commands that got a stored reply since this replica was opened.
    pub fn repeated(&self) -> u64 {
        self.repeated
    }
    /// Injects bugs.
    #[doc(hidden)]
    pub fn inject(&mut self, faults: Faults) {
        self.faults = faults.into();
    }
}
