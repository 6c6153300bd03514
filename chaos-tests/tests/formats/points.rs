//! Restore points, spilled files and staged data of releases, and the last release's mount against the current servers.

use super::{
    LATEST, PLACE, SOON, Unpacked, WITH_POINTS, archive, compare, compare_files, encrypted::check_features, fusefs,
    mount, mount_with, noted, read, servers_of,
};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    shell::sh,
    stack::{eventually, last_release, program},
    tree::{Manifest, differences, manifest},
};
use fusefs_data_path::journal::Journal;
use fusefs_local_cluster::{ClusterDir, Shape};
use fusefs_mount_host::dirs::places;
use serde_json::Value;
use std::{
    fs,
    io::Write,
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

/// Retention of the volume that is left idle.
const KEEP_S: u64 = 20;
/// Inline, staged and large files, in a burst that gets a delegation.
const WORK: &str = "mkdir $0; cd $0; for n in $(seq 40); do seq $n >small$n; done; seq 20000 >staged; \
                    seq 900000 >large; mv small1 moved; ln small2 hard; rm small3; flock hard sync . staged large";

/// The files of a volume, through a new mount.
fn files_of(dir: &ClusterDir, program: &Path, volume: &str) -> Result<Manifest> {
    let mut client = mount_with(dir, program, volume, volume, &format!("state-{volume}"))?;
    let files = manifest(&client.mountpoint)?;
    client.stop()?;
    fs::remove_dir(&client.mountpoint)?;
    fusefs(dir, program, &format!("fsck {volume} --read-data"))?;
    Ok(files)
}

/// Compares the volume `work`, its clone, its snapshot and one of its backups with the archive's notes. The names of
/// the clones that this needs end with `round`.
pub(super) fn compare_family(dir: &ClusterDir, program: &Path, round: &str) -> Result<()> {
    for volume in ["work", "clone"] {
        compare_files(&format!("{volume}.manifest"), &files_of(dir, program, volume)?)?;
    }
    for (kind, source) in [("snapshot", "kept"), ("backup", noted("backup.point")?.trim())] {
        fusefs(dir, program, &format!("volume create {kind}-{round} --from {source}"))?;
        compare_files(&format!("{kind}.manifest"), &files_of(dir, program, &format!("{kind}-{round}"))?)?;
    }
    // The last files of `work` are in none of the archive's points.
    fusefs(dir, program, &format!("snapshot create work {round} --now")).map(drop)
}

#[test]
fn restore_points_spilled_files_and_staged_data_of_a_release_are_read() -> Result<()> {
    read(&archive(WITH_POINTS))
}

/// Runs the last release on its archive, and replaces the servers while its mount has a file open.
#[test]
#[ignore = "full: waits for a volume's retention"]
fn a_mount_of_the_last_release_works_on_and_its_upgraded_cluster_keeps_the_past() -> Result<()> {
    let (old, new) = (last_release()?, program()?);
    let _unpacked = Unpacked::new(&archive(LATEST))?;
    let dir = ClusterDir::open(&Path::new(PLACE).join("cluster"), Shape { masters: 1, metanodes: 1 })?;
    let mut servers = servers_of(&dir, &old, &[])?;
    servers.start()?;
    Journal::open(places::open(&Path::new(PLACE).join("state"))?)?.begin_incarnation(1)?;
    let mut client = mount(&dir, &old)?;
    let at = client.mountpoint.join("journal");
    sh(&at, "sh", &["-ec", WORK, "first"])?;
    // In another process: the new servers would inherit the file from this one, and wait for themselves to close it.
    let mut writer =
        Command::new("sh").args(["-c", "exec cat >open"]).current_dir(&at).stdin(Stdio::piped()).spawn()?;
    let mut open = writer.stdin.take().context("no pipe")?;
    open.write_all(b"old servers, ")?;
    eventually(SOON, || Ok(fs::metadata(at.join("open"))?.len() > 0))?;
    servers.stop();

    servers = servers_of(&dir, &new, &[("FUSEFS_LEVEL_AFTER_MS".to_owned(), "1000".to_owned())])?;
    servers.start()?;
    open.write_all(b"new servers")?;
    drop(open);
    ensure!(writer.wait()?.success(), "the open file has failed");
    sh(&at, "sh", &["-ec", WORK, "second"])?;
    compare(&client.mountpoint)?;
    ensure!(fs::read_to_string(at.join("open"))? == "old servers, new servers");
    compare_files("work.manifest", &files_of(&dir, &old, "work")?)?;
    check_features(&dir, &new)?;
    keeps_the_past(&dir, &new, &client.mountpoint)?;
    client.stop()
}

fn keeps_the_past(dir: &ClusterDir, new: &Path, mountpoint: &Path) -> Result<()> {
    let tree = manifest(mountpoint)?;
    fusefs(dir, new, &format!("volume set dev --backup 1s --backup-keep {KEEP_S}s"))?;
    let mut good = 0;
    eventually(4 * SOON, || {
        good = newest_point(dir, new)?;
        Ok(good > 0 && eventually(Duration::from_secs(KEEP_S + 1), || Ok(newest_point(dir, new)? > good)).is_err())
    })
    .context("a volume that is idle for longer than its retention")?;
    fs::remove_dir_all(mountpoint.join("journal/second"))?;
    eventually(SOON, || Ok(newest_point(dir, new)? > good)).context("the backup of the removal")?;
    fusefs(dir, new, &format!("volume create rescue --from dev@{good}"))?;
    let changed = differences(&tree, &files_of(dir, new, "rescue")?);
    ensure!(changed.is_empty(), "{changed:#?}");
    Ok(())
}

/// Number of the newest restore point of `dev`; 0 = it has none.
fn newest_point(dir: &ClusterDir, program: &Path) -> Result<u64> {
    let listed: Value = serde_json::from_str(&fusefs(dir, program, "backup list --volume dev --json")?)?;
    Ok(listed[0]["points"].as_array().and_then(|points| points.last()?["point"].as_u64()).unwrap_or(0))
}
