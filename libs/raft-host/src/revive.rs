//! The host starts failed replicas again. If the disk has lost something of one, its peers rebuild it first.
//!
//! A replica of which a log record or the checkpoint is damaged may have forgotten a vote or an acknowledged entry, so
//! it is no voter any more: the host writes that down (`HardState::lost`) before anything else. It comes back under the
//! same number the way a lost disk does (`bootstrap.rs`, third way): a leader that a quorum without it confirms sends
//! its state. No command is needed here: the old memory cannot come back, it is on this very disk.

use crate::{
    api::{GroupSpec, HostError, Machine},
    checkpoint,
    disk::blocking,
    hard_state::{HardState, ReplicaKey},
    host::Host,
    raft::Vote,
    roster,
};
use fusefs_types::{PartitionId, ReplicaId};
use std::sync::{Arc, atomic::Ordering};
use tokio::sync::watch;

/// Fault: a log record of a group's only replica is damaged, and changes may be missing.
const DAMAGE: &str = "damage";
const REBUILDING: &str = "its disk has lost a part of it; it is being rebuilt from the other replicas";

impl<M: Machine> Host<M> {
    /// Changes whenever a replica was started again: [`Host::group`] has another handle for it then.
    #[must_use]
    pub fn restarts(&self) -> watch::Receiver<u64> {
        self.restarts.subscribe()
    }

    /// Whether this disk has lost a part of the replica, which takes no part until it is rebuilt.
    #[must_use]
    pub fn lost(&self, group: PartitionId, replica: ReplicaId) -> bool {
        self.log.state(ReplicaKey { group, replica }).lost
    }

    /// Takes replicas whose records are damaged out of service, durably.
    pub(crate) async fn judge_damage(&self) -> Result<(), HostError> {
        let damaged = self.log.damaged();
        if damaged.is_empty() && !self.log.to_mend() {
            return Ok(());
        }
        let copies = roster::all(self.components.disk.as_ref())?;
        for (key, gap) in damaged {
            let state = self.log.state(key);
            let copy = copies.iter().find(|s| s.group == key.group && s.replica == key.replica).cloned();
            // Changes of the members are written to the copy first. The log's last record of them may be the damaged
            // one, and an older one may say that there are no others.
            let Some(spec) = copy.or(state.spec).filter(|_| !state.tombstone && !state.lost) else {
                self.log.forgive(key);
                continue;
            };
            if spec.members.len() == 1 && !gap {
                // There is no other replica to ask, or to harm by a forgotten vote.
                let text = "a log record was damaged; the last changes before that may be missing";
                self.problems().set(DAMAGE, format!("partition {}", key.group), text);
                self.restore_state(&spec).await?;
                self.log.forgive(key);
                continue;
            }
            self.take_out(&spec).await?;
        }
        let log = self.log.clone();
        if let Err(e) = blocking(&self.components.disk, move || log.mend()).await? {
            tracing::error!("damage in the log cannot be overwritten: {e}; the next start finds it again");
        }
        Ok(())
    }

    /// Writes the state record of a group's only replica again if it is gone: what its checkpoint covers is purged, and
    /// its next term is above all that it had.
    async fn restore_state(&self, spec: &GroupSpec) -> Result<(), HostError> {
        let key = ReplicaKey { group: spec.group, replica: spec.replica };
        if self.log.state(key).spec.is_some() {
            return Ok(());
        }
        let (found, _) = checkpoint::load(self.components.disk.as_ref(), key)?;
        let purged = found.and_then(|(meta, _)| meta.last_log_id);
        let last = self.log.ends(key).1.max(purged);
        let vote = last.map(|id| Vote::new(id.leader_id.term, key.replica.0));
        let spec = spec.clone();
        let lsn = self.log.update(key, |s| (s.spec, s.purged, s.vote) = (Some(spec), purged, vote))?;
        Ok(self.log.flushed(lsn).await?)
    }

    /// Writes down that a replica is no voter any more, and stops it.
    async fn take_out(&self, spec: &GroupSpec) -> Result<(), HostError> {
        let key = ReplicaKey { group: spec.group, replica: spec.replica };
        tracing::error!("group {}: {REBUILDING}", spec.group);
        let keep = spec.clone();
        let lsn = self.log.update(key, |s| (s.spec, s.lost) = (Some(keep), true))?;
        let running = self.groups.write().remove(&spec.group);
        if let Some(group) = running {
            group.0.stop(REBUILDING).await;
        }
        self.log.flushed(lsn).await?;
        self.log.forgive(key);
        self.must_be_rebuilt(spec.clone());
        Ok(())
    }

    /// A replica could not be started.
    pub(crate) fn fail(&self, spec: GroupSpec, why: String) {
        self.retries.lock().entry(spec.group).or_default().failed();
        self.failed.write().insert(spec.group, (spec, why));
    }

    /// The disk has lost a part of the replica.
    pub(crate) fn must_be_rebuilt(&self, spec: GroupSpec) {
        self.fail(spec, REBUILDING.into());
    }

