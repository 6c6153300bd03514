//! Sessions of clients.

use super::{
    stores::{StoreCredentials, StoreRecord},
    volumes::{VolumeMap, VolumeRecord},
};
use crate::{ClusterId, Ino, MountId, PartitionId, SessionId, Token, VolumeId};
use bytes::Bytes;

/// A client asks for a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionRequest {
    /// Volume name.
    pub volume: String,
    /// Kernel connection.
    pub mount: MountId,
    /// Resume this session (0 = a new one).
    pub session: SessionId,
    /// Token: attach generation as granted (0 = not CSI), incarnation of this process.
    pub token: Token,
    /// Host name and pid, for display.
    pub client: String,
    /// Read-only mount.
    pub read_only: bool,
}

/// Everything a client needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionGrant {
    /// Cluster.
    pub cluster: ClusterId,
    /// Session.
    pub session: SessionId,
    /// Token to use.
    pub token: Token,
    /// Secret that authenticates the session's RPCs at metanodes and masters.
    pub secret: Bytes,
    /// Lease from now.
    pub lease_ms: u64,
    /// Volume.
    pub volume: VolumeRecord,
    /// Map.
    pub map: VolumeMap,
    /// Store.
    pub store: StoreRecord,
    /// Its secrets.
    pub credentials: StoreCredentials,
    /// Root inode of the mount.
    pub root: Ino,
    /// Bytes and inodes delegated (u64::MAX = unlimited).
    pub credit: (u64, u64),
}

/// A session as users see it and as partitions request it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionStatus {
    /// Session.
    pub session: SessionId,
    /// Volume.
    pub volume: VolumeId,
    /// Token.
    pub token: Token,
    /// Client text.
    pub client: String,
    /// Lease still valid.
    pub leased: bool,
    /// Milliseconds since the last sign of life; a new leading master counts from its own beginning.
    pub silent_ms: u64,
    /// Partitions it is attached to.
    pub attached: Vec<PartitionId>,
    /// It is ending: some partitions that know it have not confirmed the end yet.
    pub ending: bool,
    /// None: the masters have not recorded its credential.
    pub access: Option<SessionAccess>,
}

/// The credential that a session presented last.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionAccess {
    /// ID of the access token; 0 = it was the cluster token or a mount token.
    pub token: u64,
    /// Name of the access token.
    pub name: String,
    /// The token was revoked, so servers refuse the session until it presents a valid one.
    pub suspended: bool,
}

impl SessionStatus {
    /// See [`SessionAccess::suspended`].
    pub fn is_suspended(&self) -> bool {
        self.access.as_ref().is_some_and(|access| access.suspended)
    }
}

/// Digest of a set of suspended sessions, never 0. Their IDs are random, so a sum is enough.
pub fn suspension_digest<'a>(sessions: impl IntoIterator<Item = &'a SessionId>) -> u64 {
    sessions.into_iter().fold(1, |sum: u64, session| sum.wrapping_add(session.0 as u64)).max(1)
}

/// What a session has had a metanode do since that started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct SessionLoad {
    /// Session.
    pub session: SessionId,
    /// Read RPCs.
    pub reads: u64,
    /// Changes.
    pub writes: u64,
    /// File data in its commits, wherever the bytes are.
    pub bytes: u64,
    /// How long its requests kept threads of the metanode busy, in nanoseconds.
    pub busy_ns: u64,
}
