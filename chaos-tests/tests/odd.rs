//! What programs ask of a file system now and then: times of any year, files of any size, files by their number,
//! directories that are gone, and large ones that change while they are listed. On two mounts, each with its kernel.

#![cfg(target_os = "linux")]

use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    shell::sh,
    stack::{Stack, drop_caches, eventually, scratch},
};
use fusefs_local_cluster::Shape;
use nix::{
    fcntl::AT_FDCWD,
    sys::{
        signal::{Signal, kill},
        stat::{Mode, SFlag, UtimensatFlags, mknod, utimensat},
        time::TimeSpec,
    },
    unistd::{Pid, Whence, lseek},
};
use std::{
    collections::BTreeSet,
    ffi::CString,
    fs::{self, File},
    io,
    os::{
        fd::{AsRawFd, FromRawFd},
        unix::{
            ffi::OsStrExt,
            fs::{DirEntryExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt, symlink},
        },
    },
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    time::{Duration, SystemTime},
};

const ONE: Shape = Shape { masters: 1, metanodes: 1 };
const SOON: Duration = Duration::from_secs(20);

/// A cluster with a volume that is mounted twice.
fn stack(volume: &str) -> Result<Stack> {
    let mut stack = Stack::start(ONE)?;
    stack.fusefs(&["volume", "create", volume])?;
    stack.mount(volume, &[])?;
    stack.mount(volume, &[])?;
    Ok(stack)
}

#[allow(clippy::disallowed_methods)] // compared with what the kernel shows
fn now() -> SystemTime {
    SystemTime::now()
}

fn errno<T>(result: io::Result<T>) -> Option<i32> {
    result.err().and_then(|e| e.raw_os_error())
}

/// Checks: SEMANTICS timestamps.
#[test]
fn times_of_any_year_travel_exactly_and_a_root_is_as_old_as_its_volume() -> Result<()> {
    let around = Duration::from_secs(1);
    let before = now() - around;
    let stack = stack("times")?;
    let root = fs::metadata(stack.at(0))?;
    let born = root.created().or_else(|_| root.modified())?; // kernels before 6.6 do not ask
    ensure!(before < born && born < now() + around, "{born:?}");
    ensure!(root.modified()? == born && root.accessed()? == born, "{root:?}");

    let years: &[(i64, i64)] =
        &[(-5_000_000_000, 1), (-1, 999_999_999), (0, 0), (1 << 31, 123_456_789), (1 << 32, 7), (9_000_000_000, 5)];
    for (n, (sec, nsec)) in years.iter().enumerate() {
        let path = stack.at(0).join(n.to_string());
        fs::write(&path, "x")?;
        let (atime, mtime) = (TimeSpec::new(*sec, *nsec), TimeSpec::new(sec + 60, 999_999_999 - nsec));
        utimensat(AT_FDCWD, &path, &atime, &mtime, UtimensatFlags::FollowSymlink)?;
    }
    for (n, (sec, nsec)) in years.iter().enumerate() {
        for at in [stack.at(0), stack.at(1)] {
            let m = fs::metadata(at.join(n.to_string()))?;
            let times = (m.atime(), m.atime_nsec(), m.mtime(), m.mtime_nsec());
            ensure!(times == (*sec, *nsec, sec + 60, 999_999_999 - nsec), "{times:?} in place of {sec} s {nsec} ns");
        }
    }
    Ok(())
}

/// Checks: SEMANTICS access-times.
#[test]
fn reading_changes_the_access_time_here_at_once_and_elsewhere_after_the_mount() -> Result<()> {
    let mut stack = stack("read")?;
    let (ours, theirs) = (stack.at(0).join("f"), stack.at(1).join("f"));
    let atime = |path: &Path| -> Result<SystemTime> { Ok(fs::metadata(path)?.accessed()?) };
    fs::write(&ours, "text")?;
    let born = atime(&ours)?;
    fs::read(&ours)?;
    let read = atime(&ours)?;
    ensure!(read > born && read > fs::metadata(&ours)?.modified()?, "{born:?}, then {read:?}");
    fs::read(&ours)?;
    ensure!(atime(&ours)? == read, "it was not changed since");
    ensure!(atime(&theirs)? == born, "the cluster hears of it later");
    stack.clients[0].stop()?;
    eventually(SOON, || Ok(atime(&theirs)? == read)).with_context(|| format!("{:?} for {read:?}", atime(&theirs)))
}

