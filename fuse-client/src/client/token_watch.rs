//! Reports a token file that the next mount, upgrade or new session could not use. The present session needs none.

use crate::session::ClientSettings;
use fusefs_meta_client::{Components, MasterClient, MetaSettings};
use fusefs_types::{
    FsError, MountId,
    auth::access_words,
    cluster::MasterCall,
    problems::{CREDENTIAL, Problems},
};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

const CHECK_EVERY: Duration = Duration::from_secs(20);
const PATIENCE: Duration = Duration::from_secs(3);

/// Why the masters refuse the token of a mount with this attach generation. None: they do not, or do not say.
pub async fn token_refusal(settings: MetaSettings, components: &Components, attach: u64) -> Option<String> {
    let masters = MasterClient::new(settings, components.transport.clone(), components.rng.clone());
    // Every token that can mount may make this call, and for no mount it has no effect.
    let refusal = masters.call_within(MasterCall::Vouch(MountId(0), attach), PATIENCE).await.err()?;
    (refusal.error == FsError::Unauthenticated).then_some(refusal.message)
}

/// Runs as long as the process.
pub(super) async fn watch(mount: ClientSettings, components: Components, problems: Problems) {
    let settings = MetaSettings::showing(mount.masters, mount.credential.clone());
    let mut refusal = None;
    loop {
        let (now_s, claim) = (components.clock.wall_ns() / 1_000_000_000, access_words(&mount.credential.present()));
        let expiry = claim.and_then(|claim| Some(format!("its access token {}", claim.expiry_notice(now_s)?)));
        problems.note(CREDENTIAL, "", refusal.or(expiry).map(|why| format!("needs a new token file: {why}")));
        sleep_until(Instant::now() + CHECK_EVERY).await;
        refusal = token_refusal(settings.clone(), &components, mount.attach).await;
    }
}
