//! One seed: rounds of idioms, each beside a race and an event.

use super::{
    choices::{Choices, Event, Race, Setup, Size, Tally, draw, pick},
    idioms::{DIRS, Player, draw_data},
    oracle::Oracle,
    races::Contest,
    run_log::RunLog,
    world::{SOON, SwarmWorld, spills},
};
use anyhow::{Context, Result, anyhow};
use fusefs_chaos_tests::{
    replay::{Rng, nemesis::pause},
    shell::sh,
    stack::eventually,
    wires::Network,
};
use std::{
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    thread::{self, Scope, ScopedJoinHandle},
    time::Duration,
};

/// Races of a seed, at most.
pub const RACES_MAX: usize = 30;
/// Further queues while a client is killed. Each has one create in flight, which the kill may hit.
const MORE_QUEUES: usize = 3;
/// Rounds without an event, for seeds with events and for those without.
const CALM_ROUNDS: (usize, usize) = (2, 5);
/// Idioms of a round with a race, and of one without, at least.
const STEPS: (usize, usize) = (20, 200);

/// Counts the changes that have met a read lease.
const LEASE_WAITS: &str = "fusefs_read_lease_waits_total";
/// Counts the changes that were made beside another mount's valid narrow lease.
const LEASE_BYPASSES: &str = "fusefs_read_lease_bypasses_total";

/// Runs a seed, and returns what it has exercised.
pub fn run(network: Network, seed: u64, log: &RunLog) -> Result<Tally> {
    let choices = draw(seed);
    let mut world = SwarmWorld::start(network, &choices).context("setting up")?;
    let mut player = Player::new(seed, choices.clone(), Oracle::new(&world.local)?, log.clone());
    let result = all_rounds(&mut world, &mut player, &choices, &mut Rng::new(seed, 2))
        .and_then(|()| world.end().with_context(|| format!("at the end, {}", player.history('/'))));
    if result.is_err() {
        let clients = world.stack.clients.iter().map(|client| &client.child);
        for child in world.stack.servers.masters.iter().chain(&world.stack.servers.metanodes).chain(clients) {
            log.append(&format!("the log of {} ends with:\n{}", child.name(), child.log_tail()));
        }
    }
    if let (Err(_), Ok(logs)) = (&result, std::env::var("FUSEFS_CHAOS_LOGS")) {
        sh(world.stack.dir.root(), "cp", &["-rT", "log", &format!("{logs}/swarm-{seed}")])?;
    }
    player.tally.add(&world.tally);
    result.map(|()| player.tally)
}

fn all_rounds(world: &mut SwarmWorld, player: &mut Player, choices: &Choices, rng: &mut Rng) -> Result<()> {
    let (races, sizes) = (Race::among(choices), Size::among(choices));
    let mut plan: Vec<Option<Event>> = Event::among(choices).into_iter().map(Some).collect();
    plan.extend(vec![None; if plan.is_empty() { CALM_ROUNDS.1 } else { CALM_ROUNDS.0 } - 1]);
    plan.sort_by_cached_key(|_| rng.next());
    let mut numbers = 0..RACES_MAX;
    // The first round has the machine to itself, so its idioms follow each other closely.
    for (round, event) in [None].into_iter().chain(plan).enumerate() {
        let (seat, size) = (rng.below(3) as usize, pick(rng, &sizes));
        // The third mount may be of the last release, which the event must not try to upgrade.
        let seat = if event == Some(Event::RevokedToken) { seat % 2 } else { seat };
        let races = races_of(round, event, &races);
        let title = format!("round {round}: {races:?} and {event:?}, around mount {seat}");
        player.record('/', &title);
        println!("  {:5.1} s: {title}", player.seconds());
        if world.has(Setup::InlineBudget) {
            world.exceed_inline_budget(round).context(title.clone())?;
        }
        if world.has(Setup::SkewedClocks) {
            world.skew_clocks(round).context(title.clone())?;
        }
        let len = draw_data(rng, size).len.min(300_000);
        let begin = |race| Contest::new(race, numbers.next().context("too many races")?, &world.seats[seat], len);
        let contests = races.into_iter().map(begin).collect::<Result<Vec<_>>>()?;
        let (fault, delegated) = (event.filter(|event| event.is_fault()), world.metric("fusefs_answered_total"));
        let (waits, bypasses) = (world.metric(LEASE_WAITS), world.metric(LEASE_BYPASSES));
        world.seats[seat].was_restarted |=
            matches!(fault, Some(Event::KillClient | Event::KillSupervisor | Event::RevokedToken | Event::RotateToken));
        player.oracle.is_disturbed = fault.is_some();
        let steps = if round == 0 || contests.is_empty() && event.is_none() { STEPS.1 } else { STEPS.0 };
        let strike = |world: &mut SwarmWorld| {
            if world.has(Setup::NodeCache) {
                world.evict_node_cache()?;
            }
            fault.map_or(Ok(()), |fault| world.strike(fault, seat, rng))
        };
        one_round(world, player, &contests, steps, strike).context(title.clone())?;
        for contest in contests {
            world.tally.note(contest.race, contest.finish(&world.seats[0]).context(title.clone())?);
        }
        if world.has(Setup::Bursts) {
            world.tally.note(Setup::Bursts, world.metric("fusefs_answered_total").saturating_sub(delegated));
        }
        if world.has(Setup::EagerLeases) {
            world.tally.note(Setup::EagerLeases, world.metric(LEASE_WAITS).saturating_sub(waits));
        }
        if world.has(Setup::NarrowLeases) {
            world.tally.note(Setup::NarrowLeases, world.metric(LEASE_BYPASSES).saturating_sub(bypasses));
        }
        world.tally.note(Setup::Spilled, spills(&world.seats[0].root.join(DIRS[2]))?.into());
        if let Some(event) = event.filter(|event| !event.is_fault()) {
            world.strike(event, seat, rng).with_context(|| player.history('/')).context(title)?;
        }
    }
    player.record('/', "the end");
    println!("  {:5.1} s: the end", player.seconds());
    Ok(())
}

