//! Restore points in buckets: listing, verifying, copying, exporting and restoring them (`docs/design/backup.md`).

mod choice;
mod copy;
mod export;
mod imported;
mod needs;
mod pin;
mod reader;
mod restore;
mod room;
mod source;
mod succession;
mod verify;

pub use choice::{ChosenPoint, PointWish};
pub use copy::{CopyReport, CopyRequest, copy};
pub use export::{ExportCounts, ExportReport, ExportTarget, export};
pub use imported::{points_needing, unrestored};
pub use pin::PinLease;
pub use reader::PointReader;
pub use restore::{BegunRestore, RestorePlan};
pub use source::{BackupBucket, PointSource};
pub use succession::check_replacement;
pub use verify::{PointVerdict, verify};

use crate::Observer;
use fusefs_types::{
    Clock,
    backup::{PointStatus, VolumeBackups},
    problems::lasting,
};

/// How old a point is, in words.
pub fn age(clock: &dyn Clock, point: &PointStatus) -> String {
    lasting(clock.wall_ns().saturating_sub(point.at_ns) / 1_000_000)
}

/// Warns of each volume whose restore points have a fault.
pub fn warn_of_troubles(observer: &dyn Observer, volumes: &[VolumeBackups]) {
    for v in volumes.iter().filter(|v| !v.trouble.is_empty()) {
        let who = if v.name.is_empty() { format!("family {}", v.family) } else { format!("volume {}", v.name) };
        observer.notice(&format!("warning: {who}: {}", v.trouble));
    }
}
