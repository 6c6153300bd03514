//! The bytes that a real mount fetches for programs that read a part of their files, or parts of each.

#![cfg(target_os = "linux")]

use crate::{
    backup::{run, start_far},
    growth::create_spilled,
};
use anyhow::{Result, ensure};
use fusefs_chaos_tests::{
    replay::proxy::{GateMode, TcpGate},
    stack::{Stack, eventually},
};
use fusefs_local_cluster::Shape;
use std::{
    fs::{self, File},
    io::Read,
    os::unix::fs::MetadataExt,
    time::Duration,
};

const MIB: usize = 1 << 20;
const SAMPLE: usize = 300_000;

/// Reads the first bytes of these files through a new mount, with a buffer of `st_blksize` bytes as Python has. Returns
/// the bytes that the store sent.
fn fetched(stack: &mut Stack, gate: &TcpGate, names: impl Iterator<Item = String>, len: usize) -> Result<usize> {
    let mount = stack.mount_supervised("work", &[], &[])?;
    let before = gate.replied_bytes();
    for name in names {
        let file = File::open(stack.at(mount).join(&name))?;
        let (buffer, mut bytes) = (file.metadata()?.blksize() as usize, vec![0; len]);
        std::io::BufReader::with_capacity(buffer, file).read_exact(&mut bytes)?;
        ensure!(bytes == content(&name, len), "{name} has wrong bytes");
    }
    eventually(super::SOON, || {
        let so_far = gate.data_requests();
        Ok(eventually(Duration::from_secs(1), || Ok(gate.data_requests() != so_far)).is_err())
    })?;
    stack.clients[mount].stop()?;
    Ok((gate.replied_bytes() - before) as usize)
}

fn content(name: &str, len: usize) -> Vec<u8> {
    name.as_bytes().repeat(len.div_ceil(name.len()))[..len].to_vec()
}

/// Checks: SEMANTICS read-ahead.
#[test]
#[ignore = "full: moves much data through a slow store"]
fn spilled_files_are_fetched_ahead_and_partial_readers_waste_little() -> Result<()> {
    let env = [("FUSEFS_PLANT", "files-apart"), ("FUSEFS_BACKUP_MS", "0")];
    let (mut stack, gate) = start_far(Shape { masters: 1, metanodes: 1 }, &env)?;
    gate.set(GateMode::Open);
    run(&stack, "volume create work --partitions 3")?;
    let writer = stack.mount_supervised("work", &[], &[])?;
    let root = stack.at(writer).to_owned();
    let (sample, image) = (|n: usize| format!("{n:04}"), |n: usize| format!("images/{n:04}"));
    for name in (0..512).map(sample) {
        drop(create_spilled(&root.join(&name))?);
        fs::write(root.join(&name), content(&name, SAMPLE))?;
    }
    fs::create_dir(root.join("images"))?;
    (0..60).map(image).try_for_each(|name| fs::write(root.join(&name), content(&name, 3 * MIB)))?;
    stack.clients[writer].stop()?;
    gate.set(super::NEAR);

    let in_order = fetched(&mut stack, &gate, (0..64).map(sample), SAMPLE)? / SAMPLE;
    ensure!(in_order > 96, "spilled files were not fetched ahead: {in_order} files for 64");
    let strided = fetched(&mut stack, &gate, (0..512).step_by(8).map(sample), SAMPLE)? / SAMPLE;
    ensure!(in_order.max(strided) <= 3 * 64, "for 64 files: {in_order} in order, {strided} at a stride");
    let heads = fetched(&mut stack, &gate, (0..60).map(image), 32)?;
    ensure!(heads <= 30 * MIB, "{heads} bytes for the heads of 60 files");
    Ok(())
}
