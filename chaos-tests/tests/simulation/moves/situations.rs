//! Situations in which a certain bug of moves does harm. Each one is made on purpose: random histories meet most of
//! them too rarely. Without the bug each of them passes.

use crate::sim::{
    SimOutcome,
    env::pause_ms,
    lock,
    moves::{
        cluster::{MoveCluster, NODES, REPLICAS, VOLUME},
        judge,
    },
    nodes::addr,
    volume::PARTITIONS,
    work::{Book, SimClient, create, name},
};
use fusefs_cluster_state::record::Partition;
use fusefs_meta_client::MetaClient;
use fusefs_metanode::Injected;
use fusefs_types::{
    FsError, Ino, NodeId, PartitionId, ReplicaId,
    cluster::{GroupMembers, MasterCall, Member, MemberChange, NodeCall, NodeReply, ReplicaSpec, StoreCredentials},
    ops::{Envelope, NewNode, Read, ReadReply, Refusal, WriteReply},
};
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, timeout};

/// What is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Situation {
    /// Partitions that had three replicas have one, and its machine loses its power.
    LoneVoter,
    /// A leader is cut off from the other voters, and not from a replica without a vote.
    CutWithLearner,
    /// A replica joins a group whose log is there from its first entry on.
    ShortLog,
    /// A metanode that was removed comes back with its disk.
    RemovedReturns,
    /// A command to join comes again after its replica was destroyed.
    LateJoin,
}

/// How long the masters may take until all replicas are where they should be.
const SETTLED_MS: u64 = 240_000;
/// Between two looks.
const LOOK_MS: u64 = 50;
/// Tries of a write that is sent to one metanode.
const TRIES: usize = 200;
/// Number of a replica that the masters have not requested.
const STRANGER: ReplicaId = ReplicaId(1_000);
/// Time for a new replica without a vote to get the log, and for a refused metanode to end.
const SOON_MS: u64 = 10_000;
/// Longest wait for the others to elect a leader.
const ELECTION: Duration = Duration::from_secs(20);

/// Plays one seed of a situation.
pub async fn play(seed: u64, situation: Situation, injected: Injected) -> Result<SimOutcome, String> {
    let cluster = MoveCluster::new(seed, injected).await?;
    let result = match situation {
        Situation::LoneVoter => lone_voter(&cluster, seed).await,
        Situation::CutWithLearner => cut_with_learner(&cluster, seed).await,
        Situation::ShortLog => short_log(&cluster).await,
        Situation::RemovedReturns => removed_returns(&cluster).await,
        Situation::LateJoin => late_join(&cluster, seed).await,
    };
    cluster.end();
    result.map(|()| SimOutcome::default())
}

pub(super) async fn ask(cluster: &MoveCluster, call: MasterCall) -> Result<(), String> {
    let asked = cluster.masters.ask(call).await;
    asked.map(drop).map_err(|r| format!("{:?}: {}", r.error, r.message))
}

/// A client, and a directory in each partition.
pub(super) async fn work(cluster: &Arc<MoveCluster>, seed: u64) -> Result<(Arc<MetaClient>, Vec<Ino>), String> {
    let (client, book) = (cluster.mount(0).await?, Arc::<Book>::default());
    SimClient::new(0, client.clone(), cluster, &book, seed).found().await?;
    let bases = lock(&book.bases).clone();
    Ok((client, bases))
}

pub(super) fn partition_of(cluster: &MoveCluster, base: Ino) -> Result<Partition, String> {
    let owns = |p: &&Partition| p.ranges.iter().any(|r| r.contains(base.into()));
    cluster.masters.view(|s| s.partitions().find(owns).cloned()).ok_or_else(|| "a directory without partition".into())
}

/// What a client sends a metanode past its own routes: the reply arrives the moment it is given.
pub(super) fn envelope(client: &MetaClient) -> Envelope {
    let grant = client.grant();
    Envelope {
        cluster: grant.cluster,
        volume: grant.volume.id,
        session: grant.session,
        token: grant.token,
        map_generation: client.map().generation,
        deadline_ms: 3_000,
        ..Envelope::default()
    }
}

