//! Nothing is acknowledged as durable for a store that has been replaced, has moved or has changed hands.

use super::*;
use fusefs_chaos_tests::{
    stack::{program, scratch},
    versitygw,
};
use std::{io::ErrorKind, thread::JoinHandle};

const LARGE: usize = 1 << 20;

/// The marker of the first volume.
fn marker(stack: &Stack) -> PathBuf {
    stack.bucket_dir().join("fusefs-volume-1/1/fusefs-marker")
}

/// Starts to write and sync a large file, and returns when `status` says that it waits for the marker.
fn blocked_write(stack: &Stack, path: PathBuf) -> Result<JoinHandle<Result<()>>> {
    let writer = std::thread::spawn(move || write(&path, &[2; LARGE]));
    eventually(SOON, || Ok(writer.is_finished() || stack.status()?.contains("without them: fusefs store probe")))?;
    ensure!(!writer.is_finished(), "fsync has returned: {:?}", writer.join());
    Ok(writer)
}

/// Checks: PROTOCOL 90.
#[test]
fn uploads_wait_while_the_store_is_on_an_empty_disk() -> Result<()> {
    let mut stack = Stack::start(ONE)?;
    run(&stack, "volume create work")?;
    let running = stack.mount("work", &[])?;
    fill(stack.at(running), "first")?;
    let (bucket, disk) = (stack.bucket_dir(), stack.tmp().join("disk"));
    fs::rename(&bucket, &disk).and(fs::create_dir(&bucket))?;
    stack.s3.kill_and_restart(bucket.parent().context("no parent")?)?;
    let new = stack.mount("work", &[])?;
    let writers = [running, new].map(|mount| blocked_write(&stack, stack.at(mount).join(mount.to_string())));
    fs::remove_dir_all(&bucket).and(fs::rename(&disk, &bucket))?;
    for writer in writers {
        writer?.join().unwrap()?;
    }
    let tree = manifest(stack.at(running))?;
    ensure_volume(&mut stack, "work", &tree)
}

#[test]
fn a_probe_writes_a_lost_marker_again_and_it_goes_with_its_volume() -> Result<()> {
    let mut stack = Stack::start_with(ONE, NO_BACKUPS)?;
    run(&stack, "volume create work")?;
    let mount = stack.mount("work", &[])?;
    fs::remove_file(marker(&stack))?;
    let writer = blocked_write(&stack, stack.at(mount).join("file"))?;
    run(&stack, "store probe main")?;
    writer.join().unwrap()?;
    stack.clients[mount].stop()?;
    run(&stack, "volume delete work --yes")?;
    eventually(SOON, || Ok(!marker(&stack).exists()))
}

#[test]
fn a_copy_has_no_marker_and_a_restore_takes_that_of_the_store() -> Result<()> {
    let mut stack = Stack::start_with(ONE, NO_BACKUPS)?;
    run(&stack, "volume create work")?;
    let mount = stack.mount("work", &[])?;
    fill(stack.at(mount), "first")?;
    run(&stack, "snapshot create work first --now")?;
    let (old, copy) = (fs::read(marker(&stack))?, stack.tmp().join("copy"));
    fs::create_dir(&copy)?;
    ends_with(&stack, 0, &format!("backup copy {}", copy.display()))?;
    let objects = copy.join("fusefs-volume-1/1");
    ensure!(objects.is_dir() && !objects.join("fusefs-marker").exists(), "the copy would pass for the store");
    lose_all_disks(&mut stack)?;
    run(&stack, &format!("backup restore main {} --yes --force", url(&stack)))?;
    ensure!(fs::read(marker(&stack))? != old, "the marker names the lost cluster");
    let mount = stack.mount("work", &[])?;
    let tree = fill(stack.at(mount), "second")?;
    ensure_volume(&mut stack, "work", &tree)
}

/// Checks: PROTOCOL 90.
#[test]
fn no_mount_writes_to_the_old_address_once_it_is_changed() -> Result<()> {
    let (mut stack, old) = start_far(ONE, NO_BACKUPS)?;
    run(&stack, "volume create work")?;
    let mount = stack.mount("work", &[])?;
    write(&stack.at(mount).join("before"), &[1; LARGE])?;
    let said = ends_with(&stack, 0, &format!("store set-address main {}/{BUCKET}", stack.s3.endpoint))?;
    let requests = old.data_requests();
    write(&stack.at(mount).join("after"), &[2; LARGE])?;
    ensure!(requests != [0, 0] && old.data_requests() == requests, "the mount has written to the old address");
    ensure!(!said.contains("may still write"), "{said}");

    stack.clients[mount].kill();
    let said = ends_with(&stack, 0, &format!("store set-address main {}", url(&stack)))?;
    ensure!(said.contains("1 mount(s) may still write to the old address"), "{said}");
    Ok(())
}

