//! Mounts under Debian's kernel in QEMU, which has an NFS client and is older than that of most test machines.

use anyhow::{Result, ensure};
use fusefs_chaos_tests::stack::program;
use std::{path::Path, process::Command};

fn in_guest(script: &str) -> Result<()> {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut guest = Command::new(here.join("../scripts/guest"));
    let status = guest.arg(here.join("guest").join(script)).arg(program()?).arg("/run").status()?;
    ensure!(status.success(), "{script} has failed");
    Ok(())
}

#[test]
#[ignore = "full: boots a kernel in QEMU"]
fn the_nfs_client_runs_git_tar_and_fsx_and_survives_kills_of_the_server() -> Result<()> {
    in_guest("nfs.sh")
}

#[test]
#[ignore = "full: boots a kernel in QEMU"]
fn two_nfs_mounts_on_a_slow_store_lose_nothing_in_a_kill_or_a_long_pause() -> Result<()> {
    in_guest("nfs-shared.sh")
}

#[test]
#[ignore = "full: boots a kernel in QEMU"]
fn autofs_mounts_direct_and_indirect_maps_and_mount_remounts() -> Result<()> {
    in_guest("autofs.sh")
}

#[test]
#[ignore = "full: boots a kernel in QEMU"]
fn a_fuse_mount_survives_kills_of_its_client() -> Result<()> {
    in_guest("fuse.sh")
}

/// Checks: SEMANTICS suspended-machines.
#[test]
#[ignore = "full: boots a kernel in QEMU"]
fn an_nfs_mount_continues_after_its_session_has_expired() -> Result<()> {
    in_guest("nfs-sleep.sh")
}

#[test]
#[ignore = "full: boots a kernel in QEMU"]
fn a_killed_nfs_server_is_a_pause_for_git_and_a_closed_terminal_unmounts() -> Result<()> {
    in_guest("nfs-restart.sh")
}

/// Checks: SEMANTICS file-handles.
#[test]
#[ignore = "full: boots a kernel in QEMU"]
fn the_kernels_nfs_server_exports_a_mount_as_the_manual_says() -> Result<()> {
    in_guest("export.sh")
}
