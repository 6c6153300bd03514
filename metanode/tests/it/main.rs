//! The core of metanodes in one process: simulated disks, memory networks, a scripted master, paused time.

mod auth;
mod background;
mod delegations;
mod faults;
mod fsck;
mod leases;
mod local;
mod locks;
mod packs;
mod replicas;
mod room;
mod serve;
mod server;
mod small;
mod staging;
mod transactions;
mod trash;
mod wires;
mod world;