/// The drawn races take turns, but all of them meet the kill of a client.
fn races_of(round: usize, event: Option<Event>, drawn: &[Race]) -> Vec<Race> {
    match event {
        _ if round == 0 || drawn.is_empty() => Vec::new(),
        Some(Event::KillClient) if drawn.contains(&Race::Queue) => [drawn, &[Race::Queue; MORE_QUEUES]].concat(),
        Some(Event::KillClient) => drawn.to_vec(),
        _ => vec![drawn[round % drawn.len()]],
    }
}

/// A thread with descriptors of its own, like a process. Servers that the test starts would otherwise inherit its open
/// files, and wait for the cluster when they close them.
fn program<'scope>(
    scope: &'scope Scope<'scope, '_>,
    work: impl FnOnce() -> Result<()> + Send + 'scope,
) -> ScopedJoinHandle<'scope, Result<()>> {
    scope.spawn(|| {
        // SAFETY: this closes only the thread's copies, and `work` uses no descriptor that it has not opened.
        #[allow(unsafe_code)]
        let closed = unsafe { libc::syscall(libc::SYS_close_range, 3, u32::MAX, libc::CLOSE_RANGE_UNSHARE) };
        nix::errno::Errno::result(closed)?;
        work()
    })
}

fn one_round(
    world: &mut SwarmWorld,
    player: &mut Player,
    contests: &[Contest],
    steps: usize,
    strike: impl FnOnce(&mut SwarmWorld) -> Result<()>,
) -> Result<()> {
    let (seats, has_struck, stop) = (&world.seats.clone(), &AtomicBool::new(false), &AtomicBool::new(false));
    // These are counted by their traces.
    let is_option =
        |setup: &Setup| ![Setup::FarMetanodes, Setup::DiskCache, Setup::NodeCache, Setup::CloseJournal].contains(setup);
    let options = [0, 1, 2].map(|number| world.setups_of(number).into_iter().filter(is_option).collect::<Vec<_>>());
    thread::scope(|scope| {
        let mut programs = vec![program(scope, move || {
            let played = (0..).take_while(|step| *step < steps || !has_struck.load(SeqCst)).try_for_each(|step| {
                if step == 0 {
                    player.ship_logs(seats)?;
                    player.play_in_pairs(seats)?;
                }
                options[player.step(seats)?].iter().for_each(|option| player.tally.note(*option, 1));
                Ok(())
            });
            let played = played.and_then(|()| player.commit_closed());
            stop.store(true, SeqCst);
            played
        })];
        for (contest, seat) in contests.iter().flat_map(|contest| seats.iter().map(move |seat| (contest, seat))) {
            programs.push(program(scope, move || contest.run(seat, stop).context(format!("mount {}", seat.number))));
        }
        pause(Duration::from_millis(300));
        let struck = strike(world);
        pause(Duration::from_millis(300));
        has_struck.store(true, SeqCst);
        let have_ended = || Ok(programs.iter().all(ScopedJoinHandle::is_finished));
        let ended = struck.and_then(|()| eventually(2 * SOON, have_ended).context("a call hangs"));
        if let Err(error) = &ended {
            println!("{error:#}\n{}", world.stack.status().unwrap_or_default());
            stop.store(true, SeqCst);
            world.stack.kill_everything();
        }
        let joined = programs.into_iter().try_for_each(|program| program.join().map_err(|_| anyhow!("a panic"))?);
        ended.with_context(|| format!("the programs then ended with {joined:?}")).and(joined)
    })
}
