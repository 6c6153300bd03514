//! Volumes that start from a restore point which was taken while transactions ran.

use super::{cluster, scripts};
use fusefs_meta_state::Faults;
use proptest::{prelude::*, strategy::ValueTree as _, test_runner::TestRunner};

const CASES: u64 = 1000;

/// For each case, how many partitions had a transaction in the point.
fn clones(skew: u32) -> Vec<Result<u64, String>> {
    let mut runner = TestRunner::deterministic();
    let case = |seed: u64| {
        let mut source = cluster(seed * 2, &scripts().new_tree(&mut runner).unwrap().current(), Faults::default());
        source.raise()?;
        let mut clone = source.clone_after(100 + seed as u32 % 200, skew)?;
        clone.check_clone().map_err(|why| format!("seed {seed}: {why}"))?;
        Ok(clone.counts.get("a transaction is in the point").copied().unwrap_or(0))
    };
    (0..CASES).map(case).collect()
}

/// Checks: PROTOCOL 87, 91; SEMANTICS backups.
#[test]
fn a_point_at_any_instant_becomes_a_sound_volume() {
    let running: u64 = clones(0).into_iter().map(Result::unwrap).sum();
    assert!(running > 100, "only {running} partitions had a transaction");
}

/// Checks: PROTOCOL 87.
#[test]
fn partitions_that_are_captured_at_different_instants_are_caught() {
    assert!(clones(200).iter().any(|case| case.as_ref().is_err_and(|why| why.starts_with("seed"))));
}
