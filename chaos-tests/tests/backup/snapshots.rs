//! Snapshots and clones on real mounts.

use super::{ENV, ONE, SOON, ensure_tree, ensure_volume, fill, json, meta_files, refusal, run, start_far, write};
use anyhow::{Result, ensure};
use fusefs_chaos_tests::{
    replay::{mounted::metric, proxy::GateMode},
    stack::{Stack, eventually},
    tree::manifest,
};
use fusefs_local_cluster::Shape;
use nix::sys::signal::Signal;
use std::{collections::BTreeSet, fs, path::Path, time::Duration};

/// Checks: PROTOCOL 92; SEMANTICS clones.
#[test]
fn snapshots_and_clones_outlive_their_sources_and_leave_nothing() -> Result<()> {
    let (mut stack, _gate) = start_far(ONE, &[ENV, &[("FUSEFS_BACKUP_KEEP_MS", "1000")]].concat())?;
    run(&stack, "volume create work --partitions 2")?;
    let work = stack.mount("work", &[])?;
    let first = fill(stack.at(work), "first")?;
    eventually(SOON, || Ok(metric(&stack.dir.metanode_addrs()[0], "fusefs_partition_staged_bytes")? == 0))?;
    run(&stack, "snapshot create work first --now")?;
    let held = stack.objects()?;
    run(&stack, "volume create copy --from first")?;
    ensure!(stack.objects()?.iter().all(|object| held.contains(object)), "the clone has copied an object");
    fill(stack.at(work), "passing")?;
    let passing: Vec<String> = stack.objects()?.into_iter().filter(|object| !held.contains(object)).collect();
    let second = fill(stack.at(work), "second")?;
    ensure!(!passing.is_empty(), "no object was written");
    eventually(SOON, || Ok(stack.objects()?.iter().all(|object| !passing.contains(object))))?;
    let copy = stack.mount("copy", &[])?;
    ensure_tree(stack.at(copy), &first)?;
    let changed = fill(stack.at(copy), "changed")?;
    ensure_volume(&mut stack, "work", &second)?;
    stack.clients[work].stop()?;
    stack.clients[copy].stop()?;
    run(&stack, "volume create grandchild --from copy")?;
    let before = stack.objects()?.len();
    run(&stack, "volume delete work --yes")?;
    run(&stack, "volume delete copy --yes")?;
    eventually(SOON, || Ok(stack.objects()?.len() < before))?;
    run(&stack, "volume create late --from first")?;
    run(&stack, "snapshot delete first")?;
    ensure_volume(&mut stack, "grandchild", &changed)?;
    run(&stack, "volume delete grandchild --yes")?;
    eventually(SOON, || Ok(stack.objects()?.iter().all(|object| held.contains(object))))?;
    ensure_volume(&mut stack, "late", &first)?;
    run(&stack, "volume delete late --yes")?;
    let meta = stack.bucket_dir().join("fusefs-meta");
    eventually(SOON, || Ok(stack.objects()?.is_empty() && (!meta.exists() || meta_files(&stack, "")?.is_empty())))
}

/// Checks: PROTOCOL 89.
#[test]
#[ignore = "full: waits for restarts or sweeps"]
fn a_snapshot_survives_a_pause_of_the_store_and_kills_of_all_servers() -> Result<()> {
    let (mut stack, gate) = start_far(Shape { masters: 1, metanodes: 3 }, &[("FUSEFS_BACKUP_MS", "0")])?;
    run(&stack, "volume create work --partitions 3")?;
    let mount = stack.mount("work", &[])?;
    let tree = fill(stack.at(mount), "kept")?;
    gate.set(GateMode::Hold);
    let mut asked = std::process::Command::new(stack.program());
    let mut asked = asked.args(["snapshot", "create", "work", "kept", "--now"]).envs(stack.env()).spawn()?;
    let is_pending = eventually(SOON, || Ok(json(&stack, "snapshot list")?[0]["ready"] == false));
    asked.kill()?;
    asked.wait()?;
    is_pending?;
    ensure!(stack.servers.kill_all() == 4, "a server had ended before");
    gate.set(GateMode::Open);
    stack.servers.start()?;
    // Much longer than a hold lasts.
    stack.servers.metanodes[0].signal(Signal::SIGSTOP)?;
    let _ = eventually(Duration::from_secs(3), || Ok(false));
    stack.servers.metanodes[0].signal(Signal::SIGCONT)?;
    eventually(SOON, || Ok(json(&stack, "snapshot list")?[0]["ready"] == true))?;
    fill(stack.at(mount), "later")?;
    run(&stack, "volume create copy --from kept")?;
    ensure_volume(&mut stack, "copy", &tree)
}

