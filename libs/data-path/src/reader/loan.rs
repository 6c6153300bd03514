//! Memory that sweeps borrow from the machine, beyond the cache.
//!
//! A program that reads a set in no known order finds a part fetched only as often as the fetched share of the set
//! says. With a set much larger than the cache that is almost never. The loan holds unread parts only, and each of them
//! is freed when it has been read. It follows the machine's available memory, and ends with the sweeps that took it.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    time::Duration,
};
use tokio::time::{Instant, sleep_until};

/// How often a loan is compared with the available memory.
const REVIEW_EVERY: Duration = Duration::from_secs(1);
/// The loan is at most this part of the memory that would be available without it.
const AVAILABLE_PARTS: u64 = 4;

/// The loan of one mount.
pub(super) struct Loan {
    available: Option<fn() -> u64>,
    /// Bytes that may be borrowed, as of the last review.
    limit: AtomicU64,
    /// A task reviews the loan.
    is_tended: AtomicBool,
}

impl Loan {
    pub fn new(available: Option<fn() -> u64>) -> Loan {
        Loan { available, limit: AtomicU64::new(0), is_tended: AtomicBool::new(false) }
    }

    /// Bytes that may be borrowed.
    pub fn limit(&self) -> u64 {
        self.limit.load(Relaxed)
    }

    /// A sweep exceeds the cache. True: the caller has to [`tend`] the loan.
    pub fn open(&self) -> bool {
        self.available.is_some() && !self.is_tended.swap(true, Relaxed)
    }

    /// Sets the limit anew. `held`: bytes that are borrowed and in use now.
    pub fn review(&self, held: u64) {
        let available = self.available.map_or(0, |available| available());
        self.limit.store(available.saturating_add(held) / AVAILABLE_PARTS, Relaxed);
    }

    pub fn close(&self) {
        self.limit.store(0, Relaxed);
        self.is_tended.store(false, Relaxed);
    }
}

/// Calls `review` until that closes the loan, and returns the memory that was freed meanwhile to the kernel. `review`
/// tells the borrowed bytes that are in use.
pub(super) async fn tend(review: impl Fn() -> Option<u64>) {
    let mut most = 0;
    loop {
        let reviewed = review();
        let held = reviewed.unwrap_or(0);
        most = held.max(most);
        if held < most - most / 4 {
            most = held;
            let _ = tokio::task::spawn_blocking(crate::release_free_pages).await; // fails only at shutdown
        }
        if reviewed.is_none() {
            return;
        }
        sleep_until(Instant::now() + REVIEW_EVERY).await;
    }
}
