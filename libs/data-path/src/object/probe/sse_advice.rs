//! Finds the `--sse` option that a bucket's policy wants. A refusal does not say, and few keys may read the policy.

use super::{PROBE_TIMEOUTS, open_prefix, read_marker};
use crate::object::PutMode;
use fusefs_types::{
    StoreFault,
    cluster::{ProbeCheck, SSE_MODES, SSE_NONE, StoreCredentials, StoreKind, StoreRecord, StoreSse},
};

/// Adds advice to a write check that the store has denied to valid keys.
pub(super) async fn advise(checks: &mut [ProbeCheck], record: &StoreRecord, keys: &StoreCredentials, nonce: u64) {
    let is_denied = |check: &&mut ProbeCheck| check.name == "write" && check.fault == Some(StoreFault::Denied);
    let Some(write) = checks.iter_mut().find(is_denied) else { return };
    // Keys that are unknown, wrong or expired cannot read either.
    if record.kind != StoreKind::S3 || async { read_marker(&*open_prefix(record, keys)?).await }.await.is_err() {
        return;
    }
    let advice = match tokio::time::timeout(PROBE_TIMEOUTS.attempt, accepted_mode(record, keys, nonce)).await {
        Ok(Some(mode)) => format!("; the bucket takes uploads if `fusefs store add` has --sse {mode}"),
        _ => "; if the bucket's policy demands a KMS key, name it with --sse-key of `fusefs store add`".into(),
    };
    write.detail.push_str(&advice);
}

/// Writes the probe's own object, which the probe deletes later if this is cut short.
async fn accepted_mode(record: &StoreRecord, keys: &StoreCredentials, nonce: u64) -> Option<&'static str> {
    let key = [format!("fusefs-probe/{nonce:016x}/a")];
    for mode in SSE_MODES.into_iter().chain([SSE_NONE]) {
        let store = open_prefix(&record.with_sse(&StoreSse::parse(mode).ok()?), keys).ok()?;
        if store.put(&key[0], "sse".into(), PutMode::Any).await.is_ok() {
            let _ = store.delete(&key).await; // the probe tries again
            return Some(mode);
        }
    }
    None
}
