//! How many bytes of a commit may travel in the commit itself, instead of in an object.

use crate::settings::DataSettings;
use fusefs_types::limits;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// After a refusal of inline bytes, everything goes into objects for this long.
const INLINE_OFF: Duration = Duration::from_secs(10);
/// After a refusal of staged bytes, only small commits go inline for this long. That pressure is often brief.
const STAGING_OFF: Duration = Duration::from_secs(1);
/// Room for the pieces of a commit in its journal record, besides their bytes.
const INTENT_OVERHEAD: usize = 16 << 10;

/// A limit that a partition's refusal suspends.
struct Suspendable {
    bytes: u64,
    off_until: Mutex<Option<Instant>>,
}

impl Suspendable {
    fn new(bytes: usize) -> Suspendable {
        Suspendable { bytes: bytes as u64, off_until: Mutex::default() }
    }

    fn now(&self) -> u64 {
        if self.off_until.lock().is_some_and(|until| until > Instant::now()) { 0 } else { self.bytes }
    }
}

/// The limits of one mount.
pub(super) struct Inlining {
    inline: Suspendable,
    staged: Suspendable,
}

impl Inlining {
    /// `record_bytes`: the largest record that the journal takes.
    pub fn new(settings: &DataSettings, record_bytes: usize) -> Inlining {
        let fits = limits::STAGED_COMMIT_BYTES_MAX.min(record_bytes.saturating_sub(INTENT_OVERHEAD));
        Inlining {
            inline: Suspendable::new(settings.inline_bytes.min(limits::INLINE_COMMIT_BYTES_MAX)),
            staged: Suspendable::new(settings.staged_bytes.min(fits)),
        }
    }

    /// Most bytes that go inline now.
    pub fn inline_max(&self) -> u64 {
        self.inline.now()
    }

    /// Whether a commit of so many bytes is staged now, as far as its size decides.
    pub fn stages(&self, bytes: u64) -> bool {
        is_staged(bytes) && bytes <= self.staged.now() && self.inline_max() > 0
    }

    /// A partition has refused a commit with so many inline bytes.
    pub fn refused(&self, bytes: u64) {
        let (limit, pause) = if is_staged(bytes) { (&self.staged, STAGING_OFF) } else { (&self.inline, INLINE_OFF) };
        *limit.off_until.lock() = Some(Instant::now() + pause);
    }
}

/// Whether so many inline bytes make a commit a staged one.
pub(super) fn is_staged(bytes: u64) -> bool {
    bytes > limits::INLINE_COMMIT_BYTES_MAX as u64
}
