//! What this process has done on connections of calls. Tests of what operations cost look at it.

use std::sync::atomic::{AtomicU64, Ordering};

pub(super) static CONNECTIONS: Counter = Counter(AtomicU64::new(0));
pub(super) static CALLS: Counter = Counter(AtomicU64::new(0));
pub(super) static WRITES: Counter = Counter(AtomicU64::new(0));
pub(super) static READS: Counter = Counter(AtomicU64::new(0));

/// A number that only grows.
pub(super) struct Counter(AtomicU64);

impl Counter {
    pub(super) fn add(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Since the process has started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallCounts {
    /// Connections that it has opened, and on which the server took it.
    pub connections: u64,
    /// Calls that it has sent.
    pub calls: u64,
    /// Writes to sockets, as caller and as server. One may have several messages.
    pub writes: u64,
    /// The same for reads that brought something.
    pub reads: u64,
}

impl CallCounts {
    /// Until now.
    #[must_use]
    pub fn now() -> CallCounts {
        CallCounts { connections: CONNECTIONS.get(), calls: CALLS.get(), writes: WRITES.get(), reads: READS.get() }
    }

    /// What was added since an earlier moment.
    #[must_use]
    pub fn since(self, before: CallCounts) -> CallCounts {
        CallCounts {
            connections: self.connections - before.connections,
            calls: self.calls - before.calls,
            writes: self.writes - before.writes,
            reads: self.reads - before.reads,
        }
    }
}
