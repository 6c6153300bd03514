//! Master: keeps nodes, stores, volumes, the partition map and sessions, replicated by one raft group. One port serves
//! gRPC for components, HTTP/JSON for people, and raft between masters.

mod access;
mod calls;
pub mod catalogs;
mod clients;
pub mod core;
mod entrance;
mod expiring;
mod healing;
mod history;
pub mod http;
mod key_check;
mod key_survey;
pub mod log;
mod machine;
mod marker;
pub mod members;
mod memory;
mod metrics;
mod opening;
mod outbound;
pub mod outside;
mod owner_note;
mod probes;
pub mod raft;
mod reconcile;
mod removed;
mod role;
pub mod rpc;
mod server;
pub mod settings;
mod store_uses;
mod stores;
mod strangers;
mod successors;
mod vitals;
mod volume_keys;

pub use crate::core::Core;
pub use access::NodeProofs;
pub use machine::MasterMachine;
pub use metrics::metric_list;
pub use outbound::GrpcOutside;
pub use outside::{Outside, Unreachable};
pub use server::{Server, ServerComponents, StartError};
pub use settings::{MasterSettings, SettingsError};
pub use successors::NodeSuccession;
