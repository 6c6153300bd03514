//! The client: a kernel-free [`vfs`] (files, directories, handles, caches), the FUSE adapter under [`fuse`], and the
//! process that serves a mount with both.
//!
//! `vfs` takes its own request type and talks to metadata through the trait [`Meta`] and file data through `DataPath`,
//! so that tests, the simulation and other gateways drive it without a kernel. `fuse` only translates. `client` is the
//! process `fusefs client` of a mount, whose other processes are in `fusefs_mount_host`; [`DirectClient`] is a mount
//! that has no others. With [`delegations`] between `vfs` and the metadata client, a mount acknowledges changes of
//! names locally.

/// Standard error may be a pipe that is closed by now, as after `fusefs mount ... 2>&1 | head`. The standard library's
/// macro panics then, and the mount has to go on.
#[cfg(target_os = "linux")]
macro_rules! eprintln {
    ($($text:tt)*) => {{
        let _ = std::io::Write::write_fmt(&mut std::io::stderr(), format_args!("{}\n", format_args!($($text)*)));
    }};
}

mod alone;
#[cfg(target_os = "linux")]
pub mod client;
pub mod delegations;
mod direct;
mod expiry;
#[cfg(any(target_os = "linux", feature = "macfuse"))]
pub mod fuse;
pub mod meta;
mod nfs;
pub mod root;
pub mod session;
mod store_keys;
pub mod subdirectory;
pub mod times;
pub mod vfs;

pub use direct::{DirectClient, DirectEnd};
pub use meta::Meta;
pub use nfs::UnmountedNfs;
#[cfg(target_os = "linux")]
pub use nfs::is_nfs_served;
pub use session::{ClientError, ClientSettings};
pub use vfs::{Vfs, VfsSettings};
