//! Compares this machine's clock with those of the masters. The protocol's replies to commands have no time, but the
//! head of each HTTP response has a date. It has whole seconds, so several responses are requested within one second.

use super::{CHECK_MAX, each, finding::Finding, port};
use crate::cluster::components;
use fusefs_types::problems::lasting;
use std::time::Duration;
use tokio::time::{MissedTickBehavior, interval, timeout};

const CLOCK: &str = "clock";
/// Masters that are asked: others would tell nothing new.
const MASTERS_MAX: usize = 7;
/// Responses from each master. Together with [`SAMPLE_EVERY`] they lie evenly in a second.
const SAMPLES: usize = 8;
const SAMPLE_EVERY: Duration = Duration::from_millis(125);
const SECOND_NS: i128 = 1_000_000_000;
/// A clock that is surely further off is wrong.
const OFF_NS: i128 = SECOND_NS / 10;
/// Object stores refuse requests whose time is further off.
const REFUSED_NS: i128 = 15 * 60 * SECOND_NS;

/// By how much a master's clock is ahead of this machine's: between these, in nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ClockOffset {
    low: i128,
    high: i128,
}

impl ClockOffset {
    const ANY: ClockOffset = ClockOffset { low: i128::MIN, high: i128::MAX };

    /// Adds one response: the master's clock showed this second at some time between two readings of the local one.
    fn narrowed(self, date_s: u64, asked_ns: u64, replied_ns: u64) -> ClockOffset {
        let date = i128::from(date_s) * SECOND_NS;
        let (low, high) = (date - i128::from(replied_ns), date + SECOND_NS - i128::from(asked_ns));
        ClockOffset { low: self.low.max(low), high: self.high.min(high) }
    }

    /// How far the clocks differ, if they surely do.
    fn wrong(self) -> Option<i128> {
        (self.low > OFF_NS || self.high < -OFF_NS).then(|| (self.low + self.high) / 2)
    }
}

/// Compares the clocks. No finding when no master can be asked: then others say so.
pub async fn check(masters: &[String]) -> Option<Finding> {
    let found = each(masters.iter().take(MASTERS_MAX), |addr| async move {
        let offset = timeout(CHECK_MAX, ask(addr)).await.ok().flatten();
        offset.map(|offset| (addr.as_str(), offset))
    });
    judge(&found.await.into_iter().flatten().collect::<Vec<_>>())
}

async fn ask(addr: &str) -> Option<ClockOffset> {
    let (own, mut offset, mut every) = (components().clock, ClockOffset::ANY, interval(SAMPLE_EVERY));
    every.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for _ in 0..SAMPLES {
        every.tick().await;
        let asked_ns = own.wall_ns();
        let reply = port::ask(addr, "/readyz").await.ok()?;
        offset = offset.narrowed(reply.date_s?, asked_ns, own.wall_ns());
    }
    (offset.low <= offset.high).then_some(offset) // otherwise one of the clocks was set meanwhile
}

fn judge(known: &[(&str, ClockOffset)]) -> Option<Finding> {
    let wrong: Vec<(&str, i128)> = known.iter().filter_map(|(addr, offset)| Some((*addr, offset.wrong()?))).collect();
    let Some((addr, ahead)) = wrong.first().copied() else {
        return (!known.is_empty()).then(|| Finding::ok(CLOCK, "", "as those of the masters, to about 0.1 s"));
    };
    let by = span(ahead);
    if wrong.len() * 2 <= known.len() {
        let side = if ahead > 0 { "ahead of" } else { "behind" };
        let text = format!("the clock there is {by} {side} this one and those of the other masters");
        return Some(Finding::warn(
            CLOCK,
            addr,
            text,
            "enable time synchronisation (NTP) there, or check why it fails",
        ));
    }
    let side = if ahead > 0 { "behind" } else { "ahead of" };
    let text = format!("{by} {side} the masters");
    let remedy = "enable time synchronisation (timedatectl set-ntp true), or check why it fails";
    Some(match ahead.abs() >= REFUSED_NS {
        true => Finding::fail(CLOCK, "", format!("{text}; object stores refuse requests of this machine"), remedy),
        false => Finding::warn(CLOCK, "", text, remedy),
    })
}

fn span(ns: i128) -> String {
    match u64::try_from(ns.abs() / 1_000_000).unwrap_or(u64::MAX) {
        ms @ 0..10_000 => format!("{:.1} s", ms as f64 / 1000.0),
        ms => lasting(ms),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cmd::doctor::finding::text;

    /// What the samples say of a master whose clock is so many ms ahead, when each response takes 2 ms.
    fn seen(ahead_ms: i64) -> ClockOffset {
        const BEGUN_NS: u64 = 1_700_000_000_300_000_000;
        (0..SAMPLES as u64).fold(ClockOffset::ANY, |offset, n| {
            let asked = BEGUN_NS + n * SAMPLE_EVERY.as_nanos() as u64;
            let there = (asked + 1_000_000).saturating_add_signed(ahead_ms * 1_000_000);
            offset.narrowed(there / SECOND_NS as u64, asked, asked + 2_000_000)
        })
    }

    #[test]
    fn whole_seconds_are_enough_to_see_a_clock_that_is_a_quarter_of_a_second_off() {
        for ahead in -1_500_i64..1_500 {
            let (offset, ns) = (seen(ahead), i128::from(ahead) * 1_000_000);
            assert!((offset.low..=offset.high).contains(&ns), "{ahead}: {offset:?}");
            assert!(offset.wrong().is_none() || ahead.abs() > 100, "{ahead}: {offset:?}");
            assert!(offset.wrong().is_some() || ahead.abs() < 250, "{ahead}: {offset:?}");
        }
    }

    #[test]
    fn the_clock_that_most_others_contradict_is_named() {
        let said = |ahead: &[i64]| {
            let known: Vec<(&str, ClockOffset)> =
                ["a", "b", "c"].into_iter().zip(ahead.iter().map(|a| seen(*a))).collect();
            judge(&known).map(|finding| text(&[finding])).unwrap_or_default()
        };
        assert!(said(&[0, 5, -5]).starts_with("ok  clock  as those"));
        assert!(said(&[3_000, 3_000, 3_000]).starts_with("warn  clock  3.0 s behind the masters\n"));
        assert!(said(&[0, -3_000, 0]).starts_with("warn  clock b  the clock there is 3.0 s behind this one"));
        assert!(said(&[-3_660_000]).starts_with("FAIL  clock  60 min ahead of the masters; object stores refuse"));
        assert_eq!(said(&[]), "");
    }
}
