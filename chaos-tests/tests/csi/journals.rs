//! Data that is only in a node's journal: when a pod leaves, and when the mount is made again after a total loss.

use super::on_runtime;
use anyhow::{Context, Result, anyhow, ensure};
use fusefs_chaos_tests::{
    csi::{
        daemon::Daemon,
        driver::{Driver, Volume},
        mounts,
        pod::PodView,
        process::{Rig, Runtime},
    },
    replay::nemesis::pause,
    stack::eventually,
};
use fusefs_csi_driver::node::paths::hashed;
use fusefs_data_path::journal::{Journal, inspect};
use fusefs_mount_host::dirs::places;
use fusefs_proto::csi::volume_capability::access_mode::Mode;
use nix::sys::signal::Signal;
use std::{fs, time::Duration};

const SOON: Duration = Duration::from_secs(60);

fn has_logged(rig: &Rig, text: &str) -> Result<bool> {
    Ok(fs::read_to_string(rig.nodes[0].plugin.log())?.contains(text))
}

fn deferring(rig: &Rig, name: &str, mode: Mode) -> Result<Volume> {
    let context = [("close".to_owned(), "journal".to_owned())].into();
    Ok(Volume { context, ..rig.create_with(name, mode, &[("close", "journal")])? })
}

/// Checks: SEMANTICS deferred-close.
pub fn unpublishing_commits_closed_files_and_shared_claims_get_a_warning() -> Result<()> {
    const WARNING: &str = "gives up close-to-open";
    on_runtime(Runtime::Mountd, 1, |rig| {
        let staged = rig.stage(&deferring(rig, "single", Mode::SingleNodeMultiWriter)?, 0)?;
        let published = rig.publish(&staged, "job", false)?;
        let (pod, metanode) = (rig.pod(&published, PodView::Private)?, &rig.stack.servers.metanodes[0]);
        let file = pod.leaves_open("result", &"word".repeat(20_000))?;
        metanode.signal(Signal::SIGSTOP)?;
        drop((file, pod));
        let has_waited = std::thread::scope(|scope| {
            let call = scope.spawn(|| rig.unpublish(&published));
            pause(Duration::from_secs(2));
            let has_waited = !call.is_finished();
            metanode.signal(Signal::SIGCONT)?;
            call.join().map_err(|_| anyhow!("a panic"))?.map(|()| has_waited)
        })?;
        ensure!(has_waited, "the pod was unpublished while no metanode could commit its file");
        let state = rig.nodes[0].state.join("mounts").join(hashed(staged.volume.id.as_bytes()));
        ensure!(inspect(&places::open(&state)?)?.files.is_empty(), "closed data is only in the journal");
        ensure!(!has_logged(rig, WARNING)? && !has_logged(rig, "may not be committed")?, "a needless warning");
        rig.unstage(&staged)?;

        let shared = rig.stage(&deferring(rig, "shared", Mode::MultiNodeMultiWriter)?, 0)?;
        eventually(SOON, || has_logged(rig, WARNING)).context("no warning for a claim of several nodes")?;
        rig.unstage(&shared)
    })
}

/// Checks: SEMANTICS driver-kills.
pub fn a_late_replay_spares_what_another_node_has_written_also_after_a_reboot() -> Result<()> {
    on_runtime(Runtime::Mountd, 2, |rig| {
        let volume = rig.create("late", Mode::MultiNodeMultiWriter)?;
        let staged = [rig.stage(&volume, 0)?, rig.stage(&volume, 1)?];
        let pod = |node: usize| rig.pod(&rig.publish(&staged[node], &format!("pod{node}"), false)?, PodView::Parent);
        let (first, second, node) = (pod(0)?, pod(1)?, &rig.nodes[0]);
        let handed = node.handed.as_ref().context("mounts are handed over")?;
        let state = node.state.join("mounts").join(hashed(volume.id.as_bytes()));
        for (round, reboots) in [(1, false), (2, true)] {
            let (name, old) = (format!("file{round}"), "old ".repeat(20_000));
            // Another node's access ends the delegation, which would otherwise outlast the first node's processes.
            let file = first.leaves_open(&name, &old)?;
            second.reads(&name).map_err(|e| anyhow!(e))?;
            handed.kill_mountd(true)?;
            handed.keeper.kill().context("the keeper did not run")?;
            node.plugin.kill().context("the plugin did not run")?;
            mounts::kill_all(&node.namespace, &node.state.join("mounts"));
            drop(file);
            ensure!(!inspect(&places::open(&state)?)?.files.is_empty(), "the data was committed before the kill");
            if reboots {
                let journal = Journal::open(places::open(&state)?)?;
                journal.begin_incarnation(!journal.header().boot)?;
            }
            second.writes(&name, "new").map_err(|e| anyhow!(e))?;
            let path = second.data.join(&name).display().to_string();
            ensure!(second.namespace.run(&["touch", "-d", "2001-01-01", &path])?.0, "touch has failed");

            rig.daemons().into_iter().try_for_each(Daemon::revive)?;
            eventually(SOON, || first.reads(&name).map(|_| true).map_err(|e| anyhow!(e))).context("no new mount")?;
            let text = first.reads(&name).map_err(|e| anyhow!(e))?;
            ensure!(text == "new", "the journal has replaced newer data with {} bytes", text.len());
            ensure!(places::parked_in(&state).len() == round, "the journal is not parked");
            eventually(SOON, || has_logged(rig, "mounted without the data in a parked journal"))?;
        }
        Ok(())
    })
}
