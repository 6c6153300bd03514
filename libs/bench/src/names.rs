//! Rows about names and small files, in the order in which they build on each other's files.

use super::row::{Laps, Row, Sample, Site};
use anyhow::{Context, Result, anyhow, ensure};
use std::{
    fs::{self, File, OpenOptions, Permissions},
    io::{Read, Write},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    time::Duration,
};

const KIB: usize = 1024;

/// What one operation does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verb {
    MakeDirectory,
    Create,
    Stat,
    /// A listing is many operations: one for each name, with a stat of it.
    List,
    Open,
    Chmod,
    Rename,
    Remove,
    Write,
    Read,
    Overwrite,
    RemoveDirectory,
}

/// Files or directories of one kind, which rows leave to others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stock {
    Directories,
    Empty,
    Renamed,
    Small,
}

const STOCKS: usize = 4;
/// Folder of a thread's files.
const FILES: &str = "files";

impl Stock {
    /// Folder, and how names begin in it.
    fn place(self) -> (&'static str, char) {
        match self {
            Stock::Directories => ("directories", 'd'),
            Stock::Empty => (FILES, 'f'),
            Stock::Renamed => (FILES, 'g'),
            Stock::Small => (FILES, 'k'),
        }
    }

    /// How it is made when no row has left it.
    fn made_by(self) -> Verb {
        match self {
            Stock::Directories => Verb::MakeDirectory,
            Stock::Empty | Stock::Renamed => Verb::Create,
            Stock::Small => Verb::Write,
        }
    }
}

/// What a row does.
#[derive(Clone, Copy, Debug)]
pub struct NameAction {
    verb: Verb,
    needs: Option<Stock>,
    makes: Option<Stock>,
}

const fn row(name: &'static str, verb: Verb, needs: Option<Stock>, makes: Option<Stock>) -> Row<NameAction> {
    Row { name, unit: "ops/s", action: NameAction { verb, needs, makes } }
}

/// The rows.
pub const ROWS: &[Row<NameAction>] = &[
    row("mkdir", Verb::MakeDirectory, None, Some(Stock::Directories)),
    row("create", Verb::Create, None, Some(Stock::Empty)),
    row("stat", Verb::Stat, Some(Stock::Empty), None),
    row("readdir+stat", Verb::List, Some(Stock::Empty), None),
    row("open+close", Verb::Open, Some(Stock::Empty), None),
    row("chmod", Verb::Chmod, Some(Stock::Empty), None),
    row("rename", Verb::Rename, Some(Stock::Empty), Some(Stock::Renamed)),
    row("unlink", Verb::Remove, Some(Stock::Renamed), None),
    row("1 KiB write+close", Verb::Write, None, Some(Stock::Small)),
    row("1 KiB open+read+close", Verb::Read, Some(Stock::Small), None),
    row("1 KiB overwrite", Verb::Overwrite, Some(Stock::Small), None),
    row("unlink 1 KiB file", Verb::Remove, Some(Stock::Small), None),
    row("rmdir", Verb::RemoveDirectory, Some(Stock::Directories), None),
];

/// Where these rows work with one number of threads.
pub struct NameSite {
    dir: PathBuf,
    /// Files for each thread.
    files: usize,
    threads: usize,
    limit: Duration,
    /// How many of each stock every thread has; empty = there is none.
    made: [Vec<usize>; STOCKS],
}

impl NameSite {
    /// A fresh directory, which need not exist. `files`: in all threads together. A row ends after `limit`, also when
    /// it has not come to all of them.
    pub fn new(dir: PathBuf, files: u32, threads: u32, limit: Duration) -> NameSite {
        let files = files.div_ceil(threads.max(1)) as usize;
        NameSite { dir, files, threads: threads as usize, limit, made: Default::default() }
    }

    fn perform(&mut self, action: &NameAction) -> Result<Sample> {
        let limit = self.limit;
        let count = |thread: usize| match action.needs {
            Some(stock) => self.made[stock as usize].get(thread).copied().unwrap_or(0),
            None => self.files,
        };
        let share =
            |thread: usize| Share { action: *action, dir: self.dir.join(thread.to_string()), count: count(thread) };
        let shares: Vec<Share> = (0..self.threads).map(share).collect();
        for folder in [Stock::Directories, Stock::Empty].map(|stock| stock.place().0) {
            shares.iter().try_for_each(|share| fs::create_dir_all(share.dir.join(folder)))?;
        }
        let laps = std::thread::scope(|scope| -> Result<Vec<Laps>> {
            let running: Vec<_> = shares.iter().map(|share| scope.spawn(move || share.run(limit))).collect();
            let ended = running.into_iter().map(|thread| thread.join());
            ended.map(|laps| laps.map_err(|_| anyhow!("a thread of the benchmark panicked"))?).collect()
        })?;
        if let Some(stock) = action.needs
            && matches!(action.verb, Verb::Rename | Verb::Remove | Verb::RemoveDirectory)
        {
            self.made[stock as usize].clear();
        }
        if let Some(stock) = action.makes {
            self.made[stock as usize] = laps.iter().map(Laps::count).collect();
        }
        Ok(Sample::of(&laps))
    }
}

