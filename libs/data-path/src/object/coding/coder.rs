//! What the coders of file data and of metadata share.

use crate::object::{ObjectBody, ObjectStore, StoreError};
use async_trait::async_trait;
use bytes::Bytes;
use std::{ops::Range, sync::LazyLock, thread::available_parallelism};
use tokio::sync::Semaphore;

/// Bounds the threads that code, each of which has its own buffers.
static THREADS: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(available_parallelism().map_or(1, usize::from)));

/// Does work that `is_long` off the runtime's threads.
pub(super) async fn compute<T: Send + 'static>(
    is_long: bool,
    work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> Result<T, StoreError> {
    if !is_long {
        return work();
    }
    let turn = THREADS.acquire().await; // it is never closed
    let done = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        work()
    });
    done.await.map_err(|error| StoreError::Broken(error.to_string()))?
}

/// One kind of coded objects.
#[async_trait]
pub(super) trait ObjectCoder: Send + Sync + 'static {
    async fn encode(&self, key: &str, plain: ObjectBody) -> Result<ObjectBody, StoreError>;
    /// As [`ObjectStore::get`].
    async fn read(&self, store: &dyn ObjectStore, key: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError>;
    /// As [`ObjectStore::get_parts`].
    async fn read_parts(
        &self,
        store: &dyn ObjectStore,
        key: &str,
        range: Range<u64>,
        part: usize,
    ) -> Result<ObjectBody, StoreError> {
        Ok(ObjectBody::cut(&self.read(store, key, Some(range)).await?, part))
    }
    /// The size that a listing shows.
    fn plain_size(&self, key: &str, stored: u64) -> u64;
}
