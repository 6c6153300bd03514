//! Commands that no client issues: sessions and fences, cross-partition transactions, garbage, ranges.
//! The protocol is described in `docs/design/metadata.md`.

use crate::{
    Attr, Extent, FileKind, FsError, Hlc, Ino, Mode, Name, ObjectId, RootDir, Token,
    check::Mend,
    envelope::Caller,
    external::ExternalFile,
    ids::{AckRange, PartitionId, SessionId},
    key::{KeyRange, RangeKey},
    ops::{NewNode, Write},
    quota::QuotaStep,
    trash::RemovedId,
};
use bytes::Bytes;

/// A transaction: coordinator's group and a number from its replicated counter (never reused).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TxnId {
    /// Coordinating partition.
    pub coordinator: PartitionId,
    /// Number.
    pub seq: u64,
}

/// What a participant is asked to check and lock (prepare) and to do (finish with commit). Messages name keys, never
/// partitions (PROTOCOL 17).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxnPart {
    /// The volume topology lock, kept by the owner of the root: only for directory moves that change the parent.
    Topology,
    /// Name `name` in `parent`, which names `child`, goes. The coordinator's own part of unlink and rename; it travels
    /// only after a split has moved the source directory away from the coordinator's group.
    Remove {
        /// Source directory; locked shared.
        parent: Ino,
        /// Name; locked exclusively.
        name: Name,
        /// Inode that loses the name.
        child: Ino,
        /// Its type.
        kind: FileKind,
    },
    /// Name `name` in `parent` will name `child`; replaces what is there if `replace`.
    Insert {
        /// Target directory; locked shared (rmdir locks it exclusively).
        parent: Ino,
        /// Name; locked exclusively.
        name: Name,
        /// Inode that gets the name; `Ino(0)` in the prepare of a spilled mkdir, whose commit carries the number.
        child: Ino,
        /// Its type.
        kind: FileKind,
        /// Existing entry allowed and replaced.
        replace: bool,
    },
    /// Name `name` in `parent` gets another inode in place of the one that it names (RENAME_EXCHANGE: one part for each
    /// name). The reply to prepare reports what it names. From feature level 4 on.
    Exchange {
        /// Directory; locked shared.
        parent: Ino,
        /// Name; locked exclusively.
        name: Name,
        /// Inode that it must name; `Ino(0)` = the coordinator does not know it.
        had: Ino,
        /// Inode that it gets; `Ino(0)` until the commit, when the coordinator knows it from the other part.
        child: Ino,
        /// Its type.
        kind: FileKind,
    },
    /// As [`TxnPart::Remove`], but a new whiteout takes the name (RENAME_WHITEOUT). From feature level 4 on.
    Whiteout {
        /// Source directory; locked shared.
        parent: Ino,
        /// Name; locked exclusively.
        name: Name,
        /// Inode that loses the name.
        child: Ino,
        /// Its type.
        kind: FileKind,
        /// Owner of the whiteout.
        uid: u32,
        /// Its group unless the directory is set-gid.
        gid: u32,
    },
    /// A new directory inode in the partition that owns `near` (spilled mkdir).
    MakeDirectory {
        /// Any key of the chosen partition (e.g. the start of its allocation range).
        near: RangeKey,
        /// Parent directory.
        parent: Ino,
        /// Bits incl. inherited set-gid.
        mode: Mode,
        /// Owner.
        uid: u32,
        /// Group.
        gid: u32,
        /// Depth hint.
        depth: u8,
        /// Project id.
        project: u32,
        /// Default access control list of the parent, empty = none. From feature level 5 on.
        default_acl: Bytes,
    },
    /// A new inode of another kind in the partition that owns `near`. From feature level 13 on.
    MakeFile {
        /// Any key of the chosen partition.
        near: RangeKey,
        /// What it is; no directory.
        node: NewNode,
        /// Bits; with a default access control list also those that the umask took.
        mode: Mode,
        /// Owner.
        uid: u32,
        /// Group.
        gid: u32,
        /// Project id.
        project: u32,
        /// Default access control list of the parent, empty = none.
        default_acl: Bytes,
    },
    /// A pristine file is freed, and a new inode may take its place. Always the coordinator's own part.
    Supersede {
        /// File.
        ino: Ino,
        /// Content of the new inode.
        by: Option<Box<ExternalFile>>,
    },
    /// One more name (link).
    AddLink {
        /// Inode.
        ino: Ino,
    },
    /// One name less (unlink, replaced target).
    DropLink {
        /// Inode.
        ino: Ino,
    },
    /// rmdir, or a directory replaced by rename: must be empty; locked exclusively.
    RemoveDirectory {
        /// Inode.
        ino: Ino,
    },
    /// A moved inode: ctime, and the parent pointer of a directory.
    Moved {
        /// Inode.
        ino: Ino,
        /// New parent (directories).
        parent: Ino,
    },
    /// As [`TxnPart::DropLink`] or [`TxnPart::RemoveDirectory`], and the trash keeps the name. From feature level 5 on.
    Discard {
        /// Inode.
        ino: Ino,
        /// Directory that the name was in.
        parent: Ino,
        /// The name.
        name: Name,
        /// The inode is a directory.
        directory: bool,
    },
    /// One more name, which the trash gives back. From feature level 5 on.
    Untrash {
        /// The removed name.
        id: RemovedId,
        /// User who asks for it.
        uid: u32,
        /// New parent (directories).
        parent: Ino,
    },
}

