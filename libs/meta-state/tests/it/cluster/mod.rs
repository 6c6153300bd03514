//! The multi-partition model: real partitions under lost, repeated and reordered messages, crashing leaders and
//! clients, compared with a single tree. A failure prints the minimal scripts and the seed: pass both to `run` to see
//! it again. `PROPTEST_CASES=100000` looks longer.

mod check;
mod growth;
mod harness;
mod points;
mod session;

use fusefs_meta_state::Faults;
use harness::{Bug, Cluster, Step, Weather};
use proptest::{prelude::*, strategy::ValueTree as _};
use std::collections::{BTreeMap, VecDeque};

fn step() -> impl Strategy<Value = Step> {
    let (dir, name) = (0..8u8, 0..3u8);
    prop_oneof![
        6 => (dir.clone(), name.clone(), any::<bool>())
            .prop_map(|(dir, name, directory)| Step::Make { dir, name, directory }),
        3 => (0..8u8, dir.clone(), name.clone()).prop_map(|(file, dir, name)| Step::Link { file, dir, name }),
        4 => (dir.clone(), name.clone(), any::<bool>())
            .prop_map(|(dir, name, directory)| Step::Unlink { dir, name, directory }),
        7 => (dir.clone(), name.clone(), dir.clone(), name.clone(), prop::bool::weighted(0.2))
            .prop_map(|(dir, name, to, new, no_replace)| Step::Rename { dir, name, to, new, no_replace }),
        4 => (dir, name).prop_map(|(dir, name)| Step::Lookup { dir, name }),
        4 => (0..8u8).prop_map(|file| Step::Nlink { file }),
        1 => (0..8u8).prop_map(|file| Step::Open { file }),
        1 => (0..8u8).prop_map(|file| Step::Close { file }),
        1 => (1..20u8).prop_map(|turns| Step::Sleep { turns }),
        2 => (0..8u8, 0..3u8).prop_map(|(file, block)| Step::Commit { file, block }),
        2 => prop::bool::ANY.prop_map(|die| if die { Step::Die } else { Step::Restart }),
    ]
}

/// Few inodes, one client that changes them, two that query all the time: looks for replies that depend on a
/// transaction that is half done.
fn narrow_scripts() -> impl Strategy<Value = Vec<Vec<Step>>> {
    let (file, dir, name) = (0..2u8, 0..3u8, 0..2u8);
    let change = prop_oneof![
        3 => (dir.clone(), name.clone(), prop::bool::weighted(0.6))
            .prop_map(|(dir, name, directory)| Step::Make { dir, name, directory }),
        5 => (file.clone(), dir.clone(), name.clone()).prop_map(|(file, dir, name)| Step::Link { file, dir, name }),
        4 => (dir.clone(), name.clone()).prop_map(|(dir, name)| Step::Unlink { dir, name, directory: false }),
        3 => (dir.clone(), name.clone(), dir.clone(), name.clone())
            .prop_map(|(dir, name, to, new)| Step::Rename { dir, name, to, new, no_replace: false }),
    ];
    let ask = || {
        prop_oneof![
            (dir.clone(), name.clone()).prop_map(|(dir, name)| Step::Lookup { dir, name }),
            file.clone().prop_map(|file| Step::Nlink { file }),
        ]
    };
    let list = |steps: BoxedStrategy<Step>, n: std::ops::Range<usize>| prop::collection::vec(steps, n);
    (list(change.boxed(), 10..25), list(ask().boxed(), 20..45), list(ask().boxed(), 20..45))
        .prop_map(|(a, b, c)| vec![a, b, c])
}

/// Directories moving below and over each other.
fn move_step() -> impl Strategy<Value = Step> {
    let (dir, name) = (0..6u8, 0..2u8);
    prop_oneof![
        4 => (dir.clone(), name.clone()).prop_map(|(dir, name)| Step::Make { dir, name, directory: true }),
        1 => (dir.clone(), name.clone()).prop_map(|(dir, name)| Step::Unlink { dir, name, directory: true }),
        9 => (dir.clone(), name.clone(), dir.clone(), name.clone())
            .prop_map(|(dir, name, to, new)| Step::Rename { dir, name, to, new, no_replace: false }),
        1 => (dir, name).prop_map(|(dir, name)| Step::Lookup { dir, name }),
    ]
}

