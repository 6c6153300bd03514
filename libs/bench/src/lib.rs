//! The workloads of `fusefs bench`: the rows of the published comparison table, for the measured directory, a local
//! one, other file systems and a passthrough mount, in one run. Everything goes through plain system calls.

mod cells;
mod cpu;
mod data;
mod histogram;
mod includes;
mod names;
mod rounds;
mod row;
mod steps;
mod targets;

use anyhow::Result;
pub use cells::Cell;
use data::{Archive, DataAction, DataSite};
use names::{NameAction, NameSite};
use rounds::{RowGroup, WARM_UP};
use std::{collections::BTreeSet, path::PathBuf, time::Duration};
pub use steps::{Step, Steps};
use targets::BenchTarget;
pub use targets::Peer;

/// The first round has one of so many files, and warms up.
const WARM_UP_SHARE: u32 = 10;

/// What is measured, and where.
#[derive(Clone, Debug, Default)]
pub struct BenchRequest {
    /// The measured directory.
    pub dir: PathBuf,
    /// The mount point of its volume, if it is in one. The CPU time of that mount's processes counts.
    pub mount: Option<PathBuf>,
    /// Commands of further processes whose CPU time counts.
    pub processes: Vec<String>,
    /// The directory that is the baseline.
    pub local: PathBuf,
    /// Where the passthrough file system is mounted.
    pub floor: Option<PathBuf>,
    /// Other file systems.
    pub peers: Vec<Peer>,
    /// Rounds of each workload.
    pub rounds: u32,
    /// Time limit of a workload in one round.
    pub seconds: u32,
    /// Files in each metadata workload.
    pub files: u32,
    /// Size of the large file.
    pub big_mib: u64,
    /// Files in the tar workload.
    pub tar_files: u32,
    /// Thread counts of the metadata workloads.
    pub threads: Vec<u32>,
    /// Only workloads whose name contains this.
    pub only: String,
}

/// The error of a request that can never be carried out.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct InvalidRequest(String);

/// A run whose directories are made. They are removed when it ends or is dropped.
pub struct Benchmark<'a> {
    request: &'a BenchRequest,
    plan: Plan,
    targets: Vec<BenchTarget>,
}

impl Benchmark<'_> {
    /// Chooses the rows, and makes a directory in each target.
    pub fn prepare(request: &BenchRequest) -> Result<Benchmark<'_>> {
        Ok(Benchmark { request, plan: Plan::new(request)?, targets: targets::all(request)? })
    }

    /// Whether it has rows that need empty kernel caches, and may not empty them.
    pub fn cannot_drop_caches(&self) -> bool {
        self.plan.data.actions().any(|action| action.is_cold()) && !data::can_drop_caches()
    }

    /// How many measurements it makes.
    pub fn measurements(&self) -> u64 {
        self.plan.measurements(self.request.rounds, self.targets.len())
    }

    /// Runs the rows on every target.
    pub fn run(self, steps: &Steps) -> Result<Vec<Cell>> {
        let cells = self.plan.run(self.request, &self.targets, steps);
        steps.now("removing files");
        cells
    }
}

/// Which rows run. Only these are prepared.
struct Plan {
    /// By the number of threads.
    names: Vec<RowGroup<NameAction>>,
    data: RowGroup<DataAction>,
}

impl Plan {
    fn new(request: &BenchRequest) -> Result<Plan> {
        let mut seen = BTreeSet::new();
        let threads = request.threads.iter().copied().filter(|threads| seen.insert(*threads));
        let names: Vec<_> = threads.map(|threads| RowGroup::new(names::ROWS, &request.only, threads)).collect();
        let plan = Plan { names, data: RowGroup::new(data::ROWS, &request.only, 1) };
        if plan.rows() == 0 {
            let all: Vec<&str> =
                names::ROWS.iter().map(|row| row.name).chain(data::ROWS.iter().map(|row| row.name)).collect();
            return Err(
                InvalidRequest(format!("no row contains `{}`; there are: {}", request.only, all.join(", "))).into()
            );
        }
        Ok(plan)
    }

