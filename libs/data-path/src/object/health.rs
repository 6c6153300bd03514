//! Health of a store: a window over its last requests, and the faults that follow. Pure: the caller gives the time.

use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;

/// Length of the window in seconds. A fault that is over is forgotten after ten: the next look, and the masters, need
/// one more each.
const WINDOW: u64 = 8;
/// When all responses of the last so many seconds were slow, those before do not count: the store was fast until then.
const RECENT: u64 = 5;
/// How often `Watched` looks for faults while requests are under way.
pub(super) const LOOK_EVERY: Duration = Duration::from_secs(1);
/// A look that comes so much too late shows that this process was stopped, or had no processor. The store is not to
/// blame for the time since the look before.
const LATE: Duration = Duration::from_millis(500);
/// A request without a response for so long is a fault.
const SILENT: Duration = Duration::from_secs(5);
/// Requests of a kind are slow when most of them take longer than this.
const SLOW: Duration = Duration::from_secs(1);
/// Bytes per second of a network that is merely narrow: a request may take longer by the time that all bytes under way
/// need at this rate.
const NARROW: u64 = 10 << 20;
/// Larger bodies count as this much; no object is larger.
const BODY_MAX: u64 = 8 << 20;
/// Fewer failures or slow responses prove nothing. While a fault lasts, one is enough to prolong it.
const LEAST: u32 = 3;
/// Two slow responses prove something as well when they took so long together.
const LONG: Duration = Duration::from_secs(5);
/// Failures are reported from this share of all requests on, in percent.
const FAILING: u32 = 20;

/// What a request is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestKind {
    Read,
    Write,
}

/// How a request ended.
#[derive(Debug, Default)]
pub(super) enum RequestOutcome {
    /// Its caller gave up.
    #[default]
    Dropped,
    Replied,
    /// No response in time, and the error's text.
    TimedOut(String),
    /// An error whose text says all that an operator needs.
    Blocked(String),
    /// Any other error, and its text.
    Failed(String),
}

struct OpenRequest {
    kind: RequestKind,
    since: Instant,
    /// [`StoreHealth::lost_by`] when it began.
    lost: Duration,
    bytes: u64,
    /// Bytes on their way when it began, its own included.
    beside: u64,
}

/// Responses of one kind.
#[derive(Clone, Copy, Default)]
struct ReplyTotals {
    replies: u32,
    slow: u32,
    /// What the slow ones took together.
    took: Duration,
}

/// Requests that ended in one second.
#[derive(Clone, Copy, Default)]
struct Second {
    number: u64,
    /// Requests that ended with a response or an error.
    ended: u32,
    failed: u32,
    /// Requests given up without a response after [`SILENT`].
    silent: u32,
    reads: ReplyTotals,
    writes: ReplyTotals,
}

/// Subjects of the faults, in the order of [`StoreHealth::faults`].
pub(super) const SUBJECTS: [&str; 4] = ["no answer", "errors", "slow reads", "slow writes"];

/// The last requests of one store.
#[derive(Default)]
pub(super) struct StoreHealth {
    start: Option<Instant>,
    seconds: [Second; WINDOW as usize],
    /// Requests under way, oldest first.
    open: BTreeMap<u64, OpenRequest>,
    next: u64,
    /// Bytes on their way.
    moving: u64,
    error: String,
    /// That error was [`RequestOutcome::Blocked`].
    is_blocked: bool,
    /// Which faults the last look found.
    lasting: [bool; SUBJECTS.len()],
    /// When the last look was.
    looked: Option<Instant>,
    /// Time for which the store is not to blame, see [`LATE`].
    lost: Duration,
}

fn narrow(bytes: u64) -> Duration {
    Duration::from_millis(bytes.saturating_mul(1000) / NARROW)
}

impl ReplyTotals {
    fn add(&mut self, took: Duration, slow: bool) {
        self.replies += 1;
        if slow {
            self.slow += 1;
            self.took += took;
        }
    }
    fn sum(&mut self, other: &ReplyTotals) {
        self.replies += other.replies;
        self.slow += other.slow;
        self.took += other.took;
    }
}