fn move_scripts() -> impl Strategy<Value = Vec<Vec<Step>>> {
    prop::collection::vec(prop::collection::vec(move_step(), 6..22), 3)
}

/// Names that change places and leave whiteouts.
fn exchange_step() -> impl Strategy<Value = Step> {
    let (dir, name) = (0..5u8, 0..3u8);
    let pair = (dir.clone(), name.clone(), dir.clone(), name.clone());
    prop_oneof![
        7 => (dir.clone(), name.clone(), any::<bool>())
            .prop_map(|(dir, name, directory)| Step::Make { dir, name, directory }),
        8 => pair.clone().prop_map(|(dir, name, to, new)| Step::Exchange { dir, name, to, new }),
        3 => pair.clone().prop_map(|(dir, name, to, new)| Step::Whiteout { dir, name, to, new }),
        2 => pair.prop_map(|(dir, name, to, new)| Step::Rename { dir, name, to, new, no_replace: false }),
        1 => (dir.clone(), name.clone(), any::<bool>())
            .prop_map(|(dir, name, directory)| Step::Unlink { dir, name, directory }),
        4 => (dir, name).prop_map(|(dir, name)| Step::Lookup { dir, name }),
        1 => (0..8u8).prop_map(|file| Step::Nlink { file }),
        1 => prop::bool::ANY.prop_map(|die| if die { Step::Die } else { Step::Restart }),
    ]
}

fn exchange_scripts() -> impl Strategy<Value = Vec<Vec<Step>>> {
    prop::collection::vec(prop::collection::vec(exchange_step(), 8..22), 3)
}

fn scripts() -> impl Strategy<Value = Vec<Vec<Step>>> {
    prop::collection::vec(prop::collection::vec(step(), 6..22), 3)
}

const ROUGH: Weather = Weather { lose: 40, repeat: 60, crash: 20 };

fn cluster(seed: u64, scripts: &[Vec<Step>], faults: Faults) -> Cluster {
    let scripts = scripts.iter().map(|s| s.iter().cloned().collect::<VecDeque<_>>()).collect();
    Cluster::new(seed, ROUGH, faults, scripts)
}

/// Runs one case; Ok = what happened how often.
fn run(seed: u64, scripts: &[Vec<Step>], faults: Faults) -> Result<BTreeMap<String, u64>, String> {
    judge(cluster(seed, scripts, faults), faults)
}

/// The same with groups at the newest feature level.
fn run_raised(seed: u64, scripts: &[Vec<Step>], faults: Faults) -> Result<BTreeMap<String, u64>, String> {
    let mut c = cluster(seed, scripts, faults);
    c.raise()?;
    judge(c, faults)
}

fn judge(mut c: Cluster, faults: Faults) -> Result<BTreeMap<String, u64>, String> {
    c.run()?;
    c.complete_history();
    let tree = c.tree()?;
    if !check::linearizable(&c.history, &tree) {
        let lines: Vec<String> = c.history.iter().map(|e| format!("{e:?}")).collect();
        return Err(format!("not linearizable:\n{}\nends in {tree:?}", lines.join("\n")));
    }
    c.trees()?;
    c.fsck()?;
    c.replay_late()?;
    c.trees()?;
    c.empty_trash()?;
    c.end_all()?;
    if c.tree()? != tree {
        return Err("ending the sessions changed the tree".into());
    }
    if c.inodes() != tree.0.len() as u64 {
        return Err(format!("{} inodes, {} in the tree", c.inodes(), tree.0.len()));
    }
    c.fsck()?;
    if faults == Faults::default() {
        c.replicas_agree()?;
    }
    Ok(c.counts)
}

fn config(cases: u32) -> ProptestConfig {
    // PROPTEST_CASES asks for more, never for fewer.
    let cases = cases.max(ProptestConfig::default().cases);
    ProptestConfig { cases, failure_persistence: None, max_shrink_iters: 2000, ..ProptestConfig::default() }
}

proptest! {
    #![proptest_config(config(2000))]
    /// Checks: PROTOCOL 18; SEMANTICS atomic-operations, garbage-collection.
    #[test]
    fn partitions_behave_like_one_tree(seed in any::<u64>(), scripts in scripts()) {
        if let Err(e) = run(seed, &scripts, Faults::default()) {
            panic!("seed {seed:#x}: {e}");
        }
    }
}

