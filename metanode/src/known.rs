//! The masters as they have told themselves, in a file of the data directory. Masters come and go, and `--master` may
//! name only those of the first day when this metanode is started again.

use crate::identity;
use fusefs_meta_client::Transport;
use std::{path::Path, sync::Arc, time::Duration};
use tokio::time::Instant;

const FILE: &str = "masters";
/// The file is compared with what the masters say this often.
const EVERY: Duration = Duration::from_secs(2);
/// A longer file is none of ours: 64 masters with addresses of 300 bytes fit in.
const BYTES_MAX: u64 = 20_000;

/// The addresses that the file has, and behind them the given ones: those are older, and may be another cluster's now.
pub(crate) fn with_remembered(dir: &Path, given: &[String]) -> Vec<String> {
    let path = dir.join(FILE);
    let sound = std::fs::metadata(&path).is_ok_and(|m| m.len() <= BYTES_MAX);
    let text = if sound { std::fs::read_to_string(path).unwrap_or_default() } else { String::new() };
    let mut all: Vec<String> = text.lines().filter(|line| !line.is_empty()).map(str::to_owned).collect();
    let more: Vec<String> = given.iter().filter(|addr| !all.contains(addr)).cloned().collect();
    all.extend(more);
    all
}

/// Keeps the file as the masters tell. Never ends.
pub(crate) async fn remember(dir: std::path::PathBuf, transport: Arc<dyn Transport>) {
    let mut written: Vec<String> = Vec::new();
    loop {
        let masters = transport.masters();
        let text = masters.join("\n") + "\n";
        if !masters.is_empty() && masters != written && text.len() as u64 <= BYTES_MAX {
            let dir = dir.clone();
            let done = tokio::task::spawn_blocking(move || identity::replace(&dir, FILE, text.as_bytes())).await;
            match done {
                Ok(Ok(())) => written = masters,
                // A full or degraded disk is reported elsewhere, and the next round tries again.
                failed => tracing::debug!(?failed, "the masters' addresses are not written down"),
            }
        }
        tokio::time::sleep_until(Instant::now() + EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remembered_masters_come_before_given_ones() {
        let dir = tempfile::tempdir().unwrap();
        let given = ["a:1".to_owned(), "b:1".to_owned()];
        assert_eq!(with_remembered(dir.path(), &given), given);
        identity::replace(dir.path(), FILE, b"b:1\nc:1\n").unwrap();
        assert_eq!(with_remembered(dir.path(), &given), ["b:1", "c:1", "a:1"]);
        std::fs::write(dir.path().join(FILE), vec![b'x'; BYTES_MAX as usize + 1]).unwrap();
        assert_eq!(with_remembered(dir.path(), &given), given, "a file of nonsense");
    }
}
