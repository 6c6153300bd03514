//! Replicas that move. Two real masters repair, drain, raise and lower what five real metanodes have, while disks are
//! lost, old and foreign ones come, metanodes are degraded or stay away, leadership is transferred, and masters are
//! replaced, or deposed without knowing it. Clients work all the time, one of them with file data. What they see must
//! be linearizable. At the end each partition has its replicas, equal ones, and nothing else is left anywhere.
//!
//! A seed costs what its simulated time costs. So most have one round, and all times are short.

mod cluster;
pub mod eviction;
mod gray;
mod growth;
mod judge;
mod masters;
mod points;
pub mod situations;
mod tenant;

use crate::sim::{
    SimOutcome,
    env::{SimRng, pause_ms},
    files::FileClient,
    judge::{judge_history, walk},
    nodes::Who,
    volume::PARTITIONS,
    work::{Book, SimClient},
};
use cluster::{MoveCluster, NODES, NodeDisk, REPLICAS, VOLUME};
use fusefs_metanode::Injected;
use fusefs_types::{
    NodeId, PartitionId, SessionId,
    cluster::{MasterCall, MasterRefusal},
};
pub use gray::GRAY;
use masters::GRACE_MS;
use std::{sync::Arc, time::Duration};
use tenant::Tenant;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

const CLIENTS: usize = 2;
/// Client that is ended in the middle of everything,
const ENDED: usize = CLIENTS;
/// and the one with file data. One seed in so many has it.
const WRITER: usize = CLIENTS + 1;
const WRITER_ONE_IN: u64 = 3;
/// Client with a quota, in a volume that grows.
const TENANT: usize = CLIENTS + 2;
/// Retention of such a volume's trash.
const TRASH_SECONDS: u64 = 60;
/// Operations that a client makes at a time, and the longest rest after them.
const OPERATIONS: u64 = 4;
const REST_MS: u64 = 5_000;
/// One seed in so many has several times at which replicas have to move.
const LONG_ONE_IN: u64 = 20;
const ROUNDS: usize = 3;
/// Smaller faults on top of each, at most, and the longest pause before one.
const SMALL: u64 = 4;
const PAUSE_MS: u64 = 2_500;
/// Longest wait for another leader.
const HAND_OVER_MAX: Duration = Duration::from_secs(3);
/// How long a cut lasts at most: longer than the grace.
const CUT_MS: u64 = 6_000;
/// How long the masters may take until all is in order, with new elections and targets that died.
const HEALED_MS: u64 = 240_000;
/// How long all may take to be in order after repeated commands: replicas may have transferred leadership.
const AGAIN_MS: u64 = 30_000;

/// What makes replicas move. Each has happened at least once in the test's seeds.
pub const MOVES: [&str; 6] = [
    "disks lost under moves",
    "old disks that come back",
    "foreign disks",
    "metanodes away for too long",
    "metanodes drained",
    "volumes with one replica more",
];

/// Plays one seed. `with_points`: backups and snapshots are made all the time, and are checked at the end. With
/// [`Injected::files_apart`] the volume also gains partitions.
pub async fn play(seed: u64, injected: Injected, with_points: bool) -> Result<SimOutcome, String> {
    let cluster = MoveCluster::new(seed, injected).await?;
    let (begun, story) = (Instant::now(), Story { rng: SimRng::new(seed ^ 0x5707), cluster: cluster.clone() });
    // It is too large for several copies on the stack.
    let history = Box::pin(story.history(seed, with_points, injected.files_apart));
    let history =
        async { if injected.files_apart { growth::beside(&cluster, seed, history).await } else { history.await } };
    let result = if with_points { points::beside(&cluster, seed, history).await } else { history.await };
    cluster.end();
    cluster.net.counts.more("simulated seconds", begun.elapsed().as_secs());
    if let Some(first) = cluster.net.violations().into_iter().next() {
        return Err(first);
    }
    let outcome = SimOutcome { trace: result?, ..SimOutcome::default() };
    outcome.counts.merge(&cluster.net.counts);
    Ok(outcome)
}

/// What was begun and has to be undone.
enum Begun {
    /// A metanode is down; its disk is as it was, or another one.
    Down(usize),
    /// A machine has a new disk, and gets this one back. Whether the masters were told to remove it.
    Swapped(usize, NodeDisk, bool),
    /// A machine has a disk of another cluster.
    Foreign(usize, NodeId),
    Drained(NodeId),
    OneMore,
}

struct Story {
    cluster: Arc<MoveCluster>,
    rng: Arc<SimRng>,
}

