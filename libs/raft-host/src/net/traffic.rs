//! Which followers have entries under way. openraft sends a follower the next entries when it has answered those
//! before, whatever was appended meanwhile. So commands that gather until a follower can take more lose no time, and
//! share one entry (`group/propose.rs`). This is about speed only: a wrong answer here makes an entry more or less.

use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::OnceLock,
};

/// The entries that a leader's followers have not answered yet.
#[derive(Default)]
pub(crate) struct Traffic {
    under_way: Mutex<UnderWay>,
    /// Called when a follower can take more.
    free: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

#[derive(Default)]
struct UnderWay {
    to: BTreeSet<u64>,
    /// Index of the last entry that has left for each follower.
    sent: BTreeMap<u64, u64>,
    /// openraft has got a batch that no append has begun to carry: it leaves for each follower that is free.
    next: bool,
}

impl Traffic {
    /// Has `tell` called whenever a follower can take more. Only the first one is.
    pub(crate) fn when_free(&self, tell: impl Fn() + Send + Sync + 'static) {
        let _ = self.free.set(Box::new(tell)); // a group has one queue
    }

    /// openraft gets a batch.
    pub(crate) fn expect(&self) {
        self.under_way.lock().next = true;
    }

    /// Whether entries that are appended now, behind the index `last`, would leave for this follower at once. One that
    /// lacks some gets these first, and a batch that just misses that append waits for a whole round trip.
    pub(super) fn is_free(&self, follower: u64, last: u64) -> bool {
        let under_way = self.under_way.lock();
        !under_way.next && !under_way.to.contains(&follower) && under_way.sent.get(&follower) >= Some(&last)
    }

    /// Forgets replicas that are no members any more.
    pub(super) fn keep_only(&self, member: impl Fn(u64) -> bool) {
        self.under_way.lock().sent.retain(|id, _| member(*id));
    }

    /// Entries up to this index leave for a follower. They are under way until the result is dropped.
    pub(super) fn begin(&self, follower: u64, upto: u64) -> Carrying<'_> {
        let mut under_way = self.under_way.lock();
        under_way.sent.insert(follower, upto);
        under_way.next = false;
        under_way.to.insert(follower);
        Carrying { traffic: self, follower }
    }
}

/// An append with entries.
pub(super) struct Carrying<'a> {
    traffic: &'a Traffic,
    follower: u64,
}

impl Drop for Carrying<'_> {
    fn drop(&mut self) {
        self.traffic.under_way.lock().to.remove(&self.follower);
        if let Some(tell) = self.traffic.free.get() {
            tell();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    };

    #[test]
    fn a_follower_is_free_when_it_has_answered_and_no_batch_is_about_to_leave() {
        let (traffic, told) = (Traffic::default(), Arc::new(AtomicU32::new(0)));
        let count = Arc::clone(&told);
        traffic.when_free(move || {
            count.fetch_add(1, Relaxed);
        });
        let free = |last| [2, 3].map(|follower| traffic.is_free(follower, last));
        let (second, third) = (traffic.begin(2, 7), traffic.begin(3, 7));
        assert_eq!(free(7), [false, false]);
        drop(second);
        assert_eq!((free(7), told.load(Relaxed)), ([true, false], 1));
        traffic.expect();
        assert_eq!(free(7), [false, false], "a batch is about to leave");
        let second = traffic.begin(2, 8);
        drop(third);
        assert_eq!((free(8), told.load(Relaxed)), ([false, false], 2), "the third replica gets entry 8 first");
        drop((second, traffic.begin(3, 8)));
        assert_eq!(free(8), [true, true]);
    }
}
