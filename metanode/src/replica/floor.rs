//! A leader raises its partition to [`FLOOR_LEVEL`] before it serves. Partitions are born at level 1, and old disks,
//! clones and restores may have any level. So nothing but `apply` needs to know the levels below.

use super::{Replica, machine::encode_command};
use fusefs_types::{
    Hlc,
    command::{Body, Command},
    ops::FLOOR_LEVEL,
    txn::Internal,
};
use std::time::Duration;
use tokio::time::timeout;

/// Longest pause after a proposal has failed.
const RETRY: Duration = Duration::from_millis(20);

impl Replica {
    /// Returns when the partition is at the floor and this replica leads it, or when the replica is gone.
    pub(crate) async fn reach_floor(&self) {
        let mut status = self.status.clone();
        while status.wait_for(|s| s.is_leader && s.ready).await.is_ok() {
            let level = self.shared.level();
            if level >= FLOOR_LEVEL {
                return self.slow_wake.notify_one();
            }
            let body = Body::Internal(Internal::SetLevel { level: FLOOR_LEVEL });
            let command = Command { stamp: self.stamp(Hlc(0)), level, body };
            if self.group.propose(encode_command(&command)).await.is_err() {
                let _ = timeout(RETRY, status.changed()).await; // either way it is time to look again
            }
        }
    }
}
