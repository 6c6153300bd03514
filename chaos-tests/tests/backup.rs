//! The bucket is enough: restores after the loss of all disks, and damaged restore points. Real processes and a real
//! S3 server. `backup/snapshots.rs` has snapshots and clones.

pub mod coded;
mod copies;
mod deleted;
pub mod imported;
mod mishaps;
mod ownership;
mod reading;
mod snapshots;

use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    replay::proxy::{GateMode, TcpGate},
    stack::{BUCKET, Stack, eventually, is_mounted, objects_in},
    tree::{Manifest, differences, manifest},
};
use fusefs_local_cluster::Shape;
use serde_json::Value;
use std::{
    fs::{self, File},
    io::Write,
    path::{Path, PathBuf},
    process::{Child, Command, Output},
    sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    time::{Duration, SystemTime},
};

const ONE: Shape = Shape { masters: 1, metanodes: 1 };
/// Backups are frequent, and an object that nothing holds is deleted at once.
const ENV: &[(&str, &str)] = &[("FUSEFS_BACKUP_MS", "1000"), ("FUSEFS_OBJECT_GRACE_MS", "200")];
const NO_BACKUPS: &[(&str, &str)] = &[("FUSEFS_BACKUP_MS", "0"), ("FUSEFS_OBJECT_GRACE_MS", "200")];
const SOON: Duration = Duration::from_secs(60);
const FILES: usize = 12;

/// A cluster whose store is 25 ms away.
pub fn start_far(shape: Shape, env: &[(&str, &str)]) -> Result<(Stack, TcpGate)> {
    let mut gate = None;
    let stack = Stack::start_behind(shape, env, |endpoint| {
        let started = gate.insert(TcpGate::start(endpoint.trim_start_matches("http://"))?);
        started.set(GateMode::Late(Duration::from_millis(25)));
        Ok(format!("http://{}", started.addr))
    })?;
    Ok((stack, gate.context("no gate")?))
}

/// What a file has: some are inline in the metadata, others are objects.
fn bytes(name: &str, n: usize) -> Vec<u8> {
    format!("{name} {n} ").repeat(1 + n % 4 * 20_000).into_bytes()
}

fn write(path: &Path, bytes: &[u8]) -> Result<()> {
    let mut file = File::create(path)?;
    file.write_all(bytes)?;
    Ok(file.sync_all()?)
}

/// Writes or overwrites the same files with contents that depend on `version`. Returns the whole tree.
pub fn fill(root: &Path, version: &str) -> Result<Manifest> {
    for n in 0..FILES {
        let dir = root.join(format!("d{}", n % 3));
        fs::create_dir_all(&dir)?;
        write(&dir.join(format!("f{n}")), &bytes(version, n))?;
    }
    manifest(root)
}

pub fn ensure_tree(root: &Path, want: &Manifest) -> Result<()> {
    let changed = differences(want, &manifest(root)?);
    ensure!(changed.is_empty(), "{changed:#?}");
    Ok(())
}

/// Mounts a volume with cold caches, compares it, and checks it.
pub fn ensure_volume(stack: &mut Stack, volume: &str, want: &Manifest) -> Result<()> {
    let mount = stack.mount(volume, &[])?;
    ensure_tree(stack.at(mount), want).with_context(|| format!("volume {volume}"))?;
    stack.clients[mount].stop()?;
    run(stack, &format!("fsck {volume} --read-data")).map(drop)
}

pub fn run(stack: &Stack, line: &str) -> Result<String> {
    stack.fusefs(&line.split(' ').collect::<Vec<_>>())
}

pub fn json(stack: &Stack, line: &str) -> Result<Value> {
    Ok(serde_json::from_str(&run(stack, &format!("{line} --json"))?)?)
}

/// What a command says when it fails.
fn refusal(stack: &Stack, line: &str) -> Result<String> {
    let out = stack.fusefs_raw(&line.split(' ').collect::<Vec<_>>())?;
    ensure!(!out.status.success(), "`fusefs {line}` succeeded");
    Ok(String::from_utf8([out.stdout, out.stderr].concat())?)
}

pub fn url(stack: &Stack) -> String {
    format!("http://{}/{BUCKET}", stack.store)
}

/// Runs `fusefs backup COMMAND URL` with the keys of the bucket, and without a cluster.
fn from_bucket(stack: &Stack, command: &str) -> Result<Output> {
    let keys = [("AWS_ACCESS_KEY_ID", &stack.s3.access_key), ("AWS_SECRET_ACCESS_KEY", &stack.s3.secret_key)];
    Ok(Command::new(stack.program()).args(["backup", command, &url(stack)]).envs(keys).output()?)
}

