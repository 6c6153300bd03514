//! What the leading master remembers about the growth of volumes.

use fusefs_cluster_state::growth::Ratings;
use fusefs_types::VolumeId;
use std::collections::BTreeMap;

/// See the module.
#[derive(Debug, Default)]
pub struct GrowthMemory {
    /// None: this master has not received enough reports yet. Metanodes keep what the previous one sent them.
    pub ratings: Option<Ratings>,
    /// When they were made (boot ns).
    pub rated: u64,
    /// Why volumes do not get the partitions that operators have asked for.
    pub unmet: BTreeMap<VolumeId, String>,
}
