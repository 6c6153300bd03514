//! Signs URLs with a store's keys, for the kinds of store that have URLs.

use super::{StoreError, signing::Presigner};
use fusefs_types::{
    Clock,
    cluster::{MountAccess, StoreCredentials, StoreRecord},
};
use std::sync::Arc;

/// Nothing is sent yet.
#[cfg(feature = "s3")]
pub fn presigner(
    r: &StoreRecord,
    c: &StoreCredentials,
    clock: Arc<dyn Clock>,
) -> Result<Arc<dyn Presigner>, StoreError> {
    Ok(Arc::new(super::s3::presign::S3Presigner::new(r, c, clock, super::probe::PROBE_TIMEOUTS)))
}

/// Only buckets have URLs.
#[cfg(not(feature = "s3"))]
pub fn presigner(_: &StoreRecord, _: &StoreCredentials, _: Arc<dyn Clock>) -> Result<Arc<dyn Presigner>, StoreError> {
    Err(StoreError::Config("this build has no S3 support; build with --features s3".into()))
}

/// Checks that the store takes signed URLs, and whether the URL of an upload can be used to copy another object.
/// `nonce` is as in [`super::probe()`].
#[cfg(feature = "s3")]
pub async fn check_signed_urls(
    r: &StoreRecord,
    c: &StoreCredentials,
    clock: Arc<dyn Clock>,
    nonce: u64,
) -> Result<MountAccess, StoreError> {
    super::s3::url_probe::check(r, c, presigner(r, c, clock)?, super::probe::PROBE_TIMEOUTS, nonce).await
}

/// Nor can they be checked.
#[cfg(not(feature = "s3"))]
pub async fn check_signed_urls(
    r: &StoreRecord,
    c: &StoreCredentials,
    clock: Arc<dyn Clock>,
    _: u64,
) -> Result<MountAccess, StoreError> {
    presigner(r, c, clock).map(|_| MountAccess::Keys)
}
