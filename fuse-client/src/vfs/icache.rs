//! Inode cache: attributes with a validity time, least recently used out first.

use super::kernel_attrs::KernelAttrs;
use super::name_log::{GivenName, NameLog};
use super::privileges::{SetIdOrigin, is_set_id};
use fusefs_types::{Attr, Hlc, Ino, Mode, Name, Time, limits, ops::ReadTime};
use lru::LruCache;
use parking_lot::Mutex;
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicU64, Ordering};

/// Locks of one cache; a power of two.
pub(super) const SHARDS: usize = 16;

struct CachedInode {
    attr: Attr,
    /// Boot time in ns until which the attributes may be used.
    until: u64,
    /// What is valid no longer than this was asked for before the last [`InodeCache::expire`] and may be older.
    stale: u64,
    /// `change` of the file when the kernel's page cache for it was last emptied; Hlc(0) = not known.
    pages: Hlc,
    /// `change` of the newest attributes that the kernel was told; Hlc(0) = not known.
    shown: Hlc,
    /// Size and mtime that the kernel was told last. When it is told others, it drops its pages by itself.
    seen: Option<(u64, Time)>,
    /// The size in the kernel is at least this. Replies only lower it, since the kernel may discard them, except
    /// for the one from which it makes its inode. None = there was none yet.
    kernel_size: Option<u64>,
    kernel_attrs: KernelAttrs,
    /// The newest version in which another mount may have extended the file.
    grown: Hlc,
    /// Replies may show the size of this version without dropping the kernel's pages first.
    growth_shown: Hlc,
    /// Mode, owner and group in the last reply.
    permissions: Option<(Mode, u32, u32)>,
    /// Other mounts may have changed the file since `seen`.
    foreign: bool,
    /// Version since which only this mount has changed the inode, as far as known.
    own_since: Hlc,
    /// A version that has extended attributes, and none with capabilities; Hlc(0) = not known.
    no_capability: Hlc,
    /// Where the file's set-id bits came from, if it has any.
    set_id: SetIdOrigin,
    /// Directory and name by which the kernel was told of a file last.
    given: GivenName,
    /// The kernel has used other links of the file, which it does not trust.
    has_surplus_links: bool,
    /// The given name that this mount has taken from such a file.
    removed: Option<Box<(Ino, Name)>>,
    /// A lookup has failed because the file has lost that name.
    was_refused: bool,
}

impl CachedInode {
    fn new(attr: &Attr, until: u64, given: GivenName) -> CachedInode {
        let (pages, shown, no_capability, own_since) = (Hlc(0), Hlc(0), Hlc(0), attr.change);
        CachedInode {
            attr: *attr,
            until,
            stale: 0,
            pages,
            shown,
            seen: None,
            kernel_size: None,
            kernel_attrs: KernelAttrs::default(),
            grown: attr.change,
            growth_shown: Hlc(0),
            permissions: None,
            foreign: false,
            own_since,
            no_capability,
            set_id: SetIdOrigin::Unknown,
            given,
            has_surplus_links: false,
            removed: None,
            was_refused: false,
        }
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
    log: NameLog,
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
        InodeCache { shards: shards.collect(), evicted: AtomicU64::new(0), log: NameLog::default() }
    }