/// A shared mapping of a file's first page.
struct Page(*mut u8);

impl Page {
    #[allow(unsafe_code)]
    fn map(file: &File) -> Result<Page> {
        let access = libc::PROT_READ | libc::PROT_WRITE;
        // SAFETY: a new mapping at an address of the kernel's choice; the result is checked.
        let start = unsafe { libc::mmap(std::ptr::null_mut(), 4096, access, libc::MAP_SHARED, file.as_raw_fd(), 0) };
        ensure!(start != libc::MAP_FAILED, "mmap: {}", io::Error::last_os_error());
        Ok(Page(start.cast()))
    }
    #[allow(unsafe_code)]
    fn get(&self) -> u8 {
        // SAFETY: mapped for 4096 bytes until it is dropped, and the file is longer.
        unsafe { self.0.read_volatile() }
    }
    #[allow(unsafe_code)]
    fn set(&self, byte: u8) -> Result<()> {
        // SAFETY: as above; no other thread has the address.
        let synced = unsafe {
            self.0.write_volatile(byte);
            libc::msync(self.0.cast(), 4096, libc::MS_SYNC)
        };
        ensure!(synced == 0, "msync: {}", io::Error::last_os_error());
        Ok(())
    }
}

impl Drop for Page {
    #[allow(unsafe_code)]
    fn drop(&mut self) {
        // SAFETY: mapped once, and not used any more.
        unsafe { libc::munmap(self.0.cast(), 4096) };
    }
}

/// Makes the file a swap file, as mkswap does, and tries to swap to it.
#[allow(unsafe_code)]
fn swap_to(path: &Path) -> Result<Option<i32>> {
    const PAGES: u32 = 64;
    let file = File::create(path)?;
    file.set_permissions(fs::Permissions::from_mode(0o600))?;
    file.write_all_at(&vec![0; 4096 * PAGES as usize], 0)?;
    file.write_all_at(&[1_u32.to_ne_bytes(), (PAGES - 1).to_ne_bytes()].concat(), 1024)?;
    file.write_all_at(b"SWAPSPACE2", 4086)?;
    file.sync_all()?;
    let name = CString::new(path.as_os_str().as_bytes())?;
    // SAFETY: a path that lives until the call returns.
    let done = unsafe { libc::swapon(name.as_ptr(), 0) };
    if done == 0 {
        // SAFETY: the same.
        unsafe { libc::swapoff(name.as_ptr()) };
        return Ok(None);
    }
    Ok(io::Error::last_os_error().raw_os_error())
}

/// FS_IOC_ENABLE_VERITY
#[allow(unsafe_code)]
fn enable_verity(file: &File) -> Option<i32> {
    const ENABLE_VERITY: u32 = 0x4080_6685;
    let mut argument = [0_u8; 128];
    // SAFETY: the kernel reads these 128 bytes.
    let done = unsafe { libc::ioctl(file.as_raw_fd(), ENABLE_VERITY as _, argument.as_mut_ptr()) };
    if done == 0 { None } else { io::Error::last_os_error().raw_os_error() }
}

