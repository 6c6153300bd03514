//! Clears the extents that truncations and later writes have covered.

use super::context::ReplicaContext;
use async_trait::async_trait;
use fusefs_jobs::{Attempts, BackgroundJob, JobResult};
use fusefs_meta_state::Work;
use fusefs_types::{Hlc, txn::Internal};

/// See the module.
pub(super) struct CoversJob<'a> {
    pub cx: ReplicaContext<'a>,
}

#[async_trait]
impl BackgroundJob for CoversJob<'_> {
    async fn step(&mut self, _: &Attempts) -> JobResult {
        let replica = self.cx.replica;
        for work in replica.group.read(|m| m.partition().map(|p| p.gc_work()))? {
            if let Work::ClearCovers(inos) = work {
                replica.internal(Internal::ClearCovers { inos }, Hlc(0)).await?;
                replica.slow_wake.notify_one(); // for the next batch
            }
        }
        Ok(())
    }
}
