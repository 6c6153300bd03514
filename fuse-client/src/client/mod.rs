//! The client process of a supervised mount, `fusefs client`: starts, takes over what the previous one left, serves,
//! ends (PROTOCOL 41).
//!
//! Order: journal lock (the previous client is dead) → everything from the keeper → INIT → new incarnation → session →
//! index of the journal → the kernel sends again what was under way → serve.

mod condition;
mod connections;
mod copied;
mod counts;
pub mod journal;
mod leave;
pub(crate) mod left;
mod masters;
mod opening;
mod renewal;
mod restart;
mod secrets;
mod session_record;
mod stats;
mod steps;
mod token_watch;

pub use copied::confirm_dead;
pub use masters::with_learnt_masters;
pub use steps::{STEPS, StartStep};
pub use token_watch::token_refusal;

use crate::{
    Vfs,
    fuse::kernel::{
        Counter, InitOptions, InitRecord, LiveServer, Recovery, ServeSettings, Serving, handshake_in_slots, poison,
        serve,
    },
    root,
    session::{Attach, ClientError, ClientSettings, Kept, file_system},
    vfs::handle::OpenTable,
};
use bytes::Bytes;
use connections::{Alive, ProcessConnections};
use fusefs_data_path::journal::{FILES, Journal, JournalError, JournalSettings};
use fusefs_meta_client::{Components, MetaClient};
use fusefs_mount_host::{
    items::{ClientRecord, EXIT_PARK, EndRecord, LEFT_DUE, Phase, SLOTS_MODE, names},
    keeper::Store,
    point::MountSettings,
    slot_file::SlotFile,
    sys,
};
use fusefs_types::{
    FsError, Ino, SessionId,
    auth::CredentialSource,
    hooks::injected,
    ids::{Incarnation, MountId},
    problems::{Fault, MOUNT_LOST},
    users::Squash,
};
use futures::future::LocalBoxFuture;
use journal::{Files, FoundJournal};
use session_record::SessionRecord;
use std::{
    fs::File,
    io,
    os::{
        fd::{AsFd, OwnedFd},
        unix::ffi::OsStrExt,
    },
    path::Path,
    sync::{Arc, mpsc},
    time::Duration,
};
use steps::Steps;

/// How long the runtime may take for one turn before a ping gets no reply.
const TURN: Duration = Duration::from_secs(4);

/// Items that a client gets, besides the journal.
const ITEMS: &[&str] = &[
    names::FUSE,
    names::INIT,
    names::HANDLES,
    names::SLOTS,
    names::RECOVERY,
    names::SESSION,
    names::GRANT,
    names::MASTERS,
    names::ROOT,
    names::MOUNT,
    names::SPEC,
    names::DIRS,
    names::BINARY,
    names::CREDENTIAL,
    names::CACHE,
    names::LEFT,
];

