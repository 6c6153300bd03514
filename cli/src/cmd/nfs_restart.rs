//! Puts an NFS mount of this command under a supervisor.

pub(super) use fusefs_mount_host::nfs_restart::SupervisedServer;

use super::serve::parent_gone;
use anyhow::Result;
use futures::FutureExt;
use std::path::Path;

/// See [`fusefs_mount_host::nfs_restart::enter`]. `with_parent`: the end of standard input unmounts.
pub(super) async fn enter(
    point: &Path,
    state: &Path,
    settled: (&str, String),
    with_parent: bool,
) -> Result<Option<SupervisedServer>> {
    fusefs_mount_host::nfs_restart::enter(point, state, settled, with_parent.then(|| parent_gone().boxed())).await
}
