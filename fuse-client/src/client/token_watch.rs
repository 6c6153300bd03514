//! Reports a token file that the next mount, upgrade or new session could not use. The present session needs none.

use crate::session::ClientSettings;
use fusefs_meta_client::{Components, MasterClient, MetaSettings};
use fusefs_types::{
    FsError, MountId,
    auth::access_words,
    cluster::{MasterCall, MasterRefusal},
    problems::{CREDENTIAL, Problems},
};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

const CHECK_EVERY: Duration = Duration::from_secs(20);
const PATIENCE: Duration = Duration::from_secs(3);

/// Why the masters do not confirm the token of a mount with this attach generation.
pub async fn token_refusal(settings: MetaSettings, components: &Components, attach: u64) -> Option<MasterRefusal> {
    let masters = MasterClient::new(settings, components.transport.clone(), components.rng.clone());
    // Every token that can mount may make this call, and for no mount it has no effect.
    masters.call_within(MasterCall::Vouch(MountId(0), attach), PATIENCE).await.err()
}

/// Runs as long as the process.
pub(super) async fn watch(mount: ClientSettings, components: Components, problems: Problems) {
    let (settings, mut pause, mut was_noted) =
        (MetaSettings::showing(mount.masters, mount.credential.clone()), PATIENCE, false);
    loop {
        sleep_until(Instant::now() + std::mem::replace(&mut pause, CHECK_EVERY)).await;
        let (now_s, claim) = (components.clock.wall_ns() / 1_000_000_000, access_words(&mount.credential.present()));
        let why = match token_refusal(settings.clone(), &components, mount.attach).await {
            None => claim.and_then(|claim| Some(format!("its access token {}", claim.expiry_notice(now_s)?))),
            Some(refusal) if refusal.error == FsError::Unauthenticated => Some(refusal.message),
            // Masters that do not know the call would take this notice for a problem.
            Some(_) => continue,
        };
        let text = why.map(|why| format!("needs a new token file: {why}"));
        if let (false, Some(text)) = (std::mem::replace(&mut was_noted, text.is_some()), &text) {
            tracing::warn!("this mount {text}");
        }
        problems.note(CREDENTIAL, "", text);
    }
}
