//! Finds and makes the directories of keys, each once for all keys in flight. No symbolic link is followed.

use crate::{
    files::{IS_DIRECTORY, ImportTarget},
    keys::split,
    order::{ImportResult, KeyOutcome},
    session::at_name,
};
use fusefs_types::{Attr, FileKind, FsError, Ino, ops::NewNode};
use lru::LruCache;
use parking_lot::Mutex;
use std::{num::NonZeroUsize, sync::Arc};
use tokio::sync::OnceCell;

const REMEMBERED: NonZeroUsize = NonZeroUsize::new(16 << 10).expect("not zero");

/// A directory, and whether this import has made it. In a dry run, a new one has the attributes of its parent.
pub(crate) type FoundDirectory = Result<(Attr, bool), &'static str>;

/// See the module.
pub(crate) struct Directories<'a> {
    target: &'a ImportTarget<'a>,
    root: Attr,
    known: Mutex<LruCache<String, Arc<OnceCell<FoundDirectory>>>>,
}

impl<'a> Directories<'a> {
    pub async fn new(target: &'a ImportTarget<'a>) -> ImportResult<Directories<'a>> {
        let root = target.session.attr(Ino::ROOT).await?;
        Ok(Directories { target, root, known: Mutex::new(LruCache::new(REMEMBERED)) })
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
        let (ImportTarget { session, order, observer, .. }, (_, name)) = (self.target, split(path)?);
        match if is_new && order.is_dry_run { None } else { session.lookup(parent.ino, &name).await? } {
            Some((ino, FileKind::Directory)) => return Ok((session.attr(ino).await?, false)),
            Some((ino, _)) => {
                let below = path.strip_prefix(&order.directory).ok_or(FsError::NotDirectory)?;
                let key = format!("{}{below}", order.prefix);
                let file = session.pristine((parent.ino, &name, ino), (&order.source, &key)).await?;
                self.target.remove(file.ok_or(FsError::NotDirectory)?).await?;
                observer(&key, &KeyOutcome::Skipped(IS_DIRECTORY));
            }
            None => {}
        }
        Ok((
            if order.is_dry_run { parent } else { self.target.create(&parent, &name, NewNode::Directory).await? },
            true,
        ))
    }
}
