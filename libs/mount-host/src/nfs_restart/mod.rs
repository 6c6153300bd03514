//! Keeps an NFS mount served when one of its two processes is killed (`docs/design/nfs.md`). The command becomes a
//! supervisor, and runs itself again as the server. A server that loses its supervisor becomes one.

mod protocol;
mod server;
mod supervisor;

pub use server::SupervisedServer;

use anyhow::Result;
use futures::future::BoxFuture;
use protocol::NfsRole;
use std::path::Path;

/// Some: this process is the server. None: it has nothing left to do. A supervisor ends with its last server's exit
/// code. `settled`: a variable for its servers. `parent`: a supervisor unmounts when this completes.
pub async fn enter(
    point: &Path,
    state: &Path,
    settled: (&str, String),
    parent: Option<BoxFuture<'static, ()>>,
) -> Result<Option<SupervisedServer>> {
    let inherited = match NfsRole::of_this_process() {
        Some(NfsRole::Server(export)) => return SupervisedServer::begin(point, state, export).await,
        Some(NfsRole::Heir(export)) => Some(export),
        None => None,
    };
    supervisor::run(&std::path::absolute(point)?, state, settled, inherited, parent).await.map(|()| None)
}
