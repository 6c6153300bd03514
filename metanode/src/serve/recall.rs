//! Directories that other sessions have for themselves: the leader asks for them, and requests wait for their return.

use crate::{
    node::Metanode,
    replica::{Replica, ReplicaCounters},
};
use fusefs_meta_state::{Asked, DelegatedDir, Partition};
use fusefs_types::{FsError, SessionId, limits, ops::Refusal, stream::ServerBody};
use std::{sync::atomic::Ordering, time::Duration};
use tokio::time::{Instant, timeout_at};

/// Longest time without a look at the state. With each look a delegate may be asked again.
const LOOK_EVERY: Duration = Duration::from_millis(limits::RECALL_EVERY_MS);

impl Metanode {
    /// Has delegates asked for the directories that `in_the_way` finds. Does not wait for them.
    /// False: there are no such directories.
    pub(crate) fn recall(
        &self,
        replica: &Replica,
        in_the_way: impl Fn(&Partition) -> Vec<DelegatedDir>,
    ) -> Result<bool, Refusal> {
        let Some(queries) = replica.want(in_the_way)? else { return Ok(false) };
        for (session, query) in queries {
            ReplicaCounters::add(&replica.counters.recalls);
            let delegation = query.delegation;
            let sent = self.events.send(session, ServerBody::Recall(query)).is_some();
            replica.asked(delegation, sent);
        }
        Ok(true)
    }

    /// Waits until no delegated directory is in the way of a request. Meanwhile this must hold nothing that the
    /// delegate's next batch needs, such as a turn. `passes`: directories of this session are not in the way; 0 = all
    /// are. False: there was none, and the request waits for something else. Errors: Conflict: there still is one.
    pub(crate) async fn wait_for_return(
        &self,
        replica: &Replica,
        (asked, passes): (Asked<'_>, SessionId),
        until: Instant,
    ) -> Result<bool, Refusal> {
        let mut waited = false;
        loop {
            // Before the look, which may be older than the return.
            let returned = replica.shared.returned();
            let in_the_way = |p: &Partition| {
                let mut delegated = p.in_the_way(asked);
                delegated.retain(|delegated| delegated.session != passes);
                delegated
            };
            if !self.recall(replica, in_the_way)? {
                return Ok(waited);
            }
            let now = Instant::now();
            if now >= until {
                return Err(FsError::Conflict.into());
            }
            waited = true;
            let _ = timeout_at(until.min(now + LOOK_EVERY), returned).await;
            replica.counters.return_wait_ms.fetch_add(now.elapsed().as_millis() as u64, Ordering::Relaxed);
        }
    }
}
