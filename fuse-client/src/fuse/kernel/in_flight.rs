//! Finds the request that an INTERRUPT means, if it waits in the runtime or is about to.

use crate::vfs::Request;
use parking_lot::Mutex;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

/// Interrupts remembered for requests that another reader has read and that do not wait in the runtime yet. Some are
/// served without waiting: their interrupts stay until later ones need the room.
const EARLY_MAX: usize = 256;

/// Requests that wait in the runtime, for INTERRUPT to find.
#[derive(Default)]
pub(super) struct InFlight(Mutex<WaitingRequests>);

#[derive(Default)]
struct WaitingRequests {
    requests: HashMap<u64, Arc<Request>>,
    /// Requests that were interrupted before they were here.
    early: VecDeque<u64>,
}

impl InFlight {
    /// The request waits until the returned value is dropped.
    pub(super) fn enter(self: &Arc<Self>, rq: &Arc<Request>) -> Entered {
        let mut waiting = self.0.lock();
        waiting.requests.insert(rq.unique, rq.clone());
        if let Some(at) = waiting.early.iter().position(|unique| *unique == rq.unique) {
            waiting.early.remove(at);
            rq.interrupt.raise();
        }
        Entered(self.clone(), rq.unique)
    }
    /// Raises the token of a request, now or when it comes here. (It could also ask the kernel to send the interrupt
    /// again, but the kernel does that at once and without end.)
    pub(crate) fn interrupt(&self, unique: u64) {
        let mut waiting = self.0.lock();
        if let Some(rq) = waiting.requests.get(&unique) {
            return rq.interrupt.raise();
        }
        if waiting.early.len() >= EARLY_MAX {
            waiting.early.pop_front();
        }
        waiting.early.push_back(unique);
    }
    /// Number of waiting requests.
    pub(crate) fn len(&self) -> usize {
        self.0.lock().requests.len()
    }
}

/// A place among the waiting requests.
pub(super) struct Entered(Arc<InFlight>, u64);

impl Drop for Entered {
    fn drop(&mut self) {
        self.0.0.lock().requests.remove(&self.1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupt_finds_only_what_waits() {
        let table = Arc::new(InFlight::default());
        let rq = Arc::new(Request::new(8, 0, 0));
        let entered = table.enter(&rq);
        table.interrupt(10);
        assert!(!rq.interrupt.raised());
        table.interrupt(8);
        assert!(rq.interrupt.raised());
        drop(entered);
        // It was read, and the interrupt came before it had to wait.
        let late = Arc::new(Request::new(10, 0, 0));
        drop(table.enter(&late));
        assert!(late.interrupt.raised());
        (0..1000).for_each(|i| table.interrupt(2 * i));
        assert_eq!(table.0.lock().early.len(), EARLY_MAX);
    }
}
