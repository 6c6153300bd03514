//! Containers that were started while a volume was mounted have a copy of the mount, which no unmount on the host
//! reaches.

use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::{
    remount::{Remounts, compare},
    replay::proxy::GateMode,
    shell::sh,
    stack::{eventually, is_mounted},
};
use fusefs_mount_host::{dirs, point::Unmounter, sys::start_time};
use std::{
    path::Path,
    process::{Child, Command},
    time::Duration,
};

const FILES: &[&str] = &["a", "b"];
const SOON: Duration = Duration::from_secs(20);

/// A process in a mount namespace of its own, ended with the test.
struct Container(Child);

impl Container {
    fn start(point: &Path) -> Result<Container> {
        let child = Command::new("unshare").args(["--mount", "--propagation", "private", "sleep", "1000"]).spawn()?;
        let container = Container(child);
        let sees = || {
            let at = format!("/proc/{}", container.0.id());
            let own = std::fs::read_link(format!("{at}/ns/mnt"))? != std::fs::read_link("/proc/self/ns/mnt")?;
            let program = std::fs::read_to_string(format!("{at}/comm"))?;
            let mounts = std::fs::read_to_string(format!("{at}/mountinfo"))?;
            Ok(own && program.trim() == "sleep" && mounts.contains(point.to_str().context("path")?))
        };
        eventually(SOON, sees)?;
        Ok(container)
    }
    fn run(&self, words: &[&str]) -> Result<String> {
        let pid = self.0.id().to_string();
        sh(Path::new("/"), "nsenter", &[&["-t", &pid, "-m", "-r", "--"], words].concat())
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Checks: SEMANTICS unmounting.
#[test]
fn an_unmount_returns_although_there_is_a_copy() -> Result<()> {
    let mut all = Remounts::start(&["copied"])?;
    let point = all.point("m")?;
    let name = point.to_str().context("path")?.to_owned();
    all.mount("copied", &point, &[])?;
    drop({
        let files = all.write_open(&point, FILES, 1)?;
        all.gate.set(GateMode::Open);
        files
    });
    let container = Container::start(&point)?;
    let said = all.stack.fusefs(&["umount", &name])?;
    ensure!(said.contains(&format!("process {} (sleep)", container.0.id())), "{said}");
    ensure!(!is_mounted(&point) && !said.contains("journal"), "{said}");
    // The copy is still served, and the new mount has processes of its own.
    ensure!(container.run(&["ls", &name])?.lines().collect::<Vec<_>>() == FILES);
    all.mount("copied", &point, &[])?;
    compare(&point, FILES, 1)?;
    ensure!(dirs::find(&point).len() == 2);
    all.stack.fusefs(&["umount", &name])?;
    ensure!(dirs::find(&point).len() == 1, "the copy's mount ended, or the other did not");
    drop(container);
    eventually(SOON, || Ok(dirs::find(&point).is_empty())).context("the copy ended")?;

    // A client without a keeper does not go on for the copy.
    let said = all.mount("copied", &point, &["--no-keeper"])?;
    let pid = said.split("(pid ").nth(1).and_then(|s| s.split(',').next()?.parse().ok()).context("pid")?;
    let container = Container::start(&point)?;
    eventually(SOON, || Ok(Unmounter::new(&point).unmount().is_ok()))?;
    eventually(SOON, || Ok(start_time(pid).is_none())).context("it goes on for the copy")?;
    ensure!(container.run(&["ls", &name]).is_err(), "nobody serves the copy");
    Ok(())
}
