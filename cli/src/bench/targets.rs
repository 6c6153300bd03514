//! The file systems that are measured in one run.

use super::{
    cpu::Servers,
    peers::{self, Peer},
};
use crate::args::BenchArgs;
use anyhow::{Context, Result, ensure};
use std::{
    path::{Path, PathBuf},
    sync::atomic::{AtomicU32, Ordering},
};

/// One place that is measured.
pub struct BenchTarget {
    /// Name in the table.
    pub name: String,
    /// Fresh directory, removed when this is dropped.
    pub dir: PathBuf,
    /// The processes whose CPU counts.
    pub servers: Servers,
}

impl BenchTarget {
    fn new(name: &str, base: &Path, servers: Servers) -> Result<BenchTarget> {
        // Two targets may be mounts of one volume.
        static MADE: AtomicU32 = AtomicU32::new(0);
        let dir = base.join(format!("fusefs-bench-{}-{}", std::process::id(), MADE.fetch_add(1, Ordering::Relaxed)));
        std::fs::create_dir(&dir).with_context(|| format!("creating {}", dir.display()))?;
        Ok(BenchTarget { name: name.to_owned(), dir, servers })
    }
}

impl Drop for BenchTarget {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.dir); // a file system that has failed may refuse this, too
    }
}

/// All of them, the measured directory first. `floor`: where the passthrough is mounted.
pub fn all(args: &BenchArgs, floor: Option<&Path>) -> Result<Vec<BenchTarget>> {
    ensure!(args.dir.is_dir(), "{} is not a directory", args.dir.display());
    ensure!(args.local.is_dir(), "{} is not a directory; choose another with --local", args.local.display());
    let peers = args.peers.as_deref().map(peers::read).transpose()?.unwrap_or_default();
    let own = Servers::of_mount(&args.dir, &args.processes)?;
    let mut all = vec![
        BenchTarget::new("fusefs", &args.dir, own)?,
        BenchTarget::new("local", &args.local, Servers::default())?, // the kernel serves it
    ];
    if let Some(dir) = floor {
        all.push(BenchTarget::new("floor", dir, Servers::default())?); // this process does, and it makes the load
    }
    for Peer { name, mountpoint, processes } in &peers {
        all.push(
            BenchTarget::new(name, mountpoint, Servers::named(processes)?).with_context(|| format!("peer {name}"))?,
        );
    }
    Ok(all)
}
