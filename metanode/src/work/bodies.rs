//! Bodies of dead objects are deleted after a grace, then their records go (PROTOCOL 22, 32). An object that a
//! restore point needs keeps both. One that the store does not give up (an object lock, a legal hold) is passed over,
//! and tried again later.

use super::{ages::Ages, permits::Permission};
use crate::{node::Metanode, replica::Replica};
use fusefs_data_path::object::Kept;
use fusefs_types::{
    FsResult, Hlc, Incarnation, ObjectId, SessionId, backup::PointNeeds, problems::lasting, txn::Internal,
};
use std::{sync::atomic::Ordering, time::Duration};
use tokio::time::Instant;

/// A dead object and when it died.
pub(crate) type DeadObject = (ObjectId, Hlc);

/// How long an object that could not be deleted is left alone.
const AGAIN: Duration = Duration::from_secs(600);
/// Pause after an error of the whole store.
const PAUSE: Duration = Duration::from_secs(5);
/// A dead object that is overdue by more is a fault.
const LATE_MS: u64 = 600_000;
/// Kind of this fault.
const FAULT: &str = "objects";

/// How far the leader of a partition is in the list of dead objects.
#[derive(Default)]
pub(crate) struct Removal {
    /// Last object that was looked at. What the list still has before it is held by restore points, or could not be
    /// deleted.
    after: Option<DeadObject>,
    /// When to go through the list from its beginning again.
    again: Option<Instant>,
    /// No deletion is tried before.
    rest: Option<Instant>,
    /// What the store said last about an object that is still there.
    refused: Option<String>,
    /// When the oldest object died that could not be deleted.
    stuck: Option<Hlc>,
    /// Until when objects may have been held (Unix ns): they are not overdue for that time.
    held_until: u64,
    permission: Permission,
}

impl Removal {
    /// Goes back to the beginning if that is due.
    fn restart(&mut self, now: Instant) {
        if self.again.is_some_and(|at| at <= now) {
            (self.after, self.again, self.rest, self.stuck) = (None, None, None, None);
        }
    }

    /// Goes back to the objects that died at this stamp.
    fn rewind(&mut self, stamp: Hlc) {
        let first = ObjectId { session: SessionId(0), incarnation: Incarnation(0), counter: 0 };
        self.after = self.after.map(|after| if after.1 < stamp { after } else { (first, stamp) });
    }

    /// Notes that the objects of `tried` were dealt with, except those that the store has `kept`.
    fn tried(&mut self, tried: &[DeadObject], kept: &[Kept], now: Instant) {
        if let Some((key, error)) = kept.first() {
            self.refused = Some(format!("{error} ({key})"));
            self.again.get_or_insert(now + AGAIN);
            let died = tried.iter().find(|(id, _)| id.key() == *key).map(|(_, died)| *died);
            self.stuck = self.stuck.or(died);
        }
        self.after = tried.last().copied().or(self.after);
        if self.again.is_none() {
            self.refused = None;
        }
    }

    /// The next page of the list.
    fn next(&self, replica: &Replica) -> Vec<DeadObject> {
        replica.group.read(|m| m.partition().map(|p| p.dead_objects(self.after)).unwrap_or_default())
    }
}

impl Metanode {
    /// Deletes the next dead objects that are past their grace and that no restore point needs.
    pub(crate) async fn delete_dead(&self, replica: &Replica, ages: &Ages, removal: &mut Removal) -> FsResult<()> {
        let now = Instant::now();
        removal.restart(now);
        let old = ages.old(self.clock.boot_ns()).filter(|_| removal.rest.is_none_or(|until| until <= now));
        let done = match old {
            Some(old) => self.delete_until(replica, old, removal).await,
            None => Ok(()),
        };
        if old.is_some() || removal.refused.is_some() {
            self.judge_dead(replica, removal);
        }
        done
    }

