//! Serves the requests of clients, masters and other metanodes.

mod attach;
mod audit;
mod check;
mod commands;
mod limits;
mod members;
pub(crate) mod metrics;
mod open_entry;
mod peer;
mod points;
mod read;
mod read_lease;
mod recall;
mod reply;
pub(crate) mod rpc;
mod sign;
mod spill;
pub(crate) mod stream;
mod supersede;
mod write;
mod write_behind;
