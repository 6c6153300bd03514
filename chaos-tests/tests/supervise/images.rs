//! A machine that is started from a disk image has the journals of a machine that is still running.

use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    remount::{Remounts, compare},
    replay::proxy::GateMode,
    shell::sh,
    stack::{MountedClient, eventually},
};
use fusefs_data_path::journal::{Journal, inspect};
use fusefs_mount_host::dirs::{self, places};
use nix::sys::signal::Signal;
use std::{
    fs::{self, File},
    io::Write,
    path::Path,
    process::{Child, Command},
    time::Duration,
};

const SOON: Duration = Duration::from_secs(60);
const FILES: &[&str] = &["a", "b"];

/// A process with a lock. The test itself keeps no file open, or each process that it starts would wait to flush it.
struct LockHolder(Child);

impl Drop for LockHolder {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait()); // it may have ended
    }
}

fn is_locked(mount: &Path) -> Result<bool> {
    Ok(File::open(mount.join("lock"))?.try_lock().is_err())
}

/// Mount 0 is the original.
fn original() -> Result<(Remounts, LockHolder)> {
    let mut all = Remounts::start_with(&["work"], &[("FUSEFS_LEASE_MS", "6000")])?;
    all.stack.mount("work", &["--close-timeout", "1"])?;
    let lock = all.stack.at(0).join("lock");
    File::create(&lock)?.sync_all()?;
    let holder = LockHolder(Command::new("flock").arg("--no-fork").arg(lock).args(["sleep", "600"]).spawn()?);
    eventually(SOON, || is_locked(all.stack.at(0)))?;
    Ok((all, holder))
}

fn sync_original(all: &Remounts) -> Result<()> {
    Ok(FILES.iter().try_for_each(|name| File::open(all.stack.at(0).join(name))?.sync_all())?)
}

/// Copies the original's state directory. Its journal then looks as it does in another boot.
fn copy_state(all: &Remounts, to: &Path, has_data: bool) -> Result<()> {
    fs::create_dir_all(to.parent().context("no parent")?)?;
    let (from, target) = (all.stack.state_dir(0).display().to_string(), to.display().to_string());
    sh(all.stack.tmp(), "cp", &["-a", &from, &target])?;
    ensure!(inspect(&places::open(to)?)?.is_clean() != has_data, "the copy is not what the test needs");
    let journal = Journal::open(places::open(to)?)?;
    journal.begin_incarnation(!journal.header().boot)?;
    Ok(())
}

fn mount_clone(all: &mut Remounts) -> Result<()> {
    let clone = all.stack.mount("work", &[])?;
    all.stack.clients[clone].serving().map(drop)
}

fn check_original(all: &Remounts) -> Result<()> {
    let mut file = File::create(all.stack.at(0).join("alive")).context("the original has lost its session")?;
    file.write_all(b"still here")?;
    file.sync_all()?;
    ensure!(is_locked(all.stack.at(1))?, "the original has lost its lock");
    Ok(())
}

/// Checks: PROTOCOL 40; SEMANTICS journal-replay.
#[test]
fn clean_copies_of_a_journal_end_no_session() -> Result<()> {
    let (mut all, _holder) = original()?;
    eventually(SOON, || Ok(dirs::is_journal_empty(&all.stack.state_dir(0))))?;
    let other = dirs::default_state(&all.point("other")?)?;
    copy_state(&all, &all.stack.state_dir(1), false)?;
    copy_state(&all, &other, false)?;
    mount_clone(&mut all)?;
    check_original(&all)?;
    ensure!(!other.join("journal.0").exists() && places::parked_in(&all.stack.state_dir(1)).is_empty());
    Ok(())
}

/// Checks: PROTOCOL 40; SEMANTICS journal-replay.
#[test]
fn copies_of_pending_data_are_parked_and_never_replayed() -> Result<()> {
    let (mut all, _holder) = original()?;
    drop(all.write_open(all.stack.at(0), FILES, 1)?);
    let (own, by_hand) = (all.stack.state_dir(1), all.stack.tmp().join("by-hand"));
    let other = dirs::default_state(&all.point("other")?)?;
    [&own, &other, &by_hand].into_iter().try_for_each(|to| copy_state(&all, to, true))?;
    all.gate.set(GateMode::Open);

    let replay = all.stack.fusefs(&["journal", "replay", &by_hand.display().to_string(), "work", "--yes"]);
    ensure!(replay.as_ref().is_err_and(|error| error.to_string().contains("is running")), "{replay:?}");
    mount_clone(&mut all)?;
    sync_original(&all)?;
    check_original(&all)?;
    compare(all.stack.at(1), FILES, 1)?;
    eventually(SOON, || Ok(all.stack.status()?.contains("a copy of another machine's journal")))?;

    // The original sleeps for longer than its lease while the other machine mounts again.
    while_frozen(&mut all, mount_clone)?;
    check_original(&all)?;
    for state in [own, other] {
        ensure!(places::parked_in(&state).iter().any(|dir| !dirs::is_journal_empty(dir)), "no copy is parked");
    }
    Ok(())
}

/// Checks: PROTOCOL 40; SEMANTICS journal-replay.
#[test]
fn a_machine_with_its_own_id_spares_an_unresponsive_original() -> Result<()> {
    let (mut all, _holder) = original()?;
    let id = all.stack.tmp().join("machine-id");
    fs::write(&id, "0123456789abcdef0123456789abcdef\n")?;
    drop(all.write_open(all.stack.at(0), FILES, 1)?);
    let (own, other) = (all.stack.state_dir(1), dirs::default_state(&all.point("other")?)?);
    for state in [&own, &other] {
        copy_state(&all, state, true)?;
        fs::copy(&id, state.join("machine"))?;
    }
    ensure!(fs::metadata("/etc/machine-id").is_ok_and(|file| file.len() > 0), "this test needs /etc/machine-id");
    all.gate.set(GateMode::Open);
    sync_original(&all)?;
    while_frozen(&mut all, mount_clone)?;
    check_original(&all)?;
    ensure!(places::parked_in(&own).len() == 1 && places::parked_in(&other).len() == 1, "the copies are not parked");
    Ok(())
}

fn while_frozen(all: &mut Remounts, act: impl FnOnce(&mut Remounts) -> Result<()>) -> Result<()> {
    let processes = all.stack.clients[0].serving()?;
    MountedClient::signal(&processes, Signal::SIGSTOP)?;
    let is_silent = || Ok(all.stack.fusefs(&["session", "list"])?.contains("unresponsive"));
    let done = eventually(SOON, is_silent).and_then(|()| act(all));
    MountedClient::signal(&processes, Signal::SIGCONT)?;
    done
}
