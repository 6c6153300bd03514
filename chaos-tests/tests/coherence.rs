//! What two mounts with default options see of each other's changes.

#![cfg(target_os = "linux")]

pub mod clocks;
mod closes;
mod exact;
mod followers;
mod growth;
mod removed;
mod renames;
mod shared_memory;
mod truncations;

use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    shell::sh,
    stack::{MountedClient, Stack, eventually},
};
use fusefs_local_cluster::Shape;
use nix::sys::signal::Signal;
use std::{
    fs::{self, File, Permissions},
    os::unix::fs::{MetadataExt, PermissionsExt, fchown},
    path::PathBuf,
    process::Command,
    time::{Duration, UNIX_EPOCH},
};

const SOON: Duration = Duration::from_secs(60);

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

/// Checks: SEMANTICS removed-directories.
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

/// Checks: SEMANTICS data-under-a-lock.
#[test]
fn a_rename_under_a_lock_is_committed_by_the_unlock() -> Result<()> {
    let (mut stack, a, b) = two_mounts()?;
    let (lock, processes) = (File::create(a.join("lock"))?, stack.clients[0].serving()?);
    // In their first moments partitions give no delegation.
    let mut dir = 0;
    eventually(SOON, || {
        dir += 1;
        let path = a.join(format!("a/b/{dir}"));
        fs::create_dir_all(&path)?;
        crate::delegations::burst(&path)?;
        fs::write(path.join("n"), "0")?;
        crate::delegations::is_delegated(&stack, &path)
    })?;
    let (n, new) = (format!("a/b/{dir}/n"), format!("a/b/{dir}/new"));
    // Not while the mount is frozen: the command closes its inherited copy of the lock file.
    let sessions = stack.fusefs(&["session", "list", "--json"])?;
    lock.lock()?;
    fs::write(a.join(&new), "1")?;
    fs::rename(a.join(new), a.join(&n))?;
    lock.unlock()?;
    MountedClient::signal(&processes, Signal::SIGSTOP)?;

    // The machine is lost with its journal.
    MountedClient::signal(&processes, Signal::SIGKILL)?;
    stack.clients[0].kill();
    let sessions: Vec<serde_json::Value> = serde_json::from_str(&sessions)?;
    let of_a = sessions.iter().find(|session| session.to_string().contains("mnt0")).context("the session")?;
    stack.fusefs(&["session", "end", of_a["session"].as_str().context("its id")?, "--force", "--yes"])?;
    ensure!(fs::read_to_string(b.join(n))? == "1", "the update under the lock is lost");
    Ok(())
}

/// Checks: SEMANTICS new-names.
#[test]
fn a_name_that_another_mount_has_made_is_found_at_once() -> Result<()> {
    let (_stack, a, b) = two_mounts()?;
    for round in 0..5 {
        let dir = format!("d{round}");
        fs::create_dir(a.join(&dir))?;
        // From the second round on, A has missed the name, too, and holds a lease.
        for _ in 0..round {
            ensure!(!a.join(&dir).join("f").try_exists()?);
        }
        File::create(b.join(&dir).join("f"))?;
        ensure!(a.join(&dir).join("f").try_exists()?, "round {round}");
    }
    Ok(())
}

/// Checks: SEMANTICS new-names.
#[test]
fn sqlite_rolls_back_what_a_program_on_another_mount_left_unfinished() -> Result<()> {
    const FILL: &str = "CREATE TABLE t(state, pad); \
        WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 700) \
        INSERT INTO t SELECT 'old', zeroblob(500) FROM n";
    const COUNT: &str = "SELECT count(*) FROM t WHERE state = 'old'";
    let (_stack, a, b) = two_mounts()?;
    sh(&a, "sqlite3", &["db", FILL])?;
    ensure!(sh(&b, "sqlite3", &["db", COUNT])?.trim() == "700");
    // The small cache makes SQLite write uncommitted pages to the database.
    let update = ["db", "PRAGMA cache_size = 40", "BEGIN", "UPDATE t SET state = 'new'", ".system kill -9 $PPID"];
    let status = Command::new("sqlite3").args(update).current_dir(&a).status()?;
    ensure!(status.code().is_none() && a.join("db-journal").try_exists()?, "no transaction was cut short: {status}");
    let old = sh(&b, "sqlite3", &["db", ".timeout 20000", "INSERT INTO t VALUES ('more', '')", COUNT])?;
    ensure!(old.trim() == "700", "only {} of 700 rows are as they were committed", old.trim());
    Ok(())
}

