//! How far a measurement is, also while one step of it takes long.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// How far it is at one moment.
#[derive(Clone, Debug, Default)]
pub struct Step {
    /// Measurements that are made.
    pub done: u64,
    /// All measurements.
    pub total: u64,
    /// What goes on.
    pub now: String,
}

/// The present step, which another thread may look at.
pub struct Steps(Mutex<Step>);

impl Steps {
    /// Begins. `total`: so many measurements will be made.
    pub fn begin(total: u64) -> Steps {
        Steps(Mutex::new(Step { total, ..Step::default() }))
    }

    fn lock(&self) -> MutexGuard<'_, Step> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// How far it is.
    pub fn current(&self) -> Step {
        self.lock().clone()
    }

    /// What goes on from now on.
    pub(crate) fn now(&self, what: impl Into<String>) {
        self.lock().now = what.into();
    }

    /// A measurement has been made, or is left out.
    pub(crate) fn done(&self) {
        self.lock().done += 1;
    }
}
