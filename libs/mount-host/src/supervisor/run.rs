//! The supervisor's loop: one thread, one poll(2).

use super::{
    child::{KeeperProcess, WatchedProcess, start_client},
    plan::{MountEnd, WATCHDOG_MISSES},
    state::{BACKOFF_MS, Peer, Supervisor, SupervisorRole, TICK_MS, WatchedClient},
    unmount::{Unmounting, give_up},
};
use crate::{
    condition,
    dirs::{journal, places, protect, retention},
    error::SuperviseError,
    items::{ClientRecord, EXIT_PARK, EndRecord, Phase, names},
    keeper::{
        Channel, KeptItem, Store,
        protocol::{FDS_MAX, MESSAGE_BYTES_MAX, Message},
        server::same_user,
    },
    sys::{self, now_ms},
};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::{
    io,
    os::fd::{AsFd, AsRawFd, BorrowedFd},
    path::PathBuf,
    process::ExitStatus,
};

/// A keeper that lived this long was no false start.
const KEEPER_STEADY_MS: u64 = 1_000;
/// Starts of a client that may fail after the kernel connection is gone (the cluster is away), before the supervisor
/// leaves the rest to the journal.
const LAST_TRIES: u32 = 3;
/// Connections at once.
const PEERS_MAX: usize = 32;

/// What became ready.
#[derive(Clone, Copy)]
enum ReadySource {
    Listener,
    Signals,
    Stdin,
    Keeper,
    Client,
    Candidate,
    Unmounted,
    Peer(u64),
}

fn journal_items() -> impl Iterator<Item = String> {
    (0..fusefs_data_path::journal::FILES).map(|n| format!("{}{n}", names::JOURNAL))
}

impl Supervisor {
    /// Serves until the mount has ended.
    pub fn run(mut self) -> Result<MountEnd, SuperviseError> {
        let mut buffer = vec![0; MESSAGE_BYTES_MAX];
        if self.client.is_none() && self.restart_at_ms.is_none() {
            // The last client ended just before the previous supervisor did. A mount host has no client yet.
            self.client_died(None);
        }
        while !self.done() {
            for source in self.wait()? {
                self.handle(source, &mut buffer);
            }
            self.due();
        }
        self.clean_up()
    }

