//! Three masters and the sessions that they keep: the real service on the real log. No call reaches the leading master
//! for longer than a silent session lives. Living clients keep their sessions all the same. A client that was fenced
//! keeps no session alive, however often metanodes report it.

use crate::sim::{
    SimOutcome,
    env::{SimClock, SimRng, pause_ms},
    lock,
    masters::{MASTERS, Masters, peers},
    sabotage::Sabotage,
    volume::store,
};
use async_trait::async_trait;
use fusefs_cluster_state::{ClusterCommand, ClusterOutcome as Applied, command::CreateVolume};
use fusefs_master::{
    Core, MasterSettings, Outside, Unreachable,
    replication::{
        log::{Log, view},
        raft::master_node,
    },
};
use fusefs_types::{
    FsError, Incarnation, MountId, NodeId, SessionId, Token,
    cluster::{
        Heartbeat, MasterCall, MasterRefusal, MasterReply, NodeCall, NodeRecord, NodeReply, SessionRequest,
        StoreRecord, VolumeSpec,
    },
    ops::{Envelope, Refusal},
};
use std::sync::{Arc, Mutex};
use tokio::time::Instant;

/// The masters end a session of which they have received no sign for so long.
const TTL_MS: u64 = 30_000;
/// How long no call reaches the leading master.
const UNREACHABLE_MS: u64 = TTL_MS + 15_000;
/// Time between two renewals of a client.
const RENEW_MS: u64 = 5_000;
/// Time between two reports of a metanode.
const REPORT_MS: u64 = 1_000;
/// Longest wait for one master.
const DEADLINE_MS: u32 = 3_000;
/// Mounts whose clients live.
const LIVING: u128 = 4;
const VOLUME: &str = "sim";
/// The metanode.
const NODE: NodeId = NodeId(100);
/// Tokens of a mount's first client process and of its successor.
const FIRST: Token = Token { attach: 0, incarnation: Incarnation(1) };
const SECOND: Token = Token { attach: 0, incarnation: Incarnation(2) };

/// Plays one seed.
pub async fn play(seed: u64, sabotage: Sabotage) -> Result<SimOutcome, String> {
    let masters = Masters::new(seed, false, sabotage);
    let cluster = SimCluster { masters, services: Arc::default(), rng: SimRng::new(seed ^ 0x5e55), sabotage };
    let result = cluster.history().await;
    lock(&cluster.services.cores).clear();
    (0..MASTERS).for_each(|i| cluster.masters.kill(i));
    result?;
    let outcome = SimOutcome::default();
    outcome.counts.merge(&cluster.masters.counts);
    Ok(outcome)
}

/// The masters' services, as clients, metanodes and other masters reach them.
#[derive(Default)]
struct Services {
    cores: Mutex<Vec<Arc<Core>>>,
    /// A master that no call reaches.
    inbound_blocked: Mutex<Option<usize>>,
}

impl Services {
    fn core(&self, i: usize) -> Option<Arc<Core>> {
        let inbound_blocked = *lock(&self.inbound_blocked) == Some(i);
        lock(&self.cores).get(i).filter(|_| !inbound_blocked).cloned()
    }

    /// Asks one master after the other, as clients and metanodes do.
    async fn ask(&self, call: MasterCall) -> Result<MasterReply, MasterRefusal> {
        let message = "no master can be reached".into();
        let mut last = MasterRefusal { error: FsError::Unavailable, message, leader: None, cause: None };
        for core in (0..MASTERS).filter_map(|i| self.core(i)) {
            let envelope = Envelope {
                deadline_ms: DEADLINE_MS,
                feature_level: fusefs_types::ops::FEATURE_LEVEL,
                ..Envelope::default()
            };
            match core.call(envelope, call.clone(), 0).await {
                Err(refusal) if refusal.error == FsError::Unavailable => last = refusal,
                reply => return reply,
            }
        }
        Err(last)
    }
}

#[async_trait]
impl Outside for Services {
    /// The metanode carries out every order.
    async fn node(&self, _: &str, _: Envelope, call: NodeCall) -> Result<Result<NodeReply, Refusal>, Unreachable> {
        Ok(Ok(match call {
            NodeCall::Digest(_) => NodeReply::Digest(1, 1),
            NodeCall::ListObjects(..) => NodeReply::Objects(Vec::new()),
            _ => NodeReply::Ok,
        }))
    }

    async fn master(
        &self,
        addr: &str,
        envelope: Envelope,
        call: MasterCall,
    ) -> Result<Result<MasterReply, MasterRefusal>, Unreachable> {
        let core = peers().iter().position(|peer| peer == addr).and_then(|i| self.core(i));
        match core {
            Some(core) => Ok(core.call(envelope, call, 1).await),
            None => Err(Unreachable(format!("{addr} cannot be reached"))),
        }
    }
}

struct SimCluster {
    masters: Masters,
    services: Arc<Services>,
    rng: Arc<SimRng>,
    sabotage: Sabotage,
}

impl SimCluster {
    async fn history(&self) -> Result<(), String> {
        self.masters.found().await?;
        for (i, addr) in peers().into_iter().enumerate() {
            let log = self.masters.log(i).ok_or("a master has ended")?;
            let settings =
                MasterSettings { advertise: addr, session_ttl_ms: TTL_MS, ..MasterSettings::new("/nowhere") };
            let (clock, rng) = (SimClock::new(Instant::now(), 0), SimRng::new(self.rng.below(u64::MAX)));
            let core = Core::new(settings, Default::default(), log, self.services.clone(), clock, rng);
            tokio::spawn(core.clone().reconcile()); // ends with the seed's runtime
            lock(&self.services.cores).push(core);
        }
        self.volume().await?;
        let mut living = Vec::new();
        for mount in 1..=LIVING {
            living.push(self.session(mount, SessionId(0), FIRST).await?);
        }
        // A client is cut off from the masters; another one takes its mount over, and dies at once.
        let fenced = self.session(LIVING + 1, SessionId(0), FIRST).await?;
        self.session(LIVING + 2, fenced, SECOND).await?;
        tokio::select! {
            biased;
            Err(why) = self.live(&living) => Err(why),
            Err(why) = self.report(fenced) => Err(why),
            verdict = self.block_inbound(&living, fenced) => verdict,
        }
    }

