//! Notices when the small files of a partition are read so often that they burden its leader. Once they are packed,
//! readers use the store and their disk caches instead. Pure.

use std::time::Duration;
use tokio::time::Instant;

/// The bytes that the leader sends are counted for this long.
const WINDOW: Duration = Duration::from_secs(600);
/// Data is hot when so many times its size has been sent,
const READ_TIMES: u64 = 8;
/// and this part of the node's `inline_bytes`: 1 GiB by default.
const BUDGET_PART: u64 = 2;

/// See the module.
#[derive(Default)]
pub(super) struct HotData {
    /// When the present window began, and the bytes that had been sent until then.
    window: Option<(Instant, u64)>,
}

impl HotData {
    /// `sent`: inline bytes that the replica has sent since its start. `held`: those that it has now.
    pub(super) fn is_hot(&mut self, sent: u64, held: u64, inline_bytes: u64, now: Instant) -> bool {
        self.window.take_if(|(begun, _)| now >= *begun + WINDOW);
        let (_, before) = *self.window.get_or_insert((now, sent));
        sent.saturating_sub(before) > (inline_bytes / BUDGET_PART).max(held.saturating_mul(READ_TIMES))
    }

    /// The hot data is packed, so the count begins again.
    pub(super) fn reset(&mut self) {
        self.window = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first second in an hour in which a partition is hot. Figures are in MiB.
    fn hot_after(sent_per_s: u64, held: u64) -> Option<u64> {
        let (mut data, start) = (HotData::default(), Instant::now());
        (0..3600).find(|s| data.is_hot(9999 + s * sent_per_s, held, 2048, start + Duration::from_secs(*s)))
    }

    #[test]
    fn data_is_hot_after_a_gib_and_eight_times_its_size_within_ten_minutes() {
        assert_eq!([hot_after(2, 10), hot_after(1, 10)], [Some(513), None]);
        assert_eq!([hot_after(8, 500), hot_after(6, 500)], [Some(501), None]);
    }
}
