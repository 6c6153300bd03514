//! What must be true once the masters have nothing to move any more.

use crate::sim::{
    env::pause_ms,
    lock,
    moves::cluster::{MoveCluster, NODES, VOLUME},
    work::{Book, create},
};
use fusefs_cluster_state::{ClusterState, record::Partition};
use fusefs_meta_client::MetaClient;
use fusefs_meta_state::fsck::{FsckReport, fsck_volume};
use fusefs_types::{
    FsError, NodeId, PartitionId, ReplicaId,
    cluster::{Duty, GroupMembers, NodeCall, NodeReply},
    ops::{Envelope, NewNode},
};
use std::collections::{BTreeMap, BTreeSet};

/// Between two looks.
const LOOK_MS: u64 = 500;
/// How often the partitions are asked whether they are at rest.
const REST_LOOKS: usize = 120;

/// Waits until all partitions have the replicas that they should, and nothing else is left. The error names the last
/// thing that was not in order.
pub async fn settle(cluster: &MoveCluster, within_ms: u64) -> Result<(), String> {
    let mut last = None;
    for _ in 0..within_ms / LOOK_MS {
        last = wrong(cluster).await;
        if last.is_none() {
            return Ok(());
        }
        pause_ms(LOOK_MS).await;
    }
    last.map_or(Ok(()), |why| Err(format!("after {within_ms} ms: {why}")))
}

/// What is not in order with replicas now; None = nothing.
async fn wrong(cluster: &MoveCluster) -> Option<String> {
    let (partitions, on_paper) = cluster.masters.view(|s| (of_volume(s, VOLUME), wrong_on_paper(cluster, s)));
    if on_paper.is_some() {
        return on_paper;
    }
    let mut known: BTreeMap<usize, BTreeSet<(PartitionId, ReplicaId)>> = BTreeMap::new();
    for p in &partitions {
        for (replica, node) in &p.members {
            let Some(n) = cluster.machine(*node) else { return Some(format!("replica {replica} is on a lost disk")) };
            known.entry(n).or_default().insert((p.id, *replica));
        }
        let Some(group) = members(cluster, p.id).await else {
            return Some(format!("partition {} has no leader", p.id));
        };
        let voters: BTreeSet<ReplicaId> = group.voters.iter().flatten().copied().collect();
        let wanted: BTreeSet<ReplicaId> = p.members.iter().map(|(replica, _)| *replica).collect();
        if !group.settled || group.voters.len() != 1 || voters != wanted || !group.learners.is_empty() {
            return Some(format!("partition {} should have the replicas {wanted:?}, and has {group:?}", p.id));
        }
    }
    for n in 0..NODES {
        let Some(live) = cluster.net.nodes.live(n) else { return Some(format!("node {n} is down")) };
        let groups = live.core.host().groups();
        let running: BTreeSet<_> = groups.iter().map(|g| (g.spec().group, g.spec().replica)).collect();
        let wanted = known.remove(&n).unwrap_or_default();
        if running != wanted {
            return Some(format!("node {n} runs the replicas {running:?}, and should run {wanted:?}"));
        }
    }
    None
}

fn of_volume(s: &ClusterState, name: &str) -> Vec<Partition> {
    let volume = s.live_volume(name);
    volume.into_iter().flat_map(|v| &v.partitions).filter_map(|p| s.partition(*p).cloned()).collect()
}

/// The same, as far as the masters' state says it.
fn wrong_on_paper(cluster: &MoveCluster, s: &ClusterState) -> Option<String> {
    let runs = |node: NodeId| cluster.machine(node).is_some_and(|n| cluster.net.nodes.live(n).is_some());
    let Some(volume) = s.live_volume(VOLUME) else { return Some("the volume is gone".into()) };
    if let Some(moving) = s.moves().next() {
        return Some(format!("a replica moves: {moving:?}"));
    }
    if let Some(node) = s.nodes().find(|n| s.duty(n.id) == Some(Duty::Leaving)) {
        return Some(format!("metanode {} is not forgotten yet", node.id));
    }
    if let Some((replica, doomed)) = s.doomed().find(|(_, d)| runs(d.node)) {
        return Some(format!("replica {replica} is not destroyed yet: {doomed:?}"));
    }
    for p in of_volume(s, VOLUME) {
        let good = |(_, node): &&(ReplicaId, NodeId)| runs(*node) && s.duty(*node).is_none();
        let (well, wish) = (p.members.iter().filter(good).count(), s.wish(volume) as usize);
        if (well, p.members.len()) != (wish, wish) {
            return Some(format!("partition {} should have {wish} replicas, and has {:?}", p.id, p.members));
        }
    }
    None
}

