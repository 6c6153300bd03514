//! A seeded network in memory: delay, loss, duplication, cuts in one or both directions. Under a current-thread runtime
//! with paused time a seed replays.

use super::{NetError, PeerHandler, PeerNet, PeerReply, PeerRequest, codec};
use async_trait::async_trait;
use fusefs_types::{NodeId, cluster::Member, limits};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::time::Instant;

/// Behaviour of a [`MemNet`].
#[derive(Clone, Debug)]
pub struct MemNetSettings {
    /// Shortest one-way delay.
    pub delay_min: Duration,
    /// Longest one-way delay.
    pub delay_max: Duration,
    /// Lost messages per million, each way.
    pub loss_ppm: u32,
    /// Requests delivered twice, per million.
    pub duplicate_ppm: u32,
}

impl Default for MemNetSettings {
    fn default() -> Self {
        MemNetSettings {
            delay_min: Duration::from_micros(50),
            delay_max: Duration::from_micros(500),
            loss_ppm: 0,
            duplicate_ppm: 0,
        }
    }
}

struct MemNetState {
    rng: u64,
    settings: MemNetSettings,
    handlers: BTreeMap<NodeId, Weak<dyn PeerHandler>>,
    /// (from, to) pairs that lose everything.
    cut: BTreeSet<(NodeId, NodeId)>,
    /// Nodes at which no request arrives; replies to their own requests do.
    inbound_blocked: BTreeSet<NodeId>,
    /// Nodes whose replies are lost.
    mute: BTreeSet<NodeId>,
    /// Nodes behind a slow link: its bytes per second, and until when it is busy.
    narrow: BTreeMap<NodeId, (u64, Instant)>,
    delivered: u64,
    sent_bytes: u64,
}

/// The network. Clones share it.
#[derive(Clone)]
pub struct MemNet(Arc<Mutex<MemNetState>>);

impl MemNetState {
    fn next(&mut self) -> u64 {
        self.rng = self.rng.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.rng;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    fn chance(&mut self, ppm: u32) -> bool {
        ppm > 0 && self.next() % 1_000_000 < u64::from(ppm)
    }

    fn delay(&mut self) -> Duration {
        let (min, max) = (self.settings.delay_min, self.settings.delay_max.max(self.settings.delay_min));
        let spread = u64::try_from((max - min).as_nanos()).unwrap_or(0);
        min + Duration::from_nanos(if spread == 0 { 0 } else { self.next() % spread })
    }
}

impl MemNet {
    /// A network whose chances follow `seed`.
    #[must_use]
    pub fn new(seed: u64, settings: MemNetSettings) -> Self {
        MemNet(Arc::new(Mutex::new(MemNetState {
            rng: seed,
            settings,
            handlers: BTreeMap::new(),
            cut: BTreeSet::new(),
            inbound_blocked: BTreeSet::new(),
            mute: BTreeSet::new(),
            narrow: BTreeMap::new(),
            delivered: 0,
            sent_bytes: 0,
        })))
    }

    /// The sending side of one node.
    #[must_use]
    pub fn endpoint(&self, node: NodeId) -> Arc<dyn PeerNet> {
        Arc::new(MemEndpoint { net: self.clone(), node })
    }

    /// Connects the receiving side of a node; the newest registration counts.
    pub fn register(&self, node: NodeId, handler: &Arc<dyn PeerHandler>) {
        self.0.lock().handlers.insert(node, Arc::downgrade(handler));
    }

    /// Takes a node off the network (a dead process).
    pub fn unregister(&self, node: NodeId) {
        self.0.lock().handlers.remove(&node);
    }

    /// Loses everything from `from` to `to`; the other direction is untouched.
    pub fn cut(&self, from: NodeId, to: NodeId) {
        self.0.lock().cut.insert((from, to));
    }

    /// Cuts one node off from all others, both ways.
    pub fn isolate(&self, node: NodeId, others: &[NodeId]) {
        for other in others.iter().filter(|o| **o != node) {
            self.cut(node, *other);
            self.cut(*other, node);
        }
    }

    /// No request arrives at a node any more, while its own get replies: a firewall in front of its port.
    pub fn block_inbound(&self, node: NodeId) {
        self.0.lock().inbound_blocked.insert(node);
    }

    /// A node's replies are lost, while its own requests get replies.
    pub fn mute(&self, node: NodeId) {
        self.0.lock().mute.insert(node);
    }

    /// Requests to a node queue on one link of so many bytes per second, also those whose callers give up.
    pub fn narrow(&self, node: NodeId, bytes_per_s: u64) {
        self.0.lock().narrow.insert(node, (bytes_per_s.max(1), Instant::now()));
    }

