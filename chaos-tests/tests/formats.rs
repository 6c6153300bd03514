//! What earlier versions have written to disks is read: the directories of a master and a metanode, objects, and the
//! journal of a mount that was killed. `scripts/make-format-fixture` makes the archives, and says what is in them.

mod digests;
mod encrypted;
mod full;
mod points;

use anyhow::{Context, Result, bail, ensure};
use fusefs_chaos_tests::{
    shell::sh,
    stack::{MountedClient, eventually, is_mounted, program},
    tree::{Manifest, TreeNode, differences, manifest},
};
use fusefs_data_path::journal::{Journal, inspect};
use fusefs_local_cluster::{Child, ClusterDir, ProcessCluster, Shape};
use fusefs_mount_host::{dirs::places, point::Unmounter};
use nix::fcntl::{Flock, FlockArg};
use serde_json::Value;
use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

/// Where the files were when the archive was made: the record of the store has its path.
const PLACE: &str = "/var/tmp/fusefs-formats";
const SOON: Duration = Duration::from_secs(30);
/// The archive of release 359e49a0. All others have checkpoints with parts, packs, a trash, quotas and delegated
/// changes.
const PLAIN: &str = "formats-0.tar.xz";
/// The archive of release 12efeeca.
const WITH_FEATURES: &str = "formats-3.tar.xz";
/// The archive of release 9895f1cd, which also has a volume with restore points. The module `points` compares them.
const WITH_POINTS: &str = "formats-4.tar.xz";
/// The archive of release c150cddf, which has all that in an encrypted store, and imported files. The module
/// `encrypted` compares them.
const ENCRYPTED: &str = "formats-5.tar.xz";
/// The archive of the last release, with the same contents.
const LATEST: &str = "formats-6.tar.xz";
const RELEASES: [(&str, &str); 5] = [
    ("359e49a0", PLAIN),
    ("12efeeca", WITH_FEATURES),
    ("9895f1cd", WITH_POINTS),
    ("c150cddf", ENCRYPTED),
    ("b7cace5d", LATEST),
];

fn archive(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(name)
}

/// The servers of the unpacked archive, not yet started.
fn servers_of(dir: &ClusterDir, program: &Path, env: &[(String, String)]) -> Result<ProcessCluster> {
    let mut env = env.to_vec();
    // A mount waits for a lease before it replays the journal of an earlier boot.
    env.push(("FUSEFS_LEASE_MS".to_owned(), "3000".to_owned()));
    if encrypted::is_unpacked() {
        env.extend(encrypted::variables());
    }
    ProcessCluster::new(dir, program, &env)
}

/// Checks: SEMANTICS earlier-releases.
#[test]
fn what_the_first_two_releases_have_written_is_read() -> Result<()> {
    [PLAIN, WITH_FEATURES].into_iter().try_for_each(|name| read(&archive(name)).context(name))
}

/// Checks: SEMANTICS earlier-releases.
#[test]
fn what_the_last_release_has_written_is_read() -> Result<()> {
    read(&archive(LATEST))
}

fn read(archive: &Path) -> Result<()> {
    let _unpacked = Unpacked::new(archive)?;
    let dir = ClusterDir::open(&Path::new(PLACE).join("cluster"), Shape { masters: 1, metanodes: 1 })?;
    let (program, objects, dead) = (program()?, dir.objects_dir(), noted("dead")?);
    ensure!(dead.lines().all(|o| objects.join(o).exists()), "the archive lacks objects of the deleted file");
    let is_plain = archive.ends_with(PLAIN);
    if !is_plain {
        check_contents(&dir)?;
    }
    let grace = ("FUSEFS_OBJECT_GRACE_MS".to_owned(), "1000".to_owned());
    let mut servers = servers_of(&dir, &program, &[grace])?;
    servers.start()?;
    // On the machine that made the archive, too, the journal must be that of an earlier boot.
    Journal::open(places::open(&Path::new(PLACE).join("state"))?)?.begin_incarnation(1)?;
    let mut client = mount(&dir, &program)?;
    compare(&client.mountpoint).with_context(|| format!("the mount says: {}", client.child.log_tail()))?;
    if !is_plain {
        let compared = compare_features(&client.mountpoint, &dir, &program);
        compared.with_context(|| format!("the mount says: {}", client.child.log_tail()))?;
    }
    fs::write(client.mountpoint.join("upgraded"), "the last change")?;
    #[allow(clippy::disallowed_methods)] // the servers date backups by the same clock
    let (tree, changed) = (manifest(&client.mountpoint)?, SystemTime::now());
    client.stop()?;
    eventually(SOON, || Ok(dead.lines().all(|o| !objects.join(o).exists()))).context("objects of the deleted file")?;
    fusefs(&dir, &program, "fsck dev --read-data")?;
    if has_points() {
        points::compare_family(&dir, &program, "upgraded")?;
    }
    servers.kill_all();
    restore_from_backup(&dir, &program, &tree, changed).context("after a restore")
}

