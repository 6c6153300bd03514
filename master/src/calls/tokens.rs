//! Access tokens: made, listed, revoked; and what their holders may mount and see.

use super::sessions::WITHDRAWN;
use crate::core::{HaltResult, Leading, MasterCaller, NS_PER_S, halt};
use fusefs_cluster_state::{
    ClusterCommand, ClusterState,
    record::{AccessRecord, Session},
    valid,
};
use fusefs_types::{
    FsError, VolumeId,
    auth::{AccessClaim, AccessRole},
    cluster::{AccessSpec, AccessStatus, MasterReply, SessionRequest, VolumeState},
    ops::Envelope,
};
use std::collections::BTreeSet;

impl Leading<'_> {
    pub(super) async fn create_token(&self, spec: &AccessSpec) -> HaltResult<MasterReply> {
        // What would restrict the holder must not be dropped in silence.
        let of_volume = !spec.volume.is_empty() || spec.read_only;
        if (of_volume && spec.role != AccessRole::Volume) || (!spec.node.is_empty() && spec.role != AccessRole::Node) {
            let role = spec.role.name();
            return halt(FsError::Invalid, format!("a token with the role {role} is for no single volume or node"));
        }
        self.barrier().await?;
        // Not `common_token`: one that was made with the token before would end with the next change.
        let Some(signer) = self.tokens.newest() else {
            return halt(FsError::Invalid, "this cluster has no cluster token: each sender may do everything");
        };
        let volume = match spec.role {
            AccessRole::Volume => self.view(|s| s.live_volume(&spec.volume).map(|v| v.id)),
            _ => Some(VolumeId(0)),
        };
        let Some(volume) = volume else {
            let name = valid::clip(&spec.volume);
            return halt(FsError::NotFound, format!("no volume named {name}; `fusefs volume list` shows them all"));
        };
        let made_s = self.now_ns() / NS_PER_S;
        let (id, expires_s) = (self.rng.next_u64().max(1), made_s.saturating_add(spec.life_s));
        let claim =
            AccessClaim { id, role: spec.role, volume, read_only: spec.read_only, node: spec.node.clone(), expires_s };
        let token = signer.access_token(&claim);
        let record = AccessRecord { claim, note: spec.note.clone(), signer: signer.name(), made_s, revoked: false };
        self.commit(ClusterCommand::AddToken(record)).await?;
        Ok(MasterReply::Token(token))
    }

    pub(super) async fn list_tokens(&self) -> HaltResult<MasterReply> {
        self.barrier().await?;
        let now_s = self.now_ns() / NS_PER_S;
        let signers = [self.tokens.newest(), self.tokens.before()].map(|token| token.map(|token| token.name()));
        let status = |s: &ClusterState, t: &AccessRecord| AccessStatus {
            claim: t.claim.clone(),
            note: t.note.clone(),
            volume: s.volume(t.claim.volume).map(|v| v.spec.name.clone()).unwrap_or_default(),
            made_s: t.made_s,
            trouble: trouble(t, &signers).into(),
        };
        Ok(MasterReply::Tokens(
            self.view(|s| s.tokens().filter(|t| t.claim.expires_s > now_s).map(|t| status(s, t)).collect()),
        ))
    }

    pub(super) async fn revoke_token(&self, id: u64) -> HaltResult<MasterReply> {
        self.commit(ClusterCommand::RevokeToken(id)).await?;
        Ok(MasterReply::Ok)
    }

    /// Checks that the holder of an access token may open this session. Returns the only volume that it may be of; None
    /// = any.
    pub(super) async fn check_access(&self, claim: &AccessClaim, r: &SessionRequest) -> HaltResult<Option<VolumeId>> {
        if claim.role == AccessRole::Admin {
            return Ok(None);
        }
        self.barrier().await?;
        self.view(|s| {
            if s.volume(claim.volume).is_none_or(|v| v.state == VolumeState::Deleting) {
                return halt(FsError::Fenced, WITHDRAWN);
            }
            if s.live_volume(&r.volume).is_none_or(|v| v.id != claim.volume) {
                return halt(FsError::Unauthenticated, "the access token is for another volume");
            }
            if claim.read_only && !r.read_only {
                return halt(FsError::Unauthenticated, "the access token is for reading only: mount with --read-only");
            }
            let named = |x: &&Session| x.id == r.session || (r.mount.0 != 0 && x.mount == r.mount);
            let foreign = |x: &Session| x.volume != claim.volume || x.token.attach != 0;
            // Ids of sessions are no secret: objects are named by them.
            if s.sessions().filter(named).any(|x| foreign(x) || (claim.read_only && !x.read_only)) {
                return halt(FsError::Unauthenticated, "the session was not opened with a token of this volume");
            }
            Ok(Some(claim.volume))
        })
    }

    /// Publications of a volume, 0 = of all. A node plugin cannot list the volumes that have left its node, so it gets
    /// NotFound here for a deleted one, and removes its disk cache.
    pub(super) async fn publications_seen_by(&self, envelope: &Envelope, volume: VolumeId) -> HaltResult<MasterReply> {
        let list = self.list_publications(volume).await?;
        let is_node = matches!(self.authenticate(envelope)?, MasterCaller::Access(c) if c.role == AccessRole::Node);
        if is_node && volume.0 != 0 && self.view(|s| s.volume(volume).is_none_or(|v| v.state == VolumeState::Deleting))
        {
            return halt(FsError::NotFound, "there is no such volume");
        }
        self.seen_by(envelope, list)
    }

    /// What a sender sees of a list: the node plugin of a node only what is published there.
    pub(super) fn seen_by(&self, envelope: &Envelope, list: MasterReply) -> HaltResult<MasterReply> {
        let node = match self.authenticate(envelope)? {
            MasterCaller::Access(claim) if claim.role == AccessRole::Node => claim.node,
            _ => return Ok(list),
        };
        let here: BTreeSet<(VolumeId, u64)> =
            self.view(|s| s.publications().filter(|p| p.node == node).map(|p| (p.volume, p.generation)).collect());
        Ok(match list {
            MasterReply::Publications(mut all) => {
                all.retain(|p| p.node == node);
                MasterReply::Publications(all)
            }
            MasterReply::Volumes(mut all) => {
                all.retain(|v| here.range((v.id, 0)..=(v.id, u64::MAX)).next().is_some());
                MasterReply::Volumes(all)
            }
            MasterReply::Sessions(mut all) => {
                all.retain(|x| here.contains(&(x.volume, x.token.attach)));
                MasterReply::Sessions(all)
            }
            other => other,
        })
    }
}

/// Why a token opens nothing, or soon will not.
fn trouble(token: &AccessRecord, [newest, before]: &[Option<String>; 2]) -> &'static str {
    let signer = Some(&token.signer);
    if token.revoked {
        "revoked"
    } else if signer == newest.as_ref() {
        ""
    } else if signer == before.as_ref() {
        "expires with the next rotation of the cluster token"
    } else {
        "expired with a rotation of the cluster token"
    }
}
