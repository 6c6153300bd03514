//! A bucket from which files are imported. Its trait has no way to write (PROTOCOL 105).

use super::{ObjectBody, StoreError};
use async_trait::async_trait;
use fusefs_types::{Time, external::ExternalObject};
use std::{collections::BTreeMap, ops::Range};

/// Why an external object cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExternalError {
    /// NoSuchKey.
    #[error("the object was deleted")]
    Deleted,
    /// Another ETag or size.
    #[error("the object was replaced")]
    Replaced,
    /// InvalidObjectState.
    #[error("the object is archived")]
    Archived,
    /// A fault of the whole source.
    #[error(transparent)]
    Source(#[from] StoreError),
}

impl ExternalError {
    /// Whether the source no longer has the recorded bytes.
    pub fn is_loss(&self) -> bool {
        match self {
            ExternalError::Source(error) => matches!(error, StoreError::NoBucket(_)),
            _ => true,
        }
    }

    /// Whether waiting may cure it.
    pub fn is_transient(&self) -> bool {
        matches!(self, ExternalError::Source(error) if error.is_transient())
    }
}

/// An entry of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedObject {
    /// As listed; it may be no valid one.
    pub object: ExternalObject,
    /// When it was written.
    pub mtime: Time,
    /// Why it cannot be read.
    pub flaw: Option<&'static str>,
}

/// What HeadObject says of the current version of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObjectHead {
    /// Without quotes.
    pub etag: String,
    /// It was written with versioning.
    pub has_version: bool,
    /// User metadata, without the `x-amz-meta-` of its names.
    pub metadata: BTreeMap<String, String>,
}

/// Where a listing goes on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListCursor {
    /// Of current objects: the continuation token.
    Objects(Option<String>),
    /// Of their versions: key and version.
    Versions(Option<String>, Option<String>),
}

/// A part of a listing, in any order.
#[derive(Clone, Debug, Default)]
pub struct SourcePage {
    /// Current objects.
    pub objects: Vec<ListedObject>,
    /// None = this is the last one.
    pub next: Option<ListCursor>,
}

/// Single attempts at a source. Keys are relative to its prefix.
#[async_trait]
pub trait SourceStore: Send + Sync + 'static {
    /// Whether the bucket may have versions that can be listed.
    async fn has_versions(&self, prefix: &str) -> Result<bool, ExternalError>;
    /// The next page of the keys with a prefix.
    async fn list(&self, prefix: &str, from: &ListCursor) -> Result<SourcePage, ExternalError>;
    /// Exactly these bytes of the recorded version (PROTOCOL 106), in parts of one frame.
    async fn read(&self, object: &ExternalObject, range: Range<u64>) -> Result<ObjectBody, ExternalError>;
    /// None if there is no such key.
    async fn head(&self, key: &str) -> Result<Option<ObjectHead>, ExternalError>;
    /// Whether the source says that it has no such key. A missing bucket is an error.
    async fn lacks(&self, key: &str) -> Result<bool, ExternalError>;
}
