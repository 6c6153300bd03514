//! What access tokens are used for: the sessions that they have opened, and the volumes that they open.

use crate::{BranchId, ClusterState, codec::pack_struct, record::Session};
use fusefs_types::{MountId, SessionId, VolumeId, auth::AccessClaim, cluster::VolumeState};
use std::collections::{BTreeMap, BTreeSet};

/// What access tokens are used for. It is empty below [`crate::level::TOKEN_USES`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TokenUses {
    /// The access token that each session presented last; 0 = another credential.
    pub sessions: BTreeMap<SessionId, u64>,
    /// Sessions whose token was revoked.
    pub suspended: BTreeSet<SessionId>,
    /// Token and mount of the expired sessions whose mounts have not returned yet.
    pub returning: BTreeMap<SessionId, (u64, MountId)>,
    /// By the number that tokens name, the volumes that were deleted with their backups kept.
    pub lineages: BTreeMap<VolumeId, Lineage>,
}

/// A volume through its deletions and undeletions, each of which gives it a new number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Lineage {
    /// Its name at the first deletion.
    pub name: String,
    /// Its newest number.
    pub current: VolumeId,
    /// The branches from which it can be undeleted.
    pub branches: BTreeSet<BranchId>,
}

pack_struct!(TokenUses { sessions, suspended, returning, lineages });
pack_struct!(Lineage { name, current, branches });

impl ClusterState {
    /// The access token that a session presented last; 0 = another credential, None = it is not recorded.
    pub fn token_of(&self, session: SessionId) -> Option<u64> {
        self.token_uses.sessions.get(&session).copied()
    }

    /// Sessions that servers refuse until they present a valid token.
    pub fn suspended(&self) -> &BTreeSet<SessionId> {
        &self.token_uses.suspended
    }

    /// Tokens of sessions, and of mounts that may return.
    pub fn tokens_in_use(&self) -> BTreeSet<u64> {
        let uses = &self.token_uses;
        uses.sessions.values().chain(uses.returning.values().map(|(token, _)| token)).copied().collect()
    }

    /// Whether this mount has a session with this token, or may follow an expired one with a new one. `session` must be
    /// that session, or 0.
    pub fn is_mounted_with(&self, token: u64, mount: MountId, session: SessionId) -> bool {
        let is_named = |id: SessionId| session.0 == 0 || session == id;
        let is_own = |x: &Session| x.mount == mount && x.ending.is_none() && self.token_of(x.id) == Some(token);
        let mut returning = self.token_uses.returning.iter();
        mount.0 != 0
            && (self.sessions().any(|x| is_own(x) && is_named(x.id))
                || returning.any(|(id, used)| *used == (token, mount) && is_named(*id)))
    }

    /// The volume that a token opens. None: it is deleted, or the token has another role.
    pub fn volume_of_token(&self, claim: &AccessClaim) -> Option<VolumeId> {
        let current = self.token_uses.lineages.get(&claim.volume).map_or(claim.volume, |lineage| lineage.current);
        self.is_present(current).then_some(current)
    }

    pub(crate) fn is_present(&self, volume: VolumeId) -> bool {
        self.volume(volume).is_some_and(|v| v.state != VolumeState::Deleting)
    }
}
