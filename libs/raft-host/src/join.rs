//! How replicas come to this node: as the first ones of a group, or as one more of a group that exists. And the record
//! of who votes, which follows the group's log.
//!
//! A replica that joins is blank, has a number that was never used, and bootstraps nothing, even after a restart. The
//! group's leader gives it the log and then a vote (`group/members.rs`).

use crate::{
    api::{GroupSpec, HostError, Machine},
    group::Group,
    hard_state::{ReplicaKey, put_last},
    host::Host,
};
use fusefs_types::ReplicaId;
use std::collections::BTreeSet;

/// Longest label of a group.
const LABEL_BYTES_MAX: usize = 64 << 10;

impl<M: Machine> Host<M> {
    /// Creates this node's replica of a group, durably; the replica that is first in `members` bootstraps the group.
    /// Repeating it is fine.
    ///
    /// # Errors
    /// Destroyed, Damaged, Invalid (another replica of the group is here, `replica` is no member), Stopped, Io.
    pub async fn create_group(&self, spec: GroupSpec) -> Result<Group<M>, HostError> {
        self.make_replica(spec, false).await
    }

    /// Creates a blank replica of a group that exists, durably. `members` are the present ones and this one, the label
    /// is that of the others. Repeating it is fine, also with other members.
    ///
    /// # Errors
    /// As [`Host::create_group`].
    pub async fn join_group(&self, mut spec: GroupSpec) -> Result<Group<M>, HostError> {
        if spec.members.len() < 2 {
            return Err(HostError::Invalid("a replica joins others, and there are none".into()));
        }
        put_last(&mut spec.members, spec.replica);
        self.make_replica(spec, true).await
    }

    /// The replica if it runs already; None if it may be created.
    pub(crate) fn existing_replica(&self, spec: &GroupSpec) -> Result<Option<Group<M>>, HostError> {
        let unique: BTreeSet<ReplicaId> = spec.members.iter().map(|m| m.replica).collect();
        if !unique.contains(&spec.replica) || unique.len() != spec.members.len() || spec.label.len() > LABEL_BYTES_MAX {
            return Err(HostError::Invalid("the replica must be one of its distinct members".into()));
        }
        self.check_loaded(spec.group)?;
        if let Some(group) = self.group(spec.group) {
            return if group.spec().replica == spec.replica {
                Ok(Some(group))
            } else {
                Err(HostError::Invalid(format!("another replica of group {} is on this node", spec.group)))
            };
        }
        let key = ReplicaKey { group: spec.group, replica: spec.replica };
        if self.log.state(key).tombstone {
            return Err(HostError::Destroyed(spec.group, spec.replica));
        }
        if let Some((_, why)) = self.failed.read().get(&spec.group) {
            return Err(HostError::Damaged(why.clone()));
        }
        Ok(None)
    }

    async fn make_replica(&self, spec: GroupSpec, joins: bool) -> Result<Group<M>, HostError> {
        let _changing = self.changing.lock().await;
        if let Some(group) = self.existing_replica(&spec)? {
            return Ok(group);
        }
        let key = ReplicaKey { group: spec.group, replica: spec.replica };
        let keep = spec.clone();
        let lsn = self.log.update(key, move |s| {
            s.spec = Some(keep);
            s.joined |= joins;
        })?;
        self.log.flushed(lsn).await?;
        self.start(spec, false).await
    }

    /// A replica's specification as the disk has it: the members may have changed since the replica was started.
    pub(crate) fn recorded(&self, spec: GroupSpec) -> GroupSpec {
        self.log.state(ReplicaKey { group: spec.group, replica: spec.replica }).spec.unwrap_or(spec)
    }

    /// Writes down who votes in these groups, where that has changed. Called with the checkpoints' tick.
    pub(crate) async fn keep_members(&self, groups: &[Group<M>]) {
        for group in groups {
            if let Err(e) = group.0.keep_members().await {
                // It is tried again at once, and a disk that fails or is full is reported elsewhere.
                tracing::debug!("group {}: the record of its members is old: {e}", group.spec().group);
            }
        }
    }
}