/// Checks: SEMANTICS file-sizes.
#[test]
fn files_have_any_size_and_name_and_what_cannot_be_is_refused() -> Result<()> {
    const END: u64 = i64::MAX as u64;
    let stack = stack("odd")?;
    let (here, there) = (stack.at(0), stack.at(1));
    let name = "n".repeat(255);
    let file = File::options().read(true).write(true).create_new(true).open(here.join(&name))?;
    file.write_all_at(b"end", END - 3)?;
    file.sync_all()?;
    ensure!(lseek(&file, 0, Whence::SeekData)? as u64 == END - 3);
    ensure!(matches!(errno(file.write_at(b"x", END)), Some(libc::EFBIG | libc::EINVAL)));
    let other = File::open(there.join(&name))?;
    let (m, mut text) = (other.metadata()?, [0; 3]);
    other.read_exact_at(&mut text, END - 3)?;
    ensure!(m.len() == END && m.blocks() < 100 && &text == b"end", "{m:?}, {text:?}");
    file.set_len(4096)?;
    ensure!(errno(File::create(here.join(format!("{name}n")))) == Some(libc::ENAMETOOLONG));

    let target = "t".repeat(4095);
    symlink(&target, here.join("link"))?;
    ensure!(fs::read_link(there.join("link"))?.as_os_str() == &*target);
    let by_path = File::options().read(true).custom_flags(libc::O_PATH | libc::O_NOFOLLOW).open(there.join("link"))?;
    ensure!(by_path.metadata()?.len() == 4095);

    // A mapping shows what others have written when its file is asked for.
    let file = File::options().read(true).write(true).open(here.join(&name))?;
    let theirs = File::options().read(true).write(true).open(there.join(&name))?;
    let (ours, other) = (Page::map(&file)?, Page::map(&theirs)?);
    ensure!(other.get() == 0);
    ours.set(9)?;
    eventually(SOON, || Ok(theirs.metadata()?.len() == 4096 && other.get() == 9)).context("the mapping stays old")?;
    drop((ours, other));

    let refused = enable_verity(&File::open(here.join(&name))?);
    ensure!(matches!(refused, Some(libc::ENOTTY | libc::EOPNOTSUPP)), "fs-verity: {refused:?}");
    let refused = swap_to(&here.join("swap"))?;
    // Without the right to swap the kernel does not look at the file.
    ensure!(matches!(refused, Some(libc::EINVAL | libc::EPERM | libc::ENOSYS)), "swapon: {refused:?}");
    Ok(())
}

/// What name_to_handle_at(2) gives: an NFS server tells it to its clients.
#[repr(C)]
struct FileHandle {
    head: libc::file_handle,
    bytes: [u8; 128],
}

impl FileHandle {
    #[allow(unsafe_code)]
    fn of(path: &Path) -> Result<FileHandle> {
        let head = libc::file_handle { handle_bytes: 128, handle_type: 0, f_handle: [] };
        let (mut handle, mut mount) = (FileHandle { head, bytes: [0; 128] }, 0);
        let name = CString::new(path.as_os_str().as_bytes())?;
        let place = std::ptr::from_mut(&mut handle).cast();
        // SAFETY: behind the head is room for as many bytes as it says.
        let done = unsafe { libc::name_to_handle_at(libc::AT_FDCWD, name.as_ptr(), place, &mut mount, 0) };
        ensure!(done == 0, "name_to_handle_at: {}", io::Error::last_os_error());
        ensure!(handle.head.handle_bytes > 0 && handle.bytes != [0; 128], "an empty handle");
        Ok(handle)
    }
    #[allow(unsafe_code)]
    fn open(&mut self, mount: &File) -> io::Result<File> {
        let place = std::ptr::from_mut(self).cast();
        // SAFETY: the kernel reads the head and as many bytes as it says.
        let fd = unsafe { libc::open_by_handle_at(mount.as_raw_fd(), place, libc::O_RDONLY) };
        if fd < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: a new descriptor that nothing else has.
        let file = unsafe { File::from_raw_fd(fd) };
        Ok(file)
    }
}

/// Kills the client of a supervised mount, and waits for the next one.
pub fn replace_client(stack: &Stack, i: usize) -> Result<()> {
    let client = || stack.clients[i].processes().client;
    eventually(SOON, || Ok(client().is_some()))?;
    let before = client().context("no client")?;
    kill(Pid::from_raw(i32::try_from(before)?), Signal::SIGKILL)?;
    eventually(SOON, || Ok(client().is_some_and(|now| now != before))).context("no successor")
}

