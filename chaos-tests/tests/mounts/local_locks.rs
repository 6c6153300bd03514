//! Mounts whose kernel keeps the locks.

use crate::{
    delegations::total,
    eviction::{Application, TAKE_LOCK},
};
use anyhow::{Result, ensure};
use fusefs_chaos_tests::stack::Stack;
use fusefs_local_cluster::Shape;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

const OPEN: &str = "lock = open('lock', O_RDWR)";
const TRIES: [&str; 2] = ["flock(lock, LOCK_EX | LOCK_NB)", "lockf(lock, LOCK_EX | LOCK_NB)"];
const CYCLE: &str = "[call(lock, how) for call in (flock, lockf) for how in (LOCK_EX, LOCK_UN)]";

/// Commits for taking and releasing a lock of each kind: the fewest of some rounds, as leaders commit by themselves.
fn commits(stack: &Stack, mount: usize) -> Result<u64> {
    let mut application = Application::start(stack.at(mount))?;
    application.does("lock = open('counted', O_RDWR | O_CREAT); fsync(lock)")?;
    (0..5).try_fold(u64::MAX, |fewest, _| {
        let before = total(stack, "fusefs_proposals_total")?;
        application.does(CYCLE)?;
        Ok(fewest.min(total(stack, "fusefs_proposals_total")? - before))
    })
}

/// Checks: SEMANTICS local-locks.
#[test]
fn local_locks_exclude_processes_through_kills_and_upgrades_without_a_commit() -> Result<()> {
    let mut stack = Stack::start(Shape { masters: 1, metanodes: 1 })?;
    stack.fusefs(&["volume", "create", "home"])?;
    let local = stack.mount_supervised("home", &["--local-locks"], &[])?;
    let (keeperless, usual) = (stack.mount("home", &["--local-locks"])?, stack.mount("home", &[])?);
    let (mut holder, mut rival) = (Application::start(stack.at(local))?, Application::start(stack.at(local))?);
    holder.does(&format!("{TAKE_LOCK}; lockf(lock, LOCK_EX)"))?;
    let mut is_excluded = |when: &str| {
        rival.does(OPEN)?;
        for call in TRIES {
            ensure!(rival.tries(call)? == "EAGAIN", "{call} {when}");
        }
        ensure!(commits(&stack, local)? == 0, "lock commits {when}");
        Ok(())
    };
    is_excluded("at first")?;
    kill(Pid::from_raw(stack.clients[local].client()? as i32), Signal::SIGKILL)?;
    is_excluded("after a kill")?;
    stack.fusefs(&["upgrade", &stack.at(local).display().to_string()])?;
    is_excluded("after an upgrade")?;
    ensure!(commits(&stack, keeperless)? == 0 && commits(&stack, usual)? >= 4);

    let mut elsewhere = Application::start(stack.at(usual))?;
    elsewhere.does(OPEN)?;
    TRIES.iter().try_for_each(|call| elsewhere.does(call))?;
    holder.does("close(lock)")?;
    TRIES.iter().try_for_each(|call| rival.does(call))
}
