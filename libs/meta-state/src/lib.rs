//! A partition as a pure state machine: no async, no I/O, no clock, no randomness, no protobuf.
//!
//! `Partition` is a value; [`Partition::apply`] is the only way it changes. `record` holds what is stored, `ops` what
//! clients ask, `session` exactly-once and fences, `txn` operations over several partitions, `gc` orphans and dead
//! objects, `fsck` finds records that do not fit together, `tree` counts files, `delegate` is about directories that a
//! client has for itself, and `answered` about what it has done there. Only [`Holders`], [`LockQueue`],
//! [`LockReleases`], [`NameLeases`] and [`CallBacks`] are not replicated: what a leader knows about open files, about
//! calls that wait for locks or gave them up, about names that clients believe, and about requests that wait for a
//! client's directories. [`Shadow`] is what such a client has of a partition.
//!
//! No module needs one that needs it. From the ground up: `codec`, `record`, `store`, `partition`, `command`, `locks`,
//! then `session`, `delegate`, `ops`, `txn`, `gc`, `fsck` and `answered`, and `apply` and `shadow` on top.

mod answered;
pub mod apply;
mod block;
mod block_index;
mod call_backs;
mod changes;
pub mod codec;
mod command;
mod delegate;
mod faults;
pub mod fsck;
pub mod gc;
mod holders;
mod leases;
mod lock_queue;
mod lock_releases;
mod locks;
mod merge;
pub mod ops;
pub mod partition;
mod read_leases;
mod reborn;
pub mod record;
pub mod session;
mod shadow;
mod snapshot;
pub mod store;
mod stranded;
#[cfg(feature = "test-hooks")]
pub mod testing;
mod tree;
pub mod txn;
mod unclaimed;
mod undo;

pub use apply::{LEVEL, level_of, level_of_write};
pub use call_backs::CallBacks;
pub use changes::ChangeRing;
pub use command::{Applied, BlobPart, BlobPut, BlobRef, CommandOutcome, Cx, InternalReply, LogPos, WritePlan};
pub use delegate::{Asked, Lent};
#[doc(hidden)]
pub use faults::Faults;
pub use fsck::{FsckReport, fsck_volume};
pub use holders::{Holders, Judgement, Opened};
pub use leases::{NameChange, NameLeases};
pub use lock_queue::{LockQueue, PATIENCE_MS, PLACE_MS, WantedLock};
pub use lock_releases::LockReleases;
pub use partition::{Meta, Partition, PartitionConfig, Tables};
pub use read_leases::{
    ChangeAuthor, CommandAdmission, CommandTicket, Footprint, NarrowLeaseBug, NarrowLeases, PartitionLeases,
    READ_LEASE_QUIET_MS,
};
pub use shadow::{Shadow, ShadowAnswer, TentativeAnswer};
pub use snapshot::{CHANGES_LEVEL, Restoring};
pub use txn::Work;
pub use unclaimed::UnclaimedFiles;
