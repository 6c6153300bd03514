//! Two real masters on a log that loses nothing. One of them leads. The other one may not know yet that it was deposed:
//! it sees an old state, and no command of it is taken. Commands from both to metanodes may be in flight for long. A
//! new master may take the place of one: it has the log, and nothing of what the old one had learned or begun.

use crate::sim::{
    env::{SimClock, SimRng, pause_ms},
    lock,
    net::{Net, RealMasters},
    nodes::{Who, who},
    volume::CLUSTER,
};
use async_trait::async_trait;
use fusefs_cluster_state::{Applied, ClusterCommand, ClusterState};
use fusefs_master::{
    Core, MasterSettings, Outside, Unreachable,
    replication::log::{Leadership, Log, LogError},
};
use fusefs_types::{
    FsError, Token,
    cluster::{CallKind, MasterCall, MasterRefusal, MasterReply, NodeCall, NodeReply},
    ops::{Envelope, Refusal},
    txn::Internal,
};
use parking_lot::RwLock;
use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
};
use tokio::{sync::watch, time::Instant};
use tokio_util::sync::CancellationToken;

/// Their addresses.
pub const MASTERS: [&str; 2] = ["master0:1", "master1:1"];
/// Time without a heartbeat after which replicas are made anew.
pub const GRACE_MS: u64 = 4_000;
/// Longest time in flight of a command to change members; a master gives up long before that.
const LATE_MS: u64 = 10_000;
/// One in so many of these commands takes long.
const LATE_ONE_IN: u64 = 6;
/// A deposed master learns that its command is not taken after this time.
const VAIN_MS: u64 = 2_000;
/// A call on a broken link fails after this time.
const BROKEN_MS: u64 = 1_000;
/// Longest wait for the reply to a call of ours.
const DEADLINE_MS: u32 = 5_000;
/// How often a call of ours is made.
const TRIES: usize = 30;

/// What the masters have agreed on.
struct Agreed {
    state: RwLock<ClusterState>,
    /// The master that leads, and in which term.
    leader: Mutex<(usize, u64)>,
}

/// The log as one master has it.
struct OwnLog {
    me: usize,
    agreed: Arc<Agreed>,
    status: watch::Sender<Leadership>,
    /// Since this master was deposed and does not know it: the state of that moment.
    old: RwLock<Option<ClusterState>>,
    rng: Arc<SimRng>,
}

impl OwnLog {
    fn leads(&self) -> bool {
        lock(&self.agreed.leader).0 == self.me
    }

    /// Why nothing is taken from this master.
    async fn refused(&self) -> LogError {
        if !self.status.borrow().ready {
            return LogError::NotLeader;
        }
        pause_ms(VAIN_MS).await;
        LogError::Unavailable
    }
}

#[async_trait]
impl Log for OwnLog {
    async fn propose(&self, command: ClusterCommand) -> Result<Applied, LogError> {
        pause_ms(1 + self.rng.below(5)).await;
        if self.leads() { Ok(self.agreed.state.write().apply(&command)) } else { Err(self.refused().await) }
    }
    async fn barrier(&self) -> Result<(), LogError> {
        pause_ms(1 + self.rng.below(3)).await;
        if self.leads() { Ok(()) } else { Err(self.refused().await) }
    }
    fn read(&self, f: &mut dyn FnMut(&ClusterState)) {
        match &*self.old.read_recursive() {
            Some(old) => f(old),
            None => f(&self.agreed.state.read_recursive()),
        }
    }
    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.status.subscribe()
    }
    fn masters(&self) -> Vec<(String, bool, bool)> {
        let leader = self.status.borrow().leader.clone();
        MASTERS.iter().map(|addr| ((*addr).to_owned(), leader.as_deref() == Some(*addr), true)).collect()
    }
}

/// The masters' services, and what they reach.
pub struct MasterPair {
    net: Arc<Net>,
    agreed: Arc<Agreed>,
    logs: Vec<Arc<OwnLog>>,
    /// With what ends their processes. Empty at first, and after the end.
    cores: Mutex<BTreeMap<usize, (Arc<Core>, CancellationToken)>>,
    /// All commands to join and to change members, as they were sent.
    orders: Mutex<Vec<(String, Envelope, NodeCall)>>,
    /// A partition that no command reaches until then.
    delayed: Mutex<Option<(fusefs_types::PartitionId, Instant)>>,
    /// An injected bug: fences of ended sessions count as confirmed without being sent.
    pub skips_fences: AtomicBool,
    rng: Arc<SimRng>,
}

