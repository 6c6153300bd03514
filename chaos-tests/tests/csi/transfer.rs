//! The plugin dies while it gives a new mount to the node keeper.

use super::on_runtime;
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::csi::{
    driver::Driver,
    process::{Rig, Runtime},
};
use fusefs_proto::csi::volume_capability::access_mode::Mode;
use std::{
    io::{BufRead, BufReader},
    process::{Command, Stdio},
};

/// Stages a new volume. strace kills the plugin when one of its threads is about to send this message on a socket.
fn stage_with_death_at(rig: &Rig, message: u32) -> Result<()> {
    let volume = rig.create(&format!("vol-{message}"), Mode::MultiNodeMultiWriter)?;
    let (staged, plugin) = (rig.attach(&volume, 0)?, &rig.nodes[0].plugin);
    let (pid, starts) = (plugin.pid().context("no plugin")?, plugin.starts());
    let line = format!("-f -o /dev/null -e trace=sendmsg -e inject=sendmsg:signal=KILL:when={message} -p {pid}");
    let mut tracer = Command::new("strace").args(line.split(' ')).stderr(Stdio::piped()).spawn()?;
    let mut said = BufReader::new(tracer.stderr.take().context("no pipe")?).lines();
    ensure!(said.next().transpose()?.is_some_and(|line| line.contains("attached")), "strace does not attach");
    let result = rig.node_stage(&staged);
    tracer.kill()?;
    tracer.wait()?;
    result?;
    ensure!(plugin.starts() > starts, "the plugin has not died");
    ensure!(rig.nodes[0].namespace.at(&staged.staging)?.len() == 1, "not exactly one mount");
    rig.unstage(&staged)?;
    rig.delete(&volume)
}

/// kubelet's repetition of NodeStageVolume succeeds, whatever part of the mount the keeper has.
/// Checks: PROTOCOL 47.
pub fn a_plugin_may_die_while_it_transfers_a_mount() -> Result<()> {
    on_runtime(Runtime::Mountd, 1, |rig| {
        let stage = |message| stage_with_death_at(rig, message).with_context(|| format!("killed at message {message}"));
        [4, 6, 8].into_iter().try_for_each(stage)
    })
}
