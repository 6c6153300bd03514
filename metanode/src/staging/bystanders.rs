//! Keeps staging from delaying the mutations of sessions that stage nothing, the *bystanders*. Pure.
//!
//! All groups of a node share one log, so staged bytes delay them all; how much depends on the disk. This estimates
//! the p99 of the bystanders' commit latency while nothing is staged, and suspends staging while more than one in 400
//! of their commits takes 1.5 times as long beside it. The checkpoints and packing that follow count as staging too. A
//! node sees only the commits of the partitions that it leads.

use fusefs_types::SessionId;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;

/// The estimate before the first commit, and the least one.
const QUIET_P99_FIRST: Duration = Duration::from_micros(2_500);
const QUIET_P99_MIN: Duration = Duration::from_millis(1);
/// A slower commit raises the estimate by this part of it, and a faster one lowers it by a hundredth of that.
const RISE_PART: u32 = 10;
/// A disk may still be busy with staged bytes for so long after their commit.
const AFTERMATH: Duration = Duration::from_millis(200);
/// So many staged bytes on a node are a backlog. Its checkpoint and packing may come this long after the last commit.
const BACKLOG_BYTES: u64 = 16 << 20;
const BACKLOG_AFTERMATH: Duration = Duration::from_secs(60);
/// A session that has tried to stage within this time is no bystander.
const STAGER_FOR: Duration = Duration::from_secs(10);
/// Debts expire when no bystander has committed for this long.
const BYSTANDER_FOR: Duration = Duration::from_secs(3);
/// Sessions of each kind that are remembered.
const SESSIONS_MAX: usize = 1024;
/// A commit is delayed if it takes so many times the estimate. The aim is twice the true p99; the rest is for the
/// estimate's error, and for the time that a request spends outside the node.
const DELAYED_TIMES: f64 = 1.5;
/// A delayed commit costs as much credit as so many others earn. Most of the slowest hundredth is left to other causes.
const DELAY_COST: i64 = 400;
/// Without a backlog the credit stays between these. At the most, it pays for one delay.
const CREDIT_MAX: i64 = DELAY_COST;
const CREDIT_MIN: i64 = -2 * DELAY_COST;
/// Suspending staging does not end the delays that a backlog causes, so more of them must be paid for afterwards.
/// This debt suspends staging for about five minutes at most.
const BACKLOG_CREDIT_MIN: i64 = -64 * DELAY_COST;
/// Time earns credit too, so that a few slow commits of a nearly idle mount do not suspend staging for minutes.
const CREDIT_EVERY: Duration = Duration::from_millis(12);

/// What one node has seen of the partitions that it leads.
pub(super) struct Bystanders {
    quiet_p99: Duration,
    stagers: BTreeMap<SessionId, Instant>,
    /// When each bystander committed last.
    active: BTreeMap<SessionId, Instant>,
    has_backlog: bool,
    last_staged: Option<Instant>,
    /// Staging is suspended while this is negative.
    credit: i64,
    credited: Instant,
}

impl Bystanders {
    pub(super) fn new(now: Instant) -> Bystanders {
        Bystanders {
            quiet_p99: QUIET_P99_FIRST,
            stagers: BTreeMap::new(),
            active: BTreeMap::new(),
            has_backlog: false,
            last_staged: None,
            credit: CREDIT_MAX,
            credited: now,
        }
    }

    /// Takes the staged bytes of all replicas on the node.
    pub(super) fn measure(&mut self, staged: u64) {
        self.has_backlog = staged >= BACKLOG_BYTES;
    }

    /// Whether a session may stage now.
    pub(super) fn allow(&mut self, session: SessionId, now: Instant) -> bool {
        remember(&mut self.stagers, session, now);
        self.active.remove(&session);
        let earned = now.duration_since(self.credited).as_millis() / CREDIT_EVERY.as_millis();
        if earned > 0 {
            self.credited = now;
            self.earn(i64::try_from(earned).unwrap_or(i64::MAX));
        }
        if self.credit < 0 && self.active.values().all(|at| now >= *at + BYSTANDER_FOR) {
            self.credit = 0;
        }
        if self.credit >= 0 {
            self.last_staged = Some(now);
        }
        self.credit >= 0
    }

