//! Credentials change while applications work: the cluster token, mount tokens, the keys of an object store. The
//! applications see no error.

use anyhow::{Context, Result, anyhow, ensure};
use fusefs_chaos_tests::{
    csi::{
        driver::Driver,
        process::{Rig, Runtime},
    },
    replay::{nemesis::pause, now_ns},
    stack::{Stack, eventually, objects_in, scratch},
    versitygw,
};
use fusefs_local_cluster::Shape;
use fusefs_proto::csi::volume_capability::access_mode::Mode;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    fs::{self, File, Permissions},
    io::Write,
    os::unix::fs::PermissionsExt,
    path::Path,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

/// Applications beside each other.
const APPLICATIONS: usize = 3;
/// Files that each of them uses again and again.
const FILES: u64 = 8;
/// Length of a file: the object store has its bytes.
const FILE_BYTES: usize = 300_000;
/// How often a credential changes.
const CHANGES: usize = 3;
const SOON: Duration = Duration::from_secs(60);
const VOLUME: &str = "rotation";

/// Applications that work until they are stopped. The first error ends one of them.
#[derive(Default)]
pub(crate) struct Load {
    stop: AtomicBool,
    /// Of each application.
    rounds: [AtomicU64; APPLICATIONS],
}

impl Load {
    /// Waits until each application has begun and ended a round.
    pub(crate) fn goes_on(&self) -> Result<()> {
        let rounds = || self.rounds.iter().map(|n| n.load(Ordering::Acquire));
        let from: Vec<u64> = rounds().collect();
        eventually(SOON, || Ok(rounds().zip(&from).all(|(now, from)| now > from + 1))).context("an application stands")
    }

    /// Runs `changes` while the applications work in `dir`.
    pub(crate) fn under(dir: &Path, changes: impl FnOnce(&Load) -> Result<()>) -> Result<()> {
        let load = Load::default();
        std::thread::scope(|scope| {
            let rounds = load.rounds.iter().enumerate();
            let applications: Vec<_> = rounds
                .map(|(i, rounds)| {
                    let (dir, stop) = (dir.join(format!("app{i}")), &load.stop);
                    scope.spawn(move || work(&dir, stop, rounds))
                })
                .collect();
            let changed = changes(&load);
            load.stop.store(true, Ordering::Release);
            for application in applications {
                let slowest = application.join().map_err(|_| anyhow!("a panic"))?.context("an application")?;
                println!("the slowest round took {slowest:?}");
            }
            changed
        })
    }
}

/// Writes a file with fsync and rename, and reads an older one, again and again. Returns the time of the slowest round.
fn work(dir: &Path, stop: &AtomicBool, rounds: &AtomicU64) -> Result<Duration> {
    fs::create_dir_all(dir)?;
    let (mut slowest, mut round) = (0, 0u64);
    let name = |round: u64| dir.join(format!("f{}", round % FILES));
    while !stop.load(Ordering::Acquire) {
        let begin = now_ns();
        let fresh = dir.join("fresh");
        let mut file = File::create(&fresh)?;
        file.write_all(&content(round))?;
        file.sync_all().context("fsync")?;
        drop(file);
        fs::rename(&fresh, name(round))?;
        let older = round.saturating_sub(FILES - 1);
        ensure!(fs::read(name(older))? == content(older), "round {round}: the file of round {older} has other bytes");
        slowest = slowest.max(now_ns() - begin);
        round = rounds.fetch_add(1, Ordering::AcqRel) + 1;
    }
    Ok(Duration::from_nanos(slowest))
}

pub(crate) fn content(round: u64) -> Vec<u8> {
    vec![round as u8; FILE_BYTES]
}

/// Replaces a secret as orchestrators do: whole or not at all.
pub(crate) fn replace(file: &Path, text: &str) -> Result<()> {
    let fresh = file.with_extension("new");
    fs::write(&fresh, text)?;
    fs::set_permissions(&fresh, Permissions::from_mode(0o600))?;
    Ok(fs::rename(fresh, file)?)
}

fn sigkill(pid: u32) -> Result<()> {
    Ok(kill(Pid::from_raw(pid as i32), Signal::SIGKILL)?)
}

/// All servers read the file by themselves. An operator waits between two changes until `fusefs status` names no server
/// that has not done so.
#[test]
fn the_cluster_token_changes_three_times_under_load() -> Result<()> {
    let mut stack = Stack::start_with(Shape { masters: 3, metanodes: 3 }, &[("FUSEFS_LEASE_MS", "3000")])?;
    stack.fusefs(&["volume", "create", VOLUME])?;
    stack.mount_supervised(VOLUME, &["--no-protect"], &[])?;
    let (file, first) = (stack.dir.token_file(), stack.tmp().join("first-token"));
    fs::copy(&file, &first)?;
    Load::under(stack.at(0), |load| {
        load.goes_on()?;
        for change in 1..=CHANGES {
            replace(&file, &format!("token-{change}-of-the-whole-cluster\n"))?;
            let mut said = String::new();
            eventually(SOON, || {
                said = stack.status()?;
                Ok(said.contains("\ncluster ") && !said.contains("newest cluster token"))
            })
            .with_context(|| format!("change {change}: {said}"))?;
            load.goes_on().with_context(|| format!("change {change}"))?;
        }
        let first = stack.fusefs_raw(&["status", "--token-file", first.to_str().context("path")?])?;
        let said = String::from_utf8_lossy(&first.stderr);
        ensure!(said.contains("no valid cluster token"), "the first token is still good: {said}");
        // The successor opens the session with what the token file says now.
        sigkill(stack.clients[0].client()?)?;
        load.goes_on()
    })
    .with_context(|| stack.clients[0].child.log_tail())
}