    async fn delete_until(&self, replica: &Replica, old: Hlc, removal: &mut Removal) -> FsResult<()> {
        let mut due = removal.next(replica);
        let first = due.first().map(|(_, died)| *died).filter(|died| *died <= old);
        let held_before = removal.permission.needs != PointNeeds::default();
        match self.renew_permission(replica, &mut removal.permission, first).await {
            Ok(Some(freed)) => {
                removal.rewind(freed);
                (due, removal.held_until) = (removal.next(replica), self.clock.wall_ns());
            }
            Ok(None) if !held_before && removal.permission.needs != PointNeeds::default() => {
                removal.held_until = self.clock.wall_ns();
            }
            Ok(None) => {}
            Err(why) => removal.refused = Some(why),
        }
        due.retain(|(_, died)| *died <= old.min(removal.permission.horizon));
        if due.is_empty() {
            return Ok(());
        }
        let needs = &removal.permission.needs;
        let ids: Vec<ObjectId> = replica.group.read(|m| {
            let lives = due.iter().filter_map(|(id, _)| m.partition().ok()?.life_of(*id));
            lives.filter(|life| life.death.is_some() && !needs.keeps(life)).map(|life| life.id).collect()
        });
        let kept = if ids.is_empty() { Some(Vec::new()) } else { self.delete_objects(replica, ids, removal).await? };
        if let Some(kept) = kept {
            removal.tried(&due, &kept, Instant::now());
            replica.slow_wake.notify_one();
        }
        Ok(())
    }

    /// Deletes bodies, then records. Returns the objects that the store keeps; None = nothing was tried.
    async fn delete_objects(
        &self,
        replica: &Replica,
        ids: Vec<ObjectId>,
        removal: &mut Removal,
    ) -> FsResult<Option<Vec<Kept>>> {
        if !self.is_counted(replica.volume).await {
            removal.refused = Some("no master says that this replica still counts".into());
            return Ok(None);
        }
        // A deposed leader must not delete by an old list; the records are final, so this is only economy.
        replica.barrier().await.map_err(|r| r.error)?;
        let failed = |count: usize| replica.counters.objects_kept.fetch_add(count as u64, Ordering::Relaxed);
        let kept = match self.delete_bodies(replica, &ids).await {
            Ok(kept) => kept,
            Err((error, why)) => {
                failed(ids.len());
                (removal.rest, removal.refused) = (Some(Instant::now() + PAUSE), Some(why));
                return Err(error);
            }
        };
        failed(kept.len());
        let gone: Vec<ObjectId> = ids.into_iter().filter(|id| !kept.iter().any(|(k, _)| *k == id.key())).collect();
        let count = gone.len() as u64;
        if count > 0 {
            replica.internal(Internal::ObjectsDeleted { objects: gone }, Hlc(0)).await.map_err(|r| r.error)?;
        }
        replica.counters.objects_deleted.fetch_add(count, Ordering::Relaxed);
        Ok(Some(kept))
    }

    /// Reports a partition whose oldest dead object should have been deleted long ago.
    fn judge_dead(&self, replica: &Replica, removal: &Removal) {
        let next = || removal.next(replica).first().map(|(_, died)| died.0.max(removal.held_until));
        let oldest = removal.stuck.map(|died| died.0).or_else(next);
        let age = oldest.map_or(0, |died| self.clock.wall_ns().saturating_sub(died) / 1_000_000);
        let late = age.saturating_sub(self.settings.object_grace_ms);
        let text = (late > LATE_MS).then(|| {
            let why = removal.refused.clone();
            let why = why.unwrap_or_else(|| "there are more than can be deleted at once".into());
            format!("dead objects stay in the store, the oldest since {}: {why}", lasting(age))
        });
        self.problems.note(FAULT, &subject(replica), text);
    }

    /// Clears the fault: there are no dead objects, or another replica leads and reports them.
    pub(crate) fn forget_dead(&self, replica: &Replica) {
        self.problems.clear(FAULT, &subject(replica));
    }
}

fn subject(replica: &Replica) -> String {
    format!("volume {} partition {}", replica.volume, replica.id)
}
