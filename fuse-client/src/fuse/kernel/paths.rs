//! Paths of inodes, for users who watch the mount. A request names inodes by number, and no table leads back to names.
//! So this one learns from requests with names, and queries the client's cache of names for the rest.

use super::encode::Root;
use crate::vfs::Vfs;
use fusefs_types::Ino;
use lru::LruCache;
use std::{collections::BTreeSet, num::NonZeroUsize, time::Duration};
use tokio::time::Instant;

/// Inodes whose names are kept.
const KNOWN_MAX: usize = 64 << 10;
/// Directories above each other.
const DEPTH_MAX: usize = 64;
/// A look at the whole cache takes a while if it is large: so much more time passes between two of them.
const PAUSE_FACTOR: u32 = 10;
/// After this time the client's cache may know names that it did not know before.
const ASK_AGAIN: Duration = Duration::from_secs(1);

/// Names of inodes.
pub(super) struct InodeNames {
    root: Root,
    /// Directory and name.
    known: LruCache<Ino, (Ino, Vec<u8>)>,
    /// Inodes that the client's cache was asked for, since when.
    asked: (BTreeSet<Ino>, Instant),
    /// When it may be looked at again.
    next: Instant,
}

impl InodeNames {
    pub(super) fn new(root: Root) -> InodeNames {
        let max = NonZeroUsize::new(KNOWN_MAX).unwrap_or(NonZeroUsize::MIN);
        InodeNames { root, known: LruCache::new(max), asked: (BTreeSet::new(), Instant::now()), next: Instant::now() }
    }

    /// A request has found or made an inode under this name.
    pub(super) fn learn(&mut self, node: u64, directory: u64, name: &[u8]) {
        self.known.put(self.root.ino(node), (self.root.ino(directory), name.to_vec()));
    }

    /// The first inode on the way up whose name is missing and was not looked for lately.
    fn gap(&self, node: u64) -> Option<Ino> {
        let mut at = self.root.ino(node);
        for _ in 0..DEPTH_MAX {
            if at == self.root.0 {
                return None;
            }
            match self.known.peek(&at) {
                Some((directory, _)) => at = *directory,
                None => return Some(at).filter(|ino| !self.asked.0.contains(ino)),
            }
        }
        None
    }

    /// Looks for the names that are missing on the ways to these inodes.
    pub(super) fn look_up(&mut self, vfs: &Vfs, nodes: &BTreeSet<u64>) {
        let begun = Instant::now();
        if begun < self.next {
            return;
        }
        if self.asked.1.elapsed() > ASK_AGAIN {
            self.asked = (BTreeSet::new(), begun);
        }
        for _ in 0..DEPTH_MAX {
            let missing: BTreeSet<Ino> = nodes.iter().filter_map(|node| self.gap(*node)).collect();
            if missing.is_empty() {
                break;
            }
            for (ino, directory, name) in vfs.names_of(&missing) {
                self.known.put(ino, (directory, name.bytes().to_vec()));
            }
            self.asked.0.extend(missing);
        }
        self.next = begun + begun.elapsed().max(Duration::from_millis(1)) * PAUSE_FACTOR;
    }

    /// Path of an inode below the mount point, and of a name in it unless that is empty.
    pub(super) fn path(&mut self, node: u64, name: &[u8]) -> Vec<u8> {
        let mut parts: Vec<Vec<u8>> = Vec::new();
        if !name.is_empty() {
            parts.push(name.to_vec());
        }
        let mut at = self.root.ino(node);
        while at != self.root.0 {
            match self.known.get(&at) {
                Some((directory, name)) if parts.len() < DEPTH_MAX => {
                    parts.push(name.clone());
                    at = *directory;
                }
                _ => {
                    parts.push(format!("#{at}").into());
                    break;
                }
            }
        }
        if parts.is_empty() {
            return b".".to_vec();
        }
        parts.reverse();
        parts.join(&b'/')
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::users::MountUsers;

    #[test]
    fn paths_lead_from_the_mount_point_and_numbers_stand_for_unknown_names() {
        let mut names = InodeNames::new(Root(Ino(500), MountUsers::default(), false));
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
        names.learn(10, 1, b"dir");
        names.learn(11, 10, b"file");
        assert_eq!(text(names.path(11, b"")), "dir/file");
        assert_eq!(text(names.path(10, b"new")), "dir/new");
        assert_eq!((text(names.path(1, b"")), text(names.path(1, b"a"))), (".".into(), "a".into()));
        names.learn(21, 20, b"deep");
        assert_eq!((text(names.path(21, b"")), names.gap(21)), ("#20/deep".into(), Some(Ino(20))));
        names.asked.0.insert(Ino(20));
        assert_eq!((names.gap(21), names.gap(11), names.gap(1)), (None, None, None), "nothing is looked for twice");
        // Directories that were moved into each other between two requests.
        names.learn(30, 31, b"x");
        names.learn(31, 30, b"y");
        assert!(names.gap(30).is_none() && names.path(30, b"").len() > DEPTH_MAX);
    }
}
