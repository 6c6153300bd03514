//! What a large cluster costs the leading master: its real core, with simulated metanodes and a log without raft.
//!
//! `cargo run --release -p fusefs-master --example scale -- [METANODES]` (default 1,000). There is one volume of 100
//! partitions and 10 sessions for each metanode. Each session is attached to all partitions of its volume, and most
//! partitions are closed. A round is one heartbeat of every metanode, one renewal of every session, and each kind of
//! background work once, all on one thread. Every call is authenticated. Backups are off.

#![allow(clippy::disallowed_methods)] // a measurement reads the clock

use anyhow::{Context, Result, anyhow, bail, ensure};
use async_trait::async_trait;
use fusefs_cluster_state::{
    ClusterCommand, ClusterOutcome, ClusterState, LEVEL,
    command::{Attach, CreateVolume, OpenSession},
};
use fusefs_master::{
    Core, MasterSettings, Outside, Unreachable,
    replication::log::{Log, Solo, view},
};
use fusefs_types::{
    Clock, ClusterId, FsError, Incarnation, MountId, NodeId, Rng, SessionId, Token, VolumeId,
    auth::{ClusterToken, SessionLimits},
    cluster::*,
    ops::{Envelope, FEATURE_LEVEL, PartitionUsage, Refusal},
};
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

const PARTITIONS: usize = 100;
const SESSIONS: u128 = 10;
const ROUNDS: u64 = 20;
/// Simulated time between two rounds: short enough for no metanode to count as silent.
const ROUND_NS: u64 = 1_000_000_000;
const TOKEN: Token = Token { attach: 0, incarnation: Incarnation(1) };

/// The clock, the entropy and the metanodes.
#[derive(Default)]
struct Simulated {
    now_ns: AtomicU64,
    orders: AtomicU64,
}

impl Clock for Simulated {
    fn wall_ns(&self) -> u64 {
        1_700_000_000_000_000_000 + self.boot_ns()
    }
    fn boot_ns(&self) -> u64 {
        self.now_ns.load(Relaxed)
    }
}

impl Rng for Simulated {
    fn next_u64(&self) -> u64 {
        self.boot_ns().wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }
}

#[async_trait]
impl Outside for Simulated {
    async fn node(&self, _: &str, _: Envelope, call: NodeCall) -> Result<Result<NodeReply, Refusal>, Unreachable> {
        self.orders.fetch_add(1, Relaxed);
        Ok(match call {
            NodeCall::Digest(_) => Ok(NodeReply::Digest(100, 1)),
            NodeCall::Command(..) | NodeCall::TransferLeader(..) => Ok(NodeReply::Ok),
            _ => Err(FsError::Unavailable.into()),
        })
    }
    async fn reaches(&self, _: &str) -> bool {
        true
    }
    async fn master(
        &self,
        addr: &str,
        _: Envelope,
        _: MasterCall,
    ) -> Result<Result<MasterReply, MasterRefusal>, Unreachable> {
        Err(Unreachable(format!("{addr}: no such master")))
    }
}

async fn commit(log: &Solo, command: ClusterCommand) -> Result<ClusterOutcome> {
    log.propose(command).await?.map_err(|reject| anyhow!(reject.message))
}

async fn add_nodes_and_store(log: &Solo, nodes: usize) -> Result<()> {
    commit(log, ClusterCommand::Init(ClusterId(1))).await?;
    for n in 1..=nodes {
        let (id, addr, host) = (NodeId(n as u128), format!("node{n}:7001"), format!("node{n}"));
        let record = NodeRecord { id, addr, host, capacity: 0, memory: 128 << 30, feature_level: FEATURE_LEVEL };
        commit(log, ClusterCommand::RegisterNode(record)).await?;
    }
    commit(log, ClusterCommand::SetLevel(LEVEL)).await?;
    let ClusterOutcome::Store(id) = commit(log, ClusterCommand::ReserveStore).await? else { bail!("no store") };
    let (region, bucket, prefix, credential, probe) = Default::default();
    let (name, kind, endpoint) = ("main".into(), StoreKind::Memory, "scale".into());
    let store = StoreRecord { id, name, kind, endpoint, region, bucket, prefix, path_style: false, credential, probe };
    commit(log, ClusterCommand::AddStore(store)).await.map(drop)
}

