//! The binary `fusefs`: every role and every tool as a subcommand.

#[macro_use]
mod out;

mod address;
#[cfg(target_os = "linux")]
mod allocator;
mod args;
mod cluster;
mod cmd;
mod contexts;
mod done;
mod home;
mod logging;
mod misuse;
mod networking;
mod panics;
mod process;
mod progress;
mod resolve;
mod show;
mod table;

use anyhow::{Context, Result};
use std::{ffi::OsString, process::ExitCode};

/// The command line cannot be executed as it is (EX_USAGE of sysexits.h).
const MISUSE: u8 = 64;
/// What mount(8) and umount(8) expect of their helpers: a wrong command line, and a failure.
const HELPER_MISUSE: u8 = 1;
const HELPER_FAILED: u8 = 32;

fn main() -> ExitCode {
    panics::end_the_process();
    let injected = fusefs_types::hooks::variable("FUSEFS_PLANT_BUILD").and_then(|commit| commit.into_string().ok());
    fusefs_types::build::Build::set_own(injected.as_deref().unwrap_or(env!("FUSEFS_BUILT_FROM")));
    #[cfg(target_os = "linux")]
    {
        process::keep_secrets();
        if fusefs_fuse_client::fuse::kernel::dropper::run_if_asked() {
            return ExitCode::SUCCESS;
        }
        #[cfg(feature = "csi")]
        if fusefs_csi_driver::node::helper::run_if_asked() {
            return ExitCode::SUCCESS;
        }
        if let Some(code) = cmd::keeper_process() {
            return code;
        }
    }
    let args: Vec<OsString> = std::env::args_os().collect();
    #[cfg(target_os = "linux")]
    if cmd::is_umount_helper(&args) {
        return exit_code(cmd::umount_helper(&args), true);
    }
    let helper = cmd::is_mount_helper(&args);
    exit_code(execute(&args, helper), helper)
}

/// Completes the output and reports an error.
fn exit_code(ended: Result<ExitCode>, helper: bool) -> ExitCode {
    let ended = ended.and_then(|code| {
        out::finish().context("the output is not complete")?;
        Ok(code)
    });
    ended.unwrap_or_else(|e| {
        eprintln!("fusefs: {}", out::one_line(&format!("{e:#}")));
        let misuse = e.chain().any(|cause| cause.is::<misuse::Misuse>());
        ExitCode::from(match (helper, misuse) {
            (false, false) => 1,
            (false, true) => MISUSE,
            (true, false) => HELPER_FAILED,
            (true, true) => HELPER_MISUSE,
        })
    })
}

/// Under the name `mount.fusefs` the arguments come from mount(8).
fn execute(args: &[OsString], helper: bool) -> Result<ExitCode> {
    if helper && cmd::is_remount(args) {
        #[cfg(target_os = "linux")]
        return cmd::remount(&cmd::from_mount_helper(args)?, cmd::is_dry_run(args)).map(|()| ExitCode::SUCCESS);
        #[cfg(not(target_os = "linux"))]
        anyhow::bail!("a remount needs Linux");
    }
    let command = if helper { args::read(&cmd::from_mount_helper(args)?) } else { args::read(args) };
    command?.filter(|_| !(helper && cmd::is_dry_run(args))).map_or(Ok(ExitCode::SUCCESS), cmd::run)
}
