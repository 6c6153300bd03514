//! What is said of a row in the end: the medians of its rounds.

use super::row::Sample;
use std::time::Duration;

/// Digits behind the point.
const DIGITS: i32 = 1;
/// The same of ratios.
const RATIO_DIGITS: i32 = 3;

/// One measured cell.
#[derive(Debug, Clone, PartialEq, serde::Serialize)]
pub struct Cell {
    /// Row, e.g. `create`.
    pub row: String,
    /// Threads.
    pub threads: u32,
    /// `fusefs`, `local`, `floor` or the name of a peer.
    pub target: String,
    /// `ops/s`, `MiB/s` or `files/s`.
    pub unit: &'static str,
    /// Rate in that unit, 0 with an error.
    pub rate: f64,
    /// Median latency in microseconds, 0 where a row has no single operation.
    pub p50_us: f64,
    /// 99th percentile in microseconds.
    pub p99_us: f64,
    /// The longest operation of all rounds, in microseconds.
    pub max_us: f64,
    /// Microseconds of CPU for one operation, MiB or file; None = that is not known.
    pub cpu_us: Option<f64>,
    /// Rate of fusefs by this rate; None for fusefs itself.
    pub ratio: Option<f64>,
    /// Why the row could not run there.
    pub error: Option<String>,
}

/// What one round of a row has shown.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Figures {
    rate: f64,
    p50_us: f64,
    p99_us: f64,
    max_us: f64,
    cpu_us: Option<f64>,
}

fn us(time: Duration) -> f64 {
    time.as_secs_f64() * 1e6
}

impl Figures {
    /// `cpu`: what the servers have used meanwhile.
    pub fn new(sample: &Sample, cpu: Option<Duration>) -> Figures {
        let [p50_us, p99_us] = [0.5, 0.99].map(|share| us(sample.latencies.percentile(share)));
        Figures {
            rate: sample.amount / sample.wall.as_secs_f64().max(1e-9),
            p50_us,
            p99_us,
            max_us: us(sample.latencies.max()),
            cpu_us: cpu.filter(|_| sample.amount > 0.0).map(|cpu| us(cpu) / sample.amount),
        }
    }
}

/// What became of a row in one place.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// Its rounds.
    pub rounds: Vec<Figures>,
    /// Why it could not run. Then it is not tried again.
    pub error: Option<String>,
}

fn rounded(value: f64, digits: i32) -> f64 {
    let factor = 10_f64.powi(digits);
    (value * factor).round() / factor
}

/// The middle one, or the mean of the two in the middle. None = there are none.
fn median(values: impl Iterator<Item = f64>) -> Option<f64> {
    let mut all: Vec<f64> = values.collect();
    all.sort_unstable_by(f64::total_cmp);
    let (low, high) = (all.get(all.len().saturating_sub(1) / 2)?, all.get(all.len() / 2)?);
    Some(rounded(f64::midpoint(*low, *high), DIGITS))
}

/// The cells of one row. `outcomes`: by the names of the places, that of fusefs first.
pub fn of_row<'a, 'b>(
    (row, threads, unit): (&str, u32, &'static str),
    outcomes: impl Iterator<Item = (&'a str, &'b Outcome)>,
) -> Vec<Cell> {
    let cell = |(target, outcome): (&str, &Outcome)| {
        let rounds = if outcome.error.is_none() { &outcome.rounds[..] } else { &[] };
        let of = |figure: fn(&Figures) -> f64| median(rounds.iter().map(figure)).unwrap_or_default();
        Cell {
            row: row.to_owned(),
            threads,
            target: target.to_owned(),
            unit,
            rate: of(|round| round.rate),
            p50_us: of(|round| round.p50_us),
            p99_us: of(|round| round.p99_us),
            max_us: rounded(rounds.iter().map(|round| round.max_us).fold(0.0, f64::max), DIGITS),
            cpu_us: median(rounds.iter().filter_map(|round| round.cpu_us)),
            ratio: None,
            error: outcome.error.clone(),
        }
    };
    let mut cells: Vec<Cell> = outcomes.map(cell).collect();
    if let Some((ours, others)) = cells.split_first_mut()
        && ours.rate > 0.0
    {
        let measured = others.iter_mut().filter(|other| other.rate > 0.0);
        measured.for_each(|other| other.ratio = Some(rounded(ours.rate / other.rate, RATIO_DIGITS)));
    }
    cells
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::histogram::Histogram;

    fn figures(rate: f64, cpu_us: Option<f64>) -> Figures {
        Figures { rate, p50_us: 1e6 / rate, p99_us: 2e6 / rate, max_us: 5e6 / rate, cpu_us }
    }

    #[test]
    fn a_sample_gives_rate_latencies_and_cpu_for_each_operation() {
        let mut latencies = Histogram::default();
        (0..10).for_each(|_| latencies.add(Duration::from_nanos(64)));
        let sample = Sample { amount: 10.0, wall: Duration::from_millis(5), latencies };
        let found = Figures::new(&sample, Some(Duration::from_millis(2)));
        let Figures { rate, p50_us, p99_us, max_us, cpu_us } = found;
        let all = [rate, p50_us, p99_us, max_us, cpu_us.unwrap()].map(|figure| rounded(figure, 6));
        assert_eq!(all, [2000.0, 0.064, 0.064, 0.064, 200.0]);
        assert_eq!(Figures::new(&sample, None).cpu_us, None);
    }

    #[test]
    fn a_row_has_the_medians_of_its_rounds_and_the_ratio_to_each_peer() {
        let done = |rates: &[f64]| {
            let rounds = rates.iter().map(|rate| figures(*rate, Some(rate / 10.0))).collect();
            Outcome { rounds, error: None }
        };
        let refused = Outcome { error: Some("Function not implemented (os error 38)".into()), ..done(&[500.0]) };
        let all = [("fusefs", done(&[900.0, 100.0, 1000.0])), ("a", done(&[300.0, 500.0])), ("b", refused)];
        let cells = of_row(("create", 8, "ops/s"), all.iter().map(|(name, outcome)| (*name, outcome)));
        let [ours, a, b] = &cells[..] else { panic!("{cells:?}") };
        assert_eq!((ours.rate, ours.p50_us, ours.max_us, ours.cpu_us), (900.0, 1111.1, 50_000.0, Some(90.0)));
        assert_eq!((ours.ratio, ours.threads, ours.unit), (None, 8, "ops/s"));
        assert_eq!((a.rate, a.cpu_us, a.ratio), (400.0, Some(40.0), Some(2.25)));
        assert_eq!((b.rate, b.max_us, b.cpu_us, b.ratio), (0.0, 0.0, None, None));
        assert!(b.error.is_some());
    }
}
