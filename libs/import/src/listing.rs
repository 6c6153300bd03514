//! The listing of a source, with versions if it has them.

use crate::{
    keys::flaw_in,
    request::{ImportError, ImportRequest, ImportResult, KeyOutcome},
};
use fusefs_data_path::{
    ExternalError, Sources,
    object::{
        probe::MARKER,
        source::{ListCursor, ListedObject, ObjectHead, SourcePage, SourceStore},
    },
};
use fusefs_types::{ObjectId, cluster::META_DIR};
use std::{sync::Arc, time::Duration};

/// How long a source may fail before the import stops.
pub(crate) const PATIENCE: Duration = Duration::from_secs(120);
/// Objects that are tried to see whether the source can be read.
const SAMPLES: usize = 3;

/// Whether the store at this prefix has written a key. Users may have objects there, too.
fn is_of_store(key: &str, store: &str) -> bool {
    let slash = if store.is_empty() { "" } else { "/" };
    let below = key.strip_prefix(store).and_then(|rest| rest.strip_prefix(slash)).unwrap_or_default();
    let Some((top, rest)) = below.split_once('/') else { return below == MARKER };
    [META_DIR, "fusefs-probe"].contains(&top) || top.starts_with("fusefs-volume-") || ObjectId::parse(rest).is_some()
}

/// See the module.
pub(crate) struct SourceListing<'a> {
    pub sources: &'a Sources,
    pub request: &'a ImportRequest,
    /// Prefixes that belong to stores.
    pub stores: Vec<String>,
}

impl SourceListing<'_> {
    /// The first page that has a key, and whether the bucket has versions that cannot be listed. Fails if there is no
    /// key, or objects cannot be read.
    pub async fn first(&self) -> ImportResult<(SourcePage, bool)> {
        let ImportRequest { source, prefix, .. } = self.request;
        let versions = self.sources.insist((source, PATIENCE), |s| async move { s.has_versions(prefix).await }).await?;
        let pinned = if versions { Some(self.page(&ListCursor::Versions(None, None)).await) } else { None };
        let hides_versions = matches!(&pinned, Some(Err(error)) if !error.is_transient());
        let mut page = match pinned.filter(|_| !hides_versions) {
            Some(page) => page?,
            None => self.page(&ListCursor::Objects(None)).await?,
        };
        while page.objects.is_empty() {
            let empty = || ImportError::Refused(format!("source {source} has no objects below {prefix:?}"));
            page = self.page(&page.next.ok_or_else(empty)?).await?;
        }
        let samples = page.objects.iter().filter(|listed| self.verdict(listed).is_none() && listed.object.size > 0);
        let mut refusal = None;
        for listed in samples.take(SAMPLES).collect::<Vec<_>>() {
            match self.sources.read(&listed.object, 0..1).await {
                Err(error) if !error.is_loss() => refusal = Some(error),
                _ => return Ok((page, hides_versions)),
            }
        }
        refusal.map_or(Ok((page, hides_versions)), |error| Err(error.into()))
    }

    /// The page that follows these objects. versitygw lists the last of them again.
    pub async fn after(&self, objects: &[ListedObject], from: &ListCursor) -> Result<SourcePage, ExternalError> {
        let mut page = self.page(from).await?;
        page.objects.retain(|listed| Some(listed) != objects.last());
        Ok(page)
    }

    async fn page(&self, from: &ListCursor) -> Result<SourcePage, ExternalError> {
        let ImportRequest { source, prefix, .. } = self.request;
        let mut page = self.sources.insist((source, PATIENCE), |s| async move { s.list(prefix, from).await }).await?;
        page.objects.retain(|ListedObject { object, .. }| {
            (object.key != *prefix || object.size > 0)
                && !self.stores.iter().any(|store| is_of_store(&object.key, store))
        });
        Ok(page)
    }

    /// What a key is if it is no file.
    pub fn verdict(&self, ListedObject { object, flaw, .. }: &ListedObject) -> Option<KeyOutcome> {
        let skipped = |why: Option<&'static str>| why.map(KeyOutcome::Skipped);
        match object.key.strip_suffix('/') {
            _ if !object.key.starts_with(&self.request.prefix) => skipped(flaw.or(Some("it lacks the prefix"))),
            Some(_) if object.size > 0 => skipped(Some("it ends with a slash, but has content")),
            Some(path) => skipped(flaw_in(path)).or(Some(KeyOutcome::Directory)),
            None => skipped(flaw_in(&object.key).or(*flaw).or((!object.is_valid()).then_some("it is too long"))),
        }
    }

    /// The metadata of a key, if it exists. Transient failures are retried for so long.
    pub async fn head(&self, key: &str, patience: Duration) -> Result<Option<ObjectHead>, ExternalError> {
        let head = |source: Arc<dyn SourceStore>| async move { source.head(key).await };
        self.sources.insist((&self.request.source, patience), head).await
    }

    /// Whether the source says that it has no such key.
    pub async fn lacks(&self, key: &str) -> ImportResult<bool> {
        Ok(self.sources.insist((&self.request.source, PATIENCE), |s| async move { s.lacks(key).await }).await?)
    }
}
