//! A planned stop of a node: other nodes lead its groups before it ends.

use crate::{api::Machine, fitness::Unfit, group::Group, host::Host};
use fusefs_types::PartitionId;
use futures::{StreamExt, stream};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;

/// Groups whose leadership is transferred at once.
const GROUPS_AT_ONCE: usize = 32;
/// Tries for each group. The other voters may lack a few entries for a moment, or be slow to reply. A group that stays
/// here costs an election, and its clients wait for that much longer than for another try.
const TRIES: usize = 3;
/// Pause after one that failed.
const AGAIN: Duration = Duration::from_millis(100);

impl<M: Machine> Host<M> {
    /// Transfers the leadership of all groups that this node leads, and takes none back: for a server that ends
    /// afterwards, and still responds to its peers now. Returns when no other voter takes one any more, or after
    /// `limit`.
    pub async fn transfer_leaders(&self, limit: Duration) {
        self.unfit(Unfit::Leaving, true);
        let mut tries: BTreeMap<PartitionId, usize> = BTreeMap::new();
        let all = async {
            loop {
                // Again: a campaign that had begun may have won another group meanwhile.
                let mut led: Vec<Group<M>> = self.groups().into_iter().filter(|g| g.status().is_leader).collect();
                led.retain(|group| {
                    let tried = tries.entry(group.spec().group).or_default();
                    *tried += 1;
                    *tried <= if group.voters().len() > 1 { TRIES } else { 1 }
                });
                if led.is_empty() {
                    return;
                }
                stream::iter(led)
                    .for_each_concurrent(GROUPS_AT_ONCE, |group| async move {
                        // A group that stays here loses its leader with the node, as if the node had died.
                        if group.transfer_leader(None).await.is_err() && group.voters().len() > 1 {
                            tokio::time::sleep_until(Instant::now() + AGAIN).await;
                        }
                    })
                    .await;
            }
        };
        if tokio::time::timeout(limit, all).await.is_err() {
            tracing::warn!("not all groups have another leader after {limit:?}; this node ends all the same");
        }
    }
}