fn fusefs(dir: &ClusterDir, program: &Path, line: &str) -> Result<String> {
    let (masters, token) = (dir.master_addrs().join(","), dir.token_file().display().to_string());
    let args: Vec<&str> = line.split(' ').chain(["--master", &masters, "--token-file", &token]).collect();
    sh(Path::new(PLACE), &program.display().to_string(), &args)
}

/// The upgraded cluster backs the volume up by itself, and gives it more partitions. Then everything but the objects is
/// erased, and restored.
fn restore_from_backup(dir: &ClusterDir, program: &Path, tree: &Manifest, changed: SystemTime) -> Result<()> {
    let env = ["FUSEFS_LEVEL_AFTER_MS", "FUSEFS_BACKUP_MS"].map(|name| (name.to_owned(), "1000".to_owned()));
    let mut servers = servers_of(dir, program, &env)?;
    servers.start()?;
    eventually(SOON, || Ok(last_backup(dir, program)? > Some(changed))).context("a backup of the last change")?;
    fusefs(dir, program, "volume set dev --partitions 5")?;
    let partitions = || Ok(serde_json::from_str::<Vec<Value>>(&fusefs(dir, program, "partition list dev --json")?)?);
    eventually(SOON, || partitions().map(|all| all.len() == 5)).context("more partitions")?;
    fusefs(dir, program, "fsck dev")?;
    ensure!(servers.kill_all() == 2, "a server had ended before");
    let erased = [dir.master_dir(0), dir.metanode_dir(0), Path::new(PLACE).join("state"), Path::new(PLACE).join("mnt")];
    erased.iter().try_for_each(fs::remove_dir_all)?;
    servers.start()?;
    let key = if encrypted::is_unpacked() { " --encrypt master" } else { "" };
    fusefs(dir, program, &format!("backup restore local {} --yes --force{key}", dir.objects_dir().display()))?;
    let mut client = mount(dir, program)?;
    let changed = differences(tree, &manifest(&client.mountpoint)?);
    ensure!(changed.is_empty(), "{changed:#?}");
    client.stop()?;
    if has_points() {
        points::compare_family(dir, program, "restored")?;
    }
    if encrypted::is_unpacked() {
        encrypted::check_features(dir, program)?;
    }
    fusefs(dir, program, "fsck dev --read-data").map(drop)
}

fn last_backup(dir: &ClusterDir, program: &Path) -> Result<Option<SystemTime>> {
    let volumes: Vec<Value> = serde_json::from_str(&fusefs(dir, program, "backup list --json")?)?;
    let points = volumes.iter().filter(|v| v["volume"] == "dev").filter_map(|v| v["points"].as_array()).flatten();
    let newest = points.filter_map(|point| point["taken_ms"].as_u64()).max();
    Ok(newest.map(|ms| SystemTime::UNIX_EPOCH + Duration::from_millis(ms)))
}

fn has_points() -> bool {
    Path::new(PLACE).join("backup.point").exists()
}

/// A text of the archive.
fn noted(name: &str) -> Result<String> {
    fs::read_to_string(Path::new(PLACE).join(name)).with_context(|| format!("reading {name}"))
}

