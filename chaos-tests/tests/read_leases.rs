//! Read leases on real mounts with default timeouts and a slow store (`docs/design/read-leases.md`).

#![cfg(target_os = "linux")]

mod beside_writer;

use crate::{
    backup::{json, run, start_far},
    delegations::{judge, total},
};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    replay::proxy::TcpGate,
    shell::sh,
    stack::{MountedClient, Stack, eventually},
};
use fusefs_local_cluster::Shape;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    fs::{self, File, Permissions},
    io::Read,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    time::Duration,
};

const SOON: Duration = Duration::from_secs(120);
const FILES: u64 = 400;
const DIRS: u64 = 8;
const READS: &str = "fusefs_reads_total";

fn path(root: &Path, n: u64) -> PathBuf {
    root.join(format!("tree/d{}/f{n}", n % DIRS))
}

/// The first file is an object, and the others are inline.
fn content(n: u64) -> Vec<u8> {
    format!("{n:04}").repeat(if n == 0 { 100_000 } else { 500 }).into_bytes()
}

fn make_tree(root: &Path) -> Result<()> {
    for n in 0..FILES {
        fs::create_dir_all(path(root, n).parent().context("no directory")?)?;
        fs::write(path(root, n), content(n))?;
        fs::set_permissions(path(root, n), Permissions::from_mode(0o600 + n as u32 % 0o200))?;
    }
    Ok(())
}

/// A volume with that tree, whose writer has unmounted.
fn start(metanodes: usize) -> Result<(Stack, TcpGate)> {
    let (mut stack, gate) = start_far(Shape { masters: 1, metanodes }, &[])?;
    run(&stack, "volume create home --partitions 1 --capacity 1GiB")?;
    let writer = stack.mount_supervised("home", &[], &[])?;
    make_tree(stack.at(writer))?;
    stack.clients[writer].stop()?;
    Ok((stack, gate))
}

/// Reads all files, and returns the read RPCs that this took.
fn scan(stack: &Stack, mount: usize) -> Result<u64> {
    let before = total(stack, READS)?;
    let found = sh(stack.at(mount), "grep", &["-rc", "0", "tree"])?;
    ensure!(found.lines().filter(|line| line.ends_with(":1")).count() as u64 == FILES, "{found}");
    Ok(total(stack, READS)? - before)
}

fn scan_until_kept(stack: &Stack, mount: usize) -> Result<()> {
    eventually(SOON, || Ok(scan(stack, mount)? <= FILES / 10)).context("a repeated scan keeps asking")
}

fn await_inodes(stack: &Stack, right: u64) -> Result<()> {
    eventually(SOON, || {
        let inodes = &json(stack, "volume show home")?["usage"]["inodes"];
        ensure!(*inodes == right, "{inodes} inodes, not {right}");
        Ok(true)
    })
}

/// Checks: SEMANTICS read-leases.
#[test]
fn a_scan_needs_few_rpcs_and_sees_what_another_mount_has_closed() -> Result<()> {
    let (mut stack, _gate) = start(1)?;
    let (reader, other) =
        (stack.mount_supervised("home", &[], &[])?, stack.mount_supervised("home", &["--no-read-leases"], &[])?);
    ensure!(scan(&stack, other)?.min(scan(&stack, other)?) >= FILES, "each open asks without leases");
    let cold = scan(&stack, reader)?;
    ensure!(cold <= FILES / 2, "{cold} RPCs for the first scan");
    scan_until_kept(&stack, reader)?;
    let (here, there) = (stack.at(reader), stack.at(other));
    (0..FILES).try_for_each(|n| (fs::read(path(here, n))? == content(n)).then_some(()).context("wrong bytes"))?;

    fs::write(path(there, 1), "new")?;
    ensure!(fs::read(path(here, 1))? == b"new");
    fs::rename(path(there, 2), path(there, 3))?;
    ensure!(fs::read(path(here, 3))? == content(2) && File::open(path(here, 2)).is_err());
    fs::remove_dir_all(there.join("tree"))?;
    await_inodes(&stack, 1)?;
    judge(&stack)
}