/// Why a client process ends early.
#[derive(Debug, thiserror::Error)]
pub enum ProcessError {
    /// The session, the store.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// Keeper, kernel, journal.
    #[error("{0}: {1}")]
    Step(&'static str, #[source] io::Error),
    /// The journal cannot be written to the volume by itself; the supervisor parks it and starts another client.
    #[error("the journal of session {0} cannot be written to the volume automatically; it is parked")]
    Park(SessionId),
    /// A candidate of an upgrade: this version cannot go on with the mount, but the previous one perhaps can. No
    /// request was served.
    #[error("this version cannot resume the mount: {0}")]
    Unable(String),
    /// The next client opens a new session.
    #[error("session {0} was ended while this mount was silent; it continues with a new one")]
    Expired(SessionId),
}

impl ProcessError {
    /// Exit code of the process.
    pub fn code(&self) -> u8 {
        match self {
            ProcessError::Park(_) => EXIT_PARK as u8,
            _ => 1,
        }
    }
}

fn step(what: &'static str) -> impl Fn(io::Error) -> ProcessError {
    move |e| ProcessError::Step(what, e)
}

/// A client that has the journal's lock and everything that the keeper holds.
pub struct ClientProcess {
    processes: Arc<ProcessConnections>,
    items: Store,
    files: Files,
    steps: Steps,
    /// Another executable can serve the mount if this one cannot.
    candidate: bool,
}

/// What a client takes over, ready for the session.
struct Prepared {
    mount: MountId,
    init: InitRecord,
    resumed: bool,
    journal: Option<Journal>,
    record: SessionRecord,
}

impl ClientProcess {
    /// Says hello, waits until the previous client is really dead, gets everything. Blocks. `candidate`: see
    /// [`ProcessError::Unable`].
    pub fn start(runtime: &Path, candidate: bool) -> Result<ClientProcess, ProcessError> {
        sys::name_process(c"fusefs-client");
        let steps = Steps::from_env();
        steps.reached(StartStep::Started);
        let processes = ProcessConnections::start(runtime).map_err(step("connecting to the keeper"))?;
        processes.wait_for_mount().map_err(step("waiting for the mount"))?;
        let mut files = Vec::new();
        while let Some(item) =
            processes.get(&format!("{}{}", names::JOURNAL, files.len())).map_err(step("getting the journal"))?
        {
            let fd = item.fd.ok_or_else(|| step("getting the journal")(io::ErrorKind::InvalidData.into()))?;
            files.push(File::from(fd));
        }
        if files.len() != FILES {
            // Served without its journal, the mount would lose what the previous client acknowledged.
            return Err(step("getting the journal")(io::ErrorKind::NotFound.into()));
        }
        let files = Files::lock(files).map_err(step("locking the journal"))?;
        steps.reached(StartStep::Locked);
        processes
            .put(names::CLIENT, ClientRecord::own(Phase::Starting).encode())
            .map_err(step("telling the keeper"))?;
        // Only now: until its death the previous client wrote these items. Mount hosts may have changed meanwhile.
        processes.wait_for_mount().map_err(step("waiting for the mount"))?;
        let mut items = Store::default();
        for name in ITEMS {
            if let Some(item) = processes.get(name).map_err(step("getting the mount from the keeper"))? {
                items.put(name, item);
            }
        }
        steps.reached(StartStep::Fds);
        Ok(ClientProcess { processes, items, files, steps, candidate })
    }

    /// Options of the mount.
    pub fn spec(&self) -> &[u8] {
        self.items.bytes(names::SPEC).unwrap_or_default()
    }

    /// These masters, and those that earlier clients of the mount have learnt.
    pub fn masters(&self, given: &[String]) -> Vec<String> {
        with_learnt_masters(given, self.items.bytes(names::MASTERS).unwrap_or_default())
    }

    /// What proves to the masters that this mount may have a session, if the node plugin gave it.
    pub fn credential(&self) -> Option<CredentialSource> {
        self.items.bytes(names::CREDENTIAL).map(|first| secrets::given(&self.processes, first))
    }

    /// Directory and size in bytes of a disk cache on the node, if the node plugin gave one.
    pub fn node_cache(&self) -> Option<(OwnedFd, u64)> {
        let bytes = u64::from_le_bytes(self.items.bytes(names::CACHE)?.try_into().ok()?);
        Some((sys::duplicate(self.items.fd(names::CACHE)?).ok()?, bytes))
    }

    /// Whether a mount host started this client. Then the client must not start a keeper and a supervisor of its own:
    /// they would take the mount's directory from the mount host.
    fn hosted(&self) -> bool {
        self.items.get(names::CREDENTIAL).is_some()
    }

    /// Serves until the unmount, flushes, closes the session. Must be called inside a multi-threaded tokio runtime.
    ///
    /// The future is boxed so that it is compiled in this crate, with optimisation, and not in the one that awaits it.
    pub fn serve(
        self,
        settings: &ClientSettings,
        components: Components,
    ) -> LocalBoxFuture<'_, Result<EndRecord, ProcessError>> {
        Box::pin(self.serve_to_end(settings, components))
    }