impl Story {
    /// Returns the hash of the history.
    async fn history(&self, seed: u64, with_points: bool, grows: bool) -> Result<u64, String> {
        let (cluster, book) = (&self.cluster, Arc::<Book>::default());
        let mut workers = Vec::new();
        for n in 0..CLIENTS {
            workers.push(SimClient::new(n, cluster.mount(n).await?, cluster, &book, seed));
        }
        workers[0].found().await?;
        let ended = cluster.mount(ENDED).await?;
        SimClient::new(ENDED, ended.clone(), cluster, &book, seed).last_words().await?;
        let over = CancellationToken::new();
        let work = |w: SimClient| tokio::spawn(go_on(w, SimRng::new(self.rng.below(u64::MAX)), over.clone()));
        let running: Vec<_> = workers.into_iter().map(work).collect();
        let mut writing = None;
        if with_points || seed.is_multiple_of(WRITER_ONE_IN) {
            let worker = SimClient::new(WRITER, cluster.mount(WRITER).await?, cluster, &book, seed);
            let files = FileClient::new(worker, &cluster.store, seed, false).await?;
            writing = Some(tokio::spawn(write_on(files, SimRng::new(seed ^ 0x3417e), over.clone())));
        }
        let mut renting = None;
        if grows {
            // The audit of file data expects that removed files are freed at once.
            if writing.is_none() {
                cluster.net.counts.add("volumes with a trash");
                self.ask(MasterCall::SetTrash(VOLUME.into(), TRASH_SECONDS)).await?;
            }
            let worker = SimClient::new(TENANT, cluster.mount(TENANT).await?, cluster, &book, seed);
            let tenant = Tenant::new(cluster, worker).await?;
            renting = Some(tokio::spawn(tenant.run(SimRng::new(seed ^ 0x7e4a), over.clone())));
        }
        self.faults(seed, ended.grant().session).await?;
        over.cancel();
        let mut workers = Vec::new();
        for worker in running {
            workers.push(worker.await.map_err(|e| e.to_string())??);
        }
        if let Some(writing) = writing {
            let mut files = writing.await.map_err(|e| e.to_string())??;
            if !with_points {
                files.audit().await?; // it expects that no object stays
            }
            workers.push(files.worker);
        }
        if let Some(renting) = renting {
            let tenant = renting.await.map_err(|e| e.to_string())??;
            tenant.audit(cluster).await?;
            workers.push(tenant.worker);
        }
        for worker in &mut workers {
            worker.last_words().await?;
        }
        walk(&mut workers[0]).await?;
        let trace = judge_history(&cluster.net.counts, &book)?;
        judge::ended_is_refused(cluster, &ended, &book).await?;
        for worker in &workers {
            worker.client.close(0).await.map_err(|e| format!("a session does not close: {}", e.message))?;
        }
        judge::agree(cluster, VOLUME).await.map(|()| trace)
    }

    /// All rounds of faults, until the cluster is in order again. `ended`: a session that is revoked.
    async fn faults(&self, seed: u64, ended: SessionId) -> Result<(), String> {
        let cluster = &self.cluster;
        for round in 0..if seed.is_multiple_of(LONG_ONE_IN) { ROUNDS } else { 1 } {
            judge::settle(cluster, HEALED_MS).await?;
            self.round((round == 0).then_some(ended)).await?;
        }
        self.heal().await?;
        judge::settle(cluster, HEALED_MS).await?;
        let again = cluster.masters.repeat_orders().await;
        cluster.net.counts.more("orders that came again", again as u64);
        judge::settle(cluster, AGAIN_MS).await.map_err(|why| format!("orders came again, and {why}"))
    }

    /// Has replicas move, with other faults before and behind the beginning. `ended`: a session that is revoked.
    async fn round(&self, ended: Option<SessionId>) -> Result<(), String> {
        if self.rng.below(3) == 0 {
            gray::sicken(&self.cluster, &self.rng, self.any());
            pause_ms(self.rng.below(PAUSE_MS)).await;
        }
        let begun = self.begin().await?;
        // Some partitions learn of it only when they have other replicas.
        let revokes = async {
            let Some(session) = ended else { return Ok(()) };
            self.ask(MasterCall::RevokeSession(session)).await
        };
        let disturbs = async {
            let mut may_damage = matches!(begun, Begun::Drained(_) | Begun::OneMore);
            for _ in 0..=self.rng.below(SMALL) {
                pause_ms(self.rng.below(PAUSE_MS)).await;
                if self.rng.below(4) == 0 && std::mem::take(&mut may_damage) {
                    gray::damage(&self.cluster, &self.rng, self.any()).await?;
                } else {
                    self.disturb().await?;
                }
            }
            pause_ms(self.rng.below(PAUSE_MS)).await;
            gray::cure(&self.cluster);
            Ok(())
        };
        tokio::try_join!(biased; revokes, disturbs)?;
        self.undo(begun).await
    }

    async fn ask(&self, call: MasterCall) -> Result<(), String> {
        let name = call.name();
        let asked = self.cluster.masters.ask(call).await;
        asked.map(drop).map_err(|MasterRefusal { error, message, .. }| format!("{name}: {error:?}: {message}"))
    }

    fn any(&self) -> usize {
        self.rng.below(NODES as u64) as usize
    }

