//! The driver's Kubernetes half against an API server double: real HTTP, real watches, and every fault that networks
//! have.
#![cfg(target_os = "linux")]

mod attachments;
mod chaos;
mod collect;
mod double;
mod election;
mod events;
mod finder;
mod golden;
mod kills;
mod masters;
mod reconcile;
mod shortage;
mod watches;
