//! `main` of the test executables that are also the workload process, and so cannot use the standard harness.

use crate::{replay::cli, wires::Network};
use anyhow::Result;
use libtest_mimic::{Arguments, Trial};
use std::process::ExitCode;

/// A test of such an executable.
pub struct NamedTest {
    /// Its path, as `module::function`.
    pub name: &'static str,
    /// The text of its `#[ignore]` attribute, which names its tier, or an empty string.
    pub ignore: &'static str,
    /// The test itself.
    pub run: fn() -> Result<()>,
}

/// Lists tests as `module::function`, each with an optional `#[ignore = "TIER: REASON"]`.
#[macro_export]
macro_rules! named_tests {
    ($($(#[ignore = $reason:literal])? $module:ident :: $name:ident,)*) => {
        &[$($crate::runner::NamedTest {
            name: concat!(stringify!($module), "::", stringify!($name)),
            ignore: concat!($($reason)?),
            run: $module::$name,
        },)*]
    };
}

/// Runs a command of the workload, or tests one after the other in a network namespace where they may drop packets.
pub fn main(tests: &[NamedTest]) -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let ended = if words.first().is_some_and(|word| cli::COMMANDS.contains(&word.as_str())) {
        cli::main(&words).map(|code| ExitCode::from(code as u8))
    } else {
        run(tests)
    };
    ended.unwrap_or_else(|e| {
        eprintln!("{e:#}");
        ExitCode::from(2)
    })
}

fn run(tests: &[NamedTest]) -> Result<ExitCode> {
    // All tests of a process share its firewall rules.
    let arguments = Arguments { test_threads: Some(1), ..Arguments::from_args() };
    if !arguments.list {
        Network::enter()?;
    }
    let trial = |&NamedTest { name, ignore, run }: &NamedTest| {
        Trial::test(name, move || run().map_err(|e| format!("{e:#}").into())).with_ignored_flag(!ignore.is_empty())
    };
    Ok(libtest_mimic::run(&arguments, tests.iter().map(trial).collect()).exit_code())
}