    /// Blocks until something happens.
    fn wait(&self) -> io::Result<Vec<ReadySource>> {
        let upgrade = self.upgrade.as_ref();
        let timers = [Some(self.next_tick_ms), self.restart_at_ms, self.keeper_at_ms, upgrade.map(|u| u.deadline_ms)];
        let leave_ms = self.leaving.as_ref().map(|l| l.deadline_ms);
        let next = timers.into_iter().flatten().chain(leave_ms).min().unwrap_or(self.next_tick_ms);
        let mut sources: Vec<(ReadySource, BorrowedFd<'_>)> =
            vec![(ReadySource::Listener, self.listener.as_fd()), (ReadySource::Signals, self.signals.as_fd())];
        sources.extend(self.stdin.as_ref().map(|f| (ReadySource::Stdin, f.as_fd())));
        sources.extend(self.keeper.as_ref().map(|k| (ReadySource::Keeper, k.pidfd.as_fd())));
        sources.extend(self.client.as_ref().map(|c| (ReadySource::Client, c.process.pidfd.as_fd())));
        sources.extend(upgrade.map(|u| (ReadySource::Candidate, u.candidate.pidfd.as_fd())));
        sources.extend(self.unmounting.as_ref().map(|u| (ReadySource::Unmounted, u.fd())));
        sources.extend(self.peers.iter().map(|p| (ReadySource::Peer(p.id), p.channel.as_fd())));
        let mut fds: Vec<_> = sources.iter().map(|(_, fd)| PollFd::new(*fd, PollFlags::POLLIN)).collect();
        let left = u16::try_from(next.saturating_sub(now_ms())).unwrap_or(u16::MAX);
        match poll(&mut fds, PollTimeout::from(left)) {
            Ok(_) | Err(nix::errno::Errno::EINTR) => {}
            Err(e) => return Err(e.into()),
        }
        let ready = |f: &PollFd<'_>| f.revents().is_some_and(|r| !r.is_empty());
        Ok(sources.iter().zip(&fds).filter(|(_, f)| ready(f)).map(|((s, _), _)| *s).collect())
    }

    fn handle(&mut self, source: ReadySource, buffer: &mut [u8]) {
        match source {
            ReadySource::Listener => self.admit(),
            ReadySource::Signals => self.signalled(),
            ReadySource::Stdin => self.parent_said(),
            ReadySource::Keeper => self.keeper_died(),
            ReadySource::Client => {
                if let Some(mut client) = self.client.take() {
                    let status = client.process.status();
                    self.note_death(&client, status);
                    self.client_died(Some((client.phase, status)));
                }
            }
            ReadySource::Candidate => self.upgrade_failed("the new client ended before it served"),
            ReadySource::Unmounted => self.unmounting = None,
            ReadySource::Peer(id) => {
                if self.hear(id, buffer).is_err() {
                    self.peers.retain(|p| p.id != id);
                }
            }
        }
    }

    /// Timers.
    fn due(&mut self) {
        let now = now_ms();
        if self.restart_at_ms.is_some_and(|at| at <= now) {
            self.start_client();
        }
        if self.keeper_at_ms.is_some_and(|at| at <= now) {
            self.start_keeper();
        }
        if self.upgrade.as_ref().is_some_and(|u| u.deadline_ms <= now) {
            self.upgrade_failed("the new client did not serve in time");
        }
        if self.next_tick_ms <= now {
            // Not "+= TICK": time in which the supervisor did not run does not count against the client.
            self.next_tick_ms = now + TICK_MS;
            self.tick();
            self.vouch();
        }
        if self.next_look_ms <= now
            && self.served
            && let SupervisorRole::OwnMount(own) = &self.role
        {
            self.next_look_ms = now + retention::LOOK_MS;
            retention::look_aside(own.plan.keep_parked);
        }
    }

    /// Watches the client's liveness without touching the mount (PROTOCOL 48).
    fn tick(&mut self) {
        let Some(client) = self.client.as_ref().filter(|c| c.phase == Phase::Serving) else {
            self.missed = 0;
            return;
        };
        let pid = client.process.pid;
        match self.peers.iter_mut().find(|p| p.hello && p.pid == pid) {
            Some(peer) if !peer.pong_due => {
                peer.pong_due = peer.channel.send(&Message::Ping(self.next_tick_ms), &[]).is_ok();
                self.missed = 0;
            }
            _ => self.missed += 1,
        }
        if self.missed >= WATCHDOG_MISSES && self.role.watchdog() {
            tracing::error!(pid, "the client does not answer for {WATCHDOG_MISSES} s; it is replaced");
            self.missed = 0;
            if let Some(client) = &self.client {
                client.process.kill();
            }
        }
    }

    fn admit(&mut self) {
        while let Ok(Some(fd)) = sys::accept(self.listener.as_fd()) {
            let pid = sys::peer(fd.as_fd()).map_or(0, |p| p.0);
            if self.peers.len() < PEERS_MAX && same_user(&fd) {
                self.next_peer += 1;
                let peer = Peer { id: self.next_peer, pid, channel: Channel::new(fd), hello: false, pong_due: false };
                self.peers.push(peer);
            }
        }
    }

    fn signalled(&mut self) {
        while let Ok(Some(_)) = self.signals.read_signal() {
            self.told_to_end();
        }
    }

    fn told_to_end(&mut self) {
        match &self.role {
            SupervisorRole::Host(_) => self.leave(),
            SupervisorRole::OwnMount(own) => {
                let point = own.point.clone();
                self.unmount(point);
            }
        }
    }

    fn parent_said(&mut self) {
        let mut bytes = [0; 64];
        let ended = self.stdin.as_ref().is_none_or(|f| {
            // Anything but data is the end.
            !matches!(nix::unistd::read(f.as_fd(), &mut bytes), Ok(n) if n > 0)
        });
        if ended {
            self.stdin = None;
            self.told_to_end();
        }
    }

    fn unmount(&mut self, point: PathBuf) {
        if self.connection_gone() {
            return;
        }
        // Asked a second time while the first unmount still waits: detach, which never waits.
        let lazy = self.unmounting.is_some();
        match Unmounting::start(point, lazy) {
            Ok(u) => self.unmounting = Some(u),
            Err(error) => tracing::error!(%error, "no thread for the unmount"),
        }
    }

    /// Whether the kernel has ended the connection: unmounted, or aborted by an administrator.
    pub fn connection_gone(&self) -> bool {
        self.store.fd(names::FUSE).is_none_or(sys::connection_gone)
    }

    /// One message of a peer; an error closes the connection.
    fn hear(&mut self, id: u64, buffer: &mut [u8]) -> io::Result<()> {
        let Some(i) = self.peers.iter().position(|p| p.id == id) else { return Ok(()) };
        let (message, mut fds) = match self.peers[i].channel.receive_into(buffer) {
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => return Ok(()),
            other => other?.ok_or(io::ErrorKind::UnexpectedEof)?,
        };
        if fds.len() > FDS_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }
        if let Some((reply, fd)) = self.store.reply(&message, &mut fds) {
            self.peers[i].channel.send(&reply, fd.as_slice())?;
            if let Message::Put { name, .. } = &message
                && name == names::CLIENT
            {
                self.client_said();
            }
            return Ok(());
        }
        match message {
            Message::Hello => {
                self.peers[i].hello = true;
                let pid = self.peers[i].pid;
                self.candidate_is_there(pid);
            }
            Message::Pong(_) => (self.peers[i].pong_due, self.pong_ms) = (false, now_ms()),
            Message::Settled => self.settled(id),
            Message::Begin if matches!(self.role, SupervisorRole::Host(_)) => {
                let reply = self.begin();
                self.tell(id, &reply);
            }
            Message::End if matches!(self.role, SupervisorRole::Host(_)) => {
                self.let_go();
                self.tell(id, &Message::Ok);
            }
            Message::Upgrade { timeout_ms } => match fds.pop() {
                Some(binary) => self.start_upgrade(id, binary, timeout_ms),
                None => self.tell(id, &Message::Error("no executable came along".into())),
            },
            _ => return Err(io::ErrorKind::InvalidData.into()),
        }
        Ok(())
    }

