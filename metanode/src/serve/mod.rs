//! Answers to clients, masters and other metanodes.

mod answered;
mod attach;
mod audit;
mod call_back;
mod check;
mod limits;
mod members;
pub(crate) mod metrics;
mod open_entry;
mod orders;
mod peer;
mod points;
mod read;
mod read_lease;
mod reply;
pub(crate) mod rpc;
mod spill;
pub(crate) mod stream;
mod supersede;
mod write;
