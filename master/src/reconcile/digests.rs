//! Replicas of a partition must be equal at the same log entry (PROTOCOL 8). The leading master asks them for their
//! digests, one partition after the other, and the group's leader who the members are. `fusefs status` names a
//! difference for as long as it is found. A new leading master knows of none, so it compares the replicas of a
//! partition before it takes one away. A replica that is alone against all others does not lead, and is made anew.
//!
//! The comparison can miss a partition that changes constantly. A rebuild needs a free metanode, and after a master
//! failover the diverged replica can lead until the next comparison.

use super::{context::JobContext, moves::compare_members};
use crate::memory::healing::LoneReplica;
use async_trait::async_trait;
use fusefs_cluster_state::record::Partition;
use fusefs_jobs::{Attempts, BackgroundJob, JobResult};
use fusefs_types::{
    PartitionId, ReplicaId, VolumeId,
    cluster::{Member, NodeCall, NodeReply},
};
use futures::future::join_all;
use std::collections::BTreeMap;

/// Pause between two partitions.
const EVERY_NS: u64 = 5_000_000_000;
/// Looks at a partition that changes all the time, until two replicas name the same entry.
const TRIES: usize = 5;
/// A replica that is to go waits no longer for a comparison: a partition may change all the time.
const WAIT_NS: u64 = 10_000_000_000;
/// For this long a replica that has differed is reported to operators, and its metanode keeps its data. Meanwhile no
/// other replica of its partition is replaced for differing.
const LONE_NS: u64 = 24 * 3600 * 1_000_000_000;

/// Replicas that name the same log entry.
struct Comparison<'a> {
    index: u64,
    same: Vec<(&'a Member, u64)>,
}

/// See the module.
pub(super) struct DigestJob<'a> {
    cx: JobContext<'a>,
    /// When replicas were compared last (boot ns).
    compared_at: u64,
    /// Those of which partition.
    last: Option<PartitionId>,
}

impl<'a> DigestJob<'a> {
    pub(super) fn new(cx: JobContext<'a>) -> Self {
        Self { cx, compared_at: 0, last: None }
    }
}

#[async_trait]
impl BackgroundJob for DigestJob<'_> {
    async fn step(&mut self, _: &Attempts) -> JobResult {
        let now = self.cx.clock.boot_ns();
        if now < self.compared_at.saturating_add(EVERY_NS) {
            return Ok(());
        }
        self.compared_at = now;
        {
            let mut memory = self.cx.memory.lock();
            self.cx.view(|s| {
                memory.diverged.retain(|id, _| s.partition(*id).is_some());
                let lately = |lone: &LoneReplica| now < lone.at.saturating_add(LONE_NS);
                memory.heal.lone.retain(|id, lone| s.partition(*id).is_some() && lately(lone));
                memory.heal.outvoted.retain(|id, _| s.partition(*id).is_some());
                memory.seen_together.retain(|id, _| s.partition(*id).is_some());
                // A wait that is long over was for a move that did not begin: the next one waits anew.
                let lasts = |until: u64| now < until.saturating_add(WAIT_NS);
                memory.uncompared.retain(|id, until| s.partition(*id).is_some() && lasts(*until));
            });
        }
        let next = self.cx.view(|s| {
            let after = |p: &PartitionId| self.last.is_none_or(|last| *p > last);
            s.partitions().map(|p| p.id).filter(after).min()
        });
        self.last = next;
        if let Some(id) = next {
            compare_members(&self.cx, id).await;
            compare_replicas(&self.cx, id).await;
        }
        self.depose_lone_replicas().await;
        Ok(())
    }
}

impl DigestJob<'_> {
    /// Such a replica would serve clients from its state, and delete objects that only the others need.
    async fn depose_lone_replicas(&self) {
        let leading: Vec<(PartitionId, ReplicaId)> = {
            let memory = self.cx.memory.lock();
            let lone = memory.heal.outvoted.iter().map(|(id, replica)| (*id, *replica));
            lone.filter(|(id, lone)| memory.leaders.get(id).is_some_and(|leader| leader.replica == *lone)).collect()
        };
        // What fails is tried again with the next pass.
        join_all(leading.into_iter().map(|(id, lone)| self.cx.commands.request_transfer(id, lone, ReplicaId(0)))).await;
    }
}

