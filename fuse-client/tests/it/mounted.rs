//! Real mounts, with the partition of `cluster.rs` behind them, on our own transport in both recovery modes and on
//! fuser. Needs /dev/fuse and root.

use crate::cluster::{Client, Cluster};
use crate::kmount::Kept;
use crate::rng::delegates;
use crate::workload::{Endings, Op, SystemCalls, Workload, assert_same, sequences, tree_of_directory};
use fusefs_fuse_client::VfsSettings;
use fusefs_fuse_client::fuse::kernel::{InitOptions, Locks, Serving};
use fusefs_fuse_client::fuse::{Mounted, mount, mount_filesystem, passthrough};
use fusefs_mount_host::{
    counts::MountOperation,
    point::{MountError, MountSettings, Unmounter, mountinfo},
};
use std::io::{Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

pub fn needs_fuse() {
    let device = std::fs::OpenOptions::new().read(true).write(true).open("/dev/fuse");
    assert!(
        device.is_ok() && nix::unistd::geteuid().is_root(),
        "needs /dev/fuse and root; run it through scripts/test"
    );
}

/// What speaks with the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    Fuser,
    Resend,
    Slots,
}

const TRANSPORTS: [Transport; 3] = [Transport::Resend, Transport::Slots, Transport::Fuser];

enum AnyMount {
    Fuser(Mounted),
    Own(Kept, Option<Serving>),
}

impl AnyMount {
    fn new(transport: Transport, client: &Client, dir: &Path, runtime: &tokio::runtime::Handle) -> AnyMount {
        if transport == Transport::Fuser {
            let mut settings = MountSettings::new(dir, "fusefs#test");
            settings.fuser = true;
            return AnyMount::Fuser(mount(&settings, client.vfs.clone(), runtime.clone()).unwrap());
        }
        let options = InitOptions { locks: true, callers: false };
        let kept = Kept::mount_with(dir, transport == Transport::Slots, options).unwrap();
        let locks: Arc<dyn Locks> = client.vfs.clone();
        let serving = kept.serve_with(client.vfs.clone(), runtime.clone(), false, |s| s.locks = Some(locks));
        client.vfs.set_kernel_caches(Arc::new(serving.notifier()));
        AnyMount::Own(kept, Some(serving))
    }
    fn unmount(&mut self) -> std::io::Result<()> {
        match self {
            AnyMount::Fuser(m) => {
                // Children that other tests start have our files open for a moment.
                crate::kmount::unmount(m.mountpoint())?;
                m.wait_timeout(crate::kmount::DEADLINE).then_some(()).ok_or(std::io::ErrorKind::TimedOut.into())
            }
            AnyMount::Own(kept, serving) => {
                let serving = serving.take().unwrap();
                // Not after the unmount: the kernel does not wait for the replies to its last RELEASEs.
                assert_eq!(serving.stats().late_replies.load(Relaxed), 0);
                kept.unmount()?;
                assert_eq!(serving.stats().dropped_replies.load(Relaxed), 0);
                serving.wait()
            }
        }
    }
}

/// A runtime, a mount of one partition on it, and a directory to mount on.
pub struct Rig {
    transport: Transport,
    mounted: Option<AnyMount>,
    pub cluster: Arc<Cluster>,
    dir: tempfile::TempDir,
    pub runtime: tokio::runtime::Runtime,
    _journal: Option<tempfile::TempDir>,
}

impl Rig {
    fn new(transport: Transport) -> Rig {
        Rig::with(transport, false, |_| {})
    }
    /// `delegates`: the mount acknowledges changes of names locally.
    pub fn with(transport: Transport, delegates: bool, change: impl FnOnce(&mut VfsSettings)) -> Rig {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let inside = runtime.enter();
        let cluster = Cluster::new();
        cluster.raise();
        let _journal = delegates.then(|| cluster.delegate());
        let client = cluster.client_with(change);
        drop(inside);
        let dir = tempfile::tempdir().unwrap();
        let mounted = AnyMount::new(transport, &client, dir.path(), runtime.handle());
        Rig { transport, mounted: Some(mounted), cluster, dir, runtime, _journal }
    }
    pub fn path(&self) -> &Path {
        self.dir.path()
    }
    /// A second kernel's view of the same volume.
    fn second(&self) -> (AnyMount, tempfile::TempDir) {
        self.second_with(|_| {})
    }
    fn second_with(&self, change: impl FnOnce(&mut VfsSettings)) -> (AnyMount, tempfile::TempDir) {
        let inside = self.runtime.enter();
        let client = self.cluster.client_with(change);
        drop(inside);
        let dir = tempfile::tempdir().unwrap();
        (AnyMount::new(self.transport, &client, dir.path(), self.runtime.handle()), dir)
    }
    /// Validities end for our caches; the kernel's own clock runs on its own.
    fn pass(&self) {
        self.cluster.clock.advance_ms(1001);
    }
    pub fn unmount(&mut self) {
        self.mounted.as_mut().unwrap().unmount().unwrap();
        self.mounted = None;
    }
}