/// A command with the cluster's address and the bucket's keys.
fn command(stack: &Stack, line: &str) -> Command {
    let mut command = Command::new(stack.program());
    let keys = [("AWS_ACCESS_KEY_ID", &stack.s3.access_key), ("AWS_SECRET_ACCESS_KEY", &stack.s3.secret_key)];
    command.args(line.split(' ')).envs(stack.env()).envs(keys);
    command
}

/// All that it says, if it ends with this code.
pub fn ends_with(stack: &Stack, code: i32, line: &str) -> Result<String> {
    let out = command(stack, line).output()?;
    let said = String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned();
    ensure!(out.status.code() == Some(code), "`fusefs {line}` ends with {}: {said}", out.status);
    Ok(said)
}

fn says(stack: &Stack, code: i32, line: &str, words: &str) -> Result<()> {
    let said = ends_with(stack, code, line)?;
    ensure!(said.contains(words), "`fusefs {line}` says {said}");
    Ok(())
}

pub fn ensure_export(stack: &Stack, point: &str, want: &Manifest) -> Result<()> {
    let out = tempfile::tempdir_in(stack.tmp())?;
    ends_with(stack, 0, &format!("backup export {point} {}", out.path().display()))?;
    ensure_tree(out.path(), want)
}

/// A cluster whose volume `work` is mounted and filled.
fn filled(env: &[(&str, &str)]) -> Result<(Stack, TcpGate, Manifest)> {
    let (mut stack, gate) = start_far(ONE, env)?;
    run(&stack, "volume create work --partitions 2")?;
    stack.mount("work", &[])?;
    let tree = fill(stack.at(0), "first")?;
    Ok((stack, gate, tree))
}

/// A running `fusefs backup mount`.
pub struct PointMount {
    child: Child,
    pub at: PathBuf,
}

impl PointMount {
    pub fn start(stack: &Stack, point: &str) -> Result<PointMount> {
        let at = tempfile::tempdir_in(stack.tmp())?.keep();
        let mount =
            PointMount { child: command(stack, &format!("backup mount {point} {}", at.display())).spawn()?, at };
        eventually(SOON, || Ok(is_mounted(&mount.at))).map(|()| mount)
    }
}

impl Drop for PointMount {
    fn drop(&mut self) {
        if nix::mount::umount2(&self.at, nix::mount::MntFlags::MNT_DETACH).is_err() {
            let _ = self.child.kill();
        }
        let _ = self.child.wait();
    }
}

fn now_ms() -> Result<u64> {
    Ok(SystemTime::UNIX_EPOCH.elapsed()?.as_millis() as u64)
}

/// The newest restore point of a volume.
fn newest(stack: &Stack, volume: &str) -> Result<Value> {
    let listed = json(stack, &format!("backup list --volume {volume}"))?;
    listed[0]["points"].as_array().and_then(|points| points.last().cloned()).context("no point")
}

/// Kills all processes but the store, erases their disks, and starts the servers as a new cluster.
pub fn lose_all_disks(stack: &mut Stack) -> Result<()> {
    let shape = stack.dir.shape();
    ensure!(stack.kill_everything() >= shape.masters + shape.metanodes, "a server had ended before");
    let masters = (0..shape.masters).map(|i| stack.dir.master_dir(i));
    masters.chain((0..shape.metanodes).map(|i| stack.dir.metanode_dir(i))).try_for_each(fs::remove_dir_all)?;
    stack.servers.start()?;
    ensure!(json(stack, "volume list")? == Value::Array(Vec::new()), "a volume has survived");
    Ok(())
}

/// Files below `fusefs-meta/DIR` in the bucket, oldest first.
fn meta_files(stack: &Stack, dir: &str) -> Result<Vec<PathBuf>> {
    let root = stack.bucket_dir().join("fusefs-meta").join(dir);
    let mut all: Vec<PathBuf> = objects_in(&root)?.into_iter().map(|name| root.join(name)).collect();
    all.sort_by_key(|path| path.metadata().and_then(|m| m.modified()).ok());
    Ok(all)
}

/// Publishes numbered files by rename across directories, and overwrites one file, until the mount ends.
fn load(dir: &Path, done: &AtomicUsize, stop: &AtomicBool) -> Result<()> {
    (0..8).try_for_each(|n| fs::create_dir_all(dir.join(n.to_string())))?;
    for n in (0..).take_while(|_| !stop.load(SeqCst)) {
        let draft = dir.join(format!("{}/draft", (n + 1) % 8));
        write(&draft, &bytes("load", n))?;
        fs::rename(&draft, dir.join(format!("{}/{n}", n % 8)))?;
        write(&dir.join("overwritten"), &bytes("again", n))?;
        done.store(n + 1, SeqCst);
    }
    Ok(())
}