    async fn serve_to_end(self, settings: &ClientSettings, components: Components) -> Result<EndRecord, ProcessError> {
        let clock = components.clock.clone();
        let mut prepared = match self.prepare(settings, components.clone()).await? {
            Ok(prepared) => prepared,
            Err((init, reason)) => return self.poisoned(init, &reason).await,
        };
        let meta = match self.session(settings, components.clone(), &mut prepared).await? {
            Ok(meta) => meta,
            Err(reason) => return self.without_session(settings, &components, prepared, &reason).await,
        };
        self.steps.reached(StartStep::Session);
        if !self.hosted() {
            condition::report(self.processes.clone(), meta.problems().clone());
            masters::report(self.processes.clone(), components.transport.clone());
            tokio::spawn(token_watch::watch(settings.clone(), components.clone(), meta.problems().clone()));
        }
        self.write_left(settings, &components, &meta, prepared.resumed).await?;
        let Prepared { mount, init, resumed, journal, record } = prepared;
        let attach = Attach { mount, session: record.session, token: meta.grant().token };
        let root = self.root(settings, &meta, resumed).await?;
        let kept = Kept { handles: self.handles()?, journal: journal.map(JournalSettings::new), root };
        let vfs = match file_system(settings, &meta, clock, attach, kept) {
            Err(ClientError::Journal(e)) => return self.poisoned(init, &e.to_string()).await,
            Err(e) if !resumed && !self.hosted() => {
                let _ = meta.close(0).await; // as in `write_left`; with a mount host another client may try again
                return Err(e.into());
            }
            other => other?,
        };
        self.steps.reached(StartStep::Index);
        if !resumed
            && !settings.mount.read_only
            && !self.hosted()
            && root.is_none()
            && let Some(note) = root::unwritable(&meta).await
        {
            eprintln!("{note}");
        }
        tokio::select! {
            biased;
            served = self.connection(settings, init, resumed, (&vfs, &meta), record.incarnation) => served?,
            never = self.watch_session(settings, &components, &meta) => match never {},
        }
        self.end(settings, &meta, &vfs).await
    }

    /// The mounted subdirectory. It is looked up once, so the mount keeps it when it is renamed.
    async fn root(
        &self,
        settings: &ClientSettings,
        meta: &MetaClient,
        resumed: bool,
    ) -> Result<Option<Ino>, ProcessError> {
        if let Some(kept) = self.items.bytes(names::ROOT).and_then(|bytes| bytes.try_into().ok()) {
            return Ok(Some(Ino(u64::from_le_bytes(kept))));
        }
        let found = crate::subdirectory::resolve(meta, &settings.volume).await;
        if let Ok(Some(ino)) = found {
            self.processes.put(names::ROOT, ino.0.to_le_bytes().into()).map_err(step("telling the keeper"))?;
        }
        if found.is_err() && !resumed {
            let _ = meta.close(0).await; // as in `write_left`
        }
        Ok(found.map_err(ClientError::from)?)
    }

    /// State directory of the mount, where this process can see it.
    fn state(&self) -> Option<&Path> {
        let dir = self.items.bytes(names::DIRS).filter(|_| !self.hosted())?;
        Some(Path::new(std::ffi::OsStr::from_bytes(dir)))
    }

    /// Writes what earlier mounts left, before the first request is served: see [`left::write_left`]. This runs once
    /// for each mount, not for each client.
    async fn write_left(
        &self,
        settings: &ClientSettings,
        components: &Components,
        meta: &MetaClient,
        resumed: bool,
    ) -> Result<(), ProcessError> {
        let due = !resumed || self.items.bytes(names::LEFT) == Some(LEFT_DUE);
        let Some(state) = self.state().filter(|_| due) else { return Ok(()) };
        if let Err(e) = left::write_left(Some(state), left::mark(meta.grant()), settings, components).await {
            let _ = meta.close(0).await; // nothing was written in it, and the mount ends here
            return Err(e.into());
        }
        self.processes.put(names::LEFT, Vec::new()).map_err(step("telling the keeper"))
    }