/// Whether this master knows if the living replicas of a partition differ, or has waited long enough for that. If
/// not, it compares them now. One whose metanode was away at the last comparison may differ from the others.
pub(super) async fn has_compared(cx: &JobContext<'_>, id: PartitionId) -> bool {
    let Some((_, members)) = living_members(cx, id) else { return true };
    let waits = {
        let (mut memory, now) = (cx.memory.lock(), cx.clock.boot_ns());
        let seen = memory.seen_together.get(&id);
        let known = members.iter().all(|m| seen.is_some_and(|seen| seen.contains(&m.replica)));
        let until = *memory.uncompared.entry(id).or_insert(now.saturating_add(WAIT_NS));
        let waits = !known && members.len() > 1 && now < until;
        if !waits {
            memory.uncompared.remove(&id);
        }
        waits
    };
    if waits {
        compare_replicas(cx, id).await;
    }
    !waits
}

/// The replicas of a partition whose metanodes live.
fn living_members(cx: &JobContext<'_>, id: PartitionId) -> Option<(VolumeId, Vec<Member>)> {
    let (memory, now) = (cx.memory.lock(), cx.clock.boot_ns());
    let (volume, mut members) = cx.view(|s| s.partition(id).map(|p| (p.volume, s.members(p))))?;
    members.retain(|m| memory.silent_ms(m.node, now) <= cx.settings.node_silent_ms);
    Some((volume, members))
}

async fn compare_replicas(cx: &JobContext<'_>, id: PartitionId) {
    let Some((volume, members)) = living_members(cx, id) else { return };
    for _ in 0..TRIES {
        let asked = members.iter().map(|m| async move {
            match cx.commands.send_to(&m.addr, volume, NodeCall::Digest(id)).await {
                Ok(NodeReply::Digest(index, digest)) => Some((m, index, digest)),
                _ => None,
            }
        });
        let told: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
        let Some(found) = Comparison::of(&told) else { continue };
        if note_comparison(cx, id, &found, found.same.len() == told.len()) {
            return;
        }
    }
}

/// `whole`: all replicas that replied are in `found`. Returns false if replicas differ and another try may show more.
fn note_comparison(cx: &JobContext<'_>, id: PartitionId, found: &Comparison<'_>, whole: bool) -> bool {
    let (mut memory, at) = (cx.memory.lock(), cx.clock.boot_ns());
    memory.seen_together.insert(id, found.same.iter().map(|(m, _)| m.replica).collect());
    let known = memory.diverged.contains_key(&id);
    if known && !whole {
        return false; // the one that differs may be at another entry just now
    }
    let is_all = cx.view(|s| s.partition(id).is_some_and(|p| found.has_all(p)));
    let is_member = |replica: &ReplicaId| {
        cx.view(|s| s.partition(id).is_some_and(|p| p.members.iter().any(|(member, _)| member == replica)))
    };
    if !is_all && memory.heal.outvoted.get(&id).is_some_and(is_member) {
        return true; // the others agree while its metanode is away, and it would lead when it is back
    }
    let alone = found.alone().filter(|_| is_all && cx.settings.heal_grace_ms > 0);
    match alone {
        Some(m) => memory.heal.outvoted.insert(id, m.replica),
        None => memory.heal.outvoted.remove(&id),
    };
    // A replica that is being replaced is not forgotten: its data would go with the end of its move.
    let settled =
        |lone: &LoneReplica| lone.replaced || cx.view(|s| s.move_of(id).is_some_and(|m| m.old == lone.replica));
    let mut by_itself = false;
    if let Some(lone) = memory.heal.lone.get(&id).filter(|lone| settled(lone)) {
        by_itself = !lone.replaced && found.alone().is_some_and(|m| m.replica == lone.replica);
    } else {
        memory.heal.lone.remove(&id);
        if let Some(m) = alone {
            let lone = LoneReplica { replica: m.replica, node: m.node, index: found.index, at, replaced: false };
            memory.heal.lone.insert(id, lone);
            by_itself = true;
        }
    }
    let leader = memory.leaders.get(&id).map(|leader| leader.replica);
    let Some(why) = found.words(id, leader, by_itself) else {
        memory.diverged.remove(&id);
        return true;
    };
    let digests: Vec<(ReplicaId, u64)> = found.same.iter().map(|(m, digest)| (m.replica, *digest)).collect();
    tracing::error!(partition = %id, why, ?digests, "replicas differ");
    memory.diverged.insert(id, why);
    whole
}