/// Checks: PROTOCOL 90, 91; SEMANTICS backups.
#[test]
#[ignore = "full: repeats a smoke test under load"]
fn all_but_the_bucket_is_erased_under_load_and_restored() -> Result<()> {
    let (mut stack, gate) = start_far(Shape { masters: 3, metanodes: 3 }, ENV)?;
    run(&stack, "volume create work --partitions 3")?;
    let mounts = [stack.mount("work", &[])?, stack.mount("work", &[])?];
    let old = fill(stack.at(mounts[0]), "old")?;
    run(&stack, "snapshot create work before --now")?;
    let (done, stop) = ([0, 0].map(AtomicUsize::new), AtomicBool::new(false));
    let saved = std::thread::scope(|scope| {
        for (mount, done) in mounts.into_iter().zip(&done) {
            let (dir, stop) = (stack.at(mount).join(format!("load{mount}")), &stop);
            scope.spawn(move || drop(load(&dir, done, stop))); // it fails when its mount is killed
        }
        let saved = eventually(SOON, || Ok(done.iter().all(|done| done.load(SeqCst) >= 30))).and_then(|()| {
            let (saved, at) = (done.each_ref().map(|done| done.load(SeqCst)), now_ms()?);
            eventually(SOON, || Ok(newest(&stack, "work")?["taken_ms"].as_u64() > Some(at + 1000)))?;
            lose_all_disks(&mut stack).map(|()| saved)
        });
        stop.store(true, SeqCst);
        saved
    })?;
    ensure!(gate.held() > 0, "the store was not slow");
    let verified = from_bucket(&stack, "verify")?;
    ensure!(verified.status.success(), "{verified:?}");
    let listed = String::from_utf8(from_bucket(&stack, "list")?.stdout)?;
    ensure!(listed.contains("snapshot before") && listed.contains("work@"), "{listed}");
    let restore = format!("backup restore main {} --yes", url(&stack));
    ensure!(refusal(&stack, &restore)?.contains("--force"), "a cluster that may run was not mentioned");
    let said = run(&stack, &format!("{restore} --force"))?;
    ensure!(said.contains("1 volume(s) and 1 snapshot(s)") && said == run(&stack, &restore)?, "{said}");
    let restored = stack.mount("work", &[])?;
    for (mount, n) in mounts.into_iter().zip(saved).flat_map(|(mount, saved)| (0..saved).map(move |n| (mount, n))) {
        let path = stack.at(restored).join(format!("load{mount}/{}/{n}", n % 8));
        ensure!(fs::read(&path).with_context(|| path.display().to_string())? == bytes("load", n), "{path:?} differs");
    }
    let new = fill(stack.at(restored), "new")?;
    ensure_volume(&mut stack, "work", &new)?;
    run(&stack, "volume create earlier --from before")?;
    ensure_volume(&mut stack, "earlier", &old)
}

/// A lost cluster whose volume has two snapshots and no backups. Returns the tree of the first.
fn lost_with_two_points() -> Result<(Stack, Manifest)> {
    let mut stack = Stack::start_with(ONE, &[("FUSEFS_BACKUP_MS", "0")])?;
    run(&stack, "volume create work --partitions 1")?;
    let mount = stack.mount("work", &[])?;
    let first = fill(stack.at(mount), "first")?;
    run(&stack, "snapshot create work first --now")?;
    fill(stack.at(mount), "second")?;
    run(&stack, "snapshot create work second --now")?;
    lose_all_disks(&mut stack)?;
    Ok((stack, first))
}

