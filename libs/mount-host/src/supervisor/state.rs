//! What a supervisor knows of its mount and of the processes around it.

use super::{
    child::{ClientArgs, KeeperProcess, WatchedProcess},
    plan::{MountEnd, MountPlan},
    unmount::Unmounting,
};
use crate::{
    dirs::{Claim, Dirs},
    error::SuperviseError,
    items::Phase,
    keeper::{Channel, Store},
    sys::{self, now_ms},
};
use nix::sys::signalfd::SignalFd;
use std::{ffi::OsString, os::fd::OwnedFd, path::PathBuf};

/// Between two looks at the client's liveness.
pub(super) const TICK_MS: u64 = 1_000;
/// First and longest pause before a client that dies while it starts is started again.
pub(super) const BACKOFF_MS: (u64, u64) = (10, 5_000);

/// A connected process.
pub(super) struct Peer {
    pub id: u64,
    pub pid: u32,
    pub channel: Channel,
    pub hello: bool,
    pub pong_due: bool,
}

/// The client that works, or is about to.
pub(super) struct WatchedClient {
    pub process: WatchedProcess,
    pub phase: Phase,
}

/// One upgrade in progress.
pub(super) struct Upgrade {
    pub candidate: WatchedProcess,
    pub deadline_ms: u64,
    pub binary: OwnedFd,
    pub asked_by: u64,
    /// The old client was killed: the new one is there and waits for the journal.
    pub committed: bool,
}

/// A mount host that was told to end: the next one continues with the mount.
pub(super) struct Leaving {
    /// The peer whose reply is due.
    pub waits_for: Option<u64>,
    pub deadline_ms: u64,
}

/// Whose mount a supervisor watches over.
pub(super) enum SupervisorRole {
    /// The one that it has made, or taken over from the keeper.
    OwnMount(Box<OwnMount>),
    /// One after the other of those that the node plugin makes and hands over; see [`super::host()`].
    Host(MountHost),
}

/// A mount of `fusefs mount`.
pub(super) struct OwnMount {
    pub plan: MountPlan,
    pub point: PathBuf,
    /// Arguments with which the keeper starts the supervisor again.
    pub adopt_args: Vec<OsString>,
}

/// What a mount host knows of its mounts. It has no keeper: the node plugin and the node keeper have their items.
pub(super) struct MountHost {
    /// Arguments for every process of the mounts (logging).
    pub common_args: Vec<OsString>,
    pub mount: HandedMount,
}

/// The mount that a mount host has been handed last.
#[derive(Debug, Default)]
pub(super) struct HandedMount {
    /// A mount was handed over and has not ended.
    pub begun: bool,
    /// The client asked to park the journal.
    pub park: bool,
}

impl SupervisorRole {
    pub fn client_args(&self) -> ClientArgs<'_> {
        match self {
            SupervisorRole::OwnMount(own) => ClientArgs { common: &own.plan.common_args, labels: &own.plan.labels },
            SupervisorRole::Host(host) => ClientArgs { common: &host.common_args, labels: &[] },
        }
    }

    /// Whether a client that does not respond for a while is killed.
    pub fn watchdog(&self) -> bool {
        match self {
            SupervisorRole::OwnMount(own) => own.plan.watchdog,
            SupervisorRole::Host(_) => true,
        }
    }
}

/// One supervised mount.
pub(super) struct Supervisor {
    pub role: SupervisorRole,
    pub dirs: Dirs,
    _claim: Claim,
    pub store: Store,
    pub served: bool,
    pub exe: OwnedFd,
    pub listener: OwnedFd,
    pub peers: Vec<Peer>,
    pub next_peer: u64,
    pub signals: SignalFd,
    pub stdin: Option<OwnedFd>,
    pub keeper: Option<KeeperProcess>,
    pub keeper_at_ms: Option<u64>,
    pub client: Option<WatchedClient>,
    pub restart_at_ms: Option<u64>,
    pub backoff_ms: u64,
    pub upgrade: Option<Upgrade>,
    pub unmounting: Option<Unmounting>,
    pub leaving: Option<Leaving>,
    pub next_tick_ms: u64,
    pub next_look_ms: u64,
    pub missed: u32,
    /// When a client last replied to a ping.
    pub pong_ms: u64,
    pub voucher: Option<WatchedProcess>,
    pub last_failures: u32,
    pub outcome: Option<Result<MountEnd, SuperviseError>>,
}

/// What a supervisor starts with, besides role, directories and items.
pub(super) struct SupervisorParts {
    pub claim: Claim,
    pub signals: SignalFd,
    pub exe: OwnedFd,
    /// None = to be started, except in a mount host.
    pub keeper: Option<KeeperProcess>,
    pub stdin: Option<OwnedFd>,
    pub listener: OwnedFd,
}

impl Supervisor {
    pub fn new(role: SupervisorRole, dirs: Dirs, store: Store, found: SupervisorParts) -> Supervisor {
        sys::name_process(c"fusefs-mount");
        let SupervisorParts { claim, signals, exe, keeper, stdin, listener } = found;
        let starts_keeper = keeper.is_none() && matches!(role, SupervisorRole::OwnMount(_));
        Supervisor {
            listener,
            role,
            dirs,
            _claim: claim,
            store,
            served: false,
            exe,
            peers: Vec::new(),
            next_peer: 0,
            signals,
            stdin,
            keeper_at_ms: starts_keeper.then(now_ms),
            keeper,
            client: None,
            restart_at_ms: None,
            backoff_ms: BACKOFF_MS.0,
            upgrade: None,
            unmounting: None,
            leaving: None,
            next_tick_ms: now_ms() + TICK_MS,
            next_look_ms: 0,
            missed: 0,
            pong_ms: now_ms(),
            voucher: None,
            last_failures: 0,
            outcome: None,
        }
    }
}
