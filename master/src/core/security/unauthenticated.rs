//! Callers without a valid credential. Each gets a refusal that names this master and the credential. A metanode among
//! them was started with another cluster token than the masters: `fusefs status` says so while it is away.

use fusefs_types::{NodeId, cluster::Fault, problems::EARLIER_VERSION};
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// Fault: this master refuses the token of a metanode; the subject is the metanode's id.
pub(crate) const NODE_TOKEN_FAULT: &str = "node-token";
/// Fault: a server does not know the newest cluster token yet.
const LATE_FAULT: &str = "token-late";
/// A refusal is reported for this long. Kubernetes waits up to 5 minutes before it starts a container again.
const TOLD_NS: u64 = 600_000_000_000;

/// Metanodes that came with another token, by id. It has only those that the cluster knows, so unauthenticated clients
/// cannot fill it.
#[derive(Default)]
pub(crate) struct RefusedMetanodes(Mutex<BTreeMap<NodeId, Refused>>);

/// What this master remembers of a refused metanode.
struct Refused {
    /// Boot ns.
    first: u64,
    /// Boot ns.
    last: u64,
    /// Its credential, as messages name it.
    came_with: String,
    /// The token of this master at the time. The refusal says nothing about another.
    own: String,
}

/// What is said of a server that still takes and shows the cluster token before the newest.
pub(crate) fn late_fault() -> Fault {
    let text = "does not know the newest cluster token yet: give it the new token file before the token changes again";
    Fault { key: LATE_FAULT.into(), subject: String::new(), text: text.into(), for_ms: 0, job: None }
}

/// What is said of a master that does not know the newest commands of the masters' log. It is a notice: servers are
/// upgraded one by one, each when there are no problems.
pub(crate) fn earlier_fault() -> Fault {
    let text = "runs an earlier version: the newest features wait until it is upgraded";
    Fault { key: EARLIER_VERSION.into(), subject: String::new(), text: text.into(), for_ms: 0, job: None }
}

impl RefusedMetanodes {
    /// Notes that a metanode was refused (`now`: boot ns).
    pub(crate) fn note(&self, node: NodeId, came_with: String, own: String, now: u64) {
        let mut all = self.0.lock();
        let first = all.get(&node).filter(|r| now.saturating_sub(r.last) < TOLD_NS).map_or(now, |r| r.first);
        all.insert(node, Refused { first, last: now, came_with, own });
    }

    /// The metanode has presented a valid token.
    pub(crate) fn forget(&self, node: NodeId) {
        self.0.lock().remove(&node);
    }

    /// One fault for each metanode. `own`: this master's token, as messages name it.
    pub(crate) fn faults(&self, now: u64, own: &str, addr: impl Fn(NodeId) -> String) -> Vec<Fault> {
        let mut all = self.0.lock();
        all.retain(|_, r| r.own == own && now.saturating_sub(r.last) < TOLD_NS);
        let faults = all.iter().map(|(node, refused)| Fault {
            key: NODE_TOKEN_FAULT.into(),
            subject: node.to_string(),
            text: format!(
                "refuses metanode {}, which presents {} instead of {own}: give both the same token file",
                addr(*node),
                refused.came_with
            ),
            for_ms: now.saturating_sub(refused.first) / 1_000_000,
            job: None,
        });
        faults.collect()
    }
}
