//! The commands and the clock of a family of restore points.

use super::context::JobContext;
use crate::core::Halt;
use fusefs_cluster_state::{
    ClusterCommand, ClusterOutcome,
    command::backup::{BackupCommand, FamilyTime},
};
use fusefs_types::{FamilyId, VolumeId};

/// Commits a command for background work.
pub(super) async fn log_backup(cx: &JobContext<'_>, command: BackupCommand) -> Result<(), String> {
    cx.commit(ClusterCommand::Backup(command)).await.map(drop).map_err(Halt::into_text)
}

/// Opens a point or a ledger, and returns its number.
pub(super) async fn begin_point(cx: &JobContext<'_>, volume: VolumeId) -> Result<u64, String> {
    match cx.commit(ClusterCommand::Backup(BackupCommand::Begin(volume))).await.map_err(Halt::into_text)? {
        ClusterOutcome::Generation(number) => Ok(number),
        _ => Err("the masters' log answered something else than was asked".into()),
    }
}

/// The time of a family now.
pub(super) fn time_of(cx: &JobContext<'_>, family: FamilyId) -> FamilyTime {
    let (mut memory, now) = (cx.memory.lock(), cx.clock.boot_ns());
    let clock_ms = cx.view(|s| s.family(family).map_or(0, |family| memory.backup.clock_ms(family, now)));
    FamilyTime { clock_ms, default: cx.settings.backup() }
}
