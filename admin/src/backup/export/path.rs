//! The path of an entry in an export. It shares all but its last name with its directory's, so that the open levels of
//! a deep tree take memory in proportion to its depth.

use bytes::Bytes;
use std::sync::Arc;

/// A path that is relative to the top of the export.
pub(super) struct EntryPath {
    parent: Option<Arc<EntryPath>>,
    pub name: Bytes,
}

impl EntryPath {
    pub fn new(parent: Option<&Arc<EntryPath>>, name: Bytes) -> Arc<EntryPath> {
        Arc::new(EntryPath { parent: parent.cloned(), name })
    }

    /// All names, with slashes between them.
    pub fn whole(&self) -> Vec<u8> {
        let upwards = std::iter::successors(Some(self), |path| path.parent.as_deref());
        let mut names = Vec::from_iter(upwards.map(|path| &path.name[..]));
        names.reverse();
        names.join(&b'/')
    }
}

impl Drop for EntryPath {
    /// Frees the ancestors in a loop, because recursion would overflow the stack.
    fn drop(&mut self) {
        let mut next = self.parent.take();
        while let Some(mut parent) = next.and_then(Arc::into_inner) {
            next = parent.parent.take();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_of_any_depth_is_joined_and_dropped() {
        let top = EntryPath::new(None, ".".into());
        let deepest = (0..500_000).fold(top.clone(), |parent, _| EntryPath::new(Some(&parent), "d".into()));
        assert_eq!(deepest.whole(), format!(".{}", "/d".repeat(500_000)).into_bytes());
        drop(deepest);
        assert_eq!(Arc::strong_count(&top), 1);
    }
}