/// Whether the command belongs to a move.
fn is_of_a_move(call: &NodeCall) -> bool {
    matches!(call, NodeCall::JoinReplica(_) | NodeCall::ChangeMembers(..) | NodeCall::TransferLeader(..))
}

impl MasterPair {
    /// Starts both; the first one leads.
    pub fn start(seed: u64, net: &Arc<Net>) -> Arc<MasterPair> {
        let rng = SimRng::new(seed ^ 0x3a57e5);
        let mut state = ClusterState::new();
        let _ = state.apply(&ClusterCommand::Init(CLUSTER)); // the masters would choose a name by themselves
        let agreed = Arc::new(Agreed { state: RwLock::new(state), leader: Mutex::new((0, 1)) });
        let log = |me| {
            let leader = Some(MASTERS[0].into());
            let status = watch::Sender::new(Leadership { ready: me == 0, leader, term: 1, ..Leadership::default() });
            Arc::new(OwnLog { me, agreed: agreed.clone(), status, old: RwLock::default(), rng: rng.clone() })
        };
        let pair = Arc::new(MasterPair {
            net: net.clone(),
            logs: (0..MASTERS.len()).map(log).collect(),
            agreed,
            cores: Mutex::default(),
            orders: Mutex::default(),
            delayed: Mutex::default(),
            skips_fences: AtomicBool::new(false),
            rng,
        });
        (0..MASTERS.len()).for_each(|n| pair.boot(n));
        let real: Arc<dyn RealMasters> = pair.clone();
        let _ = net.real.set(Arc::downgrade(&real)); // the network is new
        pair
    }

    /// Starts a master, and ends the one that had its address.
    fn boot(self: &Arc<Self>, n: usize) {
        let settings = MasterSettings {
            advertise: MASTERS[n].into(),
            heal_grace_ms: GRACE_MS,
            level_after_ms: 1_000,
            backup_ms: 0, // `points` sets an interval for its volume
            ..MasterSettings::new("/nowhere")
        };
        let (clock, rng) = (SimClock::new(Instant::now(), 0), SimRng::new(self.rng.below(u64::MAX)));
        let core = Core::new(settings, Default::default(), self.logs[n].clone(), self.clone(), clock, rng);
        let life = CancellationToken::new();
        tokio::spawn(life.clone().run_until_cancelled_owned(core.clone().reconcile()));
        if let Some((_, old)) = lock(&self.cores).insert(n, (core, life)) {
            old.cancel();
        }
    }

    /// The leading master is lost in the middle of its work. A new one takes its place, and may be elected.
    pub fn replace(self: &Arc<Self>) {
        let lost = lock(&self.agreed.leader).0;
        self.depose(0);
        self.boot(lost);
        if self.rng.below(2) == 0 {
            self.depose(0);
        }
    }

    /// Commits a command beside the masters: for what the simulation begins with.
    pub fn commit(&self, command: &ClusterCommand) -> Applied {
        self.agreed.state.write().apply(command)
    }

    /// Looks at the newest state.
    pub fn view<R>(&self, f: impl FnOnce(&ClusterState) -> R) -> R {
        f(&self.agreed.state.read_recursive())
    }

    /// No command reaches this partition for a while, although its heartbeats arrive.
    pub fn delay_orders(&self, partition: fusefs_types::PartitionId, ms: u64) {
        *lock(&self.delayed) = Some((partition, Instant::now() + std::time::Duration::from_millis(ms)));
    }

    /// Has the other master lead. The present one finds out after a while.
    pub fn depose(self: &Arc<Self>, after_ms: u64) {
        let (old, new, term) = {
            let mut leader = lock(&self.agreed.leader);
            let old = leader.0;
            *leader = ((old + 1) % MASTERS.len(), leader.1 + 1);
            (old, leader.0, leader.1)
        };
        *self.logs[old].old.write() = Some(self.view(ClusterState::clone));
        let leader = Some(MASTERS[new].to_owned());
        *self.logs[new].old.write() = None;
        let (pair, leads) = (self.clone(), Leadership { ready: true, leader, term, ..Leadership::default() });
        self.logs[new].status.send_replace(leads.clone());
        tokio::spawn(async move {
            pause_ms(after_ms).await;
            // It may lead again by now.
            if lock(&pair.agreed.leader).1 == term {
                pair.logs[old].status.send_replace(Leadership { ready: false, ..leads });
                *pair.logs[old].old.write() = None;
            }
        });
    }

