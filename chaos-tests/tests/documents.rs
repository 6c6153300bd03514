//! The commands of the manual, run as they are written there.

#![cfg(target_os = "linux")]

use anyhow::{Result, ensure};
use fusefs_chaos_tests::{needs, stack::program};
use std::{path::Path, process::Command};

fn passes(script: &str, prepare: impl FnOnce(&mut Command) -> &mut Command) -> Result<()> {
    needs::root(script)?;
    let mut command = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(script));
    let status = prepare(&mut command).status()?;
    ensure!(status.success(), "{script}: {status}");
    Ok(())
}

#[test]
fn the_commands_of_the_manual_work() -> Result<()> {
    let program = program()?;
    passes("scripts/check-docs", |command| command.env("FUSEFS_BIN", program))
}

/// Needs a mirror of Debian.
#[test]
#[ignore = "full: installs the package in a clean Debian"]
fn the_package_is_installed_upgraded_and_removed_under_load() -> Result<()> {
    let program = program()?;
    let xtask = std::env::current_exe()?.with_file_name("../xtask");
    passes("scripts/check-package", |command| command.arg("--binary").arg(program).env("FUSEFS_XTASK", xtask))
}

#[test]
#[ignore = "full: needs Samba and rclone"]
fn the_recipes_for_samba_and_an_s3_front_work() -> Result<()> {
    let program = program()?;
    passes("scripts/check-sharing", |command| command.arg(program))
}

#[test]
#[ignore = "full: mounts once for each option"]
fn every_documented_option_arrives_through_mount_8() -> Result<()> {
    let program = program()?;
    passes("scripts/check-mount-options", |command| command.arg(program))
}
