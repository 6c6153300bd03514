//! How long ago something happened in a partition. Its stamp does not tell: the clock of the leader that made it may
//! have been wrong, and ours, too. So this replica notes what it had applied when, on the clock that counts since boot.

use fusefs_types::Hlc;
use std::collections::VecDeque;

/// Marks that are kept within one grace.
const MARKS: u64 = 8;

/// Marks, taken now and then: by this time everything up to that stamp had happened. A new process has none yet, so
/// what it finds counts as new.
pub(crate) struct Ages {
    grace_ns: u64,
    /// (boot ns, last stamp applied), oldest first: about [`MARKS`].
    marks: VecDeque<(u64, Hlc)>,
}

impl Ages {
    /// Tells what is older than `grace_ms`.
    pub(crate) fn new(grace_ms: u64) -> Ages {
        Ages { grace_ns: grace_ms.saturating_mul(1_000_000), marks: VecDeque::new() }
    }

    /// Notes that everything up to `last` has happened by now.
    pub(crate) fn mark(&mut self, now: u64, last: Hlc) {
        let step = self.grace_ns / MARKS;
        if self.marks.back().is_none_or(|(at, _)| now.saturating_sub(*at) >= step) {
            self.marks.push_back((now, last));
        }
        // Of the marks that are old enough only the newest counts.
        while self.marks.get(1).is_some_and(|(at, _)| self.is_old(*at, now)) {
            self.marks.pop_front();
        }
    }

    fn is_old(&self, at: u64, now: u64) -> bool {
        now.saturating_sub(at) >= self.grace_ns
    }

    /// What bears this stamp or a lower one surely happened longer ago than the grace.
    pub(crate) fn old(&self, now: u64) -> Option<Hlc> {
        self.marks.iter().take_while(|(at, _)| self.is_old(*at, now)).last().map(|(_, last)| *last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: u64 = 1_000_000_000;

    /// Checks: PROTOCOL 32; SEMANTICS clocks.
    #[test]
    fn no_clock_but_that_since_boot_makes_anything_old() {
        let mut ages = Ages::new(20_000);
        let mut died = Vec::new();
        for tick in 0..2_000 {
            let now = tick * S / 10;
            // The stamps of a clock that jumps an hour ahead in the middle, and then creep.
            let stamp = Hlc(if tick < 1_000 { now } else { 3600 * S + tick });
            died.push((now, stamp));
            ages.mark(now, stamp);
            assert!(ages.marks.len() <= MARKS as usize + 2);
            let Some(old) = ages.old(now) else {
                assert!(now < 20 * S);
                continue;
            };
            let youngest = died.iter().rev().find(|(_, stamp)| *stamp <= old).map(|(at, _)| now - at).unwrap();
            assert!((20 * S..=23 * S).contains(&youngest), "at {now} something {youngest} ns old counts as old");
        }
    }

    #[test]
    fn without_a_grace_everything_is_old() {
        let mut ages = Ages::new(0);
        (0..100).for_each(|n| ages.mark(n, Hlc(n)));
        assert_eq!((ages.old(99), ages.marks.len()), (Some(Hlc(99)), 1));
    }
}
