//! `main` of the test executables that are also the workload process, and so cannot use the standard harness.

use crate::{replay::cli, wires::Network};
use anyhow::Result;
use libtest_mimic::{Arguments, Trial};
use std::process::ExitCode;

/// A test and its name.
pub type NamedTest = (&'static str, fn() -> Result<()>);

/// Lists tests as `module::function`.
#[macro_export]
macro_rules! named_tests {
    ($($module:ident :: $name:ident,)*) => {
        &[$((concat!(stringify!($module), "::", stringify!($name)), $module::$name as fn() -> anyhow::Result<()>),)*]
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
    let trial = |&(name, test): &NamedTest| Trial::test(name, move || test().map_err(|e| format!("{e:#}").into()));
    Ok(libtest_mimic::run(&arguments, tests.iter().map(trial).collect()).exit_code())
}
