//! The vfs on one real partition in this process, and a real mount of the same.

#![recursion_limit = "256"] // the model nests many futures

mod acls;
mod atimes;
mod attributes;
mod cache;
mod closes;
mod cluster;
mod data;
mod delegations;
mod handovers;
#[cfg(target_os = "linux")]
mod interrupts;
#[cfg(target_os = "linux")]
mod kmount;
mod large_directories;
mod leases;
#[cfg(target_os = "linux")]
mod linux;
mod local;
mod lock_cycles;
mod locks;
#[cfg(target_os = "linux")]
mod mounted;
#[cfg(target_os = "linux")]
mod privileges;
mod quotas;
#[cfg(target_os = "linux")]
mod renewed_names;
mod restarts;
#[cfg(target_os = "linux")]
mod resume;
mod rng;
mod staged_files;
mod trash;
mod tree;
mod two;
#[cfg(target_os = "linux")]
mod under_way;
mod workload;
