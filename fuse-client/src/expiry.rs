//! What a mount asks the masters when its session has ended (`docs/design/eviction.md`).

use crate::session::{Attach, ClientSettings, session_request};
use fusefs_meta_client::{Components, MasterClient, MetaClient};
use fusefs_types::{FsError, MountId, cluster::MasterCall};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The interval between two queries whether a mount may return.
const ASK_EVERY: Duration = Duration::from_secs(1);

/// Whether the mount of an ended session may open a new one. None: the masters cannot say yet.
pub(crate) async fn may_return(settings: &ClientSettings, components: &Components, ended: Attach) -> Option<bool> {
    let (meta_settings, request) = session_request(settings, ended);
    let masters = MasterClient::new(meta_settings, components.transport.clone(), components.rng.clone());
    match masters.call(MasterCall::MayReturn(request)).await {
        Err(r) if r.error.is_retryable() || matches!(r.error, FsError::Unauthenticated | FsError::TimedOut) => None,
        verdict => Some(verdict.is_ok()),
    }
}

/// Waits for the end of a session, and for the masters' decision whether its mount may open a new one.
pub(crate) async fn verdict(settings: &ClientSettings, components: &Components, meta: &MetaClient) -> bool {
    meta.wait_ended().await;
    let ended = Attach { mount: MountId(0), session: meta.grant().session, token: meta.grant().token };
    loop {
        match may_return(settings, components, ended).await {
            Some(verdict) => return verdict,
            None => sleep_until(Instant::now() + ASK_EVERY).await,
        }
    }
}
