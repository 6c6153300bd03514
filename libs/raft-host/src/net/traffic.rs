//! Which followers have entries under way. openraft sends a follower the next entries when it has answered those
//! before, whatever was appended meanwhile. So commands that gather until a follower can take more lose no time, and
//! share one entry (`group/propose.rs`). This is about speed only: a wrong answer here makes an entry more or less.

use parking_lot::Mutex;
use std::{collections::BTreeSet, sync::OnceLock};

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

    /// Whether entries that are appended now would leave for this follower at once.
    pub(super) fn is_free(&self, follower: u64) -> bool {
        let under_way = self.under_way.lock();
        !under_way.next && !under_way.to.contains(&follower)
    }

    /// Entries leave for a follower. They are under way until the result is dropped.
    pub(super) fn begin(&self, follower: u64) -> Carrying<'_> {
        let mut under_way = self.under_way.lock();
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
        let free = || [2, 3].map(|follower| traffic.is_free(follower));
        assert_eq!(free(), [true, true]);
        traffic.expect();
        assert_eq!(free(), [false, false], "the batch will go to both");
        let (second, third) = (traffic.begin(2), traffic.begin(3));
        assert_eq!(free(), [false, false]);
        drop(second);
        assert_eq!((free(), told.load(Relaxed)), ([true, false], 1));
        drop(third);
        assert_eq!((free(), told.load(Relaxed)), ([true, true], 2));
    }
}
