//! A frozen mount host keeps its locks while plugin or keeper lives; a frozen node loses them, and recovers.

use super::on_runtime;
use anyhow::{Context, Result, anyhow, ensure};
use fusefs_chaos_tests::{
    csi::{
        driver::Driver,
        pod::{Pod, PodView},
        process::Runtime,
    },
    stack::eventually,
};
use fusefs_local_cluster::send_signal;
use fusefs_proto::csi::volume_capability::access_mode::Mode;
use nix::{sys::signal::Signal, unistd::Pid};
use std::{
    io::Write,
    process::{Command, Stdio},
    time::Duration,
};

const SOON: Duration = Duration::from_secs(120);
const OUTAGE: Duration = Duration::from_secs(300);

fn signal(pids: &[u32], signal: Signal) -> Result<()> {
    pids.iter().try_for_each(|pid| send_signal(Pid::from_raw(*pid as i32), signal))
}

/// Runs a program in a pod under the lock.
fn flock(pod: &Pod, option: &str, program: &str) -> Command {
    let enter = pod.enter();
    let mut command = Command::new(&enter[0]);
    command.args(&enter[1..]).args(["flock", option]).arg(pod.data.join("lock")).arg(program);
    command
}

pub fn only_a_frozen_node_is_evicted_and_its_pods_get_their_mount_back() -> Result<()> {
    on_runtime(Runtime::Mountd, 2, |rig| {
        let volume = rig.create("evicting", Mode::MultiNodeMultiWriter)?;
        rig.stack.fusefs(&["volume", "set", &volume.id, "--evict-after", "30s"])?;
        let staged = [rig.stage(&volume, 0)?, rig.stage(&volume, 1)?];
        let pod = |node: usize| rig.pod(&rig.publish(&staged[node], &format!("pod{node}"), false)?, PodView::Private);
        let (first, standby) = (pod(0)?, pod(1)?);
        let takes_over = || Ok(flock(&standby, "--nonblock", "true").status()?.success());
        let mut holder = flock(&first, "--exclusive", "cat").stdin(Stdio::piped()).spawn()?;
        eventually(SOON, || takes_over().map(|has| !has))?;
        let all = rig.whole(&staged[0]).context("the mount is not whole")?;
        let _unwritten = first.leaves_open("dirty", &"word".repeat(20_000))?;
        signal(&[all.supervisor, all.client], Signal::SIGSTOP)?;
        let is_spared = eventually(Duration::from_secs(45), takes_over).is_err();
        signal(all.plugin.as_slice(), Signal::SIGSTOP)?;
        let is_kept = eventually(Duration::from_secs(45), takes_over).is_err();
        signal(&all.pids(), Signal::SIGSTOP)?;
        let evicted = eventually(SOON, takes_over);
        signal(&all.pids(), Signal::SIGCONT)?;
        ensure!(is_spared, "the node plugin has not vouched");
        ensure!(is_kept, "the keeper has not vouched");
        evicted?;
        let writes = || first.writes("file", "back").map(|()| true).map_err(|e| anyhow!(e));
        ensure!(eventually(Duration::from_secs(15), writes).is_err(), "a pod works without its lock");
        holder.wait()?;
        eventually(SOON, writes)?;
        ensure!(standby.reads("file").as_deref() == Ok("back"));
        Ok(())
    })
}

pub fn no_call_fails_while_plugin_and_mount_host_are_down_for_five_minutes() -> Result<()> {
    on_runtime(Runtime::Mountd, 2, |rig| {
        let volume = rig.create("spared", Mode::MultiNodeMultiWriter)?;
        let staged = [rig.stage(&volume, 0)?, rig.stage(&volume, 1)?];
        let pod = |node: usize| rig.pod(&rig.publish(&staged[node], &format!("pod{node}"), false)?, PodView::Private);
        let (first, standby) = (pod(0)?, pod(1)?);
        let mut holder = flock(&first, "--exclusive", "sh");
        let work = r#"set -e; exec 3>"$0"; printf before >&3; read go; printf ', during' >&3; sync "$0""#;
        let mut holder = holder.args(["-c", work]).arg(first.data.join("log")).stdin(Stdio::piped()).spawn()?;
        eventually(SOON, || Ok(first.reads("log").as_deref() == Ok("before")))?;
        let all = rig.whole(&staged[0]).context("the mount is not whole")?;
        signal(&[all.plugin.context("no plugin")?, all.supervisor, all.client], Signal::SIGSTOP)?;
        writeln!(holder.stdin.as_mut().context("no pipe")?, "go")?;
        let waiter = flock(&standby, "--exclusive", "cat").arg(standby.data.join("log")).stdout(Stdio::piped()).spawn();
        let mut waiter = waiter?;
        let has_ended = eventually(OUTAGE, || Ok(holder.try_wait()?.or(waiter.try_wait()?).is_some())).is_ok();
        ensure!(!rig.kill_mountd(0, true)?.is_empty() && !rig.kill_plugin(Some(0))?.is_empty(), "nothing was killed");
        ensure!(!has_ended, "a program has not waited: {:?}, {:?}", holder.try_wait(), waiter.try_wait());
        eventually(SOON, || Ok(holder.try_wait()?.and(waiter.try_wait()?).is_some()))?;
        ensure!(holder.wait()?.success(), "a call of the holder has failed");
        let seen = waiter.wait_with_output()?;
        ensure!(seen.status.success() && seen.stdout == b"before, during", "the waiter has ended with {seen:?}");
        Ok(())
    })
}
