//! Background jobs that fail, and panics, in real servers.

#![cfg(target_os = "linux")]

use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    replay::{
        mounted::{http_get, metric},
        now_ns,
        proxy::GateMode,
    },
    stack::{Stack, eventually},
};
use fusefs_local_cluster::{Child, Shape};
use std::{fs, time::Duration};

const SOON: Duration = Duration::from_secs(90);

fn cluster() -> Result<Stack> {
    let stack = Stack::start(Shape { masters: 1, metanodes: 1 })?;
    stack.fusefs(&["volume", "create", "home", "--partitions", "1"])?;
    Ok(stack)
}

/// Restarts the only server of its kind.
fn inject(servers: &mut Vec<Child>, bug: &str) -> Result<()> {
    let mut server = servers.remove(0);
    server.kill();
    servers.push(server.env("FUSEFS_PLANT", bug));
    servers[0].start()
}

fn status_has(stack: &Stack, wanted: &str) -> Result<()> {
    eventually(SOON, || {
        let status = stack.status()?;
        ensure!(status.contains(wanted), "no {wanted:?} in {status}");
        Ok(true)
    })
}

fn every_job_reports(bug: &str, cause: &str, counter: &str) -> Result<()> {
    let (mut stack, began) = (cluster()?, now_ns());
    inject(&mut stack.servers.masters, bug)?;
    inject(&mut stack.servers.metanodes, bug)?;
    status_has(&stack, &format!("job pack fails: partition 1: {cause}"))?;
    let manual = include_str!("../../docs/operations.md");
    for (server, addr, count) in [
        (&stack.servers.masters[0], &stack.dir.master_addrs()[0], 22),
        (&stack.servers.metanodes[0], &stack.dir.metanode_addrs()[0], 9),
    ] {
        let metrics = http_get(addr, "/metrics")?;
        let failing = metrics.lines().filter_map(|line| line.strip_prefix("fusefs_job_failing{name=\""));
        let names: Vec<&str> = failing.filter_map(|rest| rest.split('"').next()).collect();
        ensure!(names.len() == count, "{names:?}");
        for name in names {
            status_has(&stack, &format!("job {name} fails: "))?;
            for (text, job) in
                [(stack.status()?, format!("job {name} ")), (fs::read_to_string(server.log())?, format!("{name:?}"))]
            {
                ensure!(text.lines().any(|line| line.contains(&job) && line.contains(cause)), "no {job} in {text}");
            }
            let of_job = |figure: &str| metric(addr, &format!("{figure}{{name={name:?}"));
            let (attempts, seconds) = (of_job(counter)?, (now_ns() - began) / 1_000_000_000);
            ensure!((2..=4 + seconds / 10).contains(&attempts), "{name}: {attempts} attempts in {seconds} s");
            ensure!(of_job("fusefs_job_failing")? == 1, "{name}");
            ensure!(manual.contains(&format!("`{name}`")), "the manual lacks job {name}");
        }
    }
    Ok(())
}

#[test]
#[ignore = "full: waits for the backoff of background jobs"]
fn every_job_reports_an_error_and_backs_off() -> Result<()> {
    every_job_reports("jobs-fail", "injected by a test", "fusefs_job_failures_total")
}

#[test]
fn every_job_reports_a_panic_and_is_restarted() -> Result<()> {
    every_job_reports("jobs-panic", "panic: injected by a test", "fusefs_job_panics_total")
}

#[test]
#[ignore = "full: waits for the backoff of background jobs"]
fn status_names_a_store_that_backups_and_packing_cannot_use() -> Result<()> {
    let env = [("FUSEFS_BACKUP_MS", "1000"), ("FUSEFS_OBJECT_GRACE_MS", "200")];
    let mut stack = Stack::start_with(Shape { masters: 1, metanodes: 1 }, &env)?;
    stack.fusefs(&["volume", "create", "home"])?;
    stack.mount("home", &[])?;
    let away = stack.tmp().join("away");
    fs::rename(stack.bucket_dir(), &away)?;
    fs::write(stack.at(0).join("staged"), [1; 20_000])?;
    eventually(SOON, || {
        let status = stack.status()?;
        let lines: Vec<&str> = status.lines().filter(|line| line.contains(" fails: ")).collect();
        let names_all = |line: &str| ["no such bucket", "backup", "pack-staged"].iter().all(|word| line.contains(word));
        ensure!(matches!(lines[..], [line] if names_all(line)), "{status}");
        Ok(true)
    })?;
    fs::rename(&away, stack.bucket_dir())?;
    status_has(&stack, "no problems")
}

#[test]
#[ignore = "full: waits for the backoff of background jobs"]
fn status_names_a_store_that_hangs() -> Result<()> {
    let (stack, gate) = crate::backup::start_far(Shape { masters: 1, metanodes: 1 }, &[("FUSEFS_BACKUP_MS", "0")])?;
    stack.fusefs(&["volume", "create", "home"])?;
    gate.set(GateMode::Hold);
    stack.fusefs(&["volume", "set", "home", "--backup", "2s"])?;
    status_has(&stack, "job check-stores fails: store main: no response")?;
    gate.set(GateMode::Open);
    status_has(&stack, "no problems")
}

#[test]
fn a_panic_fails_its_request_stops_its_replica_or_ends_the_process() -> Result<()> {
    let mut stack = cluster()?;
    inject(&mut stack.servers.masters, "request-panics")?;
    stack.servers.masters[0].wait_http("/readyz")?;
    let reply = http_get(&stack.dir.master_addrs()[0], "/metrics").unwrap_or_else(|error| error.to_string());
    ensure!(reply.contains("500 Internal"), "{reply}");

    inject(&mut stack.servers.metanodes, "apply-panics")?;
    status_has(&stack, "panic: injected by a test")?;
    ensure!(stack.servers.all().all(|server| server.exited().is_none()));

    inject(&mut stack.servers.masters, "task-panics")?;
    let (master, mut end) = (&mut stack.servers.masters[0], None);
    let has_ended = || {
        end = master.exited();
        Ok(end.is_some())
    };
    eventually(SOON, has_ended).context("the master runs without one of its tasks")?;
    ensure!(end.and_then(|end| end.code()) == Some(101) && master.log_tail().contains("injected by a test"));
    Ok(())
}