    /// Serves the kernel connection until it ends.
    async fn connection(
        &self,
        settings: &ClientSettings,
        init: InitRecord,
        resumed: bool,
        (vfs, meta): (&Arc<Vfs>, &Arc<MetaClient>),
        incarnation: Incarnation,
    ) -> Result<(), ProcessError> {
        let mut serving = ServeSettings::new(self.recovery(&init)?);
        (serving.readers, serving.io_timeout) = (settings.mount.readers, settings.mount.io_timeout);
        serving.close_timeout = settings.data.close_timeout;
        serving.locks = Some(vfs.clone());
        serving.foreign_pids = self.hosted();
        let runtime = tokio::runtime::Handle::current();
        let ask_again = resumed && !injected("no-resend");
        let serving = serve(self.device()?, init, ask_again, vfs.clone(), runtime.clone(), serving)
            .map_err(step("serving the kernel"))?;
        let notifier = serving.notifier().with_dropper().map_err(step("duplicating the kernel's connection"))?;
        vfs.set_kernel_caches(Arc::new(notifier));
        self.steps.reached(StartStep::Resend);
        self.processes.set_settle(leave::settle_of(runtime.clone(), vfs));
        self.processes.set_alive(turn_of(runtime, vfs.data().journal().cloned()));
        stats::report(serving.shared_stats(), vfs.clone(), meta.clone());
        let counter = serving.counter(u64::from(incarnation.0.saturating_sub(1)));
        counts::report(self.processes.clone(), counter.clone());
        let _until_the_end = self.listen(&serving, counter);
        self.tell(Phase::Serving)?;
        if !self.hosted() {
            self.processes.set_copies(self.copies()?);
        }
        self.steps.reached(StartStep::Serving);
        // While the connection lives the session stays open for the next client, which serves what this one read.
        let ended = tokio::task::spawn_blocking(move || serving.wait()).await;
        ended.unwrap_or_else(|e| Err(io::Error::other(e))).map_err(step("reading the kernel's requests"))
    }

    /// Lets other commands ask what this mount is doing.
    fn listen(&self, serving: &Serving, counter: Counter) -> Option<LiveServer> {
        serving
            .listen(counter, self.processes.runtime())
            .inspect_err(|error| tracing::warn!(%error, "`fusefs top` and `fusefs trace` cannot ask this mount"))
            .ok()
    }

    /// After the unmount: everything goes to the store. What does not stays in the journal, and then the session stays
    /// open for the next mount, which writes it.
    async fn end(&self, settings: &ClientSettings, meta: &MetaClient, vfs: &Vfs) -> Result<EndRecord, ProcessError> {
        let end = vfs.shutdown(settings.flush_timeout).await;
        let unflushed = if end.fenced { self.files.pending() } else { end.unflushed };
        if unflushed == 0 || vfs.data().journal().is_none() {
            if let Some(Err(error)) = vfs.data().journal().map(|j| j.make_void()) {
                tracing::warn!(%error, "the journal cannot be marked as empty");
            }
            // What earlier processes of this mount uploaded and did not commit is not counted anywhere.
            let leftovers = end.leftovers.max(u64::from(meta.grant().token.incarnation.0 > 1));
            if let Err(refusal) = meta.close(leftovers).await
                && refusal.error != FsError::Stale
            {
                tracing::warn!(reason = %refusal.message, "closing the session failed; the cluster ends it in time");
            }
        }
        self.finish(EndRecord { unflushed, poisoned: false })
    }

    fn device(&self) -> Result<OwnedFd, ProcessError> {
        let fd = self.items.fd(names::FUSE).ok_or_else(|| io::Error::other("the keeper has no kernel connection"));
        fd.and_then(sys::duplicate).map_err(step("getting the kernel connection"))
    }

    fn handles(&self) -> Result<OpenTable, ProcessError> {
        let fd = self.items.fd(names::HANDLES).ok_or_else(|| io::Error::other("the keeper has no handles"));
        let file = fd.and_then(sys::duplicate).map(File::from);
        file.and_then(OpenTable::restore).map_err(step("reading the table of open handles"))
    }

