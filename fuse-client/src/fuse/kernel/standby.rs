//! Keeps all readers but the first out of the kernel's queue while one thread makes one call after the other. The
//! kernel wakes waiting readers in turn, so each request would go to another thread, often on a sleeping CPU.

use parking_lot::{Condvar, Mutex};
use std::{
    sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// Requests of one thread in a row from which one reader is enough.
const STREAK: u64 = 8;
/// A reader stops standing by if no request was read for so long: the first one may be held up.
const LOOK: Duration = Duration::from_millis(5);

/// See the module.
#[derive(Default)]
pub(super) struct ReaderStandby {
    caller: AtomicU32,
    streak: AtomicU64,
    sleeping: Mutex<()>,
    needed: Condvar,
}

impl ReaderStandby {
    /// A request was read. `thread` 0 is the kernel itself. `moves_data`: others of its kind may come beside it.
    pub(super) fn note(&self, thread: u32, moves_data: bool) {
        if !moves_data && thread == 0 {
            return;
        }
        if !moves_data && self.caller.swap(thread, Relaxed) == thread {
            self.streak.fetch_add(1, Relaxed);
        } else if self.streak.swap(0, Relaxed) >= STREAK {
            let _sleeping = self.sleeping.lock();
            self.needed.notify_all();
        }
    }

    /// Returns when a further reader is of use.
    pub(super) fn wait(&self) {
        let mut seen = 0;
        while self.streak.load(Relaxed) >= STREAK {
            let mut sleeping = self.sleeping.lock();
            let streak = self.streak.load(Relaxed);
            if streak < STREAK || streak == std::mem::replace(&mut seen, streak) {
                return;
            }
            self.needed.wait_for(&mut sleeping, LOOK);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_stand_by_only_for_one_thread_that_moves_no_data_and_return_when_nothing_is_read() {
        let stands_by_after = |last: (u32, bool)| {
            let standby = ReaderStandby::default();
            (0..=STREAK).for_each(|_| standby.note(7, false));
            standby.note(last.0, last.1);
            standby.wait();
            standby.streak.load(Relaxed) >= STREAK
        };
        let lasts = [(7, false), (0, false), (8, false), (7, true), (0, true)];
        assert_eq!(lasts.map(stands_by_after), [true, true, false, false, false]);
    }
}
