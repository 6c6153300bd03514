//! Silent sessions that others wait for, and when they are evicted (`docs/design/eviction.md`).

use super::Memory;
use fusefs_types::{
    SessionId,
    cluster::eviction::{Contended, VOUCHED_MS_MAX},
};
use std::collections::BTreeMap;

/// Time for a client to reconnect after a cut that has ended for it and a waiter at once.
const GRACE_MS: u64 = 10_000;
/// The same after a gap in the masters' hearing.
const HEARD_MS: u64 = 5_000;

/// How long a wait counts after its last report. A program may try a lock only now and then.
fn counts_for_ms(what: Contended) -> u64 {
    match what {
        Contended::Directory => 5_000,
        Contended::Lock => 30_000,
    }
}

/// What has happened during one silence of a session. Times are milliseconds of its counted silence.
#[derive(Debug, Default)]
pub(super) struct Silence {
    /// The renewal that it follows (boot ns).
    renewed: Option<u64>,
    /// First and last report of each wait.
    waits: BTreeMap<Contended, (u64, u64)>,
    vouched_ms: Option<u64>,
}

impl Silence {
    fn wait(&mut self, what: Contended, now_ms: u64) {
        let first = now_ms - self.waited_ms(what, now_ms).unwrap_or(0);
        self.waits.insert(what, (first, now_ms));
    }

    fn waited_ms(&self, what: Contended, now_ms: u64) -> Option<u64> {
        let (first, last) = self.waits.get(&what)?;
        (now_ms.saturating_sub(*last) <= counts_for_ms(what)).then(|| now_ms.saturating_sub(*first))
    }

    fn is_vouched(&self, limit_ms: u64, now_ms: u64) -> bool {
        self.vouched_ms.is_some_and(|at| now_ms.saturating_sub(at) < limit_ms)
    }

    fn is_due(&self, limit_ms: u64, now_ms: u64) -> bool {
        let blocks = |what| self.waited_ms(what, now_ms).is_some_and(|ms| ms >= GRACE_MS);
        match self.is_vouched(limit_ms, now_ms) {
            true => now_ms >= limit_ms.max(VOUCHED_MS_MAX) && blocks(Contended::Lock),
            false => now_ms >= limit_ms && (blocks(Contended::Lock) || blocks(Contended::Directory)),
        }
    }
}

impl Memory {
    fn silence(&self, session: SessionId, now: u64) -> Option<(&Silence, u64)> {
        let present = self.silences.get(&session).filter(|s| s.renewed == self.renewed.get(&session).copied())?;
        Some((present, self.counted_silence_ms(session, now)))
    }

    fn silence_mut(&mut self, session: SessionId, now: u64) -> (&mut Silence, u64) {
        let (renewed, now_ms) = (self.renewed.get(&session).copied(), self.counted_silence_ms(session, now));
        let silence = self.silences.entry(session).or_default();
        if silence.renewed != renewed {
            *silence = Silence { renewed, ..Silence::default() };
        }
        (silence, now_ms)
    }

    /// Another session waits for this silent one.
    pub(crate) fn note_blocker(&mut self, session: SessionId, what: Contended, now: u64) {
        let (silence, now_ms) = self.silence_mut(session, now);
        silence.wait(what, now_ms);
    }

    /// Another session waits for this one, which may be alive.
    pub(crate) fn note_awaited(&mut self, session: SessionId, now: u64) {
        self.awaited.insert(session, now);
    }

    /// Whether another session has waited for this one lately.
    pub(crate) fn is_awaited(&self, session: SessionId, now: u64) -> bool {
        let age_ms = |at: &u64| now.saturating_sub(*at) / 1_000_000;
        self.awaited.get(&session).is_some_and(|at| age_ms(at) <= counts_for_ms(Contended::Lock))
    }

    /// The session's machine is alive.
    pub(crate) fn note_vouched(&mut self, session: SessionId, now: u64) {
        let (silence, now_ms) = self.silence_mut(session, now);
        silence.vouched_ms = Some(now_ms);
    }

    /// What others wait for that this silent session has.
    pub(crate) fn contended(&self, session: SessionId, now: u64) -> Option<Contended> {
        let (silence, now_ms) = self.silence(session, now)?;
        [Contended::Lock, Contended::Directory].into_iter().find(|what| silence.waited_ms(*what, now_ms).is_some())
    }

    /// Whether its machine has given a sign of life within `limit_ms`.
    pub(crate) fn is_vouched(&self, session: SessionId, limit_ms: u64, now: u64) -> bool {
        self.silence(session, now).is_some_and(|(silence, now_ms)| silence.is_vouched(limit_ms, now_ms))
    }

    /// Whether a volume that evicts after `limit_ms` evicts this session now.
    pub(crate) fn is_due_for_eviction(&self, session: SessionId, limit_ms: u64, now: u64) -> bool {
        self.silence(session, now).is_some_and(|(silence, now_ms)| silence.is_due(limit_ms, now_ms))
            && self.unbroken_silence_ms(session, now) >= HEARD_MS
    }

    /// Forgets sessions that have ended.
    pub(crate) fn keep_silences(&mut self, lives: impl Fn(SessionId) -> bool) {
        self.silences.retain(|session, _| lives(*session));
        self.awaited.retain(|session, _| lives(*session));
    }
}

#[cfg(test)]
mod tests {
    use super::{Contended::*, *};

    /// The second of the eviction with a limit of 60 s, given the seconds of waits and of vouching.
    fn evicted(what: Contended, waits: impl Fn(u64) -> bool, vouches: impl Fn(u64) -> bool) -> Option<u64> {
        let mut silence = Silence::default();
        (15..2000).find(|second| {
            if waits(*second) {
                silence.wait(what, second * 1000);
            }
            if vouches(*second) {
                silence.vouched_ms = Some(second * 1000);
            }
            silence.is_due(60_000, second * 1000)
        })
    }

    #[test]
    fn only_a_session_that_others_wait_for_is_evicted() {
        for what in [Directory, Lock] {
            assert_eq!(evicted(what, |_| true, |_| false), Some(60));
            assert_eq!(evicted(what, |s| s < 25, |_| false), None);
            assert_eq!(evicted(what, |s| !(25..300).contains(&s), |_| false), Some(310));
        }
        assert_eq!(evicted(Lock, |s| s % 25 == 0, |_| false), Some(60));
        assert_eq!(evicted(Lock, |s| s == 900, |_| false), Some(910), "one refused attempt is enough");
    }

    #[test]
    fn vouching_protects_locks_for_ten_minutes_and_directories_for_good() {
        assert_eq!(evicted(Lock, |_| true, |_| true), Some(600));
        assert_eq!(evicted(Directory, |_| true, |_| true), None);
        assert_eq!(evicted(Directory, |_| true, |s| s <= 100), Some(160));
    }
}
