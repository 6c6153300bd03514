//! Access tokens as users request and see them.

use crate::auth::{AccessClaim, AccessRole};

/// What an access token is to be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessSpec {
    /// Role.
    pub role: AccessRole,
    /// A human-readable note on whom it is for.
    pub note: String,
    /// With the role of a volume: its name.
    pub volume: String,
    /// The volume may only be mounted for reading.
    pub read_only: bool,
    /// With the role of a node: its name.
    pub node: String,
    /// Seconds for which it is good.
    pub life_s: u64,
}

/// What the masters know about an access token. The token itself is known to its holder only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessStatus {
    /// What it says.
    pub claim: AccessClaim,
    /// Whom it is for.
    pub note: String,
    /// Name of its volume now; empty = none, or it is gone.
    pub volume: String,
    /// When it was made, in seconds since 1970.
    pub made_s: u64,
    /// Why it opens nothing, or will not for long; empty = it is good.
    pub trouble: String,
}
