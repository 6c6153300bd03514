//! A client's connections to keeper and supervisor, which hold what it must not lose.
//!
//! What the client writes goes to both, and again to one that was restarted. This module also replies to the
//! supervisor's pings.

use super::restart::{ClientCopies, restart_both, start_supervisor};
use fusefs_mount_host::{
    dirs::{keeper_socket, supervisor_socket},
    items::names,
    keeper::{Channel, KeptItem, REPLY_MS, protocol::Message},
};
use nix::poll::PollTimeout;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

/// Between two tries to reach a keeper or supervisor that is being restarted.
const RETRY_MS: u8 = 10;
/// Tries before a transfer or a query counts as failed: keeper and supervisor are dead for good then.
const TRIES: u32 = 3_000;

/// How long the second of the two may take to confirm what the first one has.
const SECOND_MS: u16 = 200;

/// Tries after which a serving client restarts keeper and supervisor: 2 s, enough for either to restart the other.
const DESERTED: u32 = 200;
/// Between two tries from then on, while the supervisor lives. A hosted mount never has a keeper of its own, and a node
/// has dozens of them: their clients and supervisors must not wake up a hundred times a second.
const KEEPERLESS_MS: u16 = 1_000;
/// Tries after which a client starts the supervisor that a living keeper does not start: 10 s, in which the keeper
/// would have, whatever its pause.
const UNSUPERVISED: u32 = 1_000;

/// Returns whether the process does its work. It may block.
pub(crate) type Alive = Arc<dyn Fn() -> bool + Send + Sync>;

/// Does what [`Message::Settle`] asks for, and blocks at most this long.
pub(crate) type SettleWithin = Arc<dyn Fn(Duration) + Send + Sync>;

/// The connections to keeper and supervisor.
pub(crate) struct ProcessConnections {
    runtime: PathBuf,
    /// What this process wrote. Locked while it is being sent, so that an old value cannot overtake a new one.
    own: Mutex<BTreeMap<String, Vec<u8>>>,
    alive: Mutex<Option<Alive>>,
    settle: Mutex<Option<SettleWithin>>,
    copies: Mutex<Option<ClientCopies>>,
    /// Which of the two replied last, as an index of `sockets`. It is queried first.
    last_replied: AtomicUsize,
}

impl ProcessConnections {
    /// Connects to both and says hello to the supervisor; the threads live as long as the process.
    pub(crate) fn start(runtime: &Path) -> io::Result<Arc<ProcessConnections>> {
        let processes = Arc::new(ProcessConnections {
            runtime: runtime.into(),
            own: Mutex::default(),
            alive: Mutex::default(),
            settle: Mutex::default(),
            copies: Mutex::default(),
            last_replied: AtomicUsize::new(0),
        });
        for (name, keeper) in [("link-keeper", true), ("link-super", false)] {
            let processes = processes.clone();
            std::thread::Builder::new().name(name.into()).spawn(move || processes.keep(keeper))?;
        }
        Ok(processes)
    }

    /// Directory with the sockets of the mount's processes.
    pub(crate) fn runtime(&self) -> &Path {
        &self.runtime
    }

    /// Sets the handler of the supervisor's pings.
    pub(crate) fn set_alive(&self, alive: Alive) {
        *self.alive.lock() = Some(alive);
    }

    /// Sets the handler that replies to a mount host that is about to end.
    pub(crate) fn set_settle(&self, settle: SettleWithin) {
        *self.settle.lock() = Some(settle);
    }

    /// From now on this process may restart keeper and supervisor if both are gone.
    pub(crate) fn set_copies(&self, copies: ClientCopies) {
        *self.copies.lock() = Some(copies);
    }

    /// Waits until keeper or supervisor has the whole mount. A mount host that was restarted gets it from the node
    /// plugin and adds the executable last; a keeper gets the options last.
    pub(crate) fn wait_for_mount(&self) -> io::Result<()> {
        for _ in 0..TRIES {
            if self.get(names::BINARY)?.is_some() && self.get(names::SPEC)?.is_some() {
                return Ok(());
            }
            pause();
        }
        Err(io::Error::new(io::ErrorKind::NotFound, "neither keeper nor supervisor has the whole mount"))
    }