proptest! {
    #![proptest_config(config(1000))]
    /// Checks: PROTOCOL 20.
    #[test]
    fn reads_are_linearizable(seed in any::<u64>(), scripts in narrow_scripts()) {
        if let Err(e) = run(seed, &scripts, Faults::default()) {
            panic!("seed {seed:#x}: {e}");
        }
    }
    /// Checks: PROTOCOL 19.
    #[test]
    fn directories_move_safely(seed in any::<u64>(), scripts in move_scripts()) {
        if let Err(e) = run(seed, &scripts, Faults::default()) {
            panic!("seed {seed:#x}: {e}");
        }
    }
}

proptest! {
    #![proptest_config(config(1000))]
    /// Checks: SEMANTICS atomic-operations.
    #[test]
    fn partitions_at_the_newest_level_behave_like_one_tree(seed in any::<u64>(), scripts in scripts()) {
        if let Err(e) = run_raised(seed, &scripts, Faults::default()) {
            panic!("seed {seed:#x}: {e}");
        }
    }
}

proptest! {
    #![proptest_config(config(2000))]
    /// Checks: SEMANTICS special-renames.
    #[test]
    fn names_change_places_over_partitions(seed in any::<u64>(), scripts in exchange_scripts()) {
        if let Err(e) = run_raised(seed, &scripts, Faults::default()) {
            panic!("seed {seed:#x}: {e}");
        }
    }
}

/// The cases of `names_change_places_over_partitions` reach what they are meant to reach.
#[test]
fn exchanges_are_transactions_of_all_kinds() {
    let mut all: BTreeMap<String, u64> = BTreeMap::new();
    for (seed, scripts) in cases(500, exchange_scripts()) {
        let counts = run_raised(seed, &scripts, Faults::default()).unwrap_or_else(|e| panic!("seed {seed:#x}: {e}"));
        counts.into_iter().for_each(|(what, n)| *all.entry(what).or_default() += n);
    }
    println!("{all:?}");
    for what in [
        "transaction: Renamed",
        "transaction: WhitedOut",
        "transaction: NotFound",
        "ancestry: two directories",
        "ancestry: cycle",
        "leader crash",
        "client killed",
    ] {
        assert!(all.get(what).is_some_and(|n| *n > 0), "{what} never happened");
    }
}

/// Directories get and lose quotas while names come, go and move. Files have one name: one with names in several trees
/// belongs to any of them.
fn quota_step() -> impl Strategy<Value = Step> {
    let (dir, name) = (0..6u8, 0..3u8);
    let pair = (dir.clone(), name.clone(), dir.clone(), name.clone());
    prop_oneof![
        8 => (dir.clone(), name.clone(), prop::bool::weighted(0.7))
            .prop_map(|(dir, name, directory)| Step::Make { dir, name, directory }),
        4 => (1..6u8, prop::bool::weighted(0.3)).prop_map(|(dir, remove)| Step::Quota { dir, remove }),
        6 => pair.clone().prop_map(|(dir, name, to, new)| Step::Rename { dir, name, to, new, no_replace: false }),
        2 => pair.clone().prop_map(|(dir, name, to, new)| Step::Exchange { dir, name, to, new }),
        1 => pair.prop_map(|(dir, name, to, new)| Step::Whiteout { dir, name, to, new }),
        2 => (dir.clone(), name.clone(), any::<bool>())
            .prop_map(|(dir, name, directory)| Step::Unlink { dir, name, directory }),
        2 => (dir, name).prop_map(|(dir, name)| Step::Lookup { dir, name }),
        1 => (0..8u8, 0..3u8).prop_map(|(file, block)| Step::Commit { file, block }),
        1 => prop::bool::ANY.prop_map(|die| if die { Step::Die } else { Step::Restart }),
    ]
}

fn quota_scripts() -> impl Strategy<Value = Vec<Vec<Step>>> {
    prop::collection::vec(prop::collection::vec(quota_step(), 8..30), 3)
}

