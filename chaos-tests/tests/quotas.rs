//! Quotas of directories, users and groups, and limits of volumes, on real mounts. Real processes, with a shortened
//! grace.

#![cfg(target_os = "linux")]

use anyhow::{Context, Result, bail, ensure};
use fusefs_chaos_tests::{
    shell::sh,
    stack::{Stack, eventually},
    users::as_user,
};
use fusefs_local_cluster::Shape;
use nix::{
    fcntl::posix_fallocate,
    libc::{EDQUOT, ENOSPC, EXDEV},
    sys::{
        signal::{Signal, kill},
        statvfs::statvfs,
    },
    unistd::Pid,
};
use serde_json::Value;
use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::{FileExt, MetadataExt, PermissionsExt, chown},
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

const SHAPE: Shape = Shape { masters: 1, metanodes: 3 };
const ENV: &[(&str, &str)] = &[("FUSEFS_LEVEL_AFTER_MS", "1000")];
const SOON: Duration = Duration::from_secs(60);
const MIB: u64 = 1 << 20;
/// By so much each mount may exceed a limit.
const WINDOW: u64 = 16 * MIB;

fn quota(stack: &Stack, command: &str, path: &Path, options: &[&str]) -> Result<Value> {
    let path = path.display().to_string();
    let text = stack.fusefs(&[&["quota", command, &path, "--json"], options].concat())?;
    serde_json::from_str(&text).with_context(|| text.clone())
}

/// Gives a directory a quota, as soon as the partitions of a new cluster know how.
fn set(stack: &Stack, path: &Path, options: &[&str]) -> Result<()> {
    eventually(SOON, || quota(stack, "set", path, options).map(|_| true))
}

/// Writes files of 1 MiB until that is refused with this error; returns their number.
fn fill(dir: &Path, refusal: i32) -> Result<u64> {
    fill_with(dir, MIB, refusal)
}

/// The same with files of this size.
fn fill_with(dir: &Path, bytes: u64, refusal: i32) -> Result<u64> {
    const FILES_MAX: u64 = 2000;
    for n in 0..FILES_MAX {
        match fs::write(dir.join(n.to_string()), vec![n as u8; bytes as usize]) {
            Ok(()) => {}
            Err(e) if e.raw_os_error() == Some(refusal) => return Ok(n),
            Err(e) => return Err(e.into()),
        }
    }
    bail!("nothing is refused")
}

fn errno<T>(done: io::Result<T>) -> Option<i32> {
    done.err().and_then(|e| e.raw_os_error())
}