/// Checks: SEMANTICS data-under-a-lock.
#[test]
fn the_next_holder_of_a_lock_sees_names_and_attributes_as_the_last_one_left_them() -> Result<()> {
    let (_stack, a, b) = two_mounts()?;
    let locks = [File::create(a.join("lock"))?, File::open(b.join("lock"))?];
    for round in 0..3 {
        for name in ["removed", "grown", "open"] {
            fs::write(b.join(name), "old")?;
        }
        let open = File::open(b.join("open"))?;
        let seen = || -> Result<_> {
            Ok((b.join("removed").try_exists()?, fs::metadata(b.join("grown"))?.len(), open.metadata()?.len()))
        };
        ensure!(seen()? == (true, 3, 3));
        locks[0].lock()?;
        fs::remove_file(a.join("removed"))?;
        ["grown", "open"].iter().try_for_each(|name| fs::write(a.join(name), "longer"))?;
        locks[0].unlock()?;
        locks[1].lock()?;
        let under_lock = seen()?;
        ensure!(under_lock == (false, 6, 6), "round {round}: {under_lock:?}");
        locks[1].unlock()?;
    }
    Ok(())
}

/// Checks: SEMANTICS data-under-a-lock.
#[test]
fn the_next_holder_of_a_lock_sees_the_attributes_of_the_root_and_of_open_directories() -> Result<()> {
    let (_stack, a, b) = two_mounts()?;
    fs::create_dir(a.join("dir"))?;
    let (locks, open) = ([File::create(a.join("lock"))?, File::open(b.join("lock"))?], File::open(b.join("dir"))?);
    let times = |root: fs::Metadata, dir: fs::Metadata| -> Result<_> { Ok((root.modified()?, dir.modified()?)) };
    for round in 0..3 {
        times(fs::metadata(&b)?, open.metadata()?)?;
        locks[0].lock()?;
        [format!("{round}"), format!("dir/{round}")].iter().try_for_each(|name| fs::write(a.join(name), ""))?;
        let left = times(fs::metadata(&a)?, fs::metadata(a.join("dir"))?)?;
        locks[0].unlock()?;
        locks[1].lock()?;
        assert_eq!(times(fs::metadata(&b)?, open.metadata()?)?, left, "round {round}");
        locks[1].unlock()?;
    }
    Ok(())
}

/// Checks: SEMANTICS replaced-files.
#[test]
fn a_lock_file_that_its_holder_removes_loses_no_count() -> Result<()> {
    const COUNTS: u32 = 50;
    let (_stack, a, b) = two_mounts()?;
    fs::write(a.join("count"), "0")?;
    let count = |mount: &PathBuf| -> Result<u32> {
        let (path, mut done, mut in_vain) = (mount.join("lock"), 0, 0);
        while done < COUNTS {
            let lock = File::options().write(true).create(true).truncate(false).open(&path).context("open")?;
            lock.lock()?;
            if fs::metadata(&path).ok().map(|named| named.ino()) != Some(lock.metadata()?.ino()) {
                in_vain += 1;
                continue;
            }
            let n: u32 = fs::read_to_string(mount.join("count"))?.parse().context("two holders at once")?;
            fs::write(mount.join("count"), (n + 1).to_string())?;
            fs::remove_file(&path).context("two holders at once")?;
            done += 1;
        }
        Ok(in_vain)
    };
    let in_vain = std::thread::scope(|scope| {
        let threads = [&a, &b, &a, &b].map(|mount| scope.spawn(move || count(mount)));
        threads.into_iter().map(|thread| thread.join().ok().context("a panic")?).sum::<Result<u32>>()
    })?;
    ensure!(in_vain > 0, "no thread ever locked a removed file");
    let counted = fs::read_to_string(a.join("count"))?;
    ensure!(counted == (4 * COUNTS).to_string(), "{counted}");
    Ok(())
}

/// Checks: SEMANTICS concurrent-renames.
#[test]
fn only_one_mount_claims_a_job_by_rename() -> Result<()> {
    let (_stack, a, b) = two_mounts()?;
    ["new", "cur"].iter().try_for_each(|dir| fs::create_dir(a.join(dir)))?;
    for (job, to) in [("new/i", "cur/i"), ("new/j", "new/j.taken")] {
        fs::write(a.join(job), "job")?;
        fs::metadata(b.join(job))?;
        fs::rename(a.join(job), a.join(to))?;
        let second = fs::rename(b.join(job), b.join(to)).map_err(|error| error.kind());
        ensure!(second == Err(std::io::ErrorKind::NotFound), "{job} to {to}: {second:?}");
    }
    // Other calls do not notice the kernel's retry.
    fs::metadata(b.join("cur/i"))?;
    fs::rename(a.join("cur/i"), a.join("done"))?;
    ensure!(fs::read_to_string(b.join("done"))? == "job");
    Ok(())
}