proptest! {
    #![proptest_config(config(2000))]
    /// Checks: SEMANTICS quotas.
    #[test]
    #[ignore = "full: a long random run"]
    fn inodes_are_in_the_tree_of_their_directory(seed in any::<u64>(), scripts in quota_scripts()) {
        if let Err(e) = run_raised(seed, &scripts, Faults::default()) {
            panic!("seed {seed:#x}: {e}");
        }
    }
}

/// The cases of `inodes_are_in_the_tree_of_their_directory` reach what they are meant to reach.
#[test]
fn quotas_come_and_go_over_partitions() {
    let mut all: BTreeMap<String, u64> = BTreeMap::new();
    for (seed, scripts) in cases(500, quota_scripts()) {
        let counts = run_raised(seed, &scripts, Faults::default()).unwrap_or_else(|e| panic!("seed {seed:#x}: {e}"));
        counts.into_iter().for_each(|(what, n)| *all.entry(what).or_default() += n);
    }
    println!("{all:?}");
    for what in ["quota set", "quota removed", "enlist: Send", "client: CrossDevice", "transaction: CrossDevice"] {
        assert!(all.get(what).is_some_and(|n| *n > 0), "{what} never happened");
    }
}

/// Trees, quotas, replies and open files are the same with a trash, and nothing is left when it is empty.
/// Checks: SEMANTICS trash.
#[test]
fn partitions_that_keep_removed_names_behave_like_one_tree() {
    let mut kept = 0;
    for (seed, scripts) in cases(1000, prop_oneof![scripts(), move_scripts(), holding_scripts(), quota_scripts()]) {
        let mut c = cluster(seed, &scripts, Faults::default());
        let judged = c.raise().and_then(|()| c.keep_removed()).and_then(|()| judge(c, Faults::default()));
        let counts = judged.unwrap_or_else(|e| panic!("seed {seed:#x}: {e}"));
        kept += counts.get("a name was kept").copied().unwrap_or(0);
    }
    assert!(kept > 100, "{kept} names");
}

/// Runs the scripts while a check of the volume goes on all the time.
fn run_checked(seed: u64, scripts: &[Vec<Step>]) -> Result<BTreeMap<String, u64>, String> {
    let mut c = cluster(seed, scripts, Faults::default());
    c.check_all_the_time();
    c.run()?;
    Ok(c.counts)
}

proptest! {
    #![proptest_config(config(1000))]
    /// Checks: PROTOCOL 72; SEMANTICS fsck.
    #[test]
    fn a_sound_volume_is_never_found_damaged(seed in any::<u64>(), scripts in prop_oneof![scripts(), move_scripts()]) {
        if let Err(e) = run_checked(seed, &scripts) {
            panic!("seed {seed:#x}: {e}");
        }
    }
}

/// Each client first makes a directory, and a file in each client's. Then it works for long.
fn long_scripts() -> impl Strategy<Value = Vec<Vec<Step>>> {
    prop::collection::vec(prop::collection::vec(step(), 20..40), 3).prop_map(|scripts| {
        let make = |dir: u8, name: u8, directory: bool| Step::Make { dir, name, directory };
        let begun = |(name, steps): (u8, Vec<Step>)| {
            // Twice: the other clients' directories may not be there yet.
            let files = [1, 2, 3, 1, 2, 3].map(|dir| make(dir, name, false));
            [make(0, name, true)].into_iter().chain(files).chain(steps).collect::<Vec<Step>>()
        };
        (0..).zip(scripts).map(begun).collect::<Vec<_>>()
    })
}

/// Only checks count that were told of many inodes: the first one of each run hardly sees more than the root.
#[test]
fn checks_come_to_an_end_while_partitions_work() {
    let mut all: BTreeMap<String, u64> = BTreeMap::new();
    for (seed, scripts) in cases(100, long_scripts()) {
        for (what, n) in run_checked(seed, &scripts).unwrap_or_else(|e| panic!("seed {seed:#x}: {e}")) {
            *all.entry(what).or_default() += n;
        }
    }
    let checks: Vec<_> = all.iter().filter(|(what, _)| what.starts_with("check")).collect();
    println!("{checks:?}");
    assert!(all.get("check").is_some_and(|n| *n > 20), "{checks:?}");
}

