//! Finds records that cannot be true together, and corrects what is safe
//! (`docs/design/metadata.md`).
//!
//! - [`Partition::fsck_alone`](crate::Partition::fsck_alone): what no other partition has a part in.
//! - [`VolumeCheck`]: names, link counts and parents across all partitions, while clients work. It produces queries for
//!   the partitions, [`Partition::check`](crate::Partition::check) replies, and neither keeps much in memory.
//! - [`Partition::fsck`](crate::Partition::fsck) and [`fsck_volume`]: both checks at rest and in memory, for tests and
//!   simulations.

mod alone;
mod climb;
mod closer;
mod contradiction;
mod first;
mod mend;
mod replies;
mod sessions;
mod sums;
mod volume;
mod whole;

pub(crate) use mend::mend;

pub use contradiction::Contradiction;
pub use sessions::{UnknownSession, unknown_sessions};
pub use volume::{CheckReport, CheckStep, VolumeCheck};
pub use whole::{FsckReport, fsck_volume};

#[cfg(test)]
mod tests;