    /// Gets an item from keeper or supervisor. The first reply counts. None = it does not exist there.
    pub(crate) fn get(&self, name: &str) -> io::Result<Option<KeptItem>> {
        self.retry(|path| Channel::connect(path)?.get(name))
    }

    /// Like `get`, but without retries: it also returns None when neither of them responds now.
    pub(crate) fn glance(&self, name: &str) -> Option<KeptItem> {
        self.sockets().iter().find_map(|path| Channel::connect(path).and_then(|c| c.get(name)).ok().flatten())
    }

    /// Hands an item to keeper and supervisor; returns when one has it. The other gets it as soon as it is back.
    pub(crate) fn put(&self, name: &str, bytes: Vec<u8>) -> io::Result<()> {
        let mut own = self.own.lock();
        own.insert(name.to_owned(), bytes.clone());
        let item = KeptItem { bytes, fd: None };
        let mut last = None;
        for _ in 0..TRIES {
            let first = self.last_replied.load(Ordering::Relaxed);
            let mut kept = false;
            for index in [first, 1 - first] {
                // The second one has it in its queue: a stopped process must not stop this one.
                let limit = if kept { SECOND_MS } else { REPLY_MS };
                match Channel::connect(&self.sockets()[index]).and_then(|c| c.put_within(name, &item, limit)) {
                    Ok(()) if !kept => {
                        kept = true;
                        self.last_replied.store(index, Ordering::Relaxed);
                    }
                    Ok(()) => {}
                    Err(e) => last = Some(e),
                }
            }
            if kept {
                return Ok(());
            }
            pause();
        }
        Err(last.unwrap_or_else(|| io::ErrorKind::TimedOut.into()))
    }

    /// Leaves an item with keeper and supervisor, if they take it now. For what nothing depends on: a
    /// [`ProcessConnections::put`] does not wait for it. False = neither took it.
    pub(crate) fn leave(&self, name: &str, bytes: Vec<u8>) -> bool {
        self.own.lock().insert(name.to_owned(), bytes.clone()); // for one that is restarted
        let item = KeptItem { bytes, fd: None };
        let took = self.sockets().map(|path| Channel::connect(&path).and_then(|c| c.put(name, &item)).is_ok());
        took.contains(&true)
    }

    /// Gets the item from keeper and supervisor, where it exists. At least one of them must respond.
    pub(crate) fn get_each(&self, name: &str) -> io::Result<Vec<KeptItem>> {
        let mut found = vec![self.get(name)?];
        let other = &self.sockets()[1 - self.last_replied.load(Ordering::Relaxed)];
        found.extend(Channel::connect(other).and_then(|c| c.get(name)));
        Ok(found.into_iter().flatten().collect())
    }

    fn sockets(&self) -> [PathBuf; 2] {
        [keeper_socket(&self.runtime), supervisor_socket(&self.runtime)]
    }

    fn retry<T>(&self, ask: impl Fn(&Path) -> io::Result<T>) -> io::Result<T> {
        let mut last = None;
        for _ in 0..TRIES {
            let first = self.last_replied.load(Ordering::Relaxed);
            for index in [first, 1 - first] {
                match ask(&self.sockets()[index]) {
                    Ok(found) => {
                        self.last_replied.store(index, Ordering::Relaxed);
                        return Ok(found);
                    }
                    Err(e) => last = Some(e),
                }
            }
            pause();
        }
        Err(last.unwrap_or_else(|| io::ErrorKind::TimedOut.into()))
    }

