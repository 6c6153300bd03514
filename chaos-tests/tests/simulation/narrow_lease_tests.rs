//! The tests of narrow read leases in the simulated cluster. `libs/meta-state` has a model for the rarer races.

use crate::{
    number, seeds,
    sim::{Injected, ReadLeaseBug, run_narrow_leases},
    trace,
};
use fusefs_meta_state::NarrowLeaseBug;

/// Checks: PROTOCOL 99, 100; SEMANTICS read-leases.
#[test]
fn sim_readers_under_narrow_leases_see_nothing_outdated_and_lose_no_open_file() {
    trace();
    let one = number("FUSEFS_SIM_SEED");
    let (first, count) = one.map_or((1, number("FUSEFS_SIM_SEEDS").unwrap_or(200).div_ceil(4)), |seed| (seed, 1));
    let (counts, failed) = seeds(first, count, |seed| run_narrow_leases(seed, Injected::default(), None));
    if let Some((seed, why)) = failed {
        panic!("seed {seed}: {why}\nreplay: FUSEFS_SIM_SEED={seed} scripts/test --full sim_readers_under_narrow");
    }
    println!("{count} seeds\n{counts}");
    for needed in [
        "narrow read leases",
        "changes that bypassed a read lease",
        "changes that waited for a read lease",
        "opens without an RPC",
        "files opened ahead",
        "removed files that stayed open",
        "changes answered by clients",
    ] {
        assert!(one.is_some() || counts.get(needed) > 0, "in {count} seeds there were no {needed}");
    }
}

/// Checks: PROTOCOL 99, 100.
#[test]
#[ignore = "full: searches many seeds for planted bugs"]
fn sim_bugs_of_narrow_leases_are_caught() {
    for (narrow_bug, bug) in [
        (Some(NarrowLeaseBug::IgnoresFootprints), None),
        (Some(NarrowLeaseBug::IgnoresUnbounded), None),
        (Some(NarrowLeaseBug::RenewsAmidChanges), None),
        (Some(NarrowLeaseBug::ReplacesTableEarly), None),
        (Some(NarrowLeaseBug::CoversPending), None),
        (None, Some(ReadLeaseBug::CachesUncovered)),
        (None, Some(ReadLeaseBug::IgnoresTables)),
    ] {
        let injected = Injected { narrow_bug, ..Injected::default() };
        let (_, failed) = seeds(1_000, 200, |seed| run_narrow_leases(seed, injected, bug));
        let (seed, why) = failed.unwrap_or_else(|| panic!("not noticed within 200 seeds: {narrow_bug:?}, {bug:?}"));
        assert!(why.contains("outdated"), "{narrow_bug:?}, {bug:?}: seed {seed}: {why}");
        println!("{narrow_bug:?}, {bug:?}: caught by seed {seed}");
    }
}
