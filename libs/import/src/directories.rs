//! Finds and makes the directories of keys, each once for all keys in flight. No symbolic link is followed.

use crate::{
    files::{IS_DIRECTORY, ImportTarget},
    keys::split,
    listing::{PATIENCE, SourceListing},
    request::{ImportResult, KeyOutcome},
    s3fs::S3fsMetadata,
    session::at_name,
};
use fusefs_types::{
    Attr, FileKind, FsError, Ino, Time,
    ops::{NewNode, SetAttr, SetTime},
};
use futures::future::try_join_all;
use lru::LruCache;
use parking_lot::Mutex;
use std::{num::NonZeroUsize, sync::Arc};
use tokio::sync::OnceCell;

const REMEMBERED: NonZeroUsize = NonZeroUsize::new(16 << 10).expect("not zero");
/// Directories whose recorded times are kept until the end, in 16 bytes each. Further ones get the time of the import.
const TIMES_MAX: usize = 4 << 20;
/// Times that are set together.
const TIMES_AT_ONCE: usize = 256;

/// A directory, and whether this import has made it. In a dry run, a new one has the attributes of its parent.
pub(crate) type FoundDirectory = Result<(Attr, bool), &'static str>;

/// See the module.
pub(crate) struct Directories<'a> {
    target: &'a ImportTarget<'a>,
    listing: &'a SourceListing<'a>,
    root: Attr,
    /// Recorded times, which each new entry of a directory would overwrite.
    times: Mutex<Vec<(Ino, Time)>>,
    known: Mutex<LruCache<String, Arc<OnceCell<FoundDirectory>>>>,
}

impl<'a> Directories<'a> {
    pub async fn new(target: &'a ImportTarget<'a>, listing: &'a SourceListing<'a>) -> ImportResult<Directories<'a>> {
        let root = target.session.attr(Ino::ROOT).await?;
        Ok(Directories { target, listing, root, times: Mutex::default(), known: Mutex::new(LruCache::new(REMEMBERED)) })
    }

    /// The directory at a path from the root, which is empty or ends with a slash.
    pub async fn at(&self, path: &str) -> ImportResult<FoundDirectory> {
        let mut found = Ok((self.root, false));
        for (slash, _) in path.match_indices('/') {
            let (Ok(parent), path) = (found, &path[..slash]) else { break };
            let cell = self.known.lock().get_or_insert_ref(path, Arc::default).clone();
            found = *cell.get_or_try_init(|| at_name(|| self.child(parent, path))).await?;
        }
        Ok(found)
    }

    async fn child(&self, (parent, is_new): (Attr, bool), path: &str) -> ImportResult<(Attr, bool)> {
        let (ImportTarget { session, request, observer, .. }, (_, name)) = (self.target, split(path)?);
        let recorded = self.recorded(path).await?;
        let untimed = recorded.map(|recorded| S3fsMetadata { mtime: None, ..recorded });
        match if is_new && request.is_dry_run { None } else { session.lookup(parent.ino, &name).await? } {
            Some((ino, FileKind::Directory)) => {
                let mut attr = session.attr(ino).await?;
                if self.target.apply(&mut attr, untimed).await? {
                    self.keep_time(ino, recorded);
                }
                return Ok((attr, false));
            }
            Some((ino, _)) => {
                let below = path.strip_prefix(&request.directory).ok_or(FsError::NotDirectory)?;
                let key = format!("{}{below}", request.prefix);
                let file = session.pristine((parent.ino, &name, ino), (&request.source, &key)).await?;
                self.target.remove(&file.ok_or(FsError::NotDirectory)?).await?;
                observer(&key, &KeyOutcome::Skipped(IS_DIRECTORY));
            }
            None => {}
        }
        if request.is_dry_run {
            return Ok((parent, true));
        }
        let attr = self.target.create(&parent, &name, NewNode::Directory, untimed).await?;
        self.keep_time(attr.ino, recorded);
        Ok((attr, true))
    }

    /// The metadata of a directory, if it is to be applied. s3fs has it in `a/`; its early versions had it in `a`.
    async fn recorded(&self, path: &str) -> ImportResult<Option<S3fsMetadata>> {
        let request = self.target.request;
        if !request.applies_s3fs_metadata {
            return Ok(None);
        }
        let key = format!("{path}/").strip_prefix(&request.directory).map(|below| format!("{}{below}", request.prefix));
        let Some(key) = key.filter(|key| !key.is_empty()) else { return Ok(None) };
        if let Some(head) = self.listing.head(&key, PATIENCE).await? {
            return Ok(S3fsMetadata::parse(&head.metadata));
        }
        let head = self.listing.head(key.trim_end_matches('/'), PATIENCE).await?;
        Ok(head.and_then(|head| S3fsMetadata::parse(&head.metadata)).filter(|found| found.kind == FileKind::Directory))
    }

    fn keep_time(&self, ino: Ino, recorded: Option<S3fsMetadata>) {
        let mut times = self.times.lock();
        if !self.target.request.is_dry_run && times.len() < TIMES_MAX {
            times.extend(recorded.and_then(|recorded| recorded.mtime).map(|mtime| (ino, mtime)));
        }
    }

    /// Sets the recorded times, once the import adds and removes no more entries.
    pub async fn set_times(&self) -> ImportResult<()> {
        let times = std::mem::take(&mut *self.times.lock());
        for some in times.chunks(TIMES_AT_ONCE) {
            let mut changes = Vec::new();
            for (ino, mtime) in some {
                changes.push(self.set_time(*ino, *mtime));
            }
            try_join_all(changes).await?;
        }
        Ok(())
    }

    async fn set_time(&self, ino: Ino, mtime: Time) -> ImportResult<()> {
        match self.target.session.set_attr(SetAttr { ino, mtime: Some(SetTime::At(mtime)), ..SetAttr::default() }).await
        {
            Err(FsError::NotFound) => Ok(()), // a user has removed it
            done => Ok(done?),
        }
    }
}
