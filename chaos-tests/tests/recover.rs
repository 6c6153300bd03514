//! Two of the three metanodes of a partition are gone for good. The partition goes on with the third one, by order,
//! with the files that this one knows. The old disks count for nothing when they come back. Real processes.

use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::stack::{Stack, eventually};
use fusefs_local_cluster::Shape;
use serde_json::Value;
use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::Write,
    os::unix::fs::MetadataExt,
    path::Path,
    time::Duration,
};

const SHAPE: Shape = Shape { masters: 1, metanodes: 5 };
const ENV: &[(&str, &str)] = &[("FUSEFS_LEVEL_AFTER_MS", "1000")];
const REPLICAS: usize = 3;
/// How long an election, a recovery or the copy of a replica may take.
const SOON: Duration = Duration::from_secs(60);
const FILES: usize = 100;

/// What a file has: some are inline in the metadata, others are objects.
fn bytes(name: &str, n: usize) -> Vec<u8> {
    format!("{name} {n} ").repeat(1 + n * 41).into_bytes()
}

fn write(dir: &Path, name: &str) -> Result<()> {
    for n in 0..FILES {
        let mut file = File::create(dir.join(format!("{name}{n}")))?;
        file.write_all(&bytes(name, n))?;
        file.sync_all()?;
    }
    Ok(())
}

fn check(dir: &Path, name: &str) -> Result<()> {
    for n in 0..FILES {
        let found = fs::read(dir.join(format!("{name}{n}")))?;
        ensure!(found == bytes(name, n), "{name}{n} has other bytes than were written");
    }
    Ok(())
}

/// The volume's only partition.
fn partition(stack: &Stack) -> Result<Value> {
    let all: Vec<Value> = serde_json::from_str(&stack.fusefs(&["partition", "list", "work", "--json"])?)?;
    all.into_iter().next().context("the volume has no partition")
}

fn members(partition: &Value) -> Vec<Value> {
    partition["members"].as_array().cloned().unwrap_or_default()
}

/// The metanode of a replica.
fn number(stack: &Stack, member: &Value) -> Result<usize> {
    stack.dir.metanode_addrs().iter().position(|addr| member["addr"] == *addr).context("a metanode of ours")
}

fn is_whole(stack: &Stack) -> Result<bool> {
    let now = partition(stack)?;
    let members = members(&now);
    let well = members.len() == REPLICAS && members.iter().all(|m| m["trouble"] == "");
    ensure!(well && members.iter().any(|m| m["leads"] == true) && now["moving"].is_null(), "{now}");
    Ok(true)
}

/// Files `early` are on all replicas, files `late` only on two of them. These are killed. Returns the replicas before,
/// the one that is left first, and the inode numbers of the late files.
fn lose_two(stack: &mut Stack) -> Result<(Vec<Value>, BTreeSet<u64>)> {
    let client = stack.mount_supervised("work", &["--no-protect"], &[])?;
    let at = stack.at(client).to_path_buf();
    write(&at, "early")?;
    let mut replicas = Vec::new();
    eventually(SOON, || {
        replicas = members(&partition(stack)?);
        let ends: BTreeSet<u64> = replicas.iter().filter_map(|m| m["log_index"].as_u64()).collect();
        Ok(ends.len() == 1 && ends.iter().all(|end| *end > 0))
    })?;
    let left = number(stack, &replicas[0])?;
    ensure!(stack.servers.metanodes[left].kill(), "it was not running");
    write(&at, "late")?;
    let late = (0..FILES).map(|n| Ok(fs::metadata(at.join(format!("late{n}")))?.ino()));
    let late = late.collect::<Result<BTreeSet<u64>>>()?;
    stack.clients[client].stop()?;
    let known = replicas[0]["log_index"].as_u64().context("where its log ends")?;
    eventually(SOON, || Ok(partition(stack)?["executed"].as_u64() > Some(known)))?;
    for lost in &replicas[1..] {
        let lost = number(stack, lost)?;
        ensure!(stack.servers.metanodes[lost].kill(), "it was not running");
    }
    asks_although_no_replica_runs(stack)?;
    stack.servers.metanodes[left].start()?;
    stack.servers.metanodes[left].wait_http("/healthz")?;
    Ok((replicas, late))
}

/// A replica can start between the command's look at the partition and its request.
fn asks_although_no_replica_runs(stack: &Stack) -> Result<()> {
    eventually(SOON, || Ok(members(&partition(stack)?).iter().all(|m| m["log_index"] == 0)))?;
    let asked = stack.fusefs_raw(&["partition", "recover", &partition(stack)?["id"].to_string()])?;
    let text = String::from_utf8_lossy(&asked.stderr);
    ensure!(!asked.status.success() && text.contains("needs --yes"), "{text}");
    Ok(())
}

fn recover(stack: &Stack, left: &Value) -> Result<()> {
    let id = partition(stack)?["id"].to_string();
    // Without a terminal nobody can be asked. What may be lost is said all the same.
    eventually(SOON, || {
        let asked = stack.fusefs_raw(&["partition", "recover", &id])?;
        let text = String::from_utf8_lossy(&asked.stderr).into_owned();
        ensure!(!asked.status.success() && text.contains("entries or more are lost"), "{text}");
        Ok(true)
    })?;
    ensure!(members(&partition(stack)?).len() == REPLICAS, "it was not ordered yet");
    eventually(SOON, || stack.fusefs(&["partition", "recover", &id, "--yes", "--wait"]).map(|_| true))?;
    let now = members(&partition(stack)?);
    ensure!(now.iter().any(|m| m["addr"] == left["addr"] && m["replica"] != left["replica"]), "{now:?}");
    eventually(SOON, || is_whole(stack))
}

#[test]
fn a_partition_goes_on_with_one_of_three_and_old_disks_that_return_are_refused() -> Result<()> {
    let mut stack = Stack::start_with(SHAPE, ENV)?;
    stack.fusefs(&["volume", "create", "work", "--partitions", "1"])?;
    eventually(SOON, || is_whole(&stack))?;
    let (replicas, late) = lose_two(&mut stack)?;
    recover(&stack, &replicas[0])?;
    let client = stack.mount("work", &[])?;
    let at = stack.at(client).to_path_buf();
    check(&at, "early")?;
    ensure!(!at.join("late0").exists(), "the replica that was left did not know it");
    write(&at, "new")?;
    for n in 0..FILES {
        let ino = fs::metadata(at.join(format!("new{n}")))?.ino();
        ensure!(!late.contains(&ino), "inode {ino} was another file before");
    }
    // Two of the three old members would be a majority.
    for old in &replicas[1..] {
        let old = number(&stack, old)?;
        stack.servers.metanodes[old].start()?;
    }
    for old in &replicas[1..] {
        let n = number(&stack, old)?;
        stack.servers.metanodes[n].wait_http("/readyz")?;
        let name = format!("{}-{}", partition(&stack)?["id"], old["replica"]);
        let kept = stack.dir.metanode_dir(n).join("blobs").join(name);
        eventually(SOON, || Ok(!kept.exists())).with_context(|| format!("{} is still there", kept.display()))?;
    }
    eventually(SOON, || is_whole(&stack))?;
    // Some replica is started anew, and nothing is lost.
    let now = partition(&stack)?;
    let addr = members(&now)[0]["addr"].as_str().context("a member has an address")?.to_owned();
    stack.fusefs(&["partition", "restart", &now["id"].to_string(), "--on", &addr])?;
    eventually(SOON, || is_whole(&stack))?;
    check(&at, "early")?;
    check(&at, "new")
}
