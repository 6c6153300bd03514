//! Sessions behind broken links, until they are fenced. What they request through other metanodes is done once and in
//! their own name, and what they have open stays. Once a fence has been confirmed, nothing of theirs is acknowledged
//! any more.

use crate::sim::{
    SimOutcome, SimPlan,
    env::{SimRng, pause_ms},
    lock,
    net::Weather,
    nodes::Who,
    volume::{NODES, PARTITIONS, home, node_id},
    work::{Book, SimClient, create, unlink},
    world::World,
};
use fusefs_meta_client::{MetaClient, SessionListener};
use fusefs_types::{
    FsError, Ino, PartitionId, limits,
    ops::{NewNode, Read, ReadReply, Write, WriteReply},
};
use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
};
use tokio::time::Instant;

/// The client that works.
const BUSY: usize = 1;
/// The client that does nothing: its lease alone says how long it may reply from memory.
const QUIET: usize = 2;
const CLIENTS: usize = 3;
/// Time for sessions to be attached to all partitions, and for clients to use healed links again.
const REST_MS: u64 = 8_000;
/// Time for a close to arrive.
const TOLD_MS: u64 = 200;
/// A copy of the close may arrive so much later: after the client has found the way around a broken link.
const LATE_MS: u64 = 10_000;
/// Time after which a deleted file that no session has open is gone.
const FREED_MS: u64 = 3_000;

/// Plays one seed.
pub async fn play(plan: SimPlan) -> Result<SimOutcome, String> {
    let world = World::new(&plan).await?;
    let result = history(&world, plan.seed).await;
    world.end();
    if let Some(first) = world.net.violations().into_iter().next() {
        return Err(first);
    }
    result?;
    let outcome = SimOutcome::default();
    outcome.counts.merge(&world.net.counts);
    Ok(outcome)
}

async fn history(world: &Arc<World>, seed: u64) -> Result<(), String> {
    let (book, handles) = (Arc::<Book>::default(), Arc::<Handles>::default());
    let witness = world.mount(0).await?;
    SimClient::new(0, witness.clone(), world, &book, seed).found().await?;
    let bases = lock(&book.bases).clone();
    let busy = world.mount_with(BUSY, handles.clone()).await?;
    let quiet = world.mount(QUIET).await?;
    let stage = Stage {
        world: world.clone(),
        rng: SimRng::new(seed ^ 0xfe4ce),
        bases,
        witness,
        busy,
        quiet,
        handles,
        fencing: AtomicBool::new(false),
        fenced: Mutex::new(None),
    };
    pause_ms(REST_MS).await;
    stage.work_around().await?;
    world.net.heal();
    pause_ms(REST_MS).await;
    stage.part_from_masters().await?;
    tokio::select! {
        biased;
        Err(why) = stage.work_until_fenced() => Err(why),
        ended = stage.fence() => ended,
    }
}

/// Files that a mount has open, and those that it has closed since its last report.
#[derive(Default)]
struct Handles(Mutex<(BTreeSet<Ino>, Vec<Ino>)>);

impl Handles {
    fn open(&self, ino: Ino) {
        lock(&self.0).0.insert(ino);
    }
    fn close(&self, ino: Ino) {
        let mut all = lock(&self.0);
        all.0.remove(&ino);
        all.1.push(ino);
    }
}

impl SessionListener for Handles {
    fn holds(&self, ino: Ino) -> bool {
        lock(&self.0).0.contains(&ino)
    }
    fn open_files(&self, _: u64) -> Result<Vec<Ino>, u64> {
        Ok(lock(&self.0).0.iter().copied().collect())
    }
    fn closed(&self) -> Vec<Ino> {
        let mut all = lock(&self.0);
        let closed = std::mem::take(&mut all.1);
        closed.into_iter().filter(|ino| !all.0.contains(ino)).collect()
    }
}

struct Stage {
    world: Arc<World>,
    rng: Arc<SimRng>,
    /// A directory of each partition.
    bases: Vec<Ino>,
    witness: Arc<MetaClient>,
    busy: Arc<MetaClient>,
    quiet: Arc<MetaClient>,
    handles: Arc<Handles>,
    /// Whether the masters have begun to fence the sessions.
    fencing: AtomicBool,
    /// When they replied that both are fenced.
    fenced: Mutex<Option<Instant>>,
}

impl Stage {
    fn base(&self) -> Ino {
        self.rng.pick(&self.bases).unwrap_or(Ino::ROOT)
    }

    fn part(&self, a: Who, b: Who) {
        self.world.net.cut(a, b);
        self.world.net.cut(b, a);
    }

