//! Keeps backups from expiring while this program reads them. The pin of a killed program ends by itself.

use crate::client::AdminClient;
use anyhow::Result;
use fusefs_types::cluster::{
    MasterCall,
    point_call::{PIN_LEASE_MS, PointCall, PointPin},
};
use std::time::Duration;
use tokio::task::JoinHandle;

pub(super) const UNPINNED: &str =
    "warning: a running cluster may drop a backup while it is read; a snapshot stays until it is deleted";
const RENEW_EVERY: Duration = Duration::from_millis(PIN_LEASE_MS / 60);

/// A pin at the masters, which is renewed until it is ended.
pub struct PinLease {
    cluster: AdminClient,
    id: u64,
    renewing: JoinHandle<()>,
}

impl PinLease {
    /// None: there is no cluster.
    pub(super) async fn take(cluster: Option<&AdminClient>, pin: PointPin) -> Result<Option<PinLease>> {
        let Some(cluster) = cluster.cloned() else { return Ok(None) };
        let id = cluster.env.world.rng.next_u64();
        let call = MasterCall::Points(PointCall::Pin(id, Some(pin)));
        cluster.call(call.clone()).await?;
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

    /// Lets the points expire again.
    pub async fn end(lease: Option<PinLease>) {
        let Some(PinLease { cluster, id, renewing }) = lease else { return };
        renewing.abort();
        let _ = cluster.call(MasterCall::Points(PointCall::Pin(id, None))).await; // else it ends by itself
    }
}
