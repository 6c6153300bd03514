//! A delegate has acknowledged changes that its partition lacks. Then it, the partition's leader, or both are paused or
//! partitioned for 1 s to 5 min, while two other clients work in the same directories and claim the same names. Nothing
//! acknowledged may be lost, no claim may succeed twice, and no operation may fail.

mod audit;
mod faults;
mod workload;

use crate::sim::{
    SimOutcome, SimPlan, delegates,
    env::{SimRng, pause_ms},
    judge,
    volume::home,
    work::{Book, SimClient},
    world::World,
};
pub use faults::INTERRUPTIONS;
use faults::Interruption;
use fusefs_fuse_client::{delegations::Delegations, meta::Settle};
use fusefs_types::{PartitionId, SessionId, ops::Read};
use std::{cell::Cell, sync::Arc, time::Duration};
use tokio::time::Instant;
use workload::{NewestInode, WaitsSince, Workload};

/// The client whose changes are pending.
const DELEGATE: usize = 0;
/// A client without delegations. It also makes the directories, and reads them at the end.
const PLAIN: usize = 1;
/// Another client that asks for delegations.
const RIVAL: usize = 2;

/// Between two looks at what is pending, and who waits.
const LOOK_MS: u64 = 50;
/// A request that has no reply for so long is held up by the fault.
const HELD_UP: Duration = Duration::from_millis(200);

/// Counters of faults that caught pending changes while another client waited, by the least length of that wait.
pub const WAITS_FOR_PENDING: [(&str, Duration); 4] = [
    ("waits for pending changes", HELD_UP),
    ("waits for pending changes, over 10 s", Duration::from_secs(10)),
    ("waits for pending changes, over 1 min", Duration::from_secs(60)),
    ("waits for pending changes, over 4 min", Duration::from_secs(240)),
];
/// The same by the pace at which the delegate asks for directories.
pub const PACES: [&str; 2] = ["waits for a delegate with the default pace", "waits for an eager delegate"];

/// Plays one seed.
pub async fn play(plan: SimPlan) -> Result<SimOutcome, String> {
    let world = World::new(&plan).await?;
    let result = history(&world, plan.seed).await;
    world.end();
    let outcome = SimOutcome { trace: result?, ..SimOutcome::default() };
    if let Some(first) = world.net.violations().into_iter().next() {
        return Err(first);
    }
    outcome.counts.merge(&world.net.counts);
    Ok(outcome)
}

async fn history(world: &Arc<World>, seed: u64) -> Result<u64, String> {
    world.raise().await?;
    let (book, fault) = (Arc::<Book>::default(), Interruption::of(seed));
    // Each kind of fault meets both paces.
    let eager = seed / INTERRUPTIONS.len() as u64 % 2 == 1;
    let with_delegations = async |n: usize| {
        let (client, meta) = match eager {
            true => delegates::mount(world, n).await?,
            false => delegates::mount_with(world, n, Delegations::new).await?,
        };
        let mut worker = SimClient::new(n, client, world, &book, seed);
        worker.meta = meta;
        Ok::<SimClient, String>(worker)
    };
    let mut plain = SimClient::new(PLAIN, world.mount(PLAIN).await?, world, &book, seed);
    plain.found().await?;
    let dirs = workload::make_directories(&mut plain).await?;
    let leader = world.leader(PartitionId(home(dirs[0]))).await?;
    let rng = SimRng::new(seed ^ 0x9e4d);
    // In half of the seeds the others never enter the second directory.
    let shared = &dirs[..=rng.below(2) as usize];
    let mut others = [Workload::new(plain, shared, seed), Workload::new(with_delegations(RIVAL).await?, shared, seed)];
    let mut delegate = Workload::new(with_delegations(DELEGATE).await?, &dirs, seed);

    let newest = delegate.burst().await?;
    let end = Instant::now() + fault.length;
    let waiting = others.each_ref().map(Workload::waits_since);
    let [plain, rival] = &mut others;
    let strikes = async {
        let waited = Cell::new(Duration::ZERO);
        tokio::select! {
            biased;
            () = fault.strike(world, leader, &rng) => {}
            () = watch(world, &newest, &waiting, &waited) => {}
        }
        count(world, &fault, eager, waited.get());
    };
    let ((), first, second, third) = tokio::join!(
        biased;
        strikes,
        delegate.run(world, 0, end),
        plain.run(world, rng.below(100), end),
        rival.run(world, rng.below(fault.length.as_millis() as u64), end),
    );

    let [plain, rival] = others;
    let mut workers = vec![plain.worker, rival.worker, delegate.worker];
    for worker in &workers {
        let _ = worker.meta.settle(None, Settle::Sync).await; // the audit says what is lost, and the verdict asks again
    }
    let judged = async {
        audit::audit(&book, &mut workers[0], &dirs).await?;
        first.and(second).and(third)?;
        judge::verdict(world, &book, workers).await
    };
    judged.await.map_err(|why| format!("{fault}: {why}"))
}

/// Keeps in `longest` the longest wait of another client during which no replica had the inode that the delegate made
/// last. Never returns.
async fn watch(world: &World, newest: &NewestInode, waiting: &[WaitsSince], longest: &Cell<Duration>) {
    let mut last_applied = None;
    loop {
        pause_ms(LOOK_MS).await;
        let Some(ino) = newest.get().filter(|ino| Some(*ino) != last_applied) else { continue };
        let (partition, read) = (PartitionId(home(ino)), Read::GetAttr { ino });
        let mut replicas = world.net.nodes.all().into_iter().filter_map(|node| node.core.host().group(partition));
        let applied = replicas
            .any(|replica| replica.read(|m| m.partition().is_ok_and(|state| state.read(SessionId(0), &read).is_ok())));
        if applied {
            last_applied = Some(ino);
            continue;
        }
        let waits = waiting.iter().filter_map(|since| since.get()).map(|since| since.elapsed());
        longest.set(waits.fold(longest.get(), Duration::max));
    }
}

/// Counts a fault only if it has held up another client while changes were pending.
fn count(world: &World, fault: &Interruption, eager: bool, waited: Duration) {
    let counts = &world.net.counts;
    counts.peak("ms of the longest wait for pending changes", waited.as_millis() as u64);
    if waited < HELD_UP {
        return counts.add("faults that caught no pending change");
    }
    counts.add(fault.name);
    counts.add(PACES[usize::from(eager)]);
    WAITS_FOR_PENDING.iter().filter(|(_, least)| waited >= *least).for_each(|(what, _)| counts.add(what));
}