    /// Sends to a peer if it is still there.
    pub fn tell(&mut self, id: u64, message: &Message) {
        if let Some(peer) = self.peers.iter().find(|p| p.id == id) {
            let _ = peer.channel.send(message, &[]); // it may have gone away
        }
    }

    /// A client wrote its record: it has the journal, or serves.
    fn client_said(&mut self) {
        let Some(record) = self.store.bytes(names::CLIENT).and_then(ClientRecord::decode) else { return };
        if self.upgrade.as_ref().is_some_and(|u| u.candidate.pid == record.pid) {
            match record.phase {
                Phase::Starting => {}
                Phase::Serving => self.upgrade_done(record.phase),
                Phase::Poisoned => self.upgrade_failed("the new client cannot resume this mount"),
            }
            return;
        }
        match &mut self.client {
            Some(c) if c.process.pid == record.pid => c.phase = record.phase,
            _ => {
                // A client that an earlier supervisor had started got the journal first: it stays, and ours ends.
                let Some(process) = WatchedProcess::adopt(&record) else { return };
                if let Some(waiting) = self.client.replace(WatchedClient { process, phase: record.phase }) {
                    waiting.process.end();
                }
                self.restart_at_ms = None;
            }
        }
        if record.phase != Phase::Starting {
            self.serves();
        }
    }

    pub fn serves(&mut self) {
        (self.backoff_ms, self.last_failures, self.missed) = (BACKOFF_MS.0, 0, 0);
        if !std::mem::replace(&mut self.served, true) {
            match &mut self.role {
                SupervisorRole::OwnMount(own) => (own.plan.announce)(),
                SupervisorRole::Host(_) => tracing::info!("the mount is served"),
            }
        }
    }

    /// Keeps an item here and at the keeper.
    pub fn keep(&mut self, name: &str, item: KeptItem) {
        if let Some(keeper) = &self.keeper
            && let Err(error) = keeper.channel.put(name, &item)
        {
            tracing::warn!(%error, "the keeper does not answer");
        }
        self.store.put(name, item);
    }

    fn keeper_died(&mut self) {
        let Some(mut keeper) = self.keeper.take() else { return };
        keeper.reap();
        tracing::warn!("the keeper died; it is started again");
        let steady = now_ms().saturating_sub(keeper.since_ms) >= KEEPER_STEADY_MS;
        self.keeper_at_ms = Some(now_ms() + if steady { 0 } else { KEEPER_STEADY_MS / 10 });
    }

