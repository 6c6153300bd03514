//! A test of its own process and mount namespace.

use fusefs_csi_driver::node::helper::Helpers;
use std::{
    process::{Command, Stdio},
    time::Duration,
};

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

/// Helpers that are this executable; it has an ignored test `child_helper`, which calls `helper::reply`.
pub fn helpers() -> Helpers {
    let arguments = ["--exact", "child_helper", "--ignored", "--nocapture"].map(Into::into).to_vec();
    Helpers::new(std::env::current_exe().unwrap(), arguments)
}

/// Repeats a call until it has a result, as kubelet does. The limit only guards against a hang.
pub async fn until<T>(what: &str, mut call: impl AsyncFnMut() -> Option<T>) -> T {
    let mut every = tokio::time::interval(Duration::from_millis(100));
    let waiting = async {
        loop {
            every.tick().await;
            if let Some(result) = call().await {
                return result;
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(120), waiting).await.unwrap_or_else(|_| panic!("{what}"))
}