/// Checks: SEMANTICS quotas.
#[test]
fn two_mounts_keep_to_a_quota_and_files_come_and_go_by_copy() -> Result<()> {
    let mut stack = Stack::start_with(SHAPE, ENV)?;
    stack.fusefs(&["volume", "create", "home"])?;
    for _ in 0..2 {
        stack.mount("home", &[])?;
    }
    let dirs = [0, 1].map(|i| stack.at(i).join("d"));
    for n in 0..20 {
        fs::create_dir_all(dirs[0].join(format!("old/{n}")))?;
        fs::write(dirs[0].join(format!("old/{n}/f")), vec![n; 50_000])?;
    }
    set(&stack, &dirs[0], &["--bytes", "64MiB"])?;
    let begun = quota(&stack, "get", &dirs[0].join("old/7/f"), &[])?;
    ensure!(begun["directory"] == "/d" && begun["used_bytes"] == 1_000_000 && begun["used_inodes"] == 42, "{begun}");

    let parts = [dirs[0].join("a"), dirs[1].join("b")];
    for part in &parts {
        fs::create_dir(part)?;
    }
    let taken = std::thread::scope(|s| {
        let writers = [&parts[0], &parts[1]].map(|part| s.spawn(move || fill(part, EDQUOT)));
        writers.map(|w| w.join().unwrap_or_else(|_| bail!("a writer panicked")))
    });
    let taken = taken.into_iter().sum::<Result<u64>>()?;
    for client in 0..2 {
        sh(stack.at(client), "sync", &["-f", "."])?;
    }
    let full = quota(&stack, "get", &dirs[0], &[])?;
    println!("{taken} files of 1 MiB were taken: {full}");
    let used = full["used_bytes"].as_u64().context("no number")?;
    ensure!((64 * MIB..=64 * MIB + 2 * WINDOW).contains(&used), "{used} bytes are used of 64 MiB");
    let shown = statvfs(&dirs[1])?;
    ensure!(shown.blocks() * shown.fragment_size() == 64 * MIB && shown.blocks_available() == 0, "{shown:?}");
    ensure!(statvfs(stack.at(1))?.blocks_available() > 0, "the volume has no limit");
    fs::write(stack.at(0).join("outside"), vec![1; MIB as usize])?;

    // What leaves the tree is copied, by `mv` as between file systems.
    ensure!(errno(fs::rename(dirs[0].join("old"), stack.at(0).join("old"))) == Some(EXDEV));
    ensure!(errno(fs::hard_link(dirs[0].join("a/0"), stack.at(0).join("link"))) == Some(EXDEV));
    sh(stack.at(0), "mv", &["d/old", "old"])?;
    ensure!(fs::read(stack.at(0).join("old/7/f"))? == [7; 50_000] && !dirs[0].join("old").exists());
    fs::remove_dir_all(&parts[0])?;
    let again = dirs[1].join("again");
    eventually(SOON, || Ok(fs::write(&again, vec![1; MIB as usize]).map(|()| true)?))?;

    quota(&stack, "remove", &dirs[0], &[])?;
    ensure!(quota(&stack, "list", stack.at(0), &[])? == Value::Array(Vec::new()));
    // Both directories are in no tree now.
    eventually(SOON, || Ok(fs::rename(&again, stack.at(1).join("again")).map(|()| true)?))
}

/// Files and directories come, change and go in a tree.
fn work(dir: &Path, rounds: &AtomicU64) -> Result<()> {
    for n in 0..400_u64 {
        let sub = dir.join(format!("s{}", n % 13));
        fs::create_dir_all(&sub)?;
        let (new, name) = (sub.join("new"), sub.join(format!("f{}", n % 7)));
        fs::write(&new, vec![1; (n * 7919 % 60_000) as usize])?;
        fs::rename(&new, &name)?;
        fs::File::options().write(true).open(&name)?.set_len(n * 104_729 % 60_000)?;
        if n % 5 == 4 {
            fs::remove_dir_all(dir.join(format!("s{}", n * 3 % 13))).or_else(|e| match e.kind() {
                io::ErrorKind::NotFound => Ok(()),
                _ => Err(e),
            })?;
        }
        rounds.fetch_add(1, Relaxed);
    }
    Ok(())
}

/// Checks: SEMANTICS quotas.
#[test]
#[ignore = "full: counts usage under kills or contention"]
fn killed_clients_and_metanodes_do_not_shift_the_count() -> Result<()> {
    let mut stack = Stack::start_with(SHAPE, ENV)?;
    stack.fusefs(&["volume", "create", "home"])?;
    stack.mount_supervised("home", &["--no-protect"], &[])?;
    let dir = stack.at(0).join("d");
    fs::create_dir(&dir)?;
    set(&stack, &dir, &["--bytes", "1GiB", "--inodes", "100000"])?;
    let rounds = AtomicU64::new(0);
    std::thread::scope(|s| -> Result<()> {
        let load = s.spawn(|| work(&dir, &rounds));
        let reached = |n: u64| eventually(SOON, || Ok(rounds.load(Relaxed) >= n || load.is_finished()));
        for n in 0..3 {
            reached(100 * n as u64 + 50)?;
            let client = stack.clients[0].client()?;
            kill(Pid::from_raw(client as i32), Signal::SIGKILL)?;
            reached(100 * n as u64 + 100)?;
            let metanode = &mut stack.servers.metanodes[n];
            ensure!(metanode.kill(), "it was not running");
            metanode.start()?;
            metanode.wait_http("/healthz")?;
        }
        load.join().map_err(|_| anyhow::anyhow!("the load panicked"))?
    })?;
    sh(stack.at(0), "sync", &["-f", "."])?;
    let path = dir.display().to_string();
    // Deleted files count until the partitions know that no client has them open.
    eventually(SOON, || {
        let counted = quota(&stack, "get", &dir, &[])?;
        let found: Value = serde_json::from_str(&stack.fusefs(&["du", &path, "--json"])?)?;
        let inodes = found["files"].as_u64().zip(found["directories"].as_u64()).map(|(files, dirs)| files + dirs);
        let same = counted["used_inodes"].as_u64() == inodes && counted["used_bytes"] == found["stored_bytes"];
        ensure!(same, "counted {counted}, found {found}");
        Ok(true)
    })?;
    eventually(SOON, || stack.fusefs(&["fsck", "home"]).map(|_| true))
}

