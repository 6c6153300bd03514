//! The outside world of the engines: network, clock, object stores, and the observer of their work.

use crate::progress::{Meter, Observer};
use fusefs_data_path::{ObjectStore, StoreError, object};
use fusefs_meta_client::Components;
use fusefs_types::cluster::{StoreCredentials, StoreKind, StoreRecord};
use std::sync::Arc;

/// Opens object stores, without a request to them.
pub trait StoreOpener: Send + Sync {
    /// Everything below the record's prefix: marker, keyrings, catalogs and images.
    fn whole(&self, record: &StoreRecord, keys: &StoreCredentials) -> Result<Arc<dyn ObjectStore>, StoreError>;
    /// The file data.
    fn data(&self, record: &StoreRecord, keys: &StoreCredentials) -> Result<Arc<dyn ObjectStore>, StoreError>;
}

/// Opens stores as servers and mounts do.
struct RealStores;

impl StoreOpener for RealStores {
    fn whole(&self, record: &StoreRecord, keys: &StoreCredentials) -> Result<Arc<dyn ObjectStore>, StoreError> {
        object::open_whole(record, keys)
    }

    fn data(&self, record: &StoreRecord, keys: &StoreCredentials) -> Result<Arc<dyn ObjectStore>, StoreError> {
        object::open(record, keys)
    }
}

/// What tests replace.
#[derive(Clone)]
pub struct Environment {
    /// Network, clock and randomness.
    pub world: Components,
    /// Opens the buckets.
    pub stores: Arc<dyn StoreOpener>,
    /// Receives warnings and progress.
    pub observer: Arc<dyn Observer>,
}

impl Environment {
    /// An environment with real object stores.
    pub fn new(world: Components, observer: Arc<dyn Observer>) -> Environment {
        Environment { world, stores: Arc::new(RealStores), observer }
    }

    pub(crate) fn notice(&self, text: &str) {
        self.observer.notice(text);
    }

    pub(crate) fn begin(&self, words: (&'static str, &'static str), before: u64) -> Box<dyn Meter> {
        self.observer.begin(words, before)
    }
}

/// Where a store is, for messages.
pub fn store_place(s: &StoreRecord) -> String {
    match s.kind {
        StoreKind::S3 => {
            let endpoint = if s.endpoint.is_empty() { "s3:/" } else { &s.endpoint };
            format!("{endpoint}/{}{}{}", s.bucket, if s.prefix.is_empty() { "" } else { "/" }, s.prefix)
        }
        StoreKind::Dir => s.endpoint.clone(),
        StoreKind::Memory => "(memory)".into(),
    }
}
