//! Three masters under virtual time: the real replicated log and state, on simulated disks and a simulated network.
//! They lose power, connections and, one at a time, their disks. What was acknowledged stays, and no number is given
//! twice. A master with an empty disk takes part only when it is commanded to, and reports what it waits for
//! (docs/design/replication.md). It is refilled, or a new one takes its place (docs/design/replication.md).

use crate::sim::{
    SimOutcome,
    counts::SimCounts,
    env::{SimClock, SimRng, pause_ms},
    lock,
    sabotage::{self, Sabotage},
    world::LifeGate,
};
use fusefs_cluster_state::{ClusterCommand, ClusterOutcome as Applied, ClusterState, level::FLOOR};
use fusefs_master::{
    MasterSettings,
    replication::{
        log::{Log, LogError, view},
        members::{Advance, MastersChange},
        raft::{MasterIdentity, RaftLog, master_node},
    },
    settings::Join,
};
use fusefs_raft_host::{HostComponents, MemNet, MemNetSettings, PeerHandler, PeerNet, SimDisk, Timers};
use fusefs_types::{NodeId, PartitionId, StoreId, cluster::Member};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub(super) const MASTERS: usize = 3;
const WRITERS: u64 = 3;
/// Faults in a seed.
const FAULTS: u64 = 14;
/// Time for a master with an empty disk to notice and to report that.
const NOTICE_MS: u64 = 5_000;
/// How long the healed masters may take for any step.
const SETTLE_MS: u64 = 30_000;

struct MasterProcess {
    log: Arc<RaftLog>,
    /// The network keeps only a weak reference.
    _handler: Arc<dyn PeerHandler>,
    life: CancellationToken,
}

struct SimMaster {
    disk: SimDisk,
    /// The disk names it, unless it is empty.
    node: NodeId,
    clock: Arc<SimClock>,
    process: Option<MasterProcess>,
    /// Its disk was lost, and the master had not yet joined the group again when the simulation last looked.
    blank: bool,
    starts: u64,
}

/// What the masters have acknowledged.
#[derive(Default)]
struct Told {
    names: BTreeSet<String>,
    numbers: BTreeMap<StoreId, u64>,
    violation: Option<String>,
}

/// Three masters with their machines and the network between them.
pub(super) struct Masters {
    pub(super) net: MemNet,
    rng: Arc<SimRng>,
    seed: u64,
    amnesia: bool,
    sabotage: Sabotage,
    machines: Mutex<Vec<SimMaster>>,
    /// A master is not the one of its place in the list any more. Then no lost disk is refilled: it is replaced.
    replaced: AtomicBool,
    told: Mutex<Told>,
    pub(super) counts: SimCounts,
}

/// Plays and judges one seed.
pub async fn play(seed: u64, amnesia: bool) -> Result<SimOutcome, String> {
    let masters = Arc::new(Masters::new(seed, amnesia, Sabotage::Nothing));
    let result = masters.history().await;
    (0..MASTERS).for_each(|i| masters.kill(i));
    result?;
    let outcome = SimOutcome::default();
    outcome.counts.merge(&masters.counts);
    Ok(outcome)
}

/// Addresses of the masters.
pub(super) fn peers() -> Vec<String> {
    (0..MASTERS).map(|i| format!("master{i}:1")).collect()
}

impl Masters {
    pub(super) fn new(seed: u64, amnesia: bool, sabotage: Sabotage) -> Masters {
        let rng = SimRng::new(seed ^ 0x3a57e4);
        let start = Instant::now();
        let machine = |i| SimMaster {
            node: master_node(i),
            disk: SimDisk::new(Duration::from_micros(200 + rng.below(8_000))),
            clock: SimClock::new(start, rng.below(100_000_000)),
            process: None,
            blank: false,
            starts: 0,
        };
        let machines = Mutex::new((0..MASTERS).map(machine).collect());
        let net = MemNet::new(seed, MemNetSettings::default());
        let (told, counts, replaced) = (Mutex::default(), SimCounts::default(), AtomicBool::new(false));
        Masters { net, rng, seed, amnesia, sabotage, machines, replaced, told, counts }
    }

