//! A scripted cluster behind the `Transport` trait: three masters, three metanodes, two partitions.

use async_trait::async_trait;
use fusefs_meta_client::{CallError, Components, EventStream, MapStream, MetaClient, MetaSettings, Strict, Transport};
use fusefs_types::{
    Attr, Clock, ClusterId, FileKind, FsError, Hlc, Incarnation, Ino, KeyRange, MountId, Name, NodeId, PartitionId,
    ReplicaId, Rng, SessionId, StoreId, Time, Token, VolumeId,
    cluster::*,
    ids::OpId,
    ops::*,
    problems::NO_QUORUM,
    stream::{ClientEvent, ServerBody, ServerEvent},
    txn::{PartReply, TxnMessage},
    write_behind::{WriteBehindBatch, WriteBehindReply},
};
use futures::StreamExt;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};
use tokio::{sync::mpsc, time::Instant};
use tokio_stream::wrappers::ReceiverStream;

pub const MASTERS: [&str; 3] = ["m1:1", "m2:1", "m3:1"];
pub const NODES: [&str; 3] = ["n1:1", "n2:1", "n3:1"];

/// What a metanode does with the next call.
#[derive(Clone, Debug)]
pub enum Act {
    /// Executes, but the reply never arrives.
    LoseReply,
    /// Never replies and executes nothing.
    Hang,
    Refuse(Refusal),
    /// Has too much of this client under way to look at the call.
    Full,
}

#[derive(Default)]
pub struct State {
    /// Reason why an address cannot be reached.
    pub down: BTreeMap<String, String>,
    pub master_leader: Option<String>,
    /// Followers name this one.
    pub master_hint: Option<String>,
    /// Followers forward calls to the leading master instead, as real ones do. A request for maps learns who leads.
    pub forwards: bool,
    /// Masters that are there reach no majority of the others.
    pub lonely: bool,
    pub leaders: BTreeMap<PartitionId, String>,
    /// NotLeader replies carry the leader.
    pub hints: bool,
    pub map: VolumeMap,
    pub script: BTreeMap<String, VecDeque<Act>>,
    pub renewals_fail: Option<FsError>,
    pub renewals: u32,
    /// Faults that came with the last renewal.
    pub told: Vec<Fault>,
    /// What a renewal says of the volume's space.
    pub space: Option<VolumeSpace>,
    pub master_calls: Vec<String>,
    /// Masters that refuse every credential.
    pub refusing: BTreeSet<String>,
    /// Credentials that masters take; None = each.
    pub good: Option<Vec<bytes::Bytes>>,
    /// The secret that a session gets when it is opened or renewed. Empty = the first one.
    pub secret: bytes::Bytes,
    /// Calls that masters got, also those that they refused.
    pub asked: u32,
    /// Generation of the map that metanodes name in their replies to writes.
    pub named: u64,
    /// Feature level that they name.
    pub level: u32,
    /// Everything that reached a metanode: (address, envelope, name).
    pub seen: Vec<(String, Envelope, &'static str)>,
    pub executed: BTreeMap<OpId, u32>,
    /// Highest sequence number that a partition has applied of this client's write-behind operations.
    pub marks: BTreeMap<PartitionId, u64>,
    /// Each batch that reached a leader, with what it opened.
    pub batches: Vec<(WriteBehindBatch, Vec<Ino>)>,
    pub too_old: Vec<OpId>,
    pub events: BTreeMap<String, mpsc::Sender<Result<ServerEvent, CallError>>>,
    pub opened_streams: u32,
    /// Metanodes reach the masters, also when clients do not.
    pub passes: bool,
    /// Envelopes of calls for the masters that metanodes got.
    pub passed: Vec<Envelope>,
    /// Through which metanode the stream of another one goes.
    pub around: BTreeMap<String, String>,
    /// Streams of maps from the leading master; they end with this list. None = it gives none.
    pub watched: Option<Vec<MapSender>>,
    /// Renewals ask for the mount's credential.
    pub wants_token: bool,
}

type MapSender = mpsc::Sender<Result<Result<VolumeMap, MasterRefusal>, CallError>>;

fn refuse(error: FsError) -> MasterRefusal {
    MasterRefusal { error, message: "refused".into(), leader: None, cause: None }
}

impl State {
    /// The reply of the leading master.
    fn lead(&mut self, call: &MasterCall) -> Result<MasterReply, MasterRefusal> {
        self.master_calls.push(format!("{call:?}").chars().take_while(|c| c.is_alphanumeric()).collect());
        match call {
            MasterCall::OpenSession(r) if r.volume != "v" => Err(refuse(FsError::NotFound)),
            MasterCall::OpenSession(_) => {
                let mut grant = grant(self.map.clone());
                if !self.secret.is_empty() {
                    grant.secret = self.secret.clone();
                }
                Ok(MasterReply::Session(Box::new(grant)))
            }
            MasterCall::RenewSession(_, _, faults) => {
                self.renewals += 1;
                self.told = faults.clone();
                match self.renewals_fail {
                    Some(error) => Err(refuse(error)),
                    None => Ok(MasterReply::Lease(LeaseGrant {
                        ms: 20_000,
                        map_generation: self.map.generation,
                        space: self.space,
                        secret: self.secret.clone(),
                        wants_token: self.wants_token,
                        upload_tag: String::new(),
                        wants_store_access: false,
                    })),
                }
            }
            MasterCall::GetMap(_) => Ok(MasterReply::Map(self.map.clone())),
            MasterCall::CloseSession(..) => Ok(MasterReply::Ok),
            _ => Err(refuse(FsError::Invalid)),
        }
    }
}

pub struct Fake(pub Mutex<State>);

impl Fake {
    pub fn new() -> Arc<Fake> {
        let mut state = State { hints: true, map: map(1), level: fusefs_types::ops::FLOOR_LEVEL, ..State::default() };
        state.master_leader = Some(MASTERS[2].into());
        state.leaders = [(PartitionId(1), NODES[0].to_owned()), (PartitionId(2), NODES[1].to_owned())].into();
        Arc::new(Fake(Mutex::new(state)))
    }
    pub fn with<T>(&self, f: impl FnOnce(&mut State) -> T) -> T {
        f(&mut self.0.lock())
    }
    pub fn script(&self, addr: &str, act: Act) {
        self.with(|s| s.script.entry(addr.into()).or_default().push_back(act));
    }

