//! Rows about file data and whole trees, with one thread.
#![allow(clippy::disallowed_methods)] // a benchmark is where the raw clock is read

use super::{
    includes,
    row::{Laps, Row, Sample, Site},
};
use anyhow::{Context, Result, ensure};
use std::{
    fs::{self, File, OpenOptions},
    io::{Read, Write},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

/// Records of the rows with small writes.
const RECORDS: usize = 20_000;
/// Reads of the rows at random places.
const READS: usize = 2_000;
const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;
/// Writing here empties the caches of the kernel. Only root may.
const DROP_CACHES: &str = "/proc/sys/vm/drop_caches";

/// What a row does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataAction {
    /// Writes the big file, and syncs it.
    WriteBig,
    /// Reads it from its beginning.
    ReadBig(Cache),
    /// Reads it at random places.
    ReadRandom(Cache),
    /// Writes short records into a new file.
    Write,
    /// The same at the end of a file, with O_APPEND.
    Append,
    /// Looks for headers along an include path, mostly in vain.
    SearchHeaders,
    /// Unpacks an archive.
    Unpack,
    /// Looks at each file of what was unpacked.
    Walk,
    /// Removes it.
    RemoveTree,
}

/// What the caches of the kernel know of a file that is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cache {
    /// Nothing.
    Cold,
    /// All of it.
    Warm,
}

const fn row(name: &'static str, unit: &'static str, action: DataAction) -> Row<DataAction> {
    Row { name, unit, action }
}

/// The rows.
pub const ROWS: &[Row<DataAction>] = &[
    row("write big + fsync", "MiB/s", DataAction::WriteBig),
    row("read 1 MiB cold", "MiB/s", DataAction::ReadBig(Cache::Cold)),
    row("read 1 MiB warm", "MiB/s", DataAction::ReadBig(Cache::Warm)),
    row("read 4 KiB random cold", "ops/s", DataAction::ReadRandom(Cache::Cold)),
    row("read 4 KiB random warm", "ops/s", DataAction::ReadRandom(Cache::Warm)),
    row("100 B write", "ops/s", DataAction::Write),
    row("100 B append", "ops/s", DataAction::Append),
    row("failing lookups", "ops/s", DataAction::SearchHeaders),
    row("untar", "files/s", DataAction::Unpack),
    row("find -printf %s cold", "files/s", DataAction::Walk),
    row("rm -rf", "files/s", DataAction::RemoveTree),
];

impl DataAction {
    /// Whether it needs [`Archive`].
    pub fn unpacks(self) -> bool {
        matches!(self, DataAction::Unpack | DataAction::Walk | DataAction::RemoveTree)
    }

    /// Whether it means something else where the caches cannot be emptied.
    pub fn is_cold(self) -> bool {
        matches!(self, DataAction::ReadBig(Cache::Cold) | DataAction::ReadRandom(Cache::Cold) | DataAction::Walk)
    }
}

/// Whether this user may empty the caches of the kernel.
pub fn can_drop_caches() -> bool {
    OpenOptions::new().write(true).open(DROP_CACHES).is_ok()
}

fn drop_caches() {
    let _ = fs::write(DROP_CACHES, "3"); // the command has said that such rows find a warm cache
}

/// An archive of small files (17 MB at 5,000 of them). It goes when this is dropped.
pub struct Archive {
    path: PathBuf,
    files: u32,
}

impl Archive {
    /// Makes it with the system's tar.
    pub fn new(files: u32) -> Result<Archive> {
        let source = std::env::temp_dir().join(format!("fusefs-bench-src-{}", std::process::id()));
        let archive = Archive { path: source.with_extension("tar"), files };
        let made = archive.fill(&source);
        let removed = fs::remove_dir_all(&source).with_context(|| format!("removing {}", source.display()));
        made.and(removed).map(|()| archive)
    }

