//! Files that another mount extends while they are open here. The zeroes that pad the kernel's last page must never be
//! read or stored as data.

use super::{SOON, two_mounts};
use crate::{
    backup::start_far,
    mount::{page_cache::store_mapped, sizes::copied},
};
use anyhow::{Result, ensure};
use fusefs_chaos_tests::{
    replay::{nemesis::pause, proxy::GateMode},
    stack::eventually,
};
use fusefs_local_cluster::Shape;
use rustix::fs::{Advice, fadvise};
use std::{
    fs::{self, File, Permissions},
    io::{self, Read, Write},
    num::NonZeroU64,
    os::unix::fs::{FileExt, PermissionsExt},
    path::Path,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
    time::Duration,
};

/// Longer than the default validity of attributes and names.
const EXPIRY: Duration = Duration::from_millis(1200);

fn append(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = File::options().append(true).open(path)?;
    file.write_all(bytes)?;
    file.sync_all()
}

fn zeroes(bytes: &[u8]) -> usize {
    bytes.iter().filter(|byte| **byte == 0).count()
}

/// Runs `background` repeatedly in another thread until `foreground` has returned.
pub fn beside(
    mut background: impl FnMut() -> Result<()> + Send,
    foreground: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let other = scope.spawn(|| -> Result<()> {
            while !is_over.load(Relaxed) {
                background()?;
            }
            Ok(())
        });
        let result = foreground();
        is_over.store(true, Relaxed);
        result.and(other.join().unwrap())
    })
}

#[test]
fn a_dirty_mapping_does_not_zero_what_another_mount_has_appended() -> Result<()> {
    let (_stack, a, b) = two_mounts()?;
    let mut spoiled = Vec::new();
    for call in ["fstat", "stat", "open", "readdir", "fchmod", "link", "foreign chmod", "ftruncate"] {
        let (here, there) = (a.join(call).join("f"), b.join(call).join("f"));
        fs::create_dir(a.join(call))?;
        fs::write(&here, [b'a'; 100])?;
        let file = File::options().read(true).write(true).open(&here)?;
        file.metadata()?;
        store_mapped(&file, 0, || {
            append(&there, &[b'b'; 100])?;
            if call == "foreign chmod" {
                fs::set_permissions(&there, Permissions::from_mode(0o600))?;
            }
            if !["fchmod", "link", "ftruncate"].contains(&call) {
                pause(EXPIRY);
            }
            match call {
                "fstat" | "foreign chmod" => file.metadata().map(drop),
                "ftruncate" => file.set_len(200),
                "stat" => fs::metadata(&here).map(drop),
                "open" => File::open(&here).map(drop),
                "readdir" => fs::read_dir(a.join(call))?.try_for_each(|entry| entry.map(drop)),
                "fchmod" => file.set_permissions(Permissions::from_mode(0o600)),
                _ => fs::hard_link(&here, here.with_extension("link")),
            }
        })?;
        let stored = fs::read(&there)?;
        if stored != [&b"!"[..], &[b'a'; 99], &[b'b'; 100]].concat() {
            spoiled.push((call, stored.len(), zeroes(&stored)));
        }
    }
    ensure!(spoiled.is_empty(), "call, size and zeroes: {spoiled:?}");
    Ok(())
}

#[test]
fn a_slow_read_does_not_expose_the_padding_of_the_last_page() -> Result<()> {
    const SIZE: u64 = (24 << 20) + 100;
    let (mut stack, gate) = start_far(Shape { masters: 1, metanodes: 1 }, &[])?;
    stack.fusefs(&["volume", "create", "home"])?;
    (0..2).try_for_each(|_| stack.mount_supervised("home", &["--no-protect"], &[]).map(drop))?;
    let (here, there) = (stack.at(0).join("log"), stack.at(1).join("log"));
    fs::write(&there, vec![b'a'; SIZE as usize])?;
    let log = File::open(&here)?;
    log.read_exact_at(&mut [0; 100], SIZE - 100)?;
    append(&there, b"line\n")?;
    // The kernel cannot drop the last page before this read of the first one has its reply.
    let held = gate.held();
    gate.set(GateMode::Hold);
    fadvise(&log, 0, NonZeroU64::new(4096), Advice::WillNeed)?;
    eventually(SOON, || Ok(gate.held() > held))?;
    pause(EXPIRY);
    let mut line = [0; 5];
    thread::scope(|scope| {
        scope.spawn(|| log.metadata().unwrap());
        pause(Duration::from_millis(300));
        scope.spawn(|| log.read_exact_at(&mut line, SIZE).unwrap());
        pause(Duration::from_millis(300));
        gate.set(GateMode::Open);
    });
    assert_eq!(&line, b"line\n");
    Ok(())
}

/// Checks: SEMANTICS data-under-a-lock.
#[test]
fn a_copy_under_a_lock_file_has_what_its_last_holder_appended() -> Result<()> {
    let (stack, a, b) = two_mounts()?;
    let (ours, theirs) = (File::create(a.join("lock"))?, File::open(b.join("lock"))?);
    fs::write(a.join("log"), b"")?;
    let (log, mut want) = (File::open(a.join("log"))?, Vec::new());
    for round in 0..20 {
        let line = vec![b'a' + round; 700];
        theirs.lock()?;
        append(&b.join("log"), &line)?;
        theirs.unlock()?;
        want.extend(line);
        ours.lock()?;
        let copy = copied(&log, &stack.tmp().join("copy"), true)?;
        ensure!(copy == want, "round {round}: {} of {} bytes", copy.len(), want.len());
        ours.unlock()?;
    }
    Ok(())
}

#[test]
fn copies_of_a_log_beside_its_follower_have_no_zeroes() -> Result<()> {
    let (mut stack, _, b) = two_mounts()?;
    // A short validity lets the follower, and not an open, find most appends.
    let reader = stack.mount_supervised("home", &["--no-protect", "--attr-validity", "5"], &[])?;
    let (here, there, copy) = (stack.at(reader).join("log"), b.join("log"), stack.tmp().join("copy"));
    fs::write(&there, vec![b'a'; 8 << 20])?;
    let (mut followed, mut tail) = (File::open(&here)?, Vec::new());
    let write = || {
        pause(Duration::from_millis(40));
        Ok(append(&there, b"a line of the log\n")?)
    };
    let follow = || {
        pause(Duration::from_millis(2));
        tail.clear();
        followed.read_to_end(&mut tail)?;
        ensure!(zeroes(&tail) == 0, "the follower has read {} zeroes", zeroes(&tail));
        Ok(())
    };
    let copy_once = |round| {
        fs::copy(&here, &copy)?;
        let copied = fs::read(&copy)?;
        ensure!(!copied.contains(&0), "copy {round} has {} zeroes", zeroes(&copied));
        Ok(())
    };
    beside(write, || beside(follow, || (0..100).try_for_each(copy_once)))
}
