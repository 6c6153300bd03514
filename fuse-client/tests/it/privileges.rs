//! Set-id bits and capabilities of files that change. `chaos-tests/guest/privileges.py` has each system call.

use crate::{cluster::Cluster, kmount::Kept, mounted::needs_fuse};
use bytes::Bytes;
use fusefs_fuse_client::{
    fuse::kernel::InitOptions,
    vfs::{Change, VfsSettings},
};
use fusefs_types::{FsError, ops::XattrMode};
use std::{
    fs::{self, File},
    io::Write,
    os::unix::process::CommandExt,
    process::Command,
    sync::atomic::Ordering::Relaxed,
};

const CAPABILITY: Bytes = Bytes::from_static(b"security.capability");

fn mode(mode: u16) -> Change {
    Change { mode: Some(mode), ..Change::default() }
}

/// Checks: SEMANTICS set-id-bits.
#[test]
fn a_mount_clears_bits_that_were_set_while_the_file_was_open() {
    needs_fuse();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    let (_inside, dir) = (runtime.enter(), tempfile::tempdir().unwrap());
    let cluster = Cluster::new();
    let (here, there) = (cluster.client(), cluster.client());
    let mut kept = Kept::mount_with(dir.path(), false, InitOptions::default()).unwrap();
    let serving = kept.serve(here.vfs.clone(), runtime.handle().clone(), false);
    let set_there = |name: &str| {
        runtime.block_on(there.set(name, mode(0o6777))).unwrap();
        cluster.clock.advance_ms(1001);
    };
    let mode_there = |name: &str| runtime.block_on(cluster.client().walk(name)).unwrap().mode;

    for (name, call) in [("written", "syswrite STDOUT, 'y'"), ("cut", "truncate STDOUT, 0")] {
        let mut file = File::create(dir.path().join(name)).unwrap();
        file.write_all(b"x").and_then(|()| file.sync_all()).unwrap();
        set_there(name);
        let mut stranger = Command::new("perl");
        stranger.args(["-e", &format!("{call} or die $!")]).uid(12345).gid(12345).stdout(file);
        assert!(stranger.status().unwrap().success());
        assert_eq!(mode_there(name), 0o777, "{name}");
    }

    runtime.block_on(there.put("roots", b"x")).unwrap();
    let ino = runtime.block_on(here.walk("roots")).unwrap().ino;
    set_there("roots");
    runtime.block_on(here.vfs.getattr(&here.rq(), ino)).unwrap();
    fs::write(dir.path().join("roots"), b"y").unwrap();
    assert_eq!(mode_there("roots"), 0o6777, "root keeps bits that were there when it opened the file");
    kept.unmount().unwrap();
    serving.wait().unwrap();
}

#[tokio::test]
async fn a_write_that_has_cleared_privileges_is_replayed_after_a_reboot() {
    let cluster = Cluster::new();
    let (journal, copy, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap(), cluster.client());
    let ino = other.put("f", b"old").await.unwrap();
    other.set("f", mode(0o6777)).await.unwrap();
    other.vfs.setxattr(&other.rq(), ino, CAPABILITY, "cap".into(), XattrMode::Any).await.unwrap();
    *cluster.journal.lock() = Some(journal.path().into());
    let first = cluster.client();
    let (fh, rq) = (first.open("f", libc::O_WRONLY).await.unwrap().1, first.rq());
    rq.kill_privileges();
    first.vfs.write(&rq, ino, fh, 0, "new".into(), libc::O_WRONLY).await.unwrap();
    first.meta.cut(true);

    for file in fs::read_dir(journal.path()).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), copy.path().join(file.file_name())).unwrap();
    }
    *cluster.journal.lock() = Some(copy.path().into());
    cluster.rebooted.store(true, Relaxed);
    let next = cluster.successor_with(&first, |_| {});
    assert_eq!(next.get("f").await.unwrap(), b"new");
    assert_eq!(next.walk("f").await.unwrap().mode, 0o777);
}

#[tokio::test]
async fn chown_through_nfs_drops_capabilities_and_a_chown_of_nothing_clears_no_bit() {
    let cluster = Cluster::new();
    let a = cluster.client();
    let ino = a.put("f", b"x").await.unwrap();
    a.set("f", mode(0o4755)).await.unwrap();
    a.vfs.setxattr(&a.rq(), ino, CAPABILITY, "cap".into(), XattrMode::Any).await.unwrap();
    let mut rq = a.rq();
    rq.kill_privileges();
    assert_eq!(a.vfs.setattr(&rq, ino, Change::default()).await.unwrap().0.mode, 0o4755);
    rq.by_handle = true;
    let (attr, _) = a.vfs.setattr(&rq, ino, Change { uid: Some(7), ..Change::default() }).await.unwrap();
    assert_eq!((attr.mode, a.vfs.getxattr(&a.rq(), ino, CAPABILITY).await), (0o755, Err(FsError::NoData)));
}

/// The cached attributes from the time of the open are gone, so the handle must tell which bits are new.
/// Checks: SEMANTICS set-id-bits.
#[tokio::test]
async fn bits_that_were_set_while_the_file_was_open_are_cleared_after_a_restart_and_after_an_eviction() {
    for is_restart in [true, false] {
        let cluster = Cluster::new();
        let there = cluster.client();
        *cluster.handles.lock() = Some(tempfile::tempfile().unwrap());
        let small = |settings: &mut VfsSettings| settings.inodes = 16;
        let mut here = cluster.client_with(small);
        // The file, its mode at the open, how it is opened first, and its mode after the write.
        let cases = [
            ("set-later", 0o777, libc::O_WRONLY, 0o777),
            ("set-earlier", 0o6777, libc::O_WRONLY, 0o6777),
            ("only-read", 0o777, libc::O_RDONLY, 0o6777),
        ];
        let mut handles = Vec::new();
        for (name, at_open, flags, _) in cases {
            there.put(name, b"x").await.unwrap();
            there.set(name, mode(at_open)).await.unwrap();
            handles.push(here.open(name, flags).await.unwrap());
            there.set(name, mode(0o6777)).await.unwrap();
        }
        if is_restart {
            here = cluster.successor_with(&here, small);
        } else {
            for n in 0..100 {
                here.put(&n.to_string(), b"").await.unwrap();
            }
        }
        for ((name, _, flags, expected), opened) in cases.into_iter().zip(handles) {
            let (ino, fh) =
                if flags == libc::O_RDONLY { here.open(name, libc::O_WRONLY).await.unwrap() } else { opened };
            here.vfs.write(&here.rq(), ino, fh, 0, "y".into(), libc::O_WRONLY).await.unwrap();
            cluster.clock.advance_ms(1001);
            assert_eq!(there.walk(name).await.unwrap().mode, expected, "{name}, restart: {is_restart}");
        }
    }
}

#[tokio::test]
async fn bits_that_this_mount_sets_on_an_open_file_stay() {
    let cluster = Cluster::new();
    let a = cluster.client();
    a.put("f", b"x").await.unwrap();
    let (ino, fh) = a.open("f", libc::O_WRONLY).await.unwrap();
    a.set("f", mode(0o4755)).await.unwrap();
    a.vfs.write(&a.rq(), ino, fh, 0, "y".into(), libc::O_WRONLY).await.unwrap();
    assert_eq!(cluster.client().walk("f").await.unwrap().mode, 0o4755);
}