    fn fill(&self, source: &Path) -> Result<()> {
        let tree = source.join("tree");
        for n in 0..self.files as usize {
            let dir = tree.join(format!("d{}", n / 100));
            if n % 100 == 0 {
                fs::create_dir_all(&dir)?;
            }
            let len = 256 + (n * 7919) % 6300;
            fs::write(dir.join(format!("file{n}.c")), vec![b'a' + (n % 26) as u8; len])?;
        }
        tar("-cf", &self.path, source, &["tree"])
    }
}

impl Drop for Archive {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path); // it may not have come that far
    }
}

fn tar(mode: &str, archive: &Path, at: &Path, what: &[&str]) -> Result<()> {
    let mut command = Command::new("tar");
    command.arg(mode).arg(archive).arg("-C").arg(at).args(what).stdout(Stdio::null());
    ensure!(command.status().context("running tar")?.success(), "tar failed");
    Ok(())
}

/// Where these rows work.
pub struct DataSite<'a> {
    /// A fresh directory, which need not exist.
    pub dir: PathBuf,
    /// Size of the big file.
    pub big_mib: u64,
    /// A row ends after so long, also when it is not finished; not so those that other programs execute.
    pub limit: Duration,
    /// What is unpacked.
    pub archive: Option<&'a Archive>,
}

impl DataSite<'_> {
    fn big(&self) -> PathBuf {
        self.dir.join("big")
    }

    fn include(&self) -> PathBuf {
        self.dir.join("include")
    }

    fn tree(&self) -> PathBuf {
        self.dir.join("tree")
    }

    fn unpack(&self) -> Result<Sample> {
        let archive = self.archive.context("there is no archive")?;
        let begun = Instant::now();
        tar("-xf", &archive.path, &self.dir, &[])?;
        Ok(Sample::whole(f64::from(archive.files), begun))
    }

    fn walk(&self) -> Result<Sample> {
        let begun = Instant::now();
        let found =
            Command::new("find").arg(self.tree()).args(["-printf", "%s\\n"]).output().context("running find")?;
        ensure!(found.status.success(), "find failed: {}", String::from_utf8_lossy(&found.stderr).trim());
        let lines = found.stdout.iter().filter(|byte| **byte == b'\n').count();
        Ok(Sample::whole(lines as f64, begun))
    }

    fn remove_tree(&self) -> Result<Sample> {
        let files = self.archive.map_or(0, |archive| archive.files);
        let begun = Instant::now();
        ensure!(Command::new("rm").arg("-rf").arg(self.tree()).status()?.success(), "rm -rf failed");
        Ok(Sample::whole(f64::from(files), begun))
    }

    fn write_records(&self, mut file: File) -> Result<Sample> {
        let mut laps = Laps::begin();
        for _ in 0..RECORDS {
            file.write_all(&[0x5a; 100])?;
            if laps.lap() >= self.limit {
                break;
            }
        }
        Ok(Sample::of(&[laps]))
    }
}

impl Site for DataSite<'_> {
    type Action = DataAction;

    fn prepare(&mut self, action: &DataAction) -> Result<()> {
        fs::create_dir_all(&self.dir)?;
        match action {
            DataAction::ReadBig(cache) | DataAction::ReadRandom(cache) => {
                if !self.big().exists() {
                    write_big(&self.big(), self.big_mib, self.limit)?;
                }
                match cache {
                    Cache::Cold => drop_caches(),
                    Cache::Warm => drop(read_through(&self.big(), Duration::MAX)?),
                }
            }
            DataAction::Walk | DataAction::RemoveTree => {
                if !self.tree().exists() {
                    self.unpack()?;
                }
                if *action == DataAction::Walk {
                    drop_caches();
                }
            }
            DataAction::SearchHeaders => includes::make(&self.include())?,
            DataAction::WriteBig | DataAction::Write | DataAction::Append | DataAction::Unpack => {}
        }
        Ok(())
    }

    fn measure(&mut self, action: &DataAction) -> Result<Sample> {
        let records = self.dir.join("records");
        match action {
            DataAction::WriteBig => write_big(&self.big(), self.big_mib, self.limit),
            DataAction::ReadBig(_) => Ok(Sample::of(&[read_through(&self.big(), self.limit)?])),
            DataAction::ReadRandom(_) => Ok(Sample::of(&[read_random(&self.big(), self.limit)?])),
            DataAction::Write => self.write_records(File::create(records)?),
            DataAction::Append => self.write_records(OpenOptions::new().append(true).create(true).open(records)?),
            DataAction::SearchHeaders => Ok(Sample::of(&[includes::search(&self.include(), self.limit)?])),
            DataAction::Unpack => self.unpack(),
            DataAction::Walk => self.walk(),
            DataAction::RemoveTree => self.remove_tree(),
        }
    }
}