    async fn commit(&self, command: ClusterCommand) -> Result<Applied, String> {
        for _ in 0..100 {
            for log in (0..MASTERS).filter_map(|i| self.masters.log(i)) {
                if let Ok(applied) = log.propose(command.clone()).await {
                    return applied.map_err(|r| r.message);
                }
            }
            pause_ms(100).await;
        }
        Err("no master takes a command".into())
    }

    /// Creates a volume in the masters' state. Its metanode and its store exist only there.
    async fn volume(&self) -> Result<(), String> {
        let (addr, host) = ("node0:1".into(), "node0".into());
        let node =
            NodeRecord { id: NODE, addr, host, capacity: 0, memory: 0, feature_level: fusefs_types::ops::FLOOR_LEVEL };
        self.commit(ClusterCommand::RegisterNode(node)).await?;
        let Applied::Store(id) = self.commit(ClusterCommand::ReserveStore).await? else {
            return Err("no store".into());
        };
        self.commit(ClusterCommand::AddStore(StoreRecord { id, ..store() })).await?;
        let spec = VolumeSpec {
            name: VOLUME.into(),
            store: store().name,
            capacity: 0,
            inodes: 0,
            partitions: 1,
            replicas: 1,
            labels: Vec::new(),
        };
        let (placement, redundancy) = (vec![vec![NODE]], String::new());
        let create = CreateVolume { spec, placement, redundancy, hash_key: [7; 16], at_ns: 1 };
        let Applied::Volume(id) = self.commit(ClusterCommand::CreateVolume(create)).await? else {
            return Err("no volume".into());
        };
        self.commit(ClusterCommand::VolumeReady(id)).await.map(drop)
    }

    /// Opens a session, or resumes one with another client.
    async fn session(&self, mount: u128, session: SessionId, token: Token) -> Result<SessionId, String> {
        let (volume, client) = (VOLUME.into(), format!("client {mount}"));
        let request = SessionRequest { volume, mount: MountId(mount), session, token, client, read_only: false };
        match self.services.ask(MasterCall::OpenSession(request)).await {
            Ok(MasterReply::Session(grant)) => Ok(grant.session),
            other => Err(format!("a session is not opened: {other:?}")),
        }
    }

    /// Living clients renew their sessions, through any master that they reach.
    async fn live(&self, living: &[SessionId]) -> Result<(), String> {
        loop {
            self.renew(living).await?;
            pause_ms(RENEW_MS).await;
        }
    }

    async fn renew(&self, living: &[SessionId]) -> Result<(), String> {
        let renewal = |session: &SessionId| MasterCall::RenewSession(*session, FIRST, Vec::new());
        let asked = living.iter().map(|session| self.services.ask(renewal(session)));
        for reply in futures::future::join_all(asked).await {
            match reply {
                Ok(_) => self.masters.counts.add("renewals"),
                Err(refusal) if refusal.error.is_retryable() => self.masters.counts.add("renewals in vain"),
                Err(refusal) => return Err(format!("a client that lives has lost its session: {}", refusal.message)),
            }
        }
        Ok(())
    }

    /// The metanode reports the fenced client again and again, because one of its partitions knows no newer one.
    async fn report(&self, session: SessionId) -> Result<(), String> {
        let wrong = self.sabotage == Sabotage::FencedClientIsReported;
        let sessions = vec![(session, if wrong { SECOND } else { FIRST })];
        let (replicas, faults) = (Vec::new(), Vec::new());
        let beat = Heartbeat {
            node: NODE,
            memory_used: 0,
            disk_used: 0,
            disk: None,
            replicas,
            faults,
            addresses: 0,
            sessions,
            orders: 3,
            zone: String::new(),
            suspended: 0,
            takes_plain_text: None,
        };
        loop {
            let _ = self.services.ask(MasterCall::Heartbeat(beat.clone())).await;
            pause_ms(REPORT_MS).await;
        }
    }

    /// Keeps all calls from the leading master for a while, then judges the sessions.
    async fn block_inbound(&self, living: &[SessionId], fenced: SessionId) -> Result<(), String> {
        pause_ms(1_000 + self.rng.below(5_000)).await;
        let leads = |i: &usize| self.services.core(*i).is_some_and(|core| core.leads());
        let leader = (0..MASTERS).find(leads).ok_or("no master leads")?;
        self.masters.net.block_inbound(master_node(leader));
        *lock(&self.services.inbound_blocked) = Some(leader);
        pause_ms(UNREACHABLE_MS).await;
        self.masters.net.heal();
        *lock(&self.services.inbound_blocked) = None;
        pause_ms(RENEW_MS).await;
        self.renew(living).await?;
        let open = |log: &dyn Log| view(log, |s| s.session(fenced).is_some_and(|x| x.ending.is_none()));
        if (0..MASTERS).filter_map(|i| self.masters.log(i)).any(|log| open(&*log)) {
            return Err("a session whose last client died stays, because metanodes tell of one that was fenced".into());
        }
        Ok(())
    }
}
