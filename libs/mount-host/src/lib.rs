//! The processes of a mount around its client: who mounts, who restarts whom, and what they hand to each other.
//!
//! - [`point`]: the mount point: mounting as root or through fusermount3, unmounting, copies in other places.
//! - [`keeper`]: the process that keeps copies of a mount's descriptors, and the messages between all of them.
//! - [`supervisor`]: the process that mounts, watches over the client and restarts it, also as a mount host.
//! - [`mounter`]: the node plugin's side of a mount host: it mounts and hands over.
//! - [`items`] are what they keep for each other, [`dirs`] where journals and sockets are, [`control`] and
//!   [`condition`] what other commands request of a mount, [`counts`] what its client counts, [`live`] what it reports
//!   at the moment of a query.
//! - [`nfs_restart`]: the supervisor of an NFS mount, and [`end_signals`]: the signals that unmount.
//! - [`sys`]: descriptors over sockets, and the other system calls that no crate wraps.
//! - [`memory`]: how much of it a mount may use, and on what.
//!
//! The client itself is `fuse-client`. Nothing here speaks the kernel's protocol, knows files, or uses a network.

/// Standard error may be a pipe that is closed by now, as after `fusefs mount ... 2>&1 | head`. The standard library's
/// macro panics then, and the mount has to go on.
#[cfg(target_os = "linux")]
macro_rules! eprintln {
    ($($text:tt)*) => {{
        let _ = std::io::Write::write_fmt(&mut std::io::stderr(), format_args!("{}\n", format_args!($($text)*)));
    }};
}

#[cfg(target_os = "linux")]
pub mod condition;
#[cfg(target_os = "linux")]
pub mod control;
pub mod counts;
#[cfg(target_os = "linux")]
pub mod dirs;
pub mod end_signals;
#[cfg(target_os = "linux")]
mod error;
#[cfg(target_os = "linux")]
pub mod items;
#[cfg(target_os = "linux")]
pub mod keeper;
#[cfg(target_os = "linux")]
pub mod live;
#[cfg(target_os = "linux")]
mod making;
pub mod memory;
#[cfg(target_os = "linux")]
pub mod mounter;
pub mod nfs_restart;
pub mod point;
#[cfg(target_os = "linux")]
pub mod slot_file;
#[cfg(target_os = "linux")]
pub mod supervisor;
#[cfg(target_os = "linux")]
pub mod sys;

#[cfg(target_os = "linux")]
pub use error::SuperviseError;
