//! The seeded cluster simulation (see `simulation/mod.rs`). Replay: `FUSEFS_SIM_SEED=n scripts/test
//! --full sim`; more seeds: `FUSEFS_SIM_SEEDS=2000`; what happened inside: `RUST_LOG=debug`.

#[path = "simulation/narrow_lease_tests.rs"]
mod narrow_leases;
#[path = "simulation/mod.rs"]
mod sim;

use fusefs_meta_state::Faults;
use sim::{
    FAULTS, GRAY, INTERRUPTIONS, Injected, MOVES, PACES, ReadLeaseBug, SICKNESSES, Sabotage, SimOutcome, SimPlan,
    SimWork, Situation, WAITS_FOR_PENDING, WIRES, counts::SimCounts, run, run_eviction, run_fences, run_growth,
    run_masters, run_moves, run_pending, run_points, run_read_leases, run_sessions, run_situation,
    run_unfenced_eviction, run_wires,
};
use std::sync::{
    Mutex,
    atomic::{AtomicU64, Ordering},
};

/// What happens where a client has file data.
const FILE_DATA: [&str; 4] = ["files compared", "packs uploaded", "mostly dead objects read", "objects deleted"];

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|v| v.parse().ok())
}

fn trace() {
    if std::env::var_os("RUST_LOG").is_some_and(|filter| !filter.is_empty()) {
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        let _ = tracing_subscriber::fmt().with_env_filter(filter).without_time().try_init();
    }
}

/// Runs seeds on two threads, one runtime each; stops at the first failure.
fn seeds(
    first: u64,
    count: u64,
    play: impl Fn(u64) -> Result<SimOutcome, String> + Sync,
) -> (SimCounts, Option<(u64, String)>) {
    let (next, all, failed) = (AtomicU64::new(first), SimCounts::default(), Mutex::new(None));
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= first + count || failed.lock().unwrap().is_some() {
                        return;
                    }
                    // An injected bug may also trip a check inside.
                    let one = std::panic::AssertUnwindSafe(|| play(seed));
                    match std::panic::catch_unwind(one).unwrap_or_else(|_| Err("a panic".into())) {
                        Ok(outcome) => all.merge(&outcome.counts),
                        Err(why) => {
                            let mut failed = failed.lock().unwrap();
                            if failed.as_ref().is_none_or(|(s, _)| *s > seed) {
                                *failed = Some((seed, why));
                            }
                        }
                    }
                }
            });
        }
    });
    (all, failed.into_inner().unwrap())
}

#[test]
fn sim_two_hundred_seeds_are_linearizable_and_clean() {
    trace();
    let one = number("FUSEFS_SIM_SEED");
    let (first, count) = one.map_or((1, number("FUSEFS_SIM_SEEDS").unwrap_or(200)), |seed| (seed, 1));
    let (counts, failed) = seeds(first, count, |seed| run(SimPlan::mixed(seed)));
    if let Some((seed, why)) = failed {
        panic!("seed {seed}: {why}\nreplay: FUSEFS_SIM_SEED={seed} scripts/test --full sim_two");
    }
    println!("{count} seeds\n{counts}");
    if one.is_some() || count < 50 {
        return;
    }
    for fault in FAULTS {
        assert!(counts.get(fault) > 0, "in {count} seeds the fault {fault:?} never happened");
    }
    for needed in [
        "checkpoints",
        "dedupe hits",
        "transactions",
        "exchanges",
        "whiteouts",
        "restarts",
        "retries",
        "questions",
        "refusals for want of room",
        "removed files restored",
        "removed files given up",
        "removed files whose time was over",
        "trashes emptied",
        "changes answered by clients",
        "directories called back",
    ]
    .into_iter()
    .chain(FILE_DATA)
    {
        assert!(counts.get(needed) > 0, "in {count} seeds there were no {needed}");
    }
    assert!(counts.get("histories too hard to judge") * 20 <= count, "the search gives up too often");
}

