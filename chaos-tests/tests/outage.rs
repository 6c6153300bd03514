//! What a mount still serves without a cluster.

#![cfg(target_os = "linux")]

use anyhow::{Result, ensure};
use fusefs_chaos_tests::{replay::nemesis::pause, shell::sh, stack::Stack};
use fusefs_local_cluster::Shape;
use std::{fs, path::Path, time::Duration};

/// Checks: SEMANTICS df.
#[test]
fn df_shows_the_last_known_figures_without_a_cluster() -> Result<()> {
    let mut stack = Stack::start_with(Shape { masters: 1, metanodes: 1 }, &[("FUSEFS_LEASE_MS", "3000")])?;
    stack.fusefs(&["volume", "create", "home", "--capacity", "1GiB"])?;
    stack.mount_supervised("home", &["--no-protect"], &[])?;
    fs::write(stack.at(0).join("f"), "")?;
    let point = stack.at(0).display().to_string();
    let within = |seconds: &str, line: String| sh(Path::new("/"), "timeout", &["-sKILL", seconds, "sh", "-c", &line]);
    let figures = || within("60", format!("df --output=size {point} && stat -f -c %b {point}"));
    let before = figures()?;
    ensure!(before.contains("1048576"), "{before}");
    // First the attributes expire, then the lease.
    for (server, seconds) in [(&mut stack.servers.metanodes[0], 1), (&mut stack.servers.masters[0], 4)] {
        ensure!(server.kill());
        pause(Duration::from_millis(seconds * 1100));
        ensure!(figures()? == before);
    }
    ensure!(within("3", format!("stat {point}/f")).is_err(), "a file is served without a lease");
    Ok(())
}