/// The check that goes page by page sees damage whenever the one in memory does: damage that is sure, and what injected
/// bugs do to volumes.
#[test]
#[ignore = "full: a long random run"]
fn both_checks_find_the_same_volumes_damaged() {
    for (seed, scripts) in cases(50, prop_oneof![scripts(), move_scripts()]) {
        let mut c = cluster(seed, &scripts, Faults::default());
        c.run().unwrap_or_else(|e| panic!("seed {seed:#x}: {e}"));
        assert_eq!(c.both_checks(), Some((false, false)), "seed {seed:#x}");
        c.damage().unwrap();
        assert_eq!(c.both_checks(), Some((true, true)), "seed {seed:#x}");
    }
    let bugs = [
        Faults { no_dedupe: true, ..Faults::default() },
        Faults { ignore_floor: true, ..Faults::default() },
        Faults { no_locks: true, ..Faults::default() },
        Faults { no_ancestry: true, ..Faults::default() },
    ];
    let mut damaged = 0;
    for faults in bugs {
        for (seed, scripts) in cases(200, prop_oneof![scripts(), move_scripts()]) {
            // A bug may also show earlier, or as a panic of a check inside.
            let verdicts = std::panic::catch_unwind(|| {
                let mut c = cluster(seed, &scripts, faults);
                c.run().ok().and_then(|()| c.both_checks())
            });
            let Ok(Some((whole, paged))) = verdicts else { continue };
            assert_eq!(whole, paged, "{faults:?}, seed {seed:#x}");
            damaged += u32::from(whole);
        }
    }
    println!("planted bugs damaged {damaged} volumes");
    assert!(damaged > 0, "no planted bug has damaged names");
}

/// The cases reach what they are meant to reach.
#[test]
fn the_weather_is_bad_enough() {
    let mut all: BTreeMap<String, u64> = BTreeMap::new();
    for (seed, scripts) in cases(500, scripts()) {
        for (what, n) in run(seed, &scripts, Faults::default()).unwrap_or_else(|e| panic!("seed {seed:#x}: {e}")) {
            *all.entry(what).or_default() += n;
        }
    }
    for (what, n) in &all {
        println!("{n:>8} {what}");
    }
    for what in [
        "transaction: Created",
        "transaction: Linked",
        "transaction: Unlinked",
        "transaction: Renamed",
        "transaction: Conflict",
        "session ended during its transaction",
        "end of session waits for a transaction",
        "request: TooOld",
        "transaction: NotEmpty",
        "Prepare: TooOld",
        "Execute: TooOld",
        "Abort: ok",
        "Commit: ok",
        "ancestry: cycle",
        "ancestry: free",
        "objects deleted",
        "orphans freed",
        "sessions rest",
        "a resting session opens a file",
        "leader crash",
        "client killed",
    ] {
        assert!(all.get(what).is_some_and(|n| *n > 0), "{what} never happened");
    }
}

/// A fixed series of cases.
fn cases(n: u32, scripts: impl Strategy<Value = Vec<Vec<Step>>>) -> impl Iterator<Item = (u64, Vec<Vec<Step>>)> {
    let rng = proptest::test_runner::TestRng::deterministic_rng(proptest::test_runner::RngAlgorithm::ChaCha);
    let mut runner = proptest::test_runner::TestRunner::new_with_rng(config(1), rng);
    (0..n).map(move |n| (u64::from(n) * 77 + 5, scripts.new_tree(&mut runner).unwrap().current()))
}

/// The harness finds an injected bug within a number of cases. Without the bug it finds nothing wrong with that case.
fn is_caught(faults: Faults, cases_max: u32) {
    is_caught_by(faults, cases_max, scripts());
}

fn is_caught_by(faults: Faults, cases_max: u32, scripts: impl Strategy<Value = Vec<Vec<Step>>>) {
    let found = cases(cases_max, scripts).enumerate().find_map(|(n, (seed, scripts))| {
        // A bug may also show as a panic of a check inside.
        let result = std::panic::catch_unwind(|| run(seed, &scripts, faults));
        let why = result.map_or_else(|_| Some("panic".into()), |r| r.err())?;
        println!("{faults:?}: case {n}: {}", why.lines().next().unwrap_or_default());
        Some(run(seed, &scripts, Faults::default()).map(drop))
    });
    assert_eq!(found, Some(Ok(())), "{faults:?} was not noticed in {cases_max} cases, or a case fails without it");
}

