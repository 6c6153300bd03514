//! Connections in plain text that only the transition to TLS allows (PROTOCOL 110). Their callers are noted once they
//! are authenticated, so that a port scanner cannot delay its end.

use super::book::CredentialOwner;
use fusefs_wire::{Networking, Transition, WireStream};
use std::{
    net::IpAddr,
    sync::{Arc, OnceLock},
};
use tokio_util::sync::CancellationToken;

/// One such connection.
pub(super) struct Tolerated {
    from: IpAddr,
    transition: Transition,
    noted: OnceLock<Option<Arc<()>>>,
}

impl Tolerated {
    pub(super) fn of(networking: &Networking, stream: &WireStream) -> Option<Tolerated> {
        let from = networking.tolerated(stream)?;
        Some(Tolerated { from, transition: networking.transition().clone(), noted: OnceLock::new() })
    }

    /// Is cancelled when the connection has to end.
    pub(super) fn end(&self) -> CancellationToken {
        self.transition.end()
    }

    pub(super) fn note(&self, kind: &'static str) {
        self.noted.get_or_init(|| self.transition.note((self.from, kind)));
    }
}

/// What sends RPCs with this credential.
pub(super) fn kind_of_owner(owner: CredentialOwner) -> &'static str {
    match owner {
        CredentialOwner::Session(_) | CredentialOwner::Mount(..) => "a mount",
        CredentialOwner::Cluster => "a program with the cluster token",
        CredentialOwner::Access(_) => "a program with an access token",
    }
}

/// What requests this path, if it succeeds only with a credential. Admission control does not know all of those.
pub(super) fn kind_of_path(path: &str) -> Option<&'static str> {
    if path == "/metrics" { Some("a scraper") } else { path.starts_with("/v1/").then_some("a client of the HTTP API") }
}
