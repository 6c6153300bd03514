//! Changes through a descriptor that stayed open while another mount changed the size of the file.

use super::two_mounts;
use crate::backup::start_far;
use anyhow::{Result, ensure};
use fusefs_chaos_tests::{replay::proxy::GateMode, shell::sh};
use fusefs_local_cluster::Shape;
use rustix::fs::{FallocateFlags, fallocate};
use std::{
    fs::{self, File, Permissions},
    io::Write,
    os::unix::fs::{FileExt, PermissionsExt},
    time::{Duration, UNIX_EPOCH},
};

/// Checks: SEMANTICS truncations.
#[test]
fn a_truncation_cuts_earlier_writes_and_keeps_later_ones() -> Result<()> {
    let (_stack, a, b) = two_mounts()?;
    // The data goes inline, is staged, and is uploaded.
    for len in [5, 100_000, 9 << 20] {
        let name = len.to_string();
        fs::write(b.join(&name), "old contents")?;
        let writer = File::options().write(true).open(a.join(&name))?;
        let truncator = File::options().write(true).open(b.join(&name))?;
        writer.write_all_at(b"before", 12)?;
        truncator.set_len(3)?;
        writer.sync_all()?;
        ensure!(fs::read(b.join(&name))? == b"old", "a write from before the truncation is back");

        truncator.set_len(1)?;
        let data = vec![b'x'; len];
        writer.write_all_at(&data, 2)?;
        writer.sync_all()?;
        for mount in [&b, &a] {
            let found = fs::read(mount.join(&name))?;
            ensure!(found == [b"o\0", &data[..]].concat(), "{} bytes after a write of {len}", found.len());
        }
    }
    Ok(())
}

/// Checks: SEMANTICS truncations.
#[test]
fn a_write_after_a_truncation_survives_what_happens_before_its_commit() -> Result<()> {
    let (stack, a, b) = two_mounts()?;
    for event in ["chmod", "utimens", "rename", "foreign write", "kill", "append and kill"] {
        fs::write(b.join(event), "old contents")?;
        let mut writer = File::options().write(true).append(event == "append and kill").open(a.join(event))?;
        let other = File::options().read(true).write(true).open(b.join(event))?;
        other.set_len(0)?;
        writer.write_all(b"new")?;
        match event {
            "chmod" => writer.set_permissions(Permissions::from_mode(0o600))?,
            "utimens" => writer.set_modified(UNIX_EPOCH)?,
            "rename" => fs::rename(a.join(event), a.join("renamed"))?,
            "foreign write" => other.write_all_at(b"n", 0).and_then(|()| other.sync_all())?,
            _ => drop(sh(stack.tmp(), "sh", &["-c", &format!("kill -KILL {}", stack.clients[0].client()?)])?),
        }
        writer.sync_all()?;
        let found = fs::read(b.join(if event == "rename" { "renamed" } else { event }))?;
        ensure!(found == b"new", "{event}: {found:?}");
    }
    Ok(())
}

/// Checks: SEMANTICS truncations.
#[test]
fn a_replay_keeps_a_write_after_a_truncation_but_no_mapped_page() -> Result<()> {
    let (mut stack, gate) = start_far(Shape { masters: 1, metanodes: 1 }, &[])?;
    stack.fusefs(&["volume", "create", "home"])?;
    (0..2).try_for_each(|_| stack.mount_supervised("home", &["--no-protect"], &[]).map(drop))?;
    let (a, b) = (stack.at(0), stack.at(1));
    // `sync_file_range` writes the pages back without a commit. The large write cannot be committed without the store.
    let program = "import ctypes, mmap, os, sys
file = os.open(sys.argv[1], os.O_RDWR)
pages = mmap.mmap(file, 0)
pages[0] = 1
os.truncate(sys.argv[2], 0)
os.pwrite(file, b'n' * (4 << 20), 1 << 20)
ctypes.CDLL(None).sync_file_range(file, ctypes.c_int64(0), ctypes.c_int64(0), 7)
os.utime(file, (0, 0))
if sys.argv[3] != '0': os.kill(int(sys.argv[3]), 9)
os.fsync(file)";
    for (name, client) in [("undisturbed", "0".to_owned()), ("killed", stack.clients[0].client()?.to_string())] {
        fs::write(b.join(name), [b'o'; 4096])?;
        let paths = [a, b].map(|mount| mount.join(name).display().to_string());
        gate.set(GateMode::Late(Duration::from_secs(1)));
        sh(stack.tmp(), "python3", &["-c", program, &paths[0], &paths[1], &client])?;
        gate.set(GateMode::Open);
        let found = fs::read(b.join(name))?;
        let count = |byte: u8| found.iter().filter(|one| **one == byte).count();
        ensure!(
            (count(b'o'), count(b'n')) == (0, 4 << 20),
            "{name}: {} old and {} new bytes",
            count(b'o'),
            count(b'n')
        );
    }
    Ok(())
}

/// Checks: SEMANTICS truncations.
#[test]
fn a_hole_is_punched_into_bytes_that_another_mount_has_just_appended() -> Result<()> {
    let (_stack, a, b) = two_mounts()?;
    fs::write(b.join("f"), "head")?;
    let puncher = File::options().write(true).open(a.join("f"))?;
    File::options().append(true).open(b.join("f"))?.write_all(b"tail")?;
    fallocate(&puncher, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 4, 2)?;
    ensure!(fs::read(b.join("f"))? == b"head\0\0il");
    Ok(())
}