    async fn history(self: &Arc<Self>) -> Result<(), String> {
        self.found().await?;
        let over = Arc::new(AtomicBool::new(false));
        let writers: Vec<_> = (0..WRITERS).map(|n| tokio::spawn(self.clone().write(n, over.clone()))).collect();
        let broken = self.break_things().await;
        over.store(true, Ordering::Relaxed);
        for writer in writers {
            writer.await.map_err(|e| e.to_string())?;
        }
        broken?;
        self.verdict().await
    }

    /// Starts all masters for the first time.
    pub(super) async fn found(&self) -> Result<(), String> {
        for i in 0..MASTERS {
            self.start(i, Join::No).await?;
        }
        self.until("founding the group", || (0..MASTERS).all(|i| self.takes_part(i))).await
    }

    async fn start(&self, i: usize, join: Join) -> Result<(), String> {
        let life = CancellationToken::new();
        let (disk, clock, starts, node) = {
            let machine = &mut lock(&self.machines)[i];
            machine.starts += 1;
            (machine.disk.clone(), machine.clock.clone(), machine.starts, machine.node)
        };
        let inner = sabotage::raft(self.sabotage, self.net.endpoint(node));
        let net: Arc<dyn PeerNet> = Arc::new(LifeGate { inner, life: life.clone() });
        let rng = SimRng::new(self.seed ^ (starts << 32) ^ ((i as u64) << 56));
        let components = HostComponents { disk: Arc::new(disk), net, clock, rng };
        let orders = MasterSettings { join, ..MasterSettings::new("/nowhere") }.orders();
        let timers = Timers { propose: Duration::from_secs(2), ..Timers::default() };
        let own = MasterIdentity { node, addr: peers()[i].clone() };
        let log = RaftLog::start(peers(), own, timers, components, orders).await;
        let log = log.map_err(|e| format!("master {i} does not open its disk again: {e}"))?;
        let inner: Arc<dyn PeerHandler> = log.host().clone();
        let handler: Arc<dyn PeerHandler> = Arc::new(LifeGate { inner, life: life.clone() });
        self.net.register(node, &handler);
        lock(&self.machines)[i].process = Some(MasterProcess { log, _handler: handler, life });
        Ok(())
    }

    /// The machine of master `i` loses power.
    pub(super) fn kill(&self, i: usize) {
        let machine = &mut lock(&self.machines)[i];
        let Some(process) = machine.process.take() else { return };
        process.life.cancel();
        self.net.unregister(machine.node);
        machine.disk = machine.disk.crash(self.rng.below(u64::MAX));
        machine.blank &= !joined(&process.log);
        process.log.host().abort();
    }

    async fn revive(&self, i: usize) -> Result<(), String> {
        if self.log(i).is_some() {
            return Ok(());
        }
        self.start(i, Join::No).await
    }

    /// The log of master `i`, if it runs.
    pub(super) fn log(&self, i: usize) -> Option<Arc<RaftLog>> {
        lock(&self.machines)[i].process.as_ref().map(|p| p.log.clone())
    }

    fn takes_part(&self, i: usize) -> bool {
        self.log(i).is_some_and(|log| joined(&log))
    }

    /// The machine with an empty disk, if there is one.
    fn blank(&self) -> Option<usize> {
        let mut machines = lock(&self.machines);
        for machine in machines.iter_mut().filter(|m| m.blank) {
            machine.blank = !machine.process.as_ref().is_some_and(|p| joined(&p.log));
        }
        machines.iter().position(|m| m.blank)
    }

    async fn until(&self, what: &str, done: impl Fn() -> bool) -> Result<(), String> {
        for _ in 0..SETTLE_MS / 20 {
            if done() {
                return Ok(());
            }
            pause_ms(20).await;
        }
        Err(format!("{what} does not end"))
    }

