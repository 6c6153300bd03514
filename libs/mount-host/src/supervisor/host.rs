//! The mount host: supervisor of a mount that the node plugin makes and hands over. The first process of a fuse pod, or
//! a child of `fusefs mountd` (PROTOCOL 47, 48). It never sees the mount point, needs no rights, and touches no disk.
//!
//! The node plugin connects to the mount host's socket, puts all items, and says `Begin`. It keeps its own copies, so
//! the mount host may die: the node plugin hands everything to the next one. When the mount has ended, item
//! [`names::OUTCOME`] says how; after `End` the next mount may come.

use super::{
    plan::MountEnd,
    setup,
    state::{HandedMount, MountHost, Supervisor, SupervisorParts, SupervisorRole},
};
use crate::{
    dirs::Dirs,
    error::SuperviseError,
    items::{HostOutcome, names},
    keeper::{KeptItem, Store, protocol::Message},
    sys,
};
use std::{ffi::OsString, path::Path};

/// Items of an earlier mount host that mean nothing here.
const FOREIGN: &[&str] = &[names::CLIENT, names::COUNTS, names::ENDED, names::OUTCOME, names::PARK];

/// Serves the mounts that the node plugin hands over at `runtime`/supervisor.sock, until SIGTERM, or the end of the
/// standard input if that is a pipe. Must run before any other thread of the process exists. The mount goes on without
/// this process: the node plugin hands it to the next mount host.
pub fn host(runtime: &Path, common_args: Vec<OsString>) -> Result<(), SuperviseError> {
    let signals = setup::signals()?;
    let dirs = Dirs { state: runtime.to_owned(), runtime: runtime.to_owned() };
    let claim = setup::claim_again(&dirs)?;
    let (exe, listener) = (sys::executable(Path::new("/proc/self/exe"))?, setup::listen(&dirs)?);
    let stdin = setup::parent_pipe()?; // of `fusefs mountd`: the input of a pod's process is no pipe
    let found = SupervisorParts { claim, signals, exe, keeper: None, stdin, listener };
    let role = SupervisorRole::Host(MountHost { common_args, mount: HandedMount::default() });
    Supervisor::new(role, dirs, Store::default(), found).run().map(drop)
}

impl Supervisor {
    /// Whether there is nothing to serve.
    pub(super) fn idle(&self) -> bool {
        matches!(&self.role, SupervisorRole::Host(host) if !host.mount.begun)
    }

    /// Whether this process has to end.
    pub(super) fn done(&mut self) -> bool {
        let SupervisorRole::Host(_) = &self.role else { return self.outcome.is_some() };
        if self.may_leave() {
            self.outcome = Some(Ok(MountEnd { unflushed: 0, journal: None }));
            return true;
        }
        if let Some(outcome) = self.outcome.take() {
            self.tell_outcome(outcome);
        }
        false
    }

    /// Starts a client for what was handed over.
    pub(super) fn begin(&mut self) -> Message {
        if !self.idle() {
            return Message::Error("a mount is being served".into());
        }
        if self.store.fd(names::FUSE).is_none() || self.store.get(names::SPEC).is_none() {
            return Message::Error("the mount was not transferred completely".into());
        }
        // A client of a killed mount host may have said since the last mount's end that it is there. It would keep the
        // journal from the new client, and its record, which goes now, would not come again.
        if let Some(old) = self.client.take() {
            old.process.end();
        }
        FOREIGN.iter().for_each(|name| self.store.remove(name));
        match sys::executable(Path::new("/proc/self/exe")) {
            Ok(exe) => self.store.put(names::BINARY, KeptItem { bytes: Vec::new(), fd: Some(exe) }),
            Err(e) => return Message::Error(format!("the executable cannot be opened: {e}")),
        };
        self.served = self.store.get(names::INIT).is_some();
        self.host_next(HandedMount { begun: true, ..HandedMount::default() });
        self.start_client();
        Message::Ok
    }

    /// The mount is over for this process; only how it ended is kept.
    fn tell_outcome(&mut self, outcome: Result<MountEnd, SuperviseError>) {
        let park = matches!(&self.role, SupervisorRole::Host(host) if host.mount.park);
        let told = match outcome {
            Err(_) if park => HostOutcome::Park,
            Ok(ended) => HostOutcome::Ended(ended.unflushed),
            Err(e) => HostOutcome::Failed(e.to_string()),
        };
        tracing::info!(?told, "the mount ended");
        self.let_go();
        self.store.put(names::OUTCOME, KeptItem { bytes: told.encode(), fd: None });
    }

    /// Ends the clients and closes everything of the mount.
    pub(super) fn let_go(&mut self) {
        if let Some(client) = self.client.take() {
            client.process.end();
        }
        if let Some(upgrade) = self.upgrade.take() {
            upgrade.candidate.end();
        }
        self.restart_at_ms = None;
        self.store = Store::default();
        self.served = false;
        self.host_next(HandedMount::default());
    }

    fn host_next(&mut self, mount: HandedMount) {
        if let SupervisorRole::Host(host) = &mut self.role {
            host.mount = mount;
        }
    }
}