/// Checks: SEMANTICS quotas.
#[test]
fn a_volume_has_no_more_inodes_than_it_may() -> Result<()> {
    let mut stack = Stack::start_with(SHAPE, ENV)?;
    stack.fusefs(&["volume", "create", "small", "--inodes", "50"])?;
    stack.mount("small", &[])?;
    let make = |n: u64| fs::create_dir(stack.at(0).join(n.to_string()));
    let mut made = 0;
    while made < 100 {
        match errno(make(made)) {
            None => made += 1,
            Some(ENOSPC) => break,
            Some(other) => bail!("{}", io::Error::from_raw_os_error(other)),
        }
    }
    ensure!(made == 49, "{made} directories and the root, of 50 inodes");
    ensure!(statvfs(stack.at(0))?.files() == 50);
    stack.fusefs(&["volume", "expand", "small", "0", "--inodes", "60"])?;
    eventually(SOON, || Ok(make(made).map(|()| true)?))
}

/// Bytes and inodes that belong to a user below a directory, as `du` and `find` see them.
fn owned_by(dir: &Path, uid: u32) -> Result<(u64, u64)> {
    let mut sum = (0, 0);
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let found = entry.metadata()?;
        if found.uid() == uid {
            sum = (sum.0 + found.blocks() * 512, sum.1 + 1);
        }
        if found.is_dir() {
            let below = owned_by(&entry.path(), uid)?;
            sum = (sum.0 + below.0, sum.1 + below.1);
        }
    }
    Ok(sum)
}

/// Checks: SEMANTICS quotas.
#[test]
fn a_user_keeps_to_a_limit_on_all_mounts_and_others_write_on() -> Result<()> {
    const ANN: u32 = 2_000_001;
    const BOB: u32 = 2_000_002;
    let mut stack = Stack::start_with(SHAPE, ENV)?;
    stack.fusefs(&["volume", "create", "home"])?;
    for _ in 0..2 {
        stack.mount("home", &[])?;
    }
    fs::set_permissions(stack.tmp(), Permissions::from_mode(0o755))?;
    let (ann, bob) = (ANN.to_string(), BOB.to_string());
    let parts =
        [(0, "a", ANN), (1, "b", ANN), (0, "of-bob", BOB)].map(|(at, name, uid)| (stack.at(at).join(name), uid));
    for (part, uid) in &parts {
        fs::create_dir(part)?;
        chown(part, Some(*uid), Some(*uid))?;
    }
    set(&stack, stack.at(0), &["--user", &ann, "--bytes", "64MiB"])?;

    let taken = std::thread::scope(|s| {
        let writers = [&parts[0].0, &parts[1].0].map(|dir| s.spawn(move || as_user(ANN, || fill(dir, EDQUOT))));
        writers.map(|w| w.join().unwrap_or_else(|_| bail!("a writer panicked")))
    });
    let taken = taken.into_iter().sum::<Result<u64>>()?;
    as_user(BOB, || Ok(fs::write(parts[2].0.join("f"), vec![1; MIB as usize])?))?;
    for client in 0..2 {
        sh(stack.at(client), "sync", &["-f", "."])?;
    }
    let full = quota(&stack, "get", stack.at(1), &["--user", &ann])?;
    println!("{taken} files of 1 MiB were taken: {full}");
    let used = full["used_bytes"].as_u64().context("no number")?;
    ensure!((64 * MIB..=64 * MIB + 2 * WINDOW).contains(&used), "{used} bytes are used of 64 MiB");

    // What gets another owner counts for that one.
    chown(parts[0].0.join("0"), Some(BOB), None)?;
    for (uid, shown) in [(ANN, &ann), (BOB, &bob)] {
        eventually(SOON, || {
            let counted = quota(&stack, "get", stack.at(0), &["--user", shown])?;
            let found = owned_by(stack.at(0), uid)?;
            let same =
                (counted["used_bytes"].as_u64(), counted["used_inodes"].as_u64()) == (Some(found.0), Some(found.1));
            ensure!(same, "counted {counted}, found {found:?}");
            Ok(true)
        })?;
    }
    let listed = quota(&stack, "list", stack.at(0), &[])?;
    ensure!(listed[0]["user"] == ANN && listed[0]["limit_bytes"] == 64 * MIB && listed[1].is_null(), "{listed}");
    quota(&stack, "remove", stack.at(0), &["--user", &ann])?;
    let again = parts[0].0.join("again");
    eventually(SOON, || as_user(ANN, || Ok(fs::write(&again, vec![1; 2 * WINDOW as usize]).map(|()| true)?)))?;
    eventually(SOON, || stack.fusefs(&["fsck", "home"]).map(|_| true))
}

