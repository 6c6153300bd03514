//! Background work: of the leader of each partition, and of the node.

mod ages;
mod blockers;
mod bodies;
mod context;
mod copies;
mod covers;
mod defragment;
mod disk;
pub(crate) mod heartbeat;
mod hot_data;
mod lock_turns;
mod maps;
mod orphans;
mod ownership;
mod pack_sources;
mod packs;
mod permits;
mod staged;
mod transactions;
mod trash;

use crate::{node::Metanode, outside::map_files::Written, replica::Replica};
use ages::Ages;
use context::ReplicaContext;
use fusefs_jobs::{JobBoard, JobKind, JobRunner};
use fusefs_types::problems::NOT_PACKED;
use futures::future::join;
use parking_lot::Mutex;
use std::{path::PathBuf, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep_until, timeout};
use transactions::TxnDriver;

/// Ticks between two rounds for a hibernating partition.
/// By default, its timed work can therefore start 2 s late.
const HIBERNATING_TICKS: u32 = 8;
/// The same for its followers, which only take note of the time.
const FOLLOWER_TICKS: u32 = 40;

fn jobs<'a>(board: &'a JobBoard, cx: ReplicaContext<'a>) -> JobRunner<'a> {
    JobRunner::new(board, &format!("partition {}", cx.replica.id))
        .with(JobKind::new("orphans"), move || orphans::OrphansJob::new(cx))
        .with(JobKind::new("clear-extents"), move || covers::CoversJob { cx })
        .with(JobKind::new("delete-objects"), move || bodies::DeadObjectsJob::new(cx))
        .with(JobKind::new("trash"), move || trash::TrashJob::new(cx))
        .with(JobKind::costly("pack"), move || packs::PackingJob::new(cx))
        .with(JobKind { fault: NOT_PACKED, ..JobKind::new("pack-staged") }, move || staged::StagedJob::new(cx))
        .with(JobKind::costly("defragment"), move || defragment::DefragmentJob::new(cx))
        .with(JobKind::new("copy-imported"), move || copies::CopiesJob::new(cx))
}

impl Metanode {
    /// `kept`: the directory for partition maps, and what it has.
    pub(crate) fn start_node_work(self: &Arc<Self>, kept: Option<(PathBuf, Written)>) {
        self.tasks.spawn(disk::watch_disk(self.clone()));
        if !self.stores.is_simulated() {
            self.tasks.spawn(ownership::watch_stores(self.clone()));
        }
        if let Some((dir, written)) = kept {
            self.tasks.spawn(maps::keep_maps(self.clone(), dir, written));
        }
    }

    /// These tasks run until the replica or the node stops.
    pub(crate) fn start_replica_work(self: &Arc<Self>, replica: Arc<Replica>) {
        self.tasks.spawn(TxnDriver::new(self.clone(), replica.clone()).drive());
        self.tasks.spawn(lock_turns::tell_unlocked(self.clone(), replica.clone()));
        self.tasks.spawn(run_jobs(self.clone(), replica));
    }
}

async fn run_jobs(node: Arc<Metanode>, replica: Arc<Replica>) {
    let (mut stopping, ages) = (node.stopping(), Mutex::new(Ages::new(node.settings.object_grace_ms)));
    let tick = Duration::from_millis(node.settings.background_ms.max(10));
    let running = jobs(&node.jobs, ReplicaContext::new(&node, &replica, &ages)).run(|| {
        // Followers too: a new leader knows at once what is old.
        ages.lock().mark(node.clock.boot_ns(), replica.shared.last());
        let next = async {
            tokio::select! {
                biased;
                () = replica.slow_wake.notified() => {}
                () = next_round(&replica, tick) => {}
            }
        };
        (replica.lead().ok(), next)
    });
    tokio::select! {
        biased;
        _ = stopping.wait_for(|s| *s) => {}
        () = replica.stop.cancelled() => {}
        ((), ()) = join(replica.reach_floor(), running) => {}
    }
}

/// Waits for the next round of background work, which nothing has asked for. A hibernating partition needs few: only
/// what waits for time to pass can be due. The round after its hibernation begins at once.
async fn next_round(replica: &Replica, tick: Duration) {
    if replica.group.is_hibernating() {
        // Hibernating partitions have their rounds together: waking a thread for each costs more than the round.
        let ticks = if replica.leads() { HIBERNATING_TICKS } else { FOLLOWER_TICKS };
        let every_ms = u64::try_from((ticks * tick).as_millis()).unwrap_or(u64::MAX).max(1);
        let pause = Duration::from_millis(every_ms - replica.boot_ms() % every_ms);
        let _ = timeout(pause, replica.group.awake()).await; // after either it is time
    } else {
        sleep_until(Instant::now() + tick).await;
    }
}
