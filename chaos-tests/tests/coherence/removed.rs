//! Directories that another mount has removed, and perhaps made again.

use super::two_mounts;
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::shell::sh;
use rustix::{
    fs::{AtFlags, Mode, OFlags, mkdirat, openat, statat},
    io::Errno,
};
use std::{
    fs::{self, File, Permissions},
    os::unix::fs::{PermissionsExt, symlink},
};

/// Checks: SEMANTICS removed-directories.
#[test]
fn a_name_can_be_made_in_a_directory_that_was_made_again() -> Result<()> {
    let (_stack, a, b) = two_mounts()?;
    for (top, dir) in [("file", "file"), ("nested", "nested/x/y"), ("mkdir", "mkdir")] {
        let new = format!("{dir}/new");
        fs::create_dir_all(a.join(dir))?;
        ensure!(fs::read_dir(b.join(dir))?.count() == 0);
        fs::remove_dir_all(a.join(top))?;
        fs::create_dir_all(a.join(dir))?;
        match top {
            "mkdir" => fs::create_dir(b.join(&new)).context(top)?,
            _ => fs::write(b.join(&new), "").context(top)?,
        }
        ensure!(a.join(&new).try_exists()?, "{new} is missing");
    }
    Ok(())
}

/// Checks: SEMANTICS removed-directories.
#[test]
fn one_thread_reaches_many_directories_that_were_made_again() -> Result<()> {
    let (_stack, a, b) = two_mounts()?;
    for dir in (0..200).map(|n| n.to_string()) {
        fs::create_dir(a.join(&dir))?;
        ensure!(b.join(&dir).is_dir());
        fs::remove_dir(a.join(&dir))?;
        fs::create_dir(a.join(&dir))?;
        fs::write(b.join(&dir).join("new"), "").context(dir)?;
    }
    Ok(())
}

/// Checks: SEMANTICS removed-directories.
#[test]
fn a_directory_that_was_made_again_never_lists_as_empty() -> Result<()> {
    let (_stack, a, b) = two_mounts()?;
    let count = |dir: &str| fs::read_dir(b.join(dir))?.try_fold(0, |n, entry| entry.map(|_| n + 1));
    for (top, dir) in [("flat", "flat"), ("nested", "nested/x/y")] {
        fs::create_dir_all(a.join(dir))?;
        ensure!(count(dir)? == 0);
        fs::remove_dir_all(a.join(top))?;
        fs::create_dir_all(a.join(dir))?;
        fs::write(a.join(dir).join("new"), "")?;
        assert_eq!(count(dir).context(top)?, 1, "{dir}");
    }
    Ok(())
}

/// Checks: SEMANTICS removed-directories.
#[test]
fn a_program_in_another_pid_namespace_reaches_a_directory_that_was_made_again() -> Result<()> {
    let (mut stack, a, _) = two_mounts()?;
    // A mount sees the PIDs of the namespaces below its own, so it is the mount that gets a new one.
    let (wrapper, program) = (stack.tmp().join("in-namespace"), stack.program().display());
    let run = format!(r#"exec unshare --pid --fork --kill-child sh -c '"$@"; exit' - '{program}' "$@""#);
    fs::write(&wrapper, format!("#!/bin/sh\n{run}\n"))?;
    fs::set_permissions(&wrapper, Permissions::from_mode(0o755))?;
    stack.mount_program = Some(wrapper);
    let hidden = stack.mount_supervised("home", &["--no-protect"], &[])?;
    let b = stack.at(hidden);
    let commands = ["touch $0/x/new", "cat $0/x/f", "unlink $0/x/f", "link $0.own $0/x/new", "mv -T $0.own $0/x/new"];
    let mut failed = Vec::new();
    for (n, command) in commands.into_iter().enumerate() {
        let (top, dir) = (n.to_string(), format!("{n}/x"));
        fs::write(b.join(format!("{n}.own")), "")?;
        fs::create_dir_all(a.join(&dir))?;
        ensure!(fs::read_dir(b.join(&dir))?.count() == 0);
        fs::remove_dir_all(a.join(&top))?;
        fs::create_dir_all(a.join(&dir))?;
        fs::write(a.join(&dir).join("f"), "new")?;
        failed.extend(sh(b, "sh", &["-c", command, &top]).err());
    }
    ensure!(failed.is_empty(), "{failed:#?}");
    Ok(())
}

/// Checks: SEMANTICS removed-directories.
#[test]
fn a_removed_directory_below_a_replaced_one_is_not_listed_as_empty() -> Result<()> {
    let (_stack, a, b) = two_mounts()?;
    for (top, deploy) in [("link", "rm -r live; ln -s next live"), ("swap", "mv live old; mv next live; rm -r old/sub")]
    {
        for release in ["live", "next"] {
            fs::create_dir_all(a.join(top).join(release).join("sub/entry"))?;
        }
        let listed = b.join(top).join("live/sub");
        ensure!(fs::read_dir(&listed)?.count() == 1);
        sh(&a.join(top), "sh", &["-ec", deploy])?;
        ensure!(fs::read_dir(&listed)?.next().context(top)??.file_name() == "entry");
    }
    Ok(())
}

/// Checks: SEMANTICS removed-directories.
#[test]
fn a_link_that_was_switched_leads_past_the_removed_release() -> Result<()> {
    let (_stack, a, b) = two_mounts()?;
    for release in ["v1", "v2"] {
        fs::create_dir(a.join(release))?;
    }
    fs::write(a.join("v1/old"), "first")?;
    fs::write(a.join("v2/index"), "second")?;
    symlink("v1", a.join("current"))?;
    ensure!(fs::read_dir(b.join("current"))?.count() == 1);
    symlink("v2", a.join("next"))?;
    fs::rename(a.join("next"), a.join("current"))?;
    fs::remove_dir_all(a.join("v1"))?;
    ensure!(fs::read_dir(b.join("current"))?.next().context("it is empty")??.file_name() == "index");
    ensure!(fs::read(b.join("current/index"))? == b"second");
    Ok(())
}

/// Checks: SEMANTICS removed-directories.
#[test]
fn a_program_in_a_removed_directory_gets_enoent() -> Result<()> {
    let (_stack, a, b) = two_mounts()?;
    for call in ["stat", "create", "mkdir", "open"] {
        fs::create_dir(a.join(call))?;
        fs::write(a.join(call).join("old"), "")?;
        let (dir, mode) = (File::open(b.join(call))?, Mode::from_raw_mode(0o700));
        statat(&dir, "old", AtFlags::empty())?;
        fs::remove_dir_all(a.join(call))?;
        for _ in 0..2 {
            let result = match call {
                "stat" => statat(&dir, "new", AtFlags::empty()).map(drop),
                "create" => openat(&dir, "new", OFlags::CREATE | OFlags::WRONLY, mode).map(drop),
                "mkdir" => mkdirat(&dir, "new", mode),
                _ => openat(&dir, "old", OFlags::RDONLY, mode).map(drop),
            };
            assert_eq!(result, Err(Errno::NOENT), "{call}");
        }
    }
    Ok(())
}
