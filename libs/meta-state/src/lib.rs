//! A partition as a pure state machine: no async, no I/O, no clock, no randomness, no protobuf.
//!
//! `Partition` is a value; [`Partition::apply`] is the only way it changes. `record` holds what is stored, `ops` the
//! clients' operations, `session` exactly-once and fences, `txn` operations over several partitions, and `gc` orphans
//! and dead objects. `fsck` finds records that do not fit together, `tree` counts files, `delegate` manages delegated
//! directories, and `write_behind` applies what a client has done in them. Only [`OpenFileTable`], [`LockQueue`],
//! [`LockReleases`], [`NameLeases`] and [`Recalls`] are not replicated: they are what a leader knows about open files,
//! about calls that wait for locks or gave them up, about names that clients cache, and about requests that wait for
//! delegated directories. [`Shadow`] is what a delegate has of a partition.
//!
//! No module needs one that needs it. From the ground up: `codec`, `record`, `store`, `partition`, `command`, `locks`,
//! then `session`, `delegate`, `ops`, `txn`, `gc`, `fsck` and `write_behind`, and `apply` and `shadow` on top.

pub mod apply;
mod behaviour;
mod block;
mod block_index;
mod changes;
mod cloned;
pub mod codec;
mod command;
mod delegate;
mod faults;
pub mod fsck;
pub mod gc;
mod history;
mod leases;
mod lock_queue;
mod lock_releases;
mod locks;
mod open_files;
pub mod ops;
pub mod partition;
mod read_leases;
mod recalls;
pub mod record;
pub mod session;
mod shadow;
mod snapshot;
pub mod store;
#[cfg(feature = "test-hooks")]
pub mod testing;
mod tree;
pub mod txn;
mod unclaimed;
mod undo;
mod write_behind;

pub use apply::{LEVEL, level_of};
pub use behaviour::Behaviour;
pub use changes::ChangeRing;
pub use command::{Applied, BlobPart, BlobPut, BlobRef, CommandOutcome, Cx, InternalReply, LogPos, WritePlan};
pub use delegate::{Asked, DelegatedDir};
#[doc(hidden)]
pub use faults::Faults;
pub use fsck::{FsckReport, fsck_volume};
pub use leases::{NameChange, NameLeases};
pub use lock_queue::{LockQueue, PATIENCE_MS, PLACE_MS, WantedLock};
pub use lock_releases::LockReleases;
pub use open_files::{Judgement, OpenFileTable, Opened};
pub use partition::{Meta, Partition, PartitionConfig, Tables};
pub use read_leases::{
    ChangeAuthor, CommandAdmission, CommandTicket, Footprint, NarrowLeaseBug, NarrowLeases, PartitionLeases,
    READ_LEASE_QUIET_MS,
};
pub use recalls::Recalls;
pub use shadow::{Shadow, ShadowReply, TentativeReply};
pub use snapshot::Restoring;
pub use txn::Work;
pub use unclaimed::UnclaimedFiles;
