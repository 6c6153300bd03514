//! One seed from the first mount to the verdict.

use crate::sim::{
    SimPlan, SimWork,
    check::{Event, HistoryVerdict, What, linearizable},
    clocks::Clocks,
    counts::SimCounts,
    delegates,
    env::{SimRng, pause_ms},
    files::FileClient,
    grown::Giant,
    leases, lock,
    nemesis::Nemesis,
    volume::PARTITIONS,
    work::{Book, SimClient},
    world::World,
};
use fusefs_fuse_client::meta::Settle;
use fusefs_meta_state::fsck::{FsckReport, fsck_volume};
use fusefs_types::{
    FileKind, FsResult, Ino, PartitionId,
    cluster::{NodeCall, NodeReply},
    ops::{NewNode, Write, WriteReply},
};
use futures::future::OptionFuture;
use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

/// How long the healed cluster may take for any step.
const SETTLE: Duration = Duration::from_secs(60);

/// Steps of the client with file data.
const FILE_STEPS: u64 = 40;
/// Clients with delegations at most, and the directories that each works in.
const DELEGATES: usize = 3;
const ROWS: u64 = 10;

async fn in_time<T>(what: &str, f: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    tokio::time::timeout(SETTLE, f).await.unwrap_or_else(|_| Err(format!("healed, but {what} does not end")))
}

/// Mounts the volume for the clients that change names, and makes the directories that stay.
async fn mount_all(world: &Arc<World>, plan: &SimPlan, book: &Arc<Book>) -> Result<Vec<SimClient>, String> {
    // The others are those of an upgrade: replicas do as the earlier version does.
    let raised = plan.seed.is_multiple_of(2) || plan.work != SimWork::Names;
    if raised {
        world.raise().await?;
    }
    let (mut workers, rng) = (Vec::new(), SimRng::new(plan.seed ^ 0xde1e));
    let have_delegations = plan.work == SimWork::Delegations;
    for n in 0..if have_delegations { DELEGATES - rng.below(2) as usize } else { plan.clients } {
        let mut worker = if have_delegations || (plan.work == SimWork::Leases && n == 1) {
            let (client, meta) = delegates::mount(world, n).await?;
            let mut worker = SimClient::new(n, client, world, book, plan.seed);
            worker.meta = meta;
            worker
        } else {
            SimClient::new(n, world.mount(n).await?, world, book, plan.seed)
        };
        worker.exchanges = raised;
        worker.overdue = (plan.work == SimWork::Leases).then_some(plan.overdue);
        workers.push(worker);
    }
    if let Some(first) = workers.first_mut() {
        first.found().await?;
    }
    if let [first, second, ..] = &mut workers[..]
        && have_delegations
        && rng.below(4) == 0
    {
        delegates::cut_off(world, first, second).await?;
    }
    Ok(workers)
}

