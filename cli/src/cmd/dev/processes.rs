//! The servers of `fusefs dev --processes`, around a mount that outlives them.

use fusefs_local_cluster::ClusterDir;
use std::{
    fs::{File, TryLockError},
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::time::{Instant, interval};

/// How long a server may take to end.
const END: Duration = Duration::from_secs(30);
/// Between two looks at the servers.
const LOOK: Duration = Duration::from_millis(50);

/// Whether a process holds the lock of this file.
pub fn is_locked(path: &Path) -> bool {
    File::open(path).is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Waits for the servers of a killed command, which end by themselves. If one stays, the start of its replacement fails
/// and says why.
pub async fn wait_for_earlier(dir: &ClusterDir) {
    let masters = (0..dir.shape().masters).map(|i| dir.master_dir(i).join("raft"));
    let metanodes = (0..dir.shape().metanodes).map(|i| dir.metanode_dir(i));
    let locks: Vec<PathBuf> = masters.chain(metanodes).map(|dir| dir.join("lock")).collect();
    let (deadline, mut every) = (Instant::now() + END, interval(LOOK));
    while locks.iter().any(|lock| is_locked(lock)) && Instant::now() < deadline {
        every.tick().await;
    }
}
