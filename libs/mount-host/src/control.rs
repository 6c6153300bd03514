//! The requests that other commands send to a running mount.

use crate::{
    dirs::{self, journal},
    items::{ClientRecord, names},
    keeper::{Channel, protocol::Message},
    sys::{self, now_ms},
};
use nix::poll::PollFlags;
use std::{
    ffi::OsStr,
    io,
    os::{
        fd::{AsFd, OwnedFd},
        unix::ffi::OsStrExt,
    },
    path::{Path, PathBuf},
    time::Duration,
};

/// Between two looks at a mount that is ending.
const LOOK_MS: u16 = 200;
/// How long an unmount waits for the data of a mount that others go on using: twice the age at which written data is
/// committed.
const COPY_FLUSH: Duration = Duration::from_secs(10);

/// How long a command waits for the keeper to restart a supervisor.
const RESTART_MS: u64 = 10_000;
/// Between two attempts to connect to it.
const RECONNECT_MS: u16 = 10;

/// Connects to the supervisor. If it has died and the keeper lives, waits for the one that the keeper starts.
fn supervisor(runtime: &Path) -> io::Result<Channel> {
    let deadline = now_ms() + RESTART_MS;
    // One connection for the whole wait: a stopped keeper accepts none, and its backlog would fill.
    let keeper = Channel::connect(&dirs::keeper_socket(runtime));
    loop {
        let found = Channel::connect(&dirs::supervisor_socket(runtime));
        let Ok(keeper) = &keeper else { return found };
        if found.is_ok() || now_ms() >= deadline {
            return found;
        }
        if has_closed(keeper, RECONNECT_MS) {
            return Channel::connect(&dirs::supervisor_socket(runtime));
        }
    }
}

/// Whether the other end closes within `ms`.
fn has_closed(channel: &Channel, ms: u16) -> bool {
    let flags = sys::readiness(channel.as_fd(), PollFlags::POLLIN, ms);
    flags.is_some_and(|f| f.intersects(PollFlags::POLLHUP | PollFlags::POLLERR))
}

/// Process ids of one mount; None = not running at this moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Processes {
    /// Keeper.
    pub keeper: Option<u32>,
    /// Supervisor.
    pub supervisor: Option<u32>,
    /// Client, once it has the journal.
    pub client: Option<u32>,
}

/// The processes of a mount by its runtime directory. Never touches the mount.
pub fn processes(runtime: &Path) -> Processes {
    let connect = |path: &Path| Channel::connect(path).ok();
    let pid = |c: &Channel| sys::peer(c.as_fd()).ok().map(|p| p.0);
    let keeper = connect(&dirs::keeper_socket(runtime));
    let supervisor = connect(&dirs::supervisor_socket(runtime));
    let ask = |c: &Option<Channel>| c.as_ref().and_then(|c| c.get(names::CLIENT).ok().flatten());
    let record = ask(&keeper).or_else(|| ask(&supervisor));
    let client = record.and_then(|i| ClientRecord::decode(&i.bytes)).filter(ClientRecord::alive);
    Processes {
        keeper: keeper.as_ref().and_then(pid),
        supervisor: supervisor.as_ref().and_then(pid),
        client: client.map(|c| c.pid),
    }
}

/// An item of this user's supervised mount at a mount point: see [`names`]. None also if no supervisor responds.
pub fn item(point: &Path, name: &str) -> Option<Vec<u8>> {
    Some(supervisor(&dirs::find(point).pop()?).ok()?.get(name).ok()??.bytes)
}

/// Replaces the client of a mount by another executable and waits for the outcome. An error means that the old one
/// serves again (or still).
pub fn request_upgrade(runtime: &Path, binary: &Path, timeout: Duration) -> io::Result<()> {
    let exe = sys::executable(binary)?;
    let channel = supervisor(runtime)?;
    let timeout_ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
    channel.send(&Message::Upgrade { timeout_ms }, &[exe.as_fd()])?;
    match channel.receive()? {
        Some((Message::Ok, _)) => Ok(()),
        Some((Message::Error(text), _)) => Err(io::Error::other(text)),
        Some(_) => Err(io::Error::other("the supervisor answered something else than was asked")),
        None => Err(io::Error::other("the supervisor ended meanwhile; the keeper starts it again")),
    }
}

/// A mount as it was before its unmount.
pub struct Unmounting {
    runtime: PathBuf,
    supervisor: Channel,
    /// Tells this mount from a later one with the same runtime directory.
    id: Option<Vec<u8>>,
    fuse: Option<OwnedFd>,
    state: Option<PathBuf>,
}

/// What became of a mount after its regular unmount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unmounted {
    /// Everything is in the object store, and its processes are gone.
    Ended,
    /// Its processes are gone, and the journal in this directory has changes that the volume lacks.
    Unflushed(PathBuf),
    /// There is a copy of the mount, which its processes go on serving; see [`crate::point::copies`].
    Copied {
        /// Whether everything that was written before is in the object store.
        flushed: bool,
    },
    /// The last data is still being written.
    Writing,
}

impl Unmounting {
    /// Begins for the mount with this runtime directory; None when no supervisor responds.
    pub fn begin(runtime: &Path) -> Option<Unmounting> {
        let supervisor = supervisor(runtime).ok()?;
        let item = |name| supervisor.get(name).ok().flatten();
        let state = item(names::DIRS).map(|i| PathBuf::from(OsStr::from_bytes(&i.bytes)));
        let fuse = item(names::FUSE).and_then(|i| i.fd);
        let id = item(names::MOUNT).map(|i| i.bytes);
        Some(Unmounting { runtime: runtime.to_owned(), supervisor, id, fuse, state })
    }

    /// The mount's state directory.
    pub fn state(&self) -> Option<PathBuf> {
        self.state.clone()
    }

    /// Waits for the end, at most `limit`. A connection that lives on after a regular unmount has other users. Then
    /// this only waits until the journal is empty: that takes some seconds, unless the store is away or the others go
    /// on writing.
    pub fn wait(mut self, limit: Duration) -> Unmounted {
        let start = now_ms();
        let within = |limit: Duration| u128::from(now_ms() - start) < limit.as_millis();
        while within(limit) {
            if has_closed(&self.supervisor, LOOK_MS) {
                match Unmounting::begin(&self.runtime).filter(|next| next.id.is_none() || next.id == self.id) {
                    Some(next) => self.supervisor = next.supervisor,
                    None => {
                        let left = self.state.filter(|state| !journal::is_empty(state));
                        return left.map_or(Unmounted::Ended, Unmounted::Unflushed);
                    }
                }
            }
            if self.fuse.as_ref().is_some_and(|fd| !sys::connection_gone(fd.as_fd())) {
                let flushed = self.state.as_deref().is_none_or(journal::is_empty);
                if flushed || !within(COPY_FLUSH) {
                    return Unmounted::Copied { flushed };
                }
            }
        }
        Unmounted::Writing
    }
}