/// One seed is one history, whatever else the machine does.
#[test]
fn sim_a_seed_replays() {
    for seed in [7, 10, 12] {
        let runs = [(); 3].map(|()| run(SimPlan::mixed(seed)).unwrap().trace);
        assert_eq!([runs[0]; 3], runs, "seed {seed} has several histories");
    }
    let pending = [(); 2].map(|()| run_pending(SimPlan::new(2)).unwrap().trace);
    assert_eq!(pending[0], pending[1], "a seed of pending changes has several histories");
    let moves = std::thread::scope(|scope| {
        let runs = [(); 2].map(|()| scope.spawn(|| run_moves(6, Injected::default()).unwrap().trace));
        runs.map(|run| run.join().unwrap())
    });
    assert_eq!(moves[0], moves[1], "a seed of moves has several histories");
}

/// The cost of a command depends on no state that has grown: neither on a file's extents nor on sessions that have
/// ended.
/// Checks: PROTOCOL 9.
#[test]
#[ignore = "full: a long simulation"]
fn sim_large_files_and_ended_sessions_make_no_command_large() {
    trace();
    let one = number("FUSEFS_SIM_SEED");
    let (first, count) = one.map_or((1, number("FUSEFS_SIM_SEEDS").unwrap_or(200).div_ceil(50)), |seed| (seed, 1));
    let (counts, failed) = seeds(first, count, |seed| run(SimPlan { grown: true, ..SimPlan::new(seed) }));
    println!("{counts}");
    assert!(failed.is_none(), "{failed:?}");
    let state = Faults { cut_batch: Some(1 << 30), ..Faults::default() };
    let injected = Injected { state, ..Injected::default() };
    let (_, failed) = seeds(1, 4, |seed| run(SimPlan { grown: true, injected, ..SimPlan::new(seed) }));
    let (seed, why) = failed.expect("a command without a bound is not noticed");
    println!("a command without a bound: caught by seed {seed}: {why}");
}

/// Checks: PROTOCOL 73.
#[test]
fn sim_masters_that_lose_their_disks_forget_nothing() {
    trace();
    let one = number("FUSEFS_SIM_SEED");
    let (first, count) = one.map_or((1, number("FUSEFS_SIM_SEEDS").unwrap_or(200).div_ceil(5)), |seed| (seed, 1));
    let (counts, failed) = seeds(first, count, |seed| run_masters(seed, false));
    if let Some((seed, why)) = failed {
        panic!("seed {seed}: {why}\nreplay: FUSEFS_SIM_SEED={seed} scripts/test --full sim_masters_that_lose");
    }
    println!("{count} seeds\n{counts}");
    let faults = ["masters' disks lost", "orders to refill a master", "masters replaced"];
    for needed in faults.into_iter().chain(["acknowledged names", "questions to masters"]) {
        assert!(count < 20 || counts.get(needed) > 0, "in {count} seeds there were no {needed}");
    }
}

/// Checks: SEMANTICS network-failures, master-outages.
#[test]
#[ignore = "full: a long simulation"]
fn sim_no_cut_wire_stops_what_could_go_on() {
    trace();
    let one = number("FUSEFS_SIM_SEED");
    let (first, count) = one.map_or((1, number("FUSEFS_SIM_SEEDS").unwrap_or(200).div_ceil(2)), |seed| (seed, 1));
    let (counts, failed) = seeds(first, count, |seed| run_wires(SimPlan::new(seed)));
    if let Some((seed, why)) = failed {
        panic!("seed {seed}: {why}\nreplay: FUSEFS_SIM_SEED={seed} scripts/test --full sim_no_cut");
    }
    println!("{count} seeds\n{counts}");
    for wire in
        WIRES.into_iter().chain(SICKNESSES).chain(["metanodes that miss the store", "clients that miss the store"])
    {
        assert!(count < 50 || counts.get(wire) > 0, "in {count} seeds this never happened: {wire}");
    }
}