    /// A mutation of a session has taken from `begun` until `now`.
    pub(super) fn committed(&mut self, session: SessionId, begun: Instant, now: Instant) {
        if self.stagers.get(&session).is_some_and(|at| now < *at + STAGER_FOR) {
            return;
        }
        remember(&mut self.active, session, now);
        let latency = now.duration_since(begun);
        let (aftermath, least) =
            if self.has_backlog { (BACKLOG_AFTERMATH, BACKLOG_CREDIT_MIN) } else { (AFTERMATH, CREDIT_MIN) };
        let is_quiet = self.last_staged.is_none_or(|at| begun >= at + aftermath);
        let step = self.quiet_p99 / RISE_PART;
        if is_quiet && latency > self.quiet_p99 {
            self.quiet_p99 += step;
        } else if is_quiet {
            self.quiet_p99 = (self.quiet_p99 - step / 100).max(QUIET_P99_MIN);
        }
        if !is_quiet && latency > self.quiet_p99.mul_f64(DELAYED_TIMES) {
            self.credit = (self.credit - DELAY_COST).max(least.min(self.credit));
        } else {
            self.earn(1);
        }
    }

    fn earn(&mut self, credit: i64) {
        self.credit = self.credit.saturating_add(credit).min(CREDIT_MAX);
    }
}

fn remember(sessions: &mut BTreeMap<SessionId, Instant>, session: SessionId, now: Instant) {
    if sessions.len() >= SESSIONS_MAX {
        sessions.clear();
    }
    sessions.insert(session, now);
}

#[cfg(test)]
mod tests {
    use super::*;

    const WRITER: SessionId = SessionId(1);
    const OTHER: SessionId = SessionId(2);

    /// Of 10,000 commits of a session, those beside which the writer may stage. `ms`: their latency alone and then.
    fn staged_beside(session: SessionId, ms: [u64; 2]) -> usize {
        let mut now = Instant::now();
        let mut bystanders = Bystanders::new(now);
        let beside = (0..10_000).filter(|_| {
            let (stages, begun) = (bystanders.allow(WRITER, now), now);
            now += Duration::from_millis(ms[usize::from(stages)]);
            bystanders.committed(session, begun, now);
            stages
        });
        beside.count()
    }

    #[test]
    fn staging_delays_less_than_one_in_three_hundred_commits_of_others() {
        assert!((1..33).contains(&staged_beside(OTHER, [2, 16])));
        assert!((1..33).contains(&staged_beside(OTHER, [2, 4])));
    }

    #[test]
    fn delays_by_checkpoints_and_packing_count_against_staging() {
        let mut now = Instant::now();
        let mut bystanders = Bystanders::new(now);
        let (mut staged, mut busy_until, mut delayed) = (0, now, 0);
        for _ in 0..100_000 {
            if bystanders.allow(WRITER, now) {
                staged += 200_000;
            }
            if staged >= 64 << 20 {
                (staged, busy_until) = (0, now + Duration::from_secs(1));
            }
            let (is_busy, begun) = (now < busy_until, now);
            bystanders.measure(if is_busy { 64 << 20 } else { staged });
            now += Duration::from_millis(if is_busy { 8 } else { 2 });
            bystanders.committed(OTHER, begun, now);
            now += Duration::from_millis(5);
            delayed += u32::from(is_busy);
        }
        assert!((200..600).contains(&delayed), "{delayed}");
    }

    #[test]
    fn a_debt_lapses_when_no_bystander_is_left() {
        let now = Instant::now();
        let in_debt = || {
            let mut bystanders = Bystanders::new(now);
            bystanders.measure(BACKLOG_BYTES);
            assert!(bystanders.allow(WRITER, now));
            (0..100).for_each(|_| bystanders.committed(OTHER, now, now + Duration::from_millis(100)));
            bystanders
        };
        assert!(!in_debt().allow(WRITER, now + Duration::from_secs(2)));
        assert!(in_debt().allow(WRITER, now + Duration::from_secs(4)));
        assert!(in_debt().allow(OTHER, now + Duration::from_secs(1)), "it was the only one");
    }

    #[test]
    fn staging_goes_on_where_it_does_no_harm() {
        assert_eq!(staged_beside(OTHER, [2, 3]), 10_000);
        assert_eq!(staged_beside(WRITER, [2, 16]), 10_000, "its own commits do not count");
        assert!(staged_beside(OTHER, [20, 26]) > 9_000, "a slow disk is learned");
    }
}