#[test]
fn dedupe_off_is_caught() {
    is_caught(Faults { no_dedupe: true, ..Faults::default() }, 200);
}

/// Checks: PROTOCOL 18.
#[test]
fn ignored_floor_is_caught() {
    is_caught(Faults { ignore_floor: true, ..Faults::default() }, 400);
}

/// Checks: PROTOCOL 6.
#[test]
fn trusting_prepare_is_caught() {
    is_caught(Faults { no_locks: true, ..Faults::default() }, 400);
}

/// Checks: PROTOCOL 20; SEMANTICS atomic-operations.
#[test]
fn reading_undecided_state_is_caught() {
    is_caught_by(Faults { no_block: true, ..Faults::default() }, 3000, narrow_scripts());
}

/// Checks: PROTOCOL 19; SEMANTICS atomic-operations.
#[test]
fn unchecked_directory_moves_are_caught() {
    is_caught(Faults { no_ancestry: true, ..Faults::default() }, 400);
}

/// Names that come and go while files are open, clients sleep and leaders die.
fn holding_scripts() -> impl Strategy<Value = Vec<Vec<Step>>> {
    let (file, name) = (0..4u8, 0..2u8);
    let step = prop_oneof![
        5 => name.clone().prop_map(|name| Step::Make { dir: 0, name, directory: false }),
        5 => name.prop_map(|name| Step::Unlink { dir: 0, name, directory: false }),
        5 => file.clone().prop_map(|file| Step::Open { file }),
        4 => file.prop_map(|file| Step::Close { file }),
        2 => (1..20u8).prop_map(|turns| Step::Sleep { turns }),
        1 => prop::bool::ANY.prop_map(|die| if die { Step::Die } else { Step::Restart }),
    ];
    prop::collection::vec(prop::collection::vec(step, 10..40), 3)
}

proptest! {
    #![proptest_config(config(1000))]
    /// Checks: PROTOCOL 22; SEMANTICS open-files.
    #[test]
    fn open_files_stay_and_others_go(seed in any::<u64>(), scripts in holding_scripts()) {
        if let Err(e) = run(seed, &scripts, Faults::default()) {
            panic!("seed {seed:#x}: {e}");
        }
    }
}

/// Checks: PROTOCOL 22.
#[test]
fn forgetful_leaders_are_caught() {
    is_caught_by(Faults { forgetful: true, ..Faults::default() }, 1000, holding_scripts());
}

/// Checks: PROTOCOL 22.
#[test]
fn orders_of_deposed_leaders_are_caught() {
    is_caught_by(Faults { any_term: true, ..Faults::default() }, 3000, holding_scripts());
}

#[test]
fn closes_that_overtake_opens_are_caught() {
    is_caught_by(Faults { late_closes: true, ..Faults::default() }, 3000, holding_scripts());
}

#[test]
fn opens_without_a_word_in_the_log_are_caught() {
    is_caught_by(Faults { no_stir: true, ..Faults::default() }, 3000, holding_scripts());
}

/// About one random case in 5,000 has a list that is late enough. This is one.
/// Checks: PROTOCOL 22.
#[test]
fn a_rest_before_the_attachment_is_caught() {
    let make = |name| Step::Make { dir: 0, name, directory: false };
    let unlink = |name| Step::Unlink { dir: 0, name, directory: false };
    let (open, close) = (|file| Step::Open { file }, |file| Step::Close { file });
    let scripts = [
        vec![make(1), close(0), make(1), make(1), unlink(0)],
        vec![unlink(0), close(0), Step::Sleep { turns: 14 }, open(2), open(1)],
        vec![make(0), open(3), unlink(0), open(3), unlink(0)],
    ];
    let seed = 0x0693_7814_9db7_9004;
    let found = run(seed, &scripts, Faults { rests_unattached: true, ..Faults::default() });
    assert!(found.as_ref().is_err_and(|why| why.contains("rests without")), "{found:?}");
    run(seed, &scripts, Faults::default()).unwrap();
}

