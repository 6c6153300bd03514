//! What the kernel's page cache does to calls must not reach the stored file.

use super::sizes::copied;
use crate::backup::start_far;
use anyhow::{Result, ensure};
use fusefs_chaos_tests::{
    replay::{Rng, nemesis::pause, proxy::TcpGate},
    stack::Stack,
};
use rustix::fs::{FlockOperation, flock};
use std::{
    fs::{self, File},
    io::{self, Seek, SeekFrom, Write},
    os::{fd::AsRawFd, unix::fs::OpenOptionsExt},
    path::Path,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
    time::Duration,
};

/// Two mounts that change files, and one that reads what is stored.
fn three_mounts() -> Result<(Stack, TcpGate)> {
    let (mut stack, gate) = start_far(super::ONE, &[])?;
    stack.fusefs(&["volume", "create", "home", "--partitions", "1"])?;
    (0..3).try_for_each(|_| stack.mount("home", &["--attr-validity", "60000"]).map(drop))?;
    Ok((stack, gate))
}

/// Stores `!`, and does something while the page is dirty.
#[allow(unsafe_code)] // a mapping has no safe interface
pub(crate) fn store_mapped(file: &File, at: usize, meanwhile: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let (len, access) = (at + 1, libc::PROT_READ | libc::PROT_WRITE);
    // SAFETY: a new mapping of `len` bytes of a file that is as long. It is checked, used only here, and unmapped once.
    unsafe {
        let start = libc::mmap(std::ptr::null_mut(), len, access, libc::MAP_SHARED, file.as_raw_fd(), 0);
        if start == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        start.cast::<u8>().add(at).write_volatile(b'!');
        let done = meanwhile();
        libc::munmap(start, len);
        done.and_then(|()| file.sync_all())
    }
}

/// A locked descriptor of a file that another mount has cut since the kernel learnt its size, and the content.
fn cut_elsewhere(stack: &Stack, name: &str, (from, to): (usize, usize), appends: bool) -> Result<(File, Vec<u8>)> {
    let (here, there, content) = (stack.at(0).join(name), stack.at(1).join(name), Rng::new(1, 0).bytes(from));
    fs::write(&there, &content)?;
    let _cached_reader = File::open(&here)?;
    let file = File::options().read(true).write(true).append(appends).open(&here)?;
    assert_eq!(file.metadata()?.len(), from as u64);
    File::options().write(true).open(&there)?.set_len(to as u64)?;
    flock(&file, FlockOperation::LockExclusive)?;
    Ok((file, content[..to].to_vec()))
}

/// Checks: SEMANTICS close-to-open.
#[test]
#[ignore = "full: provokes a rare race with the kernel's cache"]
fn an_append_after_a_foreign_truncation_is_not_cached_at_the_old_end() -> Result<()> {
    let (stack, _gate) = three_mounts()?;
    for (name, from) in [("unaligned", 9392), ("aligned", 12_288)] {
        let ((mut file, mut want), added) =
            (cut_elsewhere(&stack, name, (from, 7027), true)?, Rng::new(2, 0).bytes(300_000));
        file.write_all(&added)?;
        want.extend(added);
        store_mapped(&file, 20_000, || Ok(()))?;
        want[20_000] = b'!';
        ensure!(fs::read(stack.at(2).join(name))? == want, "{name}: wrong bytes are stored");
        ensure!(copied(&file, &stack.tmp().join("copy"), true)? == want, "{name}: the copy is wrong");
    }
    Ok(())
}

/// Checks: SEMANTICS close-to-open.
#[test]
#[ignore = "full: provokes a rare race with the kernel's cache"]
fn a_copy_after_a_foreign_truncation_ends_with_the_file() -> Result<()> {
    let (stack, _gate) = three_mounts()?;
    for size in (1001..390_000).step_by(16_000) {
        let (file, want) = cut_elsewhere(&stack, &size.to_string(), (1_000_000, size), false)?;
        let got = copied(&file, &stack.tmp().join("copy"), true)?;
        ensure!(got == want, "{} bytes of {size}", got.len());
    }
    Ok(())
}

/// Checks: SEMANTICS close-to-open.
#[test]
#[ignore = "full: provokes a rare race with the kernel's cache"]
fn a_mapping_does_not_extend_a_file_that_was_cut() -> Result<()> {
    let (stack, _gate) = three_mounts()?;
    let (here, there) = (stack.at(0).join("f"), stack.at(1).join("f"));
    let theirs = File::create(&there)?;
    theirs.set_len(9000)?;
    let file = File::options().read(true).write(true).open(&here)?;
    store_mapped(&file, 2, || theirs.set_len(3).and_then(|()| Ok(flock(&file, FlockOperation::LockExclusive)?)))?;
    let stored = fs::read(stack.at(2).join("f"))?;
    ensure!(stored == b"\0\0!", "{} bytes are stored", stored.len());
    Ok(())
}

/// Checks: SEMANTICS close-to-open.
#[test]
#[ignore = "full: provokes a rare race with the kernel's cache"]
fn a_read_beyond_the_end_leaves_no_zeroes_where_an_append_lands() -> Result<()> {
    let ((stack, _gate), added) = (three_mounts()?, Rng::new(2, 0).bytes(40_000));
    for round in 0..10 {
        let (name, sink) = (round.to_string(), File::create(stack.tmp().join("sink"))?);
        let (file, content) = cut_elsewhere(&stack, &name, (60_000, 10_000), true)?;
        thread::scope(|scope| {
            scope.spawn(|| rustix::fs::sendfile(&sink, &file, Some(&mut 32_768), 4096).unwrap());
            pause(Duration::from_millis(5));
            (&file).write_all(&added)
        })?;
        store_mapped(&file, 33_000, || Ok(()))?;
        let mut want = [&content[..], &added].concat();
        want[33_000] = b'!';
        ensure!(fs::read(stack.at(2).join(name))? == want, "round {round}: wrong bytes are stored");
    }
    Ok(())
}

