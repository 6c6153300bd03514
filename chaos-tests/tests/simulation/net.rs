//! The network between clients, metanodes and masters: seeded delay, loss, repetition and cuts of plain calls. Raft has
//! its own ([`fusefs_raft_host::MemNet`]); the nemesis cuts both.

use crate::sim::{
    counts::SimCounts,
    env::{SimRng, pause_ms, pause_us},
    lock,
    master::{Master, secret},
    nodes::{Live, Nodes, Who, who},
    paused::PausedProcesses,
    sabotage::{self, Sabotage},
    volume::VOLUME,
};
use async_trait::async_trait;
use fusefs_meta_client::{CallError, EventStream, MapStream, Strict, Transport};
use fusefs_metanode::Metanode;
use fusefs_types::{
    FsError, FsResult, Ino, PartitionId, Rng, VolumeId,
    cluster::{MasterCall, MasterRefusal, MasterReply, NodeCall, NodeReply},
    ids::OpId,
    ops::{Envelope, Read, ReadReply, Refusal, Reply, ReplyHead, Write, WriteReply},
    txn::{PartReply, TxnMessage},
    write_behind::{WriteBehindBatch, WriteBehindReply},
};
use futures::{StreamExt, stream};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, OnceLock, Weak},
};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// What the network does to calls, in parts per million.
#[derive(Clone, Copy, Debug, Default)]
pub struct Weather {
    /// Lost messages, each way.
    pub loss_ppm: u64,
    /// Requests that arrive again.
    pub repeat_ppm: u64,
    /// Time within which they arrive again.
    pub late_ms: u64,
}

#[derive(Default)]
struct SimNetState {
    cut: BTreeSet<(Who, Who)>,
    /// Participants that no request reaches.
    inbound_blocked: BTreeSet<Who>,
    /// Participants whose replies are lost.
    mute: BTreeSet<Who>,
    weather: Weather,
    replies: BTreeMap<OpId, FsResult<WriteReply>>,
}

/// Real masters in place of the scripted ones. Clients get new maps from them only when they ask.
#[async_trait]
pub trait RealMasters: Send + Sync {
    /// Replies to a call that has arrived at the master with this address.
    async fn reply(&self, addr: &str, envelope: Envelope, call: MasterCall) -> Result<MasterReply, MasterRefusal>;
}

/// The network.
pub struct Net {
    /// The metanodes that run.
    pub nodes: Nodes,
    /// The processes that do not run for a time.
    pub paused: PausedProcesses,
    state: Mutex<SimNetState>,
    rng: Arc<SimRng>,
    /// What happened how often.
    pub counts: SimCounts,
    /// The scripted masters.
    pub master: Master,
    /// The real ones, if there are any.
    pub real: OnceLock<Weak<dyn RealMasters>>,
    /// The injected bug.
    pub sabotage: Sabotage,
    violations: Mutex<Vec<String>>,
}

enum Leg {
    Arrives(u64),
    Lost,
}

impl Net {
    /// A network whose chances follow `seed`.
    pub fn new(seed: u64, sabotage: Sabotage) -> Arc<Net> {
        Arc::new(Net {
            nodes: Nodes::default(),
            paused: PausedProcesses::default(),
            state: Mutex::default(),
            rng: SimRng::new(seed),
            counts: SimCounts::default(),
            master: Master::default(),
            real: OnceLock::new(),
            sabotage,
            violations: Mutex::default(),
        })
    }

    /// The transport of a participant; calls of a dead process go nowhere.
    pub fn endpoint(self: &Arc<Self>, me: Who, life: CancellationToken) -> Arc<dyn Transport> {
        let endpoint = Arc::new(SimEndpoint { net: self.clone(), me, life });
        Arc::new(Strict(sabotage::transport(self.sabotage, me, endpoint)))
    }

    /// The masters' reply to a call that has arrived.
    pub async fn ask_masters(&self, call: &MasterCall) -> Result<MasterReply, MasterRefusal> {
        self.master.handle(&self.nodes, self.sabotage, call).await
    }

    /// Loses everything from `from` to `to`.
    pub fn cut(&self, from: Who, to: Who) {
        lock(&self.state).cut.insert((from, to));
    }

    /// Loses all requests to `whom`, while its own get replies.
    pub fn block_inbound(&self, whom: Who) {
        lock(&self.state).inbound_blocked.insert(whom);
    }

    /// Loses all replies from `whom`, while its own requests get replies.
    pub fn mute(&self, whom: Who) {
        lock(&self.state).mute.insert(whom);
    }

    /// Ends all cuts.
    pub fn heal(&self) {
        let mut state = lock(&self.state);
        state.cut.clear();
        state.inbound_blocked.clear();
        state.mute.clear();
    }

