//! How this process speaks with its cluster: plain text, or TLS. It has only one cluster, and so no command can make a
//! connection that does not know.

use fusefs_wire::Networking;
use std::sync::OnceLock;

static NETWORKING: OnceLock<Networking> = OnceLock::new();

/// Settles it. Without this call it is plain text.
pub fn speak(networking: Networking) {
    let _ = NETWORKING.set(networking); // only tests read several command lines
}

/// For new connections.
pub fn spoken() -> Networking {
    NETWORKING.get().cloned().unwrap_or_default()
}
