//! PROTOCOL 13: nothing is acknowledged or served from memory past the lease.

use super::cache::MetaCache;
use fusefs_data_path::Deadline;
use fusefs_types::{FsError, FsResult};
use std::sync::Arc;

/// Holds requests back while the session has no lease.
#[derive(Clone)]
pub(super) struct LeaseCheck {
    pub cache: Arc<MetaCache>,
}

impl LeaseCheck {
    /// Returns when the lease is valid. 0 RPCs if it is.
    pub(crate) async fn pass(&self) -> FsResult<()> {
        let MetaCache { meta, data, settings, .. } = &*self.cache;
        if meta.lease_valid() {
            return Ok(());
        }
        let renewed = Deadline::after(settings.soft).wait(meta.wait_lease()).await.unwrap_or(Err(FsError::Io));
        if renewed == Err(FsError::Stale) {
            // The session has ended: what is dirty can never be committed.
            data.fence();
        }
        renewed
    }
}