    fn start_keeper(&mut self) {
        let SupervisorRole::OwnMount(own) = &self.role else { return };
        let started = KeeperProcess::start(self.exe.as_fd(), &self.dirs, &own.plan.common_args).and_then(|k| {
            let stdin = self.stdin.as_ref().map(AsFd::as_fd);
            match k.entrust(&self.store, self.exe.as_fd(), stdin, &own.adopt_args) {
                Ok(()) => Ok(k),
                Err(e) => {
                    k.kill();
                    Err(e)
                }
            }
        });
        match started {
            Ok(keeper) => (self.keeper, self.keeper_at_ms) = (Some(keeper), None),
            Err(error) => {
                tracing::error!(%error, "the keeper cannot be started");
                self.keeper_at_ms = Some(now_ms() + KEEPER_STEADY_MS);
            }
        }
    }

    /// The size of the journal that must be made before a client starts, if the last one is parked.
    pub(super) fn awaited_journal_bytes(&self) -> Option<u64> {
        let SupervisorRole::OwnMount(own) = &self.role else { return None };
        journal_items().any(|name| self.store.fd(&name).is_none()).then_some(own.plan.journal_bytes)
    }

    /// Starts a client from the current executable.
    pub fn start_client(&mut self) {
        self.restart_at_ms = None;
        if let Some(bytes) = self.awaited_journal_bytes() {
            return self.park_journal(bytes);
        }
        self.store.remove(names::ENDED);
        let Some(exe) = self.store.fd(names::BINARY) else { return };
        match start_client(exe, &self.dirs, self.role.client_args(), false) {
            Ok(process) => self.client = Some(WatchedClient { process, phase: Phase::Starting }),
            Err(error) => {
                tracing::error!(%error, "the client cannot be started");
                self.restart_later();
            }
        }
    }

    /// A client that lives already.
    pub fn adopt_client(&mut self, process: WatchedProcess, phase: Phase) {
        tracing::warn!(pid = process.pid, "took over a live mount");
        self.client = Some(WatchedClient { process, phase });
    }

    fn note_death(&self, client: &WatchedClient, status: Option<ExitStatus>) {
        let how = status.map_or_else(|| "unknown".into(), |s| s.to_string());
        if self.end_record().is_some() {
            return tracing::debug!(pid = client.process.pid, %how, "the client ended");
        }
        tracing::warn!(pid = client.process.pid, phase = ?client.phase, %how, "the client ended");
    }

    /// What follows a client's end.
    fn client_died(&mut self, last: Option<(Phase, Option<ExitStatus>)>) {
        // A new client of an upgrade that has said hello takes over. Before that it may be any program, also one that
        // never does: the supervisor restarts the old executable, and the first with the journal's lock serves.
        if self.upgrade.as_ref().is_some_and(|u| u.committed) || self.idle() {
            return;
        }
        let gone = self.connection_gone();
        if let Some(end) = self.end_record().filter(|_| gone) {
            self.outcome = Some(Ok(self.ended(end)));
            return;
        }
        let code = last.and_then(|(_, status)| status).and_then(|s| s.code());
        if code == Some(EXIT_PARK) {
            if self.upgrade.is_some() {
                // The new client has the files open that are to be parked. The restarted old one asks again.
                return self.upgrade_failed("the journal has to be parked first");
            }
            match &mut self.role {
                SupervisorRole::OwnMount(own) => {
                    let journal_bytes = own.plan.journal_bytes;
                    self.park_journal(journal_bytes);
                }
                SupervisorRole::Host(host) => {
                    host.mount.park = true;
                    self.outcome = Some(Err(SuperviseError::Client("a journal to be parked".into())));
                }
            }
            return;
        }
        if let (false, Some(code)) = (self.served, code.filter(|c| *c != 0)) {
            self.outcome = Some(Err(SuperviseError::Client(format!("code {code}"))));
            return;
        }
        if gone && code.is_some_and(|c| c != 0) {
            self.last_failures += 1;
            if self.last_failures >= LAST_TRIES {
                tracing::error!("the cluster cannot be reached; what is not in the store stays in the journal");
                let end = EndRecord { unflushed: u64::MAX, poisoned: false };
                self.outcome = Some(Ok(self.ended(end)));
                return;
            }
        }
        match last {
            Some((Phase::Serving, _)) => self.start_client(),
            _ => self.restart_later(),
        }
    }