impl TxnPart {
    /// Key that routes the part.
    pub fn route(&self) -> RangeKey {
        match self {
            TxnPart::Topology => Ino::ROOT.into(),
            TxnPart::Remove { parent, .. }
            | TxnPart::Insert { parent, .. }
            | TxnPart::Exchange { parent, .. }
            | TxnPart::Whiteout { parent, .. } => (*parent).into(),
            TxnPart::MakeDirectory { near, .. } | TxnPart::MakeFile { near, .. } => *near,
            TxnPart::AddLink { ino }
            | TxnPart::DropLink { ino }
            | TxnPart::Supersede { ino, .. }
            | TxnPart::RemoveDirectory { ino }
            | TxnPart::Moved { ino, .. }
            | TxnPart::Discard { ino, .. } => (*ino).into(),
            TxnPart::Untrash { id, .. } => id.ino.into(),
        }
    }
}

/// A participant's reply to prepare, execute and finish.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct PartReply {
    /// The effect is durable here. False in the reply to prepare, and to an execute that could only be prepared
    /// (the replaced inode lives elsewhere): then commit or abort must follow.
    pub done: bool,
    /// Existing entry under the name (Insert, Exchange), if any.
    pub existing: Option<(Ino, FileKind)>,
    /// Inode concerned: made, linked, dropped, moved; attributes now (prepare) or afterwards (finish).
    pub attr: Option<Attr>,
}

/// Message between partitions. `floor`: every transaction of the coordinator below it is finished everywhere, so a late
/// duplicate below it is refused with TooOld (PROTOCOL 18).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TxnMessage {
    /// Transaction.
    pub txn: TxnId,
    /// Number of the part within the transaction.
    pub part: u32,
    /// Acknowledgement floor of the coordinator.
    pub floor: u64,
    /// Session of the client behind it (attach check is the coordinator's).
    pub session: SessionId,
    /// Tree of the coordinator's directory ([`crate::quota`]): names and links stay in it, else CrossDevice.
    pub project: u32,
    /// Step.
    pub step: TxnStep,
}

/// Step of a [`TxnMessage`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxnStep {
    /// Check, lock, remember. Reply: PartReply or the error that aborts. Errors are remembered, too: a late duplicate
    /// gets the same reply.
    Prepare(TxnPart),
    /// Prepare and commit in one: sent to the only remote participant when everything else is prepared, so that its
    /// reply is the decision of the transaction.
    Execute(TxnPart),
    /// Do it and unlock. Carries the part again, so that the message is self-contained for routing.
    Commit(TxnPart),
    /// Unlock. Also sent for parts whose prepare never arrived: then it only leaves a tombstone.
    Abort(RangeKey),
    /// No step of a transaction: the inode comes into the tree `project` of its directory. Conflict if it has changed
    /// since it had this stamp, so each copy has an effect at most once. From feature level 5 on.
    Enlist(Ino, Hlc),
}

