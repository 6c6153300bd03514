//! What a supervised mount is made from, and how it ended.

use crate::point::MountSettings;
use std::{ffi::OsString, path::PathBuf};

/// What a supervised mount is made from.
pub struct MountPlan {
    /// Where and how.
    pub mount: MountSettings,
    /// Directory of the journal; None = by mount point, see [`crate::dirs`].
    pub state_dir: Option<PathBuf>,
    /// Size of a new journal, in bytes.
    pub journal_bytes: u64,
    /// Days after which parked journals are removed, 0 = never; see [`crate::dirs::retention`].
    pub keep_parked: u32,
    /// Make the directory underneath unwritable.
    pub protect: bool,
    /// Keep requests in slots, as on kernels before 6.9, although this kernel could send them again.
    pub slots: bool,
    /// Kill a client that does not respond for [`WATCHDOG_MISSES`] seconds.
    pub watchdog: bool,
    /// Unmount when standard input ends.
    pub exit_with_parent: bool,
    /// Random id of the kernel connection.
    pub mount_id: u128,
    /// Opaque options for the client; item [`crate::items::names::SPEC`].
    pub spec: Vec<u8>,
    /// Arguments for every process of the mount (logging).
    pub common_args: Vec<OsString>,
    /// Words at the end of the clients' command lines, for users who look at ps.
    pub labels: Vec<OsString>,
    /// Called once when the mount serves for the first time.
    pub announce: Box<dyn FnMut()>,
}

/// Missed pings, one per second, after which a client counts as stuck. Time in which the supervisor itself did not run
/// does not count; waiting requests never do (slow is not dead).
pub const WATCHDOG_MISSES: u32 = 5;

/// How a supervised mount ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MountEnd {
    /// Bytes that are not in the store; they are in the journal.
    pub unflushed: u64,
    /// Directory of the journal when it still holds something.
    pub journal: Option<PathBuf>,
}
