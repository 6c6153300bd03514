//! The leader's part in refilling a replica that has lost its disk (see `bootstrap.rs` for why this is safe).

use super::Group;
use crate::{
    api::{Machine, ProposeError},
    net::{
        PeerReplyBody,
        raft_net::{ReplicaLink, others},
    },
};
use fusefs_types::{ReplicaId, cluster::Member};
use std::sync::Arc;

impl<M: Machine> Group<M> {
    /// Sends everything up to a point that a quorum without `to` has confirmed, and replies when it has arrived.
    pub(crate) async fn refill(&self, to: ReplicaId) -> PeerReplyBody {
        match self.send_all(to).await {
            Ok(index) => PeerReplyBody::Refilled(index),
            Err(why) => PeerReplyBody::Refused(why),
        }
    }

    async fn send_all(&self, to: ReplicaId) -> Result<u64, String> {
        let inner = &self.0;
        let _one = inner.refilling.try_lock().map_err(|_| "another refill is under way".to_owned())?;
        let text = |e: ProposeError| e.to_string();
        // `to` refuses appends meanwhile, so the quorum that responds is one without it.
        self.read_barrier().await.map_err(text)?;
        // The lost disk may have held entries that only it and this leader had: up to here they come along.
        let last = inner.log.ends(inner.key).1.map_or(0, |id| id.index);
        let mut applied = inner.cell.applied.subscribe();
        let reached = applied.wait_for(|a| a.any && a.index >= last);
        match tokio::time::timeout(inner.settings.timers.propose, reached).await {
            Ok(Ok(_)) => {}
            _ => return Err("no quorum without the lost member answers".into()),
        }
        inner.cell.write_whole_next();
        self.checkpoint().await.map_err(text)?;
        let snapshot = inner.raft.get_snapshot().await.map_err(|e| e.to_string())?.ok_or("no checkpoint")?;
        let (vote, members) = {
            let metrics = inner.metrics.borrow();
            let m = metrics.membership_config.membership();
            (metrics.vote, m.nodes().map(|(id, node)| node.member(*id)).collect::<Vec<Member>>())
        };
        if !vote.committed || vote.leader_id.voted_for != Some(inner.key.replica.0) {
            return Err("this replica leads no more".into());
        }
        let found = others(members.into_iter(), inner.key.replica).into_iter().find(|m| m.replica == to);
        let member = found.ok_or("no such member")?;
        let index = snapshot.meta.last_log_id.map_or(0, |id| id.index);
        if index < last {
            return Err("the checkpoint is too old".into());
        }
        let link = ReplicaLink::restoring(Arc::clone(&inner.links), member);
        link.send_file(vote, &snapshot.meta, *snapshot.snapshot).await.map_err(|e| e.to_string())?;
        Ok(index)
    }
}
