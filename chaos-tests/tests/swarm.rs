//! The whole product from outside: each seed draws a configuration, idioms and events, runs them on three mounts, and
//! compares every result with a local directory (docs/design/TESTING.md).

#![cfg(target_os = "linux")]

pub mod calls;
pub mod choices;
mod clocks;
mod ending;
mod events;
mod full_disk;
mod holders;
mod idioms;
mod imports;
mod inline_budget;
mod oracle;
mod races;
mod rounds;
mod run_log;
mod tokens;
pub mod world;

use anyhow::{Context, Result, ensure};
use choices::{Choice, Coverage, draw};
use fusefs_chaos_tests::{replay::now_ns, wires::Network};
use run_log::RunLog;
use std::time::SystemTime;

/// The seed that CI runs. It has no long wait.
const FIXED_SEED: u64 = 286;
/// The full tier takes its seeds from so many, and runs at most so many of them.
const CANDIDATES: (u64, usize) = (2000, 24);

fn number(variable: &str) -> Result<Option<u64>> {
    std::env::var(variable)
        .ok()
        .map(|text| text.parse().with_context(|| format!("{variable} is no number")))
        .transpose()
}

/// Runs seeds for as long as `next` has one.
pub fn run_seeds(mut next: impl FnMut(&Coverage) -> Option<u64>) -> Result<Coverage> {
    let network = Network::enter()?.context("a network of its own needs root")?;
    let mut coverage = Coverage::default();
    while let Some(seed) = next(&coverage) {
        println!("seed {seed}: {:?}", draw(seed));
        let replay = format!("seed {seed}; replay: FUSEFS_SWARM_SEED={seed} scripts/test --full swarm::seeds");
        let log = RunLog::create(&RunLog::directory(), seed, &format!("{replay}\n{:?}", draw(seed)))?;
        let began = now_ns();
        let result = rounds::run(network, seed, &log);
        let tally = log.finish(result).context(replay)?;
        let unused: Vec<Choice> = draw(seed).into_iter().filter(|choice| !tally.has(*choice)).collect();
        println!("  {} calls in {} s; drawn in vain: {unused:?}", tally.calls, (now_ns() - began) / 1_000_000_000);
        coverage.add(&tally);
    }
    println!("{coverage}");
    Ok(coverage)
}

#[test]
fn seeds_give_only_answers_that_the_semantics_allow() -> Result<()> {
    let (seed, seconds, began) = (number("FUSEFS_SWARM_SEED")?, number("FUSEFS_SWARM_SECONDS")?, now_ns());
    let mut seeds: Box<dyn Iterator<Item = u64>> = match (seed, seconds) {
        (seed, None) => Box::new([seed.unwrap_or(FIXED_SEED)].into_iter()),
        (first, Some(seconds)) => {
            let first = first.unwrap_or(SystemTime::UNIX_EPOCH.elapsed()?.as_micros() as u64);
            Box::new((first..).take_while(move |_| (now_ns() - began) / 1_000_000_000 < seconds))
        }
    };
    ensure!(run_seeds(|_| seeds.next())?.seeds > 0, "no seed has run");
    Ok(())
}

#[test]
#[ignore = "full: runs up to 24 seeds"]
fn every_pair_of_choices_is_exercised() -> Result<()> {
    let mut candidates: Vec<u64> = (0..CANDIDATES.0).collect();
    let coverage = run_seeds(|coverage| {
        let missing = coverage.missing();
        candidates.sort_by_cached_key(|seed| {
            let choices = draw(*seed);
            missing.iter().filter(|(one, other)| choices.contains(one) && choices.contains(other)).count()
        });
        candidates.pop().filter(|_| !missing.is_empty() && coverage.seeds < CANDIDATES.1)
    })?;
    ensure!(coverage.missing().is_empty(), "never exercised together: {:?}", coverage.missing());
    Ok(())
}