    /// Makes a call as a command line does: again, until a master has decided.
    pub async fn ask(&self, call: MasterCall) -> Result<MasterReply, MasterRefusal> {
        let mut last = MasterRefusal {
            error: FsError::Unavailable,
            message: "no master answers".into(),
            leader: None,
            cause: None,
        };
        for addr in MASTERS.iter().cycle().take(TRIES) {
            let envelope = Envelope { deadline_ms: DEADLINE_MS, ..Envelope::default() };
            match self.reply(addr, envelope, call.clone()).await {
                Err(refusal) if refusal.error.is_retryable() => last = refusal,
                // An earlier attempt did it, or the masters by themselves.
                Err(refusal) if refusal.error == FsError::NotFound && call.is(CallKind::Removal) => {
                    return Ok(MasterReply::Ok);
                }
                reply => return reply,
            }
        }
        Err(last)
    }

    /// Each command to join or to change members arrives once more, everywhere it was sent. Returns how many.
    pub async fn repeat_orders(&self) -> usize {
        let orders = std::mem::take(&mut *lock(&self.orders));
        for (addr, envelope, call) in orders.iter().cloned() {
            if let Who::Node(node) = who(&addr)
                && let Some(live) = self.net.nodes.live(node)
            {
                let _ = live.core.call(envelope, call).await; // mostly refused
            }
        }
        orders.len()
    }

    /// Ends the services: they keep each other in memory.
    pub fn end(&self) {
        lock(&self.cores).clear();
    }

    /// The reply of a master; None = there is none at this address, or it has ended meanwhile.
    async fn call(
        &self,
        addr: &str,
        envelope: Envelope,
        call: MasterCall,
        hops: u32,
    ) -> Option<Result<MasterReply, MasterRefusal>> {
        let at = MASTERS.iter().position(|master| *master == addr)?;
        let (core, life) = lock(&self.cores).get(&at).cloned()?;
        life.run_until_cancelled(core.call(envelope, call, hops)).await
    }
}

#[async_trait]
impl RealMasters for MasterPair {
    async fn reply(&self, addr: &str, envelope: Envelope, call: MasterCall) -> Result<MasterReply, MasterRefusal> {
        let gone = || MasterRefusal {
            error: FsError::Unavailable,
            message: "no such master".into(),
            leader: None,
            cause: None,
        };
        self.call(addr, envelope, call, 0).await.ok_or_else(gone)?
    }
}

#[async_trait]
impl Outside for MasterPair {
    async fn node(
        &self,
        addr: &str,
        envelope: Envelope,
        call: NodeCall,
    ) -> Result<Result<NodeReply, Refusal>, Unreachable> {
        let gone = || Unreachable(format!("{addr} cannot be reached"));
        if self.skips_fences.load(Ordering::Relaxed)
            && matches!(call, NodeCall::Command(_, Internal::Fence { token: Token::FINAL, .. }))
        {
            return Ok(Ok(NodeReply::Ok));
        }
        let is_delayed = lock(&self.delayed).is_some_and(|(late, until)| {
            Instant::now() < until && matches!(call, NodeCall::Command(to, _) if to == late)
        });
        if is_delayed || !self.reaches(addr).await {
            pause_ms(BROKEN_MS).await;
            return Err(gone());
        }
        let mut way_ms = 1 + self.rng.below(4);
        if is_of_a_move(&call) {
            if !matches!(call, NodeCall::TransferLeader(..)) {
                lock(&self.orders).push((addr.to_owned(), envelope.clone(), call.clone()));
            }
            if self.rng.below(LATE_ONE_IN) == 0 {
                self.net.counts.add("orders on their way for long");
                way_ms = self.rng.below(LATE_MS);
            }
        }
        let (net, to) = (self.net.clone(), who(addr));
        // The command arrives, whether the master still waits for the reply or not.
        let sent = tokio::spawn(async move {
            pause_ms(way_ms).await;
            let Who::Node(node) = to else { return None };
            let live = net.nodes.live(node)?;
            tokio::select! {
                biased;
                () = live.life.cancelled() => None, // a dead process does not reply
                reply = live.core.call(envelope, call) => Some(reply),
            }
        });
        sent.await.ok().flatten().ok_or_else(gone)
    }

    async fn reaches(&self, addr: &str) -> bool {
        match who(addr) {
            Who::Node(node) => self.net.nodes.live(node).is_some() && !self.net.parted(Who::Master, Who::Node(node)),
            Who::Master | Who::Client(_) | Who::Store => false,
        }
    }

    async fn master(
        &self,
        addr: &str,
        envelope: Envelope,
        call: MasterCall,
    ) -> Result<Result<MasterReply, MasterRefusal>, Unreachable> {
        self.call(addr, envelope, call, 1).await.ok_or_else(|| Unreachable(format!("{addr} cannot be reached")))
    }
}