/// Compares what is mounted with what applications saw before the archive was made.
fn compare(at: &Path) -> Result<()> {
    let mut have = manifest(at)?;
    have.retain(|path, _| !path.starts_with("journal"));
    compare_files("manifest", &have)?;
    let xattrs = sh(at, "getfattr", &["--dump", "--encoding=hex", "inline", "dirs"])?;
    ensure!(xattrs == noted("xattrs")?, "other extended attributes: {xattrs}");
    let sums = format!("{PLACE}/journal.sha256");
    sh(&at.join("journal"), "sha256sum", &["--check", "--quiet", &sums]).context("files with bytes in the journal")?;
    Ok(())
}

/// Compares files with a manifest of the archive.
fn compare_files(name: &str, have: &Manifest) -> Result<()> {
    let want: Manifest = noted(name)?.lines().map(entry).collect::<Result<_>>()?;
    ensure!(!want.is_empty(), "{name} names no file");
    let changed = differences(&want, have);
    ensure!(changed.is_empty(), "{name}: {changed:#?}");
    Ok(())
}

/// Checks what no mount shows, before a server changes it: the checkpoints, and the delegated changes in the journal.
fn check_contents(dir: &ClusterDir) -> Result<()> {
    ensure!(most_parts(&dir.master_dir(0))? > 0, "the master has no checkpoint");
    // A crash may have cut the last part short, so only the third proves that the second counts.
    ensure!(most_parts(&dir.metanode_dir(0))? >= 3, "the metanode has no checkpoint with parts");
    let write_behind = inspect(&places::open(&Path::new(PLACE).join("state"))?)?.write_behind;
    let records: Vec<String> = write_behind.iter().map(|reply| reply.number.to_string()).collect();
    let pending = noted("delegated.records")?;
    ensure!(!records.is_empty() && pending.lines().eq(&records), "delegated changes {records:?}, and not {pending}");
    Ok(())
}

/// The most parts that a checkpoint of a server has. Each part begins with the magic number.
fn most_parts(server: &Path) -> Result<usize> {
    let (dir, mut most) = (server.join("raft/ckpt"), 0);
    for file in fs::read_dir(&dir).with_context(|| format!("listing {}", dir.display()))? {
        let path = file?.path();
        if path.extension().is_some_and(|extension| extension == "ck") {
            most = most.max(fs::read(path)?.windows(8).filter(|bytes| bytes == b"FUSEFSC1").count());
        }
    }
    Ok(most)
}

/// Compares delegated changes, packs, quotas and the trash with the archive's notes, and restores what is in the trash.
fn compare_features(at: &Path, dir: &ClusterDir, program: &Path) -> Result<()> {
    compare_files("delegated.manifest", &manifest(&at.join("journal/delegated"))?)?;
    let master = format!("FUSEFS_MASTER={}", dir.master_addrs().join(","));
    let (token, program) = (format!("FUSEFS_TOKEN_FILE={}", dir.token_file().display()), program.display().to_string());
    let ask = |line: &str| -> Result<Value> {
        let args: Vec<&str> =
            [&*master, &token, &program].into_iter().chain(line.split(' ')).chain(["--json"]).collect();
        serde_json::from_str(&sh(at, "env", &args)?).with_context(|| format!("the output of `fusefs {line}`"))
    };
    let packed = manifest(&at.join("packed"))?;
    ensure!(packed.len() > 1, "the archive has no packed files");
    for name in packed.keys() {
        let info = ask(&format!("info packed/{}", name.display()))?;
        ensure!(info["size"].as_u64() > Some(0) && info["data"]["packed_bytes"] == info["size"], "not packed: {info}");
    }
    compare_rows("quotas.json", &ask("quota list .")?)?;
    compare_rows("trash.json", &ask("trash list --recursive removed")?)?;
    ask("trash restore removed *")?;
    let mut restored = manifest(&at.join("removed"))?;
    // A directory gets the time at which its names come back.
    restored.iter_mut().filter(|(_, node)| node.nlink == 0).for_each(|(_, node)| node.mtime = (0, 0));
    compare_files("trash.manifest", &restored)
}

