//! Processes that do not run, as after SIGSTOP. Their messages are not lost: they wait, in both directions, and arrive
//! together when the process continues. All tasks share one runtime, so the timers of a paused process still fire.

use crate::sim::{lock, nodes::Who};
use async_trait::async_trait;
use fusefs_raft_host::{NetError, PeerHandler, PeerNet, PeerReply, PeerRequest};
use fusefs_types::{NodeId, cluster::Member};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};
use tokio_util::sync::CancellationToken;

/// The paused processes, each with a token that is cancelled when it continues. Clones share them.
#[derive(Clone, Default)]
pub struct PausedProcesses(Arc<Mutex<BTreeMap<Who, CancellationToken>>>);

impl PausedProcesses {
    /// Pauses a process.
    pub fn pause(&self, who: Who) {
        lock(&self.0).entry(who).or_default();
    }

    /// Lets all continue.
    pub fn resume_all(&self) {
        let all = std::mem::take(&mut *lock(&self.0));
        all.values().for_each(CancellationToken::cancel);
    }

    /// Whether a process is paused.
    pub fn has(&self, who: Who) -> bool {
        lock(&self.0).contains_key(&who)
    }

    /// Waits until a process runs. It does not yield if the process runs already.
    pub async fn running(&self, who: Who) {
        let resumed = lock(&self.0).get(&who).cloned();
        if let Some(resumed) = resumed {
            resumed.cancelled().await;
        }
    }

    /// Puts one side of a metanode's raft traffic behind its pauses.
    pub fn gate<T: ?Sized>(&self, node: usize, inner: Arc<T>) -> Arc<PauseGate<T>> {
        Arc::new(PauseGate { inner, paused: self.clone(), who: Who::Node(node) })
    }
}

/// Raft's way into and out of a process: messages wait while it is paused.
pub struct PauseGate<T: ?Sized> {
    inner: Arc<T>,
    paused: PausedProcesses,
    who: Who,
}

impl<T: ?Sized> PauseGate<T> {
    async fn pass<R>(&self, exchange: impl Future<Output = R>) -> R {
        self.paused.running(self.who).await;
        let reply = exchange.await;
        self.paused.running(self.who).await;
        reply
    }
}

#[async_trait]
impl PeerNet for PauseGate<dyn PeerNet> {
    async fn call(&self, to: &Member, request: PeerRequest) -> Result<PeerReply, NetError> {
        self.pass(self.inner.call(to, request)).await
    }
}

#[async_trait]
impl PeerHandler for PauseGate<dyn PeerHandler> {
    async fn handle(&self, from: NodeId, request: PeerRequest) -> PeerReply {
        self.pass(self.inner.handle(from, request)).await
    }
    fn closed(&self) -> bool {
        self.inner.closed()
    }
}