impl Second {
    fn sum(&mut self, other: &Second) {
        self.ended += other.ended;
        self.failed += other.failed;
        self.silent += other.silent;
        self.reads.sum(&other.reads);
        self.writes.sum(&other.writes);
    }
    /// Whether the slow responses, reads and writes together, are more than an accident.
    fn proves(&self) -> bool {
        let slow = self.reads.slow + self.writes.slow;
        slow >= LEAST || (slow > 1 && self.reads.took + self.writes.took >= LONG)
    }
}

/// Seconds that a slow response takes, if the store is slow: when most responses in the window, or all recent ones,
/// were slow.
fn too_long(window: &Second, recent: &Second, lasting: bool, of: fn(&Second) -> &ReplyTotals) -> Option<f64> {
    let span = if of(window).slow * 2 > of(window).replies {
        window
    } else if of(recent).slow > 0 && of(recent).slow == of(recent).replies {
        recent
    } else {
        return None;
    };
    (lasting || span.proves()).then(|| of(span).took.as_secs_f64() / f64::from(of(span).slow))
}

impl StoreHealth {
    /// A request begins. `bytes` as far as they are known. Returns its number.
    pub fn begin(&mut self, now: Instant, kind: RequestKind, bytes: u64) -> u64 {
        if self.open.is_empty() {
            self.looked = Some(now); // looks begin with the first request
        }
        let (bytes, lost) = (bytes.min(BODY_MAX), self.lost_by(now));
        self.next += 1;
        self.moving += bytes;
        self.open.insert(self.next, OpenRequest { kind, since: now, lost, bytes, beside: self.moving });
        self.next
    }

    /// A request ended.
    pub fn end(&mut self, now: Instant, number: u64, outcome: RequestOutcome) {
        let Some(request) = self.open.remove(&number) else { return };
        let (took, extra) = (self.waited(now, &request), narrow(self.moving.max(request.beside)));
        self.moving -= request.bytes;
        let second = self.second(now);
        match outcome {
            // This says nothing about what the response would have been, unless it was overdue.
            RequestOutcome::Dropped => second.silent += u32::from(took >= SILENT + extra),
            RequestOutcome::TimedOut(_) if took >= SILENT => second.silent += 1,
            // When a stopped process goes on, all its timers expire before it sees the responses.
            RequestOutcome::TimedOut(_) if took < now.saturating_duration_since(request.since) => {}
            RequestOutcome::TimedOut(error) | RequestOutcome::Failed(error) => {
                second.ended += 1;
                self.fail(now, error);
            }
            RequestOutcome::Blocked(error) => {
                second.ended += 1;
                self.fail(now, error);
                self.is_blocked = true;
            }
            RequestOutcome::Replied => {
                second.ended += 1;
                let times = match request.kind {
                    RequestKind::Read => &mut second.reads,
                    RequestKind::Write => &mut second.writes,
                };
                times.add(took, took > SLOW + extra);
            }
        }
    }

    /// A request that has ended counts as failed.
    pub fn fail(&mut self, now: Instant, error: String) {
        self.second(now).failed += 1;
        (self.error, self.is_blocked) = (error, false);
    }

    fn lost_by(&self, now: Instant) -> Duration {
        let since = self.looked.map_or(Duration::ZERO, |at| now.saturating_duration_since(at));
        if since > LOOK_EVERY + LATE { self.lost + since } else { self.lost }
    }

    /// For how long the store has had a request.
    fn waited(&self, now: Instant, request: &OpenRequest) -> Duration {
        let lost = self.lost_by(now).saturating_sub(request.lost);
        now.saturating_duration_since(request.since).saturating_sub(lost)
    }

    /// Whether requests are under way.
    pub fn is_busy(&self) -> bool {
        !self.open.is_empty()
    }

    fn number(&mut self, now: Instant) -> u64 {
        now.saturating_duration_since(*self.start.get_or_insert(now)).as_secs()
    }