/// Has one of these metanodes create a file. Returns which one did.
async fn create_at(c: &MoveCluster, client: &MetaClient, at: &[usize], base: Ino, text: &str) -> Result<usize, String> {
    // Above all numbers of the client itself.
    let op = Some(client.fuse_op(1_000_000 + 2 * base.0 % 1_000));
    let mut last = None;
    for _ in 0..TRIES {
        for n in at {
            let Some(live) = c.net.nodes.live(*n) else { continue };
            let sent = Envelope { op, ..envelope(client) };
            match live.core.serve_write(sent, create(base, text, NewNode::File)).await.result {
                Ok(WriteReply::Created { .. }) => return Ok(*n),
                other => last = Some(other),
            }
        }
        pause_ms(LOOK_MS).await;
    }
    Err(format!("no metanode of {at:?} creates {text}: {last:?}"))
}

/// The only voter that remains has no other disk to rely on, whatever its group was bootstrapped with.
async fn lone_voter(c: &Arc<MoveCluster>, seed: u64) -> Result<(), String> {
    let (client, bases) = work(c, seed).await?;
    ask(c, MasterCall::SetReplicas(VOLUME.into(), 1)).await?;
    judge::settle(c, SETTLED_MS).await?;
    for base in bases {
        let p = partition_of(c, base)?;
        let only: Vec<usize> = p.members.iter().filter_map(|(_, node)| c.machine(*node)).collect();
        let n = create_at(c, &client, &only, base, "kept").await?;
        c.kill(n, Some(seed ^ p.id.0));
        c.boot(n).await?;
        let found = client.read(Read::Lookup { parent: base, name: name("kept"), lease: false }).await;
        if !matches!(&found, Ok(ReadReply::Entry { entry: Some(_), .. })) {
            return Err(format!("acknowledged and lost with the power of node {n}: {found:?}"));
        }
    }
    Ok(())
}

/// The leader of a partition, its machine, and where its members are.
async fn leader(c: &MoveCluster, p: &Partition) -> Result<(usize, GroupMembers), String> {
    for _ in 0..TRIES {
        for n in p.members.iter().filter_map(|(_, node)| c.machine(*node)) {
            if let Ok(NodeReply::Members(now)) = c.command(n, NodeCall::Members(p.id)).await {
                return Ok((n, now));
            }
        }
        pause_ms(LOOK_MS).await;
    }
    Err(format!("partition {} has no leader", p.id))
}

/// A metanode without a replica of the partition, a new member there, and the command that has it join.
fn stranger(c: &MoveCluster, p: &Partition) -> Result<(usize, Member, NodeCall), String> {
    let free = (0..NODES).find(|n| p.members.iter().all(|(_, node)| *node != c.id(*n))).ok_or("no metanode is free")?;
    let member = Member { replica: STRANGER, node: c.id(free), addr: addr(free) };
    let spec = c.masters.view(|s| {
        let v = s.volume(p.volume)?;
        let mut members = s.members(p);
        members.push(member.clone());
        Some(ReplicaSpec {
            partition: p.id,
            replica: STRANGER,
            volume: v.id,
            members,
            ranges: p.ranges.first().copied().into_iter().collect(),
            hash_key: v.hash_key,
            store: s.store(v.store)?.clone(),
            credentials: StoreCredentials::default(),
        })
    });
    Ok((free, member, NodeCall::JoinReplica(spec.ok_or("no such volume")?)))
}

/// Gives a partition a replica without a vote, on a metanode that has none. Returns the leader's and that one.
async fn with_learner(c: &Arc<MoveCluster>, p: &Partition) -> Result<(usize, usize), String> {
    let (free, learner, join) = stranger(c, p)?;
    let joined = c.command(free, join).await;
    joined.map_err(|r: Refusal| format!("the order to join was refused: {:?}", r.error))?;
    for _ in 0..TRIES {
        let (old, now) = leader(c, p).await?;
        let add = NodeCall::ChangeMembers(p.id, now.at, MemberChange::AddLearner(learner.clone()));
        if c.command(old, add).await.is_ok() {
            pause_ms(SOON_MS).await;
            return Ok((leader(c, p).await?.0, free));
        }
        pause_ms(LOOK_MS).await;
    }
    Err("the replica without a vote is not taken".into())
}

