//! Tests of the meta-partition. `util` drives one partition as a leader would; `model` compares it with a simple tree.

mod acl;
mod answered;
mod bounded;
mod cluster;
mod data;
mod delegations;
mod flock;
mod fuzz;
mod imports;
mod lock_queue;
mod merge;
mod model;
mod names;
mod narrow_leases;
mod owners;
mod packs;
mod quotas;
mod read_leases;
mod reads;
mod rename;
mod small;
mod snapshot;
mod store;
mod tentative;
mod trash;
mod util;
