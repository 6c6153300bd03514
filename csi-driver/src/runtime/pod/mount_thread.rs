//! One thread per mount: finds the mount host that serves it now, hands everything over if that host does not have the
//! mount, and mirrors what the client writes.

use super::{MountMaker, caches::NodeCaches, dial, keeper::NodeKeeper, spare::spare};
use crate::runtime::tokens::RENEW_PATIENCE;
use fusefs_mount_host::{
    counts::MountCounts,
    dirs::{HostedLinks, JournalSizes, places},
    items::{ClientRecord, HostOutcome, Phase, names},
    keeper::Channel,
    mounter::{HeldCopies, HeldMount, written},
    sys,
};
use fusefs_types::cluster::eviction::VOUCH_EVERY_MS;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use parking_lot::Mutex;
use std::{
    collections::HashSet,
    io,
    os::fd::{AsFd, OwnedFd},
    path::{Path, PathBuf},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::sync::watch;
use tokio::time::Instant;

/// Between two tries to reach a pod that is being started, or whose connection has failed.
pub(super) const RETRY: Duration = Duration::from_millis(20);
/// A pod that has not been reached for so long waits for its turn, perhaps with many others on a busy node.
const LONG_WAIT: Duration = Duration::from_secs(5);
/// Pause between two queries for the pod's uid while it cannot be reached.
const ASK_AGAIN: Duration = Duration::from_millis(300);
/// Between two looks at the state of a client that does not serve yet.
const LOOK_STARTING_MS: u16 = 20;
/// The same for one that serves.
const LOOK_SERVING_MS: u16 = 1_000;
/// Pause between two checks of the sizes of the journal, and between two queries to the masters.
const SELDOM: Duration = Duration::from_secs(1);
/// Journals of a volume that may lie aside on a node. A fuse pod says when one has to, and each new one takes room on
/// the node's disk.
pub(super) const PARKED_MAX: usize = 8;
/// Most characters of what a fuse pod says about a failure. They go into events and kubelet's log.
pub(super) const REASON_CHARS_MAX: usize = 1000;

/// Finds the process (`fusefs fuse-pod`) that serves a volume on this node.
#[async_trait::async_trait]
pub trait HostFinder: Send + Sync + 'static {
    /// Path of its socket below [`super::PodSettings::base`]; None when there is none (yet). Errors are words for the
    /// orchestrator's user.
    async fn find(&self, volume: &str) -> Result<Option<PathBuf>, String>;
    /// The volume's mount is over and needs no host any more.
    async fn release(&self, _volume: &str) {}
    /// As [`super::super::Runtime::collect`].
    async fn collect(&self, _wanted: &HashSet<String>) {}
}

/// How far the mount is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MountState {
    /// No client serves it; why.
    Waiting(String),
    /// A client serves the kernel.
    Serving,
    /// A client returns errors until the unmount: the cluster has ended the session.
    Poisoned,
    /// The mount has ended.
    Ended(HostOutcome),
}

/// What the thread of a mount knows.
pub(super) struct MountThread {
    pub key: String,
    pub volume: String,
    /// The volume's name in the cluster.
    pub name: String,
    pub generation: u64,
    pub staging: PathBuf,
    pub links: Arc<Mutex<HostedLinks>>,
    pub caches: Option<Arc<NodeCaches>>,
    pub maker: Arc<dyn MountMaker>,
    pub base: PathBuf,
    pub journal_bytes: u64,
    pub finder: Arc<dyn HostFinder>,
    pub keeper: NodeKeeper,
    pub runtime: tokio::runtime::Handle,
    /// None once the mount is over: then every descriptor of this process is closed. Locked for moments only: code that
    /// talks to another process uses [`MountThread::copies`].
    pub held: Mutex<Option<HeldMount>>,
    /// Locked while a thread talks to the node keeper, so that the keeper never gets an older state after a newer one.
    pub sharing: Mutex<()>,
    pub state: watch::Sender<MountState>,
    /// What the last client that served has counted.
    pub counts: Mutex<MountCounts>,
    /// Sizes of the journal's files, and when they were looked at.
    pub sizes: Mutex<(Option<Instant>, JournalSizes)>,
    /// When the masters were asked for a living session.
    pub asked: Mutex<Option<Instant>>,
    /// A client has served since [`MountThread::vouch`] looked last.
    pub was_served: AtomicBool,
    /// An unmount is under way: when the connection ends, the thread waits for the outcome.
    pub ending: AtomicBool,
    /// The credential was replaced, and the host does not have the new one yet.
    pub renewed: AtomicBool,
    /// Both ends of a socket pair; a message in it wakes the thread.
    pub bell: (OwnedFd, OwnedFd),
}

