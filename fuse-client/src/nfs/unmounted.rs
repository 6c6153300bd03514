//! The server without a mount, so that a client in user space can send what only the kernel of a Mac would.

use super::{
    connection,
    convert::Handles,
    listener::{NfsListener, private_socket},
    record::NfsRecord,
    replays::Replays,
    server::NfsServer,
};
use crate::Vfs;
use fusefs_types::Rng;
use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio_util::task::AbortOnDropHandle;

/// Serves as on a Mac until it is dropped. It closes no idle files, so it is not for long use.
pub struct UnmountedNfs {
    /// Where it listens.
    pub socket: PathBuf,
    /// File handle of the root.
    pub root: Vec<u8>,
    _accepting: AbortOnDropHandle<()>,
}

impl UnmountedNfs {
    /// Starts it for the file system of a new session, with its socket below `state`.
    pub fn start(vfs: Arc<Vfs>, state: &Path, rng: &dyn Rng) -> io::Result<UnmountedNfs> {
        let replays = Replays::new(vfs.clone(), NfsRecord::lock(state)?, 1, Vec::new());
        let handles = Handles { secret: rng.next_u128(), users: vfs.settings().users };
        let root = handles.of(vfs.settings().root).data.into_owned();
        let server = Arc::new(NfsServer::new(vfs, handles, replays, None, rng.next_u64(), true));
        let (listener, socket) = private_socket(state)?;
        let accepting = tokio::spawn(connection::accept(NfsListener::Socket(listener), server));
        Ok(UnmountedNfs { socket, root, _accepting: AbortOnDropHandle::new(accepting) })
    }
}
