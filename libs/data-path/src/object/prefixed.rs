//! A part of a store.

use super::{Kept, ObjectBody, ObjectStore, PutMode, StoreError};
use async_trait::async_trait;
use bytes::Bytes;
use std::{ops::Range, sync::Arc};

/// Everything below one prefix of another store.
pub struct Prefixed {
    inner: Arc<dyn ObjectStore>,
    prefix: String,
}

impl Prefixed {
    /// `prefix` without slashes at its ends; empty = the whole store.
    pub fn new(inner: Arc<dyn ObjectStore>, prefix: &str) -> Prefixed {
        let prefix = prefix.trim_matches('/');
        Prefixed { inner, prefix: if prefix.is_empty() { String::new() } else { format!("{prefix}/") } }
    }
    fn full(&self, key: &str) -> String {
        format!("{}{key}", self.prefix)
    }
}

#[async_trait]
impl ObjectStore for Prefixed {
    async fn put(&self, key: &str, body: Bytes, mode: PutMode) -> Result<(), StoreError> {
        self.inner.put(&self.full(key), body, mode).await
    }
    async fn put_parts(&self, key: &str, body: ObjectBody, mode: PutMode) -> Result<(), StoreError> {
        self.inner.put_parts(&self.full(key), body, mode).await
    }
    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        self.inner.get(&self.full(key), range).await
    }
    async fn get_parts(&self, key: &str, range: Range<u64>, part: usize) -> Result<ObjectBody, StoreError> {
        self.inner.get_parts(&self.full(key), range, part).await
    }
    async fn delete_each(&self, keys: &[String]) -> Result<Vec<Kept>, StoreError> {
        let keys: Vec<String> = keys.iter().map(|k| self.full(k)).collect();
        let kept = self.inner.delete_each(&keys).await?;
        Ok(kept.into_iter().filter_map(|(k, e)| Some((k.strip_prefix(&self.prefix)?.to_string(), e))).collect())
    }
    fn deletes_singly(&self) -> Option<String> {
        self.inner.deletes_singly()
    }
    fn keeps_versions(&self) -> bool {
        self.inner.keeps_versions()
    }
    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<(String, u64)>, StoreError> {
        let after = after.map(|a| self.full(a));
        let found = self.inner.list(&self.full(prefix), after.as_deref(), limit).await?;
        // Dropping a stray key would shorten the page, which callers take for the end of the listing.
        let relative = |(key, size): (String, u64)| match key.strip_prefix(&self.prefix) {
            Some(key) => Ok((key.to_owned(), size)),
            None => Err(StoreError::Refused(format!("its listing of {:?} has the key {key:?}", self.prefix))),
        };
        found.into_iter().map(relative).collect()
    }
}