    /// For the case that keeper and supervisor both die.
    fn copies(&self) -> Result<restart::ClientCopies, ProcessError> {
        let items = self.items.iter().map(|(name, item)| Ok((name.to_owned(), item.duplicate()?)));
        let items = items.collect::<io::Result<_>>().map_err(step("copying the mount's files"))?;
        Ok(restart::ClientCopies { items, journal: self.files.files() })
    }

    /// Ends this process so that the journal of this session is parked.
    fn park<T>(&self, session: SessionId) -> Result<T, ProcessError> {
        self.processes.put(names::PARK, session.to_string().into()).map_err(step("telling the keeper"))?;
        Err(ProcessError::Park(session))
    }

    fn tell(&self, phase: Phase) -> Result<(), ProcessError> {
        self.processes.put(names::CLIENT, ClientRecord::own(phase).encode()).map_err(step("telling the keeper"))
    }

    fn finish(&self, end: EndRecord) -> Result<EndRecord, ProcessError> {
        self.processes.put(names::ENDED, end.encode()).map_err(step("telling the keeper"))?;
        Ok(end)
    }

    /// Everything before the session. The inner error: this mount cannot go on.
    async fn prepare(
        &self,
        settings: &ClientSettings,
        components: Components,
    ) -> Result<Result<Prepared, (InitRecord, String)>, ProcessError> {
        let mount = self.items.bytes(names::MOUNT).and_then(|b| b.try_into().ok()).map(u128::from_le_bytes);
        let mount = MountId(mount.ok_or_else(|| step("reading the mount's id")(io::ErrorKind::InvalidData.into()))?);
        let resumed = self.items.get(names::INIT).is_some();
        let found = match self.files.recognise(mount, resumed) {
            Err(e) if resumed => return Ok(Err((self.init(&settings.mount).await?, e.to_string()))),
            other => other.map_err(ClientError::Journal)?,
        };
        if !resumed && !self.hosted() {
            self.processes.put(names::LEFT, LEFT_DUE.to_vec()).map_err(step("telling the keeper"))?;
        }
        let journal = match found {
            FoundJournal::Left(header) => {
                match self.files.replay_left(header, self.state(), mount, settings, components).await {
                    Err(ProcessError::Park(session)) => return self.park(session),
                    other => other?,
                }
            }
            other => self.journal_for_next_session(mount, other)?,
        };
        let mut journal = match journal {
            FoundJournal::Own(journal) => Some(journal),
            FoundJournal::Nothing | FoundJournal::Left(_) => {
                tracing::warn!("no journal: what is written is lost when the client is killed before fsync or close");
                None
            }
        };
        let init = self.init(&settings.mount).await?;
        if resumed && injected("other-init") {
            return Ok(Err((init, "the INIT record is of another version (planted)".into())));
        }
        if resumed && let Err(e) = init.open() {
            return Ok(Err((init, e.to_string())));
        }
        self.steps.reached(StartStep::Init);
        let mut record = self.last_session(journal.as_ref())?;
        let counted = match count(journal.as_ref(), resumed, record.incarnation) {
            Ok(counted) => counted,
            Err(e) if !resumed => return Err(ClientError::Journal(e).into()),
            Err(e) => match self.without_journal(&e) {
                Ok(()) => {
                    journal = None;
                    Incarnation(0)
                }
                Err(reason) => return Ok(Err((init, reason))),
            },
        };
        // Keeper and supervisor note it, too, in case the journal's disk fails, and before the cluster sees the token.
        record.incarnation = Incarnation(record.incarnation.0.saturating_add(1)).max(counted);
        self.processes.put(names::SESSION, record.encode()).map_err(step("counting the incarnation"))?;
        self.steps.reached(StartStep::Incarnation);
        Ok(Ok(Prepared { mount, init, resumed, journal, record }))
    }

