//! All that the job of a partition gets of its metanode.

use super::ages::Ages;
use crate::{
    events::Events,
    node::{Metanode, packing::NodePacking, stores::JobStore},
    outside::calls::Outside,
    problems::Problems,
    replica::Replica,
    room::Room,
    settings::MetanodeSettings,
    staging::Staging,
};
use fusefs_jobs::JobResult;
use fusefs_types::{Clock, FsError, FsResult, Hlc, cluster::Fill};
use parking_lot::Mutex;
use std::sync::Arc;

/// See the module. Each job of each partition has a copy, so it is small.
#[derive(Clone, Copy)]
pub(super) struct ReplicaContext<'a> {
    pub replica: &'a Replica,
    node: &'a Metanode,
    ages: &'a Mutex<Ages>,
}

impl<'a> ReplicaContext<'a> {
    pub fn new(node: &'a Metanode, replica: &'a Replica, ages: &'a Mutex<Ages>) -> ReplicaContext<'a> {
        ReplicaContext { replica, node, ages }
    }

    pub fn settings(&self) -> &'a MetanodeSettings {
        &self.node.settings
    }

    pub fn clock(&self) -> &'a dyn Clock {
        &*self.node.clock
    }

    pub fn events(&self) -> &'a Events {
        &self.node.events
    }

    pub fn problems(&self) -> &'a Problems {
        &self.node.problems
    }

    pub fn room(&self) -> &'a Room {
        &self.node.room
    }

    pub fn staging(&self) -> &'a Staging {
        &self.node.staging
    }

    pub fn packing(&self) -> &'a NodePacking {
        &self.node.packing
    }

    pub fn outside(&self) -> &'a Arc<Outside> {
        &self.node.outside
    }

    pub fn store(&self) -> JobStore<'a> {
        JobStore::new(self.node, self.replica.volume)
    }

    pub fn fill(&self) -> Fill {
        self.node.fill(self.replica)
    }

    /// What bears this stamp or a lower one is older than the grace.
    pub fn old(&self) -> Option<Hlc> {
        self.ages.lock().old(self.node.clock.boot_ns())
    }

    pub async fn aside<T: Send + 'static>(&self, f: impl FnOnce() -> T + Send + 'static) -> FsResult<T> {
        self.node.aside(f).await
    }

    /// Runs work that goes on when its job is cancelled, until the node stops.
    pub async fn uncancelled(&self, work: impl Future<Output = JobResult> + Send + 'static) -> JobResult {
        let mut stopping = self.node.stopping();
        let task = self.node.tasks.spawn(async move {
            tokio::select! {
                biased;
                _ = stopping.wait_for(|s| *s) => Err(FsError::Unavailable.into()),
                done = work => done,
            }
        });
        task.await.map_err(|_| FsError::Unavailable)?
    }
}
