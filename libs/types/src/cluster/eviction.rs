//! Eviction: the end of a silent session that others wait for (`docs/design/eviction.md`).

use crate::{SessionId, units};
use std::ops::RangeInclusive;

/// Label with the seconds of `--evict-after` that a volume was created with.
pub const EVICT_LABEL: &str = "fusefs.io/evict-after";
/// Label with those that were set later. A repeated create ignores it.
pub const EVICT_SET_LABEL: &str = "fusefs.io/evict-after-set";
/// Seconds after which a volume without a setting evicts.
pub const EVICT_AFTER_DEFAULT_S: u64 = 60;
/// Valid values besides 0, which means never.
pub const EVICT_AFTER_S: RangeInclusive<u64> = 30..=86_400;
/// The same for error messages.
pub const EVICT_AFTER_RULE: &str = "a time from 30s to 24h, such as 60s, or off";
/// Interval at which a holder of a mount vouches for a client that does not respond.
pub const VOUCH_EVERY_MS: u64 = 5_000;
/// Most entries in each list of a metanode's report.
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

/// The sessions that a metanode's partitions wait for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BlockerReport {
    /// Those that hold what others want.
    pub blockers: Vec<Blocker>,
    /// The delegates among them that do not reach the recalling leader.
    pub unreachable: Vec<SessionId>,
    /// Delegates whose acknowledged operations can no longer be applied, because the partition was recovered.
    pub outdated: Vec<SessionId>,
    /// How long vouching protects a session; 0 = the default.
    pub spared_ms: u64,
}

/// The setting in these labels: seconds, or 0 for off. None = there is none.
pub fn evict_setting(labels: &[(String, String)]) -> Option<u64> {
    let label = |wanted: &str| labels.iter().find(|(key, _)| key == wanted);
    let (_, seconds) = label(EVICT_SET_LABEL).or_else(|| label(EVICT_LABEL))?;
    seconds.parse().ok().filter(|seconds| *seconds == 0 || EVICT_AFTER_S.contains(seconds))
}

/// The same for a volume's record, to which the masters add their default. None = it evicts no session.
pub fn evict_after_s(labels: &[(String, String)]) -> Option<u64> {
    evict_setting(labels).filter(|seconds| *seconds > 0)
}

/// Seconds of a value that follows [`EVICT_AFTER_RULE`]; 0 = off.
pub fn parse_evict_after(text: &str) -> Option<u64> {
    if matches!(text, "off" | "0") { Some(0) } else { units::seconds(text).filter(|s| EVICT_AFTER_S.contains(s)) }
}

/// The label of a new volume with this setting. Earlier masters refuse 0 in [`EVICT_LABEL`].
pub fn evict_label(seconds: u64) -> (String, String) {
    (if seconds == 0 { EVICT_SET_LABEL } else { EVICT_LABEL }.to_owned(), seconds.to_string())
}