    /// How requests survive this process: the same for every client of the connection.
    fn recovery(&self, init: &InitRecord) -> Result<Recovery, ProcessError> {
        if !self.always_slots() && init.open().is_ok_and(|n| n.resend) {
            return Ok(Recovery::Resend);
        }
        self.slots().map(Recovery::Slots)
    }

    /// Slots although the kernel could send requests again.
    fn always_slots(&self) -> bool {
        self.items.bytes(names::RECOVERY) == Some(SLOTS_MODE)
    }

    fn slots(&self) -> Result<SlotFile, ProcessError> {
        let file = self.items.fd(names::SLOTS).ok_or_else(|| io::Error::other("the keeper has no slots"));
        file.and_then(sys::duplicate).and_then(SlotFile::from_fd).map_err(step("opening the request slots"))
    }

    /// The record of an earlier handshake, or the handshake.
    async fn init(&self, mount: &MountSettings) -> Result<InitRecord, ProcessError> {
        if let Some(bytes) = self.items.bytes(names::INIT) {
            return Ok(InitRecord(Bytes::copy_from_slice(bytes)));
        }
        let (device, processes) = (self.device()?, self.processes.clone());
        let (slots, always) = (self.slots()?, self.always_slots());
        let options = InitOptions { locks: !mount.local_locks, callers: mount.users.squash != Squash::Off };
        let shaking = tokio::task::spawn_blocking(move || {
            handshake_in_slots(device.as_fd(), options, slots, always, |record| {
                processes.put(names::INIT, record.0.to_vec())
            })
        });
        let shaken = shaking.await.unwrap_or_else(|e| Err(io::Error::other(e)));
        shaken.map_err(step("answering the kernel's INIT"))
    }

    /// This mount cannot go on: every request gets an error, until the unmount.
    async fn poisoned(&self, init: InitRecord, reason: &str) -> Result<EndRecord, ProcessError> {
        if self.candidate {
            // Also when the session is gone: the version before finds that out by itself.
            return Err(ProcessError::Unable(reason.into()));
        }
        eprintln!("fusefs: this mount cannot continue, every access gets an error until it is unmounted: {reason}");
        let (device, recovery) = (self.device()?, self.recovery(&init)?);
        let fault =
            Fault { key: MOUNT_LOST.into(), subject: String::new(), text: reason.to_owned(), for_ms: 0, job: None };
        self.processes.leave(names::CONDITION, fusefs_mount_host::condition::encode(&[fault]));
        self.tell(Phase::Poisoned)?;
        let poisoning = tokio::task::spawn_blocking(move || poison(device, &init, recovery));
        if let Ok(Err(error)) = poisoning.await {
            tracing::warn!(%error, "the kernel connection ended with an error");
        }
        self.finish(EndRecord { unflushed: self.files.pending(), poisoned: true })
    }
}

/// Notes a new incarnation in the journal and returns it. 0 = there is no journal.
fn count(journal: Option<&Journal>, resumed: bool, last: Incarnation) -> Result<Incarnation, JournalError> {
    if resumed && injected("journal-header") {
        return Err(JournalError::Io(io::Error::from_raw_os_error(libc::EIO)));
    }
    journal.map_or(Ok(Incarnation(0)), |j| j.begin_incarnation_after(copied::boot_id(), last))
}

/// Refusals of a session after which no retry helps.
pub fn ends_session(error: FsError) -> bool {
    matches!(error, FsError::Stale | FsError::Fenced | FsError::NotFound)
}

/// A ping gets its reply after one turn of the runtime. A runtime that waits for the journal's disk is no reason to
/// replace this client: the next one would wait for the end of the same system call.
fn turn_of(runtime: tokio::runtime::Handle, journal: Option<Arc<Journal>>) -> Alive {
    let call = move || journal.as_ref().and_then(|j| j.system_call());
    Arc::new(move || {
        let before = call();
        let (tx, rx) = mpsc::channel();
        runtime.spawn(async move {
            let _ = tx.send(()); // the asker may have given up
        });
        rx.recv_timeout(TURN).is_ok() || (before.is_some() && before == call())
    })
}
