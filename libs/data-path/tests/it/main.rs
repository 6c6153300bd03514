//! Tests of the data path from outside. Everything runs under paused time except stores and disks.

mod appends;
#[cfg(feature = "s3")]
mod connections;
mod disk_cache;
mod failures;
mod format;
mod health;
mod hedge;
mod journal;
mod memory;
mod model;
mod narrow;
mod read_ahead;
mod read_waste;
mod reads;
mod renewed;
mod rig;
mod staging;
mod stores;
mod writes;