#[test]
fn the_kernel_gets_a_file_system() {
    needs_fuse();
    TRANSPORTS.iter().for_each(|t| the_kernel_gets_a_file_system_on(*t));
}

fn the_kernel_gets_a_file_system_on(transport: Transport) {
    let mut rig = Rig::new(transport);
    let root = rig.path().to_path_buf();
    let line = mountinfo::at(&mountinfo::read().unwrap(), &root).cloned().unwrap();
    assert_eq!((&*line.kind, &*line.source), ("fuse.fusefs", "fusefs#test"));
    let read_ahead = std::fs::read_to_string(format!("/sys/class/bdi/{}/read_ahead_kb", line.device)).unwrap();
    assert_eq!(read_ahead.trim(), "1024", "{transport:?}");

    let mut f = std::fs::OpenOptions::new().read(true).write(true).create_new(true).open(root.join("f")).unwrap();
    let data: Vec<u8> = (0..3_000_000u32).map(|i| (i / 7) as u8).collect();
    f.write_all(&data).unwrap();
    assert_eq!(f.metadata().unwrap().len(), 3_000_000);
    f.sync_all().unwrap();
    f.seek(SeekFrom::Start(0)).unwrap();
    let mut back = Vec::new();
    f.read_to_end(&mut back).unwrap();
    assert!(back == data);
    std::fs::remove_file(root.join("f")).unwrap();
    f.write_all_at(b"orphan", 0).unwrap();
    let mut six = [0; 6];
    f.read_exact_at(&mut six, 0).unwrap();
    assert_eq!((&six, f.metadata().unwrap().nlink()), (b"orphan", 0));
    drop(f);

    let mut log = std::fs::OpenOptions::new().append(true).create(true).open(root.join("log")).unwrap();
    log.write_all(b"one ").unwrap();
    log.write_all(b"two").unwrap();
    drop(log);
    assert_eq!(std::fs::read(root.join("log")).unwrap(), b"one two");
    nix::unistd::mkfifo(&root.join("fifo"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    std::os::unix::fs::symlink("log", root.join("sym")).unwrap();
    assert_eq!(std::fs::read(root.join("sym")).unwrap(), b"one two");
    assert!(nix::sys::statvfs::statvfs(&root).unwrap().blocks() > 0);
    assert_eq!(std::fs::metadata(&root).unwrap().ino(), 1);
    rig.unmount();
    assert!(mountinfo::at(&mountinfo::read().unwrap(), &root).is_none());
    assert_eq!(rig.cluster.usage().orphans, 0);
}

/// The kernel asks for a mebibyte at a time. With its usual read-ahead it would ask 64 times.
#[test]
fn a_file_is_read_in_requests_of_a_mebibyte() {
    needs_fuse();
    let mut rig = Rig::new(Transport::Resend);
    let data = vec![7; 8 << 20];
    let inside = rig.runtime.enter();
    let other = rig.cluster.client();
    drop(inside);
    rig.runtime.block_on(other.put("big", &data)).unwrap();
    assert!(std::fs::read(rig.path().join("big")).unwrap() == data);
    let Some(AnyMount::Own(_, Some(serving))) = &rig.mounted else { panic!("mounted on our own transport") };
    let reads = serving.stats().times[MountOperation::Read as usize].read().count();
    assert!(reads <= 16, "{reads} requests for 8 MiB");
    rig.unmount();
}

#[test]
fn a_small_write_is_one_request() {
    needs_fuse();
    let mut rig = Rig::new(Transport::Resend);
    let mut file = std::fs::File::create(rig.path().join("f")).unwrap();
    (0..100).for_each(|_| file.write_all(&[7; 100]).unwrap());
    drop(file);
    let Some(AnyMount::Own(_, Some(serving))) = &rig.mounted else { panic!("mounted on our own transport") };
    let asked = serving.stats().times[MountOperation::Xattr as usize].read().count();
    assert!(asked <= 5, "{asked} requests for extended attributes");
    rig.unmount();
}

/// What only our own transport can say: birth times, masks, permission checks with access control lists asked for.
/// Checks: PROTOCOL 43.
#[test]
fn the_negotiated_extras_work() {
    use std::os::unix::process::CommandExt;
    needs_fuse();
    let mut rig = Rig::new(Transport::Resend);
    let at = |name: &str| rig.path().join(name);
    std::fs::set_permissions(rig.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    std::fs::write(at("f"), b"x").unwrap();
    assert!(std::fs::metadata(at("f")).unwrap().created().is_ok());
    let shell = format!("umask 027; cd {}; mkdir d; : > g; mkfifo p", rig.path().display());
    assert!(std::process::Command::new("sh").arg("-c").arg(shell).status().unwrap().success());
    let mode = |name: &str| std::fs::metadata(at(name)).unwrap().mode() & 0o7777;
    assert_eq!((mode("d"), mode("g"), mode("p")), (0o750, 0o640, 0o640));
    let may_read = |name: &str, gid: u32| {
        let mut cat = std::process::Command::new("cat");
        cat.arg(at(name)).uid(12345).gid(gid).stderr(std::process::Stdio::null());
        cat.status().unwrap().success()
    };
    nix::unistd::chown(&at("g"), None, Some(nix::unistd::Gid::from_raw(777))).unwrap();
    assert!(may_read("f", 12345) && may_read("g", 777) && !may_read("g", 12345));
    rig.unmount();
}

/// What the kernel leaves to us, or does not tell: privileges behind its page cache, locks of open files, times and
/// mappings, directories that are gone.
/// Checks: SEMANTICS timestamps, removed-directories, set-id-bits.
#[test]
fn the_kernels_gaps_are_filled() {
    use std::os::unix::process::CommandExt;
    needs_fuse();
    let mut rig = Rig::new(Transport::Resend);
    let at = |name: &str| rig.path().join(name);
    std::fs::set_permissions(rig.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();

    std::fs::write(at("g"), b"x").unwrap();
    let set = || std::fs::set_permissions(at("g"), std::os::unix::fs::PermissionsExt::from_mode(0o6777)).unwrap();
    let path = at("g").display().to_string();
    for script in ["echo >>$G", "echo >$G", "truncate -s 9 $G", "dd if=/dev/zero of=$G bs=1 count=1 conv=notrunc"] {
        set();
        let mut sh = std::process::Command::new("sh");
        sh.arg("-c").arg(script).env("G", &path).uid(12345).gid(12345).stderr(std::process::Stdio::null());
        assert!(sh.status().unwrap().success());
        assert_eq!(std::fs::metadata(at("g")).unwrap().mode() & 0o7777, 0o777, "{script}");
    }

    let open = |name: &str| std::fs::File::options().read(true).write(true).create(true).truncate(false).open(at(name));
    let dates =
        std::fs::FileTimes::new().set_modified(std::time::UNIX_EPOCH + std::time::Duration::from_secs(1_000_000_000));
    let f = open("mapped").unwrap();
    f.set_len(4096).unwrap();
    store_mapped(&f, || f.set_times(dates).unwrap());
    drop(f);
    let (mut other, dir) = rig.second_with(|s| s.attr_validity = std::time::Duration::ZERO);
    let seen = std::fs::metadata(dir.path().join("mapped")).unwrap();
    assert_eq!((seen.mtime(), std::fs::read(dir.path().join("mapped")).unwrap()[7]), (1_000_000_000, 9));

    std::fs::create_dir(at("stood")).unwrap();
    let d = std::fs::File::open(dir.path().join("stood")).unwrap();
    std::fs::remove_dir(at("stood")).unwrap();
    assert_eq!(d.metadata().unwrap().nlink(), 0);
    let inside = format!("/proc/self/fd/{}/new", std::os::fd::AsRawFd::as_raw_fd(&d));
    assert_eq!(std::fs::File::create(inside).unwrap_err().raw_os_error(), Some(libc::ENOENT));
    drop(d);
    other.unmount().unwrap();
    rig.unmount();
}

/// Stores one byte through a shared mapping. `then`: before the end of the mapping, at which the kernel writes it back.
#[allow(unsafe_code)]
fn store_mapped(f: &std::fs::File, then: impl FnOnce()) {
    let fd = std::os::fd::AsRawFd::as_raw_fd(f);
    // SAFETY: a new mapping of a file of one page, used here only.
    unsafe {
        let at = libc::mmap(std::ptr::null_mut(), 4096, libc::PROT_READ | libc::PROT_WRITE, libc::MAP_SHARED, fd, 0);
        assert_ne!(at, libc::MAP_FAILED);
        at.cast::<u8>().add(7).write_volatile(9);
        then();
        libc::munmap(at, 4096);
    }
}

/// The stored byte is in no file yet when its lock goes: only the kernel has it.
/// Checks: SEMANTICS data-under-a-lock.
#[test]
fn a_store_into_a_mapping_under_a_lock_is_read_on_another_mount_under_the_next() {
    needs_fuse();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let inside = runtime.enter();
    let cluster = Cluster::new();
    let clients = [cluster.client(), cluster.client()];
    drop(inside);
    let mounts = clients.map(|client| {
        let dir = tempfile::tempdir().unwrap();
        let kept = Kept::mount_with(dir.path(), false, InitOptions { locks: true, callers: false }).unwrap();
        let locks: Arc<dyn Locks> = client.vfs.clone();
        let serving = kept.serve_with(client.vfs.clone(), runtime.handle().clone(), false, |s| s.locks = Some(locks));
        client.vfs.set_kernel_caches(Arc::new(serving.notifier()));
        (kept, serving, dir)
    });
    let lock = |f: &std::fs::File, kind: i32| {
        let whole = libc::flock { l_type: kind as i16, l_whence: 0, l_start: 0, l_len: 0, l_pid: 0 };
        nix::fcntl::fcntl(f, nix::fcntl::FcntlArg::F_OFD_SETLK(&whole)).unwrap();
    };
    std::fs::write(mounts[0].2.path().join("f"), [0u8; 4096]).unwrap();
    let files = [0, 1].map(|i| {
        let path = mounts[i].2.path().join("f");
        std::fs::File::options().read(true).write(true).open(path).unwrap()
    });
    let byte = || {
        let mut page = [0; 8];
        files[1].read_exact_at(&mut page, 0).unwrap();
        page[7]
    };
    assert_eq!(byte(), 0);
    lock(&files[0], libc::F_WRLCK);
    store_mapped(&files[0], || {
        lock(&files[0], libc::F_UNLCK);
        lock(&files[1], libc::F_WRLCK);
        assert_eq!(byte(), 9);
        lock(&files[1], libc::F_UNLCK);
    });
    drop(files);
    for (mut kept, serving, _dir) in mounts {
        kept.unmount().unwrap();
        serving.wait().unwrap();
    }
}

/// Opens a file, locks it and closes it, several times; the kernel may give each the same lock owner.
/// Checks: SEMANTICS lock-release.
#[test]
fn a_lock_of_an_open_file_goes_with_it() {
    needs_fuse();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let inside = runtime.enter();
    let (cluster, dir) = (Cluster::new(), tempfile::tempdir().unwrap());
    let client = cluster.client();
    drop(inside);
    let mut kept = Kept::mount_with(dir.path(), false, InitOptions { locks: true, callers: false }).unwrap();
    let locks: Arc<dyn Locks> = client.vfs.clone();
    let serving = kept.serve_with(client.vfs.clone(), runtime.handle().clone(), false, |s| s.locks = Some(locks));
    let open = |name: &str| {
        let mut how = std::fs::File::options();
        how.read(true).write(true).create(true).truncate(false).open(dir.path().join(name)).unwrap()
    };
    let lock = |f: &std::fs::File| {
        let whole = libc::flock { l_type: libc::F_WRLCK as i16, l_whence: 0, l_start: 0, l_len: 0, l_pid: 0 };
        nix::fcntl::fcntl(f, nix::fcntl::FcntlArg::F_OFD_SETLK(&whole))
    };
    let mut kept_open = Vec::new();
    for round in 0..3 {
        let f = open("f");
        // The file before this one ends when its release has been served.
        let end = tokio::time::Instant::now() + crate::kmount::DEADLINE;
        while let Err(e) = lock(&f) {
            assert!(e == nix::errno::Errno::EAGAIN && tokio::time::Instant::now() < end, "round {round}: {e}");
            std::thread::yield_now();
        }
        assert!(lock(&open("f")).is_err(), "it is held");
        drop(f);
        // So that the next file does not get the address of this one.
        kept_open.extend((0..8).map(|i| open(&format!("other{i}"))));
    }
    drop(kept_open);
    kept.unmount().unwrap();
    serving.wait().unwrap();
}

/// Checks: PROTOCOL 46; SEMANTICS posix.
#[test]
fn random_operations_through_the_kernel_do_what_a_local_directory_does() {
    needs_fuse();
    let (seeds, mut endings) = (sequences(30), Endings::default());
    for seed in seeds.iter().copied() {
        let transport = TRANSPORTS[(seed - 1) as usize % TRANSPORTS.len()];
        // fuser keeps locks to its mount, and refuses access control lists.
        let is_own = transport != Transport::Fuser;
        // Two mounts that take turns must remember nothing: no test can push the clock of a kernel.
        let in_turn = is_own && seed.is_multiple_of(2);
        let settings = |s: &mut VfsSettings| {
            if in_turn {
                (s.attr_validity, s.exact_names) = (Default::default(), true);
            }
        };
        // The attributes of a delegated directory reach others some milliseconds later.
        let mut rig = Rig::with(transport, is_own && !in_turn && delegates(seed, 5), settings);
        let (mut other, second) = rig.second_with(settings);
        let dir = tempfile::tempdir().unwrap();
        let (mut work, mut ours, mut local) = (Workload::new(seed), SystemCalls::default(), SystemCalls::default());
        for _ in 0..work.steps() {
            let (op, at) = (work.op(), if in_turn && work.rng.below(2) == 0 { second.path() } else { rig.path() });
            if is_own || !op.is_acl() {
                let got = ours.run(at, &op);
                endings.note(&op, &got);
                work.judge(&op, &got, &local.run(dir.path(), &op));
            }
            if work.rng.below(50) == 0 {
                rig.pass();
            }
        }
        drop(ours);
        std::fs::File::open(rig.path()).unwrap().sync_all().unwrap();
        let want = tree_of_directory(dir.path());
        assert_same(seed, &tree_of_directory(rig.path()), &want);
        assert_same(seed, &tree_of_directory(second.path()), &want);
        other.unmount().unwrap();
        rig.unmount();
    }
    endings.assert_varied(seeds.len());
}

/// Checks: SEMANTICS close-to-open, replaced-files.
#[test]
fn two_mounts_are_close_to_open_consistent() {
    needs_fuse();
    TRANSPORTS.iter().for_each(|t| two_mounts_are_close_to_open_consistent_on(*t));
}

fn two_mounts_are_close_to_open_consistent_on(transport: Transport) {
    let mut rig = Rig::new(transport);
    let (mut other, dir) = rig.second();
    let (a, b) = (rig.path().join("f"), dir.path().join("f"));
    std::fs::write(&a, b"first").unwrap();
    assert_eq!(std::fs::read(&b).unwrap(), b"first");
    for i in 0..30u8 {
        // Same size, so that only the version tells; no waiting: open has to ask.
        let (w, r) = if i % 2 == 0 { (&b, &a) } else { (&a, &b) };
        std::fs::OpenOptions::new().write(true).open(w).unwrap().write_all_at(&[i; 5], 0).unwrap();
        assert_eq!(std::fs::read(r).unwrap(), [i; 5], "round {i}");
    }
    if transport != Transport::Fuser {
        // Its own replies are never stale, so that what it shows is what there is.
        let (mut exact, at) = rig.second_with(|s| {
            (s.attr_validity, s.exact_names) = (Default::default(), true);
        });
        sizes_and_names_are_those_of_the_open(rig.path(), at.path());
        exact.unmount().unwrap();
    }
    // A name that this kernel remembers as absent and the other one has made: the kernel looks again.
    let (new_a, new_b) = (rig.path().join("new"), dir.path().join("new"));
    assert!(!new_a.exists());
    std::fs::write(&new_b, b"theirs").unwrap();
    let mut f = std::fs::OpenOptions::new().create(true).append(true).read(true).open(&new_a).unwrap();
    f.write_all(b" and ours").unwrap();
    drop(f);
    assert_eq!(std::fs::read(&new_b).unwrap(), b"theirs and ours");
    other.unmount().unwrap();
    rig.unmount();
}

/// No waiting here either: the kernel of `a` still trusts what it was told a moment ago.
fn sizes_and_names_are_those_of_the_open(a: &Path, b: &Path) {
    std::fs::write(a.join("sized"), b"").unwrap();
    for i in 0..10 {
        let text = format!("{i:0>len$}", len = 1 + i * 7 % 23);
        assert_ne!(std::fs::metadata(a.join("sized")).unwrap().len(), text.len() as u64);
        std::fs::write(b.join("sized"), &text).unwrap();
        let mut f = std::fs::File::open(a.join("sized")).unwrap();
        let mut seen = String::new();
        f.read_to_string(&mut seen).unwrap();
        assert_eq!(seen, text);
        let (theirs, ours) = (std::fs::metadata(b.join("sized")).unwrap(), f.metadata().unwrap());
        assert_eq!((ours.len(), ours.modified().unwrap()), (theirs.len(), theirs.modified().unwrap()));
    }
    for (i, held) in [false, true, false, true, false, true].into_iter().enumerate() {
        std::fs::write(a.join("name"), b"old").unwrap();
        let _held = held.then(|| std::fs::File::open(a.join("name")).unwrap());
        let old = std::fs::metadata(a.join("name")).unwrap().ino();
        std::fs::write(b.join("next"), b"new").unwrap();
        if i % 2 == 0 {
            // The old file keeps a name.
            std::fs::hard_link(b.join("name"), b.join(format!("kept{i}"))).unwrap();
        }
        std::fs::rename(b.join("next"), b.join("name")).unwrap();
        assert_eq!(std::fs::read(a.join("name")).unwrap(), b"new", "replaced, round {i}");
        std::fs::remove_file(b.join("name")).unwrap();
        std::fs::write(a.join("name"), b"ours").unwrap();
        assert_eq!(std::fs::read(b.join("name")).unwrap(), b"ours", "what was written is not lost, round {i}");
        assert_ne!(std::fs::metadata(a.join("name")).unwrap().ino(), old);
    }
    // By way of /proc it is the file itself that is meant.
    let f = std::fs::File::options().read(true).write(true).open(a.join("name")).unwrap();
    std::fs::remove_file(b.join("name")).unwrap();
    let link = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&f));
    std::fs::File::options().write(true).open(link).unwrap().write_all(b"OU").unwrap();
    let mut text = [0; 4];
    f.read_exact_at(&mut text, 0).unwrap();
    assert_eq!(&text, b"OUrs");
}

#[test]
fn large_directories_and_direct_io_pass_the_kernel() {
    needs_fuse();
    TRANSPORTS.iter().for_each(|t| large_directories_and_direct_io_pass_the_kernel_on(*t));
}

fn large_directories_and_direct_io_pass_the_kernel_on(transport: Transport) {
    let mut rig = Rig::new(transport);
    let d = rig.path().join("d");
    std::fs::create_dir(&d).unwrap();
    for i in 0..2500 {
        std::fs::File::create_new(d.join(format!("f{i}"))).unwrap();
    }
    let mut names: Vec<_> = std::fs::read_dir(&d).unwrap().map(|e| e.unwrap().file_name()).collect();
    names.sort();
    names.dedup();
    assert_eq!(names.len(), 2500);
    // Caches that have dropped an entry before the kernel takes it must not lose the name.
    let (mut other, dir) = rig.second_with(|s| (s.inodes, s.dentries) = (16, 16));
    assert_eq!(std::fs::read_dir(dir.path().join("d")).unwrap().count(), 2500);
    assert!(std::fs::read_dir(dir.path().join("d")).unwrap().all(|e| e.unwrap().metadata().unwrap().is_file()));
    other.unmount().unwrap();
    std::fs::remove_dir_all(&d).unwrap();

    let file = rig.path().join("direct");
    let f = std::fs::OpenOptions::new().write(true).create(true).custom_flags(libc::O_DIRECT).open(&file).unwrap();
    let layout = vec![5u8; (1 << 20) + 4096];
    let at = layout.as_ptr().align_offset(4096);
    assert_eq!(f.write_at(&layout[at..at + (1 << 20)], 4096).unwrap(), 1 << 20);
    drop(f);
    let bytes = std::fs::read(&file).unwrap();
    assert!(bytes.len() == (1 << 20) + 4096 && bytes[..4096] == [0; 4096] && bytes[4096..].iter().all(|b| *b == 5));
    rig.unmount();
}

#[test]
fn wrong_mount_points_are_refused_with_a_reason() {
    needs_fuse();
    let rig = Rig::new(Transport::Fuser);
    let again = |path: &Path| {
        let fs = passthrough::Passthrough::new("/nonexistent");
        mount_filesystem(&MountSettings::new(path, "x"), fs).map(|_| ()).unwrap_err()
    };
    let busy = again(rig.path());
    assert!(matches!(busy, MountError::Busy { .. }), "{busy}");
    assert!(busy.to_string().contains("fusefs#test"), "{busy}");
    let missing = again(&rig.path().join("no/such"));
    assert!(matches!(missing, MountError::Missing(_)), "{missing}");
    let file = tempfile::NamedTempFile::new().unwrap();
    let not_dir = again(file.path());
    assert!(matches!(not_dir, MountError::NotADirectory(_)), "{not_dir}");
    // A busy mount stays mounted.
    let mut rig = rig;
    let held = std::fs::File::create(rig.path().join("held")).unwrap();
    assert!(Unmounter::new(rig.path()).unmount().is_err());
    assert!(rig.path().join("held").exists());
    drop(held);
    rig.unmount();
}

#[test]
fn the_passthrough_shows_its_directory() {
    needs_fuse();
    let (base, point) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let fs = passthrough::Passthrough::new(base.path());
    let mut mounted = mount_filesystem(&MountSettings::new(point.path(), "floor"), fs).unwrap();
    let local = tempfile::tempdir().unwrap();
    let (mut work, mut calls) = (Workload::new(5), SystemCalls::default());
    for _ in 0..600 {
        // It says that it knows one name per file, plain renames only, and nothing but names and bytes.
        let op = work.op();
        let is_name = op.makes().is_some() || matches!(op, Op::Unlink(_) | Op::Rmdir(_) | Op::Rename(..));
        if is_name || matches!(op, Op::Write(..) | Op::Read(_) | Op::Truncate(..) | Op::Chmod(..) | Op::Utimens(..)) {
            work.judge(&op, &calls.run(point.path(), &op), &calls.run(local.path(), &op));
        }
    }
    let want = tree_of_directory(local.path());
    assert_same(5, &tree_of_directory(base.path()), &want);
    mounted.unmount().unwrap();
}

#[test]
fn a_dead_mount_is_detached_before_mounting() {
    needs_fuse();
    let dir = tempfile::tempdir().unwrap();
    // A connection whose device is closed at once is dead.
    let device = std::fs::OpenOptions::new().read(true).write(true).open("/dev/fuse").unwrap();
    let fd = std::os::fd::AsRawFd::as_raw_fd(&device);
    let options = format!("fd={fd},rootmode=40000,user_id=0,group_id=0");
    let flags = nix::mount::MsFlags::empty();
    nix::mount::mount(Some("dead"), dir.path(), Some("fuse.fusefs"), flags, Some(options.as_str())).unwrap();
    drop(device);
    assert_eq!(std::fs::metadata(dir.path()).unwrap_err().raw_os_error(), Some(libc::ENOTCONN));
    let base = tempfile::tempdir().unwrap();
    std::fs::write(base.path().join("alive"), b"").unwrap();
    let fs = passthrough::Passthrough::new(base.path());
    let mut mounted = mount_filesystem(&MountSettings::new(dir.path(), "live"), fs).unwrap();
    assert!(dir.path().join("alive").exists());
    mounted.unmount().unwrap();
}