async fn add_volume(log: &Solo, n: usize, nodes: usize) -> Result<VolumeId> {
    let (name, store, labels) = (format!("v{n}"), "main".into(), Vec::new());
    let spec = VolumeSpec { name, store, capacity: 0, inodes: 0, partitions: PARTITIONS as u32, replicas: 3, labels };
    let members = |p: usize| (0..3).map(|r| NodeId(((n * PARTITIONS + p + r) % nodes) as u128 + 1)).collect();
    let placement = (0..PARTITIONS).map(members).collect();
    let create = CreateVolume { spec, placement, redundancy: String::new(), hash_key: [1; 16], at_ns: 1 };
    let ClusterOutcome::Volume(id) = commit(log, ClusterCommand::CreateVolume(create)).await? else {
        bail!("no volume")
    };
    commit(log, ClusterCommand::VolumeReady(id)).await.map(|_| id)
}

async fn add_sessions(log: &Solo, volume: VolumeId, at_ns: u64) -> Result<()> {
    let v = view(log, |s| s.volume(volume).cloned()).context("no volume")?;
    for n in (0..SESSIONS).map(|n| u128::from(volume.0) * SESSIONS + n) {
        let (volume, session, mount, client) = (v.spec.name.clone(), SessionId(n), MountId(n), format!("host{n}"));
        let open = OpenSession { volume, session, resume: false, mount, token: TOKEN, client, read_only: false, at_ns };
        commit(log, ClusterCommand::OpenSession(open)).await?;
        for partition in v.partitions.iter().copied() {
            commit(log, ClusterCommand::AttachSession(Attach { session, partition, token: TOKEN })).await?;
        }
    }
    Ok(())
}

/// `addresses`: the digest of all addresses that the metanodes know.
fn heartbeats(s: &ClusterState, round: u64, addresses: u64) -> Vec<Heartbeat> {
    let mut reports: BTreeMap<NodeId, Vec<ReplicaReport>> = BTreeMap::new();
    for p in s.partitions() {
        let memory = if p.id.0 % 20 == 0 { 10 << 20 } else { 260 << 20 };
        for (at, (replica, node)) in p.members.iter().enumerate() {
            reports.entry(*node).or_default().push(ReplicaReport {
                partition: p.id,
                replica: *replica,
                leader: at == 0,
                term: 1,
                applied: 100 + round,
                usage: PartitionUsage { inodes: memory / 250, operations: round, ..PartitionUsage::default() },
                inos_left: 1 << 39,
                bytes: memory / 2,
                level: FEATURE_LEVEL,
                memory,
                ..ReplicaReport::default()
            });
        }
    }
    let heartbeat = |(node, replicas): (NodeId, Vec<ReplicaReport>)| {
        let (memory_used, (sessions, zone, faults)) = (replicas.iter().map(|r| r.memory).sum(), Default::default());
        Heartbeat {
            node,
            memory_used,
            disk_used: 0,
            disk: None,
            addresses,
            sessions,
            orders: 3,
            zone,
            suspended: 0,
            takes_plain_text: None,
            replicas,
            faults,
        }
    };
    reports.into_iter().map(heartbeat).collect()
}

async fn timed(core: &Core, calls: Vec<(Envelope, MasterCall)>) -> Result<Duration> {
    let begun = Instant::now();
    for (envelope, call) in calls {
        core.call(envelope, call, 0).await.map_err(|refusal| anyhow!(refusal.message))?;
    }
    Ok(begun.elapsed())
}