impl TxnMessage {
    /// Key whose owner executes the step.
    pub fn route(&self) -> RangeKey {
        match &self.step {
            TxnStep::Prepare(p) | TxnStep::Execute(p) | TxnStep::Commit(p) => p.route(),
            TxnStep::Abort(key) => *key,
            TxnStep::Enlist(ino, _) => (*ino).into(),
        }
    }
}

/// What a session holds open in one partition while it rests there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rest {
    /// Session.
    pub session: SessionId,
    /// The leader's term in the upper half, its own count in the lower one. Older reports are void.
    pub number: u64,
    /// Inodes open there, all of them. None: the session rests no longer and may open any.
    pub held: Option<Vec<Ino>>,
    /// Highest [`crate::ops::Envelope::order`] among the opens of these: a close with a lower one came before.
    pub order: u64,
}

/// Bytes of a file that the leader has copied into a pack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PackedExtent {
    /// File.
    pub ino: Ino,
    /// The extent as it was when its bytes were read.
    pub extent: Extent,
}

/// Commands of masters and leaders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Internal {
    /// The leader has copied what it can of the external data of these files.
    CopiesEnded {
        /// Files.
        inos: Vec<Ino>,
        /// Stamp at which it began. A file that was queued again since stays queued.
        begun: Hlc,
    },
    /// First command of a new leader: later `prepare`s build on it; background work of the old term is void.
    TermStart,
    /// The master recorded (session, this partition); mutations of the session are accepted from now on.
    Attach {
        /// Session.
        session: SessionId,
        /// Token at that time.
        token: Token,
    },
    /// Raises the token (force-detach, sweeper); older tokens are Fenced.
    Fence {
        /// Session.
        session: SessionId,
        /// Lowest token still accepted.
        token: Token,
    },
    /// Ends the session: its orphans become free, later mutations are Stale at once. Each such command removes a batch
    /// of its locks, pins and replies, and aborts its undecided transactions. The reply is Conflict (send it again)
    /// until all of that is gone, so an OK means: nothing of this session changes this volume through this coordinator
    /// any more.
    EndSession {
        /// Session.
        session: SessionId,
        /// The masters ended it (its unreferenced objects may be swept), not a clean unmount.
        revoked: bool,
    },
    /// Client command that spans partitions: validate, lock and record the intent.
    TxnBegin {
        /// Who asked; the final reply is stored under its op id.
        caller: Caller,
        /// The request (Create of a spilled inode, Link, Unlink, Rename).
        write: Write,
        /// Partition choice of the leader for a spilled inode: recorded, so a retry keeps it.
        spill_to: Option<RangeKey>,
    },
    /// Coordinator: a participant replied to prepare or execute of part `part`.
    TxnPrepared {
        /// Transaction.
        txn: TxnId,
        /// Part.
        part: u32,
        /// The participant's reply.
        result: Result<PartReply, FsError>,
    },
    /// Coordinator: the leader's ancestry check (directory moves) found a new parent below its moved directory or not.
    TxnAncestry {
        /// Transaction.
        txn: TxnId,
        /// The move would make a cycle.
        cycle: bool,
    },
    /// Coordinator: a participant finished (commit or abort) part `part`.
    TxnFinished {
        /// Transaction.
        txn: TxnId,
        /// Part.
        part: u32,
        /// Attributes after the effect.
        reply: PartReply,
    },
    /// Participant: a step of a coordinator's transaction.
    Txn(TxnMessage),
    /// A session reported which orphans it holds open. Only in logs of earlier versions, as `FreeOrphans`.
    Pin {
        /// The session that replied.
        session: SessionId,
        /// Open there: pinned until released or the session ends.
        held: Vec<Ino>,
        /// Not open there (any more).
        released: Vec<Ino>,
    },
    /// Free orphans about which every session that could hold them has logged a reply, or has ended. Only in logs of
    /// earlier versions: [`Internal::FreeUnheld`] took its place.
    FreeOrphans {
        /// Inodes.
        inos: Vec<Ino>,
    },
    /// The leader of `term` knows that no session has these orphans open, and lets no session open them any more: the
    /// partition frees them. In another term the command does nothing.
    FreeUnheld {
        /// Inodes.
        inos: Vec<Ino>,
        /// Term of the leader that says so.
        term: u64,
    },
    /// What resting sessions hold open, so that the next leader need not ask them.
    Rest {
        /// One per session.
        sessions: Vec<Rest>,
    },
    /// Replies of an idle session that reached their receivers: each command removes a batch. Conflict (send it again)
    /// until all are gone.
    Acknowledge {
        /// Session.
        session: SessionId,
        /// Its token.
        token: Token,
        /// Numbers of the operations.
        acks: Vec<AckRange>,
    },
    /// Leader's background work: cut what is stored below the covers of files with more of it than one command cuts.
    ClearCovers {
        /// Inodes; those without covers are passed over.
        inos: Vec<Ino>,
    },
    /// Object bodies deleted from the store: their records and outbox entries go.
    ObjectsDeleted {
        /// Objects.
        objects: Vec<ObjectId>,
    },
    /// Outbox records that were delivered.
    OutboxDone {
        /// Sequence numbers.
        seqs: Vec<u64>,
    },
    /// The master granted another range of inode numbers.
    GrantRange {
        /// Range.
        range: KeyRange,
        /// Map generation that contains it.
        generation: u64,
    },
    /// Space credit that the master has delegated to this partition, in total (PROTOCOL 35); `u64::MAX` = unlimited.
    Credit {
        /// Bytes of extents.
        bytes: u64,
        /// Inodes.
        inodes: u64,
    },
    /// The masters give the root of a new volume to its owner. The partition changes only a root that is as it was born
    /// (root's, 0755, empty): a repetition that arrives late undoes nothing that a user has changed since.
    GiveRoot(RootDir),
    /// Corrects what `fusefs fsck` has found. From feature level 2 on.
    Mend(Mend),
    /// The leader is about to upload a pack, and wants a name for it. An earlier pack that is not finished is given up:
    /// what there is of it is deleted. From feature level 4 on.
    BeginPack,
    /// The pack is in the store: its bytes are those of these extents, one behind the other. Extents that have changed
    /// since stay as they are. Conflict if the pack was given up. Without extents it is given up now. From feature
    /// level 4 on.
    Pack {
        /// The name that BeginPack gave.
        object: ObjectId,
        /// At most `limits::PACK_EXTENTS_MAX`.
        extents: Vec<PackedExtent>,
    },
    /// Quotas. From feature level 5 on, and those of users and groups from 8 on.
    Quota(QuotaStep),
    /// For how long the trash keeps what is removed from now on, and what it has; 0 = it gives everything up. From
    /// feature level 5 on, as the next two.
    SetTrash {
        /// Milliseconds.
        keep_ms: u64,
        /// Map generation of the volume as of this command. After a newer one it is TooOld.
        generation: u64,
    },
    /// So much time has passed, as the leader of `term` has measured since it began or said so last: the trash gives up
    /// what it has kept for long enough, a batch per command. In another term the command does nothing.
    AgeTrash {
        /// Term of the leader that says so.
        term: u64,
        /// Milliseconds.
        ms: u64,
    },
    /// There is too little room: the trash gives up the oldest names, a batch per command, until it keeps no more than
    /// this.
    ShrinkTrash {
        /// Removed names.
        names: u64,
        /// Bytes allocated by inodes without another name.
        bytes: u64,
    },
    /// The leader of `term` takes a delegation from a session that does not respond: others may change its directories
    /// from now on. In another term the command does nothing.
    Revoke {
        /// Number of the delegation.
        delegation: u64,
        /// Term of the leader that says so.
        term: u64,
    },
    /// Raises the group's feature level.
    SetLevel {
        /// New level.
        level: u32,
    },
    /// Compare replicas: every replica computes its digest at this index and reports it.
    Digest {
        /// Cut time.
        at: Hlc,
    },
}
