//! What the raft log of a partition holds.

use crate::{Hlc, envelope::Caller, ops::Write, txn::Internal, write_behind::WriteBehindBatch};

/// One raft-log command of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    /// Stamp given by the leader's `prepare` (PROTOCOL 3).
    pub stamp: Hlc,
    /// Feature level of the sender; above the group's level the replica stops ("upgrade needed").
    pub level: u32,
    /// What to do.
    pub body: Body,
}

/// Body of a [`Command`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// A client's mutation, exactly once.
    Client(Caller, Write),
    /// From masters and leaders: sessions, transactions, garbage, ranges.
    Internal(Internal),
    /// Write-behind operations, which a client has acknowledged locally.
    WriteBehind(WriteBehindBatch),
}
