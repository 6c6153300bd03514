//! A bucket as an [`ObjectStore`].

use super::{ARCHIVES, DELETE_BATCH, LIST_PAGE, S3Store, paging};
use crate::object::{Kept, ObjectBody, ObjectStore, PutMode, StoreError, check_key, sending::Sending};
use async_trait::async_trait;
use bytes::Bytes;
use fusefs_deadline::Deadline;
use std::{ops::Range, sync::atomic::Ordering, time::Duration};

/// Bytes per second of an upload that is only slow. One that takes longer may have met a dead connection.
const UPLOAD_SLOW: u64 = 256 << 10;

impl S3Store {
    /// A write without a response, while no upload moves, is sent again over new connections while the first goes on.
    /// Whichever is stored first counts: the bytes are the same.
    async fn put_directly(&self, key: &str, body: ObjectBody, mode: PutMode) -> Result<(), StoreError> {
        let line = self.line();
        let mut late = self.silence + Duration::from_millis(body.len() * 1000 / UPLOAD_SLOW);
        let first = self.put_over(&line, key, body.clone(), mode);
        tokio::pin!(first);
        if let Some(done) = Deadline::since_step(late, &self.uploads).wait(&mut first).await {
            return done;
        }
        let _turn = tokio::select! {
            biased;
            done = &mut first => return done,
            turn = self.twice.lock() => turn,
        };
        Sending::current().goes_twice();
        self.renew(&line);
        loop {
            late = late.saturating_mul(2); // a store that is only slow does not get ever more to do
            let line = self.line();
            let deadline = Deadline::since_step(late, &self.uploads);
            let again = deadline.wait(self.put_over(&line, key, body.clone(), mode));
            tokio::pin!(again);
            let done = tokio::select! {
                biased;
                done = &mut first => {
                    let copy = match done {
                        Err(e) if e.is_transient() => again.await.unwrap_or(Err(e)),
                        done => done,
                    };
                    return self.settled(key, &body, copy).await;
                }
                done = &mut again => done,
            };
            match done {
                Some(Err(e)) if e.is_transient() => {}
                Some(done) => return self.settled(key, &body, done).await,
                None => self.renew(&line),
            }
            if let Ok(done) = tokio::time::timeout(self.silence, &mut first).await {
                return self.settled(key, &body, done).await;
            }
        }
    }
}

#[async_trait]
impl ObjectStore for S3Store {
    async fn put(&self, key: &str, body: Bytes, mode: PutMode) -> Result<(), StoreError> {
        self.put_parts(key, body.into(), mode).await
    }

    async fn put_parts(&self, key: &str, body: ObjectBody, mode: PutMode) -> Result<(), StoreError> {
        check_key(key)?;
        let relay = || self.urls.as_ref().filter(|urls| urls.relays());
        if let Some(urls) = relay() {
            return urls.relay(key, body, mode).await;
        }
        match (self.put_directly(key, body.clone(), mode).await, relay()) {
            (Err(StoreError::Denied(_)), Some(urls)) => urls.relay(key, body, mode).await,
            (done, _) => done,
        }
    }

    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, StoreError> {
        Ok(self.read(key, range, usize::MAX).await?.join())
    }

    async fn get_parts(&self, key: &str, range: Range<u64>, part: usize) -> Result<ObjectBody, StoreError> {
        self.read(key, Some(range), part).await
    }

    async fn delete_each(&self, keys: &[String]) -> Result<Vec<Kept>, StoreError> {
        for key in keys {
            check_key(key)?;
        }
        let mut kept = Vec::new();
        for batch in keys.chunks(DELETE_BATCH) {
            kept.extend(self.delete_batch(batch).await?);
        }
        Ok(kept)
    }

    fn deletes_singly(&self) -> Option<String> {
        self.no_bulk.get().cloned()
    }

    fn keeps_versions(&self) -> bool {
        self.versions.load(Ordering::Relaxed)
    }

    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<(String, u64)>, StoreError> {
        let mut found: Vec<(String, u64)> = Vec::new();
        let (start, mut after, mut token) = (after, after.map(str::to_string), None::<String>);
        while found.len() < limit {
            if let Some(marker) = token.as_deref().or(after.as_deref()) {
                paging::check_intact(marker.strip_prefix(prefix).unwrap_or(marker))?;
            }
            let page = LIST_PAGE.min(limit - found.len());
            let line = self.line();
            let call = line
                .client
                .list_objects_v2()
                .bucket(&self.names.bucket)
                .prefix(prefix)
                .set_start_after(after.clone().filter(|_| token.is_none()))
                .set_continuation_token(token.clone())
                .max_keys(page as i32)
                .send();
            let reply = self.within(&line, async { call.await.map_err(|e| self.names.explain(e)) }).await;
            let reply = reply.map_err(|e| match e {
                StoreError::NotFound => {
                    StoreError::NoBucket(format!("the bucket {:?} does not exist", self.names.bucket))
                }
                e => e,
            })?;
            for o in reply.contents() {
                let Some(key) = o.key() else { continue };
                let is_archived = o.storage_class().is_some_and(|class| ARCHIVES.contains(&class.as_str()));
                found.push((key.to_string(), o.size().filter(|_| !is_archived).unwrap_or(0).max(0) as u64));
            }
            if !paging::is_truncated(reply.is_truncated, reply.next_continuation_token()) {
                break;
            }
            // A page may be empty although more follow.
            let last = found.last().map(|(k, _)| k.clone()).or_else(|| after.clone());
            let next = (last, reply.next_continuation_token.filter(|token| !token.is_empty()));
            if (&next.0, &next.1) == (&after, &token) {
                return Err(StoreError::Broken("a listing does not get any further".into()));
            }
            (after, token) = next;
        }
        found.truncate(limit);
        // A server that ignores `start-after` would give its caller the same full page for ever.
        if found.len() == limit && found.last().is_some_and(|(key, _)| Some(key.as_str()) == start) {
            return Err(StoreError::Broken("a listing does not get any further".into()));
        }
        Ok(found)
    }
}