    async fn change(&self, what: &str, write: Write) -> Result<WriteReply, String> {
        self.busy.write_internal(write).await.map_err(|e| format!("{what} of a name of its own: {e:?}"))
    }

    /// A client closes a file and then loses its links to a leader. It opens the file again through another metanode,
    /// and a copy of the close arrives after that. Then another client deletes the file, which must stay: the first one
    /// has it open.
    async fn work_around(&self) -> Result<(), String> {
        let (base, net) = (self.base(), &self.world.net);
        let leader = self.world.leader(PartitionId(home(base))).await?;
        let WriteReply::Created { attr, .. } = self.change("create", create(base, "held", NewNode::File)).await? else {
            return Err("create answered something else".into());
        };
        let ino = attr.ino;
        net.set(Weather { repeat_ppm: 1_000_000, late_ms: LATE_MS, ..Weather::default() });
        self.handles.close(ino);
        self.busy.tell_closes();
        pause_ms(TOLD_MS).await;
        net.set(Weather::default());
        self.part(Who::Client(BUSY), Who::Node(leader));
        self.handles.open(ino);
        let open = Read::Open { ino, write: false, name: None, beyond: None };
        self.busy.read(open).await.map_err(|e| format!("open: {e:?}"))?;
        for (n, base) in self.bases.iter().enumerate() {
            let text = format!("around{n}");
            self.change("create", create(*base, &text, NewNode::File)).await?;
            self.change("unlink", unlink(*base, &text, false)).await?;
        }
        pause_ms(LATE_MS).await;
        let deleted = self.witness.write_internal(unlink(base, "held", false)).await;
        deleted.map_err(|e| format!("unlink by somebody else: {e:?}"))?;
        pause_ms(FREED_MS).await;
        match self.busy.read(Read::GetAttr { ino }).await {
            Ok(ReadReply::Attr(_)) => {}
            other => return Err(format!("a deleted file that a client has open is gone: {other:?}")),
        }
        self.handles.close(ino);
        Ok(())
    }

    /// No request reaches the masters, but their commands still arrive. Sometimes the quiet client reaches only a
    /// leader that is partitioned from the other metanodes, too.
    async fn part_from_masters(&self) -> Result<(), String> {
        (0..NODES).for_each(|n| self.part(Who::Node(n), Who::Master));
        (0..CLIENTS).for_each(|n| self.part(Who::Client(n), Who::Master));
        if self.rng.below(2) == 0 {
            return Ok(());
        }
        self.world.net.counts.add("clients that reach only a deposed leader");
        let alone = self.world.leader(PartitionId(1 + self.rng.below(PARTITIONS))).await?;
        for other in (0..NODES).filter(|n| *n != alone) {
            self.part(Who::Client(QUIET), Who::Node(other));
            self.part(Who::Node(alone), Who::Node(other));
            self.world.raft.cut(node_id(alone), node_id(other));
            self.world.raft.cut(node_id(other), node_id(alone));
        }
        Ok(())
    }

    /// The busy client works until it learns that its session has ended.
    async fn work_until_fenced(&self) -> Result<(), String> {
        for count in 0u64.. {
            pause_ms(20 + self.rng.below(100)).await;
            let begun = Instant::now();
            let write = create(self.base(), &format!("late{count}"), NewNode::File);
            let done = match self.busy.wait_lease().await {
                Ok(()) => self.busy.write_internal(write).await.map(drop),
                Err(ended) => Err(ended),
            };
            match done {
                Ok(()) if lock(&self.fenced).is_some_and(|at| begun > at) => {
                    return Err("acknowledged after the answer to the fence: a new file".into());
                }
                Ok(()) => self.world.net.counts.add("operations without masters"),
                Err(FsError::Stale) if self.fencing.load(Ordering::Relaxed) => break,
                Err(e) => return Err(format!("a client that nobody has fenced: {e:?}")),
            }
        }
        Ok(())
    }

    /// Fences both sessions. A client that has not learned of it must stop when its lease ends.
    async fn fence(&self) -> Result<(), String> {
        pause_ms(1_000 + self.rng.below(20_000)).await;
        self.fencing.store(true, Ordering::Relaxed);
        self.world.fence(self.quiet.grant().session).await?;
        self.world.fence(self.busy.grant().session).await?;
        *lock(&self.fenced) = Some(Instant::now());
        pause_ms(limits::LEASE_MS + 1).await;
        for (who, client) in [("busy", &self.busy), ("quiet", &self.quiet)] {
            if client.lease_valid() {
                return Err(format!(
                    "the {who} client believes in its session a whole lease after the answer to the fence"
                ));
            }
        }
        self.world.net.counts.add("sessions fenced");
        Ok(())
    }
}
