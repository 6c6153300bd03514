//! The layer that codes objects. It is outermost, so a retry sends the same bytes.

use super::{
    check_build,
    coder::ObjectCoder,
    data::DataCoder,
    data_format::DataFormat,
    keys::{Fingerprint, data_key, no_key},
    metadata::MetadataCoder,
};
use crate::object::{Kept, ObjectBody, ObjectStore, PutMode, Reporting, StoreError};
use async_trait::async_trait;
use bytes::Bytes;
use fusefs_types::{
    cluster::{CodingKey, StoreCredentials, StoreRecord},
    problems::Problems,
};
use std::{ops::Range, sync::Arc};

struct CodedStore {
    inner: Arc<dyn ObjectStore>,
    coder: Box<dyn ObjectCoder>,
}

fn layer(
    inner: Arc<dyn ObjectStore>,
    record: &StoreRecord,
    coder: Box<dyn ObjectCoder>,
) -> Result<Arc<dyn ObjectStore>, StoreError> {
    let coding = record.coding();
    if coding.is_compressed {
        check_build()?;
    }
    Ok(if coding.is_plain() { inner } else { Arc::new(CodedStore { inner, coder }) })
}

/// The file data in `inner`, coded as this part of a store says.
pub fn coded_data(
    inner: Arc<dyn ObjectStore>,
    part: &StoreRecord,
    credentials: &StoreCredentials,
) -> Result<Arc<dyn ObjectStore>, StoreError> {
    let format = DataFormat { key: data_key(part, credentials)?, is_compressed: part.coding().is_compressed };
    layer(inner, part, Box::new(DataCoder::new(format)))
}

/// The same for all other objects. `inner` is opened at the store's prefix.
pub fn coded_metadata(
    inner: Arc<dyn ObjectStore>,
    record: &StoreRecord,
    credentials: &StoreCredentials,
) -> Result<Arc<dyn ObjectStore>, StoreError> {
    let coding = record.coding();
    let (key, fingerprint) = match &credentials.coding {
        _ if !coding.is_encrypted() => (None, Fingerprint::default()),
        Some(CodingKey::Store(key)) => (Some(key.clone()), Fingerprint::of(key)?),
        Some(CodingKey::Data(_)) | None => return Err(no_key(record)),
    };
    layer(inner, record, Box::new(MetadataCoder { key, fingerprint, is_compressed: coding.is_compressed }))
}

#[async_trait]
impl ObjectStore for CodedStore {
    async fn put(&self, key: &str, body: Bytes, mode: PutMode) -> Result<(), StoreError> {
        self.put_parts(key, body.into(), mode).await
    }
    async fn put_parts(&self, key: &str, body: ObjectBody, mode: PutMode) -> Result<(), StoreError> {
        self.inner.put_parts(key, self.coder.encode(key, body).await?, mode).await
    }
    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        self.coder.read(&*self.inner, key, range).await
    }
    async fn get_parts(&self, key: &str, range: Range<u64>, part: usize) -> Result<ObjectBody, StoreError> {
        self.coder.read_parts(&*self.inner, key, range, part).await
    }
    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<(String, u64)>, StoreError> {
        let mut found = self.inner.list(prefix, after, limit).await?;
        found.iter_mut().for_each(|(key, size)| *size = self.coder.plain_size(key, *size));
        Ok(found)
    }
    fn report(&self, problems: &Problems) -> Option<Reporting> {
        self.inner.report(problems)
    }
    async fn delete_each(&self, keys: &[String]) -> Result<Vec<Kept>, StoreError> {
        self.inner.delete_each(keys).await
    }
    fn deletes_singly(&self) -> Option<String> {
        self.inner.deletes_singly()
    }
}
