//! The engines of the administrative commands: backups, the check of a volume, quotas, the trash and the like.
//!
//! This crate sits above the servers and the client. It reaches the outside through an [`Environment`] and returns
//! reports. It neither prints nor parses arguments: warnings and progress go to an [`Observer`].

pub mod backup;
mod client;
mod environment;
pub mod externals;
#[cfg(target_os = "linux")]
pub mod files;
pub mod fsck;
pub mod import_copy;
pub mod loads;
pub mod points;
pub mod progress;
pub mod removal;
pub mod scrape;

pub use client::{AdminClient, LeaderError, PATIENCE, volume_in};
pub use environment::{Environment, StoreOpener, store_place};
pub use progress::{Meter, Observer};
