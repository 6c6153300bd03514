//! What a master has to give nodes their right, and to note who did what.

use async_trait::async_trait;
use fusefs_listener::Audit;
use fusefs_types::cluster::MasterRefusal;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, OnceLock},
};
use tokio::sync::Semaphore;

/// How many proofs of nodes are checked at a time. Unauthenticated clients may send some, too.
/// This limit and the next protect the API server, which reviews each proof.
const PROOFS_AT_ONCE: usize = 32;
/// After so many refused proofs or logins from one address, no more are checked from there until the first one is
/// forgotten. A node plugin whose proof is refused comes again every 15 s.
const REFUSED_MAX: u32 = 16;
/// How long it is remembered.
const REFUSED_WITHIN_NS: u64 = 60_000_000_000;
/// Addresses that are remembered.
const ADDRESSES_MAX: usize = 4096;

/// What was refused, by the address that it came from: since when (boot ns), and how many. Each proof cost a request to
/// the API server.
#[derive(Default)]
pub(crate) struct Refused(Mutex<BTreeMap<IpAddr, (u64, u32)>>);

impl Refused {
    /// Whether an address has sent so many that its next one has to wait.
    pub(crate) fn are_many(&self, from: IpAddr, now: u64) -> bool {
        let lately = |since: u64| now.saturating_sub(since) < REFUSED_WITHIN_NS;
        self.0.lock().get(&from).is_some_and(|(since, count)| *count >= REFUSED_MAX && lately(*since))
    }

    pub(crate) fn note(&self, from: IpAddr, now: u64) {
        let mut all = self.0.lock();
        all.retain(|_, (since, _)| now.saturating_sub(*since) < REFUSED_WITHIN_NS);
        if all.len() < ADDRESSES_MAX || all.contains_key(&from) {
            all.entry(from).or_insert((now, 0)).1 += 1;
        }
    }
}

/// Says from which node a proof is. In Kubernetes the API server does.
#[async_trait]
pub trait NodeProofs: Send + Sync + 'static {
    /// The name of the node.
    ///
    /// # Errors
    /// Unauthenticated: the proof is no good, and why. Unavailable: it could not be checked.
    async fn node_of(&self, proof: &str) -> Result<String, MasterRefusal>;
}

/// What a master has for it.
pub(crate) struct Access {
    pub(crate) proofs: OnceLock<Arc<dyn NodeProofs>>,
    pub(crate) checks: Semaphore,
    pub(crate) refused: Refused,
    /// Logins to the masters' page.
    pub(crate) logins: Refused,
    /// Only a master that is a process of its own has one.
    pub(crate) audit: OnceLock<Audit>,
}

impl Default for Access {
    fn default() -> Access {
        Access {
            proofs: OnceLock::new(),
            checks: Semaphore::new(PROOFS_AT_ONCE),
            refused: Refused::default(),
            logins: Refused::default(),
            audit: OnceLock::new(),
        }
    }
}