/// A leader that reaches only a replica without a vote has no lease: it must not serve reads by itself.
async fn cut_with_learner(c: &Arc<MoveCluster>, seed: u64) -> Result<(), String> {
    let (client, bases) = work(c, seed).await?;
    let base = bases.first().copied().ok_or("no directory")?;
    let p = partition_of(c, base)?;
    let (old, learner) = with_learner(c, &p).await?;
    let others: Vec<usize> = p.members.iter().filter_map(|(_, n)| c.machine(*n)).filter(|n| *n != old).collect();
    for other in &others {
        for near in [old, learner] {
            let (near, other): (NodeId, NodeId) = (c.id(near), c.id(*other));
            c.raft.cut(near, other);
            c.raft.cut(other, near);
        }
    }
    let core = c.net.nodes.live(old).ok_or("the leader is down")?.core;
    let look = || {
        let read = Read::Lookup { parent: base, name: name("news"), lease: false };
        // Without a lease the reply takes a round to the others, which does not end.
        timeout(Duration::from_millis(LOOK_MS), core.serve_read(envelope(&client), p.id, read))
    };
    let written = create_at(c, &client, &others, base, "news");
    tokio::pin!(written);
    let until = Instant::now() + ELECTION;
    loop {
        // A client that reads keeps the lease, if there is one.
        let seen = look().await;
        tokio::select! {
            biased;
            done = &mut written => {
                done?;
                break;
            }
            () = pause_ms(LOOK_MS) => {}
        }
        if Instant::now() > until {
            return Err(format!("the others elect no leader; the old one says {seen:?}"));
        }
    }
    match look().await.map(|reply| reply.result) {
        Ok(Ok(ReadReply::Entry { entry: None, .. })) => Err("an old state was read after a newer one was told".into()),
        _ => Ok(()),
    }
}

/// A replica that joins bootstraps nothing. It begins with a checkpoint, also where the log has its first entry.
async fn short_log(c: &Arc<MoveCluster>) -> Result<(), String> {
    judge::settle(c, SETTLED_MS).await?;
    ask(c, MasterCall::DrainNode(c.id(0).to_string(), true)).await?;
    judge::settle(c, SETTLED_MS).await?;
    let founders = PARTITIONS * u64::from(REPLICAS);
    for p in c.masters.view(|s| s.partitions().cloned().collect::<Vec<_>>()) {
        for (replica, node) in p.members.iter().filter(|(replica, _)| replica.0 > founders) {
            let live = c.machine(*node).and_then(|n| c.net.nodes.live(n)).ok_or("its metanode is down")?;
            let group = live.core.host().group(p.id).ok_or("it does not run")?;
            if group.checkpoint_bytes() == 0 {
                return Err(format!("replica {replica} of partition {} began with the first entry of the log", p.id));
            }
        }
    }
    Ok(())
}

/// The masters refuse a metanode that they have removed, and it ends: its replicas must serve no client.
async fn removed_returns(c: &Arc<MoveCluster>) -> Result<(), String> {
    let removed = c.id(0);
    c.kill(0, None);
    ask(c, MasterCall::RemoveNode(removed.to_string())).await?;
    for _ in 0..SETTLED_MS / LOOK_MS {
        if c.masters.view(|s| s.node(removed).is_none()) {
            break;
        }
        pause_ms(LOOK_MS).await;
    }
    c.boot(0).await?;
    pause_ms(SOON_MS).await;
    let Some(live) = c.net.nodes.live(0) else { return Ok(()) };
    let kept: Vec<PartitionId> = live.core.host().groups().iter().map(|g| g.spec().group).collect();
    Err(format!("a metanode that was removed serves on, with replicas of {kept:?}"))
}

/// A destroyed replica never comes back, also if its metanode has lost its power since. This one has got nothing of its
/// group yet, as if its move was given up early. Without a tombstone a replica with a log leaves the end of that log,
/// and could not start on it: the harm would stay hidden.
async fn late_join(c: &Arc<MoveCluster>, seed: u64) -> Result<(), String> {
    let p = c.masters.view(|s| s.partitions().next().cloned()).ok_or("no partition")?;
    let (n, member, join) = stranger(c, &p)?;
    let runs = || {
        let group = c.net.nodes.live(n).and_then(|live| live.core.host().group(p.id));
        group.is_some_and(|group| group.spec().replica == member.replica)
    };
    let first = c.command(n, join.clone()).await;
    if !runs() {
        return Err(format!("the first order to join makes no replica: {first:?}"));
    }
    let destroyed = c.command(n, NodeCall::DestroyReplica(p.id, member.replica, member.node)).await;
    destroyed.map_err(|r: Refusal| format!("the order to destroy was refused: {:?}", r.error))?;
    c.kill(n, Some(seed));
    c.boot(n).await?;
    let again = c.command(n, join).await;
    if runs() {
        return Err(format!("a late order made a destroyed replica anew: {again:?}"));
    }
    match again {
        Err(Refusal { error: FsError::Exists, .. }) => Ok(()),
        other => Err(format!("a late order to join is not refused for its destroyed replica: {other:?}")),
    }
}