    /// Waits for ever if the script says so.
    async fn arrive(&self, addr: &str, envelope: &Envelope, name: &'static str) -> Result<Option<Act>, CallError> {
        let act = self.with(|s| {
            if let Some(why) = s.down.get(addr) {
                return Err(CallError::unsent(why.clone()));
            }
            s.seen.push((addr.into(), envelope.clone(), name));
            Ok(s.script.get_mut(addr).and_then(VecDeque::pop_front))
        })?;
        tokio::time::sleep_until(Instant::now() + Duration::from_micros(300)).await;
        if matches!(act, Some(Act::Hang)) {
            std::future::pending::<()>().await;
        }
        if matches!(act, Some(Act::Full)) {
            return Err(CallError { error: FsError::Overloaded, ..CallError::lost("too many requests") });
        }
        Ok(act)
    }

    fn owner(&self, addr: &str, key: fusefs_types::RangeKey, generation: u64) -> Result<PartitionId, Refusal> {
        self.with(|s| {
            let owner = s.map.partitions.iter().find(|p| p.ranges.iter().any(|r| r.contains(key))).unwrap();
            if generation < s.map.generation {
                return Err(Refusal { map_generation: s.map.generation, ..FsError::WrongRange.into() });
            }
            match s.leaders.get(&owner.id) {
                Some(l) if l == addr => Ok(owner.id),
                l => Err(Refusal { leader: l.cloned().filter(|_| s.hints), ..FsError::NotLeader.into() }),
            }
        })
    }
}

pub fn map(generation: u64) -> VolumeMap {
    let member = |p: u64, i: usize| Member {
        replica: ReplicaId(p * 10 + i as u64),
        node: NodeId(i as u128 + 1),
        addr: NODES[i].into(),
    };
    let partition = |id: u64, from, to| PartitionInfo {
        id: PartitionId(id),
        volume: VolumeId(5),
        ranges: vec![KeyRange::inos(from, to)],
        members: (0..3).map(|i| member(id, i)).collect(),
        leader: None,
    };
    VolumeMap { volume: VolumeId(5), generation, partitions: vec![partition(1, 1, 1000), partition(2, 1000, 2000)] }
}

pub fn attr(ino: Ino) -> Attr {
    Attr {
        ino,
        kind: FileKind::Regular,
        mode: 0o644,
        uid: 0,
        gid: 0,
        nlink: 1,
        rdev: 0,
        size: 0,
        allocated: 0,
        atime: Time(0),
        mtime: Time(0),
        ctime: Time(0),
        btime: Time(0),
        change: Hlc(0),
        trunc_seq: 0,
        flags: 0,
        project: 0,
        parent: Ino(0),
        has_xattr: false,
    }
}

fn grant(map: VolumeMap) -> SessionGrant {
    SessionGrant {
        cluster: ClusterId(9),
        session: SessionId(77),
        token: Token { attach: 0, incarnation: Incarnation(1) },
        secret: bytes::Bytes::from_static(b"session secret"),
        lease_ms: 20_000,
        volume: VolumeRecord {
            id: VolumeId(5),
            name: "v".into(),
            state: VolumeState::Ready,
            store: StoreId(1),
            capacity: 0,
            inodes: 0,
            replicas: 3,
            missing: 0,
            backup: Default::default(),
            hash_key: [0; 16],
            redundancy: String::new(),
            labels: vec![],
            usage: PartitionUsage::default(),
        },
        map,
        store: StoreRecord {
            id: StoreId(1),
            name: "s".into(),
            kind: StoreKind::Memory,
            endpoint: String::new(),
            region: String::new(),
            bucket: String::new(),
            prefix: String::new(),
            path_style: false,
            credential: String::new(),
            probe: vec![],
        },
        credentials: StoreCredentials::default(),
        root: Ino::ROOT,
        credit: (u64::MAX, u64::MAX),
    }
}

#[async_trait]
impl Transport for Fake {
    async fn write(&self, addr: &str, envelope: Envelope, write: &Write) -> Result<Reply<WriteReply>, CallError> {
        let act = self.arrive(addr, &envelope, write.name()).await?;
        let (hlc, map_generation, level) = self.with(|s| (Hlc(s.seen.len() as u64), s.named, s.level));
        let head = ReplyHead { hlc, map_generation, level, ..ReplyHead::default() };
        if let Some(Act::Refuse(r)) = act {
            return Ok(Reply { head, result: Err(r) });
        }
        if let Err(r) = self.owner(addr, write.route(), envelope.map_generation) {
            return Ok(Reply { head, result: Err(r) });
        }
        let op = envelope.op.unwrap();
        if self.with(|s| s.too_old.contains(&op)) {
            return Ok(Reply { head, result: Err(FsError::TooOld.into()) });
        }
        self.with(|s| *s.executed.entry(op).or_default() += 1);
        if matches!(act, Some(Act::LoseReply)) {
            return Err(CallError::lost("connection reset"));
        }
        Ok(Reply { head, result: Ok(WriteReply::Attr(attr(write.route().ino))) })
    }

