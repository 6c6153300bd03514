//! Changes through a descriptor that stayed open while another mount changed the size of the file.

use super::two_mounts;
use anyhow::{Result, ensure};
use rustix::fs::{FallocateFlags, fallocate};
use std::{
    fs::{self, File},
    io::Write,
    os::unix::fs::FileExt,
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
fn a_hole_is_punched_into_bytes_that_another_mount_has_just_appended() -> Result<()> {
    let (_stack, a, b) = two_mounts()?;
    fs::write(b.join("f"), "head")?;
    let puncher = File::options().write(true).open(a.join("f"))?;
    File::options().append(true).open(b.join("f"))?.write_all(b"tail")?;
    fallocate(&puncher, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 4, 2)?;
    ensure!(fs::read(b.join("f"))? == b"head\0\0il");
    Ok(())
}
