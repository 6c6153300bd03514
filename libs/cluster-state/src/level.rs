//! Levels of the masters' log. A master stops at a command that it does not know. So a command that came later has a
//! level, and the state has one, too: the leading master logs no command above it, and raises it when all masters know
//! the next one. Until then the masters can go back to the version before.

/// Newest level of log commands that this binary knows.
pub const LEVEL: u32 = 16;
/// The level of release b7cace5d. A leader raises the log to it before it serves, so only [`crate::history`] knows
/// lower ones.
pub const FLOOR: u32 = 15;
/// Level of a new state, and of all commands up to the floor: old logs have them at any level.
pub const FIRST: u32 = 1;
/// From this one on the masters record the token of each session, a revocation suspends the token's sessions, and a
/// volume's tokens follow it when it is undeleted.
pub const TOKEN_USES: u32 = 16;
/// From this one on a volume without a setting evicts.
pub const DEFAULT_EVICTION: u32 = 16;
/// From this one on the masters write a marker beside each volume's objects, which uploads require.
pub const VOLUME_MARKERS: u32 = 16;
/// From this one on the mounts of a store may get signed URLs in the place of its keys.
pub const SIGNED_URLS: u32 = 16;
/// From this one on the masters decide whether the servers of an upgraded cluster still accept plain text.
pub const PLAIN_TEXT: u32 = 16;