    async fn read(
        &self,
        addr: &str,
        envelope: Envelope,
        partition: PartitionId,
        read: &Read,
    ) -> Result<Reply<ReadReply>, CallError> {
        let act = self.arrive(addr, &envelope, read.name()).await?;
        let head = ReplyHead { level: self.with(|s| s.level), ..ReplyHead::default() };
        if let Some(Act::Refuse(r)) = act {
            return Ok(Reply { head, result: Err(r) });
        }
        if matches!(read, Read::StatFs) {
            let leads = self.with(|s| s.leaders.get(&partition).is_some_and(|l| l == addr));
            let usage = PartitionUsage { inodes: partition.0 * 100, ..PartitionUsage::default() };
            let result = if leads { Ok(ReadReply::StatFs(usage)) } else { Err(FsError::NotLeader.into()) };
            return Ok(Reply { head, result });
        }
        let owner = self.owner(addr, read.route(), envelope.map_generation);
        Ok(Reply { head, result: owner.map(|_| ReadReply::Attr(attr(read.route().ino))) })
    }

    async fn write_behind(
        &self,
        addr: &str,
        envelope: Envelope,
        partition: PartitionId,
        batch: &WriteBehindBatch,
        opened: &[Ino],
    ) -> Result<Reply<WriteBehindReply>, CallError> {
        let act = self.arrive(addr, &envelope, "answered").await?;
        let head = ReplyHead::default();
        if let Some(Act::Refuse(r)) = act {
            return Ok(Reply { head, result: Err(r) });
        }
        let result = self.with(|s| {
            let leader = s.leaders.get(&partition).cloned();
            if leader.as_deref() != Some(addr) {
                return Err(Refusal { leader: leader.filter(|_| s.hints), ..FsError::NotLeader.into() });
            }
            s.batches.push((batch.clone(), opened.to_vec()));
            let watermark = s.marks.entry(partition).or_default();
            *watermark = (batch.first + batch.ops.len() as u64).saturating_sub(1).max(*watermark);
            Ok(WriteBehindReply { watermark: *watermark, ..WriteBehindReply::default() })
        });
        if matches!(act, Some(Act::LoseReply)) {
            return Err(CallError::lost("connection reset"));
        }
        Ok(Reply { head, result })
    }

