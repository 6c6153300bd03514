//! Periods in which the client served nothing. An open that has waited through one came by a name whose validity has
//! ended since. So for a moment afterwards, names count as trusted if they were when the pause began.

use super::{GRACE, TICK};
use crate::vfs::ns;
use fusefs_types::hooks::planted;
use std::time::Duration;

/// How long the requests that have waited may take to start.
const CATCH_UP: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Pauses {
    /// The last sign of life, while ticks are expected.
    alive: Option<u64>,
    watched_until: u64,
    began: u64,
    caught_up: u64,
}

impl Pauses {
    /// The kernel trusts a name until then. Returns whether ticks must start.
    pub(crate) fn watch(&mut self, until: u64, now: u64) -> bool {
        self.watched_until = self.watched_until.max(until);
        let starts = self.alive.is_none() && now < until;
        if starts {
            self.alive = Some(now);
        }
        starts
    }

    /// Returns whether more ticks are needed.
    pub(crate) fn tick(&mut self, now: u64) -> bool {
        self.note_alive(now);
        self.alive.take_if(|_| now >= self.watched_until);
        self.alive.is_some()
    }

    pub(crate) fn note(&mut self, began: u64, now: u64) {
        self.began = if now < self.caught_up { self.began.min(began) } else { began };
        self.caught_up = now.saturating_add(ns(CATCH_UP));
    }

    pub(crate) fn resolved_since(&mut self, now: u64) -> u64 {
        self.note_alive(now);
        if now < self.caught_up && !planted("ignores-pauses") { self.began } else { now }
    }

    fn note_alive(&mut self, now: u64) {
        let Some(last) = self.alive else { return };
        self.alive = Some(now);
        if now.saturating_sub(last) > ns(TICK + GRACE) {
            self.note(last, now);
        }
    }
}
