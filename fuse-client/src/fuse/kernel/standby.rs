//! Keeps all readers but one out of the kernel's queue while one thread makes one call after the other. The kernel
//! wakes waiting readers in turn, so each request would go to another thread, often on a sleeping CPU. Callers in
//! another PID namespace, such as pods, cannot be told apart and always get all readers.

use super::abi::op;
use parking_lot::{Condvar, Mutex};
use std::{
    sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// Requests of one thread in a row from which one reader is enough.
const STREAK: u64 = 8;
/// A reader stops standing by if no request was read for so long: the active one may be held up.
const LOOK: Duration = Duration::from_millis(5);
/// A read or write up to this size takes less time than waking another reader.
const SMALL_BYTES_MAX: usize = 20 << 10;

/// See the module.
#[derive(Default)]
pub(super) struct ReaderStandby {
    caller: AtomicU32,
    streak: AtomicU64,
    /// Readers that wait for the kernel.
    reading: AtomicU32,
    sleeping: Mutex<()>,
    needed: Condvar,
}

impl ReaderStandby {
    /// A request that moves `bytes` was read. `thread` 0 is the kernel itself, or any thread of another PID namespace.
    pub(super) fn note(&self, thread: u32, opcode: u32, bytes: usize) {
        if matches!(opcode, op::RELEASE | op::RELEASEDIR) {
            return; // the kernel sends them after a close
        }
        // One thread may have several large requests in flight.
        let is_serial = thread != 0 && bytes <= SMALL_BYTES_MAX;
        if is_serial && self.caller.swap(thread, Relaxed) == thread {
            self.streak.fetch_add(1, Relaxed);
        } else if self.streak.swap(0, Relaxed) >= STREAK {
            let _sleeping = self.sleeping.lock();
            self.needed.notify_all();
        }
    }

    /// Runs a read of the kernel's queue.
    pub(super) fn reading<T>(&self, read: impl FnOnce() -> T) -> T {
        self.reading.fetch_add(1, Relaxed);
        let result = read();
        self.reading.fetch_sub(1, Relaxed);
        result
    }

    /// Whether the next request needs no further reader. It does if all others are held up, or have ended.
    fn is_covered(&self) -> bool {
        self.streak.load(Relaxed) >= STREAK && self.reading.load(Relaxed) > 0
    }

    /// Returns when the calling reader is of use.
    pub(super) fn wait(&self) {
        if !self.is_covered() {
            return;
        }
        let (mut sleeping, mut seen) = (self.sleeping.lock(), 0);
        loop {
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

    fn after_a_streak() -> ReaderStandby {
        let standby = ReaderStandby::default();
        (0..=STREAK).for_each(|_| standby.note(7, op::UNLINK, 50));
        standby
    }

    #[test]
    fn readers_stand_by_only_for_one_thread_that_moves_little_data() {
        let stands_by_after = |(thread, opcode, bytes)| {
            let standby = after_a_streak();
            standby.note(thread, opcode, bytes);
            standby.reading(|| standby.is_covered())
        };
        let lasts = [(7, op::LOOKUP), (0, op::RELEASE), (8, op::LOOKUP), (0, op::LOOKUP), (7, op::READ)];
        let lasts = lasts.map(|(thread, opcode)| (thread, opcode, 80));
        assert_eq!(lasts.map(stands_by_after), [true, true, false, false, true]);
        assert_eq!([(7, op::WRITE, 1104), (7, op::WRITE, 64 << 10)].map(stands_by_after), [true, false]);
    }

    #[test]
    fn a_reader_takes_over_from_one_that_is_held_up() {
        let standby = after_a_streak();
        standby.reading(|| standby.wait()); // returns, since no request is read
        standby.note(7, op::UNLINK, 50);
        assert!(!standby.is_covered(), "it would stand by again while no other reader reads");
    }
}