fn as_server(token: &ClusterToken, call: MasterCall) -> (Envelope, MasterCall) {
    (Envelope { credential: token.credential(), ..Envelope::default() }, call)
}

fn renewals(s: &ClusterState, token: &ClusterToken) -> Vec<(Envelope, MasterCall)> {
    let renewal = |(session, volume): (SessionId, VolumeId)| {
        let credential = token.limited_secret(session, volume, &SessionLimits::default());
        let envelope = Envelope { session, volume, token: TOKEN, credential, ..Envelope::default() };
        (envelope, MasterCall::RenewSession(session, TOKEN, Vec::new()))
    };
    s.sessions().map(|x| (x.id, x.volume)).map(renewal).collect()
}

async fn address_digest(core: &Core, log: &Solo, token: &ClusterToken) -> Result<u64> {
    let first = view(log, |s| heartbeats(s, 0, 1)).pop().context("no metanode")?;
    let (envelope, call) = as_server(token, MasterCall::Heartbeat(first));
    match core.call(envelope, call, 0).await {
        Ok(MasterReply::Addresses(_, digest)) => Ok(digest),
        other => bail!("no addresses: {other:?}"),
    }
}

/// Prints a round, and returns how long it took.
async fn round(core: &Core, log: &Solo, token: &ClusterToken, number: u64) -> Result<Duration> {
    let addresses = address_digest(core, log, token).await?;
    let beats = view(log, |s| heartbeats(s, number, addresses)).into_iter();
    let beats = timed(core, beats.map(|beat| as_server(token, MasterCall::Heartbeat(beat))).collect()).await?;
    let renewals = timed(core, view(log, |s| renewals(s, token))).await?;
    let (begun, mut ends) = (Instant::now(), vec![0]);
    core.reconcile_once(|| ends.push(begun.elapsed().as_millis())).await;
    let (passes, each) = (begun.elapsed(), ends.windows(2).map(|pair| pair[1] - pair[0]).collect::<Vec<_>>());
    println!("round {number}: heartbeats {beats:.0?}, renewals {renewals:.0?}, background {passes:.2?} (ms: {each:?})");
    Ok(beats + renewals + passes)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let nodes: usize = std::env::args().nth(1).map_or(Ok(1_000), |text| text.parse()).context("METANODES")?;
    ensure!(nodes >= 3, "a partition needs three metanodes");
    // The work that waits for its time, such as comparing replicas and balancing, is due within the rounds.
    let settings = MasterSettings { backup_ms: 0, balance_after_ms: 5_000, ..MasterSettings::new("/nowhere") };
    let (log, outside) = (Solo::new(settings.address()), Arc::new(Simulated::default()));
    add_nodes_and_store(&log, nodes).await?;
    for n in 0..nodes {
        add_sessions(&log, add_volume(&log, n, nodes).await?, outside.wall_ns()).await?;
    }
    let token = ClusterToken::new(&[b'x'; 32])?;
    let core =
        Core::new(settings, vec![token.clone()].into(), log.clone(), outside.clone(), outside.clone(), outside.clone());
    let mut rounds = Vec::new();
    for number in 0..ROUNDS {
        outside.now_ns.fetch_add(ROUND_NS, Relaxed);
        rounds.push(round(&core, &log, &token, number).await?);
    }
    rounds.sort();
    let (partitions, sessions) = view(&*log, |s| (s.partition_count(), s.sessions().count()));
    println!("{nodes} metanodes, {partitions} partitions, {sessions} sessions, {:?} orders sent", outside.orders);
    println!("a round: median {:.2?}, longest {:.2?}", rounds[rounds.len() / 2], rounds[rounds.len() - 1]);
    println!("status: {:.2?}", timed(&core, vec![as_server(&token, MasterCall::Info)]).await?);
    let status = std::fs::read_to_string("/proc/self/status").context("the peak memory is known only on Linux")?;
    status.lines().filter(|line| line.starts_with("VmHWM")).for_each(|line| println!("{line}"));
    Ok(())
}
