//! Memory that read-ahead borrows, with two real mounts on a store that is 25 ms away.

#![cfg(target_os = "linux")]

use crate::backup::{run, start_far};
use anyhow::{Result, ensure};
use fusefs_chaos_tests::{
    limited::{Limited, resident},
    replay::proxy::GateMode,
    stack::{MountedClient, eventually},
};
use fusefs_local_cluster::Shape;
use nix::sys::signal::Signal;
use std::{fs::File, os::unix::fs::FileExt, path::Path, time::Duration};

const MIB: u64 = 1 << 20;
const PIECE: u64 = 4 * MIB;
const PIECES: u64 = 256;
/// More than a client with a full cache has.
const BORROWING: u64 = 520 * MIB;
const SOON: Duration = Duration::from_secs(60);

/// The piece that is read at this step.
fn place(step: u64) -> u64 {
    step * 101 % PIECES
}

fn write(file: &File, piece: u64, version: u8) -> Result<()> {
    Ok(file.write_all_at(&[piece as u8, version].repeat(PIECE as usize / 2), piece * PIECE)?)
}

/// Reads a piece and returns its version.
fn read(file: &File, piece: u64) -> Result<u8> {
    let mut bytes = vec![0; PIECE as usize];
    for (n, part) in (0..).zip(bytes.chunks_mut(MIB as usize)) {
        file.read_exact_at(part, piece * PIECE + n * MIB)?;
    }
    ensure!(bytes == [piece as u8, bytes[1]].repeat(PIECE as usize / 2), "piece {piece} has wrong bytes");
    Ok(bytes[1])
}

/// Reads in scattered order until the client has borrowed memory. Returns the steps that this took.
fn read_until_it_borrows(path: &Path, client: u32) -> Result<u64> {
    let file = File::open(path)?;
    for step in 0..PIECES {
        read(&file, place(step))?;
        if eventually(Duration::from_millis(50), || Ok(resident(client) > BORROWING)).is_ok() {
            return Ok(step + 1);
        }
    }
    anyhow::bail!("nothing was borrowed: that needs 4 GiB of available memory, and no cgroup limit")
}

/// Checks: SEMANTICS read-ahead.
#[test]
#[ignore = "full: waits out faults beside a slow store"]
fn borrowed_memory_serves_no_old_bytes_after_a_pause_and_ends_under_a_new_limit() -> Result<()> {
    let group = Limited::new(&format!("fusefs-borrowing-{}", std::process::id()), 4096 * MIB)?;
    let (mut stack, gate) = start_far(Shape { masters: 1, metanodes: 1 }, &[("FUSEFS_BACKUP_MS", "0")])?;
    run(&stack, "volume create work")?;
    let writer = stack.mount_supervised("work", &[], &[])?;
    let written = File::create(stack.at(writer).join("model"))?;
    (0..PIECES).try_for_each(|piece| write(&written, piece, 1))?;
    written.sync_all()?;
    gate.set(GateMode::Late(Duration::from_millis(25)));

    let reader = stack.mount_supervised("work", &[], &[])?;
    let (path, client) = (stack.at(reader).join("model"), stack.clients[reader].client()?);
    let steps = read_until_it_borrows(&path, client)?;
    let changed: Vec<u64> = (steps..PIECES).step_by(8).map(place).collect();
    let frozen = stack.clients[reader].serving()?;
    MountedClient::signal(&frozen, Signal::SIGSTOP)?;
    let rewritten = changed.iter().try_for_each(|piece| write(&written, *piece, 2));
    let synced = written.sync_all();
    let _ = eventually(Duration::from_secs(12), || Ok(false)); // longer than a sweep is kept
    MountedClient::signal(&frozen, Signal::SIGCONT)?;
    rewritten.and(synced.map_err(Into::into))?;
    let file = File::open(&path)?;
    for piece in (steps..PIECES).map(place) {
        ensure!(read(&file, piece)? == 1 + u8::from(changed.contains(&piece)), "piece {piece} has another version");
    }
    drop(file);
    eventually(SOON, || Ok((1..BORROWING).contains(&resident(client))))?;
    stack.clients[reader].stop()?;

    let reader = stack.mount_supervised("work", &[], &[])?;
    let client = stack.clients[reader].client()?;
    group.take(client)?;
    let borrowed = read_until_it_borrows(&stack.at(reader).join("model"), client);
    ensure!(borrowed.is_err_and(|e| e.to_string().starts_with("nothing")), "it borrows under a limit");
    stack.clients[reader].stop()
}