#[test]
#[ignore = "full: searches many seeds for planted bugs"]
fn sim_leaders_and_sessions_that_depend_on_one_wire_are_caught() {
    let inbound_blocked =
        fusefs_raft_host::Injected { leads_unreachable: true, ..fusefs_raft_host::Injected::default() };
    for (what, injected) in [
        ("a leader that nobody reaches", raft(inbound_blocked)),
        ("a session that is attached late", Injected { attaches_late: true, ..Injected::default() }),
    ] {
        let (_, failed) = seeds(1_000, 60, |seed| run_wires(SimPlan { injected, ..SimPlan::new(seed) }));
        let (seed, why) = failed.unwrap_or_else(|| panic!("{what}: not noticed within 60 seeds"));
        assert!(
            ["took", "reports it", "leads"].iter().any(|known| why.contains(*known)),
            "{what}: seed {seed} failed for another reason: {why}"
        );
        println!("{what}: caught by seed {seed}: {why}");
    }
}

/// First seed and number of seeds of a smaller suite: one in `share` of the usual number, or only the seed that was
/// asked for.
fn some(share: u64) -> (u64, u64) {
    some_of(1, share)
}

/// The same with so many in `share`.
fn some_of(many: u64, share: u64) -> (u64, u64) {
    let all = many * number("FUSEFS_SIM_SEEDS").unwrap_or(200);
    number("FUSEFS_SIM_SEED").map_or((1, all.div_ceil(share)), |seed| (seed, 1))
}

/// Checks: PROTOCOL 11, 13.
#[test]
fn sim_after_a_fence_nothing_is_acknowledged_and_open_files_stay_before() {
    trace();
    let (first, count) = some(10);
    let (counts, failed) = seeds(first, count, |seed| run_fences(SimPlan::new(seed)));
    if let Some((seed, why)) = failed {
        panic!("seed {seed}: {why}\nreplay: FUSEFS_SIM_SEED={seed} scripts/test --full sim_after_a_fence");
    }
    println!("{count} seeds\n{counts}");
    for needed in [
        "sessions fenced",
        "operations without masters",
        "requests of clients that were passed on",
        "clients that reach only a deposed leader",
    ] {
        assert!(count < 20 || counts.get(needed) > 0, "in {count} seeds there were no {needed}");
    }
}

/// Checks: PROTOCOL 12.
#[test]
fn sim_masters_that_nobody_reaches_end_no_living_session() {
    trace();
    let (first, count) = some(50);
    let (counts, failed) = seeds(first, count, |seed| run_sessions(seed, Sabotage::Nothing));
    if let Some((seed, why)) = failed {
        panic!("seed {seed}: {why}\nreplay: FUSEFS_SIM_SEED={seed} scripts/test --full no_living");
    }
    println!("{count} seeds\n{counts}");
    assert!(counts.get("renewals") > 0);
}

/// Checks: SEMANTICS server-failures.
#[test]
fn sim_replicas_that_move_lose_nothing_and_leave_nothing() {
    trace();
    let (first, count) = some_of(3, 2);
    let (counts, failed) = seeds(first, count, |seed| run_moves(seed, Injected::default()));
    if let Some((seed, why)) = failed {
        panic!("seed {seed}: {why}\nreplay: FUSEFS_SIM_SEED={seed} scripts/test --full sim_replicas");
    }
    println!("{count} seeds\n{counts}");
    let rare = ["masters deposed", "orders on their way for long", "orders that came again"];
    let more = ["masters replaced under moves", "damaged records under moves", "late writes of ended sessions refused"];
    for needed in MOVES.into_iter().chain(GRAY).chain(FILE_DATA).chain(rare).chain(more) {
        assert!(count < 100 || counts.get(needed) > 0, "in {count} seeds there were no {needed}");
    }
    assert!(counts.get("histories too hard to judge") * 20 <= count, "the search gives up too often");
}

