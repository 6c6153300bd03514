//! Orders to metanodes. If this master cannot reach a metanode whose heartbeats still arrive by another way, it sends
//! the order through another metanode.

use crate::core::{Leading, NODE_CALL_MS};
use fusefs_types::{
    FsError, VolumeId,
    cluster::{NodeCall, NodeReply},
    ops::{Envelope, Refusal},
};
use std::{pin::pin, time::Duration};
use tokio::time::timeout;

/// An order without an answer for so long makes this master look whether it reaches the metanode at all.
const LOOK_AFTER: Duration = Duration::from_millis(500);

impl Leading<'_> {
    /// Sends an order to one metanode, which may execute it twice: orders are idempotent.
    pub(crate) async fn order(&self, addr: &str, volume: VolumeId, call: NodeCall) -> Result<NodeReply, Refusal> {
        if self.outside.is_cut(addr)
            && let Some(answer) = self.order_around(addr, volume, &call).await
        {
            return answer;
        }
        let mut direct = pin!(self.send(addr, self.own_envelope(volume), call.clone()));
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
            None if self.outside.reaches(addr).await => None,
            None => self.order_around(addr, volume, &call).await,
        };
        around.unwrap_or_else(|| Err(FsError::Unavailable.into()))
    }

    /// None: the call did not get through, or its answer was lost.
    async fn send(&self, addr: &str, envelope: Envelope, call: NodeCall) -> Option<Result<NodeReply, Refusal>> {
        let wait = Duration::from_millis(u64::from(NODE_CALL_MS) + 500);
        let mut answer = timeout(wait, self.outside.node(addr, envelope.clone(), call.clone())).await;
        // The metanode may not have read its new token file yet.
        if matches!(&answer, Ok(Ok(Err(refusal))) if refusal.error == FsError::Unauthenticated)
            && let Some(credential) = self.tokens.instead_of(&envelope.credential)
        {
            answer = timeout(wait, self.outside.node(addr, Envelope { credential, ..envelope }, call)).await;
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
        if self.outside.reaches(addr).await {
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
        let envelope = Envelope { relay: addr.into(), ..self.own_envelope(volume) };
        self.send(&other, envelope, call.clone()).await
    }

    /// Another metanode that lives, if the one at `addr` lives, too: no metanode reaches a dead one.
    fn neighbour(&self, addr: &str) -> Option<String> {
        let (memory, now) = (self.memory.lock(), self.clock.boot_ns());
        let mut living: Vec<String> = self.view(|s| {
            let lives = |node| memory.silent_ms(node, now) <= self.settings.node_silent_ms;
            s.nodes().filter(|n| memory.nodes.contains_key(&n.id) && lives(n.id)).map(|n| n.addr.clone()).collect()
        });
        living.remove(living.iter().position(|other| other == addr)?);
        living.retain(|other| !self.outside.is_cut(other));
        let chosen = self.rng.next_u64() % (living.len() as u64).max(1);
        living.into_iter().nth(chosen as usize)
    }
}
