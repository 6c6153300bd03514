//! `status` names the servers and mounts that an upgrade has left out.

use super::{SOON, run, soon_says};
use anyhow::{Result, ensure};
use fusefs_chaos_tests::stack::{Stack, eventually};
use fusefs_local_cluster::{Child, Shape};

const BUILD: &str = "FUSEFS_PLANT_BUILD";

fn restart_as(servers: &mut Vec<Child>, index: usize, build: &str) -> Result<()> {
    let mut server = servers.remove(index);
    server.kill();
    servers.insert(index, server.env(BUILD, build));
    servers[index].start()
}

#[test]
fn status_names_the_servers_and_mounts_that_run_another_build() -> Result<()> {
    let mut stack = Stack::start_with(Shape { masters: 3, metanodes: 1 }, &[(BUILD, "0123abcd")])?;
    run(&stack, "volume create home")?;
    stack.mount_supervised("home", &["--no-protect"], &[(BUILD, "0123abcd")])?;
    stack.clients[0].serving()?;
    soon_says(&stack, "status", "no problems")?;
    ensure!(!stack.status()?.contains("build"), "all run the same build: {}", stack.status()?);

    // Like a mount of an earlier release, this one sends no build.
    stack.mount_supervised("home", &["--no-protect"], &[(BUILD, "")])?;
    soon_says(&stack, "status", "mnt1 runs an earlier or unnamed build; the leading master runs build 0123abcd")?;
    restart_as(&mut stack.servers.metanodes, 0, "89abcdef")?;
    soon_says(&stack, "status", "runs build 89abcdef; the leading master runs build 0123abcd")?;

    // Whichever master leads afterwards, another one differs from it.
    restart_as(&mut stack.servers.masters, 0, "00fedcba")?;
    eventually(SOON, || {
        let text = run(&stack, "status")?;
        let builds = text.split_once("other builds").map_or("", |(_, builds)| builds);
        let names_a_master = builds.lines().any(|line| line.starts_with("  master ") && line.contains("00fedcba"));
        ensure!(text.contains("no problems") && names_a_master, "{text}");
        Ok(true)
    })
}