/// Checks: PROTOCOL 87.
#[test]
fn sim_restore_points_survive_moves_and_deposed_masters() {
    trace();
    let (first, count) = some_of(1, 2);
    let (counts, failed) = seeds(first, count, run_points);
    if let Some((seed, why)) = failed {
        panic!("seed {seed}: {why}\nreplay: FUSEFS_SIM_SEED={seed} scripts/test --full sim_restore_points");
    }
    println!("{count} seeds\n{counts}");
    for needed in ["clones checked", "objects that points need", "images with changes loaded", "whole images loaded"] {
        assert!(count < 4 || counts.get(needed) > 0, "in {count} seeds there were no {needed}");
    }
}

/// Checks: PROTOCOL 95.
#[test]
fn sim_volumes_gain_partitions_under_moves_and_restore_points() {
    trace();
    let (first, count) = some_of(1, 4);
    let (counts, failed) = seeds(first, count, run_growth);
    if let Some((seed, why)) = failed {
        panic!("seed {seed}: {why}\nreplay: FUSEFS_SIM_SEED={seed} scripts/test --full sim_volumes_gain");
    }
    println!("{count} seeds\n{counts}");
    let beside = ["clones checked", "runs of fsck", "inodes under a quota", "volumes with a trash"];
    for needed in ["partitions gained", "inodes in gained partitions"].into_iter().chain(beside) {
        assert!(count < 4 || counts.get(needed) > 0, "in {count} seeds there were no {needed}");
    }
}

/// A command to change members names the log position of the membership that it was made from. A group that ignores
/// that position gets members that the masters do not know.
/// Checks: PROTOCOL 71.
#[test]
#[ignore = "full: searches many seeds for planted bugs"]
fn sim_late_orders_to_change_members_are_caught() {
    let late = fusefs_raft_host::Injected { late_commands: true, ..fusefs_raft_host::Injected::default() };
    let (_, failed) = seeds(1_000, 400, |seed| run_moves(seed, raft(late)));
    let (seed, why) = failed.expect("late orders are not noticed within 400 seeds");
    println!("late orders: caught by seed {seed}: {}", why.lines().next().unwrap_or_default());
}

/// Checks: PROTOCOL 98; SEMANTICS eviction.
#[test]
fn sim_a_dead_machine_is_evicted_and_a_paused_one_is_not() {
    trace();
    let (first, count) = some_of(1, 12);
    if let (_, Some((seed, why))) = seeds(first, count.max(4), run_eviction) {
        panic!("seed {seed}: {why}\nreplay: FUSEFS_SIM_SEED={seed} scripts/test --full sim_a_dead_machine");
    }
}

/// Checks: PROTOCOL 98.
#[test]
#[ignore = "full: searches many seeds for planted bugs"]
fn sim_an_eviction_without_a_fence_is_caught() {
    // In these seeds one partition learns of the end late.
    let found = [2, 5, 8].into_iter().find_map(|seed| run_unfenced_eviction(seed).err());
    assert_eq!(found.as_deref(), Some("a write of the holder lands after the standby has its lock"));
}

/// Each bug of moves is caught for what it does. Without it the same situation is none.
#[test]
#[ignore = "full: searches many seeds for planted bugs"]
fn sim_bugs_of_moves_are_caught() {
    trace();
    let none = fusefs_raft_host::Injected::default();
    for (situation, injected, what) in [
        (
            Situation::LoneVoter,
            raft(fusefs_raft_host::Injected { first_voters: true, ..none }),
            "acknowledged and lost",
        ),
        (Situation::CutWithLearner, raft(fusefs_raft_host::Injected { learner_votes: true, ..none }), "an old state"),
        (Situation::ShortLog, raft(fusefs_raft_host::Injected { joiner_bootstraps: true, ..none }), "the first entry"),
        (Situation::RemovedReturns, Injected { stays_removed: true, ..Injected::default() }, "serves on"),
        (Situation::LateJoin, raft(fusefs_raft_host::Injected { forgets_tombstones: true, ..none }), "replica anew"),
    ] {
        let (first, count) = some(100);
        let (_, failed) = seeds(first, count, |seed| run_situation(seed, situation, Injected::default()));
        assert!(failed.is_none(), "{situation:?}: {failed:?}");
        let (_, failed) = seeds(1_000, 60, |seed| run_situation(seed, situation, injected));
        let (seed, why) = failed.unwrap_or_else(|| panic!("{situation:?}: not noticed within 60 seeds"));
        assert!(why.contains(what), "{situation:?}: seed {seed} failed for another reason: {why}");
        println!("{situation:?}: caught by seed {seed}: {why}");
    }
}

