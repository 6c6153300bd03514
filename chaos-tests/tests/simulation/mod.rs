//! A whole cluster in one thread under virtual time: real metanodes on simulated disks and networks, real metadata
//! clients, scripted masters. One seed decides everything: delays, losses, kills, and what the clients do. Real masters
//! have a simulation of their own ([`run_masters`]).
//!
//! [`run`] plays one seed and judges it. The directory operations must be linearizable (`check` searches an order that
//! the model of `fusefs_meta_state::testing` accepts). Every operation has one reply, however often it was sent, and a
//! client knows every outcome for names that only it uses. After healing the volume is clean, at rest, equal on all
//! replicas, and makes progress. Some seeds have more: see [`SimWork`].

pub mod check;
mod clocks;
pub mod counts;
mod delegates;
mod disks;
mod env;
mod fences;
mod files;
mod grown;
mod judge;
mod leases;
mod master;
mod masters;
mod moves;
mod nemesis;
mod net;
mod nodes;
mod paused;
mod pending;
mod read_leases;
mod sabotage;
mod sessions;
mod store;
mod volume;
mod wires;
mod work;
mod world;
mod writer;

use counts::SimCounts;
pub use fusefs_meta_client::ReadLeaseBug;
pub use fusefs_metanode::Injected;
pub use moves::{GRAY, MOVES, situations::Situation};
pub use nemesis::FAULTS;
pub use pending::{INTERRUPTIONS, PACES, WAITS_FOR_PENDING};
pub use sabotage::Sabotage;
use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};
pub use wires::{SICKNESSES, WIRES};

/// What the clients of a seed do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SimWork {
    /// They change names.
    Names,
    /// Another one has file data, which leaders pack, compact and delete (`files`).
    Files,
    /// The same in a volume with a trash.
    Trash,
    /// They have delegations (`delegates`).
    Delegations,
    /// They have leases on names, and one has delegations, too (`leases`).
    Leases,
}

/// How much one seed does.
#[derive(Clone, Copy, Debug)]
pub struct SimPlan {
    /// Seed.
    pub seed: u64,
    /// Mounts.
    pub clients: usize,
    /// Operations per mount.
    pub operations: u64,
    /// What they do.
    pub work: SimWork,
    /// Faults at most.
    pub faults: u64,
    /// Whether a file of many extents is there, and many sessions were, before the first fault.
    pub grown: bool,
    /// Bugs injected into the metanodes.
    pub injected: Injected,
    /// Another injected bug: a node whose disk was lost votes again, without memory.
    pub amnesia: bool,
    /// A bug injected into clients: they believe a lease for so much longer than it holds.
    pub overdue: Duration,
    /// A bug injected between the processes.
    pub sabotage: Sabotage,
}

impl SimPlan {
    /// The everyday size.
    pub fn new(seed: u64) -> SimPlan {
        SimPlan {
            seed,
            clients: 4,
            operations: 25,
            work: SimWork::Names,
            faults: 8,
            grown: false,
            injected: Injected::default(),
            amnesia: false,
            overdue: Duration::ZERO,
            sabotage: Sabotage::default(),
        }
    }

    /// The same with the work that the seed chooses. Odd ones are at the first feature level, which has only names.
    pub fn mixed(seed: u64) -> SimPlan {
        let work = match seed % 8 {
            0 => SimWork::Files,
            2 => SimWork::Trash,
            4 => SimWork::Delegations,
            _ => SimWork::Names,
        };
        SimPlan { work, ..SimPlan::new(seed) }
    }
}

/// Longest virtual time of a seed.
const LIMIT: Duration = Duration::from_secs(900);
/// The same of one in which replicas move: each waits for a grace first.
const MOVES_LIMIT: Duration = Duration::from_secs(3_600);

/// What a seed showed.
#[derive(Default)]
pub struct SimOutcome {
    /// What happened how often.
    pub counts: SimCounts,
    /// Hash of all operations and their replies: the same in every run of a seed.
    pub trace: u64,
}

/// Plays one seed.
///
/// # Errors
/// What was wrong.
pub fn run(plan: SimPlan) -> Result<SimOutcome, String> {
    watched(play(plan))
}

/// Plays one seed of three masters that lose their disks, one after the other. `amnesia`, an injected bug, lets a
/// master with an empty disk vote at once.
///
/// # Errors
/// What was wrong.
pub fn run_masters(seed: u64, amnesia: bool) -> Result<SimOutcome, String> {
    watched(masters::play(seed, amnesia))
}

/// Plays one seed in which single links are broken, one after the other, and nothing else goes wrong.
///
/// # Errors
/// What was wrong.
pub fn run_wires(plan: SimPlan) -> Result<SimOutcome, String> {
    watched(wires::play(plan))
}

/// Plays one seed of clients whose requests metanodes relay, that have files open, and that are fenced.
///
/// # Errors
/// What was wrong.
pub fn run_fences(plan: SimPlan) -> Result<SimOutcome, String> {
    watched(fences::play(plan))
}

/// Plays one seed in which a delegate with pending changes, or its leader, is paused or partitioned.
///
/// # Errors
/// What was wrong.
pub fn run_pending(plan: SimPlan) -> Result<SimOutcome, String> {
    watched(pending::play(plan))
}

