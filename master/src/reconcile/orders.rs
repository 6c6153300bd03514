//! Orders to metanodes. If this master cannot reach a metanode whose heartbeats still arrive by another way, it sends
//! the order through another metanode.

use crate::core::{Leading, NODE_CALL_MS};
use fusefs_jobs::{JobResult, Setback};
use fusefs_types::{
    FsError, NodeId, PartitionId, ReplicaId, VolumeId,
    cluster::{GroupMembers, Member, NodeCall, NodeReply},
    ops::{Envelope, Refusal},
    txn::Internal,
};
use std::{pin::pin, time::Duration};
use tokio::time::timeout;

/// An order without an answer for so long makes this master look whether it reaches the metanode at all.
const LOOK_AFTER: Duration = Duration::from_millis(500);

/// Sends them.
#[derive(Clone, Copy)]
pub(crate) struct NodeOrders<'a>(pub(super) Leading<'a>);

impl NodeOrders<'_> {
    /// Sends an order to one metanode, which may execute it twice: orders are idempotent.
    pub(crate) async fn order(&self, addr: &str, volume: VolumeId, call: NodeCall) -> Result<NodeReply, Refusal> {
        if self.0.outside.is_cut(addr)
            && let Some(answer) = self.order_around(addr, volume, &call).await
        {
            return answer;
        }
        let mut direct = pin!(self.send(addr, self.0.own_envelope(volume), call.clone()));
        let answer = match timeout(LOOK_AFTER, &mut direct).await {
            Ok(answer) => answer,
            Err(_) => tokio::select! {
                biased;
                answer = &mut direct => answer,
                () = self.cut_off(addr) => None,
            },
        };
        let around = match answer {
            Some(answer) => return answer,
            None if self.0.outside.reaches(addr).await => None,
            None => self.order_around(addr, volume, &call).await,
        };
        around.unwrap_or_else(|| Err(FsError::Unavailable.into()))
    }

    /// None: the call did not get through, or its answer was lost.
    async fn send(&self, addr: &str, envelope: Envelope, call: NodeCall) -> Option<Result<NodeReply, Refusal>> {
        let wait = Duration::from_millis(u64::from(NODE_CALL_MS) + 500);
        let mut answer = timeout(wait, self.0.outside.node(addr, envelope.clone(), call.clone())).await;
        // The metanode may not have read its new token file yet.
        if matches!(&answer, Ok(Ok(Err(refusal))) if refusal.error == FsError::Unauthenticated)
            && let Some(credential) = self.0.tokens.instead_of(&envelope.credential)
        {
            answer = timeout(wait, self.0.outside.node(addr, Envelope { credential, ..envelope }, call)).await;
        }
        match answer {
            Ok(Ok(answer)) => Some(answer),
            Ok(Err(e)) => {
                tracing::debug!(addr, error = %e, "metanode unreachable");
                None
            }
            Err(_) => Some(Err(FsError::TimedOut.into())),
        }
    }

    /// Ends only if the metanode cannot be reached. A slow metanode has the order already.
    async fn cut_off(&self, addr: &str) {
        if self.0.outside.reaches(addr).await {
            std::future::pending().await
        }
    }

    /// Sends an order through another metanode. None: there is no other way, or no answer came back.
    async fn order_around(&self, addr: &str, volume: VolumeId, call: &NodeCall) -> Option<Result<NodeReply, Refusal>> {
        // A metanode of an older version executes what it should pass on. Mostly it refuses, as the order names a
        // replica or needs the leader; but its own digest would be taken for the other metanode's.
        if matches!(call, NodeCall::Digest(_)) {
            return None;
        }
        let other = self.neighbour(addr)?;
        tracing::debug!(addr, other, "metanode unreachable; another one relays the command");
        let envelope = Envelope { relay: addr.into(), ..self.0.own_envelope(volume) };
        self.send(&other, envelope, call.clone()).await
    }

    /// Another metanode that lives, if the one at `addr` lives, too: no metanode reaches a dead one.
    fn neighbour(&self, addr: &str) -> Option<String> {
        let (memory, now) = (self.0.memory.lock(), self.0.clock.boot_ns());
        let mut living: Vec<String> = self.0.view(|s| {
            let lives = |node| memory.silent_ms(node, now) <= self.0.settings.node_silent_ms;
            s.nodes().filter(|n| memory.nodes.contains_key(&n.id) && lives(n.id)).map(|n| n.addr.clone()).collect()
        });
        living.remove(living.iter().position(|other| other == addr)?);
        living.retain(|other| !self.0.outside.is_cut(other));
        let chosen = self.0.rng.next_u64() % (living.len() as u64).max(1);
        living.into_iter().nth(chosen as usize)
    }

    /// Sends an order to the leader of a partition: to the reported leader first, then to the addresses that refusals
    /// name, then to the other members.
    pub(crate) async fn order_leader(&self, partition: PartitionId, call: &NodeCall) -> Result<NodeReply, Refusal> {
        let Some((volume, members, hint)) = self.leader_hint(partition) else {
            return Err(FsError::NotFound.into());
        };
        let mut queue: Vec<String> = members.iter().map(|m| m.addr.clone()).collect();
        queue.sort_by_key(|addr| !members.iter().any(|m| m.addr == *addr && Some(m.node) == hint));
        let mut tried: Vec<String> = Vec::new();
        let mut last = Refusal::from(FsError::Unavailable);
        while let Some(addr) = queue.iter().find(|a| !tried.contains(a)).cloned() {
            tried.push(addr.clone());
            match self.order(&addr, volume, call.clone()).await {
                Ok(reply) => return Ok(reply),
                Err(r) if elsewhere(r.error) => {
                    if let Some(next) = r.leader.clone().filter(|l| !tried.contains(l)) {
                        queue.insert(0, next);
                    }
                    last = r;
                }
                Err(r) => return Err(r),
            }
        }
        Err(last)
    }

    fn leader_hint(&self, partition: PartitionId) -> Option<(VolumeId, Vec<Member>, Option<NodeId>)> {
        let hint = self.0.memory.lock().leaders.get(&partition).map(|l| l.node);
        self.0.view(|s| s.partition(partition).map(|p| (p.volume, s.members_now(p), hint)))
    }

    /// Who the members of a partition's group are, by its leader.
    pub(crate) async fn group_members(&self, partition: PartitionId) -> Result<GroupMembers, Refusal> {
        match self.order_leader(partition, &NodeCall::Members(partition)).await? {
            NodeReply::Members(members) => Ok(members),
            _ => Err(FsError::Io.into()),
        }
    }

    /// Asks one replica to hand over, and no other one: the next leader would hand over again.
    pub(crate) async fn have_hand_over(
        &self,
        partition: PartitionId,
        leader: ReplicaId,
        to: ReplicaId,
    ) -> Result<NodeReply, Refusal> {
        let found = self.0.view(|s| {
            let p = s.partition(partition)?;
            let member = s.members_now(p).into_iter().find(|m| m.replica == leader)?;
            Some((p.volume, member.addr))
        });
        let Some((volume, addr)) = found else { return Err(FsError::NotFound.into()) };
        self.order(&addr, volume, NodeCall::HandOver(partition, to)).await
    }

    /// Has a partition's leader commit a command.
    pub(super) async fn command(&self, partition: PartitionId, command: Internal) -> JobResult {
        let told = self.order_leader(partition, &NodeCall::Command(partition, command)).await;
        told.map(drop).map_err(|r| refused(partition, r.error))
    }
}

/// Whether another replica may answer what this one refused: it does not lead, is away, or is gone.
fn elsewhere(e: FsError) -> bool {
    matches!(e, FsError::NotLeader | FsError::Unavailable | FsError::TimedOut | FsError::NotFound)
}

/// A partition has not executed a command.
pub(super) fn refused(partition: PartitionId, error: FsError) -> Setback {
    Setback::of(error, format!("partition {partition} has not executed the command: {error}"))
}
