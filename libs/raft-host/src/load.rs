//! Starts the replicas that the disk has. A large one takes long to load, and the others need not wait for it.

use crate::{
    GroupSpec, HostError, Machine,
    host::{Host, LOADING, disk_failure},
};
use fusefs_types::PartitionId;
use futures::StreamExt;
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep_until},
};

/// Replicas that load their checkpoints at the same time, each on a thread.
const STARTS_AT_ONCE: usize = 8;
const DAMAGED: &str = "its data is damaged";
/// Pause between two attempts to note damage.
const JUDGE_AGAIN: Duration = Duration::from_secs(1);

impl<M: Machine> Host<M> {
    /// Returns when all replicas run, or after [`crate::HostSettings::load_patience`].
    pub(crate) async fn load(self: &Arc<Self>) -> Result<(), HostError> {
        let mut specs = Vec::new();
        for (_, state) in self.log.replicas() {
            match state.spec.filter(|_| !state.tombstone) {
                Some(spec) if state.lost => self.must_be_rebuilt(spec),
                spec => specs.extend(spec),
            }
        }
        self.loading.write().extend(specs.iter().map(|spec| (spec.group, spec.clone())));
        let weak = Arc::downgrade(self);
        if let Some(patience) = self.settings.load_patience {
            let ((tell, told), host) = (oneshot::channel(), Arc::clone(self));
            self.keep_task(tokio::spawn(async move {
                host.start_all(specs).await;
                while let Err(e) = host.finish_load().await {
                    tracing::error!("replicas with damaged data cannot be taken out of service: {e}");
                    sleep_until(Instant::now() + JUDGE_AGAIN).await;
                }
                let _ = tell.send(()); // the patience may have ended
            }));
            let _ = tokio::time::timeout(patience, told).await;
        } else {
            self.start_all(specs).await;
            self.finish_load().await?;
        }
        self.keep_task(tokio::spawn(Host::elections(weak.clone())));
        self.keep_task(tokio::spawn(Host::heartbeats(weak.clone())));
        self.keep_task(tokio::spawn(Host::checkpoints(weak.clone())));
        self.keep_task(tokio::spawn(disk_failure(weak, self.log.failure())));
        Ok(())
    }

    async fn start_all(&self, specs: Vec<GroupSpec>) {
        let start = |spec: GroupSpec| async move {
            match self.start(spec.clone(), false).await {
                // A damaged one must neither query its peers nor reply to them before what it has lost is noted.
                Ok(group) if self.log.damaged().iter().any(|(key, _)| key.group == spec.group) => {
                    if spec.members.len() > 1 && self.settings.load_patience.is_some() {
                        self.groups.write().remove(&spec.group);
                        group.0.stop(DAMAGED).await;
                        self.fail(spec, DAMAGED.into());
                    }
                }
                Ok(_) => {
                    self.loading.write().remove(&spec.group);
                    self.restarts.send_modify(|n| *n += 1);
                }
                Err(e) => self.not_started(spec, &e),
            }
        };
        futures::stream::iter(specs).for_each_concurrent(STARTS_AT_ONCE, start).await;
    }

    /// Notes the damage that the starts have found. From then on replicas that fail are started again.
    async fn finish_load(self: &Arc<Self>) -> Result<(), HostError> {
        self.judge_damage().await?;
        self.loading.write().clear();
        self.restarts.send_modify(|n| *n += 1);
        self.keep_task(tokio::spawn(Host::failures(Arc::downgrade(self))));
        Ok(())
    }

    /// Replicas that do not run yet since the host was opened, and that in words.
    #[must_use]
    pub fn loading_groups(&self) -> Vec<(GroupSpec, String)> {
        self.loading.read().values().map(|spec| (spec.clone(), LOADING.to_owned())).collect()
    }

    /// Whether this node's replica of a group is one of them.
    #[must_use]
    pub fn is_loading(&self, group: PartitionId) -> bool {
        self.loading.read().contains_key(&group)
    }

    /// Refuses to make or destroy a replica of a group meanwhile.
    pub(crate) fn check_loaded(&self, group: PartitionId) -> Result<(), HostError> {
        if self.is_loading(group) { Err(HostError::Stopped(LOADING.into())) } else { Ok(()) }
    }
}