/// Compares a list that a command prints with the one in the archive. Rows may have more keys by now.
fn compare_rows(name: &str, have: &Value) -> Result<()> {
    let want: Vec<serde_json::Map<String, Value>> = serde_json::from_str(&noted(name)?)?;
    ensure!(!want.is_empty(), "{name} has no row");
    let rows = have.as_array().with_context(|| format!("no list: {have}"))?;
    ensure!(rows.len() == want.len(), "{name} has {} rows, and now they are {have:#}", want.len());
    for row in &want {
        let is_there = rows.iter().any(|now| row.iter().all(|(key, value)| now.get(key) == Some(value)));
        ensure!(is_there, "{name} has {row:?}, and now the rows are {have:#}");
    }
    Ok(())
}

/// Mounts the volume with the journal of the killed mount.
fn mount(dir: &ClusterDir, program: &Path) -> Result<MountedClient> {
    mount_with(dir, program, "dev", "mnt", "state")
}

/// `point` and `state` are names in [`PLACE`].
fn mount_with(dir: &ClusterDir, program: &Path, volume: &str, point: &str, state: &str) -> Result<MountedClient> {
    let mountpoint = Path::new(PLACE).join(point);
    fs::create_dir(&mountpoint)?;
    let args = format!("mount {volume} {PLACE}/{point} --state-dir {PLACE}/{state} --no-protect --exit-with-parent");
    let args = args.split(' ').map(String::from).collect();
    let child = Child::new("client", program, args, None, &dir.root().join("log/client.log"))?
        .env("FUSEFS_MASTER", &dir.master_addrs().join(","))
        .env("FUSEFS_TOKEN_FILE", &dir.token_file().display().to_string());
    let mut client = MountedClient { child, mountpoint, supervised: true };
    client.start()?;
    Ok(client)
}

/// A line of the manifest.
fn entry(line: &str) -> Result<(PathBuf, TreeNode)> {
    let words: Vec<&str> = line.split('\t').collect();
    let [mode, uid, gid, nlink, mtime, content, path] = words[..] else { bail!("not a file: {line}") };
    let (seconds, ns) = mtime.split_once('.').with_context(|| format!("no time: {line}"))?;
    let node = TreeNode {
        mode: u32::from_str_radix(mode, 16)?,
        owner: (uid.parse()?, gid.parse()?),
        nlink: nlink.parse()?,
        mtime: (seconds.parse()?, ns.parse()?),
        content: content.to_owned(),
    };
    Ok((path.into(), node))
}

/// An archive's files at [`PLACE`], for one test on this machine at a time.
struct Unpacked {
    /// The S3 server that imported files are read from.
    source: Option<Child>,
    _lock: Flock<File>,
}

impl Unpacked {
    fn new(archive: &Path) -> Result<Unpacked> {
        let path = format!("{PLACE}.lock");
        // Another user may have made it, and then `create` is refused.
        let lock = File::open(&path).or_else(|_| File::create(&path)).with_context(|| format!("opening {path}"))?;
        let lock = Flock::lock(lock, FlockArg::LockExclusive).map_err(|(_, e)| e).context(path)?;
        let mut unpacked = Unpacked { source: None, _lock: lock };
        clear(); // a killed test may have left something
        fs::create_dir(PLACE).with_context(|| format!("making {PLACE}"))?;
        let archive = archive.display().to_string();
        sh(Path::new(PLACE), "tar", &["--extract", "--no-same-owner", "--xattrs", "--file", &archive])?;
        unpacked.source = encrypted::is_unpacked().then(encrypted::start_source).transpose()?;
        Ok(unpacked)
    }
}

impl Drop for Unpacked {
    fn drop(&mut self) {
        drop(self.source.take());
        clear();
    }
}

fn clear() {
    let point = Path::new(PLACE).join("mnt");
    while is_mounted(&point) && Unmounter::new(&point).detach().is_ok() {}
    let _ = fs::remove_dir_all(PLACE); // mostly there is nothing
}