/// Mount tokens are good for 20 s. A plugin that was started again adopts the mount, and renews a token that it has not
/// given out; none of the plugins lives as long as half a token.
fn mount_tokens_are_renewed(runtime: Runtime) -> Result<()> {
    const LIFE_S: &str = "20";
    const PLUGIN_LIVES: Duration = Duration::from_secs(8);
    if !nix::unistd::geteuid().is_root() {
        ensure!(std::env::var_os("CI").is_none(), "mount namespaces need root");
        println!("SKIPPED: mount namespaces need root");
        return Ok(());
    }
    let rig = Rig::start_with(1, runtime, &[("FUSEFS_MOUNT_TOKEN_S", LIFE_S)])?;
    let volume = rig.create(VOLUME, Mode::SingleNodeMultiWriter)?;
    let staged = rig.stage(&volume, 0)?;
    let worked = Load::under(&rig.nodes[0].namespace.path(&staged.staging), |load| {
        for _ in 0..CHANGES {
            pause(PLUGIN_LIVES);
            rig.kill_plugin(Some(0))?;
            rig.plugin_ready(Some(0))?;
            load.goes_on()?;
        }
        // The first token has expired. The successor of the client opens the session with the present one.
        let mut client = None;
        eventually(SOON, || {
            client = rig.whole(&staged).map(|holders| holders.client);
            Ok(client.is_some())
        })?;
        sigkill(client.context("no client")?)?;
        load.goes_on().context("the client was killed")
    });
    if worked.is_err() {
        rig.keep_logs();
    }
    worked.with_context(|| rig.nodes[0].plugin.log_tail())?;
    rig.unstage(&staged)?;
    rig.delete(&volume)
}

#[test]
fn mount_tokens_are_renewed_by_plugins_that_start_mounts() -> Result<()> {
    mount_tokens_are_renewed(Runtime::Process)
}

#[test]
fn mount_tokens_are_renewed_by_plugins_that_hand_mounts_over() -> Result<()> {
    mount_tokens_are_renewed(Runtime::Mountd)
}

/// Removes what is in a directory.
pub(crate) fn clear(dir: &Path) -> Result<()> {
    for entry in fs::read_dir(dir)?.collect::<Result<Vec<_>, _>>()? {
        let path = entry.path();
        let removed = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
        removed.with_context(|| path.display().to_string())?;
    }
    Ok(())
}

#[test]
fn the_keys_of_a_store_change_three_times_under_load() -> Result<()> {
    let tmp = scratch()?;
    let [buckets, users, keys] = ["buckets", "users", "keys"].map(|name| tmp.path().join(name));
    let s3 = versitygw::start_with_users(&buckets, &users)?;
    fs::create_dir_all(&keys)?;
    let user = |change: usize| format!("user{change}");
    let give = |change: usize| -> Result<()> {
        let (user, secret) = (user(change), format!("secret-of-user-{change}"));
        s3.add_user(&user, &secret)?;
        replace(&keys.join("keyed.toml"), &format!("access_key = '{user}'\nsecret_key = '{secret}'\n"))
    };
    give(0)?;
    let env = [("FUSEFS_CREDENTIALS_DIR", keys.to_str().context("path")?), ("FUSEFS_OBJECT_GRACE_MS", "1000")];
    let mut stack = Stack::start_with(Shape { masters: 1, metanodes: 3 }, &env)?;
    let url = format!("{}/{}", s3.endpoint, versitygw::BUCKET);
    stack.fusefs(&["store", "add", "keyed", &url, "--credential", "keyed"])?;
    stack.fusefs(&["volume", "create", VOLUME, "--store", "keyed"])?;
    for _ in 0..2 {
        stack.mount_supervised(VOLUME, &["--no-protect"], &[])?;
    }
    let (busy, idle) = (stack.at(0), stack.at(1));
    let cold = |dir: &Path, change: usize| dir.join(format!("cold{change}"));
    for change in 1..=CHANGES {
        let mut file = File::create(cold(busy, change))?;
        file.write_all(&content(change as u64))?;
        file.sync_all()?;
    }
    Load::under(busy, |load| {
        for change in 1..=CHANGES {
            load.goes_on()?;
            give(change)?;
            s3.remove_user(&user(change - 1))?;
            load.goes_on().with_context(|| format!("change {change}"))?;
            // This mount has asked the store for nothing since the last change.
            let read = fs::read(cold(idle, change)).with_context(|| format!("change {change}"))?;
            ensure!(read == content(change as u64), "change {change}: other bytes");
        }
        Ok(())
    })
    .with_context(|| stack.clients[0].child.log_tail())?;
    clear(busy)?; // metanodes remove the objects with the present keys
    let left = || objects_in(&buckets.join(versitygw::BUCKET));
    eventually(SOON, || Ok(left()?.is_empty())).with_context(|| format!("left: {:?}", left()))
}
