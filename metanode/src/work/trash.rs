//! The leader's part in the trash (`docs/internals/metadata.md`): it says how much time has passed, and when this node
//! lacks room.

use crate::{node::Metanode, replica::Replica};
use fusefs_types::{Hlc, cluster::Fill, limits, ops::Refusal, txn::Internal};
use std::time::Duration;
use tokio::time::Instant;

/// Part of the node's memory, and of a partition's budget for inline bytes, in percent, from which on the trash makes
/// room.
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
#[derive(Default)]
pub(super) struct TrashClock {
    term: u64,
    /// Up to when it has said how much time has passed.
    counted: Option<Instant>,
    shrunk: Option<Instant>,
}

impl TrashClock {
    pub(super) fn enter(&mut self, term: u64) {
        if self.term != term {
            *self = TrashClock { term, ..TrashClock::default() };
        }
    }
}

impl Metanode {
    /// Has the trash give up what it has kept for long enough, and more if there is too little room.
    pub(super) async fn tend_trash(&self, replica: &Replica, clock: &mut TrashClock) {
        let done = match self.make_room(replica, clock).await {
            Ok(()) => age(replica, clock).await,
            Err(r) => Err(r),
        };
        if let Err(r) = done {
            tracing::debug!(partition = %replica.id, error = %r.error, "the trash waits");
        }
    }

    async fn make_room(&self, replica: &Replica, clock: &mut TrashClock) -> Result<(), Refusal> {
        let now = Instant::now();
        if clock.shrunk.is_some_and(|at| now.duration_since(at) < EVERY) {
            return Ok(());
        }
        let (names, usage) = replica.group.read(|m| m.partition().map(|p| (p.names_in_trash(), p.usage())))?;
        let room = self.room.figures();
        let full = |used: u64, most: u64| most > 0 && used.saturating_mul(100) >= most.saturating_mul(FULL);
        let short = self.fill(replica) >= Fill::Full
            || full(room.memory, room.memory_limit)
            || full(usage.inline_bytes, limits::INLINE_BUDGET_BYTES);
        if !short || names == 0 {
            return Ok(());
        }
        clock.shrunk = Some(now);
        replica.shrink_trash(names.saturating_sub(NAMES_MIN.max(names / PART)), u64::MAX).await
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

/// Says how much time has passed, when it is time to.
async fn age(replica: &Replica, clock: &mut TrashClock) -> Result<(), Refusal> {
    let look = || replica.group.read(|m| m.partition().map(|p| (p.trash_tick_ms(), p.names_in_trash())));
    let (tick_ms, names) = look()?;
    let now = Instant::now();
    let passed = now.duration_since(*clock.counted.get_or_insert(now));
    let Some(tick) = tick_ms.map(Duration::from_millis) else {
        clock.counted = Some(now); // nothing grows older
        return Ok(());
    };
    if passed >= tick {
        // Before the command: it may be applied although no answer comes, and no time may count twice.
        clock.counted = Some(now);
        let ms = u64::try_from(passed.as_millis()).unwrap_or(u64::MAX);
        replica.internal(Internal::AgeTrash { term: clock.term, ms }, Hlc(0)).await?;
        let (next, left) = look()?;
        if next == Some(0) && left < names {
            replica.slow_wake.notify_one(); // one command does not give up everything
        }
    }
    Ok(())
}
