//! One broken link at a time, for 10 to 40 s. While a client reaches some metanode, and a majority of metanodes
//! reach each other, no operation waits for longer than [`PATIENCE`], and none needs the masters. A metanode that no
//! request reaches, or whose replies are lost, leads nothing, and the leadership comes to rest. Without the store
//! only what needs an object waits.
//!
//! In one seed of three a metanode has a wrong clock or a degraded disk for as long as a link is broken.

use crate::sim::{
    SimOutcome, SimPlan,
    env::{SimRng, Wrong, pause_ms},
    lock,
    nodes::Who,
    volume::{NODES, PARTITIONS, node_id},
    work::{Book, SimClient, name},
    world::World,
    writer::SimWriter,
};
use fusefs_meta_client::MetaClient;
use fusefs_raft_host::SimFault;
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
use tokio_util::sync::CancellationToken;

/// Longest time that an operation may take, whichever link is broken.
const PATIENCE: Duration = Duration::from_secs(5);
const CLIENTS: usize = 3;
/// Broken links of a seed, one after the other.
const CUTS: usize = 4;
/// Time for the cluster to be as before a cut.
const REST_MS: u64 = 8_000;
/// Time after a cut until every partition has the leader that it keeps.
const SETTLED_MS: u64 = 10_000;
/// A cut lasts up to so much longer: time for a leader to yield again, or for a lease of the masters to end.
const LONGER_MS: u64 = 15_000;
const WITHOUT_MASTERS_MS: u64 = 30_000;

/// Kinds of cuts.
pub const WIRES: [&str; 7] = [
    "nobody reaches a leader",
    "a leader's answers are lost",
    "a client and a leader are parted",
    "a client and the masters are parted",
    "the masters are away",
    "two metanodes are parted",
    "the store is parted from all or some",
];
/// What a metanode may have on top of a broken link.
pub const SICKNESSES: [&str; 3] =
    ["a wrong clock beside a cut", "a slow disk beside a cut", "a hung disk beside a cut"];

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
    world.raise().await?;
    let writer = SimWriter::mount(world, CLIENTS).await?;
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
    // The last client changes nothing before the first link is broken.
    let mut users: Vec<_> = (0..CLIENTS - 1).map(start).collect();
    for cut in 0..CUTS {
        let what = rng.below(WIRES.len() as u64) as usize;
        world.net.counts.add(WIRES[what]);
        let leader = world.leads(PartitionId(1 + rng.below(PARTITIONS))).unwrap_or_default();
        sever(world, &rng, what, leader);
        let degradation = seed.is_multiple_of(3).then(|| sicken(world, &rng, what, leader));
        if cut == 0 {
            users.push(start(CLIENTS - 1));
        }
        let healed = CancellationToken::new();
        let writes =
            async { if what == 6 { writer.work(bases[cut % bases.len()], PATIENCE, &healed).await } else { Ok(()) } };
        let lasted = tokio::try_join!(biased; last(world, &rng, what, leader, &healed), writes);
        let stuck = users.iter().position(|user| user.is_finished());
        let named = |why| format!("{} (node {leader}), with {degradation:?}: {why}", WIRES[what]);
        if let Some(stuck) = stuck {
            users.remove(stuck).await.map_err(|e| e.to_string())?.map_err(named)?;
        }
        lasted.map_err(named)?;
    }
    over.store(true, Ordering::Relaxed);
    for user in users {
        user.await.map_err(|e| e.to_string())??;
    }
    Ok(())
}

/// Judges the metanodes while a cut lasts, heals everything, and judges them again.
async fn last(
    world: &World,
    rng: &SimRng,
    what: usize,
    leader: usize,
    healed: &CancellationToken,
) -> Result<(), String> {
    pause_ms(SETTLED_MS).await;
    let settled = reigns(world);
    if what < 2 && settled.iter().flatten().any(|(_, node)| *node == leader) {
        return Err("it still leads".into());
    }
    pause_ms(rng.below(if [3, 4].contains(&what) { WITHOUT_MASTERS_MS } else { LONGER_MS })).await;
    let now = reigns(world);
    if now != settled {
        return Err(format!("the leadership goes round, from (term, node) {settled:?} to {now:?}"));
    }
    if [0, 1, 5].contains(&what) && faults(world).is_empty() {
        return Err("no node reports it".into());
    }
    world.net.heal();
    world.raft.heal();
    (0..NODES).filter_map(|n| world.clock(n)).for_each(|clock| clock.set(Wrong::default()));
    (0..NODES).filter_map(|n| world.disk(n)).for_each(|disk| disk.heal());
    healed.cancel();
    pause_ms(REST_MS).await;
    faults(world).first().map_or(Ok(()), |stale| Err(format!("that is over, and still there is this: {stale}")))
}

/// Degrades a metanode, so that two healthy ones remain that reach each other. Returns with what, and which one.
fn sicken(world: &World, rng: &SimRng, what: usize, leader: usize) -> (&'static str, usize) {
    const HOUR_NS: i64 = 3_600_000_000_000;
    let node = match what {
        0 | 1 => leader,
        5 => (leader + rng.below(2) as usize) % NODES,
        _ => rng.below(NODES as u64) as usize,
    };
    let kind = rng.below(SICKNESSES.len() as u64) as usize;
    world.net.counts.add(SICKNESSES[kind]);
    if kind == 0 {
        let by_ns = if rng.below(2) == 0 { HOUR_NS } else { -HOUR_NS };
        world.clock(node).inspect(|clock| clock.set(Wrong { by_ns, gains_ms: 0 }));
    } else {
        world.disk(node).inspect(|disk| disk.fault(SimFault::Slow(if kind == 1 { 100 } else { u32::MAX })));
    }
    (SICKNESSES[kind], node)
}

/// What the nodes report about their links.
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

/// Breaks a link.
fn sever(world: &World, rng: &SimRng, what: usize, leader: usize) {
    let client = Who::Client(rng.below(CLIENTS as u64) as usize);
    let part = |a, b| {
        world.net.cut(a, b);
        world.net.cut(b, a);
    };
    match what {
        0 => {
            world.net.block_inbound(Who::Node(leader));
            world.raft.block_inbound(node_id(leader));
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
        5 => {
            let other = (leader + 1) % NODES;
            part(Who::Node(leader), Who::Node(other));
            world.raft.cut(node_id(leader), node_id(other));
            world.raft.cut(node_id(other), node_id(leader));
        }
        _ => {
            let sides = rng.below(3);
            if sides != 0 {
                part(Who::Client(CLIENTS), Who::Store);
            }
            if sides != 1 {
                (0..NODES).for_each(|n| part(Who::Node(n), Who::Store));
            }
        }
    }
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
            pause_ms(50 + rng.below(900)).await;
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
            let read = Read::Lookup { parent, name: name(&text), lease: false };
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
