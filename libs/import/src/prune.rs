//! Removes pristine files whose objects are gone. The listing only spares requests: it never decides (PROTOCOL 107).

use crate::{
    files::ImportTarget,
    listing::SourceListing,
    request::{ImportResult, KeyOutcome},
    session::at_name,
};
use fusefs_types::{FileKind, Ino, Name, external::EXTERNAL_TEXT_MAX, hooks};
use futures::{StreamExt, stream};
use std::hash::{DefaultHasher, Hasher};

/// Listed keys that are remembered, in 8 bytes each. Each further one costs a request.
const LISTED_MAX: usize = 16 << 20;
/// Files that are looked at together.
const AT_ONCE: usize = 32;

/// Hashes of the keys that a listing had. A collision keeps a file.
#[derive(Default)]
pub(crate) struct ListedKeys(Vec<u64>);

fn hash(key: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(key.as_bytes());
    hasher.finish()
}

impl ListedKeys {
    pub fn add(&mut self, key: &str) {
        if self.0.len() < LISTED_MAX {
            self.0.push(hash(key));
        }
    }
}

/// Walks the tree below `top`, depth first.
pub(crate) async fn prune(
    target: &ImportTarget<'_>,
    listing: &SourceListing<'_>,
    top: Ino,
    mut listed: ListedKeys,
) -> ImportResult<()> {
    listed.0.sort_unstable();
    let mut left = vec![(top, 0, target.request.prefix.clone())];
    while let Some((ino, after, prefix)) = left.pop() {
        let (entries, next) = target.session.entries(ino, after).await?;
        left.extend(next.map(|after| (ino, after, prefix.clone())));
        let mut unlisted = Vec::new();
        for entry in entries {
            let Ok(key) = str::from_utf8(entry.name.as_bytes()).map(|name| format!("{prefix}{name}")) else { continue };
            match entry.kind {
                FileKind::Directory if key.len() < EXTERNAL_TEXT_MAX => left.push((entry.ino, 0, key + "/")),
                FileKind::Regular if listed.0.binary_search(&hash(&key)).is_err() => {
                    unlisted.push(check(target, listing, (ino, entry.name), key))
                }
                _ => {}
            }
        }
        let mut checks = stream::iter(unlisted).buffer_unordered(AT_ONCE);
        while checks.next().await.transpose()?.is_some() {}
    }
    Ok(())
}

async fn check(
    target: &ImportTarget<'_>,
    listing: &SourceListing<'_>,
    (dir, name): (Ino, Name),
    key: String,
) -> ImportResult<()> {
    let attempt = || async {
        let Some((ino, _)) = target.session.lookup(dir, &name).await? else { return Ok(None) };
        match target.session.pristine((dir, &name, ino), (&target.request.source, &key)).await? {
            Some(file) if hooks::injected("trusts-listing") || listing.lacks(&key).await? => {
                target.remove(&file).await.map(|()| Some(KeyOutcome::Deleted))
            }
            _ => Ok(None),
        }
    };
    if let Some(outcome) = at_name(attempt).await?.unwrap_or_else(|why| Some(KeyOutcome::Skipped(why))) {
        (target.observer)(&key, &outcome);
    }
    Ok(())
}