    fn second(&mut self, now: Instant) -> &mut Second {
        let number = self.number(now);
        let second = &mut self.seconds[(number % WINDOW) as usize];
        if second.number != number {
            *second = Second { number, ..Second::default() };
        }
        second
    }

    /// What is wrong now, in words, by [`SUBJECTS`].
    pub fn faults(&mut self, now: Instant) -> [Option<String>; SUBJECTS.len()] {
        (self.lost, self.looked) = (self.lost_by(now), Some(now));
        let number = self.number(now);
        let (all, recent) = (self.last(WINDOW, number), self.last(RECENT, number));
        let faults = [
            self.silence(now, all.silent),
            self.failures(&all),
            self.slow_reads(&all, &recent),
            self.slow_writes(&all, &recent),
        ];
        self.lasting = faults.each_ref().map(Option::is_some);
        faults
    }

    /// What ended in the last seconds.
    fn last(&self, seconds: u64, number: u64) -> Second {
        let mut sum = Second::default();
        self.seconds.iter().filter(|s| s.number + seconds > number).for_each(|s| sum.sum(s));
        sum
    }

    fn silence(&self, now: Instant, ended: u32) -> Option<String> {
        let limit = SILENT + narrow(self.moving);
        let requests = ended as usize + self.open.values().filter(|o| self.waited(now, o) >= limit).count();
        (requests > 0).then(|| {
            format!(
                "the object store has not answered for {} s or longer (requests: {requests}). Applications hang in \
                 reads, fsync and close; check the store and the network to it",
                SILENT.as_secs()
            )
        })
    }

    fn failures(&self, all: &Second) -> Option<String> {
        let least = if self.lasting[1] { 1 } else { LEAST };
        (all.failed >= least && all.failed * 100 >= all.ended * FAILING).then(|| {
            if self.is_blocked {
                return self.error.clone();
            }
            format!(
                "{} of {} requests to the object store failed in {WINDOW} s: reads, fsync and close take longer or \
                 fail; check the store, its credentials and the network. Last error: {}",
                all.failed, all.ended, self.error
            )
        })
    }

    fn slow_reads(&self, all: &Second, recent: &Second) -> Option<String> {
        let each = too_long(all, recent, self.lasting[2], |s| &s.reads)?;
        Some(format!(
            "the object store takes {each:.1} s for a read: applications wait as long for what is not in memory; check \
             the store's load and the network to it"
        ))
    }