/// Checks: SEMANTICS removed-directories, file-handles.
#[test]
fn files_are_found_by_number_and_removed_directories_go_on_after_a_kill() -> Result<()> {
    fusefs_chaos_tests::needs::root("handles of files")?;
    let mut stack = Stack::start(ONE)?;
    stack.fusefs(&["volume", "create", "numbers"])?;
    stack.mount_supervised("numbers", &[], &[])?;
    stack.mount("numbers", &[])?;
    let (here, there) = (&stack.at(0).to_owned(), &stack.at(1).to_owned());
    fs::create_dir_all(here.join("a/b"))?;
    fs::write(here.join("a/b/f"), "found")?;
    let (mut file, mut dir) = (FileHandle::of(&here.join("a/b/f"))?, FileHandle::of(&here.join("a/b"))?);
    let mount = File::open(here)?;

    fs::create_dir(here.join("ours"))?;
    fs::create_dir(here.join("theirs"))?;
    let gone = [File::open(here.join("ours"))?, File::open(here.join("theirs"))?];
    fs::remove_dir(here.join("ours"))?;
    eventually(SOON, || Ok(there.join("theirs").exists()))?;
    fs::remove_dir(there.join("theirs"))?;
    eventually(SOON, || Ok(gone[1].metadata()?.nlink() == 0)).context("removed on the other mount")?;

    for round in 0..2 {
        drop_caches(); // the kernel finds the files by their number alone
        let text = io::read_to_string(file.open(&mount)?)?;
        ensure!(text == "found", "round {round}: {text}");
        let opened = dir.open(&mount)?;
        let names = fs::read_dir(format!("/proc/self/fd/{}", opened.as_raw_fd()))?;
        ensure!(names.filter_map(|e| Some(e.ok()?.file_name())).eq(["f"]), "round {round}");
        for dir in &gone {
            let inside = PathBuf::from(format!("/proc/self/fd/{}", dir.as_raw_fd()));
            ensure!(dir.metadata()?.nlink() == 0, "round {round}: {:?}", dir.metadata());
            ensure!(fs::read_dir(&inside)?.count() == 0, "round {round}");
            ensure!(errno(File::create(inside.join("new"))) == Some(libc::ENOENT), "round {round}");
        }
        if round == 0 {
            replace_client(&stack, 0)?;
        }
    }
    // A kernel that has never seen the names, and another one after it.
    for _ in 0..2 {
        let other = File::open(there)?;
        ensure!(io::read_to_string(file.open(&other)?)? == "found", "on another mount");
        let opened = dir.open(&other)?;
        ensure!(fs::read_link(format!("/proc/self/fd/{}", opened.as_raw_fd()))? == there.join("a/b"));
        drop((other, opened));
        stack.clients[1].stop()?;
        stack.clients[1].start()?;
    }
    fs::remove_file(here.join("a/b/f"))?;
    for mount in [mount, File::open(there)?] {
        eventually(SOON, || Ok(errno(file.open(&mount)) == Some(libc::ESTALE))).context("a removed file is found")?;
    }
    Ok(())
}