fn flip_a_bit(path: &Path) -> Result<Vec<u8>> {
    let mut bytes = fs::read(path)?;
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    // The server would otherwise send the checksum of the upload, and the SDK would notice.
    fs::remove_file(path)?;
    fs::write(path, &bytes)?;
    Ok(bytes)
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// Checks: PROTOCOL 90; SEMANTICS backups.
#[test]
fn a_damaged_image_is_named_and_the_point_before_is_offered() -> Result<()> {
    let (mut stack, first) = lost_with_two_points()?;
    let image = meta_files(&stack, "images")?.pop().context("no image")?;
    let damaged = flip_a_bit(&image)?;
    let verified = from_bucket(&stack, "verify")?;
    let said = String::from_utf8(verified.stdout)?;
    ensure!(verified.status.code() == Some(4) && said.contains(&file_name(&image)), "{said}");
    ensure!(said.contains("work@1, is sound"), "{said}");
    let restore = format!("backup restore main {} --yes --force", url(&stack));
    let said = refusal(&stack, &restore)?;
    ensure!(said.contains(&file_name(&image)) && said.contains("--point work@1"), "{said}");
    ensure!(refusal(&stack, "volume delete work --yes")?.contains("drops its backups"), "no warning");
    run(&stack, &format!("{restore} --point work@1"))?;
    ensure!(fs::read(&image)? == damaged, "the damaged image was overwritten");
    ensure_volume(&mut stack, "work", &first)
}

/// Checks: SEMANTICS backups.
#[test]
fn a_cut_catalog_is_named_and_the_one_before_is_offered() -> Result<()> {
    let (mut stack, first) = lost_with_two_points()?;
    let catalog = meta_files(&stack, "catalogs")?.pop().context("no catalog")?;
    let whole = fs::read(&catalog)?;
    fs::remove_file(&catalog)?;
    fs::write(&catalog, &whole[..whole.len() / 2])?;
    let restore = format!("backup restore main {} --yes --force", url(&stack));
    let said = refusal(&stack, &restore)?;
    ensure!(said.contains(&file_name(&catalog)) && said.contains("--skip-damaged"), "{said}");
    ensure!(json(&stack, "store list")? == Value::Array(Vec::new()), "the refused restore has added the store");
    run(&stack, &format!("{restore} --skip-damaged"))?;
    ensure_volume(&mut stack, "work", &first)
}

/// Checks: PROTOCOL 89, 90.
#[test]
fn a_cluster_whose_store_was_taken_over_deletes_nothing_of_it() -> Result<()> {
    let mut old = Stack::start_with(ONE, ENV)?;
    run(&old, "volume create work")?;
    let mount = old.mount("work", &[])?;
    let tree = fill(old.at(mount), "shared")?;
    run(&old, "snapshot create work last --now")?;
    let keys = [("AWS_ACCESS_KEY_ID", &*old.s3.access_key), ("AWS_SECRET_ACCESS_KEY", &*old.s3.secret_key)];
    let mut new = Stack::start_with(ONE, &keys)?;
    run(&new, &format!("backup restore taken {} --yes --force", url(&old)))?;
    let objects = old.objects()?;
    match fs::remove_dir_all(old.at(mount).join("d1")) {
        // A metanode or a master has found the new marker first, and that ends the mounts (PROTOCOL 90).
        Err(e) if e.kind() == std::io::ErrorKind::StaleNetworkFileHandle => {}
        removed => removed?,
    }
    let notices = ["has taken over store main", "has restored from this store"];
    eventually(SOON, || old.status().map(|status| notices.iter().any(|notice| status.contains(notice))))?;
    run(&old, "snapshot delete last")?;
    run(&old, "volume delete work --force --yes")?;
    ensure_volume(&mut new, "work", &tree)?;
    let now = old.objects()?;
    ensure!(!objects.is_empty() && objects.iter().all(|object| now.contains(object)), "objects were deleted");
    Ok(())
}

/// Checks: SEMANTICS backups.
#[test]
fn an_idle_volume_makes_no_request() -> Result<()> {
    let (mut stack, gate) = start_far(ONE, ENV)?;
    run(&stack, "volume create work")?;
    let mount = stack.mount("work", &[])?;
    fill(stack.at(mount), "idle")?;
    newest_after_rest(&stack, &gate)?;
    let (point, requests) = (newest(&stack, "work")?, gate.held());
    ensure!(eventually(Duration::from_secs(5), || Ok(gate.held() > requests)).is_err(), "a request was made");
    ensure!(newest(&stack, "work")? == point, "a backup of an unchanged volume was made");
    write(&stack.at(mount).join("late"), b"late")?;
    eventually(SOON, || Ok(newest(&stack, "work")? != point))
}

/// Waits until a volume has a backup, and the store has had no request for three backup intervals.
fn newest_after_rest(stack: &Stack, gate: &TcpGate) -> Result<()> {
    eventually(SOON, || {
        let requests = gate.held();
        Ok(newest(stack, "work").is_ok() && eventually(Duration::from_secs(3), || Ok(gate.held() > requests)).is_err())
    })
}

#[test]
fn fsck_names_the_files_of_a_missing_object() -> Result<()> {
    let mut stack = Stack::start(ONE)?;
    run(&stack, "volume create work --partitions 2")?;
    let mount = stack.mount("work", &[])?;
    let dir = stack.at(mount).join("a/b c");
    fs::create_dir_all(&dir)?;
    write(&dir.join("hurt"), &bytes("hurt", 3))?;
    fs::hard_link(dir.join("hurt"), stack.at(mount).join("link"))?;
    let lost = stack.objects()?;
    write(&dir.join("sound"), &bytes("sound", 3))?;
    lost.iter().try_for_each(|object| fs::remove_file(stack.bucket_dir().join(object)))?;
    let said = refusal(&stack, "fsck work")?;
    ensure!(said.contains("/a/b c/hurt\n") && said.contains("/link\n") && !said.contains("sound\n"), "{said}");
    Ok(())
}
