//! Recognises the journal of a mount that may be running elsewhere, as on a machine that was started from a disk image.
//! The journal's lock proves the death of its mount only within one boot (PROTOCOL 40).

use crate::session::{Attach, ClientError, ClientSettings, session_request};
use fusefs_data_path::journal::{JournalError, JournalHeader};
use fusefs_meta_client::{Components, MasterClient};
use fusefs_mount_host::dirs::{copied, places};
use fusefs_types::{FsError, Token, cluster::MasterCall, limits::LEASE_MS};
use std::{path::Path, time::Duration};
use tokio::time::{Instant, sleep_until};

const POLL_EVERY: Duration = Duration::from_millis(500);
/// Silence does not count while metanodes are down, so the masters may need more than one lease.
const PATIENCE: Duration = Duration::from_millis(3 * LEASE_MS);

/// Why a copied journal is not replayed.
pub(super) const COPIED: &str = "it was copied from another machine, whose mount may still be writing it";

/// Whether a mount must leave the session of a journal alone. `dir` holds the journal, if this process can see it. The
/// verdict is recorded there, because the copy must not be replayed after the original has died either.
pub(super) async fn is_copy(
    header: &JournalHeader,
    dir: Option<&Path>,
    settings: &ClientSettings,
    components: &Components,
) -> Result<bool, ClientError> {
    if header.boot == boot_id() {
        return Ok(false);
    }
    if !dir.is_some_and(|dir| copied::is_marked(dir, header.mount) || places::has_other_machine_id(dir)) {
        match confirm_dead(header, settings, components).await {
            Err(ClientError::Master(refusal)) if refusal.error == FsError::InUse => {}
            other => return other.map(|()| false),
        }
    }
    dir.map_or(Ok(()), |dir| copied::mark(dir, header.mount)).map_err(JournalError::Io)?;
    Ok(true)
}

/// Returns when the mount that wrote a journal is known to be dead. The caller holds the journal's lock. After a reboot
/// this waits until the session has been silent for a lease.
///
/// # Errors
/// InUse: the mount is running. Conflict: the masters cannot tell now.
pub async fn confirm_dead(
    header: &JournalHeader,
    settings: &ClientSettings,
    components: &Components,
) -> Result<(), ClientError> {
    if header.boot == boot_id() || header.session.0 == 0 {
        return Ok(());
    }
    let token = Token { attach: header.attach, incarnation: header.incarnation };
    let (meta_settings, request) =
        session_request(settings, Attach { mount: header.mount, session: header.session, token });
    let masters = MasterClient::new(meta_settings, components.transport.clone(), components.rng.clone());
    let (begun, mut is_explained) = (Instant::now(), false);
    loop {
        let watched = begun.elapsed();
        match masters.call(MasterCall::ConfirmDead(request.clone(), watched.as_millis() as u64)).await {
            Ok(_) => return Ok(()),
            // During a rolling upgrade the masters may not know the call, and a reboot must still replay.
            Err(refusal) if refusal.error == FsError::UpgradeNeeded => return Ok(()),
            // The volume or its attachment is gone, and the session with it.
            Err(refusal) if super::ends_session(refusal.error) => return Ok(()),
            Err(refusal) if refusal.error == FsError::Conflict && watched < PATIENCE => {}
            Err(refusal) => return Err(ClientError::Master(refusal)),
        }
        if !std::mem::replace(&mut is_explained, true) {
            eprintln!("fusefs: waiting to see whether the earlier mount (session {}) is still running", header.session);
        }
        sleep_until(Instant::now() + POLL_EVERY).await;
    }
}

/// Id of this boot of the machine, 0 when it cannot be read.
pub(super) fn boot_id() -> u128 {
    let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    u128::from_str_radix(&text.trim().replace('-', ""), 16).unwrap_or(0)
}