/// Checks: SEMANTICS file-handles.
#[test]
fn a_mount_with_inode32_shows_small_numbers_that_differ() -> Result<()> {
    let mut stack = Stack::start(ONE)?;
    stack.fusefs(&["volume", "create", "narrow"])?;
    stack.mount("narrow", &[])?;
    stack.mount_supervised("narrow", &["--inode32", "--no-protect"], &[])?;
    let (wide, narrow) = (stack.at(0), stack.at(1));
    // So many that some are in other partitions than the root.
    let dirs: Vec<String> = (0..30).map(|n| n.to_string()).collect();
    for dir in &dirs {
        fs::create_dir(wide.join(dir))?;
        fs::write(wide.join(dir).join("f"), "x")?;
    }
    let numbers = || -> Result<Vec<u64>> {
        let mut all = Vec::new();
        for dir in dirs.iter().map(String::as_str).chain([""]) {
            for entry in fs::read_dir(narrow.join(dir))? {
                let entry = entry?;
                all.push(entry.ino());
                ensure!(entry.metadata()?.ino() == entry.ino() && entry.ino() < 1 << 32, "{entry:?}: {}", entry.ino());
            }
        }
        Ok(all)
    };
    let shown = numbers()?;
    ensure!(shown.iter().collect::<BTreeSet<_>>().len() == 2 * dirs.len(), "{shown:?}");
    replace_client(&stack, 1)?;
    drop_caches();
    ensure!(numbers()? == shown, "the next client shows other numbers");

    // Commands find the inode all the same.
    let real = |dir: &str| fs::metadata(wide.join(dir)).map_or(0, |found| found.ino());
    let far = dirs.iter().find(|dir| real(dir) >= 1 << 32).context("all directories are in one partition")?;
    let told = stack.fusefs(&["info", "--json", &narrow.join(far).to_string_lossy()])?;
    ensure!(serde_json::from_str::<serde_json::Value>(&told)?["inode"] == real(far), "{told}");
    Ok(())
}

/// Files in the directory that is listed.
fn large() -> Result<usize> {
    std::env::var("FUSEFS_LARGE_DIRECTORY").map_or(Ok(20_000), |n| n.parse().context("FUSEFS_LARGE_DIRECTORY"))
}

/// Makes or removes the files `f0` to `f<count - 1>`, many at a time.
fn each_file(dir: &Path, count: usize, work: impl Fn(&Path) -> nix::Result<()> + Sync) -> Result<()> {
    const THREADS: usize = 16;
    std::thread::scope(|s| {
        let part = |t: usize| (t..count).step_by(THREADS).try_for_each(|n| work(&dir.join(format!("f{n}"))));
        let running: Vec<_> = (0..THREADS).map(|t| s.spawn(move || part(t))).collect();
        for thread in running {
            thread.join().map_err(|_| anyhow::anyhow!("a thread panicked"))??;
        }
        Ok(())
    })
}

#[allow(clippy::disallowed_methods)] // printed, not judged
fn timed<T>(what: &str, count: usize, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let begun = std::time::Instant::now();
    let done = work()?;
    let took = begun.elapsed();
    println!("  {what:<28}{took:>10.2?}  {:>9.0} files/s", count as f64 / took.as_secs_f64());
    Ok(done)
}

/// Makes, lists and asks for `count` files, and removes them if `all`.
fn measure(dir: &Path, count: usize, all: bool) -> Result<()> {
    println!("{}, {count} files:", dir.display());
    let make = |path: &Path| mknod(path, SFlag::S_IFREG, Mode::from_bits_truncate(0o644), 0);
    timed("made by 16 threads", count, || each_file(dir, count, make))?;
    timed("listed (ls -f)", count, || {
        ensure!(fs::read_dir(dir)?.count() == count);
        Ok(())
    })?;
    timed("with attributes (ls -l)", count, || {
        for entry in fs::read_dir(dir)? {
            ensure!(entry?.metadata()?.is_file());
        }
        Ok(())
    })?;
    if all {
        timed("removed (rm -r)", count, || Ok(fs::remove_dir_all(dir)?))?;
    }
    Ok(())
}

/// Another mount makes, renames and removes files of its own in the directory.
fn churn(dir: &Path, stop: &AtomicBool, changes: &AtomicUsize) -> Result<()> {
    let path = |kind: &str, n: usize| dir.join(format!("{kind}{n}"));
    for n in 0.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        mknod(&path("x", n), SFlag::S_IFREG, Mode::from_bits_truncate(0o644), 0)?;
        fs::rename(path("x", n), path("y", n))?;
        if n >= 100 {
            fs::remove_file(path("y", n - 100))?;
        }
        changes.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}