impl MountThread {
    /// Wakes the thread and makes it wait for the mount's end.
    pub fn expect_end(&self) {
        self.ending.store(true, Ordering::Release);
        if let Err(error) = sys::send(self.bell.0.as_fd(), &[1], &[]) {
            tracing::debug!(%error, "the bell");
        }
    }

    pub fn alive(&self) -> bool {
        self.held.lock().as_ref().is_some_and(HeldMount::alive)
    }

    /// Vouches for the mount whenever no client serves it, so that a killed or frozen fuse pod is not evicted. Ends
    /// with the mount.
    pub async fn vouch(mount: Weak<MountThread>) {
        loop {
            tokio::time::sleep_until(Instant::now() + Duration::from_millis(VOUCH_EVERY_MS)).await;
            let Some(mount) = mount.upgrade().filter(|mount| mount.alive()) else { return };
            let id = mount.held.lock().as_ref().and_then(HeldMount::id);
            if let Some(id) = id.filter(|_| !mount.was_served.swap(false, Ordering::AcqRel)) {
                mount.maker.vouch(id, mount.generation).await;
            }
        }
    }

    fn copies(&self) -> io::Result<Option<HeldCopies>> {
        self.held.lock().as_ref().map(HeldMount::copies).transpose()
    }

    /// Gives everything to the node keeper, over `channel` or a connection of its own. Waits for the keeper, so it is
    /// not for asynchronous code.
    pub fn share(&self, channel: Option<&Channel>) -> io::Result<()> {
        let _sharing = self.sharing.lock();
        let Some(copies) = self.copies()? else { return Ok(()) };
        match channel {
            Some(channel) => copies.share(channel, &self.key),
            None => self.keeper.connect()?.map_or(Ok(()), |channel| copies.share(&channel, &self.key)),
        }
    }

    /// As [`MountThread::share`] when a keeper that is away is no reason to stop: it gets everything when it is back.
    pub fn share_or_warn(&self) {
        if let Err(error) = self.share(None) {
            tracing::warn!(
                %error,
                volume = self.volume,
                "the node keeper does not answer; it gets the mount when it is back"
            );
        }
    }

    /// Closes every descriptor here and at the node keeper. Waits for the keeper and the disk.
    pub fn let_go(&self, clean: bool) {
        let held = self.held.lock().take();
        {
            let _sharing = self.sharing.lock();
            if let Err(error) = self.keeper.forget(&self.key) {
                tracing::warn!(%error, volume = self.volume, "the node keeper does not answer");
            }
        }
        if let Some(held) = held {
            held.unprotect();
            if clean {
                held.forget();
            }
        }
    }

    /// Runs until the mount has ended.
    pub fn run(self: Arc<MountThread>) {
        let (mut path, mut asked) = (None::<PathBuf>, None::<Instant>);
        let mut missed = Instant::now();
        while !self.over() {
            self.hold_sizes();
            let reached = path.as_deref().map(|path| dial::dial(&self.base, path));
            match reached {
                Some(Ok(host)) => {
                    self.link(path.as_deref());
                    if let Err(error) = self.attend(&host) {
                        tracing::debug!(volume = self.volume, %error, "the fuse pod's connection ended");
                        super::super::pause(RETRY); // a pod that replies with rubbish must not keep a core busy
                    }
                    (asked, missed) = (None, Instant::now());
                }
                _ if asked.is_none_or(|at| at.elapsed() >= ASK_AGAIN) => {
                    asked = Some(Instant::now());
                    path = self.ask();
                }
                // Nothing tells when a container's socket is there.
                _ => super::super::pause(if missed.elapsed() < LONG_WAIT { RETRY } else { ASK_AGAIN }),
            }
        }
    }