    /// Whether nothing passes between the two, in one direction at least.
    pub fn parted(&self, from: Who, to: Who) -> bool {
        let state = lock(&self.state);
        let cut = state.cut.contains(&(from, to)) || state.cut.contains(&(to, from));
        cut || state.inbound_blocked.contains(&to) || state.mute.contains(&to)
    }

    fn either_is_paused(&self, one: Who, other: Who) -> bool {
        self.paused.has(one) || self.paused.has(other)
    }

    /// Waits until both ends of a connection run.
    async fn both_run(&self, one: Who, other: Who) {
        self.paused.running(one).await;
        self.paused.running(other).await;
    }

    /// The way of a request.
    fn there(&self, from: Who, to: Who) -> Leg {
        if lock(&self.state).inbound_blocked.contains(&to) { Leg::Lost } else { self.leg(from, to) }
    }

    /// The path of its reply.
    fn back(&self, from: Who, to: Who) -> Leg {
        if lock(&self.state).mute.contains(&from) { Leg::Lost } else { self.leg(from, to) }
    }

    /// Changes what happens to calls.
    pub fn set(&self, weather: Weather) {
        lock(&self.state).weather = weather;
    }

    /// Contradictions between the replies to one operation, and panics.
    pub fn violations(&self) -> Vec<String> {
        lock(&self.violations).clone()
    }

    /// Notes something that must never happen.
    pub fn violation(&self, what: String) {
        lock(&self.violations).push(what);
    }

    fn chance(&self, ppm: u64) -> bool {
        ppm > 0 && self.rng.next_u64() % 1_000_000 < ppm
    }

    fn leg(&self, from: Who, to: Who) -> Leg {
        let delay = 50 + self.rng.next_u64() % 1_500;
        let (cut, loss) = {
            let state = lock(&self.state);
            (state.cut.contains(&(from, to)), state.weather.loss_ppm)
        };
        if cut || self.chance(loss) {
            return Leg::Lost;
        }
        Leg::Arrives(delay)
    }

    /// Checks that an operation has one reply, however often it is sent (PROTOCOL 15).
    fn note(&self, op: OpId, result: &Result<WriteReply, Refusal>) {
        let result = match result {
            // It says how the delegation stands when it is sent.
            Ok(WriteReply::Delegated(_) | WriteReply::DelegatedEmpty(_)) => return,
            Ok(reply) => Ok(reply.clone()),
            // Stale may follow any reply, because the session has ended. An error that is no errno is not a reply.
            Err(r) if r.error.code() < 1000 && r.error != FsError::Stale => Err(r.error),
            Err(_) => return,
        };
        let mut state = lock(&self.state);
        match state.replies.get(&op) {
            None => {
                state.replies.insert(op, result);
            }
            Some(first) => {
                self.counts.add("dedupe hits");
                if *first != result {
                    self.violation(format!("{op:?} was answered {first:?} and later {result:?}"));
                }
            }
        }
    }
}

/// An open connection notices within this time that it is cut.
const KEEPALIVE_MS: u64 = 2_000;

/// Returns when an open connection breaks.
async fn broken((net, from, to): &(Arc<Net>, Who, Who)) {
    while !net.parted(*from, *to) && !net.either_is_paused(*from, *to) {
        pause_ms(KEEPALIVE_MS).await;
    }
}

/// The event stream of a metanode that is reached without a relay.
fn listen(core: &Arc<Metanode>, life: &CancellationToken, envelope: &Envelope) -> Result<EventStream, Refusal> {
    let opened = core.open_stream(envelope)?;
    let (send, mut from_client) = mpsc::channel::<fusefs_types::stream::ClientEvent>(16);
    let (replies, dying) = (opened.replies(), life.clone());
    tokio::spawn(async move {
        loop {
            tokio::select! {
                biased;
                () = dying.cancelled() => return,
                event = from_client.recv() => match event {
                    Some(event) => replies.take(event.body),
                    None => return,
                },
            }
        }
    });
    let receive = stream::unfold(opened, |mut opened| async move {
        let event = opened.events.recv().await?;
        Some((Ok(event), opened))
    });
    Ok(EventStream { send, receive: receive.boxed() })
}

/// One participant's transport.
pub struct SimEndpoint {
    net: Arc<Net>,
    me: Who,
    life: CancellationToken,
}