/// Lists the directory until it has changed often enough meanwhile, or `over`.
fn list_again(dir: &Path, count: usize, changes: &AtomicUsize, over: impl Fn() -> bool) -> Result<usize> {
    const LISTINGS: usize = 3;
    const CHANGES: usize = 50;
    let mut listings = 0;
    while !over() && (listings < LISTINGS || changes.load(Ordering::Relaxed) < CHANGES) {
        let mut seen = vec![0_u32; count];
        for entry in fs::read_dir(dir)? {
            let name = entry?.file_name().into_string().map_err(|name| anyhow::anyhow!("{name:?}"))?;
            if let Some(n) = name.strip_prefix('f') {
                seen[n.parse::<usize>()?] += 1;
            }
        }
        let wrong: Vec<_> = (0..count).filter(|n| seen[*n] != 1).map(|n| (n, seen[n])).take(10).collect();
        ensure!(wrong.is_empty(), "listing {listings}: (file, times seen): {wrong:?}");
        listings += 1;
    }
    Ok(listings)
}

/// Prints the memory of the first mount's client.
fn print_memory(stack: &Stack, when: &str) -> Result<()> {
    let mount = &stack.clients[0];
    let pid = if mount.supervised { mount.client()? } else { mount.child.pid().context("the client has ended")? };
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let mib = |name: &str| -> Result<u64> {
        let kib = status.lines().find_map(|line| line.strip_prefix(name)?.strip_suffix("kB"));
        Ok(kib.context("no memory in the status")?.trim().parse::<u64>()? >> 10)
    };
    println!("  client {when}: {} MiB resident, {} MiB at most", mib("VmRSS:")?, mib("VmHWM:")?);
    Ok(())
}

/// The long form, with all figures beside those of the local file system:
/// `FUSEFS_LARGE_DIRECTORY=1000000 cargo test -p fusefs-chaos-tests --test cluster odd::a_listing -- --nocapture`.
/// Checks: SEMANTICS listings.
#[test]
#[ignore = "full: fills a large directory"]
fn a_listing_of_a_large_directory_shows_each_entry_once_while_others_change() -> Result<()> {
    let (count, whole) = (large()?, std::env::var_os("FUSEFS_LARGE_DIRECTORY").is_some());
    let stack = stack("large")?;
    let (dir, theirs) = (stack.at(0).join("d"), stack.at(1).join("d"));
    fs::create_dir(&dir)?;
    print_memory(&stack, "at the start")?;
    measure(&dir, count, false)?;
    print_memory(&stack, "after ls -l")?;
    let (stop, changes) = (AtomicBool::new(false), AtomicUsize::new(0));
    let listings = std::thread::scope(|s| -> Result<usize> {
        let changing = s.spawn(|| churn(&theirs, &stop, &changes));
        let listings = list_again(&dir, count, &changes, || changing.is_finished());
        stop.store(true, Ordering::Relaxed);
        changing.join().map_err(|_| anyhow::anyhow!("the other mount's thread panicked"))??;
        listings
    })?;
    println!("  {} files came and went during {listings} listings", changes.load(Ordering::Relaxed));
    let counted = timed("counted by metanodes", count, || {
        let text = stack.fusefs(&["du", "--json", &dir.display().to_string()])?;
        let sum: serde_json::Value = serde_json::from_str(&text)?;
        sum["files"].as_u64().context(text)
    })?;
    ensure!(counted >= count as u64, "fusefs du has found {counted} of {count} files");
    timed("counted by du -s", count, || sh(&dir, "du", &["-s", "."]))?;
    if whole {
        timed("removed (rm -r)", count, || Ok(fs::remove_dir_all(&dir)?))?;
        print_memory(&stack, "after rm -r")?;
        let local = scratch()?;
        let dir = local.path().join("d");
        fs::create_dir(&dir)?;
        measure(&dir, count, true)?;
    }
    Ok(())
}
