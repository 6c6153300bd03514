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

    fn insert(&self, due: Instant, since: Instant, ino: Ino) {
        self.opened.lock().insert((due, since, ino));
        self.wake.notify_one();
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

    /// When the next batch is due.
    pub fn next(&self) -> Option<Instant> {
        self.opened.lock().first().map(|(due, ..)| *due)
    }

    /// Waits for a new batch.
    pub fn added(&self) -> Notified<'_> {
        self.wake.notified()
    }
}