/// Each wrong way around a broken link is caught for what it does, and not by chance.
#[test]
#[ignore = "full: searches many seeds for planted bugs"]
fn sim_wrong_ways_around_cut_wires_are_caught() {
    let fences = |sabotage| move |seed| run_fences(SimPlan { sabotage, ..SimPlan::new(seed) });
    for (sabotage, what) in [
        (Sabotage::AnyAnswerProves, "believes in its session"),
        (Sabotage::OneEndIsEnough, "acknowledged after"),
        (Sabotage::RelayCountsAnew, "was answered"),
        (Sabotage::CloseIsAlwaysNewest, "has open is gone"),
        (Sabotage::RelaySpeaksForItself, "without its secret"),
    ] {
        is_caught_as(sabotage, what, 20, fences(sabotage));
    }
    let heard = Sabotage::SilentLeaderIsHeard;
    is_caught_as(heard, "leads", 20, |seed| run_wires(SimPlan { sabotage: heard, ..SimPlan::new(seed) }));
    for (sabotage, what) in
        [(heard, "has lost its session"), (Sabotage::FencedClientIsReported, "whose last client died stays")]
    {
        is_caught_as(sabotage, what, 4, |seed| run_sessions(seed, sabotage));
    }
}

fn is_caught_as(sabotage: Sabotage, what: &str, within: u64, play: impl Fn(u64) -> Result<SimOutcome, String> + Sync) {
    let (_, failed) = seeds(1_000, within, play);
    let (seed, why) = failed.unwrap_or_else(|| panic!("{sabotage:?}: not noticed within {within} seeds"));
    assert!(why.contains(what), "{sabotage:?}: seed {seed} failed for another reason: {why}");
    println!("{sabotage:?}: caught by seed {seed}: {why}");
}

/// A voter that has forgotten its votes: a bug of every system in which a server with an empty disk may vote at once.
#[test]
#[ignore = "full: searches many seeds for planted bugs"]
fn sim_voters_without_memory_are_caught() {
    for (who, run) in [
        ("a master", (|seed| run_masters(seed, true)) as fn(u64) -> Result<SimOutcome, String>),
        ("a metanode", |seed| run(SimPlan { amnesia: true, ..SimPlan::new(seed) })),
    ] {
        let (_, failed) = seeds(1_000, 400, run);
        let (seed, why) = failed.unwrap_or_else(|| panic!("{who} without memory: not noticed within 400 seeds"));
        println!("{who} without memory: caught by seed {seed}: {}", why.lines().next().unwrap_or_default());
    }
}

/// The oracles see an injected bug within some seeds.
fn is_caught(what: &str, within: u64, injected: Injected) {
    // Its seeds are its own: replay with the same injected bug.
    let (_, failed) = seeds(1_000, within, |seed| run(SimPlan { injected, ..SimPlan::new(seed) }));
    let (seed, why) = failed.unwrap_or_else(|| panic!("{what}: not noticed within {within} seeds"));
    println!("{what}: caught by seed {seed}: {}", why.lines().next().unwrap_or_default());
}