/// Checks: SEMANTICS open-files.
#[test]
#[ignore = "full: pauses for more than a minute"]
fn a_file_opened_without_an_rpc_outlasts_its_removal_a_pause_a_failover_and_a_kill() -> Result<()> {
    let (mut stack, _gate) = start(3)?;
    let (reader, other) = (stack.mount_supervised("home", &[], &[])?, stack.mount_supervised("home", &[], &[])?);
    scan_until_kept(&stack, reader)?;
    // Not a descriptor of the test: each program that it starts would wait for the paused mount to close its copy.
    let holder = fusefs_chaos_tests::shell::Shell::start(&[])?;
    eventually(SOON, || {
        scan(&stack, reader)?;
        let before = total(&stack, READS)?;
        let (_, is_open) = holder.run(&format!("exec 3<{}", path(stack.at(reader), 0).display()))?;
        Ok(is_open && total(&stack, READS)? == before)
    })?;
    let processes = stack.clients[reader].serving()?;
    MountedClient::signal(&processes, Signal::SIGSTOP)?;
    fs::remove_dir_all(stack.at(other).join("tree"))?;
    eventually(SOON, || run(&stack, "partition transfer-leader 1").map(|_| true))?;
    // Longer than the session's lease, and than unused files are kept.
    fusefs_chaos_tests::replay::nemesis::pause(Duration::from_secs(65));
    MountedClient::signal(&processes, Signal::SIGCONT)?;
    ensure!(File::open(path(stack.at(reader), 1)).is_err(), "a removed file opens");
    await_inodes(&stack, 2)?;
    kill(Pid::from_raw(stack.clients[reader].client()?.try_into()?), Signal::SIGKILL)?;
    let (copy, mut bytes) = (stack.tmp().join("copy"), Vec::new());
    let (said, is_read) = holder.run(&format!("dd bs=1M iflag=direct of={} <&3 && exec 3<&-", copy.display()))?;
    File::open(copy)?.read_to_end(&mut bytes)?;
    ensure!(is_read && bytes == content(0), "{said}");
    await_inodes(&stack, 1)?;
    judge(&stack)
}

#[test]
#[ignore = "full: a rare case of kept files"]
fn a_copy_that_sets_modes_as_acls_needs_no_rpc_for_them() -> Result<()> {
    let mut stack = Stack::start(Shape { masters: 1, metanodes: 1 })?;
    run(&stack, "volume create home --partitions 1")?;
    let (mount, local) = (stack.mount_supervised("home", &[], &[])?, stack.tmp().join("local"));
    make_tree(&local)?;
    sh(
        &local,
        "sh",
        &["-ec", "setfacl -m u:5:r tree/d1/f1; setfacl -dm u:5:r tree/d2; chmod 6755 tree/d3/f3; chmod +t tree/d4"],
    )?;
    let root = stack.at(mount).to_owned();
    eventually(SOON, || {
        crate::delegations::burst(&root)?;
        crate::delegations::is_delegated(&stack, &root)
    })?;
    let unbatched =
        || anyhow::Ok(total(&stack, "fusefs_writes_total")?.saturating_sub(total(&stack, "fusefs_answered_total")?));
    let before = unbatched()?;
    sh(&local, "cp", &["-a", "tree", &root.display().to_string()])?;
    let alone = unbatched()?.saturating_sub(before);
    ensure!(alone < FILES / 2, "{alone} mutations were not part of a batch");
    let other = stack.mount_supervised("home", &[], &[])?;
    let lists = |root: &Path| sh(root, "sh", &["-ec", "find tree | sort | getfacl -n -"]);
    ensure!(lists(stack.at(other))? == lists(&local)?, "modes or ACLs differ from those on the local disk");
    judge(&stack)
}

#[test]
#[ignore = "full: a rare case of kept files"]
fn a_reader_of_one_file_in_sixteen_opens_few_others_and_no_empty_one() -> Result<()> {
    let mut stack = Stack::start(Shape { masters: 1, metanodes: 1 })?;
    run(&stack, "volume create home --partitions 1")?;
    let full_leases = |stack: &Stack| {
        anyhow::Ok(total(stack, "fusefs_read_leases_total")? - total(stack, "fusefs_narrow_read_leases_total")?)
    };
    for (len, right) in [(0, 0..=0), (12_000, 1..=2 * 64)] {
        let (writer, file) = (stack.mount_supervised("home", &[], &[])?, |n: u32| format!("{len}/{n}"));
        fs::create_dir(stack.at(writer).join(len.to_string()))?;
        (0..1024).try_for_each(|n| fs::write(stack.at(writer).join(file(n)), vec![1; len]))?;
        stack.clients[writer].stop()?;
        // A narrow lease would not cover these files, because they are new.
        let (reader, leases) = (stack.mount_supervised("home", &[], &[])?, full_leases(&stack)?);
        eventually(SOON, || {
            (0..32).try_for_each(|_| fs::read_dir(stack.at(reader)).map(|names| _ = names.count()))?;
            Ok(full_leases(&stack)? > leases)
        })?;
        for n in (0..1024).step_by(16) {
            ensure!(fs::read(stack.at(reader).join(file(n)))? == vec![1; len]);
        }
        let ahead = total(&stack, "fusefs_opened_ahead_total")?;
        ensure!(right.contains(&ahead), "{ahead} files of {len} bytes were opened ahead of 64");
    }
    Ok(())
}