impl Site for NameSite {
    type Action = NameAction;

    fn prepare(&mut self, action: &NameAction) -> Result<()> {
        let missing = action.needs.filter(|stock| self.made[*stock as usize].is_empty());
        let Some(stock) = missing else { return Ok(()) };
        self.perform(&NameAction { verb: stock.made_by(), needs: None, makes: Some(stock) }).map(drop)
    }

    fn measure(&mut self, action: &NameAction) -> Result<Sample> {
        self.perform(action)
    }
}

/// What one thread does.
struct Share {
    action: NameAction,
    dir: PathBuf,
    count: usize,
}

impl Share {
    fn names(&self, stock: Stock) -> Vec<PathBuf> {
        let (folder, first) = stock.place();
        let dir = self.dir.join(folder);
        (0..self.count).map(|n| dir.join(format!("{first}{n}"))).collect()
    }

    fn run(&self, limit: Duration) -> Result<Laps> {
        let NameAction { verb, needs, makes } = self.action;
        if verb == Verb::List {
            return list(&self.dir.join(FILES), limit);
        }
        // All names first: the measured loop is to do nothing but its operations.
        let from = needs.or(makes).map(|stock| self.names(stock)).unwrap_or_default();
        let to = makes.filter(|_| verb == Verb::Rename).map(|stock| self.names(stock)).unwrap_or_default();
        let block = [0x5a; KIB];
        let mut laps = Laps::begin();
        for (n, path) in from.iter().enumerate() {
            act(verb, path, to.get(n).unwrap_or(path), &block).with_context(|| path.display().to_string())?;
            if laps.lap() >= limit {
                break;
            }
        }
        Ok(laps)
    }
}

fn list(dir: &Path, limit: Duration) -> Result<Laps> {
    let mut laps = Laps::begin();
    for entry in fs::read_dir(dir)? {
        entry?.metadata()?;
        if laps.lap() >= limit {
            break;
        }
    }
    Ok(laps)
}

fn act(verb: Verb, path: &Path, to: &Path, block: &[u8; KIB]) -> Result<()> {
    match verb {
        Verb::MakeDirectory => fs::create_dir(path)?,
        Verb::Create => drop(OpenOptions::new().write(true).create_new(true).open(path)?),
        Verb::Stat => {
            fs::metadata(path)?;
        }
        Verb::List => {}
        Verb::Open => drop(File::open(path)?),
        Verb::Chmod => fs::set_permissions(path, Permissions::from_mode(0o600))?,
        Verb::Rename => fs::rename(path, to)?,
        Verb::Remove => fs::remove_file(path)?,
        Verb::Write => OpenOptions::new().write(true).create_new(true).open(path)?.write_all(block)?,
        Verb::Read => {
            let mut buffer = [0; KIB];
            File::open(path)?.read_exact(&mut buffer)?;
            ensure!(buffer == *block, "the file does not hold what was written");
        }
        Verb::Overwrite => OpenOptions::new().write(true).open(path)?.write_all(block)?,
        Verb::RemoveDirectory => fs::remove_dir(path)?,
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(dir: &Path) -> usize {
        let below = |path: PathBuf| if path.is_dir() { files(&path) } else { 1 };
        fs::read_dir(dir).unwrap().map(|entry| below(entry.unwrap().path())).sum()
    }

    #[test]
    fn rows_in_their_order_use_what_earlier_ones_have_left() {
        let dir = tempfile::tempdir().unwrap();
        let mut site = NameSite::new(dir.path().join("site"), 10, 3, Duration::MAX);
        for row in ROWS {
            if row.action.needs.is_some() {
                let before = files(dir.path());
                site.prepare(&row.action).unwrap();
                assert_eq!(files(dir.path()), before, "{} makes what is there", row.name);
            }
            let sample = site.measure(&row.action).unwrap_or_else(|e| panic!("{}: {e:#}", row.name));
            assert_eq!(sample.amount, 12.0, "{}: four files in each thread", row.name);
        }
        assert_eq!(files(dir.path()), 0);
    }

    #[test]
    fn each_row_can_run_alone() {
        for row in ROWS {
            let dir = tempfile::tempdir().unwrap();
            let mut site = NameSite::new(dir.path().join("site"), 5, 1, Duration::MAX);
            site.prepare(&row.action).unwrap();
            let sample = site.measure(&row.action).unwrap_or_else(|e| panic!("{}: {e:#}", row.name));
            assert_eq!(sample.amount, 5.0, "{}", row.name);
        }
    }

    #[test]
    fn a_row_that_runs_out_of_time_leaves_as_many_files_as_it_made() {
        let dir = tempfile::tempdir().unwrap();
        let mut site = NameSite::new(dir.path().join("site"), 100, 2, Duration::ZERO);
        for name in ["create", "stat", "rename", "unlink"] {
            let row = ROWS.iter().find(|row| row.name == name).unwrap();
            assert_eq!(site.measure(&row.action).unwrap().amount, 2.0, "{name}: one in each thread");
        }
    }
}