    fn over(&self) -> bool {
        if matches!(*self.state.borrow(), MountState::Ended(_)) {
            return true;
        }
        let mut held = self.held.lock();
        match &*held {
            None => true,
            // No client can serve it any more, and no unmount waits for a last flush.
            Some(h) if !h.alive() && !self.ending.load(Ordering::Acquire) => {
                *held = None;
                self.state.send_replace(MountState::Waiting("the mount is gone".into()));
                true
            }
            Some(_) => false,
        }
    }

    fn ask(&self) -> Option<PathBuf> {
        let found = self.runtime.block_on(self.finder.find(&self.volume));
        let why = match found {
            Ok(Some(path)) => {
                self.say(format!("its fuse pod does not answer yet at {}", path.display()));
                return Some(path);
            }
            Ok(None) => "its fuse pod is not there yet".to_owned(),
            Err(why) => why,
        };
        self.say(why);
        super::super::pause(RETRY);
        None
    }

    fn say(&self, why: String) {
        let new = MountState::Waiting(why);
        self.state.send_if_modified(|s| {
            *s != new && {
                *s = new;
                true
            }
        });
    }

    /// Lets commands find the client of the mount host with this socket.
    fn link(&self, socket: Option<&Path>) {
        let Some(dir) = socket.and_then(Path::parent) else { return };
        if let Err(error) = self.links.lock().add(&self.volume, &self.staging, &self.base.join(dir)) {
            tracing::warn!(volume = self.volume, %error, "`fusefs stats`, `top` and `warm` may not find this mount");
        }
    }

    /// Hands the mount over, with its disk cache on the node.
    fn entrust(&self, copies: &mut HeldCopies, host: &Channel) -> io::Result<()> {
        if let Some(caches) = &self.caches {
            let (_, user) = sys::peer(host.as_fd())?;
            match caches.open(&self.key, user) {
                Ok((dir, bytes)) => copies.add_cache(dir, bytes),
                Err(error) => tracing::warn!(volume = self.volume, %error, "the mount has no disk cache on the node"),
            }
        }
        copies.entrust(host)
    }

