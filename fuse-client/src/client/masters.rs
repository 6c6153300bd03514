//! Leaves the masters that a client has learnt with keeper and supervisor. The next client and the voucher need them if
//! the mount was given only masters that are down.

use super::connections::ProcessConnections;
use fusefs_meta_client::Transport;
use fusefs_mount_host::items::names;
use nix::poll::PollTimeout;
use std::sync::Arc;

/// Between two looks. The client leaves the addresses when they have changed.
const LOOK_MS: u16 = 5_000;

/// The masters in a value of the item [`names::MASTERS`], then the other given ones. Those come last, since another
/// cluster may have the address of a replaced master.
pub fn with_learnt_masters(given: &[String], learnt: &[u8]) -> Vec<String> {
    let learnt: Vec<String> = String::from_utf8_lossy(learnt).lines().map(str::to_owned).collect();
    learnt.iter().chain(given.iter().filter(|addr| !learnt.contains(addr))).cloned().collect()
}

/// In a thread of its own, because keeper and supervisor may be stopped. It lives as long as the process.
pub(super) fn report(processes: Arc<ProcessConnections>, transport: Arc<dyn Transport>) {
    let started = std::thread::Builder::new().name("masters".into()).spawn(move || {
        let mut left = Vec::new();
        loop {
            let named = transport.masters();
            if named != left && processes.leave(names::MASTERS, named.join("\n").into_bytes()) {
                left = named;
            }
            let _ = nix::poll::poll(&mut [], PollTimeout::from(LOOK_MS)); // a pause: nothing tells of a new master
        }
    });
    if let Err(error) = started {
        tracing::warn!(%error, "a restarted client will know only the masters that this mount was given");
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_replaced_master_is_asked_last() {
        let given = ["old:1", "b:1"].map(String::from);
        assert_eq!(super::with_learnt_masters(&given, b"a:1\nb:1"), ["a:1", "b:1", "old:1"]);
        assert_eq!(super::with_learnt_masters(&given, b""), given);
    }
}