/// A directory of this user for each of three mounts, from the mount `first` on, as that mount names it.
fn homes(stack: &Stack, first: usize, below: &str, uid: u32) -> Result<[PathBuf; 3]> {
    let homes = [0, 1, 2].map(|n| stack.at(first + n).join(below).join(n.to_string()));
    for home in &homes {
        fs::create_dir_all(home)?;
        chown(home, Some(uid), Some(uid))?;
    }
    Ok(homes)
}

/// Fills the directories at the same time, and returns the bytes and inodes that the user has there then.
fn fill_all(homes: &[PathBuf; 3], uid: u32, bytes: u64, refusal: i32) -> Result<(u64, u64)> {
    let ended = std::thread::scope(|s| {
        let writers = homes.each_ref().map(|home| s.spawn(move || as_user(uid, || fill_with(home, bytes, refusal))));
        writers.map(|w| w.join().unwrap_or_else(|_| bail!("a writer panicked")))
    });
    ended.into_iter().sum::<Result<u64>>()?;
    homes.iter().try_fold((0, 0), |sum, home| owned_by(home, uid).map(|own| (sum.0 + own.0, sum.1 + own.1)))
}

/// Checks: SEMANTICS reservations.
#[test]
#[ignore = "full: counts usage under kills or contention"]
fn three_mounts_end_within_their_windows_of_each_limit_and_write_what_was_reserved() -> Result<()> {
    const BYTES: u64 = 32 * MIB;
    const INODES: u64 = 300;
    const WINDOW_INODES: u64 = 1000;
    const RESERVED: u64 = 2 * MIB;
    let mut stack = Stack::start_with(Shape { masters: 1, metanodes: 1 }, ENV)?;
    fs::set_permissions(stack.tmp(), Permissions::from_mode(0o755))?;
    stack.fusefs(&["volume", "create", "small", "--capacity", "32MiB", "--inodes", &INODES.to_string()])?;
    stack.fusefs(&["volume", "create", "home"])?;
    for volume in ["small", "small", "small", "home", "home", "home"] {
        stack.mount(volume, &[])?;
    }
    fs::create_dir(stack.at(3).join("tree"))?;
    set(&stack, &stack.at(3).join("tree"), &["--bytes", "32MiB"])?;
    set(&stack, stack.at(3), &["--user", "2000003", "--bytes", "32MiB"])?;
    set(&stack, stack.at(3), &["--group", "2000004", "--bytes", "32MiB"])?;
    let kinds = [("volume", 0, 2_000_001), ("tree", 3, 2_000_002), ("user", 3, 2_000_003), ("group", 3, 2_000_004)];
    for (kind, first, uid) in kinds {
        let (homes, refusal) = (homes(&stack, first, kind, uid)?, if first == 0 { ENOSPC } else { EDQUOT });
        let file = as_user(uid, || Ok(fs::File::create(homes[0].join("reserved"))?))?;
        ensure!(posix_fallocate(&file, 0, 2 * BYTES as i64).map_err(|e| e as i32) == Err(refusal), "{kind}");
        posix_fallocate(&file, 0, RESERVED as i64)?;
        ensure!(file.metadata()?.blocks() * 512 == RESERVED, "{kind}: {:?}", file.metadata());
        let (used, _) = fill_all(&homes, uid, MIB, refusal)?;
        println!("bytes of a {kind}: {} MiB were taken of {}", used / MIB, BYTES / MIB);
        ensure!((BYTES - MIB..=BYTES + 3 * WINDOW).contains(&used));
        let theirs = fs::File::options().write(true).open(stack.at(first + 1).join(kind).join("0/reserved"))?;
        theirs.write_all_at(&vec![1; RESERVED as usize], 0).with_context(|| format!("reserved in a full {kind}"))?;
        theirs.sync_all()?;
        ensure!(errno(theirs.write_all_at(b"x", RESERVED)) == Some(refusal), "{kind}");
    }
    fill_all(&homes(&stack, 0, "inodes", 2_000_005)?, 2_000_005, 0, ENOSPC)?;
    let used = sh(stack.at(0), "find", &["."])?.lines().count() as u64;
    println!("inodes of a volume: {used} were taken of {INODES}");
    ensure!((INODES..=INODES + 3 * WINDOW_INODES).contains(&used));
    Ok(())
}

