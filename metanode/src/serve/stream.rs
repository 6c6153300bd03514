//! A client's event stream, without gRPC: who may open it, and what the client's replies do.

use crate::node::Metanode;
use fusefs_types::{
    FsError, Ino, SessionId, VolumeId,
    auth::Principal,
    ops::{Envelope, Refusal},
    stream::{ClientBody, ServerEvent},
};
use std::{collections::BTreeSet, sync::Arc};
use tokio::sync::mpsc;

/// An open stream; dropping it unregisters.
pub struct EventStream {
    node: Arc<Metanode>,
    /// Session that listens.
    pub session: SessionId,
    volume: VolumeId,
    number: u64,
    /// Events for the client.
    pub events: mpsc::Receiver<ServerEvent>,
}

/// The client's side of the same stream.
#[derive(Clone)]
pub struct EventReplies {
    node: Arc<Metanode>,
    session: SessionId,
    volume: VolumeId,
}

impl Metanode {
    /// Registers a session's stream.
    pub fn open_stream(self: &Arc<Self>, envelope: &Envelope) -> Result<EventStream, Refusal> {
        let (session, volume) = match self.admit(envelope)? {
            Principal::Session(session, volume) => (session, volume),
            Principal::Cluster => (envelope.session, envelope.volume),
        };
        if session.0 == 0 {
            return Err(FsError::Invalid.into());
        }
        let (number, events) = self.events.open(session, envelope.token.incarnation);
        // Queries that waited for this session go out now.
        self.all().iter().filter(|r| r.volume == volume).for_each(|r| r.slow_wake.notify_one());
        if !self.settings.injected.attaches_late {
            self.tasks.spawn(self.clone().attach_ahead(session, envelope.token, volume));
        }
        Ok(EventStream { node: self.clone(), session, volume, number, events })
    }
}

impl EventStream {
    /// Handle for what the client says.
    pub fn replies(&self) -> EventReplies {
        EventReplies { node: self.node.clone(), session: self.session, volume: self.volume }
    }
}

impl Drop for EventStream {
    fn drop(&mut self) {
        self.node.events.close(self.session, self.number);
    }
}

impl EventReplies {
    /// Takes one event of the client. A reply that finds no leader is dropped: the next leader asks again.
    pub fn take(&self, body: ClientBody) {
        let (ClientBody::HeldInodes { group, term, .. } | ClientBody::OpenFiles { group, term, .. }) = &body else {
            return;
        };
        let Some(replica) = self.node.replica(*group).filter(|r| r.volume == self.volume) else { return };
        if replica.lead() != Ok(*term) {
            return;
        }
        let mut open_files = replica.open_files.lock();
        match body {
            ClientBody::HeldInodes { asked, held, order, .. } => {
                open_files.claimed(self.session, &held);
                let held: BTreeSet<Ino> = held.into_iter().collect();
                let closed: Vec<Ino> = asked.into_iter().filter(|ino| !held.contains(ino)).collect();
                open_files.replied(self.session, &closed, order);
            }
            ClientBody::OpenFiles { order, inos, doubt: 0, .. } => open_files.listed(self.session, &inos, order),
            ClientBody::OpenFiles { doubt, .. } => open_files.not_listed(self.session, doubt),
            ClientBody::Nothing => {}
        }
        drop(open_files);
        replica.slow_wake.notify_one();
    }
}
