//! A group that has lost most of its replicas for good goes on with one that is left, by order of an operator. What
//! only the others had is lost.
//!
//! The replica goes on under a new number, as the only member. So nothing that the others remember is about it: if they
//! return, this node refuses them, also when they are a majority of the former members and elect a leader. All entries
//! of its log count, whether a quorum had them or not. The next entry has a much higher index: places in the log are
//! numbers, too, and the lost entries had some.
//!
//! The new replica is complete on the disk before the old one goes. If the process ends between these two steps, the
//! next one finds both, and buries the one with the lower number.

use crate::{
    api::{HostError, Machine},
    checkpoint,
    disk::blocking,
    group::Group,
    hard_state::{HardState, ReplicaKey},
    host::Host,
    machine::Cell,
    raft::{LogId, Membership, PeerNode, SnapshotMeta, StoredMembership, Vote},
};
use fusefs_types::{
    PartitionId, ReplicaId,
    cluster::{LogEnd, Member},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// No group ever loses so many entries.
const LOST_MAX: u64 = 1 << 32;
/// No group ever holds so many elections of which this replica does not know. Who asks for a group's leader believes
/// the one with the highest term, which may be a lost one that is not removed yet.
const LOST_TERMS_MAX: u64 = 1 << 20;

impl<M: Machine> Group<M> {
    /// Where this replica's log ends.
    #[must_use]
    pub fn log_end(&self) -> LogEnd {
        let last = self.0.log.ends(self.0.key).1;
        last.map_or(LogEnd::default(), |id| LogEnd { term: id.leader_id.term, index: id.index })
    }
}

impl<M: Machine> Host<M> {
    /// Has this node's replica `old` go on without the others of its group, under the number `new`. Repeating it is
    /// fine. `end` is where its log ended when that was decided: the group may have gone on since.
    ///
    /// # Errors
    /// Invalid: there is no such replica, its log ends elsewhere, or its group can go on without this. Destroyed: `new`
    /// was here before. Damaged, Stopped, Io: the replica is started again, under the number that it has by then.
    pub async fn recover_group(
        &self,
        group: PartitionId,
        old: ReplicaId,
        new: ReplicaId,
        end: LogEnd,
    ) -> Result<Group<M>, HostError> {
        let _changing = self.changing.lock().await;
        let Some(running) = self.group(group) else {
            return Err(HostError::Invalid(format!("group {group} has no replica here")));
        };
        if running.spec().replica == new {
            return Ok(running);
        }
        let to = ReplicaKey { group, replica: new };
        if self.log.state(to).tombstone {
            return Err(HostError::Destroyed(group, new));
        }
        if running.spec().replica != old || !running.is_member() || running.0.stopped().is_some() {
            return Err(HostError::Invalid(format!("replica {old} of group {group} does not run here")));
        }
        let late = || HostError::Invalid(format!("the log of replica {old} has changed since this was ordered"));
        if running.log_end() != end {
            return Err(late());
        }
        if running.0.goes_on().await {
            return Err(HostError::Invalid(format!("group {group} has a leader, or enough replicas to elect one")));
        }
        // If anything fails from here on, the host finds a stopped replica and starts it again.
        running.0.stop("its group continues with it alone").await;
        if running.log_end() != end {
            return Err(late());
        }
        self.succeed(&running, to).await?;
        let spec = self.log.state(to).spec.ok_or_else(|| HostError::Stopped("the new replica is gone".into()))?;
        tracing::warn!("group {group}: replica {old} continues as {new}, without the others");
        // From here on the new one counts. If anything fails, the host starts the new one again.
        let started = match self.bury(running.0.key).await {
            Ok(()) => self.start(spec.clone(), false).await,
            Err(e) => Err(e),
        };
        started.inspect_err(|e| {
            self.groups.write().remove(&group);
            self.not_started(spec, e);
        })
    }

    /// Writes down the replica `to`, with the state and the log of a stopped one, and without its peers.
    async fn succeed(&self, stopped: &Group<M>, to: ReplicaKey) -> Result<(), HostError> {
        let from = self.recorded(stopped.spec().clone());
        let own = from.members.iter().find(|m| m.replica == from.replica);
        let own = own.ok_or_else(|| HostError::Invalid("the replica is none of its group's members".into()))?;
        let member = Member { replica: to.replica, ..self.addresses.resolve(own) };
        let (disk, make, log) = (Arc::clone(&self.components.disk), Arc::clone(&self.make), self.log.clone());
        let (old, problems, node) = (from.clone(), self.problems().clone(), PeerNode::from(&member));
        let work = move || -> Result<LogId, HostError> {
            let cell = Cell::load(old, make, Arc::clone(&disk), log, problems)?;
            let (last, state) = cell.after_all()?;
            let last = LogId { index: last.index + LOST_MAX, ..last };
            let alone = Membership::new(vec![BTreeSet::from([to.replica.0])], BTreeMap::from([(to.replica.0, node)]));
            let meta = SnapshotMeta {
                last_log_id: Some(last),
                last_membership: StoredMembership::new(Some(last), alone),
                snapshot_id: format!("{:x}-{:x}-{:x}", last.leader_id.term, last.index, to.replica.0),
            };
            checkpoint::write(disk.as_ref(), to, &meta, state.as_ref(), None)?;
            Ok(last)
        };
        let last = blocking(&self.components.disk, work).await??;
        let voted = self.log.vote(stopped.0.key).map_or(0, |vote| vote.leader_id.term);
        let vote = Vote::new(voted.max(last.leader_id.term) + LOST_TERMS_MAX, to.replica.0);
        let mut spec = from;
        (spec.replica, spec.members) = (to.replica, vec![member]);
        let lsn = self.log.update(to, |state| {
            *state = HardState {
                // It never bootstraps the group: the state is there.
                joined: true,
                vote: Some(vote),
                purged: Some(last),
                spec: Some(spec),
                ..HardState::default()
            };
        })?;
        Ok(self.log.flushed(lsn).await?)
    }

    /// Buries replicas that went on under another number when the process ended. Called before any replica is started.
    pub(crate) async fn bury_outlived(&self) -> Result<(), HostError> {
        let mut newest: BTreeMap<PartitionId, ReplicaKey> = BTreeMap::new();
        // In the order of their numbers.
        for (key, state) in self.log.replicas() {
            if state.spec.is_some()
                && !state.tombstone
                && let Some(outlived) = newest.insert(key.group, key)
            {
                self.bury(outlived).await?;
            }
        }
        Ok(())
    }
}
