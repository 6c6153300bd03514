//! The leader's background work: what the committed state asks for and is not done yet. Every step is idempotent and
//! derived from the state, so a new leader simply continues. What a leader remembers besides may get lost.

mod audit;
mod backup;
mod catalog;
mod commands;
mod context;
mod create;
mod digests;
mod doomed;
mod expiry;
mod family;
mod file_data;
mod growth;
mod heal;
mod keys;
mod leaders;
mod ledger;
mod leftovers;
mod level;
mod lost;
mod moves;
mod objects;
mod ownership;
mod point;
mod ranges;
mod rating;
mod recover;
mod remove;
mod seed;
mod sessions;
mod signing;
mod stalls;
mod sweep;
mod trash;
mod upkeep;
mod volume_markers;

use crate::{
    core::{Core, Leading},
    memory::Memory,
};
use commands::NodeCommands;
use context::JobContext;
use fusefs_cluster_state::{ClusterState, heal::HealFacts, level::FLOOR};
use fusefs_jobs::{JobKind, JobRunner};
use fusefs_types::{StoreId, VolumeId};
use futures::future::join3;
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::futures::Notified,
    time::{Instant, sleep_until, timeout},
};

/// Least rest between two rounds for each 1,000 partitions. Most jobs look at all of them, and every commit
/// would start the next round.
const REST_PER_THOUSAND: Duration = Duration::from_millis(10);

fn jobs(core: &Core) -> JobRunner<'_> {
    let cx = JobContext::new(core);
    JobRunner::new(&core.jobs, "")
        .with(JobKind::new("upkeep"), move || upkeep::UpkeepJob { cx })
        .with(JobKind::new("create-volumes"), move || create::CreationJob { cx })
        .with(JobKind::new("expire-sessions"), move || expiry::ExpiryJob { cx })
        .with(JobKind::new("end-sessions"), move || sessions::SessionEndJob::new(cx))
        .with(JobKind::new("inode-ranges"), move || ranges::RangesJob { cx })
        .with(JobKind::new("delete-volumes"), move || remove::DeletionJob::new(cx))
        .with(JobKind::new("destroy-replicas"), move || doomed::DoomedReplicasJob { cx })
        .with(JobKind::costly("sweep"), move || sweep::SweepJob::new(cx))
        .with(JobKind::costly("leftovers"), move || leftovers::LeftoversJob::new(cx))
        .with(JobKind::new("compare-replicas"), move || digests::DigestJob::new(cx))
        .with(JobKind::new("levels"), move || level::LevelJob::new(cx))
        .with(JobKind::new("move-replicas"), move || heal::MovesJob { cx })
        .with(JobKind::new("balance-leaders"), move || leaders::LeadersJob { cx })
        .with(JobKind::new("trash-settings"), move || trash::TrashSettingsJob::new(cx))
        .with(JobKind::costly("backup"), move || backup::BackupScheduler { cx })
        .with(JobKind::costly("check-backups"), move || audit::AuditJob::new(cx))
        .with(JobKind::costly("check-data"), move || file_data::FileDataJob::new(cx))
        .with(JobKind::costly("own-stores"), move || ownership::OwnershipJob::new(cx))
        .with(JobKind::new("check-stores"), move || stalls::StalledStoresJob::new(cx))
        .with(JobKind::costly("check-keys"), move || keys::StoreKeysJob::new(cx))
        .with(JobKind::new("rate-partitions"), move || rating::RatingJob { cx })
        .with(JobKind::new("add-partitions"), move || growth::GrowthJob::new(cx))
}

impl Core {
    /// Runs the background work until the returned future is dropped. Call it once.
    pub async fn reconcile(self: Arc<Core>) {
        let running = jobs(&self).run(|| {
            let status = self.leadership();
            let leading = self.leading(&status).filter(|_| self.view(ClusterState::level) >= FLOOR);
            (leading.map(|_| status.term), self.next_round(self.kick.notified()))
        });
        join3(running, self.stores.follow_role(), self.raise_to_floor()).await;
    }

    /// Calls do the same, but jobs must not wait for one.
    async fn raise_to_floor(&self) {
        while self.view(ClusterState::level) < FLOOR {
            let kicked = self.kick.notified();
            if let Some(leading) = self.leading(&self.leadership()) {
                let _ = leading.reach_floor().await; // the next round tries again
            }
            self.next_round(kicked).await;
        }
    }

    /// Runs each kind of background work once, one after the other (`examples/scale.rs`).
    #[doc(hidden)]
    pub async fn reconcile_once(&self, after_each: impl FnMut()) {
        if self.leading(&self.leadership()).is_some() {
            jobs(self).run_once(after_each).await;
        }
    }

    async fn next_round(&self, kicked: Notified<'_>) {
        let least = REST_PER_THOUSAND * self.view(|s| s.partition_count() / 1000) as u32;
        if !least.is_zero() {
            sleep_until(Instant::now() + least).await;
        }
        let _ = timeout(Duration::from_millis(self.settings.background_ms).saturating_sub(least), kicked).await;
    }
}

/// What calls share with the jobs.
impl Leading<'_> {
    pub(crate) fn commands(&self) -> NodeCommands<'_> {
        NodeCommands(*self)
    }

    pub(crate) fn taken_over(&self, store: StoreId) -> Option<String> {
        catalog::taken_over(&JobContext::new(self), store)
    }

    pub(crate) async fn raise_if_new(&self) {
        level::raise_if_new(&JobContext::new(self)).await;
    }

    pub(crate) fn trash_waits(&self, volume: VolumeId) -> bool {
        trash::trash_waits(&JobContext::new(self), volume)
    }

    pub(crate) fn heal_facts(&self, memory: &Memory, now: u64) -> HealFacts {
        heal::heal_facts(&JobContext::new(self), memory, now)
    }
}
