//! How `apply` differs below the floor, which old logs need.

/// Something that `apply` does only from a level on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Behaviour {
    /// The objects of a new volume have a prefix of their own.
    VolumePrefixes,
    /// A backup ages from when the next one was made, and backups are thinned gradually.
    GradualRetention,
    /// A clone may be as large as its source without more room, and inherits only what it can keep.
    LastingClones,
    /// A restored family may have sources.
    RestoredSources,
}

impl Behaviour {
    /// The first level that has it.
    pub const fn level(self) -> u32 {
        match self {
            Behaviour::VolumePrefixes => 6,
            Behaviour::GradualRetention => 10,
            Behaviour::LastingClones => 11,
            Behaviour::RestoredSources => 15,
        }
    }

    pub(crate) fn holds_at(self, level: u32) -> bool {
        level >= self.level()
    }
}
