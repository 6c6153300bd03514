//! Names that another mount has changed before a call begins.

use super::{SOON, two_mounts};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{replay::mounted::metric, shell::sh, stack::eventually};
use nix::{errno::Errno, sys::signal::Signal};
use std::{
    fs::{self, Permissions},
    io::ErrorKind,
    os::unix::fs::{PermissionsExt, symlink},
    path::Path,
    sync::{
        Barrier,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    thread,
};

/// `FUSEFS_NAME_TRIES=1000` is the long form.
fn tries() -> usize {
    std::env::var("FUSEFS_NAME_TRIES").ok().and_then(|text| text.parse().ok()).unwrap_or(6)
}

/// Uses a path once, or in odd rounds so often that the mount takes leases on it.
fn use_path(path: &Path, round: usize) -> Result<()> {
    (0..=round % 2 * 50).try_for_each(|_| Ok(fs::metadata(path).map(drop)?))
}

/// Checks: SEMANTICS exact-names.
#[test]
fn a_write_reaches_the_directory_that_has_the_name_now() -> Result<()> {
    let (stack, a, b) = two_mounts()?;
    for round in 0..tries() {
        let (a, b) = (&a.join(round.to_string()), &b.join(round.to_string()));
        for dir in ["d", "new", "v1", "v2"] {
            fs::create_dir_all(a.join(dir))?;
            fs::write(a.join(dir).join("f"), dir)?;
        }
        symlink("v1", a.join("current"))?;
        symlink("v2", a.join("next"))?;
        use_path(&b.join("d/f"), round)?;
        fs::rename(a.join("d"), a.join("d.old"))?;
        fs::rename(a.join("new"), a.join("d"))?;
        fs::write(b.join("d/f"), "written")?;
        ensure!(fs::read(a.join("d.old/f"))? == b"d" && fs::read(a.join("d/f"))? == b"written", "round {round}");
        use_path(&b.join("current/f"), round)?;
        fs::rename(a.join("next"), a.join("current"))?;
        ensure!(fs::read(b.join("current/f"))? == b"v2", "round {round}: the old release");
    }
    ensure!(metric(&stack.dir.metanode_addrs()[0], "fusefs_name_leases_total")? > 0);
    Ok(())
}

/// Checks: SEMANTICS exact-names.
#[test]
fn chmod_reaches_the_file_that_has_the_name_now() -> Result<()> {
    let (_stack, a, b) = two_mounts()?;
    fs::write(a.join("f"), "")?;
    for round in 0..tries() {
        let _keeps_the_old_file = fs::File::open(a.join("f"))?;
        fs::write(a.join("new"), "")?;
        use_path(&b.join("f"), round)?;
        fs::rename(a.join("new"), a.join("f"))?;
        fs::set_permissions(b.join("f"), Permissions::from_mode(0o600))?;
        ensure!(fs::File::open(a.join("f"))?.metadata()?.permissions().mode() & 0o777 == 0o600, "round {round}");
    }
    Ok(())
}

/// What `git pack-refs` does, and how git reads a branch.
/// Checks: SEMANTICS exact-names.
#[test]
fn a_branch_does_not_go_backwards_when_it_is_packed() -> Result<()> {
    let (_stack, a, b) = two_mounts()?;
    fs::write(a.join("packed"), "")?;
    for round in 0..tries() {
        let commit = "c".repeat(round + 1);
        for name in ["loose", "packed.new"] {
            fs::write(a.join(name), &commit)?;
        }
        use_path(&b.join("packed"), round)?;
        fs::rename(a.join("packed.new"), a.join("packed"))?;
        fs::remove_file(a.join("loose"))?;
        ensure!(!b.join("loose").try_exists()? && fs::metadata(b.join("packed"))?.len() == commit.len() as u64);
    }
    Ok(())
}

/// Checks: SEMANTICS concurrent-renames.
#[test]
fn of_two_simultaneous_renames_one_claims_the_job() -> Result<()> {
    let (_stack, a, b) = two_mounts()?;
    ["new", "cur"].iter().try_for_each(|dir| fs::create_dir(a.join(dir)))?;
    for n in 0..10 * tries() {
        let (job, to) = (&format!("new/{n}"), &format!("{}/{n}.taken", ["cur", "new"][n % 2]));
        if n % 3 == 0 { fs::create_dir(a.join(job)) } else { fs::write(a.join(job), "") }?;
        fs::metadata(b.join(job))?;
        let start = &Barrier::new(2);
        let claim = |at: &Path| {
            start.wait();
            fs::rename(at.join(job), at.join(to)).map_err(|error| error.kind())
        };
        let (first, second) = thread::scope(|scope| {
            let other = scope.spawn(|| claim(&a));
            anyhow::Ok((claim(&b), other.join().ok().context("a panic")?))
        })?;
        ensure!(
            first.is_ok() != second.is_ok() && first.and(second) == Err(ErrorKind::NotFound),
            "{job}: {first:?}, {second:?}"
        );
    }
    Ok(())
}

/// Checks: SEMANTICS concurrent-renames.
#[test]
fn a_restarted_client_renames_directories_that_another_mount_has_moved() -> Result<()> {
    let (stack, a, b) = two_mounts()?;
    let dirs = ["new/j", "new/k/inner", "new/l", "work", "done"];
    dirs.iter().try_for_each(|dir| fs::create_dir_all(a.join(dir)))?;
    dirs.iter().try_for_each(|dir| fs::metadata(b.join(dir)).map(drop))?;
    let client = stack.clients[1].serving()?.client;
    super::renames::signal(client, Signal::SIGKILL)?;
    eventually(SOON, || Ok(stack.clients[1].serving()?.client != client))?;
    sh(&a, "mv", &["new/j", "new/l", "work"])?;
    sh(&a, "mv", &["new/k", "done"])?;
    fs::rename(b.join("work/j"), b.join("done/j"))?;
    let onto_full = fs::rename(b.join("work/l"), b.join("done/k")).map_err(|error| error.raw_os_error());
    ensure!(onto_full == Err(Some(Errno::ENOTEMPTY as i32)), "{onto_full:?}");
    Ok(())
}

/// Checks: SEMANTICS concurrent-renames.
#[test]
fn a_moved_directory_that_is_in_use_opens_beside_creates_in_its_old_parent() -> Result<()> {
    let (_stack, a, b) = two_mounts()?;
    ["old", "new"].iter().try_for_each(|dir| fs::create_dir(a.join(dir)))?;
    let (made, is_over) = (AtomicUsize::new(0), AtomicBool::new(false));
    let create = || {
        while !is_over.load(SeqCst) {
            fs::File::create(b.join(format!("old/f{}", made.fetch_add(1, SeqCst))))?;
        }
        anyhow::Ok(())
    };
    let follow = |job: usize| {
        let (old, new) = (format!("old/{job}"), format!("new/{job}"));
        fs::create_dir(a.join(&old))?;
        fs::write(a.join(&old).join("log"), "")?;
        let _in_use = fs::File::open(b.join(&old).join("log"))?;
        fs::rename(a.join(&old), a.join(&new))?;
        let before = made.load(SeqCst);
        eventually(SOON, || Ok(made.load(SeqCst) > before + 1))?;
        fs::File::open(b.join(&new).join("log")).map(drop).context(new)
    };
    thread::scope(|scope| {
        let creator = scope.spawn(create);
        let followed = (0..2 * tries()).try_for_each(follow);
        is_over.store(true, SeqCst);
        creator.join().ok().context("a panic")?.and(followed)
    })
}