#[test]
fn mounts_confirm_an_address_also_in_a_cluster_without_a_token() -> Result<()> {
    let (tmp, program, ports) = (scratch()?, program()?, fusefs_local_cluster::free_ports(2)?);
    let [master, metanode] = [0, 1].map(|i| format!("127.0.0.1:{}", ports[i]));
    let (dir, point) = (tmp.path().display(), tmp.path().join("point"));
    fs::create_dir_all(tmp.path().join("s3").join(BUCKET))?;
    fs::create_dir(&point)?;
    let s3 = versitygw::start(&tmp.path().join("s3"))?;
    let start = |line: String| -> Result<_> {
        let (args, log) = (line.split(' ').map(String::from).collect(), tmp.path().join("log"));
        let child = fusefs_local_cluster::Child::new(&line, &program, args, None, &log)?;
        let mut child = child.env("AWS_ACCESS_KEY_ID", &s3.access_key).env("AWS_SECRET_ACCESS_KEY", &s3.secret_key);
        child.start().map(|()| child)
    };
    let run = |line: &str| -> Result<String> {
        let out = Command::new(&program).args(line.split(' ')).env("FUSEFS_MASTER", &master).output()?;
        ensure!(out.status.success(), "{line}: {out:?}");
        Ok(String::from_utf8(out.stderr)?)
    };
    let _master = start(format!("master --listen {master} --data-dir {dir}/master"))?;
    let _metanode = start(format!("metanode --listen {metanode} --data-dir {dir}/metanode --master {master}"))?;
    eventually(SOON, || run(&format!("store add main {}/{BUCKET}", s3.endpoint)).map(|_| true))?;
    eventually(SOON, || run("volume create work --partitions 1").map(|_| true))?;
    let mut mount = start(format!("mount work {dir}/point --master {master} --no-keeper"))?;
    mount.wait_for(|| is_mounted(&point))?;
    let said = run(&format!("store set-address main {}/{BUCKET}", s3.endpoint))?;
    ensure!(!said.contains("may still write"), "{said}");
    run(&format!("umount {dir}/point")).map(drop)
}

/// Checks: PROTOCOL 90.
#[test]
fn a_metanode_notices_a_forced_restore_also_while_its_masters_live() -> Result<()> {
    let mut old = Stack::start_with(ONE, NO_BACKUPS)?;
    run(&old, "volume create work")?;
    let mount = old.mount("work", &[])?;
    let file = old.at(mount).join("small");
    write(&file, b"saved")?;
    run(&old, "snapshot create work last --now")?;
    let keys = [("AWS_ACCESS_KEY_ID", &*old.s3.access_key), ("AWS_SECRET_ACCESS_KEY", &*old.s3.secret_key)];
    let new = Stack::start_with(ONE, &keys)?;
    run(&new, &format!("backup restore taken {} --yes --force", url(&old)))?;
    eventually(SOON, || {
        let is_refused = write(&file, b"lost").is_err();
        Ok(old.status()?.contains("has restored from this store") && is_refused)
    })
}

/// Checks: PROTOCOL 90.
#[test]
fn a_cluster_without_masters_shows_that_it_runs_and_notices_a_forced_restore() -> Result<()> {
    let mut old = Stack::start(ONE)?;
    run(&old, "volume create work")?;
    let mount = old.mount("work", &[])?;
    fill(old.at(mount), "first")?;
    run(&old, "snapshot create work last --now")?;
    let note = old.bucket_dir().join("fusefs-meta/owner");
    eventually(SOON, || Ok(note.exists()))?;
    let keys = [("AWS_ACCESS_KEY_ID", &*old.s3.access_key), ("AWS_SECRET_ACCESS_KEY", &*old.s3.secret_key)];
    let new = Stack::start_with(ONE, &keys)?;

    ensure!(old.servers.masters[0].kill(), "the master had ended before");
    let written = note.metadata()?.modified()?;
    eventually(SOON, || Ok(note.metadata().and_then(|note| note.modified()).is_ok_and(|at| at > written)))
        .context("the owner's note is not renewed")?;
    let file = old.at(mount).join("small");
    write(&file, b"it still takes changes")?;

    run(&new, &format!("backup restore taken {} --yes --force", url(&old)))?;
    let is_stale =
        |e: anyhow::Error| e.downcast().is_ok_and(|e: std::io::Error| e.kind() == ErrorKind::StaleNetworkFileHandle);
    eventually(SOON, || Ok(write(&file, b"lost").is_err_and(is_stale))).context("fsync goes on succeeding")
}
