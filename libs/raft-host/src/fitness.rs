//! Reasons why no replica of a node should lead while another one can. They hold for the whole node: its replicas share
//! one clock and one disk. What follows from them is in `group/resign.rs` and `group/elect.rs`.

use std::sync::atomic::{AtomicU32, Ordering};

/// What makes a node a bad leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unfit {
    /// Its wall clock is wrong.
    Clock,
    /// Its disk hangs or is full.
    Disk,
    /// The program that runs the host requested it, and only that program takes it back.
    Asked,
    /// The node is about to end. It transfers leadership group by group (`leave.rs`), so they do not fall silent.
    Leaving,
}

impl Unfit {
    fn bit(self) -> u32 {
        1 << self as u32
    }
}

/// The reasons that hold now.
#[derive(Debug, Default)]
pub(crate) struct Fitness(AtomicU32);

impl Fitness {
    /// Notes whether a reason holds. Repeating it is free.
    pub(crate) fn note(&self, why: Unfit, holds: bool) {
        if holds {
            self.0.fetch_or(why.bit(), Ordering::Relaxed);
        } else {
            self.0.fetch_and(!why.bit(), Ordering::Relaxed);
        }
    }

    /// Whether the node transfers the leadership of its groups by itself.
    pub(crate) fn leaving(&self) -> bool {
        self.0.load(Ordering::Relaxed) & Unfit::Leaving.bit() != 0
    }

    /// No reason holds.
    pub(crate) fn fit(&self) -> bool {
        self.0.load(Ordering::Relaxed) == 0
    }
}