/// The members of a group, from its leader.
async fn members(cluster: &MoveCluster, partition: PartitionId) -> Option<GroupMembers> {
    for n in 0..NODES {
        if let Ok(NodeReply::Members(members)) = cluster.command(n, NodeCall::Members(partition)).await {
            return Some(members);
        }
    }
    None
}

/// Waits until no partition has transactions, locks or orphans. Then all records must fit together, and all replicas
/// must be equal.
pub async fn agree(cluster: &MoveCluster, volume: &str) -> Result<(), String> {
    let mut last = String::new();
    for _ in 0..REST_LOOKS {
        pause_ms(LOOK_MS).await;
        // Anew each time: a replica that was unwell for the short grace may still be replaced.
        let partitions = cluster.masters.view(|s| of_volume(s, volume));
        let (mut reports, mut busy): (Vec<FsckReport>, Vec<String>) = Default::default();
        for p in &partitions {
            let mut digests = BTreeSet::new();
            for (_, node) in &p.members {
                let n = cluster.machine(*node).ok_or("a member's node is gone")?;
                match cluster.command(n, NodeCall::Digest(p.id)).await {
                    Ok(NodeReply::Digest(at, digest)) => {
                        digests.insert((at, digest));
                    }
                    other => busy.push(format!("node {n} has no digest of partition {}: {other:?}", p.id)),
                }
                let Some(group) = cluster.net.nodes.live(n).and_then(|live| live.core.host().group(p.id)) else {
                    continue;
                };
                if group.status().ready {
                    group.read(|m| {
                        let Ok(state) = m.partition() else { return };
                        let left = (state.txn_counts(), state.usage().orphans);
                        if left != ((0, 0), 0) {
                            busy.push(format!("partition {}: (transactions, locks), orphans: {left:?}", p.id));
                        }
                        reports.push(state.fsck());
                    });
                }
            }
            let places: BTreeSet<u64> = digests.iter().map(|(at, _)| *at).collect();
            if places.len() < digests.len() {
                return Err(format!("partition {}: replicas differ: {digests:?}", p.id));
            }
            if places.len() > 1 {
                busy.push(format!("partition {}: its replicas are at {places:?}", p.id));
            }
        }
        let problems = fsck_volume(&reports);
        if busy.is_empty() && reports.len() == partitions.len() && problems.is_empty() {
            return Ok(());
        }
        last = format!("{busy:?}; {problems:?}");
    }
    Err(format!("not at rest: {last}"))
}

/// A session that the masters have ended changes nothing any more, whichever replica leads by now.
pub async fn ended_is_refused(cluster: &MoveCluster, client: &MetaClient, book: &Book) -> Result<(), String> {
    let (grant, bases) = (client.grant(), lock(&book.bases).clone());
    for (i, base) in bases.into_iter().enumerate() {
        let write = create(base, "late", NewNode::File);
        for n in 0..NODES {
            let envelope = Envelope {
                cluster: grant.cluster,
                volume: grant.volume.id,
                session: grant.session,
                token: grant.token,
                op: Some(client.fuse_op(1_000_000 + 2 * i as u64)),
                map_generation: client.map().generation,
                deadline_ms: 3_000,
                ..Envelope::default()
            };
            let Some(live) = cluster.net.nodes.live(n) else { continue };
            let result = live.core.serve_write(envelope, write.clone()).await.result;
            match result.map_err(|r| r.error) {
                Ok(done) => return Err(format!("node {n}: a session that was ended still writes: {done:?}")),
                Err(FsError::Stale | FsError::Fenced | FsError::NotAttached) => {
                    cluster.net.counts.add("late writes of ended sessions refused");
                }
                Err(_) => {} // it does not lead the partition
            }
        }
    }
    Ok(())
}