    fn restart_later(&mut self) {
        self.restart_at_ms = Some(now_ms() + self.backoff_ms);
        self.backoff_ms = (self.backoff_ms * 2).min(BACKOFF_MS.1);
    }

    /// Parks the journal for the administrator, because no client can write it to the volume by itself (PROTOCOL 40),
    /// and starts a client with a fresh one.
    fn park_journal(&mut self, journal_bytes: u64) {
        let session =
            self.store.bytes(names::PARK).map(|b| String::from_utf8_lossy(b).into_owned()).unwrap_or_default();
        // First, so that no later client or supervisor gets the parked files, and their removal frees their space.
        journal_items().for_each(|name| self.keep(&name, KeptItem { bytes: Vec::new(), fd: None }));
        let fresh = journal::put_aside(&self.dirs.state).and_then(|parked| {
            if parked != self.dirs.state {
                eprintln!(
                    "fusefs: data of an earlier mount (session {session}) could not be written to this volume; it is \
                     kept in {}; see: fusefs journal list {}",
                    parked.display(),
                    parked.display()
                );
            }
            let mut store = Store::default();
            journal::open_beside_parked(&self.dirs.state, journal_bytes, &mut store).map_err(io::Error::other)?;
            Ok(store)
        });
        match fresh {
            Ok(store) => {
                for (name, item) in store.iter() {
                    match item.duplicate() {
                        Ok(item) => self.keep(name, item),
                        Err(error) => tracing::error!(%error, name, "a journal file cannot be handed on"),
                    }
                }
                self.start_client();
            }
            // Without the mount, its programs would write into the directory underneath.
            Err(error) if self.served && !self.connection_gone() => {
                tracing::error!(%error, "calls wait until a new journal can be made");
                let bytes = condition::awaits_journal(&self.dirs.state, &error);
                self.keep(names::CONDITION, KeptItem { bytes, fd: None });
                self.restart_later();
            }
            Err(e) => self.outcome = Some(Err(SuperviseError::File("putting the journal aside".into(), e))),
        }
    }

    /// The end as the last client reported it.
    pub fn end_record(&self) -> Option<EndRecord> {
        self.store.bytes(names::ENDED).and_then(EndRecord::decode)
    }

    fn ended(&self, end: EndRecord) -> MountEnd {
        let journal = (end.unflushed > 0).then(|| self.dirs.state.clone());
        MountEnd { unflushed: end.unflushed, journal }
    }

    /// Ends client and keeper. Removes the runtime directory, and the journal if nothing is in it.
    fn clean_up(mut self) -> Result<MountEnd, SuperviseError> {
        let outcome = self.outcome.take().unwrap_or_else(|| Err(io::Error::other("no outcome").into()));
        if outcome.is_err()
            && let SupervisorRole::OwnMount(own) = &self.role
            && !self.connection_gone()
            && let Err(error) = give_up(&own.point)
        {
            tracing::warn!(%error, "the mount cannot be detached");
        }
        if let Some(client) = self.client.take() {
            client.process.end();
        }
        if let Some(upgrade) = self.upgrade.take() {
            upgrade.candidate.end();
        }
        self.voucher.take().into_iter().for_each(WatchedProcess::end);
        // From here on no keeper starts this supervisor again.
        if let Some(keeper) = self.keeper.take() {
            keeper.end();
        }
        self.store.remove(names::FUSE);
        protect::release(&self.dirs.state);
        if let SupervisorRole::OwnMount(own) = &self.role {
            crate::point::utab::update(&own.point);
        }
        // A mount that never served may have failed to write what an earlier mount left.
        let clean = match &outcome {
            Ok(end) => end.unflushed == 0,
            Err(_) => !self.served && journal::is_empty(&self.dirs.state),
        };
        if clean {
            places::remove_journal(&self.dirs.state);
        }
        tracing::debug!(fd = self.listener.as_raw_fd(), "the supervisor ends");
        if matches!(self.role, SupervisorRole::OwnMount(_)) {
            let _ = std::fs::remove_dir_all(&self.dirs.runtime); // the next mount would do it
        }
        outcome
    }
}
