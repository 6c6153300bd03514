//! Uploads to and deletes in a store only if it shows the volume's marker (PROTOCOL 90). A server that was started on
//! an empty disk takes any object and confirms any deletion. Once the right disk is back, no reader would find the
//! former, and garbage collection would not repeat the latter.
//!
//! HTTP clients and proxies reconnect without an error, so a replaced server may cause none. The marker is therefore
//! read beside each upload, which adds no latency. A proxy or a disk can be switched at any moment, so uploads share no
//! read. One that is switched between the two requests goes unnoticed.

use super::{Kept, ObjectBody, ObjectStore, Prefixed, PutMode, StoreError, probe::MARKER, read_marker};
use async_trait::async_trait;
use bytes::Bytes;
use fusefs_types::ClusterId;
use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::time::Instant;

/// An upload that takes longer may have been sent again over a new connection, so another read follows it.
const LONG_UPLOAD: Duration = Duration::from_secs(5);

/// See the module.
pub struct Marked {
    inner: Arc<dyn ObjectStore>,
    directory: String,
    cluster: ClusterId,
    /// The last read has found the marker, and no connection has failed since.
    was_there: AtomicBool,
}

impl Marked {
    /// Requires a marker of `cluster` in this directory of `inner`.
    pub fn new(inner: Arc<dyn ObjectStore>, directory: String, cluster: ClusterId) -> Marked {
        Marked { inner, directory, cluster, was_there: AtomicBool::new(false) }
    }

    /// Whom the marker names, if there is one.
    async fn read(&self) -> Result<Option<ClusterId>, StoreError> {
        let found = match read_marker(&Prefixed::new(self.inner.clone(), &self.directory)).await {
            Err(StoreError::Archived) => Ok(Some(self.cluster)), // an empty disk archives nothing
            found => found,
        };
        self.was_there.store(found == Ok(Some(self.cluster)), Relaxed);
        found
    }

    fn judge(&self, owner: Option<ClusterId>) -> Result<(), StoreError> {
        let key = || format!("{}/{MARKER}", self.directory);
        match owner {
            Some(owner) if owner == self.cluster => Ok(()),
            Some(owner) => Err(StoreError::Refused(format!("cluster {owner} has taken the volume over ({})", key()))),
            None => Err(StoreError::Unmarked(key())),
        }
    }

    async fn upload(&self, put: impl Future<Output = Result<(), StoreError>>) -> Result<(), StoreError> {
        if !self.was_there.load(Relaxed) {
            self.judge(self.read().await?)?; // or each retry would leave an object on the wrong disk
        }
        let begun = Instant::now();
        let (beside, stored) = futures::future::join(self.read(), put).await;
        if matches!(stored, Err(StoreError::Unreachable(_) | StoreError::TimedOut(_) | StoreError::Broken(_))) {
            self.was_there.store(false, Relaxed);
        }
        stored?;
        // A read that has failed is repeated, which is cheaper than repeating the upload.
        let is_enough = beside.is_ok() && begun.elapsed() < LONG_UPLOAD;
        beside.map_or(Ok(()), |owner| self.judge(owner))?;
        if is_enough { Ok(()) } else { self.judge(self.read().await?) }
    }
}

#[async_trait]
impl ObjectStore for Marked {
    async fn put(&self, key: &str, body: Bytes, mode: PutMode) -> Result<(), StoreError> {
        self.upload(self.inner.put(key, body, mode)).await
    }
    async fn put_parts(&self, key: &str, body: ObjectBody, mode: PutMode) -> Result<(), StoreError> {
        self.upload(self.inner.put_parts(key, body, mode)).await
    }
    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        self.inner.get(key, range).await
    }
    async fn get_parts(&self, key: &str, range: Range<u64>, part: usize) -> Result<ObjectBody, StoreError> {
        self.inner.get_parts(key, range, part).await
    }
    async fn delete_each(&self, keys: &[String]) -> Result<Vec<Kept>, StoreError> {
        // Before the request, because a cluster that has taken the volume over may need the objects.
        self.judge(self.read().await?)?;
        self.inner.delete_each(keys).await
    }
    fn deletes_singly(&self) -> Option<String> {
        self.inner.deletes_singly()
    }
    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<(String, u64)>, StoreError> {
        self.inner.list(prefix, after, limit).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::{MemoryStore, probe::take_marker, remove_marker};

    #[tokio::test(start_paused = true)]
    async fn an_upload_counts_only_while_the_marker_names_this_cluster() {
        let (bucket, ours) = (MemoryStore::new(), ClusterId(1));
        let (store, part) = (Marked::new(bucket.clone(), "part".into(), ours), Prefixed::new(bucket.clone(), "part"));
        let put = async |key: &str| store.put(key, "body".into(), PutMode::Any).await;
        assert!(put("a").await.unwrap_err().is_transient());
        take_marker(&part, ours, 0).await.unwrap();
        put("b").await.unwrap();
        remove_marker(&part).await.unwrap();
        assert!(put("c").await.unwrap_err().is_transient(), "no request has failed before");
        assert!(put("d").await.unwrap_err().is_transient());
        take_marker(&part, ClusterId(2), 0).await.unwrap();
        assert!(!put("e").await.unwrap_err().is_transient());
        for key in ["a", "d", "e"] {
            assert_eq!(bucket.get(key, None).await, Err(StoreError::NotFound), "{key} went to a store in doubt");
        }
    }

    #[tokio::test]
    async fn a_deletion_counts_only_while_the_marker_names_this_cluster() {
        let (bucket, ours, keys) = (MemoryStore::new(), ClusterId(1), ["a".to_owned()]);
        let (store, part) = (Marked::new(bucket.clone(), "part".into(), ours), Prefixed::new(bucket.clone(), "part"));
        assert!(store.delete(&keys).await.unwrap_err().is_transient(), "an empty disk");
        bucket.put("a", "body".into(), PutMode::Any).await.unwrap();
        take_marker(&part, ClusterId(2), 0).await.unwrap();
        assert!(!store.delete(&keys).await.unwrap_err().is_transient());
        assert!(bucket.get("a", None).await.is_ok(), "it belongs to the other cluster");
        take_marker(&part, ours, 0).await.unwrap();
        store.delete(&keys).await.unwrap();
        assert_eq!(bucket.get("a", None).await, Err(StoreError::NotFound));
    }

    #[tokio::test(start_paused = true)]
    async fn a_store_that_is_replaced_during_a_long_upload_is_noticed() {
        let (bucket, ours) = (MemoryStore::new(), ClusterId(1));
        let (store, part) = (Marked::new(bucket.clone(), "part".into(), ours), Prefixed::new(bucket, "part"));
        take_marker(&part, ours, 0).await.unwrap();
        let slow = async {
            tokio::time::advance(LONG_UPLOAD).await;
            remove_marker(&part).await
        };
        assert!(store.upload(slow).await.unwrap_err().is_transient());
    }
}
