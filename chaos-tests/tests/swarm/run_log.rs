//! The file with the seed and history of a run. It is written as the run proceeds, so it survives a timeout or a kill.

use anyhow::{Context, Result};
use std::{
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
    time::SystemTime,
};

/// A file that outgrows this loses the older half of its history.
const BYTES_MAX: usize = 1 << 20;
/// Files of failed runs that are kept.
const FILES_MAX: usize = 50;

/// Holds no descriptor, because the threads that record calls close those that they inherit.
#[derive(Clone)]
pub struct RunLog {
    pub path: PathBuf,
    header: String,
}

impl RunLog {
    /// `FUSEFS_CHAOS_LOGS`, or a place that `scripts/test` returns to the user after running tests as root.
    pub fn directory() -> PathBuf {
        let default = || Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("target/nextest/swarm");
        std::env::var_os("FUSEFS_CHAOS_LOGS").map_or_else(default, PathBuf::from)
    }

    /// The name has the time, so a replay that passes does not remove the file of the failure.
    pub fn create(dir: &Path, seed: u64, header: &str) -> Result<RunLog> {
        fs::create_dir_all(dir).with_context(|| format!("creating {}", dir.display()))?;
        let mut earlier: Vec<String> =
            fs::read_dir(dir)?.flatten().filter_map(|entry| entry.file_name().into_string().ok()).collect();
        earlier.retain(|name| name.starts_with("swarm-") && name.ends_with(".history"));
        earlier.sort();
        for name in earlier.iter().rev().skip(FILES_MAX - 1) {
            let _ = fs::remove_file(dir.join(name)); // another run may have removed it
        }
        let path = dir.join(format!("swarm-{}-seed-{seed}.history", SystemTime::UNIX_EPOCH.elapsed()?.as_micros()));
        let header = format!("{header}\n");
        fs::write(&path, &header).with_context(|| format!("writing {}", path.display()))?;
        Ok(RunLog { path, header })
    }

    /// A full disk is reported, but does not replace the result of the run.
    pub fn append(&self, text: &str) {
        if let Err(error) = self.try_append(text) {
            eprintln!("cannot write {}: {error}", self.path.display());
        }
    }

    fn try_append(&self, text: &str) -> io::Result<()> {
        let mut file = File::options().append(true).open(&self.path)?;
        file.write_all(format!("{text}\n").as_bytes())?;
        if file.metadata()?.len() <= BYTES_MAX as u64 {
            return Ok(());
        }
        let (all, shorter) = (fs::read(&self.path)?, self.path.with_extension("new"));
        let newer = &all[all.len().saturating_sub(BYTES_MAX / 2)..];
        fs::write(&shorter, [self.header.as_bytes(), b"...".as_slice(), newer].concat())?;
        fs::rename(shorter, &self.path)
    }

    /// Removes the file after a success, and otherwise adds the error to it.
    pub fn finish<T>(self, result: Result<T>) -> Result<T> {
        match &result {
            Ok(_) => fs::remove_file(&self.path).with_context(|| format!("removing {}", self.path.display()))?,
            Err(error) => self.append(&format!("failed: {error:#}")),
        }
        result.with_context(|| format!("the history is in {}", self.path.display()))
    }
}

#[test]
fn only_a_failure_leaves_a_file_which_has_its_seed_and_last_lines() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let failing = RunLog::create(dir.path(), 7, "seed 7")?;
    let path = failing.path.clone();
    assert_eq!(fs::read_to_string(&path)?, "seed 7\n");
    (0..3000).for_each(|number| failing.append(&format!("{number:1000}")));
    let error = failing.finish::<()>(Err(anyhow::anyhow!("a wrong answer"))).unwrap_err();
    assert!(error.to_string().ends_with(path.to_str().unwrap()), "{error}");

    RunLog::create(dir.path(), 7, "seed 7")?.finish(Ok(()))?;
    assert_eq!(fs::read_dir(dir.path())?.count(), 1);
    let text = fs::read_to_string(&path)?;
    assert!(text.starts_with("seed 7\n") && text.ends_with(" 2999\nfailed: a wrong answer\n"));
    assert!(text.len() <= BYTES_MAX);

    for seed in 0..FILES_MAX as u64 {
        RunLog::create(dir.path(), seed, "killed")?;
    }
    assert_eq!((fs::read_dir(dir.path())?.count(), path.exists()), (FILES_MAX, false));
    Ok(())
}