    async fn break_things(&self) -> Result<(), String> {
        for _ in 0..FAULTS {
            pause_ms(100 + self.rng.below(1_500)).await;
            let i = self.rng.below(MASTERS as u64) as usize;
            match self.rng.below(12) {
                0..=2 => {
                    self.counts.add("masters without power");
                    self.kill(i);
                }
                3..=4 => {
                    for i in 0..MASTERS {
                        self.revive(i).await?;
                    }
                }
                5 => {
                    self.counts.add("all masters without power");
                    (0..MASTERS).for_each(|i| self.kill(i));
                }
                6 => {
                    self.counts.add("masters cut off");
                    let all: Vec<NodeId> = lock(&self.machines).iter().map(|m| m.node).collect();
                    match self.rng.below(3) {
                        0 => self.net.block_inbound(all[i]),
                        1 => self.net.mute(all[i]),
                        _ => self.net.isolate(all[i], &all),
                    }
                }
                7..=10 => self.lose_or_refill(i).await?,
                _ => self.net.heal(),
            }
        }
        self.net.heal();
        Ok(())
    }

    /// Takes a master's disk for good. If an earlier one is still empty, its master is commanded to join again instead:
    /// so only one disk is missing at a time.
    async fn lose_or_refill(&self, i: usize) -> Result<(), String> {
        if let Some(blank) = self.blank() {
            return self.refill_or_replace(blank).await;
        }
        self.counts.add("masters' disks lost");
        self.kill(i);
        {
            let machine = &mut lock(&self.machines)[i];
            machine.disk = SimDisk::new(Duration::from_millis(1));
            machine.node = master_node(i);
            machine.blank = true;
        }
        if self.amnesia {
            return self.start(i, Join::Bootstrap).await;
        }
        self.start(i, Join::No).await?;
        if self.rng.below(3) == 0 {
            return Ok(());
        }
        pause_ms(NOTICE_MS).await;
        let Some(log) = self.log(i) else { return Ok(()) };
        if joined(&log) {
            return Err(format!("master {i} takes part with an empty disk, and nobody ordered it"));
        }
        if !log.host().problems().list().iter().any(|f| f.key == "join") {
            return Err(format!("master {i} waits with an empty disk and does not report it"));
        }
        Ok(())
    }

    async fn refill_or_replace(&self, blank: usize) -> Result<(), String> {
        self.kill(blank);
        let replaced = self.replaced.load(Ordering::Relaxed);
        if !self.amnesia && (replaced || self.rng.below(2) == 0) {
            return self.replace(blank).await;
        }
        self.counts.add("orders to refill a master");
        self.start(blank, Join::Rejoin).await
    }

    /// A new master takes the place of one whose disk was lost, while clients write. It has the same address.
    async fn replace(&self, i: usize) -> Result<(), String> {
        {
            let machine = &mut lock(&self.machines)[i];
            machine.disk = SimDisk::new(Duration::from_millis(1));
            machine.node = NodeId((1 << 100) + u128::from(self.rng.below(u64::MAX)));
        }
        self.start(i, Join::Member).await?;
        self.replaced.store(true, Ordering::Relaxed);
        self.net.heal();
        for other in 0..MASTERS {
            self.revive(other).await?;
        }
        for _ in 0..SETTLE_MS / 20 {
            if matches!(self.try_replace(i).await, Ok(true)) {
                self.counts.add("masters replaced");
                return Ok(());
            }
            pause_ms(20).await;
        }
        Err(format!("master {i} is not replaced"))
    }

    /// Goes on with the replacement at the master that leads, as the leader does for `fusefs master replace`.
    async fn try_replace(&self, i: usize) -> Result<bool, LogError> {
        let logs: Vec<Arc<RaftLog>> = (0..MASTERS).filter_map(|n| self.log(n)).collect();
        for log in &logs {
            let Ok(group) = log.masters_group().await else { continue };
            let Some(new) = self.log(i) else { return Ok(false) };
            let new = new.join(group.members.clone()).await?;
            let goes = group.members.iter().find(|m| m.addr == new.addr && m.replica != new.replica);
            let comes = Member { replica: new.replica, node: new.node, addr: new.addr };
            let mut change = MastersChange::new(Some(comes), goes.map(|m| m.replica));
            return Ok(change.advance(&**log).await? == Advance::Done);
        }
        Ok(false)
    }