/// Each is caught for what it does.
#[test]
#[ignore = "full: searches many seeds for planted bugs"]
fn sim_bugs_of_objects_the_trash_and_delegations_are_caught() {
    let none = Faults::default();
    for (work, state, what) in [
        (SimWork::Files, Faults { released_twice: true, ..none }, "uses an object that is deleted"),
        (SimWork::Files, Faults { blind_packs: true, ..none }, "has other bytes than were written"),
        (SimWork::Trash, Faults { free_kept: true, ..none }, "the trash has kept file"),
        (SimWork::Delegations, Faults { no_guard: true, ..none }, "not linearizable"),
    ] {
        let injected = Injected { state, ..Injected::default() };
        // A seed may stumble over the bug in another way first.
        let play = |seed| match run(SimPlan { work, injected, ..SimPlan::new(seed) }) {
            Err(why) if !why.contains(what) => Ok(SimOutcome::default()),
            outcome => outcome,
        };
        let (seed, _) = seeds(1_000, 200, play).1.unwrap_or_else(|| panic!("{what}: not seen within 200 seeds"));
        println!("{work:?}: caught by seed {seed}: {what}");
    }
}

/// Checks: PROTOCOL 53; SEMANTICS exact-names.
#[test]
fn sim_lookups_under_leases_are_linearizable() {
    trace();
    let plan = |seed| SimPlan { work: SimWork::Leases, clients: 3, ..SimPlan::new(seed) };
    let one = number("FUSEFS_SIM_SEED");
    let (first, count) = one.map_or((1, number("FUSEFS_SIM_SEEDS").unwrap_or(200).div_ceil(8)), |seed| (seed, 1));
    let (counts, failed) = seeds(first, count, |seed| run(plan(seed)));
    if let Some((seed, why)) = failed {
        panic!("seed {seed}: {why}\nreplay: FUSEFS_SIM_SEED={seed} scripts/test --full sim_lookups");
    }
    println!("{count} seeds\n{counts}");
    if one.is_some() {
        return;
    }
    for needed in ["lookups under a lease", "ms for which changes waited for leases", "directories called back"] {
        assert!(counts.get(needed) > 0, "in {count} seeds there were no {needed}");
    }
    assert!(counts.get("histories too hard to judge") * 20 <= count, "the search gives up too often");
    let ignores = Injected { ignores_leases: true, ..Injected::default() };
    for (what, injected, overdue) in
        [("changes do not wait", ignores, 0), ("believed too long", Injected::default(), 300)]
    {
        let overdue = std::time::Duration::from_millis(overdue);
        let (_, failed) = seeds(1_000, 20, |seed| run(SimPlan { injected, overdue, ..plan(seed) }));
        let (seed, why) = failed.unwrap_or_else(|| panic!("{what}: not noticed within 20 seeds"));
        assert!(why.contains("not linearizable"), "{what}: seed {seed}: {why}");
        println!("leases, {what}: caught by seed {seed}");
    }
}

#[test]
fn sim_pauses_with_pending_changes_lose_nothing_and_grant_nothing_twice() {
    trace();
    let (first, count) = some(1);
    let play = |seed| run_pending(SimPlan::new(seed));
    let (counts, failed) = seeds(first, count, play);
    if let Some((seed, why)) = failed {
        panic!("seed {seed}: {why}\nreplay: FUSEFS_SIM_SEED={seed} scripts/test --full sim_pauses_with");
    }
    println!("{count} seeds\n{counts}");
    // These count only faults during which a change was pending and another client waited.
    let faults = INTERRUPTIONS.map(|(fault, _)| fault).into_iter().chain(WAITS_FOR_PENDING.map(|(wait, _)| wait));
    for needed in faults.chain(PACES) {
        assert!(count < 24 || counts.get(needed) > 0, "in {count} seeds there were no {needed}");
    }
}

/// Checks: PROTOCOL 15.
#[test]
fn sim_dedupe_off_is_caught() {
    is_caught(
        "dedupe off",
        40,
        Injected { state: Faults { no_dedupe: true, ..Faults::default() }, ..Injected::default() },
    );
}

/// Checks: PROTOCOL 6.
#[test]
fn sim_trusted_prepare_is_caught() {
    let state = Faults { no_locks: true, ..Faults::default() };
    is_caught("apply trusts prepare", 200, Injected { state, ..Injected::default() });
}