    /// When a request of this size has passed the slow link to a node, if there is one.
    fn queue(&self, node: NodeId, bytes: usize) -> Option<Instant> {
        let mut st = self.0.lock();
        let (bytes_per_s, busy) = st.narrow.get_mut(&node)?;
        *busy = Instant::now().max(*busy) + Duration::from_micros(bytes as u64 * 1_000_000 / *bytes_per_s);
        Some(*busy)
    }

    /// Ends all cuts.
    pub fn heal(&self) {
        let mut st = self.0.lock();
        st.cut.clear();
        st.inbound_blocked.clear();
        st.mute.clear();
    }

    /// Changes delay, loss and duplication.
    pub fn set(&self, settings: MemNetSettings) {
        self.0.lock().settings = settings;
    }

    /// Requests delivered so far.
    #[must_use]
    pub fn delivered(&self) -> u64 {
        self.0.lock().delivered
    }

    /// Bytes of the requests sent so far, lost ones included.
    #[must_use]
    pub fn sent_bytes(&self) -> u64 {
        self.0.lock().sent_bytes
    }

    /// One way: `Some(delay)` when the message arrives.
    fn leg(&self, from: NodeId, to: NodeId) -> Option<Duration> {
        let mut st = self.0.lock();
        let delay = st.delay();
        let ppm = st.settings.loss_ppm;
        let lost = st.chance(ppm) || st.cut.contains(&(from, to));
        if lost { None } else { Some(delay) }
    }

    fn handler(&self, to: NodeId) -> Option<Arc<dyn PeerHandler>> {
        let mut st = self.0.lock();
        st.delivered += 1;
        st.handlers.get(&to).and_then(Weak::upgrade)
    }

    async fn deliver(&self, from: NodeId, to: NodeId, request: PeerRequest) -> Option<PeerReply> {
        let delay = self.leg(from, to).filter(|_| !self.0.lock().inbound_blocked.contains(&to))?;
        tokio::time::sleep_until(Instant::now() + delay).await;
        let handler = self.handler(to)?;
        let reply = handler.handle(from, request).await;
        let back = self.leg(to, from).filter(|_| !self.0.lock().mute.contains(&to))?;
        tokio::time::sleep_until(Instant::now() + back).await;
        // Through the wire encoding, so that the simulation exercises it.
        codec::decode_reply(codec::encode_reply(&reply)).ok()
    }
}

struct MemEndpoint {
    net: MemNet,
    node: NodeId,
}

#[async_trait]
impl PeerNet for MemEndpoint {
    async fn opens(&self, to: &Member) -> bool {
        let delay = {
            let mut st = self.net.0.lock();
            let cut = st.cut.contains(&(self.node, to.node)) || st.cut.contains(&(to.node, self.node));
            if cut || st.inbound_blocked.contains(&to.node) || st.mute.contains(&to.node) {
                return false;
            }
            st.delay()
        };
        tokio::time::sleep_until(Instant::now() + delay).await;
        true
    }

    async fn call(&self, to: &Member, request: PeerRequest) -> Result<PeerReply, NetError> {
        let bytes = codec::encode_request(&request);
        if bytes.len() > limits::GRPC_MESSAGE_BYTES_MAX {
            return Err(NetError(format!("a frame of {} bytes is above the limit", bytes.len())));
        }
        self.net.0.lock().sent_bytes += bytes.len() as u64;
        let copy =
            || codec::decode_request(request.group.0, request.to.0, bytes.clone()).map_err(|e| NetError(e.to_string()));
        let (net, from, node) = (self.net.clone(), self.node, to.node);
        if self.net.0.lock().handlers.get(&node).is_none_or(|h| h.strong_count() == 0) {
            // A dead process refuses the connection after one round trip.
            let delay = self.net.0.lock().delay();
            tokio::time::sleep_until(Instant::now() + delay).await;
            return Err(NetError("connection refused".into()));
        }
        let twice = {
            let mut st = self.net.0.lock();
            let ppm = st.settings.duplicate_ppm;
            st.chance(ppm)
        };
        if twice {
            let (net, request) = (net.clone(), copy()?);
            tokio::spawn(async move { net.deliver(from, node, request).await });
        }
        // The receiver finishes what it began even if the caller gives up.
        let (request, serving) = (copy()?, net);
        let passed = serving.queue(node, bytes.len());
        let served = tokio::spawn(async move {
            if let Some(at) = passed {
                tokio::time::sleep_until(at).await;
            }
            serving.deliver(from, node, request).await
        });
        match served.await {
            Ok(Some(reply)) => Ok(reply),
            // Lost: the caller's own timeout decides when to give up.
            _ => std::future::pending().await,
        }
    }
}
