//! PROTOCOL 13: nothing is acknowledged or answered from memory past the lease.

use super::{cache::MetaCache, coherence::NameTracker};
use fusefs_data_path::Deadline;
use fusefs_types::{FsError, FsResult};
use std::sync::Arc;

/// Holds requests back while the session has no lease.
#[derive(Clone)]
pub(super) struct LeaseGate {
    pub cache: Arc<MetaCache>,
    pub names: Arc<NameTracker>,
}

impl LeaseGate {
    /// Returns when the lease is valid. 0 RPCs if it is.
    pub(crate) async fn pass(&self) -> FsResult<()> {
        let MetaCache { meta, data, settings, .. } = &*self.cache;
        if meta.lease_valid() {
            return Ok(());
        }
        let began = self.names.with(|names, now| names.resolved_since(now));
        let renewed = Deadline::after(settings.soft).wait(meta.wait_lease()).await.unwrap_or(Err(FsError::Io));
        self.names.with(|names, now| names.paused(began, now));
        if renewed == Err(FsError::Stale) {
            // The session has ended: what is dirty can never be committed.
            data.fence();
        }
        renewed
    }
}