/// Checks: SEMANTICS close-to-open.
#[test]
#[ignore = "full: provokes a rare race with the kernel's cache"]
fn a_lock_shows_the_size_of_an_open_file_that_was_renamed() -> Result<()> {
    let (stack, _gate) = three_mounts()?;
    let at = |mount, name| stack.at(mount).join(name);
    let (own_lock, their_lock) = (File::create(at(0, "lock"))?, File::open(at(1, "lock"))?);
    let (mut own, mut theirs) = (File::create(at(0, "f"))?, File::options().write(true).open(at(1, "f"))?);
    flock(&own_lock, FlockOperation::LockExclusive)?;
    assert_eq!(own.metadata()?.len(), 0);
    fs::rename(at(0, "f"), at(0, "g"))?;
    flock(&own_lock, FlockOperation::Unlock)?;
    flock(&their_lock, FlockOperation::LockExclusive)?;
    theirs.write_all(b"theirs")?;
    theirs.sync_all()?;
    flock(&their_lock, FlockOperation::Unlock)?;
    flock(&own_lock, FlockOperation::LockExclusive)?;
    assert_eq!(own.seek(SeekFrom::End(0))?, 6);
    Ok(())
}

fn pass_lock(path: &Path, is_over: &AtomicBool) -> io::Result<()> {
    let file = File::options().append(true).create(true).open(path)?;
    while !is_over.load(Relaxed) {
        for step in [FlockOperation::LockExclusive, FlockOperation::Unlock] {
            flock(&file, step)?;
            pause(Duration::from_micros(200));
        }
    }
    Ok(())
}

/// Runs rounds while four locks pass between the first two mounts.
fn beside_other_locks(stack: &Stack, rounds: u64, round: impl FnMut(u64) -> Result<()>) -> Result<()> {
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        for n in 0..8 {
            let (path, is_over) = (stack.at(n % 2).join(format!("lock{}", n / 2)), &is_over);
            scope.spawn(move || pass_lock(&path, is_over).unwrap());
        }
        let done = (0..rounds).try_for_each(round);
        is_over.store(true, Relaxed);
        done
    })
}

/// Checks: SEMANTICS close-to-open.
#[test]
#[ignore = "full: provokes a rare race with the kernel's cache"]
fn locks_of_other_files_hide_no_foreign_truncation() -> Result<()> {
    let (stack, _gate) = three_mounts()?;
    let (here, there) = (stack.at(0).join("f"), stack.at(1).join("f"));
    beside_other_locks(&stack, 500, |round| {
        fs::write(&here, [b'x'; 3000])?;
        File::options().write(true).open(&there)?.set_len(100)?;
        let end = File::open(&here)?.seek(SeekFrom::End(0))?;
        ensure!(end == 100, "round {round}: the file ends at {end}");
        Ok(())
    })
}

#[test]
#[ignore = "full: provokes a rare race with the kernel's cache"]
fn a_lock_file_shows_the_size_of_an_open_file_beside_other_locks() -> Result<()> {
    let (stack, _gate) = three_mounts()?;
    let open = |mount, name| File::options().append(true).create(true).open(stack.at(mount).join(name));
    let (locks, files) = ([open(0, "guard")?, open(1, "guard")?], [open(0, "f")?, open(1, "f")?]);
    let mut size = 0;
    beside_other_locks(&stack, 300, |round| {
        let (lock, mut file) = (&locks[round as usize % 2], &files[round as usize % 2]);
        flock(lock, FlockOperation::LockExclusive)?;
        let end = file.seek(SeekFrom::End(0))?;
        ensure!(end == size, "round {round}: the file of {size} bytes ends at {end}");
        size = [100, 3000, 9000][round as usize % 3] + round;
        file.set_len(size)?;
        Ok(flock(lock, FlockOperation::Unlock)?)
    })
}

fn append_records(path: &Path, letter: u8, len: usize, flags: i32) -> io::Result<()> {
    let mut file = File::options().append(true).custom_flags(flags).open(path)?;
    for _ in 0..300 {
        assert_eq!(file.write(&vec![letter; len])?, len);
        pause(Duration::from_millis(1));
    }
    file.sync_all()
}

/// Checks: SEMANTICS appends.
#[test]
#[ignore = "full: provokes a rare race with the kernel's cache"]
fn records_of_two_mounts_stay_whole_beside_readers() -> Result<()> {
    let (stack, _gate) = three_mounts()?;
    for (len, flags) in [(700, 0), (5000, 0), (3000, libc::O_SYNC)] {
        let paths = [0, 1].map(|mount| stack.at(mount).join(len.to_string()));
        fs::write(&paths[0], b"")?;
        let _cached_readers = (File::open(&paths[0])?, File::open(&paths[1])?);
        thread::scope(|scope| {
            let paths = &paths;
            let writers = [0, 1].map(|n| scope.spawn(move || append_records(&paths[n], b'a' + n as u8, len, flags)));
            while !writers.iter().all(|writer| writer.is_finished()) {
                paths.iter().try_for_each(|path| File::open(path).map(drop))?;
            }
            writers.into_iter().try_for_each(|writer| writer.join().unwrap())
        })?;
        let stored = fs::read(stack.at(2).join(len.to_string()))?;
        let torn = stored.chunks(len).filter(|record| record.iter().any(|byte| *byte != record[0])).count();
        assert_eq!((stored.len(), torn), (600 * len, 0), "records of {len} bytes");
        ensure!(stored.windows(2).filter(|pair| pair[0] != pair[1]).count() > 2, "the mounts did not take turns");
    }
    Ok(())
}
