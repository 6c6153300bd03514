//! Metanode: hosts the raft groups of partitions and serves them.
//!
//! [`Metanode`] is the core: it takes and returns `fusefs-types`, so that the simulation drives it. [`Server`] puts it
//! behind one port. `serve` replies to clients, masters and other metanodes; `work` runs in the background. Both are
//! built on `node`, which finds the replica that owns a key. `replica` is what a partition keeps here; `outside` calls
//! other servers.

mod advice;
mod events;
mod heap;
mod identity;
mod image;
mod inline_budget;
mod known;
mod loads;
mod memory_limit;
mod node;
mod outside;
pub mod problems;
mod replica;
pub mod room;
mod serve;
mod server;
mod settings;
mod staging;
mod work;

pub use heap::use_one_arena;
pub use identity::{Identity, IdentityError};
pub use image::{LoadedPoint, read_image};
pub use node::{Metanode, MetanodeComponents, NodeIdentity};
pub use replica::machine::PartitionMachine;
pub use serve::metrics::metric_list;
pub use serve::stream::{EventReplies, EventStream};
pub use server::{Server, ServerComponents};
pub use settings::{Injected, MetanodeSettings, StartError};
