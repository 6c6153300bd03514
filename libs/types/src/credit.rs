//! The feedback rule of all planners: read-ahead may guess while at least half of what it fetches is used. Pure.
//!
//! Each planner has its own [`Credit`], so that a long stream does not pay for the sweeps of another program.

/// Each byte that is used pays for so many fetched ones.
pub const EARNED: u64 = 2;
/// Bytes that a new mount may fetch in vain.
pub const CREDIT_FIRST: u64 = 8 << 20;
/// Most credit, and most debt: a change of behavior shows after so many bytes.
const CREDIT_MAX: i64 = 16 << 20;

/// Bytes that may be fetched and unread without credit, in a file or set of which so many were read. Their use is what
/// restores the credit.
pub fn cautious_window(read: u64) -> u64 {
    read.saturating_add(read / 2)
}

/// Bytes that a planner may still fetch in vain.
#[derive(Clone, Copy, Debug)]
pub struct Credit(i64);

impl Default for Credit {
    fn default() -> Credit {
        Credit(CREDIT_FIRST as i64)
    }
}

impl Credit {
    /// Counts bytes that were fetched ahead, and bytes of those that were used.
    pub fn record(&mut self, fetched: u64, used: u64) {
        let balance = self.0.saturating_add_unsigned(used.saturating_mul(EARNED)).saturating_sub_unsigned(fetched);
        self.0 = balance.clamp(-CREDIT_MAX, CREDIT_MAX);
    }

    /// Whether so many bytes may be fetched in vain.
    pub fn covers(self, bytes: u64) -> bool {
        u64::try_from(self.0).is_ok_and(|credit| credit >= bytes)
    }
}
