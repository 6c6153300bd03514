//! Calls that stop at the kernel's size of a file, without asking for its attributes.

use anyhow::{Result, ensure};
use fusefs_chaos_tests::{replay::nemesis::pause, stack::Stack};
use rustix::fs::{FlockOperation, Timespec, Timestamps, UTIME_NOW, copy_file_range, flock, futimens, sendfile};
use std::{
    fs::{self, File, Permissions},
    io::{self, Seek, SeekFrom, Write},
    os::unix::fs::{FileExt, PermissionsExt},
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::Duration,
};

/// Sizes that grow within a page, to its end, by the first byte of a new one, by many, and that shrink in between.
const SIZES: [usize; 9] = [10, 100, 4096, 4097, 300_000, 5000, 9000, 0, 1];
const NOW: Timespec = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };

/// What a loop of one of the two calls copies from the start of a file.
pub(crate) fn copied(from: &File, to: &Path, by_sendfile: bool) -> Result<Vec<u8>> {
    let (target, mut at) = (File::create(to)?, 0);
    let mut step = || match by_sendfile {
        true => sendfile(&target, from, Some(&mut at), 1 << 20),
        false => copy_file_range(from, Some(&mut at), &target, None, 1 << 20),
    };
    while step()? > 0 {}
    Ok(fs::read(to)?)
}

fn two_mounts() -> Result<Stack> {
    let mut stack = Stack::start(super::ONE)?;
    stack.fusefs(&["volume", "create", "home", "--partitions", "1"])?;
    // However slow the machine, the kernel still trusts the old size.
    (0..2).try_for_each(|_| stack.mount("home", &["--attr-validity", "60000"]).map(drop))?;
    Ok(stack)
}

/// Checks: SEMANTICS close-to-open.
#[test]
fn copies_in_the_kernel_get_the_size_of_the_open_or_the_lock() -> Result<()> {
    let stack = two_mounts()?;
    let (here, there, copy) = (stack.at(0).join("f"), stack.at(1).join("f"), stack.at(0).join("copy"));
    fs::write(&here, b"")?;
    for (by_sendfile, by_lock) in [(false, false), (true, false), (false, true), (true, true)] {
        let held = File::open(&here)?;
        for (round, size) in SIZES.into_iter().enumerate() {
            fs::read(&here)?;
            fs::metadata(&here)?;
            let want = vec![b'a' + round as u8; size];
            fs::write(&there, &want)?;
            let opened = if by_lock { held.try_clone()? } else { File::open(&here)? };
            if by_lock {
                flock(&opened, FlockOperation::LockShared)?;
            }
            let got = copied(&opened, &copy, by_sendfile)?;
            ensure!(got == want, "{} of {size} bytes; sendfile: {by_sendfile}, lock: {by_lock}", got.len());
            let mut seen = vec![0; size];
            held.read_exact_at(&mut seen, 0)?;
            ensure!(seen == want, "an earlier descriptor reads other bytes, at size {size}");
            flock(&opened, FlockOperation::Unlock)?;
        }
    }
    Ok(())
}

fn append(path: &Path, bytes: &[u8]) -> Result<File> {
    let mut file = File::options().append(true).open(path)?;
    file.write_all(bytes)?;
    Ok(file)
}

/// Checks: SEMANTICS close-to-open.
#[test]
fn uncommitted_appends_hide_nothing_from_an_open() -> Result<()> {
    let stack = two_mounts()?;
    for name in ["untouched", "chmod"] {
        let (here, there) = (stack.at(0).join(name), stack.at(1).join(name));
        fs::write(&there, b"head ")?;
        let logger = append(&here, b"own ")?;
        append(&there, b"theirs ")?;
        if name == "chmod" {
            logger.set_permissions(Permissions::from_mode(0o700))?;
        }
        let seen = String::from_utf8(copied(&File::open(&here)?, &stack.at(0).join("copy"), true)?)?;
        ensure!(["head theirs own ", "head own theirs "].contains(&&*seen), "{name}: {seen:?}");
    }
    for round in 0..20 {
        let (here, there) = (stack.at(0).join(round.to_string()), stack.at(1).join(round.to_string()));
        fs::write(&there, [b'o'; 5000])?;
        let logger = append(&here, b"own")?;
        File::options().write(true).open(&there)?.set_len(2)?;
        futimens(&logger, &Timestamps { last_access: NOW, last_modification: NOW })?;
        let seen = fs::read(&here)?;
        ensure!(seen == b"ooown" || seen == b"oo", "{} bytes after a truncation", seen.len());
    }
    Ok(())
}

/// Repeats a round while other threads do something.
fn amid<T>(others: impl Fn() -> io::Result<T> + Sync, round: impl FnMut(usize) -> Result<()>) -> Result<()> {
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    others().unwrap();
                    pause(Duration::from_micros(300));
                }
            });
        }
        let done = (0..400).try_for_each(round);
        is_over.store(true, Ordering::Relaxed);
        done
    })
}

/// Checks: SEMANTICS close-to-open.
#[test]
#[ignore = "full: provokes a rare race with the kernel's cache"]
fn opens_of_others_undo_no_truncation() -> Result<()> {
    let stack = two_mounts()?;
    let (here, there) = (stack.at(0).join("f"), stack.at(1).join("f"));
    let mut own = File::create(&here)?;
    let truncate = |round| {
        append(&there, &[b'x'; 5000])?;
        pause(Duration::from_micros(round as u64 * 37 % 1000));
        own.set_len(0)?;
        for written in 0..10 {
            let end = own.seek(SeekFrom::End(0))?;
            ensure!(end == written, "round {round}: after a truncation and {written} bytes, the file ends at {end}");
            own.write_all(b"y")?;
        }
        Ok(own.sync_all()?)
    };
    amid(|| File::open(&here), truncate)
}

/// Checks: SEMANTICS close-to-open.
#[test]
#[ignore = "full: provokes a rare race with the kernel's cache"]
fn opens_of_others_spoil_no_copy() -> Result<()> {
    let stack = two_mounts()?;
    let (here, there, copy) = (stack.at(0).join("f"), stack.at(1).join("f"), stack.tmp().join("copy"));
    fs::write(&here, b"")?;
    let replace = |round: usize| {
        let (want, theirs) =
            (vec![round as u8; [5000, 5000, 9000, 3000][round % 4]], File::options().write(true).open(&there)?);
        theirs.write_all_at(&want, 0)?;
        if theirs.metadata()?.len() > want.len() as u64 {
            theirs.set_len(want.len() as u64)?;
        }
        drop(theirs);
        let got = copied(&File::open(&here)?, &copy, true)?;
        ensure!(got == want, "round {round}: {} of {} bytes, ending in {:?}", got.len(), want.len(), got.last());
        Ok(())
    };
    amid(|| fs::read(&here), replace)
}
