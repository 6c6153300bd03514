//! Limits how often a fuse pod is replaced. Applications wait for each replacement, so a series of kills is not
//! delayed; a crash loop is, because each new pod costs its node and the API server more than a restart.

use super::exits::LastRun;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::Instant;

/// Replacements in a row after a [`LastRun::Brief`] that are not delayed. Kubelet restarts each new pod once by itself,
/// so they cover twice as many kills.
pub const UNDELAYED_MAX: u32 = 10;

/// The replacements of one pod since its last steady run.
#[derive(Clone, Copy, Debug)]
struct ReplacementSeries {
    /// Time of the last one.
    last: Instant,
    /// From then until the next one, if that is delayed.
    pause: Duration,
    /// How many counted toward [`UNDELAYED_MAX`].
    undelayed: u32,
}

impl ReplacementSeries {
    fn due(&self) -> Instant {
        self.last + self.pause
    }

    fn delays(&self, run: LastRun) -> bool {
        match run {
            LastRun::Steady => false,
            LastRun::Brief => self.undelayed >= UNDELAYED_MAX,
            LastRun::Failed => true,
        }
    }
}

/// Recent replacements, by the name of the pod.
#[derive(Debug)]
pub(super) struct Replacements {
    first_pause: Duration,
    longest_pause: Duration,
    memory: Duration,
    series: BTreeMap<String, ReplacementSeries>,
}

impl Replacements {
    /// Takes the first pause, which doubles, the longest one, and how long a series is remembered.
    pub fn new((first_pause, longest_pause, memory): (Duration, Duration, Duration)) -> Replacements {
        Replacements { first_pause, longest_pause, memory, series: BTreeMap::new() }
    }

    /// Whether the pod may be replaced now.
    pub fn allows(&self, name: &str, run: LastRun, now: Instant) -> bool {
        self.series.get(name).is_none_or(|series| !series.delays(run) || series.due() <= now)
    }

    /// Counts a replacement.
    pub fn note(&mut self, name: String, run: LastRun, now: Instant) {
        let earlier = self.series.get(&name).filter(|_| run != LastRun::Steady);
        let pause = match earlier {
            None => self.first_pause,
            Some(series) if series.delays(run) => series.pause.saturating_mul(2).min(self.longest_pause),
            Some(series) => series.pause,
        };
        let undelayed = earlier.map_or(0, |series| series.undelayed).saturating_add(u32::from(run == LastRun::Brief));
        self.series.insert(name, ReplacementSeries { last: now, pause, undelayed });
    }

    /// Forgets the series that ended long ago.
    pub fn expire(&mut self, now: Instant) {
        self.series.retain(|_, series| series.due() + self.memory > now);
    }

    /// Whether a pod was replaced so recently that it may be in a crash loop.
    pub fn any_recent(&self, now: Instant) -> bool {
        self.ends_of_pauses().any(|due| due + self.longest_pause > now)
    }

    /// When delayed replacements become due.
    pub fn ends_of_pauses(&self) -> impl Iterator<Item = Instant> {
        self.series.values().map(ReplacementSeries::due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Seconds that each replacement waits, if the pod breaks again immediately.
    fn waits(runs: &[LastRun]) -> Vec<u64> {
        let mut replacements = Replacements::new((2 * SECOND, 60 * SECOND, 600 * SECOND));
        let mut now = Instant::now();
        let wait = |run: &LastRun| {
            let broke = now;
            while !replacements.allows("pod", *run, now) {
                now += SECOND;
                replacements.expire(now);
            }
            replacements.note("pod".into(), *run, now);
            (now - broke).as_secs()
        };
        runs.iter().map(wait).collect()
    }

    #[test]
    fn the_pause_of_a_crash_loop_doubles_up_to_a_limit() {
        assert_eq!(waits(&[LastRun::Failed; 8]), [0, 2, 4, 8, 16, 32, 60, 60]);
    }

    #[test]
    fn a_steady_run_ends_a_series_of_brief_ones() {
        let runs = [&[LastRun::Brief; 13][..], &[LastRun::Steady], &[LastRun::Brief; 11]].concat();
        assert_eq!(waits(&runs), [&[0; 10][..], &[2, 4, 8], &[0; 11], &[2]].concat());
    }
}
