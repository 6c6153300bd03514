//! The masters' Raft group: its log, its state machine and its membership.

pub mod log;
pub(crate) mod machine;
pub mod members;
pub mod raft;
