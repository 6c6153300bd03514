//! The way around masters that cannot be reached from here: metanodes pass calls on to them, as they came.

use fusefs_types::{Rng, problems::Problems};
use parking_lot::Mutex;

/// Fault of a mount or metanode: it reaches no master itself.
const MASTERS: &str = "masters";
/// At most so many metanodes are kept for this. Each process takes others, so that no metanode passes all calls on.
const KNOWN_MAX: usize = 16;

/// Metanodes that may pass calls on.
#[derive(Default)]
pub(crate) struct Detour {
    /// The first one is asked next.
    metanodes: Mutex<Vec<String>>,
    /// The masters' last reply came this way.
    taken: Mutex<bool>,
    problems: Option<Problems>,
}

impl Detour {
    /// Notes in `problems` while calls take this way.
    pub(crate) fn new(problems: Option<Problems>) -> Detour {
        Detour { problems, ..Detour::default() }
    }

    /// Takes the metanodes to use from now on.
    pub(crate) fn know(&self, mut metanodes: Vec<String>, rng: &dyn Rng) {
        let first = rng.next_u64() % (metanodes.len() as u64).max(1);
        metanodes.rotate_left(first as usize);
        metanodes.truncate(KNOWN_MAX);
        *self.metanodes.lock() = metanodes;
    }

    /// Whether there is such a way at all.
    pub(crate) fn exists(&self) -> bool {
        !self.metanodes.lock().is_empty()
    }

    /// The metanode to ask now, among those that can be reached.
    pub(crate) fn metanode(&self, reached: impl Fn(&str) -> bool) -> Option<String> {
        self.metanodes.lock().iter().find(|addr| reached(addr)).cloned()
    }

    /// Puts a metanode that did not help behind the others.
    pub(crate) fn next(&self, addr: &str) {
        let mut metanodes = self.metanodes.lock();
        if let Some(at) = metanodes.iter().position(|m| m == addr) {
            let last = metanodes.remove(at);
            metanodes.push(last);
        }
    }

    /// Notes that a master has replied, this way or directly.
    pub(crate) fn replied(&self, this_way: bool) {
        // The lock is held until it is noted, because another reply may come the other way just now.
        let mut taken = self.taken.lock();
        if *taken == this_way {
            return;
        }
        *taken = this_way;
        if this_way {
            tracing::warn!("no master can be reached from here; metanodes pass calls on to them");
        } else {
            tracing::info!("a master can be reached again");
        }
        if let Some(problems) = &self.problems {
            // The text is also true when the metanodes reach no master any more.
            let text = "reaches no master itself; check the network to the masters";
            problems.note(MASTERS, "", this_way.then(|| text.into()));
        }
    }
}
