//! The disk of a metanode fills up, and has room again.

use super::world::{SOON, SwarmWorld};
use crate::disks::{DISK_IS_FULL, Small, bytes_below, fill};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::stack::eventually;
use std::{
    fs::{self, File},
    io::{self, ErrorKind, Write},
    path::Path,
};

/// Free space before the disk is filled. It exceeds the metanode's reserve.
const ROOM: u64 = 512 << 20;
/// Sizes of the files that are written meanwhile: inline, staged, and in an object.
const SIZES: [usize; 3] = [1000, 100_000, 1 << 20];

fn write_durably(path: &Path, len: usize) -> io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(&vec![7; len])?;
    file.sync_all()
}

impl SwarmWorld {
    /// While the disk is full, all mounts read as before, and a write is either refused with ENOSPC or kept.
    pub fn fill_disk(&mut self, server: usize, seat: usize) -> Result<()> {
        let (mut small, dir) = (Small::default(), self.stack.dir.metanode_dir(server));
        self.restart_metanode(server, || small.replace_sized(&dir, bytes_below(&dir, "") + ROOM))?;
        self.compare()?;
        let filler = fill(&dir)?;
        eventually(SOON, || Ok(self.stack.status()?.contains(DISK_IS_FULL))).context("the disk is not full")?;
        let path = |len: usize| self.stack.at(self.first_client + seat).join(format!("top/full{len}"));
        let mut written = Vec::new();
        for len in SIZES {
            match write_durably(&path(len), len) {
                Ok(()) => written.push(len),
                Err(error) => ensure!(error.kind() == ErrorKind::StorageFull, "a full disk causes {error}"),
            }
        }
        self.compare().context("while the disk is full")?;

        fs::remove_file(filler)?;
        eventually(SOON, || Ok(!self.stack.status()?.contains(DISK_IS_FULL))).context("the disk stays full")?;
        for len in SIZES {
            if !written.contains(&len) {
                eventually(SOON, || Ok(write_durably(&path(len), len).map(|()| true)?))?;
            }
            ensure!(fs::read(self.top().join(format!("full{len}")))? == vec![7; len], "{len} bytes have changed");
            fs::remove_file(path(len))?;
        }
        self.restart_metanode(server, || small.give_back(&dir))?;
        self.compare().map(drop)
    }

    fn restart_metanode(&mut self, server: usize, between: impl FnOnce() -> Result<()>) -> Result<()> {
        let metanode = &mut self.stack.servers.metanodes[server];
        ensure!(metanode.kill(), "{} had ended: {}", metanode.name(), metanode.log_tail());
        between()?;
        metanode.start()?;
        metanode.wait_http("/readyz")
    }
}
