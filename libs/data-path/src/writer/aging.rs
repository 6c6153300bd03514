//! When open batches are closed by their age.

use fusefs_types::Ino;
use parking_lot::Mutex;
use std::{collections::BTreeSet, time::Duration};
use tokio::{
    sync::{Notify, futures::Notified},
    time::Instant,
};

/// A batch with attributes is due so long after the first of them: programs set them one after the other, and other
/// clients wait for them.
const SET_AGE: Duration = Duration::from_millis(100);
/// The shortest sleep. Most batches are closed long before they are due, and are not worth a wakeup each.
const SLEEP_MIN: Duration = Duration::from_millis(20);

/// When batches are due, when they were opened, and whose they are. Those that are closed by now are still in it.
pub(super) struct Aging {
    age: Duration,
    opened: Mutex<BTreeSet<(Instant, Instant, Ino)>>,
    wake: Notify,
}

impl Aging {
    /// A batch is due at this age.
    pub fn new(age: Duration) -> Aging {
        Aging { age, opened: Mutex::default(), wake: Notify::new() }
    }

    /// An inode has a new batch.
    pub fn add(&self, since: Instant, ino: Ino) {
        self.insert(since + self.age, since, ino);
    }

    /// A batch has got its first attributes, at its new time.
    pub fn add_set(&self, since: Instant, ino: Ino) {
        self.insert(since + self.age.min(SET_AGE), since, ino);
    }

    /// A batch is due at this time.
    pub fn insert(&self, due: Instant, since: Instant, ino: Ino) {
        let mut opened = self.opened.lock();
        let is_first = opened.first().is_none_or(|(first, ..)| due < *first);
        opened.insert((due, since, ino));
        drop(opened);
        if is_first {
            self.wake.notify_one();
        }
    }

    /// Takes the batch that is due first, if it is `now`; with None it is taken at any age.
    pub fn take(&self, now: Option<Instant>) -> Option<(Instant, Ino)> {
        let mut opened = self.opened.lock();
        let (due, since, ino) = *opened.first()?;
        if now.is_some_and(|now| now < due) {
            return None;
        }
        opened.pop_first();
        Some((since, ino))
    }

    /// When to look for due batches again.
    pub fn next(&self) -> Option<Instant> {
        self.opened.lock().first().map(|(due, ..)| (*due).max(Instant::now() + SLEEP_MIN))
    }

    /// Waits for a new batch that is due before all others.
    pub fn added(&self) -> Notified<'_> {
        self.wake.notified()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    const AGE: Duration = Duration::from_secs(3);

    #[tokio::test(start_paused = true)]
    async fn only_a_batch_that_is_due_first_wakes_the_timer() {
        let (aging, now) = (Aging::new(AGE), Instant::now());
        let is_woken = || aging.added().now_or_never().is_some();
        aging.add(now, Ino(2));
        assert!(is_woken());
        aging.add(now + Duration::from_millis(1), Ino(3));
        assert!(!is_woken());
        aging.add_set(now, Ino(4));
        assert!(is_woken());
        assert_eq!(aging.next(), Some(now + SET_AGE));
    }

    #[tokio::test(start_paused = true)]
    async fn a_thousand_batches_of_one_second_share_their_wakeups() {
        let (aging, begun, mut wakeups) = (Aging::new(AGE), Instant::now(), 0);
        (0..1000).for_each(|n| aging.add(begun + Duration::from_millis(n), Ino(n)));
        while let Some(next) = aging.next() {
            tokio::time::sleep_until(next).await;
            wakeups += 1;
            while let Some((since, _)) = aging.take(Some(next)) {
                assert!((3000..=3020).contains(&since.elapsed().as_millis()));
            }
        }
        assert_eq!(wakeups, 51);
    }
}