    async fn node(&self, _: &str, _: Envelope, _: &NodeCall) -> Result<Reply<NodeReply>, CallError> {
        Err(CallError::lost("not part of these tests"))
    }
    async fn peer(&self, _: &str, _: Envelope, _: &TxnMessage) -> Result<Reply<PartReply>, CallError> {
        Err(CallError::lost("not part of these tests"))
    }

    async fn master(
        &self,
        addr: &str,
        envelope: Envelope,
        call: &MasterCall,
    ) -> Result<Result<MasterReply, MasterRefusal>, CallError> {
        tokio::time::sleep_until(Instant::now() + Duration::from_micros(300)).await;
        self.with(|s| {
            if let Some(why) = s.down.get(addr) {
                return Err(CallError::unsent(why.clone()));
            }
            s.asked += 1;
            let unknown = s.good.as_ref().is_some_and(|good| !good.contains(&envelope.credential));
            if unknown || s.refusing.contains(addr) {
                return Ok(Err(refuse(FsError::Unauthenticated)));
            }
            if matches!(call, MasterCall::OwnFaults) {
                let text = "no quorum: start the others".into();
                let fault = Fault { key: NO_QUORUM.into(), subject: String::new(), text, for_ms: 0, job: None };
                return Ok(Ok(MasterReply::Faults(s.lonely.then_some(fault).into_iter().collect(), 0)));
            }
            if s.master_leader.as_deref() != Some(addr) && !(s.forwards && s.master_leader.is_some()) {
                let leader = s.master_hint.clone();
                return Ok(Err(MasterRefusal {
                    error: FsError::NotLeader,
                    message: "not the leader".into(),
                    leader,
                    cause: None,
                }));
            }
            Ok(s.lead(call))
        })
    }

    async fn pass_master(
        &self,
        addr: &str,
        envelope: Envelope,
        call: &MasterCall,
    ) -> Result<Result<MasterReply, MasterRefusal>, CallError> {
        tokio::time::sleep_until(Instant::now() + Duration::from_micros(300)).await;
        self.with(|s| {
            if let Some(why) = s.down.get(addr) {
                return Err(CallError::unsent(why.clone()));
            }
            s.passed.push(envelope);
            Ok(if s.passes { s.lead(call) } else { Err(refuse(FsError::Unavailable)) })
        })
    }

    async fn reaches(&self, addr: &str) -> bool {
        self.with(|s| !s.down.contains_key(addr))
    }