impl SimEndpoint {
    /// Checks that a request for a session has the session's secret, also when a metanode relays it. Real masters
    /// without a cluster token give none.
    fn vouch(&self, envelope: &Envelope) {
        let session = envelope.session;
        if session.0 == 0 || self.net.real.get().is_some() {
            return;
        }
        if matches!(self.me, Who::Node(_)) {
            self.net.counts.add("requests of clients that were passed on");
        }
        if envelope.credential != secret(session) {
            self.net.violation(format!("{:?} speaks for session {session} without its secret", self.me));
        }
    }

    /// A lost message: the caller sees a broken connection, or nothing until it gives up.
    async fn lost<T>(&self, what: &'static str) -> Result<T, CallError> {
        self.net.counts.add(what);
        if self.net.rng.next_u64().is_multiple_of(4) {
            return std::future::pending().await;
        }
        pause_us(1_000 + self.net.rng.next_u64() % 200_000).await;
        Err(CallError::lost("connection reset"))
    }

    async fn call<T, F, R>(&self, addr: &str, run: R) -> Result<Reply<T>, CallError>
    where
        T: Send + 'static,
        F: Future<Output = Reply<T>> + Send + 'static,
        R: Fn(Live) -> F + Send + Sync + Clone + 'static,
    {
        if self.life.is_cancelled() {
            return std::future::pending().await;
        }
        self.net.paused.running(self.me).await;
        let to = who(addr);
        match self.net.there(self.me, to) {
            Leg::Lost => return self.lost("requests lost").await,
            Leg::Arrives(us) => pause_us(us).await,
        }
        let Who::Node(node) = to else { return Err(CallError::unsent("no such node")) };
        let Some(live) = self.net.nodes.live(node) else { return Err(CallError::unsent("connection refused")) };
        let Weather { repeat_ppm, late_ms, .. } = lock(&self.net.state).weather;
        if self.net.chance(repeat_ppm) {
            self.net.counts.add("requests repeated");
            let late = self.net.rng.next_u64() % (late_ms * 1000).max(1);
            let (net, run) = (self.net.clone(), run.clone());
            tokio::spawn(async move {
                pause_us(late).await;
                net.paused.running(to).await;
                if let Some(live) = net.nodes.live(node) {
                    let _ = run(live).await;
                }
            });
        }
        // The receiver finishes what it began even if the caller gives up.
        let (paused, serves) = (self.net.paused.clone(), run(live.clone()));
        let served = tokio::spawn(async move {
            paused.running(to).await;
            serves.await
        });
        let result = tokio::select! {
            biased;
            () = live.life.cancelled() => return Err(CallError::lost("the process died")),
            served = served => served,
        };
        let reply = result.map_err(|e| {
            if e.is_panic() {
                self.net.violation(format!("panic in a metanode: {e}"));
            }
            CallError::lost("the server failed")
        })?;
        self.net.both_run(to, self.me).await;
        match self.net.back(to, self.me) {
            Leg::Lost => self.lost("replies lost").await,
            Leg::Arrives(us) => {
                pause_us(us).await;
                Ok(reply)
            }
        }
    }
}

#[async_trait]
impl Transport for SimEndpoint {
    async fn write(&self, addr: &str, envelope: Envelope, write: &Write) -> Result<Reply<WriteReply>, CallError> {
        self.vouch(&envelope);
        let (net, write) = (self.net.clone(), write.clone());
        self.call(addr, move |live| {
            let (net, envelope, write) = (net.clone(), envelope.clone(), write.clone());
            async move {
                let op = envelope.op;
                let reply = live.core.serve_write(envelope, write).await;
                if let Some(op) = op.filter(|_| !live.life.is_cancelled()) {
                    net.note(op, &reply.result);
                }
                reply
            }
        })
        .await
    }

    async fn read(
        &self,
        addr: &str,
        envelope: Envelope,
        partition: PartitionId,
        read: &Read,
    ) -> Result<Reply<ReadReply>, CallError> {
        self.vouch(&envelope);
        let read = read.clone();
        self.call(addr, move |live| {
            let (envelope, read) = (envelope.clone(), read.clone());
            async move { live.core.serve_read(envelope, partition, read).await }
        })
        .await
    }

    async fn write_behind(
        &self,
        addr: &str,
        envelope: Envelope,
        partition: PartitionId,
        batch: &WriteBehindBatch,
        opened: &[Ino],
    ) -> Result<Reply<WriteBehindReply>, CallError> {
        self.vouch(&envelope);
        let (batch, opened) = (batch.clone(), opened.to_vec());
        self.call(addr, move |live| {
            let (envelope, batch, opened) = (envelope.clone(), batch.clone(), opened.clone());
            async move { live.core.serve_write_behind(envelope, partition, batch, opened).await }
        })
        .await
    }

