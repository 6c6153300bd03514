//! The node half: one mount per volume at its staging path, a bind mount per pod.
//!
//! [`plan`] decides (pure functions over records, mountinfo and the request), [`engine`] does it, [`records`] remembers
//! it through any crash, [`recover`] repairs what was lost. Nothing here looks at a mount's path in this process:
//! mountinfo says what is mounted, and everything that may wait for a mount runs in a disposable process ([`helper`]).
//! The mounts themselves are made by a [runtime](crate::runtime), of which the node half knows only the contract.

pub mod announce;
pub mod attachments;
pub(crate) mod contract;
pub mod engine;
pub mod health;
pub mod helper;
mod journals;
pub mod lost_records;
pub mod model;
pub mod mounts;
pub mod options;
pub mod paths;
pub mod plan;
pub mod records;
pub mod recover;
mod retire;
pub mod room;
pub mod service;

pub use engine::{NodeEngine, NodeSettings};
pub use service::NodeService;

use crate::Fault;

/// What the node's own kernel or disk refused. Not final: the orchestrator must not forget the volume.
pub(crate) fn io_fault(what: impl std::fmt::Display, error: &std::io::Error) -> Fault {
    Fault::unavailable(format!("{what}: {error}"))
}
