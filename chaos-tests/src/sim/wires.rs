//! One cut wire at a time, for longer than any lease. While a client reaches some metanode, and a majority of metanodes
//! reach each other, no operation waits for longer than [`PATIENCE`], and none needs the masters. A metanode that no
//! request reaches, or whose answers are lost, leads nothing, and the leadership comes to rest.

use crate::sim::{
    SimOutcome, SimPlan,
    env::{SimRng, pause_ms},
    lock,
    nodes::Who,
    volume::{NODES, PARTITIONS, node_id},
    work::{Book, SimClient, name},
    world::World,
};
use fusefs_meta_client::MetaClient;
use fusefs_types::{
    Ino, PartitionId,
    ops::{Create, NewNode, Read, Unlink, Write},
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::time::Instant;

/// Longest time that an operation may take, whichever wire is cut.
const PATIENCE: Duration = Duration::from_secs(5);
const CLIENTS: usize = 3;
/// Cut wires of a seed, one after the other.
const CUTS: usize = 4;
/// Time for the cluster to be as before a cut.
const REST_MS: u64 = 8_000;
/// Time after a cut until every partition has the leader that it keeps.
const SETTLED_MS: u64 = 10_000;

/// Kinds of cuts.
pub const WIRES: [&str; 6] = [
    "nobody reaches a leader",
    "a leader's answers are lost",
    "a client and a leader are parted",
    "a client and the masters are parted",
    "the masters are away",
    "two metanodes are parted",
];

/// Plays one seed.
pub async fn play(plan: SimPlan) -> Result<SimOutcome, String> {
    let world = World::new(&plan).await?;
    let result = history(&world, plan.seed).await;
    world.end();
    result?;
    if let Some(first) = world.net.violations().into_iter().next() {
        return Err(first);
    }
    let outcome = SimOutcome::default();
    outcome.counts.merge(&world.net.counts);
    Ok(outcome)
}

async fn history(world: &Arc<World>, seed: u64) -> Result<(), String> {
    let book = Arc::<Book>::default();
    let mut clients = Vec::new();
    for n in 0..CLIENTS {
        clients.push(world.mount(n).await?);
    }
    SimClient::new(0, clients[0].clone(), world, &book, seed).found().await?;
    let bases = lock(&book.bases).clone();
    let rng = SimRng::new(seed ^ 0x3173);
    // Time for the sessions to be attached to all partitions that they will need.
    pause_ms(REST_MS).await;
    let over = Arc::new(AtomicBool::new(false));
    let start = |n: usize| {
        let user = User { n, client: clients[n].clone(), world: world.clone(), bases: bases.clone() };
        tokio::spawn(user.run(SimRng::new(seed ^ (0x05e4 + n as u64) << 20), over.clone()))
    };
    // The last client changes nothing before the first wire is cut.
    let mut users: Vec<_> = (0..CLIENTS - 1).map(start).collect();
    for cut in 0..CUTS {
        let what = rng.below(WIRES.len() as u64) as usize;
        world.net.counts.add(WIRES[what]);
        let unreached = sever(world, &rng, what);
        if cut == 0 {
            users.push(start(CLIENTS - 1));
        }
        pause_ms(SETTLED_MS).await;
        let settled = reigns(world);
        if let Some((_, node)) = settled.iter().flatten().find(|(_, node)| Some(*node) == unreached) {
            return Err(format!("{}: that is node {node}, and it still leads", WIRES[what]));
        }
        pause_ms(rng.below(30_000)).await;
        let now = reigns(world);
        if now != settled {
            return Err(format!(
                "{}: the leadership goes round, from (term, node) {settled:?} to {now:?}",
                WIRES[what]
            ));
        }
        let named = faults(world);
        if [0, 1, 5].contains(&what) && named.is_empty() {
            return Err(format!("{}, and no node reports it", WIRES[what]));
        }
        world.net.heal();
        world.raft.heal();
        pause_ms(REST_MS).await;
        if let Some(stale) = faults(world).first() {
            return Err(format!("{}: that is over, and still there is this: {stale}", WIRES[what]));
        }
    }
    over.store(true, Ordering::Relaxed);
    for user in users {
        user.await.map_err(|e| e.to_string())??;
    }
    Ok(())
}

/// What the nodes report about their wires.
fn faults(world: &World) -> Vec<String> {
    let of = |node| world.net.nodes.live(node).map(|live| live.core.problems().list()).unwrap_or_default();
    let wires = (0..NODES).flat_map(of).filter(|f| f.key == "deaf" || f.key == "edge");
    wires.map(|f| f.text).collect()
}

/// Term and node of each partition's leader.
fn reigns(world: &World) -> Vec<Option<(u64, usize)>> {
    let leads = |partition, node| {
        let status = world.net.nodes.live(node)?.core.host().group(partition)?.status();
        status.is_leader.then_some((status.term, node))
    };
    (1..=PARTITIONS).map(|p| (0..NODES).filter_map(|n| leads(PartitionId(p), n)).max()).collect()
}

/// Cuts a wire; returns the node that gets no request or whose answers are lost, if there is one.
fn sever(world: &World, rng: &SimRng, what: usize) -> Option<usize> {
    let leader = world.leads(PartitionId(1 + rng.below(PARTITIONS))).unwrap_or_default();
    let client = Who::Client(rng.below(CLIENTS as u64) as usize);
    let part = |a, b| {
        world.net.cut(a, b);
        world.net.cut(b, a);
    };
    match what {
        0 => {
            world.net.deafen(Who::Node(leader));
            world.raft.deafen(node_id(leader));
        }
        1 => {
            world.net.mute(Who::Node(leader));
            world.raft.mute(node_id(leader));
        }
        2 => part(client, Who::Node(leader)),
        3 => part(client, Who::Master),
        4 => {
            (0..NODES).for_each(|n| part(Who::Node(n), Who::Master));
            (0..CLIENTS).for_each(|n| part(Who::Client(n), Who::Master));
        }
        _ => {
            let other = (leader + 1) % NODES;
            part(Who::Node(leader), Who::Node(other));
            world.raft.cut(node_id(leader), node_id(other));
            world.raft.cut(node_id(other), node_id(leader));
        }
    }
    (what < 2).then_some(leader)
}

/// A client that works in a directory of each partition. Like a mount, it does nothing without a lease.
struct User {
    n: usize,
    client: Arc<MetaClient>,
    world: Arc<World>,
    bases: Vec<Ino>,
}

impl User {
    async fn run(self, rng: Arc<SimRng>, over: Arc<AtomicBool>) -> Result<(), String> {
        for count in 0u64.. {
            if over.load(Ordering::Relaxed) {
                break;
            }
            pause_ms(50 + rng.below(400)).await;
            let parent = rng.pick(&self.bases).unwrap_or(Ino::ROOT);
            let text = format!("u{}-{count}", self.n);
            let create = Create {
                parent,
                name: name(&text),
                node: NewNode::File,
                mode: 0o644,
                masked: 0,
                uid: 1,
                gid: 1,
                exclusive: true,
            };
            self.timed(&text, self.change(Write::Create(create))).await?;
            let read = Read::Lookup { parent, name: name(&text) };
            self.timed(&text, async { self.client.read(read).await.map(drop).map_err(|e| format!("{e:?}")) }).await?;
            let unlink = Unlink { parent, name: name(&text), directory: false };
            self.timed(&text, self.change(Write::Unlink(unlink))).await?;
        }
        Ok(())
    }

    async fn change(&self, write: Write) -> Result<(), String> {
        self.client.write_internal(write).await.map(drop).map_err(|e| format!("{e:?}"))
    }

    async fn timed(&self, what: &str, operation: impl Future<Output = Result<(), String>>) -> Result<(), String> {
        let begin = Instant::now();
        self.client.wait_lease().await.map_err(|e| format!("client {} has lost its session: {e:?}", self.n))?;
        operation.await.map_err(|e| format!("client {}: {what}: {e}", self.n))?;
        self.world.net.counts.add("operations");
        self.world.net.counts.peak("longest operation, ms", begin.elapsed().as_millis() as u64);
        if begin.elapsed() > PATIENCE {
            return Err(format!("client {}: {what} took {:?}", self.n, begin.elapsed()));
        }
        Ok(())
    }
}