    /// One whose names survive the process.
    pub(super) fn with_log(self, log: NameLog) -> InodeCache {
        InodeCache { log, ..self }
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
    pub(crate) fn next_expired(&self, ino: Ino, now: u64) -> Vec<Ino> {
        let before = Ino(ino.0.wrapping_sub(1));
        if !self.shard(before).lock().peek(&before).is_some_and(|node| node.used_lately(now)) {
            return Vec::new();
        }
        let wanted = |ino: &Ino| {
            self.shard(*ino).lock().peek(ino).is_none_or(|node| node.attr.nlink > 0 && !node.used_lately(now))
        };
        let next = (1..=limits::GETATTR_ALSO_MAX as u64).map(|n| Ino(ino.0.wrapping_add(n)));
        next.filter(wanted).collect()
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

    /// The same for the answer to a change that this mount has made.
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
                (node.foreign, node.own_since) = (true, attr.change);
                if node.kernel_size.is_some_and(|size| attr.size < size || attr.size != node.attr.size) {
                    node.kernel_attrs.resized();
                }
            }
            // The reply to an own commit can be the first to show another mount's append.
            if attr.size > node.attr.size && (foreign || attr.size > node.kernel_size.unwrap_or(0)) {
                node.grown = attr.change;
            }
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
        if shard.push(attr.ino, CachedInode::new(attr, until, self.log.take_inherited(attr.ino))).is_some() {
            self.evicted.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// The next use asks the cluster: an operation changed the inode, and its reply did not say how. `valid` = until
    /// when an answer to a question asked now would be valid: answers to older questions are not, however late they
    /// come.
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
    pub(super) fn set_id_origin(&self, ino: Ino) -> SetIdOrigin {
        self.shard(ino).lock().peek(&ino).map_or(SetIdOrigin::Unknown, |node| node.set_id)
    }

    /// The kernel knows the bits: it has set them, or was shown them before any process here had the file open.
    pub(crate) fn accept_set_id(&self, ino: Ino) {
        if let Some(node) = self.shard(ino).lock().peek_mut(&ino) {
            node.set_id = SetIdOrigin::Accepted;
        }
    }

    /// Version that the kernel's pages of this file were filled with.
    pub(crate) fn pages(&self, ino: Ino) -> Option<Hlc> {
        self.shard(ino).lock().peek(&ino).map(|n| n.pages).filter(|h| h.0 != 0)
    }

    /// Whether other mounts may have changed the file since that version.
    pub(crate) fn has_foreign_change(&self, ino: Ino) -> bool {
        self.shard(ino).lock().peek(&ino).is_some_and(|node| node.pages != Hlc(0) && node.pages < node.own_since)
    }

    /// Remembers that version. What is known to be newer by now may be missing in the pages.
    pub(crate) fn set_pages(&self, ino: Ino, change: Hlc) {
        if let Some(node) = self.shard(ino).lock().peek_mut(&ino) {
            node.pages = change;
            node.foreign &= node.attr.change > change;
        }
    }

    /// The kernel dropped the inode, and its pages with it.
    pub(crate) fn forget_pages(&self, ino: Ino) {
        if let Some(node) = self.shard(ino).lock().peek_mut(&ino) {
            (node.pages, node.foreign, node.kernel_size) = (Hlc(0), false, None);
        }
    }

    /// The kernel is told these attributes, and perhaps a name with the end of its validity.
    /// True when it would keep old pages: others have changed the file since
    /// it was told last, and size and mtime are as they were.
    pub(crate) fn told(&self, attr: &Attr, name: Option<(Ino, Name, u64)>) -> bool {
        let mut shard = self.shard(attr.ino).lock();
        let Some(node) = shard.peek_mut(&attr.ino) else { return false };
        node.shown = node.shown.max(attr.change);
        node.kernel_size = Some(node.kernel_size.map_or(attr.size, |size| size.min(attr.size)));
        if let Some((dir, name, until)) = name {
            node.removed.take_if(|removed| (removed.0, &removed.1) == (dir, &name));
            node.given = (Some((dir, name)), until);
            node.has_surplus_links &= attr.nlink > 1;
            node.was_refused = false;
            self.log.note(attr.ino, node.given.clone());
        }
        let before = node.seen.replace((attr.size, attr.mtime));
        std::mem::take(&mut node.foreign) && before == node.seen
    }

    /// Version of the newest attributes that the kernel was told; None = not known.
    pub(crate) fn shown(&self, ino: Ino) -> Option<Hlc> {
        self.shard(ino).lock().peek(&ino).map(|n| n.shown).filter(|h| h.0 != 0)
    }

    /// The least size that the kernel may have of a file.
    pub(crate) fn kernel_size(&self, ino: Ino) -> u64 {
        self.shard(ino).lock().peek(&ino).and_then(|node| node.kernel_size).unwrap_or(0)
    }

    /// The kernel has changed that size without being told attributes.
    pub(crate) fn change_kernel_size(&self, ino: Ino, change: impl FnOnce(u64) -> u64) {
        if let Some(node) = self.shard(ino).lock().peek_mut(&ino) {
            node.kernel_size = Some(change(node.kernel_size.unwrap_or(0)));
        }
    }

    /// Whether a reply with these attributes could be the first to show the kernel another mount's growth of the file.
    pub(super) fn is_growth_unshown(&self, attr: &Attr) -> bool {
        let is_unshown = |node: &CachedInode| {
            attr.size > node.kernel_size.unwrap_or(0) && node.grown > node.pages.max(node.growth_shown)
        };
        self.shard(attr.ino).lock().peek(&attr.ino).is_none_or(is_unshown)
    }

    /// Replies may show the size of this version from now on.
    pub(super) fn set_growth_shown(&self, attr: &Attr) {
        if let Some(node) = self.shard(attr.ino).lock().peek_mut(&attr.ino) {
            node.growth_shown = node.growth_shown.max(attr.change);
        }
    }

    /// Whether the last reply had another mode, owner or group.
    pub(super) fn has_other_permissions(&self, attr: &Attr) -> bool {
        let replied = self.shard(attr.ino).lock().peek(&attr.ino).and_then(|node| node.permissions);
        replied.is_some_and(|replied| replied != (attr.mode, attr.uid, attr.gid))
    }

    /// A reply carries these attributes.
    pub(super) fn set_permissions(&self, attr: &Attr) {
        if let Some(node) = self.shard(attr.ino).lock().peek_mut(&attr.ino) {
            node.permissions = Some((attr.mode, attr.uid, attr.gid));
        }
    }

    /// Looks at what the kernel keeps of an inode. None = not known.
    pub(super) fn with_kernel_attrs<T>(&self, ino: Ino, look: impl FnOnce(&mut KernelAttrs) -> T) -> Option<T> {
        self.shard(ino).lock().peek_mut(&ino).map(|node| look(&mut node.kernel_attrs))
    }

    /// Name by which the kernel was told of the inode last.
    pub(crate) fn name(&self, ino: Ino) -> Option<(Ino, Name)> {
        self.with_given(ino, |(name, _)| name.clone())?
    }

    fn with_given<T>(&self, ino: Ino, look: impl FnOnce(&mut GivenName) -> T) -> Option<T> {
        match self.shard(ino).lock().peek_mut(&ino) {
            Some(node) => Some(look(&mut node.given)),
            None => self.log.with_inherited(ino, look),
        }
    }

    /// That name, if the kernel may still trust it.
    pub(crate) fn trusted_name(&self, ino: Ino, now: u64) -> Option<(Ino, Name)> {
        self.with_given(ino, |(name, until)| name.clone().filter(|_| now < *until))?
    }

    /// That name and the end of its validity, if it is another one than this and the kernel may still trust it.
    pub(crate) fn other_name(&self, ino: Ino, found: (Ino, &Name), now: u64) -> Option<((Ino, Name), u64)> {
        self.with_given(ino, |(name, until)| {
            let other = name.as_ref().filter(|(dir, name)| now < *until && (*dir, name) != found)?;
            Some((other.clone(), *until))
        })?
    }

    /// Whether that name is this one, and its validity ends before `until`.
    pub(crate) fn was_named_before(&self, ino: Ino, name: &(Ino, Name), until: u64) -> bool {
        self.with_given(ino, |given| given.0.as_ref() == Some(name) && given.1 < until) == Some(true)
    }

    /// True the first time since the kernel was told that name.
    pub(crate) fn refuse_once(&self, ino: Ino) -> bool {
        self.shard(ino).lock().peek_mut(&ino).is_some_and(|node| !std::mem::replace(&mut node.was_refused, true))
    }

    /// The kernel no longer trusts this name, unless it was told again with a validity beyond `until`.
    pub(crate) fn name_expired(&self, ino: Ino, lost: &(Ino, Name), until: u64, forgets: bool) {
        self.with_given(ino, |given| {
            if given.1 <= until && given.0.as_ref() == Some(lost) {
                *given = (given.0.take().filter(|_| !forgets), 0);
                self.log.note(ino, given.clone());
            }
        });
    }

    /// Counts the given name as trusted until then, unless the kernel has given it up. False: it is another one.
    pub(crate) fn prolong_name(&self, ino: Ino, name: &(Ino, Name), until: u64) -> bool {
        let prolong = |given: &mut GivenName| {
            if given.1 != 0 {
                given.1 = given.1.max(until);
            }
            given.0.as_ref().is_none_or(|given| given == name)
        };
        self.with_given(ino, prolong).unwrap_or(true)
    }

    /// Makes this the given name until `until`, unless the kernel trusts another one at `now`.
    pub(crate) fn claim_name(&self, ino: Ino, new: (Ino, &Name), now: u64, until: u64) -> bool {
        let mut shard = self.shard(ino).lock();
        let Some(node) = shard.peek_mut(&ino) else { return true };
        if now < node.given.1 && node.given.0.as_ref().is_some_and(|(dir, name)| (*dir, name) != new) {
            node.has_surplus_links = true;
            return false;
        }
        node.removed.take_if(|removed| (removed.0, &removed.1) == new);
        node.given = (Some((new.0, new.1.clone())), until);
        true
    }

    /// Whether a claim has failed since the file last had a single link.
    pub(crate) fn has_surplus_links(&self, ino: Ino) -> bool {
        self.shard(ino).lock().peek(&ino).is_some_and(|node| node.has_surplus_links)
    }

    /// Whether this is the given name that this mount has last taken from such a file.
    pub(crate) fn was_removed(&self, ino: Ino, name: &(Ino, Name)) -> bool {
        self.shard(ino).lock().peek(&ino).is_some_and(|node| node.removed.as_deref() == Some(name))
    }

    /// This mount has renamed or removed a name of a file. False: it was not the given one.
    pub(crate) fn replace_name(&self, ino: Ino, old: (Ino, &Name), new: Option<&(Ino, Name)>) -> bool {
        let replace = |given: &mut GivenName| {
            let removed = given.0.take_if(|(dir, name)| (*dir, &*name) == old)?;
            given.0 = new.cloned();
            self.log.note(ino, given.clone());
            Some(removed)
        };
        let Some(removed) = self.with_given(ino, replace).flatten() else { return false };
        if let Some(node) = self.shard(ino).lock().peek_mut(&ino) {
            node.removed = node.has_surplus_links.then(|| Box::new(removed));
        }
        true
    }

    /// Sets or forgets the given name.
    pub(crate) fn set_name(&self, ino: Ino, name: Option<(Ino, Name)>) {
        self.with_given(ino, |given| {
            given.0 = name;
            self.log.note(ino, given.clone());
        });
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
    fn an_answer_to_a_question_from_before_an_own_change_is_not_used() {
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
        // Sent before the change was answered, received after it; a commit may even have made it newer.
        cache.put(&attr(1), 119);
        cache.put(&attr(2), 118);
        assert_eq!(cache.get(Ino(7), 10), None);
        cache.put(&attr(2), 121);
        assert_eq!(cache.get(Ino(7), 10), Some((attr(2), 121)));
        // Only a change of others that size and mtime do not show leaves the kernel with old pages.
        let told = |attr: &Attr| cache.told(attr, None);
        assert!(!told(&attr(2)), "the first that it hears");
        cache.put_own(&attr(3), 130);
        assert!(!told(&attr(3)));
        cache.put(&attr(4), 140);
        assert!(told(&attr(4)) && !told(&attr(4)), "once");
        let longer = Attr { size: 1, ..attr(5) };
        cache.put(&longer, 150);
        assert!(!told(&longer), "it sees that by itself");
        cache.put(&Attr { size: 1, ..attr(6) }, 160);
        cache.set_pages(Ino(7), Hlc(6));
        assert!(!told(&Attr { size: 1, ..attr(6) }), "it has dropped them");
        cache.put(&Attr { size: 1, ..attr(8) }, 170);
        cache.set_pages(Ino(7), Hlc(7));
        assert!(told(&Attr { size: 1, ..attr(8) }), "it has dropped them before the change");
    }
}
