//! The masters' state as a pure value: commands in, outcomes out. No clock, no randomness, no I/O, no async.
//!
//! [`ClusterState::apply`] is deterministic and total: the same commands in the same order give the same state on every
//! master, and a command that makes no sense is a [`Reject`] that changes nothing. Placement is a function that returns
//! a plan ([`placement`]); the leader proposes it, `apply` checks it.

mod apply;
mod backups;
pub mod by_partition;
pub mod codec;
pub mod command;
pub mod family;
pub mod growth;
pub mod heal;
pub mod history;
pub mod level;
pub mod markers;
pub mod placement;
mod point_notes;
pub mod record;
mod snapshot;
mod token_uses;
pub mod valid;
mod view;

pub use apply::{CloneShape, GrowthBugs, sources::path_below_alias};
pub use backups::CloneOrigin;
pub use command::{Applied, ClusterCommand, ClusterOutcome, Reject};
pub use family::BranchId;
pub use level::LEVEL;
pub use snapshot::{SnapshotError, added_after};
pub use view::store_place;

use codec::pack_struct;
use fusefs_types::{
    ClusterId, NodeId, PartitionId, ReplicaId, SessionId, StoreId, VolumeId,
    cluster::{Duty, NodeRecord, Publication, SourceRecord, StoreRecord, StoreSts},
    hooks::ForTests,
};
use record::{AccessRecord, Doomed, Move, Partition, PublicationKey, Session, Sweep, Volume};
use std::collections::BTreeMap;

/// Everything the masters agree on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterState {
    cluster: ClusterId,
    next_volume: u64,
    next_partition: u64,
    next_replica: u64,
    next_store: u32,
    nodes: BTreeMap<NodeId, NodeRecord>,
    stores: BTreeMap<StoreId, StoreRecord>,
    volumes: BTreeMap<VolumeId, Volume>,
    partitions: BTreeMap<PartitionId, Partition>,
    sessions: BTreeMap<SessionId, Session>,
    sweeps: BTreeMap<SessionId, Sweep>,
    doomed: BTreeMap<ReplicaId, Doomed>,
    attachments: BTreeMap<(VolumeId, String), u64>,
    mounters: BTreeMap<String, u64>,
    publications: BTreeMap<PublicationKey, Publication>,
    /// For new volumes that name no store; 0 = none.
    default_store: StoreId,
    /// Level of log commands that all masters know ([`level`]).
    level: u32,
    moves: BTreeMap<PartitionId, Move>,
    /// What is meant to become of metanodes.
    duties: BTreeMap<NodeId, Duty>,
    /// Replicas that an operator wants for the partitions of a volume.
    wishes: BTreeMap<VolumeId, u32>,
    /// Zones of metanodes that have one.
    zones: BTreeMap<NodeId, String>,
    /// Access tokens by their ids.
    tokens: BTreeMap<u64, AccessRecord>,
    /// First volume whose objects have a prefix of their own; 0 = none has.
    prefixes_from: VolumeId,
    /// Where mounts of a store get keys for their volume alone. Those of other stores get the store's own.
    sts: BTreeMap<StoreId, StoreSts>,
    /// Restore points.
    backups: backups::Backups,
    /// Partitions that volumes are to gain.
    additions: record::Additions,
    point_notes: point_notes::PointNotes,
    /// Sessions that ended for their silence, oldest first.
    expired: Vec<(SessionId, VolumeId)>,
    /// By name. `snapshot.rs` appends them.
    sources: BTreeMap<String, SourceRecord>,
    /// `snapshot.rs` appends them from [`level::TOKEN_USES`] on.
    token_uses: token_uses::TokenUses,
    /// `snapshot.rs` appends them from [`level::VOLUME_MARKERS`] on.
    markers: std::collections::BTreeSet<markers::MarkerPlace>,
    /// See [`ClusterState::plain_text`]. `snapshot.rs` appends it from [`level::PLAIN_TEXT`] on.
    plain_text: Option<bool>,
    /// In no snapshot.
    #[doc(hidden)]
    pub injected: ForTests<GrowthBugs>,
}

pack_struct!(ClusterState {
    cluster,
    next_volume,
    next_partition,
    next_replica,
    next_store,
    nodes,
    stores,
    volumes,
    partitions,
    sessions,
    sweeps,
    doomed,
    attachments,
    mounters,
    publications,
    default_store,
    level,
    moves,
    duties,
    wishes,
    zones,
    tokens,
    prefixes_from,
    sts,
    backups,
    additions,
    point_notes,
    expired,
    injected,
} without sources, token_uses, markers, plain_text);

impl Default for ClusterState {
    fn default() -> Self {
        ClusterState::new()
    }
}

impl ClusterState {
    /// An empty cluster without a name. Numbers start at 1: 0 is "none" everywhere, and group 0 is that of the masters.
    pub fn new() -> Self {
        ClusterState {
            cluster: ClusterId(0),
            next_volume: 1,
            next_partition: 1,
            next_replica: 1,
            next_store: 1,
            nodes: BTreeMap::new(),
            stores: BTreeMap::new(),
            volumes: BTreeMap::new(),
            partitions: BTreeMap::new(),
            sessions: BTreeMap::new(),
            sweeps: BTreeMap::new(),
            doomed: BTreeMap::new(),
            attachments: BTreeMap::new(),
            mounters: BTreeMap::new(),
            publications: BTreeMap::new(),
            default_store: StoreId(0),
            level: level::FIRST,
            moves: BTreeMap::new(),
            duties: BTreeMap::new(),
            wishes: BTreeMap::new(),
            zones: BTreeMap::new(),
            tokens: BTreeMap::new(),
            prefixes_from: VolumeId(0),
            sts: BTreeMap::new(),
            backups: backups::Backups::default(),
            additions: record::Additions::default(),
            point_notes: point_notes::PointNotes::default(),
            expired: Vec::new(),
            sources: BTreeMap::new(),
            token_uses: token_uses::TokenUses::default(),
            markers: Default::default(),
            plain_text: None,
            injected: ForTests::default(),
        }
    }
}
