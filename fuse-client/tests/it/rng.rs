//! Seeded numbers for random tests.

/// xorshift64*; enough to choose operations.
pub struct Random(u64);

impl Random {
    pub fn new(seed: u64) -> Random {
        Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }
    pub fn next(&mut self) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        self.0.wrapping_mul(0x2545_f491_4f6c_dd1d)
    }
    pub fn below(&mut self, n: usize) -> usize {
        ((self.next() >> 33) as usize) % n
    }
}

/// Seeds of a random test: `FUSEFS_SEED=n` replays one.
pub fn seeds(count: u64) -> Vec<u64> {
    match std::env::var("FUSEFS_SEED").ok().and_then(|s| s.parse().ok()) {
        Some(seed) => vec![seed],
        None => (1..=count).collect(),
    }
}

/// Whether the mount of a random test acknowledges changes of names locally: with each `nth` seed, and with all of them
/// where `FUSEFS_TEST_DELEGATIONS` is 1.
pub fn delegates(seed: u64, nth: u64) -> bool {
    seed.is_multiple_of(nth) || std::env::var_os("FUSEFS_TEST_DELEGATIONS").is_some_and(|set| set == "1")
}
