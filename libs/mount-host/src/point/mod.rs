//! The mount point: mounting, unmounting, what the kernel says about mounts, and the directory underneath.
//!
//! After the mount nothing here touches the path: a stat of the process's own mount could wait for the process itself.

#[cfg(target_os = "linux")]
mod attach;
#[cfg(target_os = "linux")]
pub mod copies;
#[cfg(target_os = "linux")]
mod existing;
#[cfg(target_os = "linux")]
mod fusermount;
#[cfg(target_os = "linux")]
mod immutable;
#[cfg(target_os = "linux")]
pub mod mountinfo;
pub mod nfs;
mod options;
mod prepare;
#[cfg(target_os = "linux")]
mod refusals;
mod settings;
mod state_key;
mod unmount;
#[cfg(target_os = "linux")]
pub(crate) mod utab;

#[cfg(target_os = "linux")]
pub use attach::{Attached, attach, mount_directly, raise_read_ahead, restrict};
#[cfg(target_os = "linux")]
pub use existing::{FoundMount, find_mount, is_automounted, is_present, own_points, untouched_point};
#[cfg(target_os = "linux")]
pub use immutable::set_immutable;
pub use options::MountFlags;
pub use prepare::prepare;
pub use settings::{IO_BYTES, MountError, MountSettings, READERS, SUBTYPE, default_readers, explain};
pub use state_key::state_key;
pub use unmount::Unmounter;

/// So many symbolic links may lead to a mount point, one after the other.
const LINKS_MAX: usize = 8;
