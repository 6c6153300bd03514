//! Keeps an NFS mount served when one of its two processes is killed (`docs/internals/nfs.md`). The command becomes a
//! supervisor, and runs itself again as the server. A server that loses its supervisor becomes one.

mod protocol;
mod server;
mod supervisor;

pub(super) use server::SupervisedServer;

use anyhow::Result;
use protocol::NfsRole;
use std::path::Path;

/// Some: this process is the server. None: it has nothing left to do. A supervisor ends with its last server's exit
/// code. `with_parent`: the end of standard input unmounts.
pub(super) async fn enter(point: &Path, state: &Path, with_parent: bool) -> Result<Option<SupervisedServer>> {
    match NfsRole::of_this_process() {
        Some(NfsRole::Server(export)) => SupervisedServer::begin(point, state, export).await,
        Some(NfsRole::Heir(export)) => supervisor::run(point, state, Some(export), with_parent).await.map(|()| None),
        None => supervisor::run(point, state, None, with_parent).await.map(|()| None),
    }
}
