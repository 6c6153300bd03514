//! Commands from the masters that change the members of a group: a replica joins, gets a vote or loses it, or the
//! leader transfers leadership. Commands for a replica that is to go on alone, or to be restarted, are here too.

use super::commands::host_error;
use crate::{
    node::Metanode,
    replica::{Replica, refusal},
};
use fusefs_raft_host::{ChangeError, HostError};
use fusefs_types::{
    FsError, PartitionId, ReplicaId,
    cluster::{LogEnd, MemberChange, MembersAt, NodeReply, ReplicaSpec},
    ops::Refusal,
};
use std::{sync::Arc, time::Duration};

/// A leader that is to be restarted has this long to transfer leadership.
const LEADER_TRANSFER: Duration = Duration::from_secs(2);

impl Metanode {
    /// Makes a blank replica of an old group. The masters give it no vote before this has succeeded, so it must know by
    /// then which sessions have ended and are not in the group's log yet (PROTOCOL 14).
    pub(super) async fn join_replica(self: &Arc<Self>, spec: ReplicaSpec) -> Result<NodeReply, Refusal> {
        let volume = spec.volume;
        let taken = self.take_replica(spec, true).await;
        if taken.is_err() && *self.stopping().borrow() {
            // It may be back in a moment. After a real refusal the masters pass this node over for a while.
            return Err(FsError::Unavailable.into());
        }
        taken?;
        if self.settings.injected.joins_unfenced || self.learn_fences_to_join(volume).await {
            return Ok(NodeReply::Ok);
        }
        Err(FsError::Unavailable.into())
    }

    fn member_of(&self, group: PartitionId) -> Result<Arc<Replica>, Refusal> {
        self.replica(group).ok_or_else(|| FsError::NotFound.into())
    }

    /// Who the members are.
    pub(super) async fn members(&self, group: PartitionId) -> Result<NodeReply, Refusal> {
        let replica = self.member_of(group)?;
        Ok(NodeReply::Members(replica.group.membership().await.map_err(|e| refusal(&e))?))
    }

    /// Changes the members if they are still those of `at`.
    pub(super) async fn change_members(
        &self,
        group: PartitionId,
        at: MembersAt,
        change: MemberChange,
    ) -> Result<NodeReply, Refusal> {
        let replica = self.member_of(group)?;
        tracing::info!(%group, ?change, "the masters change the membership");
        match replica.group.change_members(at, change).await {
            Ok(()) => Ok(NodeReply::Ok),
            Err(ChangeError::Group(e)) => Err(refusal(&e)),
            Err(ChangeError::Changed) => Err(FsError::Conflict.into()),
            Err(ChangeError::NotYet(why)) => {
                tracing::debug!(%group, why, "the members cannot change now");
                Err(FsError::Unavailable.into())
            }
        }
    }

    /// Has another replica lead: `to`, or (0) any that is fit.
    pub(super) async fn transfer_leader(&self, group: PartitionId, to: ReplicaId) -> Result<NodeReply, Refusal> {
        let replica = self.member_of(group)?;
        // Only a leader can reply: a replica that follows another one would confirm what did not happen.
        replica.lead()?;
        if to != replica.group.spec().replica {
            let to = (to.0 != 0).then_some(to);
            replica.group.transfer_leader(to).await.map_err(|e| refusal(&e))?;
        }
        Ok(NodeReply::Ok)
    }

    /// Has a replica go on without the others of its group, under a new number.
    pub(super) async fn recover_replica(
        self: &Arc<Self>,
        group: PartitionId,
        old: ReplicaId,
        new: ReplicaId,
        end: LogEnd,
    ) -> Result<NodeReply, Refusal> {
        let node = self.clone();
        // A task of its own, also below: the state may be large, and the masters stop waiting.
        let task = tokio::spawn(async move { node.go_on_alone(group, old, new, end).await });
        task.await.unwrap_or_else(|_| Err(FsError::Unavailable.into()))
    }

    async fn go_on_alone(
        self: Arc<Self>,
        group: PartitionId,
        old: ReplicaId,
        new: ReplicaId,
        end: LogEnd,
    ) -> Result<NodeReply, Refusal> {
        // The masters repeat the command while the first one is running.
        let _changing = self.changing.try_lock().map_err(|_| Refusal::from(FsError::Unavailable))?;
        if let Some(replica) = self.replica(group).filter(|r| r.group.spec().replica == old)
            && !self.learn_lost_fences(&replica).await
        {
            return Err(FsError::Unavailable.into());
        }
        tracing::warn!(%group, %old, %new, "the masters tell a replica to continue alone");
        let alone = match self.host.recover_group(group, old, new, end).await {
            Ok(alone) => alone,
            Err(HostError::Invalid(why)) => {
                tracing::warn!(%group, why, "the replica cannot continue alone");
                return Err(FsError::Conflict.into());
            }
            Err(e) => return Err(host_error(&e)),
        };
        // Before it serves: the sessions that the old one refused are not all in its log.
        self.pass_fences_on(group, old, new);
        if self.replica(group).is_none_or(|r| !r.group.same(&alone)) {
            self.abandon(group, old);
            self.adopt(alone);
        }
        Ok(NodeReply::Ok)
    }

    /// Restarts a replica from its disk. A leader transfers leadership first, if another replica can lead.
    pub(super) async fn restart_replica(
        self: &Arc<Self>,
        group: PartitionId,
        replica: ReplicaId,
    ) -> Result<NodeReply, Refusal> {
        let node = self.clone();
        let task = tokio::spawn(async move {
            if let Some(running) = node.replica(group).filter(|r| r.group.spec().replica == replica) {
                // Without a successor the others elect one.
                let _ = tokio::time::timeout(LEADER_TRANSFER, running.group.transfer_leader(None)).await;
            }
            node.host.restart_group(group, replica).await
        });
        match task.await {
            Ok(Ok(())) => Ok(NodeReply::Ok),
            Ok(Err(HostError::Invalid(_))) => Err(FsError::NotFound.into()),
            Ok(Err(e)) => Err(host_error(&e)),
            Err(_) => Err(FsError::Unavailable.into()),
        }
    }
}
