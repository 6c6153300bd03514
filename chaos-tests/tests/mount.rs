//! Real mounts on a real cluster: POSIX suites, coherence between two clients, garbage collection, costs.

#[path = "mounts/memory.rs"]
mod memory;
#[path = "mounts/page_cache.rs"]
pub(crate) mod page_cache;
#[path = "mounts/sizes.rs"]
pub(crate) mod sizes;

use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    shell::sh,
    stack::{BUCKET, Stack, eventually, scratch},
};
use fusefs_local_cluster::Shape;
use fusefs_types::limits;
use std::{
    collections::BTreeSet,
    fs,
    io::{BufRead, BufReader, Read, Write},
    os::unix::fs::{FileTypeExt, MetadataExt, symlink},
    path::{Path, PathBuf},
    process::{Child, Command},
    time::Duration,
};

const ONE: Shape = Shape { masters: 1, metanodes: 1 };
/// Cases that pass. With ext4 it is one more, `link_count_max`.
const PJDFSTEST_PASSED: usize = 384;
/// Cases that pjdfstest skips: those that would mount anew for reading, as it does with ext4. And one that needs
/// LINK_MAX, which the C library knows only for file systems of the kernel.
const PJDFSTEST_SKIPPED: &str = "chmod::erofs_named chown::erofs_named chown::lchown::erofs_named link::erofs_named \
    link::link_count_max mkdir::erofs_new_file mkfifo::erofs_new_file open::erofs_named open::erofs_new_file \
    rename::erofs_named rmdir::erofs_named symlink::erofs_new_file truncate::erofs_named unlink::erofs_named";
const PJDFSTEST_CONFIG: &str = r#"
[features]
posix_fallocate = {}
rename_ctime = {}
utimensat = {}
utime_now = {}
stat_st_birthtime = {}
[settings]
naptime = 0.02
allow_remount = false
[dummy_auth]
entries = [["nobody", "nogroup"], ["daemon", "daemon"]]
"#;

fn stack(volume: &str, clients: usize, env: &[(&str, &str)]) -> Result<Stack> {
    let mut stack = Stack::start_with(ONE, env)?;
    stack.fusefs(&["volume", "create", volume])?;
    for _ in 0..clients {
        stack.mount(volume, &[])?;
    }
    Ok(stack)
}