    fn rows(&self) -> usize {
        self.names.iter().map(RowGroup::count).sum::<usize>() + self.data.count()
    }

    /// How often a row runs somewhere. The warm-up has no rows about data.
    fn measurements(&self, rounds: u32, targets: usize) -> u64 {
        let all = self.rows() * (rounds as usize + 1) - self.data.count();
        (all * targets) as u64
    }

    fn run(mut self, request: &BenchRequest, targets: &[BenchTarget], steps: &Steps) -> Result<Vec<Cell>> {
        steps.now("making an archive");
        let unpacks = self.data.actions().any(|action| action.unpacks());
        let archive = unpacks.then(|| Archive::new(request.tar_files)).transpose()?;
        let limit = Duration::from_secs(request.seconds.into());
        for round in WARM_UP..=request.rounds {
            let files = if round == WARM_UP { request.files.div_ceil(WARM_UP_SHARE) } else { request.files };
            for group in &mut self.names {
                let threads = group.threads;
                group.run(round, targets, steps, |dir| NameSite::new(dir, files, threads, limit));
            }
            if round != WARM_UP {
                let (big_mib, archive) = (request.big_mib, archive.as_ref());
                self.data.run(round, targets, steps, |dir| DataSite { dir, big_mib, limit, archive });
            }
        }
        let names = self.names.iter().flat_map(|group| group.cells(targets));
        Ok(names.chain(self.data.cells(targets)).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{fs, path::Path};

    fn order_in(dir: &Path, only: &str) -> BenchRequest {
        let (dir, local, threads, only) = (dir.to_owned(), dir.to_owned(), vec![1, 8], only.to_owned());
        BenchRequest {
            dir,
            local,
            rounds: 2,
            seconds: 10,
            files: 20,
            big_mib: 1,
            threads,
            only,
            ..BenchRequest::default()
        }
    }

    #[test]
    fn only_the_rows_that_were_asked_for_are_prepared() {
        let dir = tempfile::tempdir().unwrap();
        let request = order_in(dir.path(), "100 B");
        let plan = Plan::new(&request).unwrap();
        assert!(plan.names.iter().all(|group| group.count() == 0));
        assert_eq!((plan.data.count(), plan.measurements(request.rounds, 2)), (2, 8));
    }

    #[test]
    fn a_text_that_no_row_has_is_refused_with_the_names_of_all() {
        let refused = Plan::new(&order_in(Path::new("/"), "fsync 100")).err().unwrap().to_string();
        assert!(refused.starts_with("no row contains `fsync 100`; there are: mkdir, create, "), "{refused}");
        assert!(refused.ends_with(", rm -rf"), "{refused}");
    }

    #[test]
    fn every_row_is_told_for_each_place_and_nothing_is_left_behind() {
        let (dir, local) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let mut request = order_in(dir.path(), "1 KiB");
        (request.local, request.threads) = (local.path().to_owned(), vec![2, 1, 2]);
        let plan = Plan::new(&request).unwrap();
        let (targets, steps) = (targets::all(&request).unwrap(), Steps::begin(1));
        let cells = plan.run(&request, &targets, &steps).unwrap();
        let of = |threads, target| cells.iter().filter(|c| (c.threads, c.target.as_str()) == (threads, target)).count();
        assert_eq!((cells.len(), of(2, "fusefs"), of(1, "fusefs"), of(1, "local")), (16, 4, 4, 4));
        assert!(cells.iter().all(|cell| cell.rate > 0.0 && cell.p50_us <= cell.max_us && cell.error.is_none()));
        assert!(cells.iter().all(|cell| cell.ratio.is_some() == (cell.target == "local")));
        drop(targets);
        assert!([dir.path(), local.path()].iter().all(|dir| fs::read_dir(dir).unwrap().next().is_none()));
    }
}
