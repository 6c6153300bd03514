//! Mounts that a test ends in every way and makes again, also while the object store is away: for tests of what is left
//! behind.

use crate::{
    replay::proxy::{GateMode, TcpGate},
    stack::{Stack, eventually, is_mounted},
};
use anyhow::{Context, Result, ensure};
use fusefs_local_cluster::Shape;
use fusefs_mount_host::{control::processes, dirs};
use nix::{
    mount::MntFlags,
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    fs::{self, File},
    io::Write,
    path::{Path, PathBuf},
    time::Duration,
};

/// Bytes of each file that is written: more than goes inline, so the store is needed.
const SIZE: usize = 300_000;
/// How long processes may take to end.
const SOON: Duration = Duration::from_secs(20);

/// A cluster with a gate before its store, and mount points whose state lies where `fusefs mount` puts it.
pub struct Remounts {
    /// In front of the store.
    pub gate: TcpGate,
    /// Servers.
    pub stack: Stack,
    points: Vec<PathBuf>,
}

impl Remounts {
    /// Starts one server of each kind and creates these volumes.
    pub fn start(volumes: &[&str]) -> Result<Remounts> {
        Remounts::start_with(volumes, &[])
    }

    /// The same with environment variables for every server.
    pub fn start_with(volumes: &[&str], env: &[(&str, &str)]) -> Result<Remounts> {
        let mut gate = None;
        let stack = Stack::start_behind(Shape { masters: 1, metanodes: 1 }, env, |endpoint| {
            let started = TcpGate::start(endpoint.strip_prefix("http://").context("an http endpoint")?)?;
            let front = format!("http://{}", started.addr);
            gate = Some(started);
            Ok(front)
        })?;
        volumes.iter().try_for_each(|v| stack.fusefs(&["volume", "create", v]).map(drop))?;
        Ok(Remounts { gate: gate.context("no gate")?, stack, points: Vec::new() })
    }

    /// Path of a mount point; it is made if needed.
    pub fn point(&mut self, name: &str) -> Result<PathBuf> {
        let point = self.stack.tmp().canonicalize()?.join(name);
        fs::create_dir_all(&point).or_else(|e| if is_mounted(&point) { Ok(()) } else { Err(e) })?;
        if !self.points.contains(&point) {
            self.points.push(point.clone());
        }
        Ok(point)
    }

    /// Runs `fusefs mount --background`; returns whether it succeeded, and its output.
    pub fn try_mount(&self, volume: &str, point: &Path, options: &[&str]) -> Result<(bool, String)> {
        let words = ["mount", volume, point.to_str().context("path")?, "--background", "--journal-mib", "32"];
        let out = self.stack.fusefs_raw(&[&words[..], &["--no-protect"], options].concat())?;
        let said = [out.stdout, out.stderr].map(|b| String::from_utf8_lossy(&b).into_owned()).concat();
        Ok((out.status.success(), said))
    }

    /// The same, and it must succeed.
    pub fn mount(&self, volume: &str, point: &Path, options: &[&str]) -> Result<String> {
        let (mounted, said) = self.try_mount(volume, point, options)?;
        ensure!(mounted, "{said}");
        Ok(said)
    }

    /// SIGKILL to every process of every mount at a point. The dead mount stays.
    pub fn kill(&self, point: &Path) -> Result<()> {
        for runtime in dirs::find(point) {
            let p = processes(&runtime);
            // All are stopped first, because they start each other again.
            for signal in [Signal::SIGSTOP, Signal::SIGKILL] {
                for pid in [p.supervisor, p.keeper, p.client].into_iter().flatten() {
                    let _ = kill(Pid::from_raw(pid as i32), signal); // it may have ended
                }
            }
        }
        eventually(SOON, || Ok(dirs::find(point).is_empty()))
    }

    /// Takes the store away and writes files that stay open, so that their data is in the mount's journal only.
    pub fn write_open(&self, dir: &Path, names: &[&str], seed: u8) -> Result<Vec<File>> {
        self.gate.set(GateMode::Unavailable);
        let one = |name: &&str| -> Result<File> {
            let mut file = File::create(dir.join(name))?;
            file.write_all(&content(name, seed))?;
            Ok(file)
        };
        let files = names.iter().map(one).collect();
        File::open(dir)?.sync_all()?; // the volume has their names
        files
    }

    /// Removes what is left of the mounts and of their default state directories.
    fn clean(&self) {
        for point in &self.points {
            let _ = self.kill(point);
            while is_mounted(point) && nix::mount::umount2(point, MntFlags::MNT_DETACH).is_ok() {}
            let Ok(state) = dirs::default_state(point) else { continue };
            let Some((root, name)) = state.parent().zip(state.file_name().and_then(|n| n.to_str())) else { continue };
            for entry in fs::read_dir(root).into_iter().flatten().flatten() {
                if entry.file_name().to_str().is_some_and(|n| n.starts_with(name)) {
                    let _ = fs::remove_dir_all(entry.path()); // it is scratch of this test
                }
            }
        }
    }
}

impl Drop for Remounts {
    fn drop(&mut self) {
        self.gate.set(GateMode::Open);
        self.clean();
    }
}

/// Content of a file with this name.
pub fn content(name: &str, seed: u8) -> Vec<u8> {
    let first = name.bytes().fold(seed, |a, b| a.wrapping_mul(31).wrapping_add(b));
    (0..SIZE).map(|i| first.wrapping_add((i % 251) as u8)).collect()
}

/// Every file must hold its content.
pub fn compare(dir: &Path, names: &[&str], seed: u8) -> Result<()> {
    for name in names {
        let have = fs::read(dir.join(name)).with_context(|| format!("reading {name}"))?;
        ensure!(have == content(name, seed), "{name} has {} other bytes", have.len());
    }
    Ok(())
}