fn pjdfstest(stack: &Stack) -> Result<()> {
    let config = stack.dir.root().join("pjdfstest.toml");
    fs::write(&config, PJDFSTEST_CONFIG)?;
    // The suite underflows for some lengths of the base path ("capacity overflow" in every enametoolong_path case); one
    // more character helps.
    for sub in ["p", "pp"] {
        let dir = stack.at(0).join(sub);
        fs::create_dir(&dir)?;
        fs::set_permissions(&dir, std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
        let mut suite = Command::new("pjdfstest");
        suite.arg("-c").arg(&config).arg("-p").arg(&dir).arg("--secondary-fs").arg(stack.tmp()).env("NO_COLOR", "1");
        let out = suite.output().context("running pjdfstest")?;
        let text = String::from_utf8_lossy(&out.stdout).into_owned() + &String::from_utf8_lossy(&out.stderr);
        if text.contains("capacity overflow") && sub == "p" {
            continue;
        }
        let ended = |how: &str| -> BTreeSet<&str> {
            text.lines().filter_map(|line| Some(line.strip_suffix(how)?.trim_end())).collect()
        };
        let rest: Vec<&str> = text.lines().filter(|line| !line.ends_with(" ok")).collect();
        let as_known = ended(" skipped") == PJDFSTEST_SKIPPED.split_whitespace().collect();
        ensure!(out.status.success() && as_known && ended(" ok").len() == PJDFSTEST_PASSED, "{}", rest.join("\n"));
        println!("{}", rest.iter().find(|line| line.starts_with("Summary:")).context("no summary")?);
        return Ok(());
    }
    anyhow::bail!("pjdfstest could not run at either path length")
}

/// Checks: SEMANTICS posix.
#[test]
fn pjdfstest_passes() -> Result<()> {
    let mut stack = stack("posix", 0, &[])?;
    stack.mount("posix", &[])?;
    pjdfstest(&stack)
}

/// Checks: SEMANTICS posix.
#[test]
#[ignore = "full: repeats pjdfstest with another option"]
fn pjdfstest_passes_with_close_journal() -> Result<()> {
    let mut stack = stack("posix", 0, &[])?;
    stack.mount("posix", &["--close", "journal"])?;
    pjdfstest(&stack)
}

/// The partition of a file, as long as each has its first range of inodes.
fn partition(path: &Path) -> Result<u64> {
    Ok(fs::metadata(path)?.ino() / limits::RANGE_INOS)
}

/// Checks: SEMANTICS posix.
#[test]
#[ignore = "full: repeats pjdfstest across partitions"]
fn pjdfstest_passes_where_no_directory_is_in_the_partition_of_its_parent() -> Result<()> {
    let mut stack = stack("apart", 0, &[("FUSEFS_PLANT", "directories-apart")])?;
    stack.mount_without_keeper("apart", &[])?; // a delegate would create the directories in its own partition
    let (mut dir, mut used) = (stack.at(0).to_owned(), BTreeSet::new());
    for _ in 0..40 {
        let above = partition(&dir)?;
        dir.push("d");
        fs::create_dir(&dir)?;
        ensure!(partition(&dir)? != above, "{} is in the partition of its parent", dir.display());
        used.insert(above);
    }
    ensure!(used.len() == 3, "directories are in the partitions {used:?}");
    pjdfstest(&stack)
}

/// Checks: PROTOCOL 96.
#[test]
#[ignore = "full: repeats pjdfstest across partitions"]
fn pjdfstest_passes_where_no_file_is_in_the_partition_of_its_name() -> Result<()> {
    let mut stack = stack("apart", 0, &[("FUSEFS_PLANT", "files-apart")])?;
    stack.mount("apart", &[])?;
    crate::growth::create_spilled(&stack.at(0).join("first"))?;
    for path in (0..100).map(|n| stack.at(0).join(n.to_string())) {
        fs::write(&path, "")?;
        ensure!(partition(&path)? != partition(stack.at(0))?, "{} is in the partition of its name", path.display());
    }
    pjdfstest(&stack)
}

/// All that fsx can do to a file.
const FSX_CONFIG: &str = "[weights]
read = 10\nwrite = 10\nmapread = 10\nmapwrite = 5\ntruncate = 3\nclose_open = 1\ninvalidate = 1\nfsync = 1
fdatasync = 1\nposix_fallocate = 2\npunch_hole = 2\nsendfile = 2\nposix_fadvise = 1\ncopy_file_range = 3
";

/// Makes a symbolic link lead to the other one of two paths whenever the process has opened the one, until it ends.
/// Returns how often that was.
fn alternate(link: &Path, paths: [PathBuf; 2], process: &mut Child) -> Result<usize> {
    const TURN_MAX: Duration = Duration::from_secs(300);
    let (descriptors, next) = (PathBuf::from(format!("/proc/{}/fd", process.id())), link.with_extension("next"));
    let mut turns = 0;
    while process.try_wait()?.is_none() {
        let is_it = |fd: fs::DirEntry| fs::read_link(fd.path()).is_ok_and(|path| path == paths[turns % 2]);
        eventually(TURN_MAX, || Ok(process.try_wait()?.is_some() || fs::read_dir(&descriptors)?.flatten().any(is_it)))?;
        turns += 1;
        symlink(&paths[turns % 2], &next)?;
        fs::rename(&next, link)?;
    }
    Ok(turns)
}

/// With each second seed two clients take turns: fsx closes its file now and then, and opens it again through a link.
/// Checks: SEMANTICS posix.
#[test]
fn fsx_is_clean() -> Result<()> {
    fsx(&stack("fsx", 2, &[])?)
}

/// Checks: SEMANTICS posix, deferred-close.
#[test]
fn fsx_is_clean_with_close_journal() -> Result<()> {
    let mut stack = stack("fsx", 0, &[])?;
    stack.mount("fsx", &["--close", "journal"])?;
    fsx(&stack)
}

/// Clients take turns only if there are two.
fn fsx(stack: &Stack) -> Result<()> {
    let number = |name: &str, usual: u64| std::env::var(name).map_or(Ok(usual), |n| n.parse().context(name.to_owned()));
    let operations = number("FUSEFS_FSX_OPERATIONS", 20_000)?.to_string();
    let last = stack.clients.len() - 1;
    fs::write(stack.tmp().join("fsx.toml"), FSX_CONFIG)?;
    for seed in 1..=number("FUSEFS_FSX_SEEDS", 2)? {
        let name = format!("fsx{seed}");
        let (link, paths) = (stack.tmp().join(&name), [0, last].map(|i| stack.at(i).join(&name)));
        symlink(&paths[0], &link)?;
        let mut fsx = Command::new("fsx");
        fsx.args(["-f", "fsx.toml", "-P", ".", "-N", &operations, "-S", &seed.to_string(), &name]);
        let mut fsx = fsx.current_dir(stack.tmp()).spawn().context("running fsx")?;
        let turns = if seed % 2 == 0 && last > 0 { Some(alternate(&link, paths, &mut fsx)) } else { None };
        ensure!(fsx.wait()?.success(), "fsx -N {operations} -S {seed} has failed");
        let turns = turns.transpose()?;
        ensure!(turns.is_none_or(|turns| turns > 4), "the clients have had {turns:?} turns");
        println!("fsx -N {operations} -S {seed}: clean, in {} turns", turns.unwrap_or(1));
    }
    Ok(())
}

/// Checks: SEMANTICS close-to-open.
#[test]
fn open_after_close_shows_the_new_data_and_names_age_within_their_validity() -> Result<()> {
    let stack = stack("two", 2, &[])?;
    let (a, b) = (stack.at(0).join("f"), stack.at(1).join("f"));
    for round in 0..50_u32 {
        let (writer, reader) = if round % 2 == 0 { (&a, &b) } else { (&b, &a) };
        let text = vec![b'a' + (round % 26) as u8; 1 + round as usize * 997];
        fs::write(writer, &text)?;
        if round == 0 {
            eventually(Duration::from_secs(3), || Ok(reader.exists()))?;
        }
        ensure!(fs::read(reader)? == text, "round {round}: open after close did not show the new data");
    }
    let (mut inside, mut outside) = (0, 0);
    for round in 0..10 {
        let (x, y) = (stack.at(0).join(format!("n{round}")), stack.at(1).join(format!("n{round}")));
        ensure!(!y.exists(), "nothing there yet, and now cached as absent");
        fs::write(&x, b"x")?;
        #[allow(clippy::disallowed_methods)] // measures the staleness that is promised
        let start = std::time::Instant::now();
        while !y.exists() {
            // Validity of the client's and the kernel's copy, each one second.
            let stale = if start.elapsed() > Duration::from_millis(2_500) { &mut outside } else { &mut inside };
            *stale += 1;
            ensure!(start.elapsed() < Duration::from_secs(10), "the name never appeared");
        }
    }
    println!("{inside} stale observations inside the window, {outside} outside");
    ensure!(outside == 0);
    Ok(())
}

/// Checks: PROTOCOL 35; SEMANTICS quotas.
#[test]
fn a_full_volume_refuses_writes_until_it_is_expanded() -> Result<()> {
    const SIZE: u64 = 16 << 20;
    let mut stack = Stack::start(ONE)?;
    stack.fusefs(&["volume", "create", "small", "--capacity", &SIZE.to_string()])?;
    let at = stack.mount("small", &[])?;
    let at = stack.at(at);
    let size = || -> Result<u64> {
        let s = nix::sys::statvfs::statvfs(at)?;
        Ok(s.blocks() * s.fragment_size())
    };
    ensure!(size()? == SIZE, "df shows {}", size()?);
    let text = |n: usize| vec![n as u8; 1 << 20];
    let write = |n: usize| -> std::io::Result<()> {
        let mut file = fs::File::create(at.join(n.to_string()))?;
        file.write_all(&text(n))?;
        file.sync_all()
    };
    let full = |e: &std::io::Error| e.raw_os_error() == Some(nix::libc::ENOSPC);
    let mut whole = 0;
    eventually(Duration::from_secs(60), || match write(whole) {
        Ok(()) => {
            whole += 1;
            Ok(false)
        }
        Err(e) if full(&e) => Ok(true),
        Err(e) => Err(e.into()),
    })?;
    println!("{whole} MiB of 16 were taken");
    ensure!(whole as u64 >= SIZE >> 20, "refused too early, after {whole} MiB");
    for n in 0..whole {
        ensure!(fs::read(at.join(n.to_string()))? == text(n), "file {n} was acknowledged");
    }
    stack.fusefs(&["volume", "expand", "small", "1GiB"])?;
    eventually(Duration::from_secs(30), || match write(whole) {
        Err(e) if full(&e) => Ok(false),
        other => Ok(other.map(|()| true)?),
    })?;
    ensure!(size()? == 1 << 30, "df shows {} after the expansion", size()?);
    Ok(())
}

/// What `cp -p` and `rsync -t` do: the kernel of another mount sees neither another size nor another mtime.
/// Checks: SEMANTICS other-changes.
#[test]
fn an_open_file_shows_what_another_client_wrote_under_the_old_times() -> Result<()> {
    let stack = stack("times", 2, &[])?;
    let (ours, theirs) = (stack.at(0).join("f"), stack.at(1).join("f"));
    fs::write(&ours, "old!")?;
    eventually(Duration::from_secs(10), || Ok(theirs.exists()))?;
    let open = fs::File::open(&theirs)?;
    let read = || -> Result<String> {
        let mut text = [0; 4];
        std::os::unix::fs::FileExt::read_exact_at(&open, &mut text, 0)?;
        Ok(String::from_utf8_lossy(&text).into_owned())
    };
    ensure!(read()? == "old!");
    let times = fs::FileTimes::new().set_modified(fs::metadata(&ours)?.modified()?);
    let mut file = fs::File::options().write(true).open(&ours)?;
    file.write_all(b"new!")?;
    file.set_times(times)?;
    drop(file);
    // Validity of the client's and the kernel's copy, each one second, and what a busy machine adds. Without the
    // message to the kernel its pages would stay for good.
    eventually(Duration::from_secs(10), || Ok(read()? == "new!"))
}

/// A mounted overlay. It goes before the volume below it, whatever becomes of the test.
struct MergedDir(PathBuf);

impl MergedDir {
    /// Mounts `merged` over `lower`, both in `dir`.
    fn mount(dir: &Path, upper: &Path, work: &Path) -> Result<MergedDir> {
        let options = format!("lowerdir=lower,upperdir={},workdir={}", upper.display(), work.display());
        sh(dir, "mount", &["-t", "overlay", "overlay", "-o", &options, "merged"])?;
        Ok(MergedDir(dir.join("merged")))
    }
}

impl Drop for MergedDir {
    fn drop(&mut self) {
        if let Err(e) = nix::mount::umount2(&self.0, nix::mount::MntFlags::MNT_DETACH) {
            println!("{} stays mounted: {e}", self.0.display());
        }
    }
}

/// What container builds do: files of the image are changed, removed, renamed and replaced by directories.
const BUILD: &str = "echo new >f; rm g; rm -r d; mkdir d; echo y >d/y; mv old moved; ln f hard; echo t >a; mv a moved";

/// Checks: SEMANTICS posix.
#[test]
fn an_overlay_has_its_upper_layer_on_a_volume() -> Result<()> {
    let stack = stack("overlay", 2, &[])?;
    let local = scratch()?;
    let image = "mkdir -p lower/d/sub merged; for n in f g old d/x d/sub/s; do echo $n >lower/$n; done";
    sh(local.path(), "sh", &["-ec", image])?;
    // An overlay exchanges names between these two directories, which are in different partitions here.
    let (upper, mut work) = (stack.at(0).join("upper"), stack.at(0).join("work"));
    fs::create_dir(&upper)?;
    fs::create_dir(&work)?;
    for n in 0..100 {
        if partition(&work)? != partition(&upper)? {
            break;
        }
        work = stack.at(0).join(format!("work{n}"));
        fs::create_dir(&work)?;
    }
    ensure!(partition(&work)? != partition(&upper)?, "all directories are in one partition");

    let overlay = MergedDir::mount(local.path(), &upper, &work)?;
    sh(&overlay.0, "sh", &["-ec", BUILD])?;
    drop(overlay);
    let overlay = MergedDir::mount(local.path(), &upper, &work)?;
    let files = sh(&overlay.0, "sh", &["-c", "find . -type f | sort | xargs grep -H ."])?;
    ensure!(files == "./d/y:y\n./f:new\n./hard:new\n./moved:t\n", "{files}");
    for name in ["g", "old"] {
        let hidden = stack.at(1).join("upper").join(name);
        eventually(Duration::from_secs(10), || Ok(hidden.exists()))?;
        let whiteout = fs::symlink_metadata(&hidden)?;
        ensure!(whiteout.file_type().is_char_device() && whiteout.rdev() == 0, "{name}: {whiteout:?}");
    }
    Ok(())
}

/// Checks: PROTOCOL 38; SEMANTICS appends.
#[test]
fn appends_of_two_clients_never_overwrite_each_other() -> Result<()> {
    let stack = stack("append", 2, &[])?;
    const LINES: usize = 1_000;
    std::thread::scope(|s| -> Result<()> {
        let run = |i: usize| {
            let path = stack.at(i).join("log");
            move || -> Result<()> {
                let mut f = fs::OpenOptions::new().create(true).append(true).open(path)?;
                for n in 0..LINES {
                    f.write_all(format!("client {i} line {n:06}\n").as_bytes())?;
                }
                Ok(())
            }
        };
        let (x, y) = (s.spawn(run(0)), s.spawn(run(1)));
        for h in [x, y] {
            h.join().map_err(|_| anyhow::anyhow!("writer panicked"))??;
        }
        Ok(())
    })?;
    for i in 0..2 {
        let text = fs::read_to_string(stack.at(i).join("log"))?;
        ensure!(text.lines().count() == 2 * LINES, "{} lines instead of {}", text.lines().count(), 2 * LINES);
        for client in 0..2 {
            let mine = text.lines().filter(|line| line.starts_with(&format!("client {client} ")));
            let want = (0..LINES).map(|n| format!("client {client} line {n:06}"));
            ensure!(mine.eq(want), "lines of client {client} were torn, doubled, or in another order");
        }
    }
    Ok(())
}

/// Who reads at the end of a log that a writer had opened before sees each line whole and in its place.
/// Checks: SEMANTICS following-a-file.
#[test]
fn a_log_is_followed_while_it_grows() -> Result<()> {
    const LINES: usize = 20_000;
    let stack = stack("follow", 1, &[])?;
    let line = |n: usize| format!("{n:06} {}\n", "x".repeat(n % 90));
    let path = stack.at(0).join("log");
    let mut log = fs::OpenOptions::new().create(true).append(true).open(&path)?;
    let mut reader = BufReader::new(fs::File::open(&path)?);
    let writer = std::thread::spawn(move || (0..LINES).try_for_each(|n| log.write_all(line(n).as_bytes())));
    let (mut have, mut seen) = (Vec::new(), 0);
    loop {
        let over = writer.is_finished();
        if reader.read_until(b'\n', &mut have)? == 0 {
            if over {
                break;
            }
            std::thread::yield_now();
        }
        if have.ends_with(b"\n") {
            let (have, want) = (std::mem::take(&mut have), line(seen));
            ensure!(have == want.as_bytes(), "{:?} instead of {want:?}", String::from_utf8_lossy(&have));
            seen += 1;
        }
    }
    writer.join().map_err(|_| anyhow::anyhow!("writer panicked"))??;
    ensure!(seen == LINES && have.is_empty(), "{seen} lines and {} bytes instead of {LINES} lines", have.len());
    Ok(())
}

/// Checks: SEMANTICS file-sizes.
#[test]
fn sparse_large_and_unlinked_files_work() -> Result<()> {
    let stack = stack("files", 1, &[])?;
    let path = stack.at(0).join("sparse");
    let f = fs::File::options().create(true).truncate(false).read(true).write(true).open(&path)?;
    use std::os::unix::fs::FileExt;
    let far = 5 << 30;
    f.write_all_at(b"far away", far)?;
    f.write_all_at(b"start", 0)?;
    f.sync_all()?;
    let m = f.metadata()?;
    ensure!(m.len() == far + 8 && m.blocks() * 512 < 1 << 20, "{} bytes, {} blocks", m.len(), m.blocks());
    let mut buffer = [1; 8];
    f.read_exact_at(&mut buffer, 1 << 30)?;
    ensure!(buffer == [0; 8], "a hole must read as zeroes");
    f.set_len(3)?;
    f.set_len(10)?;
    let mut all = Vec::new();
    fs::File::open(&path)?.read_to_end(&mut all)?;
    ensure!(all == b"sta\0\0\0\0\0\0\0", "truncate down and up: {all:?}");
    fs::remove_file(&path)?;
    f.write_all_at(b"still open", 0)?;
    f.read_exact_at(&mut buffer, 0)?;
    ensure!(&buffer == b"still op", "an unlinked open file must work");
    Ok(())
}

fn fill(dir: &Path) -> Result<()> {
    fs::create_dir_all(dir)?;
    for i in 0..30 {
        fs::write(dir.join(format!("big{i}")), vec![i as u8; 300_000])?;
        fs::write(dir.join(format!("small{i}")), vec![i as u8; 500])?;
    }
    Ok(())
}

/// Graces in seconds instead of minutes.
const SHORT: &[(&str, &str)] = &[
    ("FUSEFS_OBJECT_GRACE_MS", "1000"),
    ("FUSEFS_SWEEP_GRACE_MS", "1000"),
    ("FUSEFS_LEASE_MS", "3000"),
    ("FUSEFS_SESSION_TTL_MS", "5000"),
];

/// Checks: SEMANTICS garbage-collection.
#[test]
fn the_bucket_is_empty_after_files_and_volumes_are_deleted() -> Result<()> {
    let mut stack = stack("gone", 1, SHORT)?;
    fill(&stack.at(0).join("a"))?;
    ensure!(stack.objects()?.len() >= 30, "the files should be in the bucket");
    fs::remove_dir_all(stack.at(0).join("a"))?;
    eventually(Duration::from_secs(30), || Ok(stack.objects()?.is_empty()))
        .with_context(|| format!("left after rm: {:?}", stack.objects()))?;
    fill(&stack.at(0).join("b"))?;
    stack.clients[0].stop()?;
    ensure!(stack.objects()?.len() >= 30);
    stack.fusefs(&["volume", "delete", "gone", "--yes", "--purge"])?;
    eventually(Duration::from_secs(30), || Ok(stack.objects()?.is_empty()))
        .with_context(|| format!("left after volume delete: {:?}", stack.objects()))
}

/// Checks: PROTOCOL 33; SEMANTICS garbage-collection.
#[test]
fn a_killed_client_leaves_no_unreferenced_object() -> Result<()> {
    let mut stack = stack("sweep", 1, SHORT)?;
    fs::write(stack.at(0).join("kept"), vec![7; 1 << 20])?;
    let path = stack.at(0).join("torn");
    let writer = std::thread::spawn(move || -> std::io::Result<()> {
        let mut f = fs::File::create(path)?;
        for _ in 0..400 {
            f.write_all(&[9; 1 << 20])?;
        }
        Ok(())
    });
    eventually(Duration::from_secs(30), || Ok(stack.objects()?.len() >= 3))?;
    ensure!(stack.clients[0].kill(), "the client was not running");
    let _ = writer.join();
    stack.clients[0].start()?;
    ensure!(fs::read(stack.at(0).join("kept"))? == vec![7; 1 << 20], "a closed file must survive");
    let _ = fs::remove_file(stack.at(0).join("torn"));
    fs::remove_file(stack.at(0).join("kept"))?;
    eventually(Duration::from_secs(60), || Ok(stack.objects()?.is_empty()))
        .with_context(|| format!("left: {:?}", stack.objects()))
}

/// Checks: SEMANTICS network-failures.
#[test]
fn wrong_addresses_names_and_keys_are_told_within_15_seconds() -> Result<()> {
    let keys = scratch()?;
    let stack = Stack::start_with(ONE, &[("FUSEFS_CREDENTIALS_DIR", keys.path().to_str().context("path")?)])?;
    let run = |args: &[&str]| -> Result<String> {
        #[allow(clippy::disallowed_methods)] // the promise is about time
        let start = std::time::Instant::now();
        let out = stack.fusefs_raw(args)?;
        ensure!(!out.status.success(), "fusefs {args:?} should fail");
        ensure!(start.elapsed() < Duration::from_secs(15), "fusefs {args:?} took {:?}", start.elapsed());
        Ok(String::from_utf8_lossy(&out.stderr).into_owned())
    };
    let dead = run(&["status", "--master", "127.0.0.1:1"])?;
    ensure!(dead.contains("127.0.0.1:1"), "{dead}");
    let bucket = run(&["store", "add", "other", &format!("{}/no-such-bucket", stack.s3.endpoint)])?;
    ensure!(bucket.contains("bucket"), "{bucket}");
    let refused = run(&["store", "add", "other", "http://127.0.0.1:1/bucket"])?;
    ensure!(refused.contains("127.0.0.1:1"), "{refused}");
    let volume = run(&["mount", "nosuch", stack.dir.root().join("m").to_str().context("path")?])?;
    ensure!(volume.contains("nosuch"), "{volume}");
    let name = run(&["volume", "create", "Not_A_Name"])?;
    ensure!(name.contains("Not_A_Name"), "{name}");
    // With a prefix of its own: the same place twice is refused before any key is tried.
    let url = format!("{}/{BUCKET}/own", stack.s3.endpoint);
    let mut wrong_keys = String::new();
    for (credential, access_key, want) in
        [("nokey", "nobodys", "access key \"nobodys\""), ("nosecret", &*stack.s3.access_key, "secret key")]
    {
        let text = format!("access_key = '{access_key}'\nsecret_key = 'wrong'\n");
        fs::write(keys.path().join(format!("{credential}.toml")), text)?;
        let said = run(&["store", "add", "other", &url, "--credential", credential])?;
        ensure!(said.contains(want), "{said}");
        wrong_keys += &said;
    }
    let token = keys.path().join("token");
    fs::write(&token, "not-the-token-of-this-cluster")?;
    let token = run(&["status", "--token-file", token.to_str().context("path")?])?;
    ensure!(token.contains("so it was not sent"), "{token}");
    println!("{dead}{bucket}{refused}{volume}{name}{wrong_keys}{token}");
    Ok(())
}

#[test]
fn stores_are_chosen_and_forgotten_and_sessions_ended_by_hand() -> Result<()> {
    let stack = stack("byhand", 1, &[])?;
    stack.fusefs(&["store", "add", "other", &format!("{}/{BUCKET}/own", stack.s3.endpoint)])?;
    let said = stack.fusefs(&["store", "set-default", "other"])?;
    ensure!(said.contains("name no store get other"), "{said}");
    let stores = stack.fusefs(&["store", "list"])?;
    ensure!(stores.lines().any(|l| l.starts_with("other ") && l.ends_with("(default)")), "{stores}");
    let said = stack.fusefs(&["store", "remove", "other"])?;
    ensure!(said.contains("store other is removed"), "{said}");
    let stores = stack.fusefs(&["store", "list"])?;
    ensure!(stores.contains("main") && !stores.contains("other"), "{stores}");

    let sessions = || stack.fusefs(&["session", "list", "--volume", "byhand"]);
    let listed = sessions()?;
    let session = listed.lines().nth(1).and_then(|l| l.split(' ').next()).context("no session is listed")?;
    let said = stack.fusefs(&["session", "end", session, "--force", "--yes"])?;
    ensure!(said.contains("the session of "), "{said}");
    eventually(Duration::from_secs(30), || Ok(!sessions()?.contains(session))).context("it is still listed")
}
