//! The end of a mount host whose mount continues. Other mounts would wait for the client's delegations until the next
//! host serves, which may take minutes. So the client first commits what is pending and returns them. It serves the
//! kernel meanwhile, and whatever it does not finish in time stays in the journal for the next client.

use super::state::{Leaving, Supervisor};
use crate::{items::Phase, keeper::protocol::Message, sys::now_ms};

/// How long the client may take. A cluster that is down delays the next host by this much. It is below the watchdog's
/// limit, because the client replies to no ping meanwhile.
const SETTLE_MS: u32 = 3_000;

impl Supervisor {
    /// Begins the end. A repeated signal does not extend it.
    pub(super) fn leave(&mut self) {
        if self.leaving.is_none() {
            let waits_for = self.ask_to_settle();
            self.leaving = Some(Leaving { waits_for, deadline_ms: now_ms() + u64::from(SETTLE_MS) });
        }
    }

    /// Returns the peer that was asked; None when no client serves.
    fn ask_to_settle(&self) -> Option<u64> {
        let client = self.client.as_ref().filter(|client| client.phase == Phase::Serving)?;
        let peer = self.peers.iter().find(|peer| peer.hello && peer.pid == client.process.pid)?;
        peer.channel.send(&Message::Settle { timeout_ms: SETTLE_MS }, &[]).ok().map(|()| peer.id)
    }

    /// A peer has replied to [`Message::Settle`].
    pub(super) fn settled(&mut self, peer: u64) {
        if let Some(leaving) = &mut self.leaving {
            leaving.waits_for.take_if(|asked| *asked == peer);
        }
    }

    /// Whether the host was told to end and has nothing to wait for. A client that dies closes its connection, and so
    /// does one of a version that does not know the request.
    pub(super) fn may_leave(&self) -> bool {
        self.leaving.as_ref().is_some_and(|leaving| {
            leaving.deadline_ms <= now_ms() || !self.peers.iter().any(|peer| Some(peer.id) == leaving.waits_for)
        })
    }
}
