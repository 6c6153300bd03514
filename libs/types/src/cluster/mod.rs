//! The master's state and requests: nodes, stores, volumes, partition maps, sessions. `proto` converts these,
//! `cluster-state` keeps them, `meta-client` and `metanode` request them, the HTTP API shows them as JSON.

pub mod backup;
mod calls;
mod coding;
mod estimate;
pub mod eviction;
mod members;
mod nodes;
mod overview;
pub mod point_call;
mod rights;
mod room;
mod secret_key;
mod sessions;
mod sources;
mod sse;
mod stores;
mod tokens;
mod verdict;
mod volumes;

pub use crate::{
    problems::{Fault, NodeFault},
    publish::{AccessMode, Publication, PublishSpec},
    space::{LeaseGrant, VolumeSpace},
};
pub use calls::*;
pub use coding::*;
pub use members::*;
pub use nodes::*;
pub use overview::*;
pub use rights::*;
pub use room::*;
pub use secret_key::*;
pub use sessions::*;
pub use sources::*;
pub use sse::*;
pub use stores::*;
pub use tokens::*;
pub use verdict::*;
pub use volumes::*;
