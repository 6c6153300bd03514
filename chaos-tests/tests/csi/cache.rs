//! Disk caches that live on the node.

use super::on_runtime;
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    csi::{
        driver::{Driver, Staged, Volume},
        holders::entries,
        process::{Rig, Runtime},
    },
    stack::eventually,
};
use fusefs_proto::csi::volume_capability::access_mode::Mode;
use serde_json::Value;
use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

const SOON: Duration = Duration::from_secs(60);
const LIMIT_MIB: u64 = 64;

fn model(mib: u64) -> Vec<u8> {
    (0..mib << 20).map(|i| (i * 31 + (i >> 16) * 13 + mib) as u8).collect()
}

/// A volume whose model the second node has written.
fn volume_with_model(rig: &Rig, name: &str, mib: u64) -> Result<Volume> {
    let staged = rig.stage(&rig.create(name, Mode::MultiNodeMultiWriter)?, 1)?;
    fs::write(rig.nodes[1].namespace.path(&staged.staging).join("model"), model(mib))?;
    rig.unstage(&staged)?;
    Ok(staged.volume)
}

/// Runs a command beside the first node's plugin.
fn ask(rig: &Rig, command: &str, path: &Path) -> Result<Value> {
    let [program, path] = [rig.stack.program(), path].map(|path| path.display().to_string());
    let script = r#""$@" --json 2>/dev/null || "$@""#;
    let (_, said) = rig.nodes[0].namespace.run(&["sh", "-c", script, "sh", &program, command, &path])?;
    serde_json::from_str(&said).context(said)
}

fn link(volume: &Volume) -> PathBuf {
    Path::new("/run/fusefs/volumes").join(&volume.id)
}

/// Reads the model through a pod's mount, and returns all GETs of the client.
fn gets_after_reading(rig: &Rig, staged: &Staged, mib: u64) -> Result<u64> {
    let pod = rig.publish(staged, "reader", true)?;
    ensure!(fs::read(rig.nodes[0].namespace.path(&pod.target).join("model"))? == model(mib), "wrong bytes");
    let gets = ask(rig, "stats", &pod.target)?["store_reads"]["count"].as_u64();
    rig.unpublish(&pod)?;
    gets.context("no count")
}

fn caches(rig: &Rig, node: usize) -> Vec<PathBuf> {
    let node = &rig.nodes[node];
    entries(&node.namespace.path(&node.state.with_file_name("cache/volume-caches")))
}

pub fn a_pod_that_is_scheduled_again_reads_its_model_with_no_get() -> Result<()> {
    on_runtime(Runtime::Caching(LIMIT_MIB), 2, |rig| {
        let volume = volume_with_model(rig, "models", 6)?;
        let first = rig.stage(&volume, 0)?;
        ensure!(gets_after_reading(rig, &first, 6)? > 0, "the first pod has not used the store");
        rig.unstage(&first)?;
        let again = rig.stage(&volume, 0)?;
        // Another plugin gives the cache to another mount host.
        rig.kill_plugin(Some(0))?;
        rig.kill_mountd(0, true)?;
        eventually(SOON, || Ok(rig.whole(&again).is_some()))?;
        ensure!(gets_after_reading(rig, &again, 6)? == 0, "the second pod has used the store");
        ensure!(ask(rig, "top", &link(&volume))?["volume"] == "models");
        rig.unstage(&again)?;

        rig.delete(&volume)?;
        let namesake = rig.stage(&volume_with_model(rig, "models", 1)?, 0)?;
        ensure!(gets_after_reading(rig, &namesake, 1)? > 0);
        let bytes = ask(rig, "stats", &link(&volume))?["disk_bytes"].as_u64().context("no size")?;
        ensure!(bytes < 2 << 20, "the new volume has the cache of the deleted one");
        Ok(())
    })
}

pub fn volumes_share_one_limit_and_take_their_caches_with_them() -> Result<()> {
    on_runtime(Runtime::Caching(LIMIT_MIB), 2, |rig| {
        let mut all = Vec::new();
        for (name, mib) in [("large", 52), ("small", 24)] {
            let staged = rig.stage(&volume_with_model(rig, name, mib)?, 0)?;
            let warmed = ask(rig, "warm", &link(&staged.volume).join("model"))?;
            ensure!(warmed["fetched_bytes"].as_u64() >= Some(mib << 20), "{warmed}");
            all.push((ask(rig, "stats", &staged.staging)?["store_reads"]["count"].as_u64(), staged, mib));
        }
        let files = || caches(rig, 0).into_iter().flat_map(|cache| entries(&cache.join("files")));
        eventually(SOON, || Ok(files().flat_map(fs::metadata).map(|file| file.len()).sum::<u64>() <= LIMIT_MIB << 20))?;
        for (gets, staged, mib) in all.into_iter().rev() {
            let is_whole = Some(gets_after_reading(rig, &staged, mib)?) == gets;
            ensure!(is_whole == (staged.volume.id == "small"), "only the larger cache gives way");
            rig.unstage(&staged)?;
            rig.delete(&staged.volume)?;
            eventually(SOON, || Ok((0..2).all(|node| caches(rig, node).len() == usize::from(is_whole))))?;
        }
        Ok(())
    })
}