fn write_big(path: &Path, mib: u64, limit: Duration) -> Result<Sample> {
    let begun = Instant::now();
    let mut file = File::create(path)?;
    let mut block = vec![0_u8; MIB];
    let mut written = 0;
    while written < mib && begun.elapsed() < limit {
        // Incompressible enough, and different in every block.
        let mut x = written;
        for chunk in block.chunks_exact_mut(8) {
            x = x.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            chunk.copy_from_slice(&x.to_le_bytes());
        }
        file.write_all(&block)?;
        written += 1;
    }
    file.sync_all()?;
    Ok(Sample::whole(written as f64, begun))
}

fn read_through(path: &Path, limit: Duration) -> Result<Laps> {
    let mut block = vec![0_u8; MIB];
    let mut laps = Laps::begin();
    let mut file = File::open(path)?;
    for _ in 0..file.metadata()?.len() / MIB as u64 {
        file.read_exact(&mut block)?;
        if laps.lap() >= limit {
            break;
        }
    }
    Ok(laps)
}

fn read_random(path: &Path, limit: Duration) -> Result<Laps> {
    let mut block = [0_u8; 4 * KIB];
    let mut laps = Laps::begin();
    let file = File::open(path)?;
    let blocks = (file.metadata()?.len() / block.len() as u64).max(1);
    let mut x = 88_172_645_463_325_252_u64;
    for _ in 0..READS {
        x ^= x << 13;
        x ^= x >> 7;
        x ^= x << 17;
        file.read_exact_at(&mut block, (x % blocks) * (4 * KIB) as u64)?;
        if laps.lap() >= limit {
            break;
        }
    }
    Ok(laps)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An action that needs the same and leaves the caches of this machine to other tests.
    fn with_caches(action: DataAction) -> DataAction {
        match action {
            DataAction::ReadBig(_) => DataAction::ReadBig(Cache::Warm),
            DataAction::ReadRandom(_) => DataAction::ReadRandom(Cache::Warm),
            DataAction::Walk => DataAction::RemoveTree,
            other => other,
        }
    }

    #[test]
    fn each_row_can_run_alone() {
        let archive = Archive::new(150).unwrap();
        for Row { name, action, .. } in ROWS {
            let dir = tempfile::tempdir().unwrap();
            let (dir, limit) = (dir.path().join("site"), Duration::MAX);
            let mut site = DataSite { dir, big_mib: 2, limit, archive: Some(&archive) };
            site.prepare(&with_caches(*action)).unwrap();
            let sample = site.measure(action).unwrap_or_else(|e| panic!("{name}: {e:#}"));
            let expected = match action {
                DataAction::WriteBig | DataAction::ReadBig(_) => 2,
                DataAction::ReadRandom(_) => READS,
                DataAction::Write | DataAction::Append => RECORDS,
                DataAction::SearchHeaders => 16_000,
                DataAction::Walk => 150 + 3, // with the directories
                DataAction::Unpack | DataAction::RemoveTree => 150,
            };
            assert_eq!(sample.amount, expected as f64, "{name}");
        }
        let path = archive.path.clone();
        drop(archive);
        assert!(!path.exists());
    }
}