    /// One client: it writes through random masters, and asks them whether everything that was acknowledged is there.
    async fn write(self: Arc<Self>, n: u64, over: Arc<AtomicBool>) {
        let rng = SimRng::new(self.seed ^ (0x3417e + n) << 24);
        for count in 0u64.. {
            if over.load(Ordering::Relaxed) {
                return;
            }
            pause_ms(rng.below(60)).await;
            let Some(log) = self.log(rng.below(MASTERS as u64) as usize) else { continue };
            match rng.below(3) {
                0 => self.name(&*log, format!("client{n}-{count}")).await,
                1 => self.number(&*log).await,
                _ => self.ask(&*log).await,
            }
        }
    }

    async fn name(&self, log: &dyn Log, name: String) {
        // As a leader does before it serves a call. Below the floor there are no checkpoints.
        if view(log, ClusterState::level) < FLOOR {
            let _ = log.propose(ClusterCommand::SetLevel(FLOOR)).await;
        }
        if let Ok(Ok(_)) = log.propose(ClusterCommand::AddMounter((name.clone(), 1))).await {
            self.counts.add("acknowledged names");
            lock(&self.told).names.insert(name);
        }
    }

    async fn number(&self, log: &dyn Log) {
        let reply = log.propose(ClusterCommand::ReserveStore).await;
        if let Ok(Ok(Applied::Store(number))) = reply {
            let told = &mut *lock(&self.told);
            let given = told.numbers.entry(number).or_default();
            *given += 1;
            if *given > 1 {
                told.violation = Some(format!("the number {number} was given twice"));
            }
        }
    }

    async fn ask(&self, log: &dyn Log) {
        let before = lock(&self.told).names.clone();
        if log.barrier().await.is_err() {
            return;
        }
        self.counts.add("questions to masters");
        if let Some(missing) = missing(&before, log) {
            lock(&self.told).violation = Some(format!("a master that was asked does not know {missing}"));
        }
    }

    /// Starts all masters: they must agree, and know everything that was acknowledged.
    async fn verdict(&self) -> Result<(), String> {
        if let Some(blank) = self.blank() {
            self.refill_or_replace(blank).await?;
        }
        for i in 0..MASTERS {
            self.revive(i).await?;
        }
        self.until("coming back", || (0..MASTERS).all(|i| self.takes_part(i))).await?;
        let logs: Vec<_> = (0..MASTERS).filter_map(|i| self.log(i)).collect();
        last_word(&logs).await?;
        let states = || logs.iter().map(|log| view(&**log, ClusterState::clone)).collect::<Vec<_>>();
        self.until("the masters' agreement", || states().windows(2).all(|w| w[0] == w[1])).await?;
        let told = lock(&self.told);
        if let Some(violation) = &told.violation {
            return Err(violation.clone());
        }
        match missing(&told.names, &*logs[0]) {
            Some(name) => Err(format!("acknowledged and lost: {name}")),
            None => Ok(()),
        }
    }
}

/// One more command, through the master that leads.
async fn last_word(logs: &[Arc<RaftLog>]) -> Result<(), String> {
    for _ in 0..SETTLE_MS / 100 {
        for log in logs {
            if let Ok(Ok(_)) = log.propose(ClusterCommand::AddMounter(("the end".into(), 1))).await {
                return Ok(());
            }
        }
        pause_ms(100).await;
    }
    Err("healed, and no master takes a command".into())
}

fn joined(log: &RaftLog) -> bool {
    log.host().group(PartitionId::MASTER).is_some_and(|group| group.is_member())
}

/// One of `names` that a master's state does not have.
fn missing(names: &BTreeSet<String>, log: &dyn Log) -> Option<String> {
    view(log, |state| {
        let known: BTreeSet<&str> = state.mounters().collect();
        names.iter().find(|n| !known.contains(n.as_str())).cloned()
    })
}
