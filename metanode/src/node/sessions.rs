//! What a metanode remembers of sessions across its partitions.

use crate::loads::SessionLoads;
use fusefs_types::{SessionId, Token};
use parking_lot::Mutex;
use std::{collections::BTreeMap, time::Duration};
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::Instant,
};

/// Sessions that a node attaches ahead of need at the same time.
const ATTACHING_MAX: usize = 8;
/// Sessions kept for the next heartbeat; what does not fit waits for the one after it.
const HEARD_MAX: usize = 4096;
/// How long such questions are answered without it when no master has answered.
const UNASKED: Duration = Duration::from_secs(5);

/// See the module.
pub(crate) struct NodeSessions {
    /// Those that this node heard of since its last heartbeat.
    heard: Mutex<BTreeMap<SessionId, Token>>,
    /// What they have had this node do.
    pub(crate) loads: SessionLoads,
    /// Turns of those that are attached ahead of need.
    ahead: Semaphore,
    /// Until when those that a partition does not know read without a question to the masters: none answered.
    unasked: Mutex<Option<Instant>>,
}

impl Default for NodeSessions {
    fn default() -> NodeSessions {
        let (heard, loads, unasked) = Default::default();
        NodeSessions { heard, loads, ahead: Semaphore::new(ATTACHING_MAX), unasked }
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

    /// Waits until one more session may be attached ahead of need. All clients may mount at once, after a power cut.
    pub(crate) async fn attach_turn(&self) -> Option<SemaphorePermit<'_>> {
        self.ahead.acquire().await.ok() // it is never closed
    }

    /// Notes whether a master has answered the question of a read about its session.
    pub(crate) fn note_masters(&self, answered: bool) {
        *self.unasked.lock() = (!answered).then(|| Instant::now() + UNASKED);
    }

    /// Whether a read asks the masters about its session. When none answered last, one read looks now and then whether
    /// they are back, and the others do not wait for it.
    pub(crate) fn asks_masters(&self) -> bool {
        let (mut unasked, now) = (self.unasked.lock(), Instant::now());
        let asks = unasked.is_none_or(|until| until <= now);
        if asks && let Some(until) = &mut *unasked {
            *until = now + UNASKED;
        }
        asks
    }
}
