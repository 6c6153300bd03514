//! Commands to metanodes. If this master cannot reach a metanode whose heartbeats still arrive by another route, it
//! sends the command through another metanode.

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

/// When a command has had no reply for this long, this master checks whether it reaches the metanode at all.
const LOOK_AFTER: Duration = Duration::from_millis(500);

/// Sends commands to metanodes.
#[derive(Clone, Copy)]
pub(crate) struct NodeCommands<'a>(pub(super) Leading<'a>);

impl NodeCommands<'_> {
    /// Sends a command to one metanode, which may execute it twice: commands are idempotent.
    pub(crate) async fn send_to(&self, addr: &str, volume: VolumeId, call: NodeCall) -> Result<NodeReply, Refusal> {
        if self.0.outside.is_cut(addr)
            && let Some(reply) = self.send_around(addr, volume, &call).await
        {
            return reply;
        }
        let mut direct = pin!(self.send(addr, self.0.own_envelope(volume), call.clone()));
        let reply = match timeout(LOOK_AFTER, &mut direct).await {
            Ok(reply) => reply,
            Err(_) => tokio::select! {
                biased;
                reply = &mut direct => reply,
                () = self.cut_off(addr) => None,
            },
        };
        let around = match reply {
            Some(reply) => return reply,
            None if self.0.outside.reaches(addr).await => None,
            None => self.send_around(addr, volume, &call).await,
        };
        around.unwrap_or_else(|| Err(FsError::Unavailable.into()))
    }

    /// None: the call did not get through, or its reply was lost.
    async fn send(&self, addr: &str, envelope: Envelope, call: NodeCall) -> Option<Result<NodeReply, Refusal>> {
        let wait = Duration::from_millis(u64::from(NODE_CALL_MS) + 500);
        let mut reply = timeout(wait, self.0.outside.node(addr, envelope.clone(), call.clone())).await;
        // The metanode may not have read its new token file yet.
        if matches!(&reply, Ok(Ok(Err(refusal))) if refusal.error == FsError::Unauthenticated)
            && let Some(credential) = self.0.tokens.instead_of(&envelope.credential)
        {
            reply = timeout(wait, self.0.outside.node(addr, Envelope { credential, ..envelope }, call)).await;
        }
        match reply {
            Ok(Ok(reply)) => Some(reply),
            Ok(Err(e)) => {
                tracing::debug!(addr, error = %e, "metanode unreachable");
                None
            }
            Err(_) => Some(Err(FsError::TimedOut.into())),
        }
    }

    /// Ends only if the metanode cannot be reached. A slow metanode has the command already.
    async fn cut_off(&self, addr: &str) {
        if self.0.outside.reaches(addr).await {
            std::future::pending().await
        }
    }

    /// Sends a command through another metanode. None: there is no other route, or no reply came back.
    async fn send_around(&self, addr: &str, volume: VolumeId, call: &NodeCall) -> Option<Result<NodeReply, Refusal>> {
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

    /// Sends a command to the leader of a partition: to the reported leader first, then to the addresses that refusals
    /// name, then to the other members.
    pub(crate) async fn command_leader(&self, partition: PartitionId, call: &NodeCall) -> Result<NodeReply, Refusal> {
        let Some((volume, members, hint)) = self.leader_hint(partition) else {
            return Err(FsError::NotFound.into());
        };
        let mut queue: Vec<String> = members.iter().map(|m| m.addr.clone()).collect();
        queue.sort_by_key(|addr| !members.iter().any(|m| m.addr == *addr && Some(m.node) == hint));
        let mut tried: Vec<String> = Vec::new();
        let mut last = Refusal::from(FsError::Unavailable);
        while let Some(addr) = queue.iter().find(|a| !tried.contains(a)).cloned() {
            tried.push(addr.clone());
            match self.send_to(&addr, volume, call.clone()).await {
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
        match self.command_leader(partition, &NodeCall::Members(partition)).await? {
            NodeReply::Members(members) => Ok(members),
            _ => Err(FsError::Io.into()),
        }
    }

    /// Asks one replica to transfer leadership, and no other one: the next leader would transfer it again.
    pub(crate) async fn request_transfer(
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
        self.send_to(&addr, volume, NodeCall::TransferLeader(partition, to)).await
    }

    /// Has a partition's leader commit a command.
    pub(super) async fn command(&self, partition: PartitionId, command: Internal) -> JobResult {
        let told = self.command_leader(partition, &NodeCall::Command(partition, command)).await;
        told.map(drop).map_err(|r| refused(partition, r.error))
    }
}

/// Whether another replica may serve what this one refused: it does not lead, is unreachable, or is gone.
fn elsewhere(e: FsError) -> bool {
    matches!(e, FsError::NotLeader | FsError::Unavailable | FsError::TimedOut | FsError::NotFound)
}

/// A partition has not executed a command.
pub(super) fn refused(partition: PartitionId, error: FsError) -> Setback {
    Setback::of(error, format!("partition {partition} has not executed the command: {error}"))
}
