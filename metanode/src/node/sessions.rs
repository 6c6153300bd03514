//! What a metanode remembers of sessions across its partitions.

use crate::loads::SessionLoads;
use fusefs_types::{SessionId, Token, cluster::suspension_digest};
use parking_lot::{Mutex, RwLock};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::Instant,
};

/// Sessions that a node attaches ahead of need at the same time.
const ATTACHING_MAX: usize = 8;
/// Sessions kept for the next heartbeat; what does not fit waits for the one after it.
const HEARD_MAX: usize = 4096;
/// How long reads of unknown sessions are served without asking the masters, after no master has replied.
const UNASKED: Duration = Duration::from_secs(5);

/// What a metanode remembers of sessions across its partitions.
pub(crate) struct NodeSessions {
    /// Sessions that this node has seen since its last heartbeat.
    heard: Mutex<BTreeMap<SessionId, Token>>,
    /// What they have had this node do.
    pub(crate) loads: SessionLoads,
    /// Turns of those that are attached ahead of need.
    ahead: Semaphore,
    /// Until when sessions that a partition does not know read without a query to the masters, because none replied.
    unasked: Mutex<Option<Instant>>,
    /// Those whose access token was revoked, as the masters said last.
    suspended: RwLock<BTreeSet<SessionId>>,
}

impl Default for NodeSessions {
    fn default() -> NodeSessions {
        let (heard, loads, unasked, suspended) = Default::default();
        NodeSessions { heard, loads, ahead: Semaphore::new(ATTACHING_MAX), unasked, suspended }
    }
}

impl NodeSessions {
    /// The next heartbeat says that this session lives.
    pub(crate) fn hear(&self, session: SessionId, token: Token) {
        let mut heard = self.heard.lock();
        if heard.len() < HEARD_MAX || heard.contains_key(&session) {
            heard.insert(session, token);
        }
    }

    pub(crate) fn take_heard(&self) -> Vec<(SessionId, Token)> {
        std::mem::take(&mut *self.heard.lock()).into_iter().collect()
    }

    pub(crate) fn is_suspended(&self, session: SessionId) -> bool {
        self.suspended.read().contains(&session)
    }

    pub(crate) fn suspend(&self, session: SessionId) {
        self.suspended.write().insert(session);
    }

    pub(crate) fn set_suspended(&self, all: &[SessionId]) {
        *self.suspended.write() = all.iter().copied().collect();
    }

    pub(crate) fn suspension_digest(&self) -> u64 {
        suspension_digest(self.suspended.read().iter())
    }

    /// Waits until one more session may be attached ahead of need. All clients may mount at once, after a power cut.
    pub(crate) async fn attach_turn(&self) -> Option<SemaphorePermit<'_>> {
        self.ahead.acquire().await.ok() // it is never closed
    }

    /// Notes whether a master has replied to a read's query about its session.
    pub(crate) fn note_masters(&self, replied: bool) {
        *self.unasked.lock() = (!replied).then(|| Instant::now() + UNASKED);
    }

    /// Whether a read asks the masters about its session. If none replied last time, one read checks now and then
    /// whether they are back, and the others do not wait for it.
    pub(crate) fn asks_masters(&self) -> bool {
        let (mut unasked, now) = (self.unasked.lock(), Instant::now());
        let asks = unasked.is_none_or(|until| until <= now);
        if asks && let Some(until) = &mut *unasked {
            *until = now + UNASKED;
        }
        asks
    }
}
