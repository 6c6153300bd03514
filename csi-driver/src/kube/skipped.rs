//! Reports on a claim which keys its import has skipped.

use super::{
    Client,
    events::{claim_reference, of_controller, post},
    orphans::claim_uid,
};
use crate::controller::{claim_of, requested_as};
use fusefs_types::cluster::VolumeRecord;

/// One warning on the volume's claim, if it has one.
pub async fn tell(client: &Client, volume: &VolumeRecord, message: String, now_ns: u64) {
    let Some((namespace, name)) = claim_of(volume) else { return };
    let about = claim_reference(namespace, name, requested_as(volume).and_then(claim_uid).map(str::to_owned));
    if let Err(error) = post(client, &of_controller(about, ("KeysSkipped", true), message, now_ns)).await {
        tracing::debug!(%error, "the skipped keys are only in the log");
    }
}
