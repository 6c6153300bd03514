//! Failures and replacement of masters and metanodes.

use super::*;
use crate::backup::{ensure_tree, ensure_volume, fill};
use fusefs_chaos_tests::replay::nemesis::pause;
use std::{fs::File, io::Write, thread};

/// Checks: SEMANTICS server-failures.
#[test]
fn synced_files_survive_kills_of_each_server_and_of_all_at_once_over_tls() -> Result<()> {
    let mut stack =
        Stack::start_prepared(REPLICATED, &[], |dir| Ok(fusefs_wire::init(dir.root())?), |s3| Ok(s3.to_owned()))?;
    mount_twice(&mut stack, "--partitions 2")?;
    for n in 0..3 {
        ensure!(stack.servers.masters[n].kill() && stack.servers.metanodes[n].kill());
        fill(stack.at(0), &format!("without server {n}"))?;
        stack.servers.masters[n].start()?;
        stack.servers.metanodes[n].start()?;
    }
    let tree = fill(stack.at(0), "last")?;
    ensure!(stack.servers.kill_all() == 6);
    stack.servers.start()?;
    ensure_volume(&mut stack, "work", &tree)
}

/// Each metanode is left alone once, so the first or a later one is the leader then.
#[test]
fn a_metanode_without_a_quorum_acknowledges_nothing() -> Result<()> {
    let stack = two_mounts(Shape { masters: 1, metanodes: 3 }, "--partitions 1")?;
    let mut file = File::create(stack.at(0).join("log"))?;
    let mut append = || file.write_all(b"x").and_then(|()| file.sync_all());
    for alone in 0..3 {
        append()?;
        let others = stack.servers.metanodes.iter().enumerate().filter(|(n, _)| *n != alone);
        let signal = |signal| others.clone().try_for_each(|(_, metanode)| metanode.signal(signal));
        signal(Signal::SIGSTOP)?;
        thread::scope(|scope| {
            let writer = scope.spawn(&mut append);
            pause(Duration::from_secs(1));
            let is_acknowledged = writer.is_finished();
            signal(Signal::SIGCONT)?;
            writer.join().ok().context("the writer panicked")??;
            ensure!(!is_acknowledged, "fsync returned while only metanode {alone} ran");
            Ok(())
        })?;
    }
    ensure!(fs::read(stack.at(1).join("log"))? == b"xxxxxx");
    Ok(())
}

#[test]
fn a_metanode_that_lost_its_disk_is_rebuilt() -> Result<()> {
    let mut stack = two_mounts(Shape { masters: 1, metanodes: 3 }, "--partitions 2")?;
    let tree = fill(stack.at(0), "first")?;
    ensure!(stack.servers.metanodes[0].kill());
    fs::remove_dir_all(stack.dir.metanode_dir(0))?;
    stack.servers.metanodes[0].start()?;
    let replace = format!("node replace {}", stack.dir.metanode_addrs()[0]);
    // Until its first heartbeat, the new metanode has a line with this command too, but has no replicas to rebuild.
    eventually(HANG, || Ok(stack.status()?.contains(&format!("at once after `fusefs {replace}`"))))?;
    run(&stack, &format!("{replace} --wait"))?;
    eventually(HANG, || run(&stack, "status").map(|_| true))?;
    // Now every quorum includes the rebuilt metanode.
    ensure!(stack.servers.metanodes[1].kill());
    ensure_tree(stack.at(1), &tree)?;
    fill(stack.at(1), "second").map(drop)
}
