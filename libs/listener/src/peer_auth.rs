//! Authentication of other servers by the cluster token.

use fusefs_types::{
    FsError,
    auth::{self, ClusterTokens},
};
use parking_lot::Mutex;
use std::{net::SocketAddr, time::Duration};
use tokio::time::Instant;
use tonic::{Request, Status};

/// Name of the gRPC metadata entry that carries the cluster token.
pub const CREDENTIAL_METADATA: &str = "fusefs-cluster-token-bin";

/// A process logs one refused credential in this time: after a new cluster token, old mounts come every second.
const REFUSALS_EVERY: Duration = Duration::from_secs(1);

/// Whether this process may log a refused credential now. Unauthenticated clients must not fill its disk with lines.
#[must_use]
pub fn may_log_refusal() -> bool {
    static LAST: Mutex<Option<Instant>> = parking_lot::const_mutex(None);
    let mut last = LAST.lock();
    let due = last.is_none_or(|at| at.elapsed() >= REFUSALS_EVERY);
    if due {
        *last = Some(Instant::now());
    }
    due
}

/// Lets only holders of the cluster token talk raft.
///
/// # Errors
/// Unauthenticated; the log says whose token was refused.
pub fn admit_peer(tokens: &ClusterTokens, request: &Request<()>) -> Result<(), Status> {
    let sent = request.metadata().get_bin(CREDENTIAL_METADATA).and_then(|v| v.to_bytes().ok()).unwrap_or_default();
    let admitted = admits(tokens, &sent, request.remote_addr());
    if admitted { Ok(()) } else { Err(Status::unauthenticated(FsError::Unauthenticated.text())) }
}

/// Whether a server that shows this credential may talk raft. The log says whose was refused.
pub(crate) fn admits(tokens: &ClusterTokens, sent: &[u8], from: Option<SocketAddr>) -> bool {
    let admitted = tokens.admit(sent);
    if !admitted && may_log_refusal() {
        let addr = from.map(|a| a.ip().to_string()).unwrap_or_default();
        let (theirs, own) = (auth::describe(sent), tokens.name());
        tracing::warn!(addr, "refused a server that presents {theirs}; this one has {own}");
    }
    admitted
}
