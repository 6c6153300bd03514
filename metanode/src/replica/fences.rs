//! Sessions that the masters have ended and whose partitions may not know it yet (PROTOCOL 11, 14).
//!
//! Masters reply to a detaching orchestrator although some partitions are unreachable. So a replica refuses such a
//! session as soon as it learns of the end, not only when its group has a quorum to log it. A metanode that was not
//! there asks the masters before it serves (`node/fences.rs`).

use super::Replica;
use fusefs_types::{FsError, FsResult, SessionId};
use parking_lot::RwLock;
use std::collections::BTreeSet;

/// Most sessions that a replica keeps here. What does not fit is refused from the log on.
const FENCED_MAX: usize = 1 << 16;

/// Sessions that a replica refuses before its log does.
#[derive(Default)]
pub(crate) struct Fenced(RwLock<BTreeSet<SessionId>>);

impl Fenced {
    /// Refuses what the other one does, too.
    pub(crate) fn take_over(&self, other: &Fenced) {
        let sessions = other.sessions();
        self.0.write().extend(sessions);
    }

    pub(super) fn sessions(&self) -> BTreeSet<SessionId> {
        self.0.read().clone()
    }
}

impl Replica {
    /// Refuses a session from now on. Its end is a decision in the masters' log: nothing takes it back.
    pub(crate) fn fence(&self, session: SessionId) {
        let mut all = self.shared.fenced.0.write();
        if all.len() >= FENCED_MAX {
            self.group.read(|m| {
                if let Ok(p) = m.partition() {
                    // The log refuses ended sessions, and the masters those that would have to attach first.
                    all.retain(|s| p.session_token(*s).is_ok());
                }
            });
        }
        if all.len() < FENCED_MAX {
            all.insert(session);
        }
    }

    /// The log has the end now.
    pub(crate) fn fence_logged(&self, session: SessionId) {
        self.shared.fenced.0.write().remove(&session);
    }

    /// Errors: Stale.
    pub(crate) fn check_fence(&self, session: SessionId) -> FsResult<()> {
        if self.shared.fenced.0.read().contains(&session) { Err(FsError::Stale) } else { Ok(()) }
    }
}
