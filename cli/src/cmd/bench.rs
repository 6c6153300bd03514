//! `fusefs bench`, with the built-in passthrough mount for `--floor`.

mod peers;
pub(super) mod table;

use crate::{
    args::BenchArgs,
    misuse::Misuse,
    progress::{Progress, rate},
    show::json,
};
use anyhow::{Context, Result, ensure};
use fusefs_bench::{BenchRequest, Benchmark, Cell, InvalidRequest, Step, Steps};
use std::{
    path::PathBuf,
    sync::mpsc::{self, RecvTimeoutError},
    time::Duration,
};

/// How often the thread checks whether there is something to report. It takes its time from what is measured.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Executes the command.
pub fn run(a: &BenchArgs) -> Result<()> {
    if !a.floor {
        return measure(a, None);
    }
    let base = a.local.join(format!("fusefs-floor-{}", std::process::id()));
    let (backing, point) = (base.join("backing"), base.join("mnt"));
    std::fs::create_dir_all(&backing)?;
    std::fs::create_dir_all(&point)?;
    let result = floor(a, &backing, &point);
    std::fs::remove_dir_all(&base).with_context(|| format!("removing {}", base.display()))?;
    result
}

#[cfg(not(any(target_os = "linux", feature = "macfuse")))]
fn floor(_: &BenchArgs, _: &std::path::Path, _: &std::path::Path) -> Result<()> {
    anyhow::bail!("--floor measures FUSE; build with --features macfuse")
}

#[cfg(any(target_os = "linux", feature = "macfuse"))]
fn floor(a: &BenchArgs, backing: &std::path::Path, point: &std::path::Path) -> Result<()> {
    use fusefs_fuse_client::fuse::{mount_filesystem, passthrough::Passthrough};
    use fusefs_mount_host::point::MountSettings;
    let mut mounted = mount_filesystem(&MountSettings::new(point, "fusefs#floor"), Passthrough::new(backing))
        .context("mounting the passthrough")?;
    let result = measure(a, Some(point.to_owned()));
    mounted.unmount().context("unmounting the passthrough")?;
    result
}

fn measure(a: &BenchArgs, floor: Option<PathBuf>) -> Result<()> {
    let peers = a.peers.as_deref().map(peers::read).transpose()?.unwrap_or_default();
    #[cfg(target_os = "linux")]
    let mount = a.dir.canonicalize().ok().and_then(|dir| Some(fusefs_admin::files::place::find(&dir).ok()?.point));
    #[cfg(not(target_os = "linux"))]
    let mount = None;
    let BenchArgs { dir, local, processes, rounds, seconds, files, big_mib, tar_files, threads, only, .. } = a.clone();
    let request = BenchRequest {
        dir,
        mount,
        processes,
        local,
        floor,
        peers,
        rounds,
        seconds,
        files,
        big_mib,
        tar_files,
        threads,
        only,
    };
    let misuse =
        |error: anyhow::Error| if error.is::<InvalidRequest>() { Misuse::error(format!("{error:#}")) } else { error };
    let benchmark = Benchmark::prepare(&request).map_err(misuse)?;
    if benchmark.cannot_drop_caches() {
        eprintln!("rows named `cold` find what the kernel's caches have: only root may empty them");
    }
    let cells = with_progress(benchmark)?;
    if a.output.json {
        json(&cells)?;
    } else {
        print!("{}", table::text(&cells));
    }
    let failed = cells.iter().filter(|cell| cell.target == "fusefs" && cell.error.is_some()).count();
    ensure!(failed == 0, "rows that cannot run in {}: {failed}", a.dir.display());
    Ok(())
}

/// Runs it, while a thread shows how far it is.
fn with_progress(benchmark: Benchmark<'_>) -> Result<Vec<Cell>> {
    let steps = &Steps::begin(benchmark.measurements());
    std::thread::scope(|scope| {
        let (_running, ended) = mpsc::channel::<()>();
        let show = move || {
            let mut progress = Progress::begin(("made", "measurements"), 0);
            while ended.recv_timeout(LOOK_EVERY) == Err(RecvTimeoutError::Timeout) {
                progress.tell(|elapsed| line(&steps.current(), elapsed));
            }
        };
        let _ = std::thread::Builder::new().name("progress".into()).spawn_scoped(scope, show); // it only prints
        benchmark.run(steps)
    })
}

fn line(step: &Step, elapsed: Duration) -> String {
    let Step { done, total, now } = step;
    let left = rate(*done, total.saturating_sub(*done), elapsed).map(|(_, left)| format!(", {left} left"));
    format!("{done} of {total} measurements made{}: {now}", left.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_says_what_goes_on_and_how_long_it_may_take() {
        let mut step = Step { done: 0, total: 40, now: "preparing chmod".into() };
        assert_eq!(line(&step, Duration::from_secs(9)), "0 of 40 measurements made: preparing chmod");
        step.done = 10;
        let text = "10 of 40 measurements made, 30 s left: preparing chmod";
        assert_eq!(line(&step, Duration::from_secs(10)), text);
    }
}
