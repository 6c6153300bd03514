//! Mounts on a machine whose local disk has no room for a journal of the default size.

#![cfg(target_os = "linux")]

use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::stack::{Stack, scratch};
use fusefs_local_cluster::Shape;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use std::{fs, path::Path};

#[test]
fn a_small_disk_is_enough_for_reading_and_a_writer_is_told_what_it_needs() -> Result<()> {
    let disk = scratch()?;
    mount(Some("none"), disk.path(), Some("tmpfs"), MsFlags::empty(), Some("size=100m,mode=700"))
        .context("mounting a tmpfs (needs root)")?;
    let outcome = mount_with_state_in(&disk.path().join("state"));
    umount2(disk.path(), MntFlags::MNT_DETACH)?;
    outcome
}

fn mount_with_state_in(state: &Path) -> Result<()> {
    let stack = Stack::start(Shape { masters: 1, metanodes: 1 })?;
    stack.fusefs(&["volume", "create", "work"])?;
    let point = stack.tmp().join("point");
    fs::create_dir(&point)?;
    let (at, dir) = (point.to_str().context("path")?, state.to_str().context("path")?);
    let words = ["mount", "work", at, "--background", "--no-protect", "--state-dir", dir];

    let refused = stack.fusefs_raw(&words)?;
    let said = String::from_utf8_lossy(&refused.stderr);
    ensure!(!refused.status.success() && said.contains("256 MiB") && said.contains("--journal-mib"), "{said}");
    ensure!(!state.join("journal.0").exists(), "the refused mount has left the disk full");

    stack.fusefs(&[&words[..], &["--journal-mib", "32"]].concat())?;
    let written = fs::write(point.join("file"), "data");
    stack.fusefs(&["umount", at])?;
    written?;

    stack.fusefs(&[&words[..], &["--read-only"]].concat())?;
    let read = fs::read_to_string(point.join("file"));
    stack.fusefs(&["umount", at])?;
    ensure!(read? == "data");
    Ok(())
}
