//! What the masters' page shows besides the cluster info.

use super::SessionStatus;
use crate::{VolumeId, problems::Fault};

/// Mounts in an [`Overview`]. Those with faults come first, so the others may be missing.
pub const MOUNTS_SHOWN: usize = 200;
/// Faults of one mount in it.
pub const MOUNT_FAULTS_SHOWN: usize = 4;

/// Mounts, and the last hour.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Overview {
    /// At most [`MOUNTS_SHOWN`].
    pub mounts: Vec<MountStatus>,
    /// How many there are.
    pub mounts_all: u64,
    /// Points of the last hour, the oldest first. They begin with the leading master.
    pub history: Vec<HistoryPoint>,
    /// How long ago `before` was.
    pub before_ms: u64,
    /// What each volume used then: bytes that count against its capacity.
    pub before: Vec<(VolumeId, u64)>,
    /// The background jobs of the leading master.
    pub jobs: Vec<JobStatus>,
}

/// A background job of one server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JobStatus {
    /// Its name.
    pub name: String,
    /// Failed attempts since the server started.
    pub failures: u64,
    /// How long ago it last ran without a failed item; None = never.
    pub success_ms: Option<u64>,
}

/// A mount as the page shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MountStatus {
    /// Its session, without the partitions.
    pub session: SessionStatus,
    /// What it waits for and whom it does not reach: at most [`MOUNT_FAULTS_SHOWN`].
    pub faults: Vec<Fault>,
}

/// All volumes at a moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistoryPoint {
    /// How long ago that was.
    pub ago_ms: u64,
    /// Changes by clients since the point before.
    pub operations: u64,
    /// Bytes that count against the capacities.
    pub used: u64,
    /// Bytes of all objects in the stores.
    pub stored: u64,
}