/// Few names in few directories, which clients want to have for themselves.
fn delegate_step() -> impl Strategy<Value = Step> {
    let (dir, name) = (0..8u8, 0..3u8);
    let directory = prop::bool::weighted(0.2);
    prop_oneof![
        9 => (dir.clone(), name.clone(), directory)
            .prop_map(|(dir, name, directory)| Step::Make { dir, name, directory }),
        5 => (dir.clone(), name.clone(), directory)
            .prop_map(|(dir, name, directory)| Step::Unlink { dir, name, directory }),
        5 => (dir.clone(), name.clone(), dir.clone(), name.clone(), prop::bool::weighted(0.2))
            .prop_map(|(dir, name, to, new, no_replace)| Step::Rename { dir, name, to, new, no_replace }),
        2 => (0..8u8, dir.clone(), name.clone()).prop_map(|(file, dir, name)| Step::Link { file, dir, name }),
        6 => (dir, name).prop_map(|(dir, name)| Step::Lookup { dir, name }),
        2 => (0..8u8).prop_map(|file| Step::Nlink { file }),
        1 => (0..8u8).prop_map(|file| Step::Open { file }),
        1 => (0..8u8).prop_map(|file| Step::Close { file }),
        3 => (1..40u8).prop_map(|turns| Step::Sleep { turns }),
        1 => (0..8u8, 0..3u8).prop_map(|(file, block)| Step::Commit { file, block }),
        1 => Just(Step::Die),
        2 => Just(Step::Restart),
    ]
}

/// Four names in the two directories that all clients work in, and clients that are away for long: others get the
/// directories meanwhile and change the same names, and earlier write-behind operations come late.
fn away_step() -> impl Strategy<Value = Step> {
    let (dir, name) = (3..5u8, 0..2u8);
    prop_oneof![
        7 => (dir.clone(), name.clone()).prop_map(|(dir, name)| Step::Make { dir, name, directory: false }),
        5 => (dir.clone(), name.clone()).prop_map(|(dir, name)| Step::Unlink { dir, name, directory: false }),
        4 => (dir.clone(), name.clone(), dir.clone(), name.clone())
            .prop_map(|(dir, name, to, new)| Step::Rename { dir, name, to, new, no_replace: false }),
        2 => (dir, name).prop_map(|(dir, name)| Step::Lookup { dir, name }),
        2 => (20..40u8).prop_map(|turns| Step::Sleep { turns }),
        1 => Just(Step::Restart),
    ]
}

fn delegate_scripts() -> impl Strategy<Value = Vec<Vec<Step>>> {
    let scripts = |step: BoxedStrategy<Step>| prop::collection::vec(prop::collection::vec(step, 8..25), 3);
    prop_oneof![scripts(delegate_step().boxed()), scripts(away_step().boxed())]
}

/// Runs one case in which clients reply locally where they can.
fn run_delegating(
    seed: u64,
    scripts: &[Vec<Step>],
    (faults, bug): (Faults, Option<Bug>),
) -> Result<BTreeMap<String, u64>, String> {
    let mut c = cluster(seed, scripts, faults);
    // The oracle knows one tree, which a merge with conflict names leaves. `crate::merge` tests those.
    c.raise_to(fusefs_meta_state::Behaviour::Merges.level() - 1)?;
    c.delegate(bug)?;
    judge(c, faults)
}

proptest! {
    #![proptest_config(config(1000))]
    /// Checks: PROTOCOL 58.
    #[test]
    fn delegates_and_others_see_one_tree(seed in any::<u64>(), scripts in delegate_scripts()) {
        if let Err(e) = run_delegating(seed, &scripts, (Faults::default(), None)) {
            panic!("seed {seed:#x}: {e}");
        }
    }
}

