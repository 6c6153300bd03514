//! The process tests of the quick tier: one short scenario for each feature, on default mounts and with a kill. They
//! may need only Debian's packages, and must pass with `s3-double` as their S3 server.

#![cfg(target_os = "linux")]

mod backups;
mod files;
mod locks;
mod servers;
mod volumes;

use crate::{
    backup::{json, run},
    eviction::Application,
    swarm::{
        choices::{Event, Race, Setup, draw},
        run_seeds,
    },
};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    replay::Rng,
    shell::sh,
    stack::{Stack, eventually},
};
use fusefs_local_cluster::Shape;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{fs, time::Duration};

const SINGLE: Shape = Shape { masters: 1, metanodes: 1 };
const REPLICATED: Shape = Shape { masters: 3, metanodes: 3 };
/// A wait that takes longer is a hang.
const HANG: Duration = Duration::from_secs(120);

/// Starts a cluster with the volume `work`, and mounts it twice.
fn two_mounts(shape: Shape, volume_options: &str) -> Result<Stack> {
    let mut stack = Stack::start(shape)?;
    mount_twice(&mut stack, volume_options)?;
    Ok(stack)
}

fn mount_twice(stack: &mut Stack, volume_options: &str) -> Result<()> {
    run(stack, format!("volume create work {volume_options}").trim())?;
    (0..2).try_for_each(|_| stack.mount("work", &[]).map(drop))
}

/// Kills the client of a mount, and waits until another one serves it.
fn kill_client(stack: &Stack, mount: usize) -> Result<()> {
    let mount = &stack.clients[mount];
    let old = mount.serving()?.client.context("no client")?;
    kill(Pid::from_raw(old.try_into()?), Signal::SIGKILL)?;
    eventually(HANG, || Ok(mount.client()? != old))
}

/// Kills each metanode in turn, and so also each leader. The next is killed when this one is ready again.
fn kill_each_metanode(stack: &mut Stack) -> Result<()> {
    stack.servers.metanodes.iter_mut().try_for_each(|metanode| {
        ensure!(metanode.kill(), "{} had ended before", metanode.name());
        metanode.start()?;
        metanode.wait_http("/readyz")
    })
}

/// Runs a shell script in the root directory of a mount, and returns its output.
fn shell(stack: &Stack, mount: usize, script: &str) -> Result<String> {
    sh(stack.at(mount), "sh", &["-ec", script])
}

fn random(seed: u64, len: usize) -> Vec<u8> {
    Rng::new(seed, 0).bytes(len)
}

/// It takes the first seed that has a kill, needs no versitygw, SQLite or earlier release, and has no long wait.
#[test]
fn a_seed_of_the_swarm_finds_no_violation() -> Result<()> {
    let is_suitable = |seed: &u64| {
        let choices = draw(*seed);
        let unwanted = [
            Setup::Imported.into(),
            Setup::LastRelease.into(),
            Setup::Paged.into(),
            Event::Eviction.into(),
            Event::Suspension.into(),
            Race::WalDatabase.into(),
        ];
        choices.contains(&Event::KillClient.into()) && !unwanted.iter().any(|choice| choices.contains(choice))
    };
    let mut seed = (1..1000).find(is_suitable);
    ensure!(run_seeds(|_| seed.take())?.seeds == 1, "no seed has run");
    Ok(())
}
