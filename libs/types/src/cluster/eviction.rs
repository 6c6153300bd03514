//! Eviction: the end of a silent session that others wait for (`docs/design/eviction.md`).

use crate::{SessionId, units};
use std::ops::RangeInclusive;

/// Label with the seconds of `--evict-after` that a volume was created with.
pub const EVICT_LABEL: &str = "fusefs.io/evict-after";
/// Label with those that were set later. A repeated create ignores it.
pub const EVICT_SET_LABEL: &str = "fusefs.io/evict-after-set";
/// Valid values besides 0, which means never.
pub const EVICT_AFTER_S: RangeInclusive<u64> = 30..=86_400;
/// The same for error messages.
pub const EVICT_AFTER_RULE: &str = "a time from 30s to 24h, such as 60s, or off";
/// Interval at which a supervisor or node plugin vouches for a client that does not respond.
pub const VOUCH_EVERY_MS: u64 = 5_000;
/// Vouching protects a silent session's locks for this long.
pub const VOUCHED_MS_MAX: u64 = 600_000;
/// Most entries in one report of a metanode.
pub const BLOCKERS_MAX: usize = 4096;

/// What one session has and another wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Contended {
    /// A delegated directory.
    Directory,
    /// A file lock.
    Lock,
}

/// A session that another one waits for.
pub type Blocker = (SessionId, Contended);

/// The setting of a volume with these labels. None = it evicts no session.
pub fn evict_after_s(labels: &[(String, String)]) -> Option<u64> {
    let label = |wanted: &str| labels.iter().find(|(key, _)| key == wanted);
    let (_, seconds) = label(EVICT_SET_LABEL).or_else(|| label(EVICT_LABEL))?;
    seconds.parse().ok().filter(|seconds| EVICT_AFTER_S.contains(seconds))
}

/// Seconds of a value that follows [`EVICT_AFTER_RULE`]; 0 = off.
pub fn parse_evict_after(text: &str) -> Option<u64> {
    if matches!(text, "off" | "0") { Some(0) } else { units::seconds(text).filter(|s| EVICT_AFTER_S.contains(s)) }
}

/// The label of a new volume with this setting.
pub fn evict_label(seconds: u64) -> Option<(String, String)> {
    (seconds > 0).then(|| (EVICT_LABEL.to_owned(), seconds.to_string()))
}
