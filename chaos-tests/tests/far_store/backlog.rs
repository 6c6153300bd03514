//! Metanodes that hold much staged data, and are killed or paused.

use super::{FarRig, NEAR, SOON, STAGED, largest};
use crate::backup::run;
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    replay::proxy::GateMode,
    stack::{Stack, eventually},
};
use nix::sys::signal::Signal;
use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    time::Duration,
};
use tokio::time::Instant;

const CHECKPOINTED: &str = "fusefs_raft_checkpoint_written_bytes_total";
/// The log after which a replica without staged data writes a checkpoint.
const USUAL_LOG: u64 = 64 << 20;

fn kill_and_start_metanodes(stack: &mut Stack) -> Result<()> {
    for node in &mut stack.servers.metanodes {
        ensure!(node.kill(), "a metanode had ended");
    }
    stack.servers.metanodes.iter_mut().try_for_each(|node| node.start())
}

/// While the store is silent, the logs are the only copies of the data.
/// Checks: PROTOCOL 94.
#[test]
#[ignore = "full: waits out faults beside a slow store"]
fn metanodes_that_are_all_killed_while_their_checkpoint_waits_lose_nothing() -> Result<()> {
    let files: usize = std::env::var("FUSEFS_STAGED_FILES").map_or(Ok(700), |n| n.parse()).context("a number")?;
    let mut rig = FarRig::start(3, "1000")?;
    rig.gate.set(GateMode::Hold);
    (0..files).try_for_each(|_| rig.tree.add_file())?;
    let _ = eventually(Duration::from_secs(3), || Ok(largest(&rig.stack, CHECKPOINTED) > 0));
    let (staged, written) = (largest(&rig.stack, STAGED), largest(&rig.stack, CHECKPOINTED));
    ensure!(staged > USUAL_LOG && written < USUAL_LOG / 8, "{staged} bytes are staged, {written} in checkpoints");

    let killed = Instant::now();
    kill_and_start_metanodes(&mut rig.stack)?;
    rig.tree.create("first".into(), 1)?;
    println!("{} MiB staged; {:.1?} from SIGKILL to the first commit", staged >> 20, killed.elapsed());
    ensure!(rig.read_cold()? == 0, "the store was asked");

    rig.gate.set(NEAR);
    rig.settle()?;
    eventually(SOON, || Ok(largest(&rig.stack, CHECKPOINTED) > 0)).context("no checkpoint follows the packing")?;
    kill_and_start_metanodes(&mut rig.stack)?;
    ensure!(rig.read_cold()? > 0, "the data is not in the store");
    run(&rig.stack, "fsck work --read-data").map(drop)
}

/// Writes a file. Returns whether it was uploaded instead of staged.
fn is_uploaded(rig: &mut FarRig) -> Result<bool> {
    let before = largest(&rig.stack, STAGED);
    rig.tree.add_file()?;
    Ok(largest(&rig.stack, STAGED) == before)
}

#[test]
fn staging_yields_to_a_mount_whose_commits_are_delayed_and_resumes_without_it() -> Result<()> {
    let mut rig = FarRig::start(1, "600000")?;
    let other = rig.stack.mount_supervised("work", &["--no-delegations"], &[])?;
    let (probe, stop) = (rig.stack.at(other).join("probe"), AtomicBool::new(false));
    fs::write(&probe, b"")?;
    for _ in 0..200 {
        ensure!(!is_uploaded(&mut rig)?, "nobody else commits");
    }
    std::thread::scope(|scope| {
        let bystander = scope.spawn(|| {
            let mut modes = [0o600, 0o644].into_iter().cycle().take_while(|_| !stop.load(SeqCst));
            modes.try_for_each(|mode| fs::set_permissions(&probe, Permissions::from_mode(mode)))
        });
        let yields = eventually(Duration::from_secs(30), || {
            let node = &rig.stack.servers.metanodes[0];
            node.signal(Signal::SIGSTOP)?;
            let _ = eventually(Duration::from_millis(200), || Ok(false));
            node.signal(Signal::SIGCONT)?;
            is_uploaded(&mut rig)
        });
        stop.store(true, SeqCst);
        bystander.join().expect("the bystander")?;
        yields.context("staging goes on")
    })?;
    eventually(Duration::from_secs(30), || Ok(!is_uploaded(&mut rig)?)).context("staging does not resume")?;
    ensure!(rig.read_cold()? > 0, "no file is in the store");
    Ok(())
}
