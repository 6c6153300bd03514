//! Latencies in buckets. Their number is fixed, so that a measured loop allocates nothing.

use std::time::Duration;

/// Each power of two has 2^6 buckets: a reported value is off by less than 1 %.
const BITS: u32 = 6;
/// Buckets for every number of nanoseconds that a `u64` holds.
const BUCKETS: usize = (u64::BITS as usize - BITS as usize + 1) << BITS;

/// How long operations took.
#[derive(Clone, Debug)]
pub struct Histogram {
    buckets: Vec<u64>,
    count: u64,
    max_ns: u64,
}

impl Default for Histogram {
    fn default() -> Histogram {
        Histogram { buckets: vec![0; BUCKETS], count: 0, max_ns: 0 }
    }
}

/// Numbers below 2^7 have buckets of their own. Of larger ones the first 7 bits count.
fn bucket(ns: u64) -> usize {
    let shift = (u64::BITS - ns.leading_zeros()).saturating_sub(BITS + 1);
    ((shift as usize) << BITS) + (ns >> shift) as usize
}

/// The middle of a bucket.
fn middle(bucket: usize) -> u64 {
    let shift = (bucket >> BITS).saturating_sub(1);
    let first = ((bucket - (shift << BITS)) as u64) << shift;
    first + ((1 << shift) >> 1)
}

impl Histogram {
    /// Counts an operation.
    pub fn add(&mut self, took: Duration) {
        let ns = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        self.buckets[bucket(ns)] += 1;
        self.count += 1;
        self.max_ns = self.max_ns.max(ns);
    }

    /// Counts what another thread has counted.
    pub fn merge(&mut self, other: &Histogram) {
        self.buckets.iter_mut().zip(&other.buckets).for_each(|(all, more)| *all += more);
        self.count += other.count;
        self.max_ns = self.max_ns.max(other.max_ns);
    }

    /// Operations.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// The longest one, exactly.
    pub fn max(&self) -> Duration {
        Duration::from_nanos(self.max_ns)
    }

    /// So long a share of all took at most. Zero without operations.
    pub fn percentile(&self, share: f64) -> Duration {
        let rank = ((self.count as f64 * share).ceil() as u64).max(1);
        let mut before = 0;
        let reached = self.buckets.iter().position(|count| {
            before += count;
            before >= rank
        });
        Duration::from_nanos(reached.map_or(self.max_ns, |bucket| middle(bucket).min(self.max_ns)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_number_has_a_bucket_whose_middle_is_near() {
        let mut last = 0;
        for ns in (0..2000).chain((11..64).flat_map(|n| [(1 << n) - 1, 1 << n, (1 << n) + (1 << (n - 1))])) {
            let found = bucket(ns);
            assert!(found >= last && found < BUCKETS, "{ns}: {found} after {last}");
            last = found;
            let off = middle(found).abs_diff(ns);
            assert!(off <= ns / 100, "{ns}: the middle is {}", middle(found));
        }
        assert_eq!(bucket(u64::MAX), BUCKETS - 1, "no bucket is left over");
    }

    #[test]
    fn percentiles_are_those_of_all_threads() {
        let (mut all, mut more) = (Histogram::default(), Histogram::default());
        assert_eq!((all.percentile(0.5), all.max(), all.count()), (Duration::ZERO, Duration::ZERO, 0));
        (1..=50).for_each(|us| all.add(Duration::from_micros(us)));
        (51..=100).for_each(|us| more.add(Duration::from_micros(us)));
        all.merge(&more);
        let near = |share: f64, us: f64| (all.percentile(share).as_secs_f64() * 1e6 / us - 1.0).abs() < 0.01;
        let told = [0.5, 0.99, 1.0].map(|share| all.percentile(share));
        assert!(near(0.5, 50.0) && near(0.99, 99.0) && near(1.0, 100.0), "{told:?}");
        assert_eq!((all.max(), all.count()), (Duration::from_micros(100), 100));
    }
}
