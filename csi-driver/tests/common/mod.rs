//! A test of its own process and mount namespace.

use fusefs_csi_driver::node::helper::Helpers;
use std::process::{Command, Stdio};

/// Runs an ignored test of this file as root in a mount namespace of its own.
pub fn in_namespace(test: &str) {
    assert!(nix::unistd::geteuid().is_root(), "needs root; run it through scripts/test");
    let output = Command::new("unshare")
        .args(["--mount", "--propagation", "private"])
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", test, "--ignored", "--nocapture"])
        .stderr(Stdio::inherit())
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    print!("{said}");
    assert!(output.status.success(), "{test}: {}", output.status);
    assert!(said.contains("running 1 test\n"), "this executable has no ignored test {test}");
}

/// Helpers that are this executable; it has an ignored test `helper_process`, which calls `helper::answer`.
pub fn helpers() -> Helpers {
    let arguments = ["--exact", "helper_process", "--ignored", "--nocapture"].map(Into::into).to_vec();
    Helpers::new(std::env::current_exe().unwrap(), arguments)
}
