//! What `fusefs status` says about a server's network, its files for TLS, and its callers in plain text.

use fusefs_types::problems::{INSECURE, PLAIN_TEXT, Problems};
use fusefs_wire::{Losses, Networking, PlainCaller};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;

/// Fault: the files for TLS cannot be used, or not for much longer.
const FILES_FAULT: &str = "tls-files";
/// Fault: the network loses packets.
const LOSSES_FAULT: &str = "losses";
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Each of these notices names one caller in plain text. The list of faults must keep room for others.
const CALLERS_NAMED: usize = 32;

/// Names what is wrong with the files for TLS and with the network, and saves what changes, for ever.
pub async fn watch_networking(networking: Networking, problems: Problems) {
    let (mut losses, mut noted) = (Losses::default(), BTreeMap::<String, String>::new());
    let exposed = "accepts plain text from other machines, because it has --insecure";
    problems.note(INSECURE, "", networking.is_exposed().then(|| exposed.to_owned()));
    loop {
        let notices = networking.transition().tick().map(|callers| notices(&callers)).unwrap_or_default();
        let saving = networking.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || saving.save()).await {
            tracing::debug!(%error, "the state of TLS is not saved yet"); // a full disk is reported elsewhere
        }
        noted.keys().filter(|old| !notices.contains_key(*old)).for_each(|old| problems.clear(PLAIN_TEXT, old));
        notices.iter().for_each(|(subject, text)| problems.set(PLAIN_TEXT, subject, text));
        noted = notices;
        problems.note(FILES_FAULT, "", networking.fault());
        problems.note(LOSSES_FAULT, "", losses.look());
        tokio::time::sleep_until(Instant::now() + LOOK_EVERY).await;
    }
}

/// Texts by subject, for a server that still has to accept plain text.
fn notices(callers: &[PlainCaller]) -> BTreeMap<String, String> {
    let open = "accepts plain text until nobody has used it for a week, or until `fusefs tls require`";
    let mut all = BTreeMap::from([(String::new(), open.to_owned())]);
    for (from, kind) in callers.iter().take(CALLERS_NAMED) {
        all.insert(format!("{from} {kind}"), format!("is called in plain text from {from}, by {kind}"));
    }
    if callers.len() > CALLERS_NAMED {
        all.insert("more".into(), "has more callers in plain text, which the servers' logs name".into());
    }
    all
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
