//! Tests on whole clusters. Those of one file: `scripts/test wires::`.
//!
//! Each test needs a process of its own: `wires` starts this executable again in another network.

mod acls;
mod backup;
mod barriers;
mod coherence;
mod costs;
mod csi_sanity;
mod delegations;
mod disk_cache;
mod disks;
mod documents;
mod far_store;
mod flags;
mod formats;
mod growth;
mod heal;
mod hostile;
mod leases;
mod locks;
mod looks;
mod main_job;
mod masters;
mod mount;
mod odd;
mod page;
mod pauses;
mod programs;
mod quotas;
mod recover;
mod rotation;
mod s3double;
mod small_files;
mod soak;
mod strangers;
mod supervise;
mod terminal;
mod tls;
mod trash;
mod users;
mod volume_keys;
mod wires;
mod write_behind;
