//! What the raft log of a partition holds.

use crate::{Hlc, answered::AnsweredBatch, envelope::Caller, ops::Write, txn::Internal};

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
    /// Operations that a client has answered by itself. From feature level [`crate::ops::DELEGATION_LEVEL`] on.
    Answered(AnsweredBatch),
}
