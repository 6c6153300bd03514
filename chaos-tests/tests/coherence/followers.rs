//! A program follows a log to which its own machine appends, while another machine appends to it or empties it.

use super::{growth::beside, two_mounts};
use anyhow::{Result, ensure};
use fusefs_chaos_tests::replay::nemesis::pause;
use std::{
    fs::{self, File},
    io::{IoSlice, Read, Write},
    os::unix::fs::FileExt,
    path::Path,
    time::Duration,
};

fn appender(path: &Path) -> Result<File> {
    Ok(File::options().create(true).append(true).open(path)?)
}

/// An appender and a follower. A follower that is opened first reads through the page cache.
fn open_both(path: &Path, is_cached: bool) -> Result<(File, File)> {
    File::create(path)?;
    let early = is_cached.then(|| File::open(path)).transpose()?;
    let writer = appender(path)?;
    Ok((writer, early.map_or_else(|| File::open(path), Ok)?))
}

/// Checks: SEMANTICS appends; SEMANTICS following-a-file.
#[test]
fn a_follower_reads_each_record_once_when_another_mount_appends_now_and_then() -> Result<()> {
    let (_stack, a, b) = two_mounts()?;
    for (name, is_cached) in [("direct", false), ("cached", true)] {
        let (mut writer, mut follower) = open_both(&a.join(name), is_cached)?;
        let (mut lines, mut followed) = (0.., Vec::new());
        let write = || {
            pause(Duration::from_millis(3));
            Ok(writer.write_all(format!("line {:?} of this machine\n", lines.next()).as_bytes())?)
        };
        let follow = || {
            pause(Duration::from_millis(1));
            Ok(follower.read_to_end(&mut followed).map(drop)?)
        };
        let write_elsewhere = |round| {
            pause(Duration::from_millis(300));
            Ok(appender(&b.join(name))?.write_all(format!("foreign {round}\n").as_bytes())?)
        };
        beside(write, || beside(follow, || (0..6).try_for_each(write_elsewhere)))?;
        writer.sync_all()?;
        let stored = fs::read(b.join(name))?;
        File::open(a.join(name))?; // so that the last foreign line is seen without a wait
        follower.read_to_end(&mut followed)?;
        let same = followed.iter().zip(&stored).take_while(|(seen, kept)| seen == kept).count();
        ensure!(followed == stored, "{name}: {same} of {} bytes were followed rightly", stored.len());
    }
    Ok(())
}

/// Checks: SEMANTICS following-a-file.
#[test]
fn no_zeroes_precede_an_uncommitted_append_when_another_mount_has_emptied_the_log() -> Result<()> {
    let (_stack, a, b) = two_mounts()?;
    // One read ends before the place that the append was taken to have, and one reaches it.
    for len in [100, 1 << 16] {
        let name = len.to_string();
        let (mut writer, follower) = open_both(&a.join(&name), false)?;
        writer.write_all(&[b'o'; 8192])?;
        writer.sync_all()?;
        let truncator = File::options().write(true).open(b.join(&name))?;
        writer.write_all(b"new")?;
        truncator.set_len(0)?;
        let mut buffer = vec![0; len];
        let read = follower.read_at(&mut buffer, 0)?;
        ensure!(!buffer[..read].contains(&0), "a read of {len} bytes has zeroes");
    }
    Ok(())
}

/// Checks: SEMANTICS following-a-file.
#[test]
fn a_follower_reads_no_zeroes_while_another_mount_empties_the_log() -> Result<()> {
    let (_stack, a, b) = two_mounts()?;
    let (mut writer, follower) = open_both(&a.join("log"), false)?;
    let (mut position, mut truncations, mut buffer) = (0, 0, vec![0; 1 << 16]);
    let write = || {
        pause(Duration::from_micros(500));
        Ok(writer.write_all(b"a line of the log\n")?)
    };
    let follow = || {
        pause(Duration::from_micros(200));
        if follower.metadata()?.len() < position {
            (position, truncations) = (0, truncations + 1);
        }
        let len = follower.read_at(&mut buffer, position)?;
        position += len as u64;
        ensure!(!buffer[..len].contains(&0), "zeroes after truncation {truncations}");
        Ok(())
    };
    let truncate = |_| {
        pause(Duration::from_millis(700));
        Ok(File::options().write(true).open(b.join("log"))?.set_len(0)?)
    };
    beside(write, || beside(follow, || (0..8).try_for_each(truncate)))?;
    ensure!(truncations > 0, "the follower has seen no truncation");
    Ok(())
}

/// Checks: SEMANTICS appends.
#[test]
fn the_largest_appends_that_linux_sends_whole_stay_whole() -> Result<()> {
    const LARGE: usize = 1020 << 10;
    let (_stack, a, b) = two_mounts()?;
    let memory = vec![b'a'; LARGE + 4096];
    // Every buffer straddles a page boundary, and so takes as many pages as it can.
    let unaligned = &memory[4095 - memory.as_ptr() as usize % 4096..][..LARGE];
    let vector: Vec<IoSlice<'_>> = (0..128).map(|page| IoSlice::new(&unaligned[page * 4096..][..100])).collect();
    for (name, record, count) in [("vector", vector, 200), ("large", vec![IoSlice::new(unaligned)], 12)] {
        let len: usize = record.iter().map(|buffer| buffer.len()).sum();
        let (mut ours, theirs) = (appender(&a.join(name))?, appender(&b.join(name))?);
        let write_elsewhere = || Ok((&theirs).write_all(b"\n").and_then(|()| theirs.sync_all())?);
        let write = |_| {
            ensure!(ours.write_vectored(&record)? == len, "a short write");
            Ok(ours.sync_all()?)
        };
        beside(write_elsewhere, || (0..count).try_for_each(write))?;
        let stored = fs::read(a.join(name))?;
        let runs: Vec<usize> = stored.split(|byte| *byte == b'\n').map(<[u8]>::len).filter(|run| *run > 0).collect();
        ensure!(runs.len() > 1, "{name}: the appends did not interleave");
        ensure!(runs.iter().all(|run| run % len == 0) && runs.iter().sum::<usize>() == count * len, "{name}: {runs:?}");
    }
    Ok(())
}