    /// One link's thread.
    fn keep(&self, keeper: bool) {
        let [keeper_path, supervisor_path] = self.sockets();
        let path = if keeper { keeper_path } else { supervisor_path };
        let mut tries: u32 = 0;
        loop {
            match Channel::connect(&path) {
                Ok(channel) => {
                    tries = 0;
                    if let Err(error) = self.attend(&channel, &path, keeper) {
                        tracing::debug!(%error, socket = %path.display(), "keeper or supervisor disconnected");
                    }
                }
                Err(_) => tries = tries.saturating_add(1),
            }
            if keeper && tries >= DESERTED {
                if Channel::connect(&supervisor_socket(&self.runtime)).is_ok() {
                    let _ = nix::poll::poll(&mut [], PollTimeout::from(KEEPERLESS_MS));
                    continue;
                }
                tries = 0;
                self.restart_both();
            }
            if !keeper && tries >= UNSUPERVISED && Channel::connect(&keeper_socket(&self.runtime)).is_ok() {
                tries = 0;
                tracing::error!("the supervisor is gone and the keeper does not start it; it is started again");
                if let Err(error) = start_supervisor() {
                    tracing::error!(%error, "the supervisor cannot be started again");
                }
            }
            pause();
        }
    }

    fn restart_both(&self) {
        let (own, copies) = (self.own.lock(), self.copies.lock());
        let Some(copies) = &*copies else { return };
        tracing::error!("keeper and supervisor are both gone; they are started again");
        if let Err(error) = restart_both(&self.runtime, copies, own.iter()) {
            tracing::error!(%error, "keeper and supervisor cannot be started again");
        }
    }

    /// Sends what this process wrote, then replies to pings while the connection lasts.
    fn attend(&self, channel: &Channel, path: &Path, keeper: bool) -> io::Result<()> {
        {
            let own = self.own.lock();
            let pushing = Channel::connect(path)?;
            for (name, bytes) in own.iter() {
                pushing.put(name, &KeptItem { bytes: bytes.clone(), fd: None })?;
            }
        }
        if !keeper {
            channel.send(&Message::Hello, &[])?;
        }
        while let Some((message, _)) = channel.receive()? {
            let (alive, settle) = (self.alive.lock().clone(), self.settle.lock().clone());
            match message {
                Message::Ping(n) if alive.is_none_or(|alive| alive()) => channel.send(&Message::Pong(n), &[])?,
                Message::Settle { timeout_ms } => {
                    if let Some(settle) = settle {
                        settle(Duration::from_millis(timeout_ms.into()));
                    }
                    channel.send(&Message::Settled, &[])?;
                }
                _ => {}
            }
        }
        Err(io::ErrorKind::UnexpectedEof.into())
    }
}

/// Nothing tells when a killed process is back.
fn pause() {
    let _ = nix::poll::poll(&mut [], PollTimeout::from(RETRY_MS));
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_mount_host::sys;
    use std::os::fd::AsFd;
    use tokio::time::Instant;

    /// A slow machine only makes the time longer.
    #[test]
    fn a_client_without_a_keeper_seldom_wakes_its_supervisor() {
        /// Those of the thread that attends to the supervisor.
        const OWN_CONNECTIONS: usize = 2;
        const LOOKS: u16 = 3;
        let dir = tempfile::tempdir().unwrap();
        let listener = sys::listener(&supervisor_socket(dir.path())).unwrap();
        let (begun, mut connections) = (Instant::now(), Vec::new());
        ProcessConnections::start(dir.path()).unwrap();
        while connections.len() < OWN_CONNECTIONS + usize::from(LOOKS) {
            assert!(sys::readiness(listener.as_fd(), nix::poll::PollFlags::POLLIN, 60_000).is_some(), "no more looks");
            connections.extend(sys::accept(listener.as_fd()).unwrap());
        }
        let least = (DESERTED - 1) * u32::from(RETRY_MS) + u32::from((LOOKS - 1) * KEEPERLESS_MS);
        assert!(begun.elapsed() >= Duration::from_millis(least.into()), "{LOOKS} looks in {:?}", begun.elapsed());
    }
}
