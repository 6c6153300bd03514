//! `fusefs status`: is everything running, and is the data safe?

use super::{local, status_volume, watch::watch};
use crate::{
    args::StatusArgs,
    cluster::ClusterClient,
    out::{one_line, plain},
    show::{self, json},
    table::Table,
};
use anyhow::{Result, bail};
use fusefs_types::{
    cluster::{ClusterInfo, NodeFault},
    problems::{CREDENTIAL, EARLIER_VERSION},
};
use serde_json::Value;
use std::{process::ExitCode, time::Duration};

/// Exit code of `fusefs status` when there are problems.
const PROBLEMS: u8 = 2;
/// How long the masters may take: longer than a usual election. Then the mounts here are asked. When the masters have
/// lost their quorum, there is nothing to wait for.
const PATIENCE: Duration = Duration::from_secs(4);

/// Executes the command. Exit code 0: all safe; 2: the cluster responds and has problems; 1: it does not respond, and
/// what the mounts on this machine know is printed instead.
pub async fn run(args: StatusArgs) -> Result<ExitCode> {
    let cluster = ClusterClient::new(&args.cluster)?;
    if args.watch {
        watch(|| now(&cluster)).await?;
        return Ok(ExitCode::SUCCESS);
    }
    if let Some(name) = args.volume {
        let is_well = status_volume::print(&cluster, name, args.output.json).await?;
        return Ok(if is_well { ExitCode::SUCCESS } else { ExitCode::from(PROBLEMS) });
    }
    let info = match cluster.info_with_quorum(PATIENCE).await {
        Ok(info) => info,
        Err(refusal) => {
            if refusal.error.is_retryable() {
                print_local(args.output.json, &refusal.message)?;
            }
            bail!("{}", refusal.message)
        }
    };
    if args.output.json {
        json(&value(&info))?;
    } else {
        print!("{}", text(&info));
    }
    Ok(if info.problems.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(PROBLEMS) })
}

/// The text for `--watch`, which goes on while no master responds.
async fn now(cluster: &ClusterClient) -> Result<String> {
    match cluster.info_with_quorum(PATIENCE).await {
        Ok(info) => Ok(text(&info)),
        Err(refusal) if refusal.error.is_retryable() => {
            Ok(format!("{}\n{}", one_line(&refusal.message), of_mounts(&local::mounts())))
        }
        Err(refusal) => bail!("{}", refusal.message),
    }
}

fn print_local(as_json: bool, error: &str) -> Result<()> {
    let mounts = local::mounts();
    if as_json {
        return json(&local::json(&mounts, error));
    }
    print!("{}", of_mounts(&mounts));
    Ok(())
}

fn of_mounts(mounts: &[local::Mount]) -> String {
    if mounts.is_empty() { String::new() } else { local::text(mounts) }
}

/// For scripts.
pub(super) fn value(info: &ClusterInfo) -> Value {
    let mut value = show::info(info);
    value["summary"] = info.verdict().sentence.into();
    value
}

/// The text for operators. The first line is the verdict, and the others are its reasons.
pub(super) fn text(info: &ClusterInfo) -> String {
    let notices = info.faults.iter().filter(|f| f.fault.is_notice());
    let (credentials, notices): (Vec<_>, Vec<_>) = notices.partition(|f| f.fault.key == CREDENTIAL);
    let (plain_text, notices): (Vec<_>, Vec<_>) = notices.into_iter().partition(|f| f.fault.is_of_plain_text());
    let is_build = |f: &&NodeFault| f.fault.key == EARLIER_VERSION && !f.fault.subject.is_empty();
    let (builds, notices): (Vec<_>, Vec<_>) = notices.into_iter().partition(is_build);
    let (of_masters, others): (Vec<_>, Vec<_>) =
        notices.into_iter().partition(|f| f.reporter() == fusefs_types::problems::Reporter::Master);
    let lines = |all: &[&NodeFault]| -> String {
        all.iter().map(|f| format!("  {} {}\n", plain(&f.who), plain(&f.fault.text))).collect()
    };
    let mut out = format!("{}\ncluster {}\n", info.verdict().sentence, info.cluster);
    out += &format!("\nmasters\n{}{}", masters(info), lines(&of_masters));
    out += &format!("\nmetanodes\n{}", metanodes(info));
    out += &info.room_text().map(|room| format!("  {room}\n")).unwrap_or_default();
    out += &format!("\nvolumes\n{}{}", volumes(info), lines(&others));
    for r in &info.removals {
        out += &format!("  {} is deleted: {} of {} objects are removed\n", plain(&r.name), r.removed, r.objects);
    }
    if !info.moves.is_empty() {
        let mut moves = Table::list();
        info.moves.iter().for_each(|m| moves.row([&format!("{}/{}:", m.volume, m.partition), &show::moving(m)]));
        out += &format!("\nmoves\n{moves}");
    }
    for (title, notices) in [("other builds", builds), ("credentials", credentials), ("plain text", plain_text)] {
        if !notices.is_empty() {
            out += &format!("\n{title}\n{}", lines(&notices));
        }
    }
    if info.problems.is_empty() {
        out += "\nno problems: every partition has a leader and all its replicas\n";
    } else {
        out += &format!("\n{} problem(s)\n", info.problems.len());
        info.problems.iter().for_each(|p| out += &format!("  ! {}\n", plain(&p.text)));
    }
    out
}

fn masters(info: &ClusterInfo) -> Table {
    let mut masters = Table::list();
    for (addr, leader, reachable) in &info.masters {
        let state = if *reachable { "up" } else { "DOWN" };
        masters.row([addr, &format!("{state}{}", if *leader { ", leader" } else { "" })]);
    }
    masters
}

fn metanodes(info: &ClusterInfo) -> Table {
    let mut metanodes = Table::list();
    for n in &info.nodes {
        let (memory, disk) = (show::bytes(n.memory_used), show::bytes(n.disk_used));
        let carries = format!("{} replicas, {} leaders, {memory} memory, {disk} disk", n.replicas, n.leaders);
        metanodes.row([&n.record.addr, &format!("{}; {carries}", show::node_state(n))]);
    }
    metanodes
}

fn volumes(info: &ClusterInfo) -> Table {
    let mut volumes = Table::list();
    for v in &info.volumes {
        let (state, used, backup) = (show::state(v.state), show::used(&v.usage), show::backup(&v.backup));
        volumes.row([&v.name, &format!("{state}; {used}; {}; {backup}", v.redundancy)]);
    }
    volumes
}
