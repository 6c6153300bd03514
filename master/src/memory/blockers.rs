//! Silent sessions that others wait for, and when they are evicted (`docs/design/eviction.md`).

use super::Memory;
use fusefs_types::{SessionId, cluster::eviction::Contended};
use std::collections::BTreeMap;

/// Time for a client to reconnect after a network partition that has ended for it and a waiter at once.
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
    /// How long vouching protects it: the longest time that a reporting metanode grants.
    spared_ms: u64,
    vouched_ms: Option<u64>,
    /// The same moment in boot ns.
    vouched_ns: Option<u64>,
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
        let end_ms = if self.is_vouched(limit_ms, now_ms) { limit_ms.max(self.spared_ms) } else { limit_ms };
        now_ms >= end_ms && (blocks(Contended::Lock) || blocks(Contended::Directory))
    }
}

/// Consecutive reports that a session with a live client does not respond to a recall. Times are boot milliseconds.
#[derive(Debug)]
pub(super) struct UnansweredRecall {
    first_ms: u64,
    last_ms: u64,
    spared_ms: u64,
    /// Its machine has vouched meanwhile, so its client renews only between crashes.
    is_vouched: bool,
}

impl UnansweredRecall {
    fn lasts(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.last_ms) <= counts_for_ms(Contended::Directory)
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
    pub(crate) fn note_blocker(&mut self, session: SessionId, what: Contended, spared_ms: u64, now: u64) {
        let (silence, now_ms) = self.silence_mut(session, now);
        silence.spared_ms = silence.spared_ms.max(spared_ms);
        silence.wait(what, now_ms);
    }

    /// This session renews its lease, but does not reach a leader that recalls its directory.
    pub(crate) fn note_unanswered_recall(&mut self, session: SessionId, spared_ms: u64, now: u64) {
        let now_ms = now / 1_000_000;
        let first = UnansweredRecall { first_ms: now_ms, last_ms: now_ms, spared_ms, is_vouched: false };
        let recall = self.unanswered.remove(&session).filter(|recall| recall.lasts(now_ms)).unwrap_or(first);
        self.unanswered.insert(session, UnansweredRecall { last_ms: now_ms, ..recall });
    }

    /// Whether that has lasted so long that a volume that evicts after `limit_ms` evicts the session now.
    pub(crate) fn has_missed_recall(&self, session: SessionId, limit_ms: u64, now: u64) -> bool {
        self.unanswered.get(&session).filter(|recall| recall.lasts(now / 1_000_000)).is_some_and(|recall| {
            let end_ms = if recall.is_vouched { limit_ms.max(recall.spared_ms) } else { limit_ms };
            recall.last_ms.saturating_sub(recall.first_ms) >= end_ms
        })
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
        (silence.vouched_ms, silence.vouched_ns) = (Some(now_ms), Some(now));
        self.unanswered.entry(session).and_modify(|recall| recall.is_vouched = true);
    }

    /// When its machine last vouched for this silent session (boot ns).
    pub(crate) fn vouched_ns(&self, session: SessionId, now: u64) -> Option<u64> {
        self.silence(session, now)?.0.vouched_ns
    }

    /// What others wait for that this silent session has.
    pub(crate) fn contended(&self, session: SessionId, now: u64) -> Option<Contended> {
        let (silence, now_ms) = self.silence(session, now)?;
        [Contended::Lock, Contended::Directory].into_iter().find(|what| silence.waited_ms(*what, now_ms).is_some())
    }

    /// How long this silent session is spared, if its machine has given a sign of life within `limit_ms`.
    pub(crate) fn spared_ms(&self, session: SessionId, limit_ms: u64, now: u64) -> Option<u64> {
        let (silence, now_ms) = self.silence(session, now)?;
        silence.is_vouched(limit_ms, now_ms).then_some(limit_ms.max(silence.spared_ms))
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
        self.unanswered.retain(|session, _| lives(*session));
    }
}

#[cfg(test)]
mod tests {
    use super::{Contended::*, *};

    /// The second of the eviction with a limit of 60 s, given the seconds of waits and of vouching.
    fn evicted(what: Contended, waits: impl Fn(u64) -> bool, vouches: impl Fn(u64) -> bool) -> Option<u64> {
        let mut silence = Silence { spared_ms: 600_000, ..Silence::default() };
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
    fn vouching_protects_locks_and_directories_for_ten_minutes() {
        assert_eq!(evicted(Lock, |_| true, |_| true), Some(600));
        assert_eq!(evicted(Directory, |_| true, |_| true), Some(600));
        assert_eq!(evicted(Directory, |_| true, |s| s <= 100), Some(160));
    }
}
