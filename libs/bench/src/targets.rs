//! The file systems that are measured in one run.

use super::{BenchRequest, cpu::Servers};
use anyhow::{Context, Result, ensure};
use std::{
    path::{Path, PathBuf},
    sync::atomic::{AtomicU32, Ordering},
};

/// Another file system.
#[derive(Clone, Debug, PartialEq, Eq, serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Peer {
    /// Name in the table.
    pub name: String,
    /// Where it is mounted.
    pub mountpoint: PathBuf,
    /// Commands of the processes that serve it.
    #[serde(default)]
    pub processes: Vec<String>,
}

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

/// All of them, the measured directory first.
pub fn all(request: &BenchRequest) -> Result<Vec<BenchTarget>> {
    ensure!(request.dir.is_dir(), "{} is not a directory", request.dir.display());
    ensure!(request.local.is_dir(), "{} is not a directory; choose another with --local", request.local.display());
    let own = Servers::of_mount(request.mount.as_deref(), &request.processes)?;
    let mut all = vec![
        BenchTarget::new("fusefs", &request.dir, own)?,
        BenchTarget::new("local", &request.local, Servers::default())?, // the kernel serves it
    ];
    if let Some(dir) = &request.floor {
        all.push(BenchTarget::new("floor", dir, Servers::default())?); // this process does, and it makes the load
    }
    for Peer { name, mountpoint, processes } in &request.peers {
        all.push(
            BenchTarget::new(name, mountpoint, Servers::named(processes)?).with_context(|| format!("peer {name}"))?,
        );
    }
    Ok(all)
}
