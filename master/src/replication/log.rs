//! The replicated state as the rest of this crate sees it: propose a command, read the state, know who leads. The raft
//! adapter is in [`crate::replication::raft`]; [`Solo`] applies directly and serves unit tests.

use async_trait::async_trait;
use fusefs_cluster_state::{Applied, ClusterCommand, ClusterState};
use fusefs_types::{
    Clock, NodeId, ReplicaId,
    cluster::{GroupMembers, MasterMember, Member, MemberChange, MembersAt},
    problems::Problems,
};
use std::{collections::BTreeMap, sync::Arc};
use tokio::sync::watch;

/// Which master leads, as far as this one knows.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Leadership {
    /// This master leads and has applied everything of earlier terms.
    pub ready: bool,
    /// Address of the leader, if known.
    pub leader: Option<String>,
    /// Raft term; leader memory is void when it changes.
    pub term: u64,
    /// This replica stopped: why.
    pub stopped: Option<String>,
    /// This master's data directory is empty and may not join yet: why, and what to do.
    pub waiting: Option<String>,
}

/// Why a command or barrier got no reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LogError {
    /// Not the leader: surely not executed.
    #[error("not the leader")]
    NotLeader,
    /// The outcome is unknown.
    #[error("no quorum of masters answered in time")]
    Unavailable,
    /// Never executed, and trying again does not help.
    #[error("{0}")]
    Refused(String),
}

/// The masters' own group, as its leader knows it.
#[derive(Clone, Debug, Default)]
pub struct MastersGroup {
    /// Who votes, and where the log says so.
    pub now: GroupMembers,
    /// All members at their present addresses.
    pub members: Vec<Member>,
    /// Log entries that each other one lacks.
    pub behind: BTreeMap<ReplicaId, u64>,
    /// A member has another address than the log says.
    pub moved: bool,
}

fn fixed<T>() -> Result<T, LogError> {
    Err(LogError::Refused("the masters of this log are fixed".into()))
}

/// Replicated state of the masters.
#[async_trait]
pub trait Log: Send + Sync + 'static {
    /// Commits a command and returns what it did.
    async fn propose(&self, command: ClusterCommand) -> Result<Applied, LogError>;
    /// After it, [`Log::read`] sees everything that was acknowledged before the call (ReadIndex).
    async fn barrier(&self) -> Result<(), LogError>;
    /// Looks at the state under a shared lock.
    fn read(&self, f: &mut dyn FnMut(&ClusterState));
    /// The leading master, now and in future.
    fn leadership(&self) -> watch::Receiver<Leadership>;
    /// All masters: (address, leads, reachable from here).
    fn masters(&self) -> Vec<(String, bool, bool)>;
    /// Their node ids in the same order; empty = not known.
    fn master_nodes(&self) -> Vec<NodeId> {
        Vec::new()
    }
    /// This master's replica, if it may have had a vote.
    fn voter(&self) -> Option<ReplicaId> {
        None
    }
    /// What the leader knows of the masters' group.
    async fn masters_group(&self) -> Result<MastersGroup, LogError> {
        fixed()
    }
    /// Changes the members of that group if they are still those of `at`. False: not now; look again.
    async fn change_members(&self, _at: MembersAt, _change: MemberChange) -> Result<bool, LogError> {
        fixed()
    }
    /// Has another master lead: this one, or (0) any.
    async fn transfer_leader(&self, _to: ReplicaId) -> Result<(), LogError> {
        fixed()
    }
    /// Makes this new master join `members`. Returns under which number, and whether that may have had a vote.
    async fn join(&self, _members: Vec<Member>) -> Result<MasterMember, LogError> {
        fixed()
    }
    /// The list to which the raft host reports faults, if there is one.
    fn problems(&self) -> Option<Problems> {
        None
    }
    /// A clock whose time of day the masters agree on, if the raft host has one.
    fn clock(&self) -> Option<Arc<dyn Clock>> {
        None
    }
}

/// [`Log::read`] with a result.
pub fn view<R>(log: &dyn Log, f: impl FnOnce(&ClusterState) -> R) -> R {
    let (mut f, mut out) = (Some(f), None);
    log.read(&mut |state| {
        if let Some(f) = f.take() {
            out = Some(f(state));
        }
    });
    match out {
        Some(out) => out,
        // `read` calls its argument exactly once; both implementations are in this crate.
        None => unreachable!("read did not call its argument"),
    }
}

/// One master without a log: for tests of the core.
pub struct Solo {
    state: parking_lot::RwLock<ClusterState>,
    status: watch::Sender<Leadership>,
    addr: String,
}

impl Solo {
    /// An empty cluster, led by this master at once.
    pub fn new(addr: &str) -> Arc<Solo> {
        let status = Leadership { ready: true, leader: Some(addr.into()), term: 1, stopped: None, waiting: None };
        Arc::new(Solo {
            state: parking_lot::RwLock::new(ClusterState::new()),
            status: watch::Sender::new(status),
            addr: addr.into(),
        })
    }
    /// Injects a bug, in builds with test hooks.
    pub fn inject(&self, bug: fusefs_cluster_state::GrowthBugs) {
        self.state.write().injected = bug.into();
    }
    /// Changes who leads, as an election would.
    pub fn set_leadership(&self, status: Leadership) {
        self.status.send_replace(status);
    }
}

#[async_trait]
impl Log for Solo {
    async fn propose(&self, command: ClusterCommand) -> Result<Applied, LogError> {
        if !self.status.borrow().ready {
            return Err(LogError::NotLeader);
        }
        Ok(self.state.write().apply(&command))
    }
    async fn barrier(&self) -> Result<(), LogError> {
        if self.status.borrow().ready { Ok(()) } else { Err(LogError::NotLeader) }
    }
    fn read(&self, f: &mut dyn FnMut(&ClusterState)) {
        f(&self.state.read());
    }
    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.status.subscribe()
    }
    fn masters(&self) -> Vec<(String, bool, bool)> {
        vec![(self.addr.clone(), self.status.borrow().ready, true)]
    }
}
