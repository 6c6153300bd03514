//! What happened how often.

use crate::sim::lock;
use std::{collections::BTreeMap, fmt, sync::Mutex};

/// Counters by name, and highest values.
#[derive(Default)]
pub struct SimCounts(Mutex<BTreeMap<&'static str, u64>>, Mutex<BTreeMap<&'static str, u64>>);

impl SimCounts {
    /// One more.
    pub fn add(&self, what: &'static str) {
        self.more(what, 1);
    }
    /// `n` more.
    pub fn more(&self, what: &'static str, n: u64) {
        *lock(&self.0).entry(what).or_default() += n;
    }
    /// Keeps the highest `n`.
    pub fn peak(&self, what: &'static str, n: u64) {
        let mut peaks = lock(&self.1);
        let peak = peaks.entry(what).or_default();
        *peak = n.max(*peak);
    }
    /// Value of one counter.
    pub fn get(&self, what: &str) -> u64 {
        lock(&self.0).get(what).copied().unwrap_or(0)
    }
    /// Adds all of `other`.
    pub fn merge(&self, other: &SimCounts) {
        for (what, n) in lock(&other.0).iter() {
            self.more(what, *n);
        }
        for (what, n) in lock(&other.1).iter() {
            self.peak(what, *n);
        }
    }
}

impl fmt::Display for SimCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (what, n) in lock(&self.0).iter().chain(lock(&self.1).iter()) {
            writeln!(f, "{n:>9} {what}")?;
        }
        Ok(())
    }
}
