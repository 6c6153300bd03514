//! Turns reads of plain ranges into reads of blocks.

use super::{
    coder::{ObjectCoder, compute},
    data_format::{DataFormat, FRAMES_MAX, ObjectHead, cut},
};
use crate::{
    ObjectStore, StoreError,
    layout::{HEADER, STRIDE},
    object::{ObjectBody, clip},
};
use async_trait::async_trait;
use bytes::Bytes;
use lru::LruCache;
use parking_lot::Mutex;
use std::{ops::Range, sync::Arc};
use tokio::sync::OnceCell;

/// Heads of compressed objects that are remembered: 16 GiB of data in under 3 MB.
const HEADS_MAX: usize = 4096;
/// A first read that begins in so many frames brings the head along.
const NEAR_FRAMES: usize = 4;

/// Codes file data.
pub(super) struct DataCoder {
    format: DataFormat,
    /// Concurrent readers wait for one request.
    heads: Mutex<LruCache<String, Arc<OnceCell<ObjectHead>>>>,
}

impl DataCoder {
    pub fn new(format: DataFormat) -> DataCoder {
        DataCoder { format, heads: Mutex::new(LruCache::unbounded()) }
    }

    fn head_cell(&self, key: &str) -> Arc<OnceCell<ObjectHead>> {
        let mut heads = self.heads.lock();
        let cell = heads.get_or_insert_ref(key, Arc::default).clone();
        if heads.len() > HEADS_MAX {
            heads.pop_lru();
        }
        cell
    }

    async fn compressed_blocks(
        &self,
        store: &dyn ObjectStore,
        key: &str,
        frames: &Range<usize>,
    ) -> Result<Vec<Bytes>, StoreError> {
        let (cell, mut start) = (self.head_cell(key), Bytes::new());
        let read_head = async {
            let end = self.format.offset(if frames.start < NEAR_FRAMES { frames.end } else { 0 });
            start = store.get(key, Some(0..end)).await?;
            self.format.decode_head(key, &start)
        };
        let blocks = cell.get_or_try_init(|| read_head).await?.blocks(frames);
        match blocks.first().zip(blocks.last()) {
            Some((first, last)) if last.end > start.len() as u64 => {
                cut(&store.get(key, Some(first.start..last.end)).await?, first.start, &blocks)
            }
            _ => cut(&start, 0, &blocks),
        }
    }

    /// Those of the plain frames that the object has.
    async fn frames(&self, store: &dyn ObjectStore, key: &str, frames: Range<usize>) -> Result<Vec<Bytes>, StoreError> {
        let format = self.format.clone();
        if frames.is_empty() {
            return Ok(Vec::new());
        }
        if !format.is_compressed {
            let range = format.offset(frames.start)..format.offset(frames.end);
            let blocks = store.get_parts(key, range, format.stride() as usize).await?.parts().to_vec();
            return format.decode_frames(key, frames.start, blocks);
        }
        let read = async {
            let (blocks, name) = (self.compressed_blocks(store, key, &frames).await?, key.to_owned());
            compute(blocks.len() > 1, move || format.decode_frames(&name, frames.start, blocks)).await
        };
        // The object may be replaced by a copy whose blocks have other lengths.
        read.await.inspect_err(|_| drop(self.heads.lock().pop(key)))
    }
}

/// The frames that a range of a plain object touches, and where the first one begins.
fn frames_in(range: &Range<u64>) -> (Range<usize>, u64) {
    let frame = |n: u64| n.min(FRAMES_MAX as u64) as usize;
    let first = frame(range.start.saturating_sub(HEADER) / STRIDE);
    (first..frame(range.end.saturating_sub(HEADER).div_ceil(STRIDE)), HEADER + first as u64 * STRIDE)
}

#[async_trait]
impl ObjectCoder for DataCoder {
    async fn encode(&self, key: &str, plain: ObjectBody) -> Result<ObjectBody, StoreError> {
        let (format, name) = (self.format.clone(), key.to_owned());
        self.heads.lock().pop(key);
        compute(format.is_compressed, move || format.encode(&name, &plain)).await
    }

    async fn read(&self, store: &dyn ObjectStore, key: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        let Some(range) = range else {
            let (format, name, stored) = (self.format.clone(), key.to_owned(), store.get(key, None).await?);
            return compute(format.is_compressed, move || format.decode(&name, &stored)).await;
        };
        let (frames, mut start) = frames_in(&range);
        let mut parts = self.frames(store, key, frames).await?;
        if range.start < HEADER {
            let stored = store.get(key, Some(0..self.format.offset(0))).await?;
            parts.insert(0, self.format.decode_head(key, &stored)?.header);
            start = 0;
        }
        let plain = ObjectBody::new(parts).join();
        let wanted = clip(&Some(range.start - start..range.end.saturating_sub(start)), plain.len() as u64);
        Ok(plain.slice(wanted.start as usize..wanted.end as usize))
    }

    async fn read_parts(
        &self,
        store: &dyn ObjectStore,
        key: &str,
        range: Range<u64>,
        part: usize,
    ) -> Result<ObjectBody, StoreError> {
        let (frames, start) = frames_in(&range);
        if part as u64 == STRIDE && range == (start..start + frames.len() as u64 * STRIDE) {
            return self.frames(store, key, frames).await.map(ObjectBody::new);
        }
        Ok(ObjectBody::cut(&self.read(store, key, Some(range)).await?, part))
    }

    fn plain_size(&self, _: &str, stored: u64) -> u64 {
        self.format.plain_size(stored)
    }
}
