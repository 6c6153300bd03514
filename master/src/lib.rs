//! Master: keeps nodes, stores, volumes, the partition map and sessions, replicated by one raft group. One port serves
//! gRPC for components, HTTP/JSON for users, and raft between masters.

mod calls;
pub mod core;
pub mod http;
mod memory;
mod metrics;
pub mod outside;
mod reconcile;
pub mod replication;
pub mod rpc;
mod server;
pub mod settings;
mod stores;

pub use crate::core::{Core, security::access::NodeProofs, successors::NodeSuccession};
pub use fusefs_cluster_state::path_below_alias;
pub use fusefs_points::{catalogs, keyrings};
pub use metrics::metric_list;
pub use outside::{Outside, Unreachable, grpc::GrpcOutside};
pub use replication::machine::MasterMachine;
pub use server::{Server, ServerComponents, StartError};
pub use settings::{MasterSettings, SettingsError};
