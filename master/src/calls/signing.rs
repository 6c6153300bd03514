//! Which stores give their mounts signed URLs, and which mounts still get keys (PROTOCOL 108).

use crate::core::{HaltResult, Leading, halt, security::expiring::notice};
use fusefs_cluster_state::{ClusterCommand, ClusterState, level};
use fusefs_data_path::StoreError;
use fusefs_types::{
    FsError, SessionId, StoreId,
    cluster::{MountAccess, NodeFault, StoreCredentials, StoreKind, StoreRecord},
    ops::{Envelope, SIGNING_LEVEL},
};

/// Whether masters and metanodes are new enough for signed URLs.
pub(crate) fn can_sign(s: &ClusterState) -> bool {
    s.level() >= level::SIGNED_URLS && s.nodes().all(|node| node.feature_level >= SIGNING_LEVEL)
}

/// Whether the mounts of a store get its keys although no operator has asked for that.
pub(crate) fn is_undecided(s: &ClusterState, store: &StoreRecord) -> bool {
    store.kind == StoreKind::S3 && store.signing().is_none() && s.sts(store.id).is_none()
}

/// Names such stores, once nothing but mounts or the store itself can be in the way.
pub(super) fn notices(s: &ClusterState) -> Vec<NodeFault> {
    let named = s.stores().filter(|store| can_sign(s) && is_undecided(s, store)).map(|store| {
        let text = "gives its keys to every mount, until all mounts are upgraded and signed URLs pass a probe. \
                    Then rotate them. To decide now: fusefs store keys";
        notice(format!("store {}", store.name), format!("{text} {}", store.name))
    });
    named.collect()
}

/// Whether a session was opened with the cluster token, which may fetch every key anyway.
pub(super) fn has_cluster_token(s: &ClusterState, session: SessionId) -> bool {
    s.token_of(session) == Some(0) && s.session(session).is_some_and(|x| x.token.attach == 0)
}

/// What a mount gets of the keys of a bucket whose requests are signed. A program can claim any version, so one that
/// cannot use URLs gets the keys only if it `is_trusted`.
pub(super) fn withhold(keys: StoreCredentials, client: &Envelope, is_trusted: bool) -> HaltResult<StoreCredentials> {
    if client.feature_level >= SIGNING_LEVEL {
        Ok(keys.without_secret())
    } else if is_trusted {
        Ok(keys)
    } else {
        halt(
            FsError::UpgradeNeeded,
            "this program cannot use the signed URLs that mounts get in the place of keys; upgrade it",
        )
    }
}

impl Leading<'_> {
    /// Probes signed URLs in a store. None: the servers cannot sign yet, and the job `check-keys` tries it later.
    pub(super) async fn try_signing(&self, store: &StoreRecord) -> Option<Result<MountAccess, StoreError>> {
        self.raise_if_new().await;
        self.view(can_sign).then_some(())?;
        Some(self.stores.check_signing(store, self.rng.next_u64()).await)
    }

    /// Records that the mounts of a store are to get keys, as far as the masters' level allows.
    pub(super) async fn stop_signing(&self, store: StoreId) -> HaltResult<()> {
        self.raise_if_new().await;
        if self.view(ClusterState::level) >= level::SIGNED_URLS {
            self.commit(ClusterCommand::SetSigning((store, MountAccess::Keys))).await?;
        }
        Ok(())
    }
}
