//! What two mounts with default options see of each other's changes.

#![cfg(target_os = "linux")]

use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::stack::Stack;
use fusefs_local_cluster::Shape;
use std::{
    fs::{self, File, Permissions},
    os::unix::fs::{MetadataExt, PermissionsExt, fchown},
    path::PathBuf,
    time::{Duration, UNIX_EPOCH},
};

/// A cluster, and two mounts of one volume.
fn two_mounts() -> Result<(Stack, PathBuf, PathBuf)> {
    let mut stack = Stack::start(Shape { masters: 1, metanodes: 1 })?;
    stack.fusefs(&["volume", "create", "home"])?;
    for _ in 0..2 {
        stack.mount_supervised("home", &["--no-protect"], &[])?;
    }
    let (a, b) = (stack.at(0).to_owned(), stack.at(1).to_owned());
    Ok((stack, a, b))
}

#[test]
fn a_removed_open_directory_takes_mode_owner_and_times() -> Result<()> {
    let (_stack, a, b) = two_mounts()?;
    for (name, remover) in [("own", &a), ("other", &b)] {
        fs::create_dir(a.join(name))?;
        let dir = File::open(a.join(name))?;
        fs::remove_dir(remover.join(name))?;
        dir.set_permissions(Permissions::from_mode(0o710)).with_context(|| format!("fchmod of {name}"))?;
        fchown(&dir, Some(5), Some(6)).with_context(|| format!("fchown of {name}"))?;
        dir.set_modified(UNIX_EPOCH + Duration::from_secs(77)).with_context(|| format!("futimens of {name}"))?;
        let left = dir.metadata()?;
        let seen = (left.mode() & 0o7777, left.uid(), left.gid(), left.mtime(), left.nlink());
        ensure!(seen == (0o710, 5, 6, 77, 0), "{name}: {seen:?}");
    }
    Ok(())
}
