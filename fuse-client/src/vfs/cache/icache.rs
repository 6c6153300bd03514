//! Inode cache: attributes with a validity time, least recently used out first.

use super::set_id::{SetIdOrigin, is_set_id};
use crate::vfs::kernel_cache::KernelPages;
use fusefs_types::{Attr, Hlc, Ino, Time, limits, ops::ReadTime};
use lru::LruCache;
use parking_lot::Mutex;
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicU64, Ordering};

/// Locks of one cache; a power of two.
pub(super) const SHARDS: usize = 16;
/// A miss at most so many numbers behind the last batch of [`InodeCache::next_expired`] continues that walk. `rm` sorts
/// a large directory in parts of 100,000 names, so each of its walks skips most numbers.
const WALK_GAP_MAX: u64 = 32;

struct CachedInode {
    attr: Attr,
    /// Boot time in ns until which the attributes may be used.
    until: u64,
    /// What is valid no longer than this was asked for before the last [`InodeCache::expire`] and may be older.
    stale: u64,
    kernel: KernelPages,
    /// Version since which only this mount has changed the inode, as far as known.
    own_since: Hlc,
    /// A version that has extended attributes, and none with capabilities; Hlc(0) = not known.
    no_capability: Hlc,
    /// Where the file's set-id bits came from, if it has any.
    set_id: SetIdOrigin,
}

impl CachedInode {
    fn new(attr: &Attr, until: u64) -> CachedInode {
        let (kernel, own_since, set_id) = (KernelPages::new(attr), attr.change, SetIdOrigin::Unknown);
        CachedInode { attr: *attr, until, stale: 0, kernel, own_since, no_capability: Hlc(0), set_id }
    }

    /// Asked for or changed here within the validity.
    fn used_lately(&self, now: u64) -> bool {
        now < self.until.max(self.stale)
    }
}

/// See the module. All times are CLOCK_BOOTTIME nanoseconds.
pub(crate) struct InodeCache {
    shards: Vec<Mutex<LruCache<Ino, CachedInode>>>,
    evicted: AtomicU64,
    /// The last number that [`InodeCache::next_expired`] has considered.
    walked_to: AtomicU64,
}

impl InodeCache {
    /// A cache of about `entries` inodes.
    pub(crate) fn new(entries: usize) -> InodeCache {
        let per_shard = NonZeroUsize::new(entries / SHARDS).unwrap_or(NonZeroUsize::MIN);
        // Unbounded tables grow with use; `put` enforces the bound, so that a large limit costs nothing up front.
        let shards = (0..SHARDS).map(|_| {
            let mut shard = LruCache::unbounded();
            shard.resize(per_shard);
            Mutex::new(shard)
        });
        InodeCache { shards: shards.collect(), evicted: AtomicU64::new(0), walked_to: AtomicU64::new(u64::MAX) }
    }

    fn shard(&self, ino: Ino) -> &Mutex<LruCache<Ino, CachedInode>> {
        &self.shards[(ino.0 as usize) & (SHARDS - 1)]
    }

    /// Attributes valid at `now`, and until when.
    pub(crate) fn get(&self, ino: Ino, now: u64) -> Option<(Attr, u64)> {
        let mut shard = self.shard(ino).lock();
        let node = shard.get(&ino)?;
        (now < node.until).then_some((node.attr, node.until))
    }

    /// Inodes behind this one whose attributes are not known or have expired, if the one before it was in use a moment
    /// ago: programs ask for files in the order in which they were made (`stat *`, tar, rm), or of their numbers (find,
    /// du and rm in large directories), so these will be asked for next. There may be none with such a number.
    /// `horizon`: the time that attributes must outlast to be used.
    pub(crate) fn next_expired(&self, ino: Ino, horizon: u64) -> Vec<Ino> {
        let before = Ino(ino.0.wrapping_sub(1));
        let continues = (1..=WALK_GAP_MAX).contains(&ino.0.saturating_sub(self.walked_to.load(Ordering::Relaxed)));
        if !continues && !self.shard(before).lock().peek(&before).is_some_and(|node| node.used_lately(horizon)) {
            return Vec::new();
        }
        self.walked_to.store(ino.0.saturating_add(limits::GETATTR_ALSO_MAX as u64), Ordering::Relaxed);
        let next = (1..=limits::GETATTR_ALSO_MAX as u64).map(|n| Ino(ino.0.wrapping_add(n)));
        next.filter(|ino| self.is_expired(*ino, horizon)).collect()
    }

    /// Whether an inode's attributes are worth fetching ahead: they are unknown or do not outlast `horizon`, and the
    /// inode is not known to be removed.
    pub(crate) fn is_expired(&self, ino: Ino, horizon: u64) -> bool {
        self.shard(ino).lock().peek(&ino).is_none_or(|node| node.attr.nlink > 0 && !node.used_lately(horizon))
    }

    /// The newest attributes seen, valid or not.
    pub(crate) fn newest(&self, ino: Ino) -> Option<Attr> {
        self.shard(ino).lock().peek(&ino).map(|n| n.attr)
    }

    /// Takes note of attributes that were true at some moment not before `until - validity`. Older ones than what is
    /// there (by `change`) are ignored.
    pub(crate) fn put(&self, attr: &Attr, until: u64) {
        self.note(attr, until, true);
    }

