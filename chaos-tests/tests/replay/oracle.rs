//! The workload by itself: it must find nothing where everything is right, and something wherever something is wrong.

use super::seed;
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    replay::{
        inject::{Injection, PLANTS},
        plan::WorkPlan,
        record::WorkReport,
        worker::{Workload, verify},
    },
    stack::{Stack, scratch},
};
use fusefs_local_cluster::Shape;
use std::{fs, path::Path, time::Duration};

/// Limit of a comparison of the whole tree.
const VERIFY: Duration = Duration::from_secs(60);

fn plan(base: &Path, seed: u64) -> Result<WorkPlan> {
    let dir = base.join("work");
    fs::create_dir_all(&dir)?;
    Ok(WorkPlan::new(&dir, &base.join("out"), seed))
}

fn show(report: &WorkReport) {
    println!("{} calls, longest {} ms, steps {:?}", report.calls(), report.longest_ms(), report.steps);
}

fn clean(report: &WorkReport) -> Result<()> {
    show(report);
    ensure!(report.bad() == 0, "seed {}:\n{}", report.seed, report.problems_text());
    ensure!(report.finished, "the final comparisons were not made");
    Ok(())
}

fn clean_at(base: &Path, steps: u64) -> Result<()> {
    let mut plan = plan(base, seed(1))?;
    plan.steps = Some(steps);
    println!("seed {}", plan.seed);
    clean(&Workload::start(&plan)?.join()?)?;
    let wrong = verify(&plan, &plan.dir, VERIFY)?;
    ensure!(wrong.is_empty(), "{wrong:#?}");
    Ok(())
}

pub fn the_workload_is_clean_on_a_local_disk() -> Result<()> {
    clean_at(scratch()?.path(), 150)
}

pub fn the_workload_is_clean_in_memory() -> Result<()> {
    let base = tempfile::Builder::new().prefix("fusefs-test-").tempdir_in("/dev/shm")?;
    clean_at(base.path(), 150)
}

/// Steps that give each corruption several chances.
fn steps(inject: Injection) -> u64 {
    match inject.job() {
        "flock" | "fcntl" => 400,
        "direct" => 30,
        _ => 100,
    }
}

/// A lock that excludes nothing shows only if two jobs meet in it, and a busy machine may run them one after the other.
/// So these have several runs.
fn run_with(inject: Injection, base: &Path) -> Result<WorkReport> {
    let mut runs_left = if matches!(inject.job(), "flock" | "fcntl") { 10 } else { 1 };
    loop {
        runs_left -= 1;
        let mut plan = plan(&base.join(format!("{}-{runs_left}", inject.name())), seed(2))?;
        (plan.inject, plan.steps, plan.only) = (Some(inject), Some(steps(inject)), vec![inject.job().into()]);
        let report = Workload::start(&plan)?.join()?;
        if report.bad() > 0 || runs_left == 0 {
            return Ok(report);
        }
    }
}

pub fn every_injected_corruption_is_caught() -> Result<()> {
    let base = scratch()?;
    for inject in PLANTS {
        let report = run_with(*inject, base.path())?;
        let first = report.problems.first();
        ensure!(report.bad() > 0, "{} was not caught in {:?}", inject.name(), report.steps);
        if let Some(p) = first {
            println!(
                "{:<20} {:>3} problems; first in step {} of {}: {} {}",
                inject.name(),
                report.bad(),
                p.step,
                p.job,
                p.call,
                p.detail
            );
        }
    }
    println!("{} corruptions caught", PLANTS.len());
    Ok(())
}

/// What the comparison after a remount must see.
pub fn every_change_of_the_tree_is_caught() -> Result<()> {
    use std::os::unix::fs::FileExt;
    let base = scratch()?;
    let mut plan = plan(base.path(), seed(3))?;
    plan.steps = Some(40);
    clean(&Workload::start(&plan)?.join()?)?;
    ensure!(verify(&plan, &plan.dir, VERIFY)?.is_empty());
    let file = fs::read_dir(plan.dir.join("times0/g0"))?.next().context("a file")??.path();
    let (bytes, mtime) = (fs::read(&file)?, fs::metadata(&file)?.modified()?);
    let restore = || -> Result<()> {
        fs::write(&file, &bytes)?;
        Ok(fs::File::options().write(true).open(&file)?.set_modified(mtime)?)
    };
    let check = |what: &str| -> Result<()> {
        let wrong = verify(&plan, &plan.dir, VERIFY)?;
        println!("{what}: {wrong:?}");
        ensure!(wrong.len() == 1, "{what} gave {wrong:?}");
        Ok(())
    };
    let open = fs::File::options().write(true).open(&file)?;
    open.write_all_at(&[bytes[0] ^ 1], 0)?;
    open.set_modified(mtime)?;
    check("a flipped byte")?;
    open.set_len(bytes.len() as u64 + 1)?;
    open.write_all_at(&bytes, 0)?;
    open.set_modified(mtime)?;
    check("a byte more")?;
    restore()?;
    open.set_modified(mtime + Duration::from_nanos(1))?;
    check("another mtime")?;
    restore()?;
    fs::write(plan.dir.join("times0/g0/new"), b"")?;
    check("a new file")?;
    fs::remove_file(plan.dir.join("times0/g0/new"))?;
    fs::rename(&file, base.path().join("away"))?;
    check("a missing file")?;
    fs::rename(base.path().join("away"), &file)?;
    ensure!(verify(&plan, &plan.dir, VERIFY)?.is_empty());
    Ok(())
}

pub fn the_workload_is_clean_on_a_quiet_mount() -> Result<()> {
    let mut stack = Stack::start(Shape { masters: 1, metanodes: 1 })?;
    stack.fusefs(&["volume", "create", "work"])?;
    let client = stack.mount("work", &[])?;
    let base = scratch()?;
    let mut plan = plan(base.path(), seed(4))?;
    plan.dir = stack.at(client).join("work");
    fs::create_dir(&plan.dir)?;
    plan.steps = Some(60);
    println!("seed {}", plan.seed);
    let report = Workload::start(&plan)?.join()?;
    println!("{}", report.latency_text());
    clean(&report)?;
    stack.clients[client].stop()?;
    stack.clients[client].start()?;
    let wrong = verify(&plan, &plan.dir, VERIFY)?;
    ensure!(wrong.is_empty(), "after mounting again: {wrong:#?}");
    Ok(())
}
