//! Sessions that have been proposed and have no record yet. They count toward the limits on sessions.

use fusefs_cluster_state::ClusterState;
use fusefs_types::{MountId, SessionId, VolumeId};

/// A proposal outlives a call that times out or is cancelled. One without an outcome counts for this long.
const UNDECIDED_NS: u64 = 120_000_000_000;

/// One proposed session.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ProposedSession {
    pub session: SessionId,
    pub volume: VolumeId,
    /// Attach generation; 0 = none.
    pub attach: u64,
    pub mount: MountId,
    /// When it was proposed (boot ns).
    pub at: u64,
}

/// All of them. The limits on sessions bound their number.
#[derive(Debug, Default)]
pub(crate) struct ProposedSessions(Vec<ProposedSession>);

impl ProposedSessions {
    /// How many others there are for the volume of `new`, and how many of these have its attach generation.
    pub fn count_others(&mut self, state: &ClusterState, new: &ProposedSession) -> (usize, usize) {
        self.0.retain(|o| new.at.saturating_sub(o.at) < UNDECIDED_NS && state.session(o.session).is_none());
        let others = || self.0.iter().filter(|o| o.volume == new.volume && !new.repeats(o));
        (others().count(), others().filter(|o| new.attach != 0 && o.attach == new.attach).count())
    }

    /// Counts `new` in place of an earlier try of the same mount.
    pub fn add(&mut self, new: ProposedSession) {
        self.0.retain(|o| !new.repeats(o));
        self.0.push(new);
    }

    /// The proposal has been applied or refused.
    pub fn decided(&mut self, session: SessionId) {
        self.0.retain(|o| o.session != session);
    }
}

impl ProposedSession {
    /// All tries of one mount give one session.
    fn repeats(&self, other: &ProposedSession) -> bool {
        self.mount.0 != 0 && (self.volume, self.attach, self.mount) == (other.volume, other.attach, other.mount)
    }
}
