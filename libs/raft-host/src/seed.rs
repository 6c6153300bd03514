//! A new group whose replicas all start from one given state.

use crate::{
    api::{Frozen, GroupSpec, HostError, Machine},
    checkpoint,
    codec::log_id,
    disk::blocking,
    group::Group,
    hard_state::{HardState, ReplicaKey},
    host::Host,
    raft::{Membership, PeerNode, SnapshotMeta, StoredMembership, Vote},
};
use fusefs_types::cluster::LogEnd;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

impl<M: Machine> Host<M> {
    /// Creates this node's replica of a new group, durably, with `state` as its checkpoint at `at`. Every member must
    /// get the same state, position and members. Repeating it is fine.
    ///
    /// # Errors
    /// As [`Host::create_group`].
    pub async fn seed_group(&self, spec: GroupSpec, at: LogEnd, state: Box<dyn Frozen>) -> Result<Group<M>, HostError> {
        let _changing = self.changing.lock().await;
        if let Some(group) = self.existing_replica(&spec)? {
            return Ok(group);
        }
        let key = ReplicaKey { group: spec.group, replica: spec.replica };
        let nodes: BTreeMap<u64, PeerNode> = spec.members.iter().map(|m| (m.replica.0, PeerNode::from(m))).collect();
        let voters: BTreeSet<u64> = nodes.keys().copied().collect();
        let first = voters.first().copied().unwrap_or(spec.replica.0);
        let last = log_id(at.term, at.index);
        let meta = SnapshotMeta {
            last_log_id: Some(last),
            last_membership: StoredMembership::new(Some(last), Membership::new(vec![voters], nodes)),
            snapshot_id: format!("{:x}-{:x}-{:x}", at.term, at.index, spec.replica.0),
        };
        let disk = Arc::clone(&self.components.disk);
        let write = move || checkpoint::write(disk.as_ref(), key, &meta, state.as_ref(), None).map(drop);
        blocking(&self.components.disk, write).await??;
        // The replica exists from this record on. `joined` keeps it from bootstrapping an empty group.
        let seeded = HardState {
            joined: true,
            vote: Some(Vote::new(at.term, first)),
            purged: Some(last),
            spec: Some(spec.clone()),
            ..HardState::default()
        };
        let lsn = self.log.update(key, |state| *state = seeded)?;
        self.log.flushed(lsn).await?;
        self.start(spec.clone(), false).await.inspect_err(|e| self.not_started(spec, e))
    }
}