    /// Starts again what has failed, each replica after a pause that doubles. Called several times per second.
    pub(crate) async fn tend_failed(self: &Arc<Self>) {
        // Nothing works on a disk that has failed, and only a new process may use it again (PROTOCOL 28).
        if self.disk_failure().is_some() {
            return;
        }
        if let Err(e) = self.judge_damage().await {
            return tracing::warn!("damaged replicas are still in service: {e}");
        }
        // A replica that stops is woken.
        let members = self.to_tend(false).into_iter().filter(|g| !g.0.unborn.load(Ordering::Acquire));
        for group in members.filter(|g| g.0.stopped().is_some()) {
            let mut retries = self.retries.lock();
            let retry = retries.entry(group.spec().group).or_default();
            if !retry.pending() {
                retry.failed();
            }
        }
        let due: Vec<PartitionId> =
            self.retries.lock().iter_mut().filter_map(|(id, retry)| retry.take().then_some(*id)).collect();
        for id in due {
            let failed = self.failed.read().get(&id).map(|(spec, _)| spec.clone());
            let stopped = || self.group(id).filter(|g| g.0.stopped().is_some()).map(|g| g.spec().clone());
            let Some(spec) = failed.or_else(stopped).map(|spec| self.recorded(spec)) else { continue };
            if !self.lost(spec.group, spec.replica) {
                self.start_again(spec).await;
            } else if !self.rebuilding.swap(true, Ordering::AcqRel) {
                // The larger the state, the longer a rebuild takes; one at a time spares the leaders.
                let host = Arc::clone(self);
                let task = tokio::spawn(async move {
                    host.rebuild(spec).await;
                    host.rebuilding.store(false, Ordering::Release);
                });
                self.keep_task(task);
            } else {
                self.retries.lock().entry(id).or_default().failed();
            }
        }
    }

    /// Starts a replica anew from its disk, whether it runs or not.
    ///
    /// # Errors
    /// Invalid: it is not here. Damaged: its disk has lost a part of it, which its peers make anew. Stopped: why it
    /// does not run.
    pub async fn restart_group(&self, group: PartitionId, replica: ReplicaId) -> Result<(), HostError> {
        // As in [`Host::tend_failed`].
        if let Some(why) = self.disk_failure() {
            return Err(HostError::Stopped(why));
        }
        let running = self.group(group).filter(|g| g.spec().replica == replica);
        let failed = self.failed.read().get(&group).map(|(spec, _)| spec.clone());
        let failed = failed.filter(|spec| spec.replica == replica);
        let Some(spec) = running.as_ref().map(|g| g.spec().clone()).or(failed) else {
            return Err(HostError::Invalid(format!("replica {replica} of group {group} is not on this node")));
        };
        if self.lost(group, replica) || running.as_ref().is_some_and(|g| !g.is_member()) {
            return Err(HostError::Damaged(REBUILDING.into()));
        }
        if let Some(running) = running {
            running.0.stop("it is restarted").await;
        }
        self.start_again(self.recorded(spec)).await;
        let why = match self.group(group) {
            Some(group) => group.0.stopped(),
            None => Some(self.failed.read().get(&group).map_or_else(String::new, |(_, why)| why.clone())),
        };
        why.map_or(Ok(()), |why| Err(HostError::Stopped(why)))
    }

    async fn start_again(&self, spec: GroupSpec) {
        let _changing = self.changing.lock().await;
        let old = self.group(spec.group);
        if self.log.state(ReplicaKey { group: spec.group, replica: spec.replica }).tombstone {
            return;
        }
        if old.as_ref().is_some_and(|g| g.0.stopped().is_none() || g.spec().replica != spec.replica) {
            return;
        }
        if let Some(old) = old {
            old.0.stop("it is started again").await;
            self.groups.write().remove(&spec.group);
        }
        match self.start(spec.clone(), false).await {
            Ok(_) => self.revived(&spec, "was started again"),
            Err(e) => self.not_started(spec, &e),
        }
    }

    /// Notes why a replica does not start. The host rebuilds it if its checkpoint is damaged.
    pub(crate) fn not_started(&self, spec: GroupSpec, e: &HostError) {
        tracing::error!("group {} does not start: {e}", spec.group);
        if matches!(e, HostError::Damaged(_)) && spec.members.len() > 1 {
            self.log.spoilt(ReplicaKey { group: spec.group, replica: spec.replica });
        }
        self.fail(spec, e.to_string());
    }

    fn revived(&self, spec: &GroupSpec, what: &str) {
        tracing::info!("group {}: replica {} {what}", spec.group, spec.replica);
        self.failed.write().remove(&spec.group);
        self.restarts.send_modify(|n| *n += 1);
    }

    async fn rebuild(&self, spec: GroupSpec) {
        if let Err(why) = self.try_rebuild(&spec).await {
            self.drop_unborn(spec.group).await;
            tracing::warn!("group {}: not rebuilt yet: {why}", spec.group);
            let _changing = self.changing.lock().await;
            if !self.log.state(ReplicaKey { group: spec.group, replica: spec.replica }).tombstone {
                self.fail(spec, format!("{REBUILDING} ({why})"));
            }
        } else {
            self.revived(&spec, "was rebuilt");
        }
    }

    async fn try_rebuild(&self, spec: &GroupSpec) -> Result<(), String> {
        if spec.members.len() == 1 {
            return Err("but there are none: restore the data directory from a backup".into());
        }
        let leader = self.round(spec).await.leader().ok_or("waiting until a majority of them has a leader")?;
        let key = ReplicaKey { group: spec.group, replica: spec.replica };
        self.drop_unborn(spec.group).await;
        self.blank(key).await.map_err(|e| e.to_string())?;
        self.refilled_by(spec, &leader).await.map(drop)
    }

    /// Removes what is left of a lost replica, except the note that it is lost.
    async fn blank(&self, key: ReplicaKey) -> Result<(), HostError> {
        let _changing = self.changing.lock().await;
        if self.log.state(key).tombstone {
            return Err(HostError::Destroyed(key.group, key.replica));
        }
        self.log.truncate(key, 0)?;
        let lsn = self.log.update(key, |s| {
            *s = HardState { lost: true, joined: s.joined, spec: s.spec.take(), ..HardState::default() };
        })?;
        self.log.flushed(lsn).await?;
        let disk = Arc::clone(&self.components.disk);
        Ok(blocking(&self.components.disk, move || checkpoint::remove_all(disk.as_ref(), key)).await??)
    }
}
