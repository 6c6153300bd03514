//! Keeps backups from expiring while this program reads them. The pin of a killed program ends by itself.

use super::source::PATIENCE;
use crate::cluster::{ClusterClient, components};
use anyhow::{Result, bail};
use fusefs_types::{
    FsError,
    cluster::{
        MasterCall,
        point_call::{PIN_LEASE_MS, PointCall, PointPin},
    },
};
use std::{sync::Arc, time::Duration};
use tokio::task::JoinHandle;

pub(super) const UNPINNED: &str =
    "warning: a running cluster may drop a backup while it is read; a snapshot stays until it is deleted";
const RENEW_EVERY: Duration = Duration::from_millis(PIN_LEASE_MS / 60);

/// See the module.
pub(super) struct PinLease {
    cluster: Arc<ClusterClient>,
    id: u64,
    renewing: JoinHandle<()>,
}

impl PinLease {
    /// None: there is no cluster, or its masters have no pins.
    pub async fn take(cluster: Option<&Arc<ClusterClient>>, pin: PointPin) -> Result<Option<PinLease>> {
        let Some(cluster) = cluster.cloned() else { return Ok(None) };
        let id = components().rng.next_u64();
        let call = MasterCall::Points(PointCall::Pin(id, Some(pin)));
        match cluster.ask(call.clone(), PATIENCE).await {
            Err(refusal) if refusal.error == FsError::UpgradeNeeded => return Ok(None),
            Err(refusal) => bail!("{}", refusal.message),
            Ok(_) => {}
        }
        let masters = cluster.clone();
        let renewing = tokio::spawn(async move {
            loop {
                tokio::time::sleep_until(tokio::time::Instant::now() + RENEW_EVERY).await;
                if let Err(error) = masters.call(call.clone()).await {
                    tracing::warn!(%error, "the restore point may expire");
                }
            }
        });
        Ok(Some(PinLease { cluster, id, renewing }))
    }

    pub async fn end(lease: Option<PinLease>) {
        let Some(PinLease { cluster, id, renewing }) = lease else { return };
        renewing.abort();
        let _ = cluster.call(MasterCall::Points(PointCall::Pin(id, None))).await; // else it ends by itself
    }
}
