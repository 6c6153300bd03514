//! Access to a bucket without its keys: another process signs each request (PROTOCOL 108).

use super::StoreError;
use async_trait::async_trait;
use fusefs_types::signing::{RelayOutcome, RelayedUpload, SignRequest, StoreRequest};
use std::time::Duration;

/// How long a signed URL is valid.
pub const URL_LASTS: Duration = Duration::from_secs(15 * 60);

/// Where a process without keys gets its URLs.
#[async_trait]
pub trait UrlSource: Send + Sync + 'static {
    /// One attempt. A transient error says that nothing can sign now. None: an upload must be relayed.
    async fn url(&self, asked: SignRequest) -> Result<Option<String>, StoreError>;
    /// One attempt of a request with an upload.
    async fn relay(&self, asked: SignRequest) -> Result<RelayOutcome, StoreError>;
}

/// Signs any request to one bucket. Its caller decides who may make it.
#[async_trait]
pub trait Presigner: Send + Sync + 'static {
    /// A URL that allows this request, with exactly these headers, for [`URL_LASTS`]. It sends nothing.
    async fn sign(&self, request: &StoreRequest) -> Result<String, StoreError>;
    /// Makes an upload in the place of its owner, as one attempt. None: the key exists, and must not be replaced.
    async fn upload(&self, key: &str, upload: RelayedUpload) -> Option<RelayOutcome>;
    /// Asks the store for its time, with which later URLs are dated. Until it has replied, the own clock counts.
    async fn learn_time(&self);
}