#[test]
#[ignore = "full: a rare case of kept files"]
fn a_killed_client_leaves_no_kept_file_open_although_its_successor_is_idle() -> Result<()> {
    let (mut stack, _gate) = start(1)?;
    let reader = stack.mount_supervised("home", &[], &[])?;
    let other = stack.mount_supervised("home", &["--no-read-leases"], &[])?;
    let holders = || {
        let info = json(&stack, &format!("info {}", path(stack.at(other), 9).display()))?;
        anyhow::Ok(info["holders"].to_string().contains(&stack.at(reader).display().to_string()))
    };
    scan_until_kept(&stack, reader)?;
    ensure!(holders()?, "the file is not kept");
    kill(Pid::from_raw(stack.clients[reader].client()?.try_into()?), Signal::SIGKILL)?;
    eventually(SOON, || Ok(!holders()?)).context("the file stays open")
}

/// Checks: SEMANTICS open-files.
#[test]
#[ignore = "full: a rare case of kept files"]
fn a_paused_reader_costs_no_capacity_or_quota_when_its_kept_file_grows_and_is_removed() -> Result<()> {
    // Before and after the log has the reader's files.
    [0, 25].into_iter().try_for_each(|wait| remove_beside_paused_reader(Duration::from_secs(wait)))
}

fn remove_beside_paused_reader(until_failover: Duration) -> Result<()> {
    let (mut stack, _gate) = start(3)?;
    let writer = stack.mount_supervised("home", &["--no-read-leases"], &[])?;
    let root = stack.at(writer).to_owned();
    sh(&root, "chown", &["-R", "5:6", "tree"])?;
    for whose in ["", "--user 5 ", "--group 6 "] {
        run(&stack, &format!("quota set {whose}--bytes 1GiB {}/tree", root.display()))?;
    }
    let grow = |n: u64| sh(&root, "fallocate", &["--length=700MiB", &path(&root, n).display().to_string()]);
    let is_charged =
        |stack: &Stack| anyhow::Ok(json(stack, "volume show home")?["usage"]["bytes"].as_u64() > Some(700 << 20));
    let reader = stack.mount_supervised("home", &[], &[])?;
    scan_until_kept(&stack, reader)?;
    let holder = fusefs_chaos_tests::shell::Shell::start(&[])?;
    ensure!(holder.run(&format!("exec 3<{}", path(stack.at(reader), 1).display()))?.1);
    let processes = stack.clients[reader].serving()?;
    MountedClient::signal(&processes, Signal::SIGSTOP)?;
    let used = || json(&stack, &format!("quota get --user 5 {}", root.display()));
    let remove_large_files = || {
        for n in 1..=4 {
            grow(n).with_context(|| format!("file {n}"))?;
            fs::remove_file(path(&root, n))?;
            eventually(SOON, || Ok(used()?["used_inodes"] == 1 + DIRS + FILES - n)).context("a removed file counts")?;
            if n == 2 {
                fusefs_chaos_tests::replay::nemesis::pause(until_failover);
                eventually(SOON, || run(&stack, "partition transfer-leader 1").map(|_| true))?;
            }
        }
        eventually(SOON, || Ok(!is_charged(&stack)?))?;
        await_inodes(&stack, 2 + DIRS + FILES).context("the files were not kept")
    };
    // The holder cannot exit while its mount is paused.
    remove_large_files().and(MountedClient::signal(&processes, Signal::SIGCONT))?;
    await_inodes(&stack, 2 + DIRS + FILES - 3)?;
    eventually(SOON, || is_charged(&stack)).context("an open file does not count")?;
    ensure!(holder.run("head -c 8 <&3 | grep 00010001 && exec 3<&-")?.1);
    await_inodes(&stack, 2 + DIRS + FILES - 4)?;
    judge(&stack)
}
