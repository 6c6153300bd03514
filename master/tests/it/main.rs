//! Tests of the master: its core on a log without raft (paused time), then the service with raft on real ports.

mod core_access;
mod core_auth;
mod core_clients;
mod core_detach;
mod core_eviction;
mod core_faults;
mod core_growth;
mod core_level;
mod core_lost;
mod core_masters;
mod core_moves;
mod core_recover;
mod core_sessions;
mod core_spread;
mod core_stores;
mod core_token_sessions;
mod core_tokens;
mod core_volumes;
mod fake;
mod group;
mod page;
mod service;