    /// Looks after the mount while one connection to its supervisor lasts.
    fn attend(&self, host: &Channel) -> io::Result<()> {
        let Some(mut copies) = self.copies()? else { return Ok(()) };
        spare(host);
        if !copies.is_at(host)? {
            tracing::info!(volume = self.volume, "handing the mount to its fuse pod");
            self.entrust(&mut copies, host)?;
        }
        drop(copies); // as long as they live, so does the mount
        loop {
            self.hold_sizes();
            let serving = self.look(host)?;
            if self.over() {
                return Ok(());
            }
            let wait = if serving { LOOK_SERVING_MS } else { LOOK_STARTING_MS };
            let mut fds = [self.bell.1.as_fd(), host.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
            poll(&mut fds, PollTimeout::from(wait))?;
            // A supervisor sends nothing unasked: readable means the end, too.
            if fds[1].revents().is_some_and(|f| !f.is_empty()) {
                return Err(io::ErrorKind::ConnectionReset.into());
            }
            if fds[0].revents().is_some_and(|f| !f.is_empty()) {
                sys::receive(self.bell.1.as_fd(), &mut [0; 8])?;
            }
        }
    }

    /// One look at what the supervisor has. True when a client serves and no unmount is under way.
    fn look(&self, host: &Channel) -> io::Result<bool> {
        let outcome = host.get(names::OUTCOME)?.and_then(|i| HostOutcome::decode(&i.bytes));
        if let Some(outcome) = outcome {
            return self.ended(host, outcome).map(|()| false);
        }
        let phase = host.get(names::CLIENT)?.and_then(|i| ClientRecord::decode(&i.bytes)).map(|r| r.phase);
        if self.renewed.swap(false, Ordering::AcqRel) {
            let given = self.copies().and_then(|copies| copies.map_or(Ok(()), |copies| copies.give_credential(host)));
            given.inspect_err(|_| self.renewed.store(true, Ordering::Release))?; // the next look gives it
        }
        if let Some(item) = host.get(names::COUNTS)? {
            *self.counts.lock() = MountCounts::decode(&item.bytes);
        }
        let written = written(host)?;
        let Some(new) = self.held.lock().as_mut().map(|held| held.learn(written)) else { return Ok(false) };
        if new {
            self.share_or_warn();
        }
        self.was_served.fetch_or(phase == Some(Phase::Serving), Ordering::AcqRel);
        let ending = self.ending.load(Ordering::Acquire);
        match phase {
            Some(Phase::Serving) => self.state.send_if_modified(|s| {
                *s != MountState::Serving && {
                    *s = MountState::Serving;
                    true
                }
            }),
            Some(Phase::Poisoned) => self.state.send_if_modified(|s| {
                *s != MountState::Poisoned && {
                    *s = MountState::Poisoned;
                    true
                }
            }),
            Some(Phase::Starting) | None => {
                self.say("its client is starting".into());
                true
            }
        };
        Ok(phase == Some(Phase::Serving) && !ending)
    }

    fn ended(&self, host: &Channel, outcome: HostOutcome) -> io::Result<()> {
        let outcome = match outcome {
            HostOutcome::Park => match self.park(host)? {
                Some(why) => HostOutcome::Failed(why),
                None => return Ok(()),
            },
            HostOutcome::Failed(why) => {
                HostOutcome::Failed(why.replace(char::is_control, " ").chars().take(REASON_CHARS_MAX).collect())
            }
            ended => ended,
        };
        let _ = host.end(); // only the outcome is left there
        self.state.send_replace(MountState::Ended(outcome));
        Ok(())
    }

    /// Puts the journal aside that no client can write to the volume, and hands over a new one, as soon as that may be.
    /// Returns why it never may.
    fn park(&self, host: &Channel) -> io::Result<Option<String>> {
        let Some(state) = self.state_dir() else { return Ok(None) };
        let parked = places::parked_in(&state);
        if let Some(first) = parked.first().filter(|_| parked.len() >= PARKED_MAX) {
            let text = "journals of this volume were parked on this node already; replay or discard each, such as";
            return Ok(Some(format!("{} {text}: fusefs journal list {}", parked.len(), first.display())));
        }
        if self.has_session() {
            self.say("the masters have not ended the session of its journal yet".into());
            return Ok(None);
        }
        let (parked, fresh) = HeldMount::park(&state, self.journal_bytes).map_err(io::Error::other)?;
        tracing::warn!(volume = self.volume, parked = %parked.display(), "a journal of an ended session was parked");
        {
            let sizes = &mut self.sizes.lock().1;
            sizes.forget();
            // Before the pod has the new files. Later looks tell what fails.
            let _ = sizes.hold(&state);
        }
        if let Some(held) = &mut *self.held.lock() {
            held.learn(fresh);
        }
        self.share_or_warn();
        self.copies()?.map_or(Ok(()), |mut copies| self.entrust(&mut copies, host))?;
        Ok(None)
    }

    /// Whether a session of this attachment may live: the fuse pod alone does not decide that. Asks the masters once in
    /// a while, and says yes in between.
    fn has_session(&self) -> bool {
        if !due(&mut self.asked.lock()) {
            return true;
        }
        let query =
            async { tokio::time::timeout(RENEW_PATIENCE, self.maker.has_session(&self.name, self.generation)).await };
        !matches!(self.runtime.block_on(query), Ok(Ok(false)))
    }

    fn state_dir(&self) -> Option<PathBuf> {
        self.held.lock().as_ref().map(|held| held.state().to_owned())
    }

    /// Keeps the journal as long as it was made.
    fn hold_sizes(&self) {
        let Some(state) = self.state_dir() else { return };
        let mut sizes = self.sizes.lock();
        if !due(&mut sizes.0) {
            return;
        }
        match sizes.1.hold(&state) {
            Ok(false) => {}
            Ok(true) => tracing::warn!(volume = self.volume, "its fuse pod made the journal longer; it was cut again"),
            Err(error) => tracing::warn!(volume = self.volume, %error, "the size of the journal is not known"),
        }
    }
}

/// Whether something that is done once in a while is due; then it counts as done.
fn due(last: &mut Option<Instant>) -> bool {
    let due = last.is_none_or(|at| at.elapsed() >= SELDOM);
    if due {
        *last = Some(Instant::now());
    }
    due
}