/// Plays one seed of three masters that keep sessions while no call reaches the leading one.
///
/// # Errors
/// What was wrong.
pub fn run_sessions(seed: u64, sabotage: Sabotage) -> Result<SimOutcome, String> {
    watched(sessions::play(seed, sabotage))
}

/// Plays one seed of busy readers with read leases, with bugs injected into the metanodes and the clients.
///
/// # Errors
/// What was wrong.
pub fn run_read_leases(seed: u64, injected: Injected, bug: Option<ReadLeaseBug>) -> Result<SimOutcome, String> {
    let injected = Injected { eager_leases: true, ..injected };
    watched(read_leases::play(SimPlan { injected, clients: 3, ..SimPlan::new(seed) }, bug))
}

/// The same with narrow leases. Some seeds mix them with full ones, have a table that fills, or have a fourth client
/// that writes under delegations.
///
/// # Errors
/// What was wrong.
pub fn run_narrow_leases(seed: u64, injected: Injected, bug: Option<ReadLeaseBug>) -> Result<SimOutcome, String> {
    let (eager_leases, narrow_entries_max) = (seed % 4 == 1, (seed % 4 == 2).then_some(5));
    let injected = Injected { eager_narrow_leases: true, eager_leases, narrow_entries_max, ..injected };
    let clients = if seed % 4 == 3 { 4 } else { 3 };
    watched(read_leases::play(SimPlan { injected, clients, ..SimPlan::new(seed) }, bug))
}

/// Plays one seed of replicas that move, with bugs injected into the metanodes.
///
/// # Errors
/// What was wrong.
pub fn run_moves(seed: u64, injected: Injected) -> Result<SimOutcome, String> {
    watched_for(MOVES_LIMIT, moves::play(seed, injected, false))
}

/// Plays one seed of moves while backups and snapshots are made.
///
/// # Errors
/// What was wrong.
pub fn run_points(seed: u64) -> Result<SimOutcome, String> {
    watched_for(MOVES_LIMIT, moves::play(seed, Injected::default(), true))
}

/// Plays one seed of moves while the volume gains partitions and every new file goes to another one than its name.
/// Every second seed has restore points, too.
///
/// # Errors
/// What was wrong.
pub fn run_growth(seed: u64) -> Result<SimOutcome, String> {
    let injected = Injected { files_apart: true, ..Injected::default() };
    watched_for(MOVES_LIMIT, moves::play(seed, injected, seed.is_multiple_of(2)))
}

/// Plays one seed in which a machine with a lock pauses, dies and returns.
///
/// # Errors
/// What was wrong.
pub fn run_eviction(seed: u64) -> Result<SimOutcome, String> {
    watched_for(MOVES_LIMIT, moves::eviction::play(seed, false))
}

/// The same with masters that end a session without fencing it first (PROTOCOL 98).
///
/// # Errors
/// What was wrong.
pub fn run_unfenced_eviction(seed: u64) -> Result<SimOutcome, String> {
    watched_for(MOVES_LIMIT, moves::eviction::play(seed, true))
}

/// Plays one seed of a situation in which a certain bug of moves does harm.
///
/// # Errors
/// What was wrong.
pub fn run_situation(seed: u64, situation: Situation, injected: Injected) -> Result<SimOutcome, String> {
    watched_for(MOVES_LIMIT, moves::situations::play(seed, situation, injected))
}

fn watched(play: impl Future<Output = Result<SimOutcome, String>>) -> Result<SimOutcome, String> {
    watched_for(LIMIT, play)
}

fn watched_for(limit: Duration, play: impl Future<Output = Result<SimOutcome, String>>) -> Result<SimOutcome, String> {
    watch_panics();
    PANIC.take();
    let outcome = run_alone(limit, play);
    // The runtime swallows a panic in one of its tasks, but it is a finding all the same.
    match (outcome, PANIC.take()) {
        (Ok(_), Some(panic)) => Err(format!("a task panicked: {panic}")),
        (outcome, _) => outcome,
    }
}

thread_local! {
    /// First panic of this thread since the seed began.
    static PANIC: std::cell::Cell<Option<String>> = const { std::cell::Cell::new(None) };
}

fn watch_panics() {
    static ONCE: std::sync::Once = std::sync::Once::new();
    ONCE.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            let first = PANIC.take().unwrap_or_else(|| info.to_string());
            PANIC.set(Some(first));
            before(info);
        }));
    });
}

fn run_alone(limit: Duration, play: impl Future<Output = Result<SimOutcome, String>>) -> Result<SimOutcome, String> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .map_err(|e| e.to_string())?;
    runtime.block_on(async {
        match tokio::time::timeout(limit, play).await {
            Ok(result) => result,
            Err(_) => Err("the run does not end".into()),
        }
    })
}

async fn play(plan: SimPlan) -> Result<SimOutcome, String> {
    let world = world::World::new(&plan).await?;
    let result = judge::history(&world, plan).await;
    world.end();
    let outcome = SimOutcome { trace: result?, ..SimOutcome::default() };
    if let Some(first) = world.net.violations().into_iter().next() {
        return Err(first);
    }
    outcome.counts.merge(&world.net.counts);
    Ok(outcome)
}

/// Locks, also after a panic, which `watched` reports.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