    /// Something after which replicas have to move.
    async fn begin(&self) -> Result<Begun, String> {
        let (cluster, n, kind) = (&self.cluster, self.any(), self.rng.below(MOVES.len() as u64) as usize);
        cluster.net.counts.add(MOVES[kind]);
        match kind {
            0..=2 => {
                let (lost, is_removed) = (cluster.lose(n), self.rng.below(2) == 0);
                if is_removed {
                    self.ask(MasterCall::RemoveNode(lost.id.to_string())).await?;
                }
                match kind {
                    0 => Ok(Begun::Down(n)),
                    1 => cluster.boot(n).await.map(|()| Begun::Swapped(n, lost, is_removed)),
                    _ => cluster.boot_foreign(n).await.map(|id| Begun::Foreign(n, id)),
                }
            }
            3 => {
                cluster.kill(n, Some(self.rng.below(u64::MAX)));
                pause_ms(GRACE_MS).await;
                Ok(Begun::Down(n))
            }
            4 => {
                let node = cluster.id(n);
                self.ask(MasterCall::DrainNode(node.to_string(), true)).await?;
                Ok(Begun::Drained(node))
            }
            _ => {
                self.ask(MasterCall::SetReplicas(VOLUME.into(), REPLICAS + 1)).await?;
                Ok(Begun::OneMore)
            }
        }
    }

    async fn undo(&self, begun: Begun) -> Result<(), String> {
        match begun {
            Begun::Down(n) => self.cluster.boot(n).await,
            Begun::Swapped(n, old, false) => self.cluster.put_back(n, old).await,
            Begun::Swapped(n, old, true) => {
                self.cluster.put_back(n, old).await?;
                self.renew(n).await
            }
            Begun::Foreign(n, id) => {
                self.renew(n).await?;
                let known = self.cluster.masters.view(|s| s.node(id).is_some());
                if known { Err("the masters have taken a metanode of another cluster".into()) } else { Ok(()) }
            }
            Begun::Drained(node) => self.ask(MasterCall::DrainNode(node.to_string(), false)).await,
            Begun::OneMore => self.ask(MasterCall::SetReplicas(VOLUME.into(), REPLICAS)).await,
        }
    }

    /// Gives a machine an empty disk, when the masters have refused the one that it has.
    async fn renew(&self, n: usize) -> Result<(), String> {
        gray::is_refused(&self.cluster, n, HEALED_MS).await?;
        self.cluster.lose(n);
        self.cluster.boot(n).await
    }

    /// A smaller fault. A gray one goes on beside the next ones.
    async fn disturb(&self) -> Result<(), String> {
        let (cluster, n) = (&self.cluster, self.any());
        match self.rng.below(11) {
            6..=9 => gray::sicken(cluster, &self.rng, n),
            10 => {
                cluster.net.counts.add("masters replaced under moves");
                cluster.masters.replace();
            }
            0..=1 => {
                cluster.net.counts.add("masters deposed");
                cluster.masters.depose(self.rng.below(10_000));
            }
            2 if cluster.net.nodes.live(n).is_some() => {
                cluster.net.counts.add("metanodes restarted under moves");
                cluster.kill(n, Some(self.rng.below(u64::MAX)));
                pause_ms(self.rng.below(PAUSE_MS)).await;
                cluster.boot(n).await?;
            }
            3 => {
                cluster.net.counts.add("metanodes cut off under moves");
                let all: Vec<NodeId> = (0..NODES).map(|other| cluster.id(other)).collect();
                cluster.raft.isolate(cluster.id(n), &all);
                for other in (0..NODES).map(Who::Node).chain([Who::Master]).filter(|other| *other != Who::Node(n)) {
                    cluster.net.cut(Who::Node(n), other);
                    cluster.net.cut(other, Who::Node(n));
                }
                pause_ms(self.rng.below(CUT_MS)).await;
                cluster.raft.heal();
                cluster.net.heal();
            }
            _ => {
                cluster.net.counts.add("leaders asked to hand over");
                let partition = PartitionId(1 + self.rng.below(PARTITIONS));
                // It may have no leader now, or no other replica that is fit.
                let asked = self.ask(MasterCall::TransferLeader(partition, String::new()));
                let _ = tokio::time::timeout(HAND_OVER_MAX, asked).await;
            }
        }
        Ok(())
    }

    /// Ends all faults, and has the masters forget the disks that were lost.
    async fn heal(&self) -> Result<(), String> {
        judge::settle(&self.cluster, HEALED_MS).await?;
        let known: Vec<NodeId> = self.cluster.masters.view(|s| s.nodes().map(|node| node.id).collect());
        let lost = known.into_iter().filter(|id| self.cluster.machine(*id).is_none());
        for id in lost {
            self.ask(MasterCall::RemoveNode(id.to_string())).await?;
        }
        self.cluster.healed();
        Ok(())
    }
}

/// A client that works now and then.
async fn go_on(mut worker: SimClient, rng: Arc<SimRng>, over: CancellationToken) -> Result<SimClient, String> {
    while !over.is_cancelled() {
        worker = worker.run(OPERATIONS).await?;
        over.run_until_cancelled(pause_ms(rng.below(REST_MS))).await;
    }
    Ok(worker)
}

/// The same with file data.
async fn write_on(mut files: FileClient, rng: Arc<SimRng>, over: CancellationToken) -> Result<FileClient, String> {
    while !over.is_cancelled() {
        files = files.run(OPERATIONS).await?;
        over.run_until_cancelled(pause_ms(rng.below(PAUSE_MS))).await;
    }
    Ok(files)
}