    /// Like `put`, for the reply to a change that this mount has made.
    pub(crate) fn put_own(&self, attr: &Attr, until: u64) {
        self.note(attr, until, false);
    }

    fn note(&self, attr: &Attr, until: u64, foreign: bool) {
        let mut shard = self.shard(attr.ino).lock();
        if let Some(node) = shard.get_mut(&attr.ino) {
            if node.attr.change > attr.change {
                return;
            }
            if foreign && attr.change > node.attr.change {
                node.own_since = attr.change;
            }
            node.kernel.observed(&node.attr, attr, foreign);
            let until = if until < node.stale { 0 } else { until };
            let same = node.attr.change == attr.change;
            node.until = if same { node.until.max(until) } else { until };
            // Reading makes no new version, and within one the access time only grows.
            let atime = if same { node.attr.atime.max(attr.atime) } else { attr.atime };
            if is_set_id(attr) && !is_set_id(&node.attr) {
                node.set_id = SetIdOrigin::Foreign;
            }
            node.attr = Attr { atime, ..*attr };
            return;
        }
        if shard.push(attr.ino, CachedInode::new(attr, until)).is_some() {
            self.evicted.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// The next use queries the cluster: an operation changed the inode, and its reply did not say how. `valid` = until
    /// when the reply to a query sent now would be valid: replies to older queries are not, however late they come.
    pub(crate) fn expire(&self, ino: Ino, valid: u64) {
        if let Some(node) = self.shard(ino).lock().peek_mut(&ino) {
            node.until = 0;
            node.stale = node.stale.max(valid);
        }
    }

    /// The newest version known, if only this mount has changed the inode since `change`, and the access time is still
    /// `atime`. Else `change`. An own commit may hide that others have set the time just before.
    pub(crate) fn own_version(&self, ino: Ino, change: Hlc, atime: Time) -> Hlc {
        let shard = self.shard(ino).lock();
        let node = shard.peek(&ino).filter(|node| node.own_since <= change && node.attr.atime == atime);
        node.map_or(change, |node| node.attr.change.max(change))
    }

    /// The cluster knows that this mount has read an inode.
    pub(crate) fn was_read(&self, read: &ReadTime) {
        if let Some(node) = self.shard(read.ino).lock().peek_mut(&read.ino)
            && node.attr.change == read.change
        {
            node.attr.atime = node.attr.atime.max(read.atime);
        }
    }

    /// Whether the file is known to have no capabilities in this version.
    pub(crate) fn lacks_capability(&self, attr: &Attr) -> bool {
        let is_known = |node: &CachedInode| node.no_capability == attr.change && attr.change != Hlc(0);
        !attr.has_xattr || self.shard(attr.ino).lock().peek(&attr.ino).is_some_and(is_known)
    }

    /// The partition has found none, and was asked when this version was known.
    pub(crate) fn set_no_capability(&self, attr: &Attr) {
        if let Some(node) = self.shard(attr.ino).lock().peek_mut(&attr.ino) {
            node.no_capability = attr.change;
        }
    }

    /// Where the file's set-id bits came from.
    pub(crate) fn set_id_origin(&self, ino: Ino) -> SetIdOrigin {
        self.shard(ino).lock().peek(&ino).map_or(SetIdOrigin::Unknown, |node| node.set_id)
    }

    /// The kernel knows the bits: it has set them, or was shown them before any process here had the file open.
    pub(crate) fn accept_set_id(&self, ino: Ino) {
        if let Some(node) = self.shard(ino).lock().peek_mut(&ino) {
            node.set_id = SetIdOrigin::Accepted;
        }
    }

    /// Gives an event to the state machine of the kernel's pages. None: the inode is not cached.
    pub(crate) fn with_pages<T>(&self, ino: Ino, event: impl FnOnce(&mut KernelPages) -> T) -> Option<T> {
        self.shard(ino).lock().peek_mut(&ino).map(|node| event(&mut node.kernel))
    }

    /// Forgets everything about an inode: older attributes count again.
    pub(crate) fn forget(&self, ino: Ino) {
        self.shard(ino).lock().pop(&ino);
    }

    /// Cached inodes.
    pub(crate) fn len(&self) -> usize {
        self.shards.iter().map(|s| s.lock().len()).sum()
    }

    /// Entries dropped for room so far.
    pub(crate) fn evicted(&self) -> u64 {
        self.evicted.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_to_a_query_from_before_an_own_change_is_not_used() {
        let cache = InodeCache::new(64);
        let t = fusefs_types::Time(0);
        let attr = |change| Attr {
            ino: Ino(7),
            kind: fusefs_types::FileKind::Regular,
            mode: 0,
            uid: 0,
            gid: 0,
            nlink: 1,
            rdev: 0,
            size: 0,
            allocated: 0,
            atime: t,
            mtime: t,
            ctime: t,
            btime: t,
            change: Hlc(change),
            trunc_seq: 0,
            flags: 0,
            project: 0,
            parent: Ino(0),
            has_xattr: false,
        };
        cache.put(&attr(1), 100);
        cache.expire(Ino(7), 120);
        // Sent before the reply to the change, received after it; a commit may even have made it newer.
        cache.put(&attr(1), 119);
        cache.put(&attr(2), 118);
        assert_eq!(cache.get(Ino(7), 10), None);
        cache.put(&attr(2), 121);
        assert_eq!(cache.get(Ino(7), 10), Some((attr(2), 121)));
    }
}