/// Plays and judges one history; returns its hash.
pub async fn history(world: &Arc<World>, plan: SimPlan) -> Result<u64, String> {
    let book = Arc::<Book>::default();
    let mut workers = mount_all(world, &plan, &book).await?;
    let leased = if plan.work == SimWork::Leases { leases::found(&mut workers[0]).await? } else { Vec::new() };
    let another = async || {
        Ok::<_, String>(SimClient::new(plan.clients, world.mount(plan.clients).await?, world, &book, plan.seed))
    };
    let giant = if plan.grown { Some(Giant::grow(world, another().await?, plan.clients).await?) } else { None };
    let files = if matches!(plan.work, SimWork::Files | SimWork::Trash) {
        Some(FileClient::new(another().await?, &world.store, plan.seed, plan.work == SimWork::Trash).await?)
    } else {
        None
    };
    let over = Arc::new(AtomicBool::new(false));
    let nemesis = tokio::spawn(Nemesis::new(world, &plan).run(plan.faults, over.clone()));
    let start = |worker: SimClient| {
        let rng = SimRng::new(plan.seed ^ (0xde1f + worker.n as u64) << 20);
        match plan.work {
            SimWork::Delegations => tokio::spawn(delegates::run(worker, rng, ROWS)),
            SimWork::Leases => tokio::spawn(leases::run(worker, rng, leased.clone())),
            _ => tokio::spawn(worker.run(plan.operations)),
        }
    };
    let mut running: Vec<_> = workers.into_iter().map(start).collect();
    running.extend(giant.map(|giant| tokio::spawn(giant.shrink())));
    let files = files.map(|files| tokio::spawn(files.run(FILE_STEPS)));
    // The clients have no limit while the nemesis breaks things. Once all is healed, each must finish.
    let ended = async {
        let mut done = Vec::new();
        for worker in running {
            done.push(worker.await.map_err(|e| e.to_string())??);
        }
        let files = OptionFuture::from(files).await.transpose().map_err(|e| e.to_string())?.transpose()?;
        over.store(true, Ordering::Relaxed);
        Ok::<_, String>((done, files))
    };
    let mut ended = Box::pin(ended);
    let (healed, early) = tokio::join!(
        async { nemesis.await.map_err(|e| e.to_string()).and_then(|r| r) },
        tokio::time::timeout(Duration::from_secs(120), &mut ended)
    );
    healed?;
    let (mut workers, files) = match early {
        Ok(done) => done?,
        Err(_) => in_time("the clients' work", ended).await?,
    };
    if let Some(mut files) = files {
        files.audit().await?;
        workers.push(files.worker);
    }
    let trace = verdict(world, &book, workers).await?;
    if world.net.counts.get(delegates::OTHERWISE) > 0 && !Clocks::are_wrong_in(plan.seed) {
        return Err("all clocks are right, and a client has answered otherwise than its partition".into());
    }
    Ok(trace)
}

/// Judges the names and the cluster when the work is done; returns the hash of the history.
pub async fn verdict(world: &World, book: &Book, mut workers: Vec<SimClient>) -> Result<u64, String> {
    for worker in &mut workers {
        in_time("the liveness phase", worker.last_words()).await?;
    }
    in_time("reading the tree", walk(&mut workers[0])).await?;
    let trace = judge_history(&world.net.counts, book)?;
    for worker in &workers {
        let calls: u64 =
            worker.client.counters().snapshot().iter().filter(|(k, _)| **k != "master").map(|(_, n)| n).sum();
        world.net.counts.more("calls", calls);
        worker.meta.settle(None, Settle::Sync).await.map_err(|e| format!("the last fsync: {e:?}"))?;
        worker.client.close(0).await.map_err(|e| format!("a session does not close: {}", e.message))?;
    }
    let counts = &world.net.counts;
    let operations = counts.get("mutations") + counts.get("questions");
    counts.more("retries", counts.get("calls").saturating_sub(operations));
    in_time("coming to rest", at_rest(world)).await?;
    in_time("the replicas' agreement", agreement(world)).await?;
    Ok(trace)
}

/// Reads the whole tree, so that the search must explain it.
pub async fn walk(worker: &mut SimClient) -> Result<(), String> {
    let mut todo = vec![Ino::ROOT];
    while let Some(dir) = todo.pop() {
        let all = worker.list(dir).await?;
        todo.extend(all.values().filter(|(_, kind)| *kind == FileKind::Directory).map(|(ino, _)| Ino(*ino)));
    }
    Ok(())
}

/// Looks for an order of all operations that explains their replies; returns the hash of the history.
pub fn judge_history(counts: &SimCounts, book: &Book) -> Result<u64, String> {
    let mut events = lock(&book.events).clone();
    events.sort_by_key(|e| (e.from, e.to));
    match linearizable(&events) {
        HistoryVerdict::Linearizable => counts.add("histories found linearizable"),
        HistoryVerdict::Unknown => counts.add("histories too hard to judge"),
        HistoryVerdict::Impossible(at) => {
            return Err(format!("not linearizable around event {at}:\n{}", excerpt(&events, at)));
        }
    }
    let mut hash = DefaultHasher::new();
    for event in &events {
        brief(event).hash(&mut hash);
    }
    Ok(hash.finish())
}

