//! Real mounts with `--close journal`: common programs, an outage of the store, and power cuts.

#![cfg(target_os = "linux")]

#[path = "close_journal/power_cuts.rs"]
mod power_cuts;

use crate::odd::replace_client;
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    remount::{Remounts, compare, content},
    replay::proxy::GateMode,
    shell::sh,
    stack::{Stack, eventually},
};
use nix::sys::signal::Signal;
use std::{
    fs::{self, File},
    io::Write,
    path::Path,
    time::Duration,
};

pub const OPTIONS: [&str; 2] = ["--close", "journal"];
const SOON: Duration = Duration::from_secs(60);

/// Commits every file that was closed on the mount with this directory.
pub fn commit_closed(dir: &Path) -> Result<()> {
    File::open(dir)?.sync_all().with_context(|| format!("fsync of {}", dir.display()))
}

/// Writes a file in several calls, and checks the result of its close.
fn write_and_close(path: &Path, bytes: &[u8]) -> Result<()> {
    let mut file = File::create(path)?;
    bytes.chunks(50_000).try_for_each(|chunk| file.write_all(chunk))?;
    nix::unistd::close(file).with_context(|| format!("closing {}", path.display()))
}

/// A mount with the option and these further ones, and a mount with the defaults.
fn two_mounts(options: &[&str]) -> Result<Remounts> {
    let mut all = Remounts::start(&["work"])?;
    all.stack.mount("work", &[&OPTIONS, options].concat())?;
    all.stack.mount("work", &[])?;
    Ok(all)
}

fn close_age_seconds(stack: &Stack) -> Result<u64> {
    let text = stack.fusefs(&["stats", &stack.at(0).display().to_string()])?;
    let line = text.lines().find(|line| line.starts_with("fusefs_mount_uncommitted_close_age_seconds{"));
    Ok(line.and_then(|line| line.rsplit(' ').next()).context("the metric is missing")?.parse()?)
}

/// Checks: SEMANTICS posix, deferred-close.
#[test]
fn git_tar_cp_and_sqlite_work_with_the_options_for_one_node() -> Result<()> {
    const WORK: &str = "mkdir tree; cd tree; for n in $(seq 40); do seq $((n * n * 40)) >file$n; done; cd ..
        tar cf tree.tar tree; mkdir unpacked; tar xf tree.tar -C unpacked; cp -a tree copy
        git init -q repo; cp tree/* repo; git -C repo add .
        git -C repo -c user.name=test -c user.email=test@localhost commit -qm files
        git clone -q --no-hardlinks repo clone; git -C clone gc -q
        python3 -c 'import sqlite3
db = sqlite3.connect(\"db\", isolation_level=None)
db.execute(\"CREATE TABLE t (n, b)\")
for n in range(30): db.execute(\"INSERT INTO t VALUES (?, randomblob(9000))\", (n,))'";
    const CHECK: &str = "for n in $(seq 40); do seq $((n * n * 40)) | cmp - tree/file$n; done
        tar df tree.tar -C unpacked; diff -r tree copy; diff -r -x .git tree clone; git -C clone fsck --full
        python3 -c 'import sqlite3
db = sqlite3.connect(\"db\")
assert db.execute(\"PRAGMA integrity_check\").fetchall() == [(\"ok\",)]
assert db.execute(\"SELECT count(*) FROM t\").fetchall() == [(30,)]'";
    let all = two_mounts(&["--local-locks"])?;
    all.gate.set(GateMode::Late(Duration::from_millis(25)));
    sh(all.stack.at(0), "sh", &["-ec", &format!("{WORK}\n{CHECK}")])?;
    commit_closed(all.stack.at(0))?;
    sh(all.stack.at(1), "sh", &["-ec", CHECK]).context("on the other mount")?;
    Ok(())
}

/// Checks: SEMANTICS deferred-close, removals-after-close.
#[test]
fn closed_files_outlast_an_outage_of_the_store_and_a_kill_of_the_client() -> Result<()> {
    let all = two_mounts(&["--close-timeout", "2"])?;
    let (stack, dir) = (&all.stack, all.stack.at(0));
    write_and_close(&dir.join("original"), &content("copy", 1))?;
    commit_closed(dir)?;
    ensure!(close_age_seconds(stack)? == 0, "a close counts as uncommitted after fsync");

    all.gate.set(GateMode::Unavailable);
    write_and_close(&dir.join("copy"), &content("copy", 1))?;
    eventually(SOON, || Ok(all.gate.refused() > 0 && close_age_seconds(stack)? >= 3))?;
    replace_client(stack, 0)?;
    compare(dir, &["copy"], 1)?;
    eventually(SOON, || close_age_seconds(stack).map(|_| true))?;
    ensure!(close_age_seconds(stack)? >= 3, "the age has started again with the new client");
    let removal = fs::remove_file(dir.join("original"));
    ensure!(removal.as_ref().is_err_and(|e| e.raw_os_error() == Some(libc::EIO)), "the removal gave {removal:?}");
    ensure!(fs::metadata(stack.at(1).join("copy"))?.len() == 0, "the copy did not need the store");

    all.gate.set(GateMode::Open);
    commit_closed(dir)?;
    ensure!(close_age_seconds(stack)? == 0, "a close counts as uncommitted after the outage");
    compare(stack.at(1), &["copy"], 1)?;
    Ok(fs::remove_file(dir.join("original"))?)
}

/// Under a delegation, a small file's data waits among the write-behind operations, and not in the writer.
#[test]
fn the_age_of_uncommitted_closes_covers_small_files_under_a_delegation() -> Result<()> {
    let all = two_mounts(&[])?;
    let (stack, metanode) = (&all.stack, &all.stack.servers.metanodes[0]);
    let mut file = File::create(crate::delegations::own_directory(stack, stack.at(0))?.join("small"))?;
    file.write_all(b"small")?;
    metanode.signal(Signal::SIGSTOP)?;
    let aged = nix::unistd::close(file).map_err(Into::into).and_then(|()| {
        eventually(SOON, || Ok(fusefs_mount_host::live::counts(stack.at(0))?.uncommitted_close_ms > 500))
    });
    metanode.signal(Signal::SIGCONT)?;
    aged?;
    eventually(SOON, || Ok(close_age_seconds(stack)? == 0))
}
