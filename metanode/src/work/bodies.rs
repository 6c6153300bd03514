//! Bodies of dead objects are deleted after a grace, then their records go (PROTOCOL 22, 32). An object that a
//! restore point needs keeps both. One that the store does not give up (an object lock, a legal hold) is passed over,
//! and tried again later.

use super::{
    context::ReplicaContext,
    permits::{Permission, renew_permission},
};
use crate::replica::Replica;
use async_trait::async_trait;
use fusefs_data_path::object::Kept;
use fusefs_jobs::{Attempts, BackgroundJob, JobResult, Setback};
use fusefs_types::{Hlc, Incarnation, ObjectId, SessionId, backup::PointNeeds, problems::lasting, txn::Internal};
use std::{sync::atomic::Ordering, time::Duration};
use tokio::time::Instant;

/// A dead object and when it died.
pub(crate) type DeadObject = (ObjectId, Hlc);

/// How long an object that could not be deleted is left alone.
const AGAIN: Duration = Duration::from_secs(600);
/// A dead object that is overdue by more is a fault.
const LATE_MS: u64 = 600_000;
/// Kind of this fault.
const FAULT: &str = "objects";

/// How far the leader of a partition is in the list of dead objects.
#[derive(Default)]
struct Removal {
    /// Last object that was looked at. What the list still has before it is held by restore points, or could not be
    /// deleted.
    after: Option<DeadObject>,
    /// When to go through the list from its beginning again.
    again: Option<Instant>,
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
            (self.after, self.again, self.stuck) = (None, None, None);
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

/// See the module.
pub(super) struct DeadObjectsJob<'a> {
    cx: ReplicaContext<'a>,
    removal: Removal,
    is_reported: bool,
}

impl<'a> DeadObjectsJob<'a> {
    pub(super) fn new(cx: ReplicaContext<'a>) -> Self {
        Self { cx, removal: Removal::default(), is_reported: false }
    }
}

#[async_trait]
impl BackgroundJob for DeadObjectsJob<'_> {
    /// Deletes the next dead objects that are past their grace and that no restore point needs.
    async fn step(&mut self, _: &Attempts) -> JobResult {
        if self.cx.replica.group.read(|m| m.partition().map(|p| p.oldest_dead()))?.is_none() {
            self.report(None);
            return Ok(());
        }
        self.removal.restart(Instant::now());
        let Some(old) = self.cx.old() else { return Ok(()) };
        let done = self.delete_until(old).await;
        self.judge_dead();
        done
    }
}

impl DeadObjectsJob<'_> {
    /// Sets or clears the fault about overdue objects.
    fn report(&mut self, text: Option<String>) {
        if std::mem::replace(&mut self.is_reported, text.is_some()) || text.is_some() {
            self.cx.problems().note(FAULT, &subject(self.cx.replica), text);
        }
    }

    async fn delete_until(&mut self, old: Hlc) -> JobResult {
        let mut due = self.removal.next(self.cx.replica);
        let first = due.first().map(|(_, died)| *died).filter(|died| *died <= old);
        let held_before = self.removal.permission.needs != PointNeeds::default();
        match renew_permission(&self.cx, &mut self.removal.permission, first).await {
            Ok(Some(freed)) => {
                self.removal.rewind(freed);
                (due, self.removal.held_until) = (self.removal.next(self.cx.replica), self.cx.clock().wall_ns());
            }
            Ok(None) if !held_before && self.removal.permission.needs != PointNeeds::default() => {
                self.removal.held_until = self.cx.clock().wall_ns();
            }
            Ok(None) => {}
            Err(why) => self.removal.refused = Some(why),
        }
        due.retain(|(_, died)| *died <= old.min(self.removal.permission.horizon));
        if due.is_empty() {
            return Ok(());
        }
        let needs = &self.removal.permission.needs;
        let ids: Vec<ObjectId> = self.cx.replica.group.read(|m| {
            let lives = due.iter().filter_map(|(id, _)| m.partition().ok()?.life_of(*id));
            lives.filter(|life| life.death.is_some() && !needs.keeps(life)).map(|life| life.id).collect()
        });
        let kept = if ids.is_empty() { Vec::new() } else { self.delete_objects(ids).await? };
        self.removal.tried(&due, &kept, Instant::now());
        self.cx.replica.slow_wake.notify_one();
        Ok(())
    }

    /// Deletes bodies, then records. Returns the objects that the store keeps.
    async fn delete_objects(&mut self, ids: Vec<ObjectId>) -> JobResult<Vec<Kept>> {
        if !self.cx.store().is_counted().await {
            let why = self.removal.refused.insert("no master says that this replica still counts".into());
            return Err(Setback::Waits(why.clone()));
        }
        // A deposed leader must not delete by an old list; the records are final, so this is only economy.
        self.cx.replica.barrier().await?;
        let failed = |count: usize| self.cx.replica.counters.objects_kept.fetch_add(count as u64, Ordering::Relaxed);
        let kept = self.cx.store().delete_bodies(self.cx.replica, &ids).await.inspect_err(|why| {
            failed(ids.len());
            self.removal.refused = Some(why.to_string());
        })?;
        failed(kept.len());
        let gone: Vec<ObjectId> = ids.into_iter().filter(|id| !kept.iter().any(|(k, _)| *k == id.key())).collect();
        let count = gone.len() as u64;
        if count > 0 {
            self.cx.replica.internal(Internal::ObjectsDeleted { objects: gone }, Hlc(0)).await?;
        }
        self.cx.replica.counters.objects_deleted.fetch_add(count, Ordering::Relaxed);
        Ok(kept)
    }

    /// Reports a partition whose oldest dead object should have been deleted long ago.
    fn judge_dead(&mut self) {
        let next = || self.removal.next(self.cx.replica).first().map(|(_, died)| died.0.max(self.removal.held_until));
        let oldest = self.removal.stuck.map(|died| died.0).or_else(next);
        let age = oldest.map_or(0, |died| self.cx.clock().wall_ns().saturating_sub(died) / 1_000_000);
        let late = age.saturating_sub(self.cx.settings().object_grace_ms);
        let text = (late > LATE_MS).then(|| {
            let why = self.removal.refused.clone();
            let why = why.unwrap_or_else(|| "there are more than can be deleted at once".into());
            format!("dead objects stay in the store, the oldest since {}: {why}", lasting(age))
        });
        self.report(text);
    }
}

impl Drop for DeadObjectsJob<'_> {
    fn drop(&mut self) {
        self.report(None); // the next leader reports them
    }
}

fn subject(replica: &Replica) -> String {
    format!("volume {} partition {}", replica.volume, replica.id)
}
