//! Sessions whose access token was revoked (`docs/design/auth.md`).

use crate::core::{HaltResult, Leading, MasterCaller, halt};
use fusefs_types::{
    FsError,
    auth::Principal,
    cluster::{Heartbeat, MasterCall, MasterReply, suspension_digest},
    ops::Envelope,
};

impl Leading<'_> {
    /// The secret of a suspended session can only close it.
    pub(super) fn check_not_suspended(&self, envelope: &Envelope, call: &MasterCall) -> HaltResult<()> {
        let id = envelope.session;
        let is_suspended =
            self.view(|s| s.suspended().contains(&id) && s.session(id).is_some_and(|x| x.ending.is_none()));
        if !is_suspended || !matches!(self.authenticate(envelope)?, MasterCaller::Known(Principal::Session(..))) {
            return Ok(());
        }
        let error = match call {
            MasterCall::CloseSession(..) => return Ok(()),
            // This is how a client tells a suspension from an outdated secret.
            MasterCall::GetMap(_) => FsError::AccessDenied,
            // Clients of every release respond by opening the session with what their token file has now.
            _ => FsError::Unauthenticated,
        };
        halt(error, "the access token of this session was revoked")
    }

    /// The suspended sessions, unless the metanode has them already.
    pub(super) fn suspensions_for(&self, h: &Heartbeat) -> Option<MasterReply> {
        self.view(|s| {
            let is_current = [0, suspension_digest(s.suspended())].contains(&h.suspended);
            (!is_current).then(|| MasterReply::Suspended(s.suspended().iter().copied().collect()))
        })
    }

    /// Waits until every living metanode has reported that it refuses the suspended sessions. After that they stay
    /// refused while the masters are down.
    pub(super) async fn await_suspensions(&self) -> HaltResult<()> {
        let is_behind = || {
            let (memory, now) = (self.memory.lock(), self.clock.boot_ns());
            let lives = |node| memory.silent_ms(node, now) <= self.settings.node_silent_ms;
            memory.nodes.iter().any(|(node, seen)| lives(*node) && self.suspensions_for(&seen.heartbeat).is_some())
        };
        self.await_heartbeats(is_behind).await
    }
}
