//! Write-behind operations, which a client has acknowledged locally because it has a delegation
//! (`docs/design/delegations.md`), and their partition's reply when it receives them.

use crate::{
    FsError, Hlc, Ino, PartitionId, SessionId, Token,
    ids::OpId,
    ops::{Write, WriteReply},
};

/// Write-behind operations of one delegation, in order. They form one command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteBehindBatch {
    /// The delegate.
    pub session: SessionId,
    /// Its token: that of an earlier client process is refused.
    pub token: Token,
    /// Number of the delegation.
    pub delegation: u64,
    /// Sequence number of the first operation. Sequence numbers count from 1, without gaps.
    pub first: u64,
    /// At most [`crate::limits::WRITE_BEHIND_OPS_MAX`], with [`crate::limits::WRITE_BEHIND_PIECES_MAX`] pieces. None:
    /// the delegate only says that it lives.
    pub ops: Vec<WriteBehindOp>,
    /// The delegation ends behind them.
    pub ends: bool,
}

/// One write-behind operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteBehindOp {
    /// When the client acknowledged it: the time that is shown.
    pub told: Hlc,
    /// Number of the inode that it makes, from [`crate::ops::Delegated::numbers`]; 0 = it makes none.
    pub makes: Ino,
    /// Hash of the reply that the application got, which the partition compares with its own; 0 = not compared.
    pub print: u64,
    /// What it depends on, for the merges in old logs. Only earlier clients fill it in.
    pub found: Vec<u64>,
    /// What.
    pub body: WriteBehindBody,
}

/// Body of a [`WriteBehindOp`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriteBehindBody {
    /// A mutation.
    Write(Write),
    /// The delegate returns this directory: from here on others may change it.
    Return(Ino),
}

/// Ends [`WriteBehindOp::found`] of an operation that must destroy no file. No inode has this number.
const SPARES: u64 = u64::MAX;

impl WriteBehindOp {
    /// Whether an earlier client has marked this unlink or rename: another partition has refused a change on which it
    /// may rely.
    pub fn spares(&self) -> bool {
        let takes_name = matches!(self.body, WriteBehindBody::Write(Write::Unlink(_) | Write::Rename(_)));
        takes_name && self.found.last() == Some(&SPARES)
    }

    /// Pieces of files in it. Each may become a put into the partition's blob file. A file without any counts as one:
    /// it is work, too.
    pub fn pieces(&self) -> usize {
        match &self.body {
            WriteBehindBody::Write(Write::Commit(x)) => x.files.iter().map(|f| f.pieces.len().max(1)).sum(),
            WriteBehindBody::Write(Write::Append(x)) => x.pieces.len(),
            WriteBehindBody::Write(_) | WriteBehindBody::Return(_) => 0,
        }
    }
}

/// The sequence number of a [`JournaledOperation`] that is no operation, but notes that an application got the error
/// for lost ones. Its body returns the inode, and its `print` says which call has failed: 1 = fsync or close, 2 = a
/// change.
pub const LOSS_REPORTED: u64 = 0;

/// A write-behind operation as it is in the client's journal. The next client process sends it to the partition, and
/// replies to the kernel if the kernel repeats the request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournaledOperation {
    /// Partition that gave the delegation.
    pub partition: PartitionId,
    /// Number of the delegation.
    pub delegation: u64,
    /// Sequence number of the operation in the delegation.
    pub sequence: u64,
    /// Name of the operation.
    pub op_id: OpId,
    /// What is sent to the partition.
    pub op: WriteBehindOp,
    /// The reply that the caller got. None: a directory was returned, which is reported to no caller.
    pub reply: Option<WriteReply>,
}

/// How a delegation has ended. The numbers are stored and sent, and 0 means that it lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum DelegationEnd {
    /// By its delegate.
    GivenBack = 1,
    /// By the leader of an earlier release, because the delegate did not respond.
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

/// A partition's reply to a [`WriteBehindBatch`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteBehindReply {
    /// Highest sequence number applied; `u64::MAX` = nothing of an older delegation is pending: all was applied, or its
    /// client has learned what was refused.
    pub watermark: u64,
    /// The delegation has ended.
    pub over: Option<DelegationEnd>,
    /// The operation after the watermark was refused with this error.
    pub refused: Option<FsError>,
    /// The operation after the watermark waits for a transaction, or for the next command, because this one has removed
    /// enough: send the rest again.
    pub waits: bool,
    /// First sequence number whose reply differs from the one that the application got, 0 = none.
    pub differs: u64,
    /// Stamp of the partition behind the batch. A leader puts in its present one.
    pub stamp: Hlc,
    /// All inode numbers that are left, as in [`crate::ops::Delegated::numbers`].
    pub numbers: Vec<(u64, u64)>,
    /// Return everything, and ask for no delegation for 10 s: the node is short of room, or others wait for a directory
    /// and the session had no event stream on which to learn of it.
    pub tight: bool,
    /// Leave mkdir to the partition: it puts new directories into another one.
    pub closed: bool,
    /// Operations of a revoked delegation that met a change of another session. Only earlier clients read it.
    pub conflicts: u32,
}