    async fn node(&self, addr: &str, envelope: Envelope, call: &NodeCall) -> Result<Reply<NodeReply>, CallError> {
        let call = call.clone();
        self.call(addr, move |live| {
            let (envelope, call) = (envelope.clone(), call.clone());
            async move { Reply { head: live.core.head(VOLUME), result: live.core.call(envelope, call).await } }
        })
        .await
    }

    async fn peer(&self, addr: &str, envelope: Envelope, message: &TxnMessage) -> Result<Reply<PartReply>, CallError> {
        let message = message.clone();
        self.call(addr, move |live| {
            let (envelope, message) = (envelope.clone(), message.clone());
            async move { live.core.serve_peer(envelope, message).await }
        })
        .await
    }

    async fn master(
        &self,
        addr: &str,
        envelope: Envelope,
        call: &MasterCall,
    ) -> Result<Result<MasterReply, MasterRefusal>, CallError> {
        self.vouch(&envelope);
        if self.life.is_cancelled() {
            return std::future::pending().await;
        }
        self.net.paused.running(self.me).await;
        match self.net.leg(self.me, Who::Master) {
            Leg::Lost => return self.lost("requests lost").await,
            Leg::Arrives(us) => pause_us(us).await,
        }
        let reply = match self.net.real.get().and_then(Weak::upgrade) {
            Some(masters) => masters.reply(addr, envelope, call.clone()).await,
            None => self.net.ask_masters(call).await,
        };
        match self.net.leg(Who::Master, self.me) {
            Leg::Lost => self.lost("replies lost").await,
            Leg::Arrives(us) => {
                pause_us(us).await;
                Ok(reply)
            }
        }
    }

    async fn pass_master(
        &self,
        addr: &str,
        envelope: Envelope,
        call: &MasterCall,
    ) -> Result<Result<MasterReply, MasterRefusal>, CallError> {
        self.vouch(&envelope);
        self.net.counts.add("calls for masters through a metanode");
        let call = call.clone();
        let passed = self.call(addr, move |live| {
            let (envelope, call) = (envelope.clone(), call.clone());
            async move {
                let reply = live.core.pass_master(&envelope, call).await;
                Reply { head: ReplyHead::default(), result: Ok(reply) }
            }
        });
        passed.await?.result.map_err(|r| CallError::lost(r.error.text()))
    }

    async fn reaches(&self, addr: &str) -> bool {
        let to = who(addr);
        self.net.both_run(self.me, to).await;
        for way in [self.net.there(self.me, to), self.net.back(to, self.me)] {
            match way {
                Leg::Lost => return std::future::pending().await,
                Leg::Arrives(us) => pause_us(us).await,
            }
        }
        match to {
            Who::Node(node) => self.net.nodes.live(node).is_some(),
            Who::Master | Who::Client(_) | Who::Store => true,
        }
    }

    async fn events(&self, addr: &str, envelope: Envelope) -> Result<EventStream, CallError> {
        self.vouch(&envelope);
        let refused = || CallError::unsent("connection refused");
        if self.net.either_is_paused(self.me, who(addr)) {
            return Err(refused());
        }
        let (Who::Node(node), Leg::Arrives(us)) = (who(addr), self.net.there(self.me, who(addr))) else {
            return Err(refused());
        };
        pause_us(us).await;
        let Live { core, life } = self.net.nodes.live(node).ok_or_else(refused)?;
        let EventStream { send, receive } = if envelope.relay.is_empty() {
            listen(&core, &life, &envelope).map_err(|_| refused())?
        } else {
            self.net.counts.add("event streams through another metanode");
            core.pass_stream(envelope).await.map_err(|_| refused())?
        };
        let wire = (self.net.clone(), self.me, who(addr));
        let receive = stream::unfold((receive, life, wire), |(mut receive, life, wire)| async move {
            tokio::select! {
                biased;
                () = life.cancelled() => None,
                () = broken(&wire) => None,
                event = async {
                    let event = receive.next().await;
                    wire.0.both_run(wire.1, wire.2).await;
                    event
                } => event.map(|e| (e, (receive, life, wire))),
            }
        });
        Ok(EventStream { send, receive: receive.boxed() })
    }

    async fn watch_map(&self, _: &str, _: Envelope, _: VolumeId) -> Result<MapStream, CallError> {
        let (map, wire) = (self.net.master.map(), (self.net.clone(), self.me, Who::Master));
        if self.net.real.get().is_some() || self.net.parted(self.me, Who::Master) {
            return Err(CallError::lost("connection reset"));
        }
        let end = stream::once(async move { broken(&wire).await }).filter_map(|()| std::future::ready(None));
        Ok(stream::once(async move { Ok(Ok(map)) }).chain(end).boxed())
    }
}