    fn slow_writes(&self, all: &Second, recent: &Second) -> Option<String> {
        let each = too_long(all, recent, self.lasting[3], |s| &s.writes)?;
        Some(format!(
            "the object store takes {each:.1} s for a write: fsync and close take at least as long; check the store's \
             load and the network to it"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ops::Range;

    /// 64 MiB at once over a network of 100 Mbit/s take 5.4 s each, and nothing is wrong.
    #[test]
    fn a_narrow_line_is_no_fault() {
        let (mut h, start) = (StoreHealth::default(), Instant::now());
        let numbers: Vec<u64> = (0..16).map(|_| h.begin(start, RequestKind::Write, 4 << 20)).collect();
        (1..6).for_each(|second| assert_eq!(h.faults(start + Duration::from_secs(second)), [const { None }; 4]));
        let now = start + Duration::from_millis(5400);
        assert_eq!(h.faults(now), [const { None }; 4]);
        numbers.into_iter().for_each(|n| h.end(now, n, RequestOutcome::Replied));
        assert_eq!(h.faults(now), [const { None }; 4]);
        assert!(!h.is_busy() && h.moving == 0);
    }

    /// After a minute's stop the process finds the responses, some before the next check and some after it.
    #[test]
    fn a_process_that_did_not_run_blames_nobody() {
        let (mut h, start) = (StoreHealth::default(), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        let numbers: Vec<u64> = (0..12).map(|_| h.begin(at(500), RequestKind::Read, 0)).collect();
        assert_eq!(h.faults(at(1_000)), [const { None }; 4]);
        numbers[..4].iter().for_each(|n| h.end(at(61_000), *n, RequestOutcome::Replied));
        assert_eq!(h.faults(at(61_000)), [const { None }; 4]);
        numbers[4..7].iter().for_each(|n| h.end(at(61_200), *n, RequestOutcome::Replied));
        numbers[7..11].iter().for_each(|n| h.end(at(61_200), *n, RequestOutcome::TimedOut("6 s".into())));
        (62..66).for_each(|second| assert_eq!(h.faults(at(second * 1_000)), [const { None }; 4]));
        assert!(h.faults(at(66_000))[0].is_some(), "the last answer does not come");
    }

    /// Records fast responses to 20 reads and 20 writes in each of these seconds, and checks the health in each.
    fn is_fast(h: &mut StoreHealth, start: Instant, seconds: Range<u64>) -> bool {
        let mut well = true;
        for n in seconds.start * 40..seconds.end * 40 {
            let begin = start + Duration::from_millis(n * 25);
            let number = h.begin(begin, if n % 2 == 0 { RequestKind::Read } else { RequestKind::Write }, 0);
            h.end(begin + Duration::from_millis(5), number, RequestOutcome::Replied);
            well &= n % 40 != 39 || h.faults(begin + Duration::from_millis(20)).iter().all(Option::is_none);
        }
        well
    }

    /// One thread reads and another one writes, each request takes 3 s.
    #[test]
    fn a_store_that_was_fast_and_is_slow_now_is_a_fault_within_six_seconds() {
        let (mut h, start) = (StoreHealth::default(), Instant::now());
        assert!(is_fast(&mut h, start, 0..20));
        let at = |second| start + Duration::from_secs(second);
        let mut open = Vec::new();
        let named = (20..40).find(|second| {
            if (second - 20) % 3 == 0 {
                open.drain(..).for_each(|n| h.end(at(*second), n, RequestOutcome::Replied));
                open.extend([RequestKind::Read, RequestKind::Write].map(|kind| h.begin(at(*second), kind, 0)));
            }
            h.faults(at(*second))[2].as_ref().is_some_and(|text| text.contains("3.0 s for a read"))
        });
        assert!(named.is_some_and(|second| second <= 26), "{named:?}");
        open.drain(..).for_each(|n| h.end(at(26), n, RequestOutcome::Replied));
        assert!(is_fast(&mut h, start, 26..40), "it is fast again");
    }

    #[test]
    fn a_store_that_stalls_for_a_moment_is_no_fault() {
        let (mut h, start) = (StoreHealth::default(), Instant::now());
        assert!(is_fast(&mut h, start, 0..10));
        let begin = start + Duration::from_secs(10);
        let stalled: Vec<u64> = (0..16).map(|_| h.begin(begin, RequestKind::Write, 0)).collect();
        assert_eq!(h.faults(begin + Duration::from_secs(1)), [const { None }; 4]);
        stalled.into_iter().for_each(|n| h.end(begin + Duration::from_secs(2), n, RequestOutcome::Replied));
        assert_eq!(h.faults(begin + Duration::from_secs(2)), [const { None }; 4]);
        assert!(is_fast(&mut h, start, 12..30));
    }

    #[test]
    fn a_few_failures_among_many_are_no_fault() {
        let (mut h, now) = (StoreHealth::default(), Instant::now());
        for i in 0..100 {
            let n = h.begin(now, RequestKind::Read, 0);
            h.end(now, n, if i < 19 { RequestOutcome::Failed("503".into()) } else { RequestOutcome::Replied });
        }
        assert_eq!(h.faults(now), [const { None }; 4]);
        let n = h.begin(now, RequestKind::Read, 0);
        h.end(now, n, RequestOutcome::Failed("504".into()));
        let n = h.begin(now, RequestKind::Read, 0);
        h.end(now, n, RequestOutcome::Failed("505".into()));
        assert!(h.faults(now)[1].as_ref().is_some_and(|text| text.contains("21 of 102") && text.ends_with("505")));
        assert_eq!(h.faults(now + Duration::from_secs(WINDOW)), [const { None }; 4], "over");
    }
}