/// Checks: PROTOCOL 23.
#[test]
#[ignore = "full: searches many seeds for planted bugs"]
fn sim_resumed_leader_is_caught() {
    let mut injected = Injected::default();
    injected.raft.resume_leader = true;
    is_caught("a restarted leader resumes", 200, injected);
}

#[test]
fn sim_acknowledging_before_the_sync_is_caught() {
    let mut injected = Injected::default();
    injected.raft.ack_before_sync = true;
    is_caught("acknowledged before the sync", 200, injected);
}

fn raft(injected: fusefs_raft_host::Injected) -> Injected {
    Injected { raft: injected, ..Injected::default() }
}

#[test]
#[ignore = "full: searches many seeds for planted bugs"]
fn sim_unheard_and_stale_clock_faults_are_caught() {
    let injected = fusefs_raft_host::Injected::default();
    is_caught("clocks that nobody compares", 60, raft(fusefs_raft_host::Injected { lone_clock: true, ..injected }));
    let stays = fusefs_raft_host::Injected { clock_fault_stays: true, ..injected };
    is_caught("a clock fault that stays", 60, raft(stays));
    is_caught("stamps of the future are refused", 60, Injected { refuse_ahead: true, ..Injected::default() });
}

#[test]
#[ignore = "full: searches many seeds for planted bugs"]
fn sim_unheard_and_stale_disk_faults_are_caught() {
    let injected = fusefs_raft_host::Injected::default();
    is_caught(
        "a hung disk that is not reported",
        200,
        raft(fusefs_raft_host::Injected { silent_disk: true, ..injected }),
    );
    let stays = fusefs_raft_host::Injected { disk_fault_stays: true, ..injected };
    is_caught("a disk fault that stays", 200, raft(stays));
}

/// Checks: PROTOCOL 102; SEMANTICS read-leases.
#[test]
fn sim_readers_under_read_leases_see_nothing_outdated_and_lose_no_open_file() {
    trace();
    let one = number("FUSEFS_SIM_SEED");
    let (first, count) = one.map_or((1, number("FUSEFS_SIM_SEEDS").unwrap_or(200).div_ceil(4)), |seed| (seed, 1));
    let (counts, failed) = seeds(first, count, |seed| run_read_leases(seed, Injected::default(), None));
    if let Some((seed, why)) = failed {
        panic!("seed {seed}: {why}\nreplay: FUSEFS_SIM_SEED={seed} scripts/test --full sim_readers");
    }
    println!("{count} seeds\n{counts}");
    for needed in [
        "opens without an RPC",
        "files opened ahead",
        "changes that waited for a read lease",
        "removed files that stayed open",
    ] {
        assert!(one.is_some() || counts.get(needed) > 0, "in {count} seeds there were no {needed}");
    }
}

/// Checks: PROTOCOL 99, 101.
#[test]
#[ignore = "full: searches many seeds for planted bugs"]
fn sim_bugs_of_read_leases_are_caught() {
    let sound = Injected::default();
    for (injected, bug, symptom) in [
        (Injected { ignores_leases: true, ..sound }, None, "outdated"),
        (Injected { leases_amid_changes: true, ..sound }, None, "outdated"),
        (sound, Some(ReadLeaseBug::Overdue), "outdated"),
        (sound, Some(ReadLeaseBug::IgnoresChanges), "outdated"),
        (sound, Some(ReadLeaseBug::IgnoresResets), "outdated"),
        (sound, Some(ReadLeaseBug::IgnoresOwnMutations), "outdated"),
        (sound, Some(ReadLeaseBug::ClosesKeptFiles), "was freed"),
    ] {
        let (_, failed) = seeds(1_000, 60, |seed| run_read_leases(seed, injected, bug));
        let (seed, why) = failed.unwrap_or_else(|| panic!("not noticed within 60 seeds: {bug:?}, {injected:?}"));
        assert!(why.contains(symptom), "{bug:?}: seed {seed}: {why}");
        println!("{bug:?}: caught by seed {seed}");
    }
}