/// Checks: PROTOCOL 91.
#[test]
#[ignore = "full: waits for restarts or sweeps"]
fn a_point_after_a_restart_and_a_clone_that_grows_keep_the_small_files() -> Result<()> {
    let mut stack = Stack::start_with(ONE, &[("FUSEFS_BACKUP_MS", "0")])?;
    let settings = stack.tmp().join("metanode.toml");
    fs::write(&settings, "checkpoint_bytes = 65536")?;
    let mut metanode = stack.servers.metanodes.remove(0).env("FUSEFS_CONFIG", &settings.display().to_string());
    metanode.kill();
    metanode.start()?;
    metanode.wait_http("/readyz")?;
    stack.servers.metanodes.push(metanode);
    run(&stack, "volume create work --partitions 1")?;
    let small = |dir: &Path, count: usize| {
        fs::create_dir(dir)?;
        (0..count).try_for_each(|n| write(&dir.join(format!("{n:0>200}")), format!("{dir:?} {n}").as_bytes()))
    };
    let mount = stack.mount("work", &[])?;
    for dir in ["first", "removed", "last"] {
        small(&stack.at(mount).join(dir), 60)?;
    }
    run(&stack, "snapshot create work before --now")?;
    fs::remove_dir_all(stack.at(mount).join("removed"))?;
    // So much log that a checkpoint follows, which does not tell what was removed.
    (0..200).try_for_each(|n| write(&stack.at(mount).join("log"), &[n; 4000]))?;
    let tree = manifest(stack.at(mount))?;
    stack.clients[mount].stop()?;
    ensure!(stack.servers.kill_all() == 2, "a server had ended before");
    stack.servers.start()?;
    eventually(SOON, || run(&stack, "snapshot create work after --now").map(|_| true))?;
    let chains: BTreeSet<_> = meta_files(&stack, "images")?.iter().map(|f| f.parent().map(Path::to_owned)).collect();
    ensure!(chains.len() == 2, "a replica that has loaded a later checkpoint has extended the image");
    run(&stack, "volume create copy --from after")?;
    let copy = stack.mount("copy", &[])?;
    small(&stack.at(copy).join("new"), 400)?;
    fs::remove_dir_all(stack.at(copy).join("new"))?;
    ensure_volume(&mut stack, "copy", &tree)
}

/// Checks: PROTOCOL 92.
#[test]
#[ignore = "full: waits for restarts or sweeps"]
fn no_sweep_deletes_the_objects_of_a_deleted_volume_s_snapshot() -> Result<()> {
    let sweeps = [("FUSEFS_SWEEP_GRACE_MS", "1000"), ("FUSEFS_SECOND_SWEEP_MS", "3000")];
    let mut stack = Stack::start_with(ONE, &[ENV, &sweeps].concat())?;
    run(&stack, "volume create work")?;
    let mount = stack.mount("work", &[])?;
    let tree = fill(stack.at(mount), "kept")?;
    run(&stack, "snapshot create work kept --now")?;
    let objects = stack.objects()?;
    ensure!(stack.clients[mount].kill(), "the mount had ended before");
    run(&stack, "volume delete work --force --yes")?;
    eventually(SOON, || Ok(json(&stack, "volume list")?.as_array().is_some_and(Vec::is_empty)))?;
    let is_swept = || Ok(stack.objects()?.len() < objects.len());
    ensure!(eventually(Duration::from_secs(8), is_swept).is_err(), "objects were deleted");
    run(&stack, "volume create copy --from kept")?;
    ensure_volume(&mut stack, "copy", &tree)
}

/// Checks: PROTOCOL 89.
#[test]
#[ignore = "full: waits for restarts or sweeps"]
fn a_snapshot_is_acknowledged_with_its_catalog_and_goes_only_where_the_marker_is() -> Result<()> {
    let (mut stack, gate) = start_far(ONE, &[("FUSEFS_BACKUP_MS", "0")])?;
    run(&stack, "volume create work")?;
    gate.set(GateMode::Late(Duration::from_millis(500)));
    run(&stack, "snapshot create work first --now")?;
    ensure!(meta_files(&stack, "catalogs")?.len() == 1, "there is no catalog");
    gate.set(GateMode::Open);
    let mount = stack.mount("work", &[])?;
    fill(stack.at(mount), "second")?;
    let images = meta_files(&stack, "images")?;
    fs::remove_file(stack.bucket_dir().join("fusefs-marker"))?;
    let said = refusal(&stack, "snapshot create work second --now")?;
    ensure!(said.contains("fusefs-marker"), "{said}");
    ensure!(meta_files(&stack, "images")? == images, "an image was uploaded");
    Ok(())
}

#[test]
fn wrong_names_are_refused_with_a_reason() -> Result<()> {
    let stack = Stack::start(ONE)?;
    for line in
        ["volume create work", "volume create other", "snapshot create work other", "snapshot create work other"]
    {
        run(&stack, line)?;
    }
    for (line, reason) in [
        ("snapshot create other other", "another volume has a snapshot named other"),
        ("snapshot create missing name", "no volume named missing"),
        ("snapshot create work ../up", "snapshot"),
        ("snapshot delete missing", "no snapshot named missing"),
        ("volume create new --from other", "use @other or other@now"),
        ("volume create new --from work@99", "no snapshot, volume or restore point"),
        ("volume create new --from work@x", "is no source"),
        ("volume set work --backup soon", "or off"),
    ] {
        let said = refusal(&stack, line)?;
        ensure!(said.contains(reason), "`fusefs {line}` says {said}");
    }
    ensure!(json(&stack, "volume list")?.as_array().map(Vec::len) == Some(2), "a refused volume was created");
    Ok(())
}
