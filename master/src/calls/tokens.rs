//! Access tokens: made, listed, revoked; and what their holders may mount and see.

use crate::core::{HaltResult, Leading, MasterCaller, NS_PER_S, halt};
use fusefs_cluster_state::{
    ClusterCommand, ClusterState,
    record::{AccessRecord, Session},
    valid,
};
use fusefs_types::{
    FsError, VolumeId,
    auth::{AccessClaim, AccessRole},
    cluster::{AccessSpec, AccessStatus, MasterReply, SessionRequest, SessionStatus, VolumeState},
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
            volume: s
                .volume_of_token(&t.claim)
                .and_then(|id| s.volume(id))
                .map(|v| v.spec.name.clone())
                .unwrap_or_default(),
            made_s: t.made_s,
            trouble: trouble(s, t, &signers, now_s).into(),
        };
        Ok(MasterReply::Tokens(self.view(|s| {
            let in_use = s.tokens_in_use();
            let is_listed = |t: &&AccessRecord| t.claim.expires_s > now_s || in_use.contains(&t.claim.id);
            s.tokens().filter(is_listed).map(|t| status(s, t)).collect()
        })))
    }

    pub(super) async fn revoke_token(&self, id: u64) -> HaltResult<MasterReply> {
        self.commit(ClusterCommand::RevokeToken(id)).await?;
        let could_open = |s: &ClusterState, x: &Session| {
            let opens =
                |claim: &AccessClaim| claim.role == AccessRole::Admin || s.volume_of_token(claim) == Some(x.volume);
            x.token.attach == 0 && s.token(id).is_some_and(|token| opens(&token.claim))
        };
        let sessions = self.session_list(|s, x| {
            x.ending.is_none() && s.token_of(x.id).map_or_else(|| could_open(s, x), |token| token == id)
        });
        if sessions.iter().any(SessionStatus::is_suspended) {
            self.await_suspensions().await?;
        }
        Ok(if sessions.is_empty() { MasterReply::Ok } else { MasterReply::Sessions(sessions) })
    }

    /// Checks that the holder of an access token may open this session. Returns the only volume that it may be of; None
    /// = any.
    pub(super) async fn check_access(&self, claim: &AccessClaim, r: &SessionRequest) -> HaltResult<Option<VolumeId>> {
        if claim.role == AccessRole::Admin {
            return Ok(None);
        }
        self.barrier().await?;
        self.view(|s| {
            let Some(volume) = s.volume_of_token(claim) else {
                // Fenced ends a mount. One that merely got the wrong token file must continue.
                let is_mounted = s.session(r.session).is_some_and(|x| x.ending.is_none());
                let error = if is_mounted { FsError::Unauthenticated } else { FsError::Fenced };
                return halt(error, "the volume of this access token was deleted");
            };
            if s.live_volume(&r.volume).is_none_or(|v| v.id != volume) {
                return halt(FsError::Unauthenticated, "the access token is for another volume");
            }
            if claim.read_only && !r.read_only {
                return halt(FsError::Unauthenticated, "the access token is for reading only: mount with --read-only");
            }
            let named = |x: &&Session| x.id == r.session || (r.mount.0 != 0 && x.mount == r.mount);
            let foreign = |x: &Session| x.volume != volume || x.token.attach != 0;
            // Ids of sessions are no secret: objects are named by them.
            if s.sessions().filter(named).any(|x| foreign(x) || (claim.read_only && !x.read_only)) {
                return halt(FsError::Unauthenticated, "the session was not opened with a token of this volume");
            }
            Ok(Some(volume))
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
fn trouble(s: &ClusterState, token: &AccessRecord, [newest, before]: &[Option<String>; 2], now_s: u64) -> &'static str {
    let signer = Some(&token.signer);
    if token.revoked {
        "revoked"
    } else if token.claim.expires_s <= now_s {
        "expired, but its mounts continue"
    } else if token.claim.role == AccessRole::Volume && s.volume_of_token(&token.claim).is_none() {
        "its volume was deleted"
    } else if signer == newest.as_ref() {
        ""
    } else if signer == before.as_ref() {
        "expires with the next rotation of the cluster token"
    } else {
        "expired with a rotation of the cluster token"
    }
}