impl<'a> Comparison<'a> {
    /// The most replicas that name one log entry. None: no two do.
    fn of(told: &[(&'a Member, u64, u64)]) -> Option<Comparison<'a>> {
        let mut by_index: BTreeMap<u64, Vec<(&Member, u64)>> = BTreeMap::new();
        for (member, index, digest) in told {
            by_index.entry(*index).or_default().push((member, *digest));
        }
        let several = by_index.into_iter().filter(|(_, same)| same.len() > 1);
        several.max_by_key(|(_, same)| same.len()).map(|(index, same)| Comparison { index, same })
    }

    /// Whether these are the members of the partition now.
    fn has_all(&self, p: &Partition) -> bool {
        let seen = |replica: &ReplicaId| self.same.iter().any(|(m, _)| m.replica == *replica);
        p.members.len() == self.same.len() && p.members.iter().all(|(replica, _)| seen(replica))
    }

    /// The one replica that differs from several others which agree.
    fn alone(&self) -> Option<&'a Member> {
        let agree = |digest: u64| self.same.iter().filter(|(_, other)| *other == digest).count();
        let most = self.same.iter().map(|(_, digest)| agree(*digest)).max()?;
        let (odd, _) = self.same.iter().find(|(_, digest)| agree(*digest) == 1)?;
        (most > 1 && most + 1 == self.same.len()).then_some(*odd)
    }

    /// How they differ, and what to do; None: they are equal. `by_itself`: the masters replace the one that is alone.
    fn words(&self, id: PartitionId, leader: Option<ReplicaId>, by_itself: bool) -> Option<String> {
        let (index, (first, digest)) = (self.index, self.same.first()?);
        let (other, _) = self.same.iter().find(|(_, other)| other != digest)?;
        let Some(Member { replica, addr, .. }) = self.alone() else {
            return Some(format!(
                "replicas {} ({}) and {} ({}) have different states at log entry {index}: keep all of their disks, and \
                 report this",
                first.replica, first.addr, other.replica, other.addr
            ));
        };
        let remedy = if by_itself {
            "The masters rebuild it on another metanode".to_owned()
        } else {
            // A new replica is a copy of the leader's.
            let leads = leader == Some(*replica);
            let before = if leads { format!("`fusefs partition transfer-leader {id}`, then ") } else { String::new() };
            format!("To rebuild it: {before}`fusefs partition move {id} --from {addr}`")
        };
        Some(format!(
            "replica {replica} ({addr}) has another state than the {} others at log entry {index}: copy its disk, and \
             report this. {remedy}",
            self.same.len() - 1
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::NodeId;

    #[test]
    fn a_replica_that_is_alone_is_named_with_what_replaces_it() {
        let members: Vec<Member> = (1..=4)
            .map(|n| Member { replica: ReplicaId(n), node: NodeId(n.into()), addr: format!("{n}:7001") })
            .collect();
        let said = |leader: u64, digests: &[u64]| {
            let told: Vec<(&Member, u64, u64)> = members.iter().zip(digests).map(|(m, d)| (m, 9, *d)).collect();
            Comparison::of(&told).unwrap().words(PartitionId(5), Some(ReplicaId(leader)), false).unwrap_or_default()
        };
        assert_eq!(said(1, &[7, 7, 7]), "");
        let odd = said(1, &[7, 8, 7]);
        assert!(odd.starts_with("replica 2 (2:7001) has another state than the 2 others at log entry 9"), "{odd}");
        assert!(odd.ends_with("To rebuild it: `fusefs partition move 5 --from 2:7001`"), "{odd}");
        assert!(said(2, &[7, 8, 7]).contains("`fusefs partition transfer-leader 5`, then"), "it would be copied");
        for unclear in [&[7, 8][..], &[7, 8, 9], &[7, 7, 8, 8], &[7, 7, 8, 9]] {
            assert!(said(1, unclear).contains("have different states"), "{unclear:?}");
        }
    }
}