/// Checks: SEMANTICS quotas.
#[test]
fn extended_attributes_count_against_every_limit() -> Result<()> {
    use rustix::fs::{XattrFlags, removexattr, setxattr};
    static VALUE: [u8; 60_000] = [1; 60_000];
    const USER: u32 = 1234;
    let mut stack = Stack::start_with(Shape { masters: 1, metanodes: 1 }, ENV)?;
    stack.fusefs(&["volume", "create", "home", "--capacity", "10MiB"])?;
    stack.mount("home", &[])?;
    let root = stack.at(0);
    let dirs = ["tree", "user", "volume"].map(|name| root.join(name));
    dirs.iter().try_for_each(fs::create_dir)?;
    set(&stack, &dirs[0], &["--bytes", "1MiB"])?;
    set(&stack, root, &["--user", &USER.to_string(), "--bytes", "1MiB"])?;
    let attribute = |dir: &Path, n: usize| {
        setxattr(dir.join((n / 8).to_string()), format!("user.{n}"), &VALUE, XattrFlags::empty())
    };
    for (dir, uid, refusal, most) in
        [(&dirs[0], 0, EDQUOT, 20), (&dirs[1], USER, EDQUOT, 20), (&dirs[2], 0, ENOSPC, 150)]
    {
        for file in (0..=most / 8).map(|n| dir.join(n.to_string())) {
            fs::write(&file, "")?;
            chown(&file, Some(uid), None)?;
        }
        let refused = (0..=most).find_map(|n| Some((n, attribute(dir, n).err()?.raw_os_error())));
        ensure!(refused.is_some_and(|(n, error)| n >= 17 && error == refusal), "{}: {refused:?}", dir.display());
        attribute(dir, 0).context("replacing a value needs no space")?;
    }
    let used = quota(&stack, "get", &dirs[0], &[])?["used_bytes"].as_u64().context("no number")?;
    ensure!((MIB..MIB + 60_010).contains(&used), "{used} bytes are used");
    eventually(SOON, || Ok(statvfs(root)?.blocks_available() == 0)).context("df")?;
    (0..3).try_for_each(|n| removexattr(dirs[0].join("0"), format!("user.{n}")))?;
    attribute(&dirs[0], 0).context("after a removal")?;
    stack.fusefs(&["fsck", "home"]).map(drop)
}
