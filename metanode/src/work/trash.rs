//! The leader's part in the trash (`docs/design/metadata.md`): it says how much time has passed, and when this node
//! lacks room.

use super::context::ReplicaContext;
use crate::replica::Replica;
use async_trait::async_trait;
use fusefs_jobs::{Attempts, BackgroundJob, JobResult};
use fusefs_types::{Hlc, cluster::Fill, limits, ops::Refusal, txn::Internal};
use std::time::Duration;
use tokio::time::Instant;

/// Part of the node's memory, and of a partition's budget for inline bytes, in percent, from which on the trash makes
/// room for writes. It frees memory only after a while, so it begins before they are refused.
const FULL: u64 = 80;
/// Part of its names that it gives up then, at least so many, and how often: their inodes must be freed before the
/// memory is.
const PART: u64 = 16;
const NAMES_MIN: u64 = 256;
const EVERY: Duration = Duration::from_secs(1);
/// Commands in a row that make room, each with a batch.
const BATCHES: usize = 64;

/// What one term's leader has said. It measures time itself, so that no wrong clock shortens it; what passes between
/// two leaders does not count.
pub(super) struct TrashJob<'a> {
    cx: ReplicaContext<'a>,
    /// The term in which it began to measure.
    term: Option<u64>,
    /// Up to when it has said how much time has passed.
    counted: Option<Instant>,
    /// When it last looked for a lack of room, with the node's demand and the partition's inline bytes then.
    looked: Option<(Instant, u64, u64)>,
}

impl<'a> TrashJob<'a> {
    pub(super) fn new(cx: ReplicaContext<'a>) -> Self {
        Self { cx, term: None, counted: None, looked: None }
    }
}

#[async_trait]
impl BackgroundJob for TrashJob<'_> {
    /// Has the trash give up what it has kept for long enough, and more if there is too little room.
    async fn step(&mut self, _: &Attempts) -> JobResult {
        self.make_room().await?;
        Ok(self.age().await?)
    }
}

impl TrashJob<'_> {
    /// Says how much time has passed, when it is time to.
    async fn age(&mut self) -> Result<(), Refusal> {
        let (replica, term) = (self.cx.replica, self.cx.replica.lead()?);
        let term = *self.term.get_or_insert(term);
        let look = || replica.group.read(|m| m.partition().map(|p| (p.trash_tick_ms(), p.names_in_trash())));
        let (tick_ms, names) = look()?;
        let now = Instant::now();
        let passed = now.duration_since(*self.counted.get_or_insert(now));
        let Some(tick) = tick_ms.map(Duration::from_millis) else {
            self.counted = Some(now); // nothing grows older
            return Ok(());
        };
        if passed >= tick {
            // Before the command: it may be applied although no reply comes, and no time may count twice.
            self.counted = Some(now);
            let ms = u64::try_from(passed.as_millis()).unwrap_or(u64::MAX);
            replica.internal(Internal::AgeTrash { term, ms }, Hlc(0)).await?;
            let (next, left) = look()?;
            if next == Some(0) && left < names {
                replica.slow_wake.notify_one(); // one command does not give up everything
            }
        }
        Ok(())
    }

    async fn make_room(&mut self) -> Result<(), Refusal> {
        let now = Instant::now();
        if self.looked.is_some_and(|(at, ..)| now.duration_since(at) < EVERY) {
            return Ok(());
        }
        let (names, usage) = self.cx.replica.group.read(|m| m.partition().map(|p| (p.names_in_trash(), p.usage())))?;
        let room = self.cx.room().figures();
        let full = |used: u64, most: u64| most > 0 && used.saturating_mul(100) >= most.saturating_mul(FULL);
        let (demand, inline) = (self.cx.room().demand(), usage.inline_bytes);
        let before = self.looked.replace((now, demand, inline));
        let is_needed = before.is_some_and(|(_, demand_before, inline_before)| {
            (demand != demand_before && full(room.memory, room.memory_limit))
                || (inline > inline_before && full(inline, limits::INLINE_BUDGET_BYTES))
        });
        // On a full node every write fails, also those that other leaders refuse.
        if names == 0 || !(is_needed || self.cx.fill() >= Fill::Full) {
            return Ok(());
        }
        self.cx.replica.shrink_trash(names.saturating_sub(NAMES_MIN.max(names / PART)), u64::MAX).await
    }
}

impl Replica {
    /// Has the trash give up the oldest names until it keeps no more than this, or as many as is good at once.
    pub(crate) async fn shrink_trash(&self, names: u64, bytes: u64) -> Result<(), Refusal> {
        for _ in 0..BATCHES {
            self.internal(Internal::ShrinkTrash { names, bytes }, Hlc(0)).await?;
            if !self.group.read(|m| m.partition().map(|p| p.keeps_more_than(names, bytes)))? {
                break;
            }
        }
        Ok(())
    }
}
