//! Secrets of the mount that change while its client lives.

use super::connections::ProcessConnections;
use bytes::Bytes;
use fusefs_meta_client::MetaClient;
use fusefs_mount_host::{items::names, keeper::protocol::ITEM_BYTES_MAX};
use fusefs_types::auth::CredentialSource;
use parking_lot::Mutex;
use std::sync::Arc;

/// What the node plugin gave this mount for the masters. The plugin replaces it before it expires; `first` is what this
/// client has found at its start. While neither keeper nor supervisor responds, the last one counts.
pub(super) fn given(processes: &Arc<ProcessConnections>, first: &[u8]) -> CredentialSource {
    let (processes, last) = (processes.clone(), Mutex::new(Bytes::copy_from_slice(first)));
    CredentialSource::new(move |_| {
        let now = processes.glance(names::CREDENTIAL); // it may take seconds, so nothing is locked meanwhile
        let mut last = last.lock();
        if let Some(item) = now {
            *last = item.bytes.into();
        }
        last.clone()
    })
}

/// Keeps the session's grant for a successor that finds no master, now and whenever its secrets have changed.
pub(super) async fn keep_grant(processes: &Arc<ProcessConnections>, meta: &Arc<MetaClient>) {
    let mut secrets = meta.secrets();
    leave(processes, meta.keepsake()).await;
    let (processes, meta) = (processes.clone(), Arc::downgrade(meta));
    tokio::spawn(async move {
        while secrets.changed().await.is_ok() {
            let Some(kept) = meta.upgrade().map(|meta| meta.keepsake()) else { return };
            leave(&processes, kept).await;
        }
    });
}

/// Stores a grant with keeper and supervisor. They may take seconds to respond, and the runtime serves the mount
/// meanwhile. With some hundred partitions the grant's map is too large.
async fn leave(processes: &Arc<ProcessConnections>, kept: Vec<u8>) {
    let (processes, fits) = (processes.clone(), kept.len() <= ITEM_BYTES_MAX);
    let left = tokio::task::spawn_blocking(move || fits && processes.leave(names::GRANT, kept)).await;
    if !left.unwrap_or(false) {
        tracing::info!("the session's grant is not kept: a restarted client waits for the masters");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_mount_host::{dirs::keeper_socket, sys};

    #[tokio::test]
    async fn a_keeper_that_does_not_answer_holds_up_no_other_task() {
        let runtime = tempfile::tempdir().unwrap();
        let keeper = sys::listener(&keeper_socket(runtime.path())).unwrap(); // it accepts nothing
        let processes = ProcessConnections::start(runtime.path()).unwrap();
        tokio::select! {
            biased;
            () = leave(&processes, vec![1]) => panic!("the runtime waited for the keeper"),
            () = tokio::task::yield_now() => {}
        }
        drop(keeper);
    }
}
