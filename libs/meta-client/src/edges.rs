//! Servers that cannot be reached from here, though others may reach them. A request that gets no reply says little:
//! it may wait for a lock or a slow disk. So the client probes the address meanwhile, with a connection of its own.

use crate::transport::{CallError, Transport};
use fusefs_types::problems::{EDGE_METANODE, Problems};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::time::Instant;

/// When a request has had no reply for so long, its client probes the server.
const LOOK_AFTER: Duration = Duration::from_millis(500);
/// How long a server may take to show itself: longer than the second after which TCP sends a lost first packet again.
/// Together with [`LOOK_AFTER`] it is less than two seconds: a metanode sends a heartbeat every second, and masters
/// call it dead after three.
pub(crate) const SHOW: Duration = Duration::from_millis(1_300);
/// After so long without a reply it is known whether the server can be reached.
pub(crate) const KNOWN_AFTER: Duration = Duration::from_millis(1_900);
/// A look counts for so long, for all requests that wait for the same server.
const COUNTS: Duration = Duration::from_millis(500);
/// A server that could not be reached is looked for again after so long.
pub(crate) const AGAIN: Duration = Duration::from_secs(1);
/// A metanode that cannot be reached for so long is a fault of the mount. A second earlier the masters know whether it
/// is dead.
const REPORT: Duration = Duration::from_secs(4);
const CUT_TEXT: &str = "cannot reach this metanode; others relay its requests. Check the network between the two";

/// What a look found.
#[derive(Clone, Copy)]
struct Look {
    /// When it ended.
    at: Instant,
    /// Since when all looks were in vain; None = the server showed itself.
    cut: Option<Instant>,
}

/// One address.
#[derive(Default)]
struct ServerReach {
    last: Mutex<Option<Look>>,
    /// One look at a time; requests that wait for it share its result.
    looking: tokio::sync::Mutex<()>,
}

/// All addresses that were looked at.
pub(crate) struct Edges {
    all: Mutex<BTreeMap<String, Arc<ServerReach>>>,
    /// Some server was out of reach at some time. Mostly that is false, which spares each request a search.
    any_cut: AtomicBool,
    /// Addresses of the metanodes, in order.
    metanodes: Mutex<Vec<String>>,
    /// Where to note metanodes that cannot be reached.
    problems: Option<Problems>,
}

impl Edges {
    pub(crate) fn new(problems: Option<Problems>) -> Arc<Edges> {
        let (all, metanodes) = (Mutex::default(), Mutex::default());
        Arc::new(Edges { all, any_cut: AtomicBool::new(false), metanodes, problems })
    }

    /// Takes the metanodes from now on, in order, and forgets what is known of others than these and the masters.
    pub(crate) fn keep(&self, metanodes: &[String], masters: &[String]) {
        *self.metanodes.lock() = metanodes.to_vec();
        self.all.lock().retain(|addr, _| {
            let stays = metanodes.binary_search(addr).is_ok() || masters.contains(addr);
            if let Some(problems) = self.problems.as_ref().filter(|_| !stays) {
                problems.clear(EDGE_METANODE, addr);
            }
            stays
        });
    }

    fn edge(&self, addr: &str) -> Arc<ServerReach> {
        self.all.lock().entry(addr.to_owned()).or_default().clone()
    }

    /// Whether the server at this address can be reached: one connection, at most [`SHOW`].
    pub(crate) async fn reaches(&self, transport: &dyn Transport, addr: &str) -> bool {
        self.look(&self.edge(addr), transport, addr).await
    }

    /// Starts a look in the background, unless one is under way.
    pub(crate) fn glance(self: &Arc<Self>, transport: &Arc<dyn Transport>, addr: &str) {
        let edge = self.edge(addr);
        if edge.looking.try_lock().is_ok() {
            let (edges, transport, addr) = (self.clone(), transport.clone(), addr.to_owned());
            tokio::spawn(async move { edges.look(&edge, &*transport, &addr).await });
        }
    }

    /// Whether the server could not be reached last time. Now and then this starts another look in the background.
    pub(crate) fn is_cut(self: &Arc<Self>, transport: &Arc<dyn Transport>, addr: &str) -> bool {
        if !self.any_cut.load(Ordering::Relaxed) {
            return false;
        }
        let Some(edge) = self.all.lock().get(addr).cloned() else { return false };
        let Some(Look { at, cut: Some(_) }) = *edge.last.lock() else { return false };
        if at.elapsed() >= AGAIN {
            self.glance(transport, addr);
        }
        true
    }

    async fn look(&self, edge: &Arc<ServerReach>, transport: &dyn Transport, addr: &str) -> bool {
        let _one = edge.looking.lock().await;
        let before = *edge.last.lock();
        if let Some(look) = before.filter(|look| look.at.elapsed() < COUNTS) {
            return look.cut.is_none();
        }
        let reached = tokio::time::timeout(SHOW, transport.reaches(addr)).await.unwrap_or(false);
        let since = before.and_then(|look| look.cut);
        let cut = (!reached).then(|| since.unwrap_or_else(Instant::now));
        *edge.last.lock() = Some(Look { at: Instant::now(), cut });
        self.any_cut.fetch_or(!reached, Ordering::Relaxed);
        match (since, reached) {
            (None, false) => {
                tracing::warn!(%addr, "this server cannot be reached; others are asked to pass requests on")
            }
            (Some(_), true) => tracing::info!(%addr, "this server can be reached again"),
            _ => {}
        }
        self.note(edge, addr, cut);
        reached
    }

    fn note(&self, edge: &Arc<ServerReach>, addr: &str, cut: Option<Instant>) {
        let is_metanode = || self.metanodes.lock().binary_search_by(|m| m.as_str().cmp(addr)).is_ok();
        let Some(problems) = self.problems.as_ref().filter(|_| is_metanode()) else { return };
        let all = self.all.lock();
        // A metanode that has left the map during the look is no matter of the mount any more.
        if all.get(addr).is_some_and(|known| Arc::ptr_eq(known, edge)) {
            let lasts = cut.is_some_and(|since| since.elapsed() >= REPORT);
            problems.note(EDGE_METANODE, addr, lasts.then(|| CUT_TEXT.into()));
        }
    }
}

/// Waits for a reply while the server can be reached: a partitioned server will not send one. `reached` probes it.
pub(crate) async fn patient<T, L: Future<Output = bool>>(
    limit: Duration,
    call: impl Future<Output = Result<T, CallError>>,
    reached: impl Fn() -> L,
) -> Result<T, CallError> {
    let (end, mut call, mut patience) = (Instant::now() + limit, pin!(call), LOOK_AFTER);
    loop {
        let left = end.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(CallError::lost("no answer in time"));
        }
        if let Ok(reply) = tokio::time::timeout(patience.min(left), &mut call).await {
            return reply;
        }
        patience *= 2;
        tokio::select! {
            biased;
            reply = &mut call => return reply,
            reached = reached() => if !reached {
                return Err(CallError::lost("the server cannot be reached"));
            },
        }
    }
}
