//! Much data and many files at the memory limit that users have: no process of the mount may be killed for its memory.

use super::suite::Run;
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::kube::{
    App, AppJob, NodePart, NodeProcess, Use,
    apps::{claim, of_step},
    cluster::amount,
};
use std::time::Duration;

const STEP: &str = "heavy";
/// Longest time of all of it, on a machine that does much else.
const LONGEST: Duration = Duration::from_secs(2 * 3600);

/// On the node of the second application.
pub fn run<'a>(run: &mut Run<'a>, a: &App<'a>, b: &App<'a>) -> Result<()> {
    let (mib, files) = (amount("FUSEFS_KUBE_LARGE_MIB", 8192), amount("FUSEFS_KUBE_SMALL_FILES", 200_000));
    let fault = format!("{mib} MiB in a file, random readers, {files} small files");
    run.fault(&fault, &[a, b], |r| r.tidy(STEP, |r| heavy(r, &b.node, mib, files)))
}

fn heavy(r: &mut Run<'_>, node: &str, mib: u64, files: u64) -> Result<String> {
    let c = r.cluster;
    let parts = [NodePart::Supervisor, NodePart::Client];
    let others = r.agent.processes(node, &parts)?;
    // Room for the file, and for what is written while older objects are not deleted yet.
    let size = format!("{}Mi", mib * 2 + 1024);
    c.apply_json(&of_step(claim(STEP, "fusefs", "ReadWriteOnce", &size), STEP))?;
    let volume = Use { claim: STEP.into(), ..Use::default() };
    let amounts = [("MIB", mib), ("FILES", files)];
    let job = AppJob { task: "heavy", amounts: &amounts, step: STEP, ..AppJob::default() };
    let app = App::with(c, STEP, node, &volume, &job)?;
    app.mark().context("start of the pod")?;
    let processes = r.agent.processes(node, &parts)?;
    let own: Vec<NodeProcess> = processes.into_iter().filter(|p| others.iter().all(|o| o.pid != p.pid)).collect();
    ensure!(!own.is_empty(), "no process serves the new volume");
    let took = app.finish(LONGEST, || Ok(()))?;
    let now = r.agent.processes(node, &parts)?;
    let killed: Vec<&NodeProcess> = own.iter().filter(|p| !now.contains(p)).collect();
    ensure!(killed.is_empty(), "killed on the way: {killed:?}");
    // The most that each has ever had, in KiB.
    let statuses: Vec<String> = own.iter().map(|p| format!("/proc/{}/status", p.pid)).collect();
    let said = r.agent.sh(node, &format!("sed -n '/^VmHWM/s/[^0-9]//gp' {}", statuses.join(" ")))?;
    let most = said.lines().filter_map(|l| l.parse::<u64>().ok()).max().context("memory of the client")? >> 10;
    Ok(format!("{:.0} s, all verified, no process killed; the client had at most {most} MiB", took.as_secs_f64()))
}
