//! Times in which this client served nothing. An open that has waited one out came by a name whose validity has ended
//! since, so for a moment afterwards names count as trusted if they were when the pause began.

use super::{Vfs, lost_names::GRACE, ns};
use fusefs_types::{Clock, Ino, Name};
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, sleep_until};

/// Between two signs of life, while the kernel trusts a name.
const BEAT: Duration = Duration::from_millis(100);
/// How long the requests that have waited may take to start.
const CATCH_UP: Duration = Duration::from_millis(500);

/// Boot times in ns.
#[derive(Default)]
struct PauseTimes {
    /// The last sign of life, while more are expected.
    beat: Option<u64>,
    watched_until: u64,
    began: u64,
    caught_up: u64,
}

impl PauseTimes {
    fn note(&mut self, began: u64, now: u64) {
        self.began = if now < self.caught_up { self.began.min(began) } else { began };
        self.caught_up = now.saturating_add(ns(CATCH_UP));
    }

    fn beat(&mut self, now: u64) {
        let Some(last) = self.beat else { return };
        self.beat = Some(now);
        if now.saturating_sub(last) > ns(BEAT + GRACE) {
            self.note(last, now);
        }
    }
}

/// See the module.
#[derive(Default)]
pub(super) struct Pauses(Arc<Mutex<PauseTimes>>);

async fn keep_beating(times: Arc<Mutex<PauseTimes>>, clock: Arc<dyn Clock>) {
    loop {
        sleep_until(Instant::now() + BEAT).await;
        let (mut times, now) = (times.lock(), clock.boot_ns());
        times.beat(now);
        if now >= times.watched_until {
            times.beat = None;
            return;
        }
    }
}

impl Vfs {
    /// The kernel trusts a name until then.
    pub(super) fn watch_for_pauses(&self, until: u64) {
        let (mut times, now) = (self.pauses.0.lock(), self.now());
        times.watched_until = times.watched_until.max(until);
        if times.beat.is_none() && now < until && self.locks.kernel_now().is_some() {
            times.beat = Some(now);
            self.moved.runtime.spawn(keep_beating(self.pauses.0.clone(), self.clock.clone()));
        }
    }

    /// Nothing was served since then (boot time in ns).
    pub(crate) fn note_pause(&self, began: u64) {
        self.pauses.0.lock().note(began, self.now());
    }

    /// The earliest time at which a request that starts now may have resolved its path.
    pub(super) fn resolved_since(&self) -> u64 {
        let (mut times, now) = (self.pauses.0.lock(), self.now());
        times.beat(now);
        if now < times.caught_up { times.began } else { now }
    }

    /// Held during a GETATTR or GETXATTR. It may be the permission check of an open or a truncation, which follows
    /// however long the partition takes.
    pub(super) fn expect_open(&self, ino: Ino) -> Option<ExpectedOpen<'_>> {
        let began = self.resolved_since();
        let lost = self.grace_left(ino).and_then(|_| self.strays.lost.name(ino, self.now()));
        let name = lost.or_else(|| self.inodes.trusted_name(ino, began))?;
        Some(ExpectedOpen { vfs: self, ino, name, began: self.now() })
    }
}

/// See [`Vfs::expect_open`].
pub(super) struct ExpectedOpen<'a> {
    vfs: &'a Vfs,
    ino: Ino,
    /// By which the kernel has come to the file.
    name: (Ino, Name),
    began: u64,
}

impl Drop for ExpectedOpen<'_> {
    fn drop(&mut self) {
        let (vfs, now) = (self.vfs, self.vfs.now());
        if now.saturating_sub(self.began) <= ns(GRACE) {
            return;
        }
        if !vfs.inodes.prolong_name(self.ino, &self.name, now.saturating_add(ns(GRACE))) {
            vfs.strays.lost.note(None, self.ino, self.name.clone(), now);
        }
        vfs.strays.lost.restart_grace(self.ino, &self.name, now);
    }
}
