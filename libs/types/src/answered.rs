//! Operations that a client has answered by itself, because it has a delegation (`docs/design/delegations.md`),
//! and what their partition says when it hears of them.

use crate::{
    FsError, Hlc, Ino, PartitionId, SessionId, Token,
    ids::OpId,
    ops::{Write, WriteReply},
};

/// Answered operations of one delegation, in order. One command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AnsweredBatch {
    /// The delegate.
    pub session: SessionId,
    /// Its token: that of an earlier client process is refused.
    pub token: Token,
    /// Number of the delegation.
    pub delegation: u64,
    /// Place of the first operation. Places are counted from 1 on, without gaps.
    pub first: u64,
    /// At most [`crate::limits::ANSWERED_OPS_MAX`], with [`crate::limits::ANSWERED_PIECES_MAX`] pieces. None: the
    /// delegate only says that it lives.
    pub ops: Vec<AnsweredOp>,
    /// The delegation ends behind them.
    pub ends: bool,
}

/// One of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AnsweredOp {
    /// When the client has answered: the time that is shown.
    pub told: Hlc,
    /// Number of the inode that it makes, from [`crate::ops::Delegated::numbers`]; 0 = it makes none.
    pub makes: Ino,
    /// Hash of the answer that the application got, which the partition compares with its own; 0 = not compared.
    pub print: u64,
    /// What it depends on, for a merge after a revocation: the inodes of the names that it removes or replaces (0 =
    /// absent); the mode, owner, group, access and modification time before a setattr; a hash of the extended
    /// attribute's value (0 = absent). Empty for other operations, and from older clients.
    pub found: Vec<u64>,
    /// What.
    pub body: AnsweredBody,
}

/// Body of an [`AnsweredOp`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AnsweredBody {
    /// A mutation.
    Write(Write),
    /// The delegate returns this directory: from here on others may change it.
    Return(Ino),
}

/// Ends [`AnsweredOp::found`] of an operation that must destroy no file. No inode has this number.
const SPARES: u64 = u64::MAX;

impl AnsweredOp {
    /// Marks an unlink or rename: another partition has left out an earlier change, on which this one may rely.
    pub fn spare(&mut self) {
        if self.takes_name() && !self.found.is_empty() && !self.spares() {
            self.found.push(SPARES);
        }
    }

    /// Whether it has that mark.
    pub fn spares(&self) -> bool {
        self.takes_name() && self.found.last() == Some(&SPARES)
    }

    fn takes_name(&self) -> bool {
        matches!(self.body, AnsweredBody::Write(Write::Unlink(_) | Write::Rename(_)))
    }

    /// Pieces of files in it. Each may become a put into the partition's blob file. A file without any counts as one:
    /// it is work, too.
    pub fn pieces(&self) -> usize {
        match &self.body {
            AnsweredBody::Write(Write::Commit(x)) => x.files.iter().map(|f| f.pieces.len().max(1)).sum(),
            AnsweredBody::Write(Write::Append(x)) => x.pieces.len(),
            AnsweredBody::Write(_) | AnsweredBody::Return(_) => 0,
        }
    }
}

/// The place of a [`JournaledAnswer`] that is no operation, but notes that an application got the error for lost ones.
/// Its body returns the inode, and its `print` says which call has failed: 1 = fsync or close, 2 = a change.
pub const LOSS_REPORTED: u64 = 0;

/// An answered operation as it is in the client's journal, for the next client process: that tells the partition of it,
/// and answers the kernel if it asks again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournaledAnswer {
    /// Partition that gave the delegation.
    pub partition: PartitionId,
    /// Number of the delegation.
    pub delegation: u64,
    /// Place of the operation in it.
    pub place: u64,
    /// Name of the operation.
    pub op_id: OpId,
    /// What is told to the partition.
    pub op: AnsweredOp,
    /// What the caller was told. None: a directory was returned, of which no caller hears.
    pub reply: Option<WriteReply>,
}

/// How a delegation has ended. The numbers are stored and sent, and 0 means that it lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum DelegationEnd {
    /// By its delegate.
    GivenBack = 1,
    /// By the leader, because the delegate did not answer. What it had answered before is merged with what others
    /// have done since.
    Revoked = 2,
    /// The partition refused an operation. Nothing behind that counts.
    Refused = 3,
}

impl DelegationEnd {
    /// From its number; None = it has no such number.
    pub fn from_code(code: u8) -> Option<DelegationEnd> {
        let all = [DelegationEnd::GivenBack, DelegationEnd::Revoked, DelegationEnd::Refused];
        all.into_iter().find(|end| *end as u8 == code)
    }
}

/// What a partition answers to an [`AnsweredBatch`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BatchAnswer {
    /// Highest place applied; `u64::MAX` = nothing of an older delegation is pending: all was applied, or its client
    /// has heard what was refused.
    pub mark: u64,
    /// The delegation has ended.
    pub over: Option<DelegationEnd>,
    /// The operation behind the mark was refused with this error.
    pub refused: Option<FsError>,
    /// The operation behind the mark waits for a transaction, or for the next command, because this one has removed
    /// enough: send the rest again.
    pub waits: bool,
    /// First place whose answer differs from what the application was told, 0 = none; but see
    /// [`BatchAnswer::has_left_out`].
    pub differs: u64,
    /// Stamp of the partition behind the batch. A leader puts in its present one.
    pub stamp: Hlc,
    /// All inode numbers that are left, as in [`crate::ops::Delegated::numbers`].
    pub numbers: Vec<(u64, u64)>,
    /// Return everything, and ask for no delegation for 10 s: the node is short of room, or others wait for a directory
    /// and the session had no event stream on which to hear of it.
    pub tight: bool,
    /// Leave mkdir to the partition: it puts new directories into another one.
    pub closed: bool,
    /// All late operations of the delegation that met a change of another session.
    pub conflicts: u32,
}

impl BatchAnswer {
    /// The value of `differs` that names no place.
    pub const LEFT_OUT: u64 = u64::MAX;

    /// Whether the merge has left out a name or data, so that later removals must spare their files.
    pub fn has_left_out(&self) -> bool {
        self.differs == Self::LEFT_OUT
    }
}
