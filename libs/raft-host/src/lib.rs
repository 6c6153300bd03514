//! Raft for masters and metanodes: many groups per process, one log per disk, one network stream per pair of nodes.
//! The only crate that names openraft and the log.
//!
//! [`Host::open`] finds the groups on a [`Disk`] and runs them; [`Group::propose`] replicates a command to the
//! [`Machine`], [`Group::read_barrier`] makes the next [`Group::read`] linearizable.
//! The rules are in `docs/design/replication.md`.

mod api;
#[cfg(feature = "test-hooks")]
#[doc(hidden)]
pub mod bench;
mod bootstrap;
mod census;
mod checkpoint;
mod clocks;
mod codec;
mod degraded;
mod disk;
mod erased;
mod fitness;
mod group;
mod hard_state;
mod hibernation_table;
mod host;
mod join;
mod leave;
mod links;
mod load;
mod log;
mod machine;
mod net;
mod pace;
mod raft;
mod reach;
mod recover;
mod replay;
mod retry;
mod revive;
mod roster;
mod runtime;
mod schedule;
mod seed;
mod store;
mod superblock;
mod tend;
#[cfg(test)]
mod tests;

pub use api::{
    ChangeError, Changes, DiskHealth, DiskRoom, Frozen, GroupSpec, GroupStats, GroupStatus, HostError, HostSettings,
    Injected, LogPos, LogStats, Machine, MakeMachine, ProposeError, SYNC_ENDS, Stop, Timers,
};
pub use bootstrap::{JoinMode, Standing};
pub use disk::{Disk, DiskFile, INJECTED_DISKS, RealDisk, close_aside};
#[cfg(any(test, feature = "test-hooks"))]
pub use disk::{SimDisk, SimFault};
pub use fitness::Unfit;
pub use group::Group;
pub use host::{Host, HostComponents};
pub use links::{EDGE_FAULT, TOKEN_FAULT};
pub use net::{GrpcNet, GrpcServer, GrpcSettings, NetError, PeerHandler, PeerNet, PeerReply, PeerRequest, PeerService};
#[cfg(any(test, feature = "test-hooks"))]
pub use net::{MemNet, MemNetSettings};
pub use superblock::Superblock;
