//! What a client does before its mount host ends and leaves the mount to a successor.

use super::connections::SettleWithin;
use crate::Vfs;
use std::sync::{Arc, mpsc};
use tokio::runtime::Handle;

/// Commits what is pending and returns the delegations. The work continues after the time is up, until the host kills
/// this process.
pub(super) fn settle_of(runtime: Handle, vfs: &Arc<Vfs>) -> SettleWithin {
    let vfs = Arc::downgrade(vfs);
    Arc::new(move |limit| {
        let Some(vfs) = vfs.upgrade() else { return };
        let (tx, rx) = mpsc::channel();
        runtime.spawn(async move {
            let _ = tx.send(vfs.settle_for_successor().await); // the time may be up
        });
        match rx.recv_timeout(limit) {
            Ok(Ok(())) => tracing::info!("pending changes are committed and delegations returned"),
            Ok(Err(error)) => tracing::warn!(%error, "some changes cannot be committed; they stay in the journal"),
            Err(_) => tracing::warn!("changes are still pending; they stay in the journal for the next client"),
        }
    })
}
