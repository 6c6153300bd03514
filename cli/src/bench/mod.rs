//! `fusefs bench`: the rows of the published comparison table, for the measured directory, a local one, other file
//! systems and (with `--floor`) a passthrough mount, in one run. Everything goes through plain system calls.

pub mod cells;
mod cpu;
mod data;
mod histogram;
mod includes;
mod names;
mod peers;
mod rounds;
mod row;
mod steps;
pub mod table;
mod targets;

use crate::{args::BenchArgs, misuse::Misuse, show::json};
use anyhow::{Result, ensure};
use cells::Cell;
use data::{Archive, DataAction, DataSite};
use names::{NameAction, NameSite};
use rounds::{RowGroup, WARM_UP};
use std::{collections::BTreeSet, path::Path, time::Duration};
use steps::Steps;
use targets::BenchTarget;

/// The first round has one of so many files, and warms up.
const WARM_UP_SHARE: u32 = 10;

/// Runs the rows on every target.
pub fn run(args: &BenchArgs, floor: Option<&Path>) -> Result<()> {
    let plan = Plan::new(args)?;
    if plan.data.actions().any(|action| action.is_cold()) && !data::can_drop_caches() {
        eprintln!("rows named `cold` find what the kernel's caches have: only root may empty them");
    }
    let targets = targets::all(args, floor)?;
    let steps = Steps::begin(plan.measurements(args.rounds, targets.len()));
    let cells = plan.run(args, &targets, &steps);
    steps.now("removing files");
    drop(targets);
    drop(steps);
    let cells = cells?;
    if args.output.json {
        json(&cells)?;
    } else {
        print!("{}", table::text(&cells));
    }
    let failed = cells.iter().filter(|cell| cell.target == "fusefs" && cell.error.is_some()).count();
    ensure!(failed == 0, "rows that cannot run in {}: {failed}", args.dir.display());
    Ok(())
}

/// Which rows run. Only these are prepared.
struct Plan {
    /// By the number of threads.
    names: Vec<RowGroup<NameAction>>,
    data: RowGroup<DataAction>,
}

impl Plan {
    fn new(args: &BenchArgs) -> Result<Plan> {
        let mut seen = BTreeSet::new();
        let threads = args.threads.iter().copied().filter(|threads| seen.insert(*threads));
        let names: Vec<_> = threads.map(|threads| RowGroup::new(names::ROWS, &args.only, threads)).collect();
        let plan = Plan { names, data: RowGroup::new(data::ROWS, &args.only, 1) };
        if plan.rows() == 0 {
            let all: Vec<&str> =
                names::ROWS.iter().map(|row| row.name).chain(data::ROWS.iter().map(|row| row.name)).collect();
            return Err(Misuse::error(format!("no row contains `{}`; there are: {}", args.only, all.join(", "))));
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

    fn run(mut self, args: &BenchArgs, targets: &[BenchTarget], steps: &Steps) -> Result<Vec<Cell>> {
        steps.now("making an archive");
        let unpacks = self.data.actions().any(|action| action.unpacks());
        let archive = unpacks.then(|| Archive::new(args.tar_files)).transpose()?;
        let limit = Duration::from_secs(args.seconds.into());
        for round in WARM_UP..=args.rounds {
            let files = if round == WARM_UP { args.files.div_ceil(WARM_UP_SHARE) } else { args.files };
            for group in &mut self.names {
                let threads = group.threads;
                group.run(round, targets, steps, |dir| NameSite::new(dir, files, threads, limit));
            }
            if round != WARM_UP {
                let (big_mib, archive) = (args.big_mib, archive.as_ref());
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
    use crate::args::{Cli, CliCommand};
    use clap::Parser;
    use std::fs;

    fn args(dir: &Path, words: &[&str]) -> BenchArgs {
        let dir = dir.to_str().unwrap();
        let begin = ["fusefs", "bench", dir, "--local", dir, "--rounds", "2", "--files", "20", "--big-mib", "1"];
        match Cli::parse_from([&begin[..], words].concat()).command {
            CliCommand::Bench(args) => *args,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn only_the_rows_that_were_asked_for_are_prepared() {
        let dir = tempfile::tempdir().unwrap();
        let args = args(dir.path(), &["--only", "100 B"]);
        let plan = Plan::new(&args).unwrap();
        assert!(plan.names.iter().all(|group| group.count() == 0));
        assert_eq!((plan.data.count(), plan.measurements(args.rounds, 2)), (2, 8));
    }

    #[test]
    fn a_text_that_no_row_has_is_refused_with_the_names_of_all() {
        let refused = Plan::new(&args(Path::new("/"), &["--only", "fsync 100"])).err().unwrap().to_string();
        assert!(refused.starts_with("no row contains `fsync 100`; there are: mkdir, create, "), "{refused}");
        assert!(refused.ends_with(", rm -rf"), "{refused}");
    }

    #[test]
    fn every_row_is_told_for_each_place_and_nothing_is_left_behind() {
        let (dir, local) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let mut args = args(dir.path(), &["--threads", "2,1,2", "--only", "1 KiB"]);
        args.local = local.path().to_owned();
        let plan = Plan::new(&args).unwrap();
        let (targets, steps) = (targets::all(&args, None).unwrap(), Steps::begin(1));
        let cells = plan.run(&args, &targets, &steps).unwrap();
        let of = |threads, target| cells.iter().filter(|c| (c.threads, c.target.as_str()) == (threads, target)).count();
        assert_eq!((cells.len(), of(2, "fusefs"), of(1, "fusefs"), of(1, "local")), (16, 4, 4, 4));
        assert!(cells.iter().all(|cell| cell.rate > 0.0 && cell.p50_us <= cell.max_us && cell.error.is_none()));
        assert!(cells.iter().all(|cell| cell.ratio.is_some() == (cell.target == "local")));
        drop(targets);
        assert!([dir.path(), local.path()].iter().all(|dir| fs::read_dir(dir).unwrap().next().is_none()));
    }
}