fn excerpt(events: &[Event], at: usize) -> String {
    let from = at.saturating_sub(60);
    let lines: Vec<String> =
        events.iter().enumerate().skip(from).take(90).map(|(i, e)| format!("{i:>4} {}", brief(e))).collect();
    lines.join("\n")
}

fn brief(e: &Event) -> String {
    let text = match &e.what {
        What::Write(Write::Create(c), r) => format!("{} {}/{} ", kind(&c.node), c.parent, c.name) + &reply(r),
        What::Write(Write::Link(l), r) => format!("link {} {}/{} ", l.ino, l.parent, l.name) + &reply(r),
        What::Write(Write::Unlink(u), r) => {
            format!("{} {}/{} ", if u.directory { "rmdir" } else { "unlink" }, u.parent, u.name) + &reply(r)
        }
        What::Write(Write::Rename(x), r) => {
            format!("rename {:?} {}/{} {}/{} ", x.mode, x.parent, x.name, x.new_parent, x.new_name) + &reply(r)
        }
        other => format!("{other:?}"),
    };
    format!("client {} [{}..{}] {text}", e.client, e.from, e.to)
}

fn kind(node: &NewNode) -> &'static str {
    if *node == NewNode::Directory { "mkdir" } else { "create" }
}

fn reply(result: &FsResult<WriteReply>) -> String {
    match result {
        Ok(WriteReply::Created { attr, .. } | WriteReply::Linked { attr, .. }) => {
            format!("-> inode {} with {} links", attr.ino, attr.nlink)
        }
        Ok(WriteReply::Unlinked { ino, nlink, .. }) => format!("-> inode {ino} with {nlink} links"),
        other => format!("-> {other:?}"),
    }
}

/// Waits until no partition has transactions, locks or orphans; then fsck must find that all records fit together.
async fn at_rest(world: &World) -> Result<(), String> {
    let mut last = String::new();
    for _ in 0..1_000 {
        let mut reports: Vec<FsckReport> = Vec::new();
        let mut transactions = 0;
        last.clear();
        for p in 1..=PARTITIONS {
            let node = world.leader(PartitionId(p)).await?;
            let Some(group) = world.net.nodes.live(node).and_then(|l| l.core.host().group(PartitionId(p))) else {
                continue;
            };
            group.read(|m| {
                let Ok(partition) = m.partition() else { return };
                let (usage, counts) = (partition.usage(), partition.txn_counts());
                if counts != (0, 0) || usage.orphans > 0 {
                    last += &format!("partition {p}: (transactions, locks) {counts:?}, {} orphans; ", usage.orphans);
                }
                transactions += usage.transactions;
                reports.push(partition.fsck());
            });
        }
        if last.is_empty() && reports.len() as u64 == PARTITIONS {
            let problems = fsck_volume(&reports);
            world.net.counts.more("transactions", transactions);
            return if problems.is_empty() { Ok(()) } else { Err(format!("fsck: {}", problems.join("; "))) };
        }
        pause_ms(50).await;
    }
    Err(format!("not at rest: {last}"))
}

/// All replicas of a partition reach the same index and are equal there.
async fn agreement(world: &World) -> Result<(), String> {
    for p in 1..=PARTITIONS {
        loop {
            let mut by_index: BTreeMap<u64, u64> = BTreeMap::new();
            for node in world.whole() {
                let NodeReply::Digest(at, digest) = world.command(node, NodeCall::Digest(PartitionId(p))).await? else {
                    return Err("no digest".into());
                };
                if *by_index.entry(at).or_insert(digest) != digest {
                    return Err(format!("partition {p}: replicas differ at index {at}"));
                }
            }
            if by_index.len() == 1 {
                break;
            }
            pause_ms(50).await;
        }
    }
    Ok(())
}
