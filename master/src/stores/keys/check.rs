//! What one master finds when it tests its keys of a store.

use crate::stores::{
    Stores, marker,
    probes::{failed, result},
    sts_check,
};
use fusefs_data_path::object::{check_part_keys, probe};
use fusefs_types::{
    auth::hmac_sha256,
    cluster::{CheckDepth, ProbeCheck, StoreCredentials, StoreRecord, StoreSts},
};

/// Name of the result whose detail is the access key. Temporary keys differ by nature, and have none.
pub(crate) const ACCESS_KEY: &str = "access-key";
/// Name of the result whose detail changes with the secret, the CA or the address.
const FINGERPRINT: &str = "fingerprint";

fn identity(store: &StoreRecord, keys: &StoreCredentials) -> Vec<ProbeCheck> {
    let is_lasting = keys.session_token.is_empty() && keys.expires_ns == 0;
    let secret = if is_lasting { keys.secret_key.as_bytes() } else { &[] };
    let [a, b, c, ..] = hmac_sha256(secret, format!("{} {}", store.endpoint, keys.authorities).as_bytes());
    let access = is_lasting.then(|| result(ACCESS_KEY, Ok(keys.access_key.clone())));
    access.into_iter().chain([result(FINGERPRINT, Ok(format!("{a:02x}{b:02x}{c:02x}")))]).collect()
}

async fn read_failure(store: &StoreRecord, keys: &StoreCredentials) -> Option<ProbeCheck> {
    let why = match async { probe::read_marker(&*probe::open_prefix(store, keys)?).await }.await {
        Ok(Some(_)) => return None,
        Ok(None) => marker::missing(store),
        Err(error) => error.of(store.id),
    };
    Some(failed("read", why))
}

/// Tests this master's keys.
pub(crate) async fn check(
    stores: &Stores,
    store: &StoreRecord,
    sts: Option<StoreSts>,
    depth: CheckDepth,
    nonce: u64,
) -> Vec<ProbeCheck> {
    if let Some(check) = stores.master_keys.check(store).filter(|check| !check.ok) {
        return vec![check];
    }
    let keys = match stores.bucket_credentials(store).await {
        Ok(keys) => keys,
        Err(refusal) => return vec![failed("credentials", refusal.into())],
    };
    let mut checks = identity(store, &keys);
    match depth {
        CheckDepth::Load => {}
        CheckDepth::Read => checks.extend(read_failure(store, &keys).await),
        CheckDepth::Probe => {
            // A store that was accepted without a listing goes on serving volumes.
            let probed = probe::probe_record(store, &keys, nonce).await;
            checks.extend(probed.into_iter().filter(|check| check.name != "list"));
            if probe::verdict(&checks).is_ok() {
                checks.extend(read_failure(store, &keys).await);
            }
            if let Some(sts) = sts.filter(|_| probe::verdict(&checks).is_ok()) {
                checks.push(sts_check(check_part_keys(store, &keys, &sts, nonce).await));
            }
        }
    }
    checks
}
