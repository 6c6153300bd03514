//! What `fusefs status` says about a server's network and its files for TLS.

use fusefs_types::problems::Problems;
use fusefs_wire::{Losses, Networking};
use std::time::Duration;
use tokio::time::Instant;

/// Fault: the files for TLS cannot be used, or not for much longer.
const FILES_FAULT: &str = "tls-files";
/// Fault: the network loses packets.
const LOSSES_FAULT: &str = "losses";
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Names what is wrong with the files for TLS and with the network, for ever.
pub async fn watch_networking(networking: Networking, problems: Problems) {
    let mut losses = Losses::default();
    loop {
        problems.note(FILES_FAULT, "", networking.fault());
        problems.note(LOSSES_FAULT, "", losses.look());
        tokio::time::sleep_until(Instant::now() + LOOK_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::Clock;
    use std::sync::Arc;

    struct Still;

    impl Clock for Still {
        fn wall_ns(&self) -> u64 {
            0
        }
        fn boot_ns(&self) -> u64 {
            0
        }
    }

    #[tokio::test(start_paused = true)]
    async fn files_of_no_use_are_a_fault_until_they_are_corrected() {
        let (dir, problems) = (tempfile::tempdir().unwrap(), Problems::new(Arc::new(Still)));
        let networking = Networking::beside(Some(&dir.path().join("token")), false);
        let watching = tokio::spawn(watch_networking(networking, problems.clone()));
        let later = async || tokio::time::sleep_until(Instant::now() + 2 * LOOK_EVERY).await;
        later().await;
        assert_eq!(problems.list(), vec![], "a cluster may go without");
        fusefs_wire::init(dir.path()).unwrap();
        later().await;
        assert_eq!(problems.list(), vec![]);
        std::fs::write(dir.path().join(fusefs_wire::KEY_FILE), "no key").unwrap();
        later().await;
        let said = problems.list();
        assert!(said.len() == 1 && said[0].text.contains(fusefs_wire::KEY_FILE), "{said:?}");
        fusefs_wire::renew(dir.path()).unwrap();
        later().await;
        assert_eq!(problems.list(), vec![]);
        watching.abort();
    }
}
