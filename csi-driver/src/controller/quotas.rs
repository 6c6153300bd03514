//! Quotas of volumes that are a directory of another one. Their persistent volumes are made by hand, so the driver
//! first learns of one when it is published.

use super::Controller;
use crate::{
    CsiResult, Fault,
    valid::{Subdir, VolumeHandle, VolumeName, directory_quota},
};
use async_trait::async_trait;
use fusefs_types::quota::Amount;
use std::{collections::HashMap, time::Duration};
use tokio::time::timeout;

/// How long the partitions may take. The attacher gives up after 60 s, and comes again.
const PATIENCE: Duration = Duration::from_secs(40);

/// Sets quotas at the partitions of a volume.
#[async_trait]
pub trait DirectoryQuotas: Send + Sync + 'static {
    /// Gives a directory this limit, unless it has it. What is in it may be counted afterwards. Errors are words for
    /// the orchestrator's user.
    async fn limit(&self, volume: &VolumeName, directory: &Subdir, limit: Amount) -> Result<(), String>;
}

impl Controller {
    /// Sets the quota that the context of a volume names. No node gets the volume without it.
    pub(super) async fn limit(&self, handle: &VolumeHandle, context: &HashMap<String, String>) -> CsiResult<()> {
        let Some(limit) = directory_quota(context)? else { return Ok(()) };
        let Some(directory) = &handle.subdir else {
            return Err(Fault::invalid("a quota is for a directory, NAME/DIRECTORY; a whole volume has its capacity"));
        };
        let quotas = self.quotas.as_ref().ok_or_else(|| Fault::unimplemented("this controller sets no quotas"))?;
        if self.masters.find(&handle.volume).await?.is_none() {
            return Err(Fault::not_found(format!("there is no volume {}", handle.volume.as_str())));
        }
        let set = timeout(PATIENCE, quotas.limit(&handle.volume, directory, limit)).await;
        let set = set.unwrap_or_else(|_| Err("its partitions do not answer in time".into()));
        set.map_err(|why| Fault::unavailable(format!("the quota of {handle} is not set yet: {why}")))
    }
}
