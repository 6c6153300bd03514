//! The client side of the metadata services: transport, session, partition map, and the one retry loop of the project.
//!
//! [`MetaClient`] serves one mount; [`MasterClient`] is for everything that talks to masters only. Both see the network
//! through [`Transport`], so that the simulation can replace it.

mod acks;
mod backoff;
mod callers;
mod client;
mod cluster_clock;
mod counters;
mod detour;
mod edges;
mod events;
mod grpc;
mod lease;
mod leased_reads;
mod maps;
mod master;
mod read_leases;
mod reopen;
mod retry;
mod routes;
mod sender;
mod session;
mod settings;
mod signing;
mod state;
#[cfg(feature = "test-hooks")]
mod strict;
mod task;
mod tell;
mod transport;
mod uplink;
mod waits;

pub use client::{Components, MetaClient, RECOUNT_EVERY};
pub use cluster_clock::ClusterClock;
pub use counters::RpcCounters;
pub use events::SessionListener;
pub use fusefs_types::ops::FEATURE_LEVEL;
pub use grpc::GrpcTransport;
pub use master::MasterClient;
#[doc(hidden)]
pub use read_leases::ReadLeaseBug;
pub use settings::MetaSettings;
#[cfg(feature = "test-hooks")]
pub use strict::{Strict, passes};
pub use transport::{CallError, EventStream, MapStream, ServerEvents, Transport};
