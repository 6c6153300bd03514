//! Writes that the kernel has sent and whose bytes are not in their files yet. Reads wait for them.
//!
//! Linux copies a write into its pages, unlocks those that it had read before, and then sends the write. It may drop
//! these pages before the reply, because it learns of another mtime or opens the file anew. Then the next reader makes
//! it request them again. A reply from before the write would stay in the kernel: zeroes behind the old end of the
//! file, elsewhere the bytes of before. So a read waits for the writes that came before it and meet its range.
//! Request numbers cannot reveal a write that the client has not seen yet: the kernel guarantees no order for them. A
//! read can therefore still get the old bytes if the write is large, if the writer or the client is preempted at that
//! instant, or if the client is killed then.
//!
//! The kernel has the page locked for which a read waits. So until a write has landed it must wait for no read, and for
//! nothing that takes a page's lock, as dropping pages does. Otherwise both wait for ever.

use fusefs_types::Ino;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};
use tokio::sync::Notify;

/// Those of one mount.
#[derive(Debug, Default)]
pub(crate) struct WritesUnderWay {
    /// How many there are. Mostly 0 when a read comes, which takes no lock then.
    count: AtomicUsize,
    ranges: Mutex<WrittenRanges>,
    /// One of them has ended.
    ended: Notify,
}

#[derive(Debug, Default)]
struct WrittenRanges {
    /// Number of the write that came last.
    last: u64,
    /// By inode and number: first byte, and the one behind the last.
    writes: BTreeMap<(Ino, u64), Range<u64>>,
}

impl WrittenRanges {
    /// Whether a write up to this number is under way in the range.
    fn meets(&self, ino: Ino, last: u64, range: &Range<u64>) -> bool {
        let mut writes = self.writes.range((ino, 0)..=(ino, last));
        writes.any(|(_, written)| written.start < range.end && range.start < written.end)
    }
}

impl WritesUnderWay {
    /// A write has come. It is under way until the returned value is dropped.
    pub fn enter(self: &Arc<Self>, ino: Ino, range: Range<u64>) -> WriteUnderWay {
        let mut ranges = self.ranges.lock();
        ranges.last += 1;
        let key = (ino, ranges.last);
        ranges.writes.insert(key, range);
        self.count.store(ranges.writes.len(), Ordering::Release);
        WriteUnderWay { all: self.clone(), key }
    }

    /// Whether one of them meets this range now.
    pub(crate) fn meets(&self, ino: Ino, range: &Range<u64>) -> bool {
        self.count.load(Ordering::Acquire) > 0 && self.ranges.lock().meets(ino, u64::MAX, range)
    }

    /// Returns when the writes that have come before this call are not under way any more, as far as they meet the
    /// range. What comes later does not hold it up. True if it had to wait.
    pub async fn landed(&self, ino: Ino, range: Range<u64>) -> bool {
        if self.count.load(Ordering::Acquire) == 0 {
            return false;
        }
        let last = self.ranges.lock().last;
        let mut waited = false;
        loop {
            let ended = self.ended.notified(); // is notified of what ends from here on
            if !self.ranges.lock().meets(ino, last, &range) {
                return waited;
            }
            ended.await;
            waited = true;
        }
    }
}

/// See [`WritesUnderWay::enter`].
#[derive(Debug)]
pub(crate) struct WriteUnderWay {
    all: Arc<WritesUnderWay>,
    key: (Ino, u64),
}

impl Drop for WriteUnderWay {
    fn drop(&mut self) {
        {
            let mut ranges = self.all.ranges.lock();
            ranges.writes.remove(&self.key);
            self.all.count.store(ranges.writes.len(), Ordering::Release);
        }
        self.all.ended.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::{FutureExt, poll};
    use std::{pin::pin, task::Poll};

    #[tokio::test]
    async fn a_read_waits_for_the_writes_before_it_that_meet_its_range() {
        let all = Arc::<WritesUnderWay>::default();
        let (first, elsewhere) = (all.enter(Ino(5), 10..20), all.enter(Ino(6), 0..100));
        for (ino, range) in [(5, 0..10), (5, 20..30), (7, 0..100)] {
            assert_eq!(all.landed(Ino(ino), range.clone()).now_or_never(), Some(false), "{ino} {range:?}");
        }
        let mut read = pin!(all.landed(Ino(5), 19..30));
        assert_eq!(poll!(read.as_mut()), Poll::Pending);
        let later = all.enter(Ino(5), 0..100);
        drop(elsewhere);
        assert_eq!(poll!(read.as_mut()), Poll::Pending);
        drop(first);
        assert_eq!(poll!(read.as_mut()), Poll::Ready(true), "it does not wait for what came later");
        assert_eq!(all.landed(Ino(5), 19..30).now_or_never(), None);
        drop(later);
        assert_eq!(all.landed(Ino(5), 19..30).now_or_never(), Some(false));
    }
}