/// The cases of `delegates_and_others_see_one_tree` reach what they are meant to reach.
/// Checks: PROTOCOL 68.
#[test]
#[ignore = "full: a long random run"]
fn delegations_begin_and_end_in_all_ways() {
    let mut all: BTreeMap<String, u64> = BTreeMap::new();
    for (seed, scripts) in cases(500, delegate_scripts()) {
        let counts = run_delegating(seed, &scripts, (Faults::default(), None));
        let counts = counts.unwrap_or_else(|e| panic!("seed {seed:#x}: {e}"));
        counts.into_iter().for_each(|(what, n)| *all.entry(what).or_default() += n);
    }
    println!("{all:?}");
    for what in [
        "an empty directory is lent",
        "a directory with names is lent",
        "a directory is lent ahead of need",
        "a file of others is removed alone",
        "alone: Created",
        "alone: Unlinked",
        "alone: Renamed",
        "alone: Exists",
        "opened alone",
        "a directory is returned",
        "a successor goes on",
        "a batch is fenced",
        "a batch behind a gap",
        "a batch waits until its delegation is revoked",
        "a delegation is revoked",
        "a revoked delegate is heard late",
        "answered names are lost",
    ] {
        assert!(all.get(what).is_some_and(|n| *n > 0), "{what}: never happened");
    }
}

/// As [`is_caught`], with clients that reply locally.
fn is_noticed(bugs: (Faults, Option<Bug>)) {
    let found = cases(3000, delegate_scripts()).enumerate().find_map(|(n, (seed, scripts))| {
        let result = std::panic::catch_unwind(|| run_delegating(seed, &scripts, bugs));
        let why = result.map_or_else(|_| Some("panic".into()), |r| r.err())?;
        println!("{bugs:?}: case {n}: {}", why.lines().next().unwrap_or_default());
        Some(run_delegating(seed, &scripts, (Faults::default(), None)).map(drop))
    });
    assert_eq!(found, Some(Ok(())), "{bugs:?} was not noticed, or a case fails without it");
}

/// Checks: PROTOCOL 70.
#[test]
fn changes_by_others_in_a_delegated_directory_are_noticed() {
    is_noticed((Faults { no_guard: true, ..Faults::default() }, None));
}

/// Checks: PROTOCOL 70.
#[test]
#[ignore = "full: a long random run"]
fn a_grant_over_the_locks_of_a_transaction_is_noticed() {
    is_noticed((Faults { rash_grants: true, ..Faults::default() }, None));
}

#[test]
fn a_directory_with_names_that_is_given_as_empty_is_noticed() {
    is_noticed((Faults { gives_full: true, ..Faults::default() }, None));
}

/// Checks: PROTOCOL 61.
#[test]
fn operations_that_count_behind_a_gap_are_noticed() {
    is_noticed((Faults { takes_gaps: true, ..Faults::default() }, None));
}

/// Checks: PROTOCOL 61.
#[test]
fn a_mark_that_is_not_kept_is_noticed() {
    is_noticed((Faults { forgets_watermark: true, ..Faults::default() }, None));
}

/// Checks: PROTOCOL 61.
#[test]
fn operations_behind_a_refused_one_are_noticed() {
    is_noticed((Faults { past_refusals: true, ..Faults::default() }, None));
}

/// Checks: PROTOCOL 65.
#[test]
fn late_changes_over_those_of_others_are_noticed() {
    is_noticed((Faults { late_changes: true, ..Faults::default() }, None));
}

/// Checks: PROTOCOL 65.
#[test]
fn deposed_leaders_that_revoke_delegations_are_noticed() {
    is_noticed((Faults { any_term: true, ..Faults::default() }, None));
}

/// Checks: PROTOCOL 60.
#[test]
fn a_successor_that_does_not_send_first_is_noticed() {
    is_noticed((Faults::default(), Some(Bug::NoGate)));
}

/// Checks: PROTOCOL 64.
#[test]
fn answers_from_a_returned_directory_are_noticed() {
    is_noticed((Faults::default(), Some(Bug::KeepsReturned)));
}

/// Checks: PROTOCOL 65.
#[test]
fn a_delegate_that_believes_for_too_long_is_noticed() {
    is_noticed((Faults::default(), Some(Bug::Believes)));
}

/// Checks: PROTOCOL 67.
#[test]
fn a_leader_that_hears_too_late_of_open_files_is_noticed() {
    is_noticed((Faults::default(), Some(Bug::LateOpens)));
}

/// Checks: PROTOCOL 59.
#[test]
fn names_that_were_read_before_the_grant_are_noticed() {
    is_noticed((Faults::default(), Some(Bug::ListsBefore)));
}

/// Checks: PROTOCOL 70.
#[test]
fn a_number_that_is_used_twice_is_noticed() {
    is_noticed((Faults::default(), Some(Bug::NumbersTwice)));
}