    async fn events(&self, addr: &str, envelope: Envelope) -> Result<EventStream, CallError> {
        if let Some(why) = self.with(|s| s.down.get(addr).cloned()) {
            return Err(CallError::unsent(why));
        }
        let (send, mut from_client) = mpsc::channel(16);
        let (to_client, receive) = mpsc::channel(16);
        let around = !envelope.relay.is_empty();
        let meant = if around { envelope.relay } else { addr.to_owned() };
        let _ = to_client.try_send(Ok(ServerEvent { id: 1, body: ServerBody::Hello }));
        self.with(|s| {
            s.around.remove(&meant);
            if around {
                s.around.insert(meant.clone(), addr.into());
            }
            s.events.insert(meant.clone(), to_client);
            s.opened_streams += 1;
        });
        let (addr, log) = (meant, CLIENT_EVENTS.with(Arc::clone));
        tokio::spawn(async move {
            while let Some(event) = from_client.recv().await {
                log.lock().push((addr.clone(), event));
            }
        });
        Ok(EventStream { send, receive: ReceiverStream::new(receive).boxed() })
    }

    async fn watch_map(&self, addr: &str, _: Envelope, _: VolumeId) -> Result<MapStream, CallError> {
        self.with(|s| {
            let (leads, lives) = (s.master_leader.as_deref() == Some(addr), !s.down.contains_key(addr));
            if s.forwards && lives && !leads {
                let refusal = MasterRefusal { leader: s.master_leader.clone(), ..refuse(FsError::NotLeader) };
                let told: Result<Result<VolumeMap, _>, CallError> = Ok(Err(refusal));
                return Ok(futures::stream::iter([told]).boxed());
            }
            let leads = leads && lives;
            let Some(watched) = s.watched.as_mut().filter(|_| leads) else {
                return Err(CallError::lost("no stream here: maps are fetched"));
            };
            let (send, receive) = mpsc::channel(1);
            let _ = send.try_send(Ok(Ok(s.map.clone())));
            watched.push(send);
            Ok(ReceiverStream::new(receive).boxed())
        })
    }
}

type Log = Arc<Mutex<Vec<(String, ClientEvent)>>>;

thread_local! {
    /// Events that clients of this test sent (one thread per test).
    pub static CLIENT_EVENTS: Log = Log::default();
}

/// Follows paused time; `suspend` adds what only CLOCK_BOOTTIME counts.
pub struct TestClock {
    start: Instant,
    suspended: Mutex<Duration>,
}

impl TestClock {
    pub fn new() -> Arc<TestClock> {
        Arc::new(TestClock { start: Instant::now(), suspended: Mutex::default() })
    }
    pub fn suspend(&self, d: Duration) {
        *self.suspended.lock() += d;
    }
}

impl Clock for TestClock {
    fn wall_ns(&self) -> u64 {
        1_700_000_000_000_000_000 + self.boot_ns()
    }
    fn boot_ns(&self) -> u64 {
        (self.start.elapsed() + *self.suspended.lock()).as_nanos() as u64
    }
}

/// SplitMix64.
pub struct TestRng(Mutex<u64>);

impl Rng for TestRng {
    fn next_u64(&self) -> u64 {
        let mut state = self.0.lock();
        *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (*state ^ (*state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z ^ (z >> 27)
    }
}

pub fn components(fake: &Arc<Fake>, clock: &Arc<TestClock>) -> Components {
    Components {
        transport: Arc::new(Strict(fake.clone())),
        clock: clock.clone(),
        rng: Arc::new(TestRng(Mutex::new(1))),
    }
}

pub fn settings() -> MetaSettings {
    let settings = MetaSettings::new(
        MASTERS.iter().map(|m| (*m).to_owned()).collect(),
        bytes::Bytes::from_static(b"cluster token"),
    );
    MetaSettings { ack_hold: Duration::ZERO, ..settings }
}

pub fn request(volume: &str) -> SessionRequest {
    SessionRequest {
        volume: volume.into(),
        mount: MountId(3),
        session: SessionId(0),
        token: Token { attach: 0, incarnation: Incarnation(1) },
        client: "test".into(),
        read_only: false,
    }
}

pub async fn connect(fake: &Arc<Fake>) -> Arc<MetaClient> {
    MetaClient::connect(settings(), components(fake, &TestClock::new()), request("v")).await.unwrap()
}

pub fn chmod(ino: u64) -> Write {
    Write::SetAttr(SetAttr { ino: Ino(ino), mode: Some(0o600), ..SetAttr::default() })
}

pub fn lookup(ino: u64) -> Read {
    Read::Lookup { parent: Ino(ino), name: Name::new("x").unwrap(), lease: false }
}
