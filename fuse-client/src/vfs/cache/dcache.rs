//! Dentry cache: names with a validity each, negative ones too, and directories whose names are all known.
//!
//! One LRU holds the names of a shard of directories; when a name is dropped for room, its directory stops being
//! complete. The largest shard makes room for all: so the names of one large directory fit, too, and a walk over its
//! files asks for no name again.

use super::dir_version::{DirVersion, LeaseTicket};
use super::icache::SHARDS;
use fusefs_types::{Attr, FileKind, FsError, Ino, Name};
use lru::LruCache;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// Directories whose version is tracked, per shard.
const DIRS_PER_SHARD: usize = 4096;

/// What a name is known to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KnownName {
    /// It names this inode, until then (boot time in ns).
    Is(Ino, FileKind, u64),
    /// There is no such name, until then.
    Absent(u64),
}

struct Dentry {
    target: Option<(Ino, FileKind)>,
    until: u64,
    /// Entry version of the directory at which this was true.
    version: u64,
    /// The reply had no version, so `version` is an estimate.
    is_estimate: bool,
}

impl Dentry {
    /// False: it is from a late or stored reply, and may be older than its version.
    fn was_ever_valid(&self) -> bool {
        self.until > 0
    }

    fn known(&self, until: u64) -> KnownName {
        match self.target {
            Some((ino, kind)) => KnownName::Is(ino, kind, until),
            None => KnownName::Absent(until),
        }
    }
}

struct Shard {
    names: LruCache<(Ino, Name), Dentry>,
    dirs: LruCache<Ino, DirVersion>,
    /// Numbers for [`DirVersion::epoch`].
    epochs: u64,
    /// Calls of [`DentryCache::forget`].
    forgets: u64,
}

impl Shard {
    fn dir(&mut self, ino: Ino) -> &mut DirVersion {
        let epochs = &mut self.epochs;
        self.dirs.get_or_insert_mut(ino, || {
            *epochs += 1;
            DirVersion::with_epoch(*epochs)
        })
    }

    /// The cache no longer has a name that may exist: the directory is incomplete, and so is a listing under way.
    fn note_gap(&mut self, dir: Ino) {
        self.epochs += 1;
        if let Some(d) = self.dirs.peek_mut(&dir) {
            d.note_gap(self.epochs);
        }
    }
}

/// Number of the shard that has a directory.
fn place(dir: Ino) -> usize {
    (dir.0 as usize) & (SHARDS - 1)
}

/// See the module. All times are CLOCK_BOOTTIME nanoseconds.
pub(crate) struct DentryCache {
    shards: Vec<Mutex<Shard>>,
    /// Names in each shard.
    counts: [AtomicUsize; SHARDS],
    /// Names in all of them, at most.
    names_max: usize,
    evicted: AtomicU64,
}

impl DentryCache {
    /// A cache of about `entries` names.
    pub(crate) fn new(entries: usize) -> DentryCache {
        let dirs_max = NonZeroUsize::new(DIRS_PER_SHARD).unwrap_or(NonZeroUsize::MIN);
        let shards = (0..SHARDS).map(|_| {
            let mut dirs = LruCache::unbounded();
            dirs.resize(dirs_max);
            Mutex::new(Shard { names: LruCache::unbounded(), dirs, epochs: 0, forgets: 0 })
        });
        let (shards, names_max) = (shards.collect(), entries.max(SHARDS));
        DentryCache { shards, counts: Default::default(), names_max, evicted: AtomicU64::new(0) }
    }

    fn shard(&self, dir: Ino) -> &Mutex<Shard> {
        &self.shards[place(dir)]
    }

    /// What was recently known about a name.
    pub(crate) fn get(&self, dir: Ino, name: &Name, now: u64) -> Option<KnownName> {
        let mut shard = self.shard(dir).lock();
        let Shard { names, dirs, .. } = &mut *shard;
        let complete = dirs.get(&dir).and_then(|d| Some((d.base(now)?, d.until())));
        match (names.get(&(dir, name.clone())), complete) {
            (Some(d), Some((base, checked))) if d.version >= base => Some(d.known(d.until.max(checked))),
            (_, Some((_, checked))) => Some(KnownName::Absent(checked)),
            (Some(d), None) => (now < d.until).then(|| d.known(d.until)),
            (None, None) => None,
        }
    }

    /// An existing name whose own validity may be over, in a directory that no other client has changed since.
    pub(crate) fn get_unchanged(&self, dir: Ino, name: &Name, now: u64) -> Option<KnownName> {
        let mut shard = self.shard(dir).lock();
        let Shard { names, dirs, .. } = &mut *shard;
        let is_renewable = |d: &&Dentry| d.target.is_some() && !d.is_estimate && d.was_ever_valid();
        let dentry = names.get(&(dir, name.clone())).filter(is_renewable)?;
        let until = dirs.get(&dir)?.unchanged_since(dentry.version)?;
        (now < until).then(|| dentry.known(until))
    }

    /// What a name is at `now`, for sure: a lease on its directory holds. The result is valid for no time.
    pub(crate) fn get_leased(&self, dir: Ino, name: &Name, now: u64) -> Option<KnownName> {
        let mut shard = self.shard(dir).lock();
        let Shard { names, dirs, .. } = &mut *shard;
        let version = dirs.get(&dir)?;
        let (since, has_all) = version.leased(now)?;
        let holds = |d: &&Dentry| d.version >= since || (!d.is_estimate && version.is_leased_since(d.version));
        match names.get(&(dir, name.clone())).filter(holds) {
            Some(d) => d.was_ever_valid().then(|| d.known(now)),
            None => has_all.then_some(KnownName::Absent(now)),
        }
    }

    /// Attributes that expire before this time were asked for before the directory's last known change.
    pub(crate) fn news_until(&self, dir: Ino) -> u64 {
        self.shard(dir).lock().dirs.peek(&dir).map_or(0, |d| d.news_until)
    }

    /// A lookup is about to ask for a lease.
    pub(crate) fn ticket(&self, dir: Ino) -> LeaseTicket {
        self.shard(dir).lock().dir(dir).ticket()
    }

    /// The reply to a lookup, with these attributes of the directory, has brought a lease.
    pub(crate) fn lease(&self, ticket: LeaseTicket, dir: &Attr, until: u64) {
        self.shard(dir.ino).lock().dir(dir.ino).lease(ticket, dir.entry_version(), until);
    }

    /// Records a lookup's reply: `target` of `name`, with the directory's attributes of the same instant.
    pub(crate) fn learn(&self, dir: &Attr, name: &Name, target: Option<(Ino, FileKind)>, until: u64, dir_until: u64) {
        let mut shard = self.shard(dir.ino).lock();
        if self.observe_in(&mut shard, dir, dir_until) {
            let dentry = Dentry { target, until, version: dir.entry_version(), is_estimate: false };
            self.insert(&mut shard, dir.ino, name, dentry);
        }
    }

    /// Attributes of a directory were seen: checks completeness.
    pub(crate) fn observe(&self, dir: &Attr, dir_until: u64) {
        let mut shard = self.shard(dir.ino).lock();
        if let Some(d) = shard.dirs.get_mut(&dir.ino) {
            d.observe(dir.entry_version(), dir_until);
        }
    }

    /// True when the version is current, so names of the same instant may be cached.
    fn observe_in(&self, shard: &mut Shard, dir: &Attr, dir_until: u64) -> bool {
        let d = shard.dir(dir.ino);
        let current = d.is_current(dir.entry_version());
        d.observe(dir.entry_version(), dir_until);
        current
    }

    fn insert(&self, shard: &mut Shard, dir: Ino, name: &Name, dentry: Dentry) {
        if shard.names.put((dir, name.clone()), dentry).is_some() {
            return;
        }
        self.counts[place(dir)].fetch_add(1, Ordering::Relaxed);
        while self.make_room(shard, place(dir)) {}
    }

    /// Drops a name if there are too many. False: there are not, or another thread uses the largest shard now. Then the
    /// next insertion drops one more.
    fn make_room(&self, own: &mut Shard, at: usize) -> bool {
        let counts = self.counts.each_ref().map(|count| count.load(Ordering::Relaxed));
        if counts.iter().sum::<usize>() <= self.names_max {
            return false;
        }
        let largest = (0..SHARDS).max_by_key(|i| counts[*i]).unwrap_or(at);
        if largest == at {
            return self.evict(own, at);
        }
        // Never waits for a lock while it has one.
        self.shards[largest].try_lock().is_some_and(|mut shard| self.evict(&mut shard, largest))
    }

    /// Drops the name that was used longest ago.
    fn evict(&self, shard: &mut Shard, at: usize) -> bool {
        let Some(((dir, _), old)) = shard.names.pop_lru() else { return false };
        self.counts[at].fetch_sub(1, Ordering::Relaxed);
        self.evicted.fetch_add(1, Ordering::Relaxed);
        if old.target.is_some() {
            shard.note_gap(dir);
        }
        true
    }

    fn remove(&self, shard: &mut Shard, dir: Ino, name: &Name) {
        if shard.names.pop(&(dir, name.clone())).is_some() {
            self.counts[place(dir)].fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// A page of a listing; returns whether it was current (its names were cached).
    pub(crate) fn learn_page<'a>(
        &self,
        dir: &Attr,
        entries: impl Iterator<Item = (&'a Name, Ino, FileKind)>,
        until: u64,
        dir_until: u64,
    ) -> bool {
        let mut shard = self.shard(dir.ino).lock();
        if !self.observe_in(&mut shard, dir, dir_until) {
            return false;
        }
        for (name, ino, kind) in entries {
            let dentry = Dentry { target: Some((ino, kind)), until, version: dir.entry_version(), is_estimate: false };
            self.insert(&mut shard, dir.ino, name, dentry);
        }
        true
    }

    /// A listing starts; its end gives this number to [`DentryCache::set_complete`].
    pub(crate) fn epoch(&self, dir: Ino) -> u64 {
        self.shard(dir).lock().dir(dir).epoch
    }

    /// Every name of the directory as of this version was cached since [`DentryCache::epoch`] said `epoch`. Ignored if
    /// one of them had to make room already.
    pub(crate) fn set_complete(&self, dir: Ino, epoch: u64, version: u64, until: u64) {
        let mut shard = self.shard(dir).lock();
        let d = shard.dir(dir);
        if d.epoch == epoch {
            d.set_complete(version, until);
        }
    }

    /// An own mutation of the directory starts; end it with one of the methods of [`Mutation`].
    pub(crate) fn begin(&self, dir: Ino, is_resent: bool) -> Mutation<'_> {
        let mut shard = self.shard(dir).lock();
        let began = shard.dir(dir).begin();
        Mutation { cache: self, dir, began, open: true, is_resent, forgets: shard.forgets }
    }

    /// Forgets one name without a statement about it.
    pub(crate) fn drop_name(&self, dir: Ino, name: &Name) {
        let mut shard = self.shard(dir).lock();
        shard.note_gap(dir);
        self.remove(&mut shard, dir, name);
    }

    /// Forgets everything about a directory: an older version of it counts again. Looks at all names of its shard.
    pub(crate) fn forget(&self, dir: Ino) {
        let mut shard = self.shard(dir).lock();
        shard.dirs.pop(&dir);
        shard.forgets += 1;
        let names: Vec<Name> =
            shard.names.iter().filter(|((parent, _), _)| *parent == dir).map(|((_, name), _)| name.clone()).collect();
        names.iter().for_each(|name| self.remove(&mut shard, dir, name));
    }

    /// [`DentryCache::drop_name`] if `condition`.
    pub(crate) fn drop_name_if(&self, dir: Ino, name: &Name, condition: bool) {
        if condition {
            self.drop_name(dir, name);
        }
    }

    /// A name of each of these inodes, as far as they are here: inode, directory, name. Looks at the whole cache.
    #[cfg_attr(not(target_os = "linux"), allow(dead_code))] // only the transport for Linux tells who does what
    pub(crate) fn names_of(&self, inos: &BTreeSet<Ino>) -> Vec<(Ino, Ino, Name)> {
        let mut found = BTreeMap::new();
        for shard in &self.shards {
            let shard = shard.lock();
            let named = shard.names.iter().filter_map(|((dir, name), d)| Some((d.target?.0, *dir, name)));
            for (ino, dir, name) in named.filter(|(ino, ..)| inos.contains(ino)) {
                found.entry(ino).or_insert_with(|| (ino, dir, name.clone()));
            }
        }
        found.into_values().collect()
    }

    /// Cached names.
    pub(crate) fn len(&self) -> usize {
        self.shards.iter().map(|s| s.lock().names.len()).sum()
    }

    /// Names dropped for room so far.
    pub(crate) fn evicted(&self) -> u64 {
        self.evicted.load(Ordering::Relaxed)
    }
}

/// An own mutation of a directory's entries on its way. Dropped without an end, its outcome is unknown.
pub(crate) struct Mutation<'a> {
    cache: &'a DentryCache,
    dir: Ino,
    began: u64,
    open: bool,
    /// The reply may be a stored one, with the directory's present version instead of the one that it produced.
    is_resent: bool,
    /// [`Shard::forgets`] at its start.
    forgets: u64,
}

impl Mutation<'_> {
    /// It was done. `after` = the directory afterwards if the reply told; `names` = what it did to names.
    pub(crate) fn done(
        mut self,
        after: Option<&Attr>,
        names: &[(&Name, Option<(Ino, FileKind)>)],
        until: u64,
        dir_until: u64,
    ) {
        self.open = false;
        let mut shard = self.cache.shard(self.dir).lock();
        if self.is_resent || shard.forgets != self.forgets {
            names.iter().for_each(|(name, _)| self.cache.remove(&mut shard, self.dir, name));
            shard.note_gap(self.dir);
            let d = shard.dir(self.dir);
            d.end_unknown();
            // A lookup that was served before the mutation must not bring them back.
            d.observe(after.map_or(self.began + 1, Attr::entry_version), 0);
            return;
        }
        let d = shard.dir(self.dir);
        let newest = after.is_none_or(|a| d.is_current(a.entry_version()));
        let version = after.map(Attr::entry_version);
        d.end_changed(self.began, version, dir_until);
        let complete = d.is_complete();
        for (name, target) in names {
            // An older reply that arrives late says nothing about names that a later own mutation may have touched; the
            // kernel serialises mutations of one name, so only an unrelated validity is at stake.
            let until = if newest { until } else { 0 };
            if target.is_none() && complete {
                self.cache.remove(&mut shard, self.dir, name); // absent by completeness, without a negative entry
                continue;
            }
            let is_estimate = version.is_none();
            let dentry = Dentry { target: *target, until, version: version.unwrap_or(self.began + 1), is_estimate };
            self.cache.insert(&mut shard, self.dir, name, dentry);
        }
    }

    /// It changed nothing (an existing file was found).
    pub(crate) fn unchanged(mut self) {
        self.open = false;
        if let Some(d) = self.cache.shard(self.dir).lock().dirs.get_mut(&self.dir) {
            d.end_unchanged();
        }
    }

    /// It failed. A definite refusal changed nothing; after anything else the outcome is unknown.
    pub(crate) fn failed(self, error: FsError) {
        if is_refusal(error) {
            self.unchanged();
        }
    }
}

impl Drop for Mutation<'_> {
    fn drop(&mut self) {
        if !self.open {
            return;
        }
        let mut shard = self.cache.shard(self.dir).lock();
        shard.note_gap(self.dir);
        if let Some(d) = shard.dirs.get_mut(&self.dir) {
            d.end_unknown();
        }
    }
}

/// Errors with which a partition refuses before it changes anything.
fn is_refusal(error: FsError) -> bool {
    use FsError as E;
    matches!(
        error,
        E::NotPermitted
            | E::NotFound
            | E::AccessDenied
            | E::Exists
            | E::CrossDevice
            | E::NotDirectory
            | E::IsDirectory
            | E::Invalid
            | E::NoSpace
            | E::ReadOnly
            | E::TooManyLinks
            | E::NameTooLong
            | E::NotEmpty
            | E::Loop
            | E::Quota
            | E::NotSupported
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_meta_state::record::Inode;
    use fusefs_types::Hlc;

    #[test]
    fn a_listing_does_not_vouch_for_a_name_that_was_forgotten_meanwhile() {
        let dir = Inode::new(FileKind::Directory, 0o755, 0, 0, Hlc(1)).attr(Ino(5));
        let (cache, name) = (DentryCache::new(100), Name::new("x").unwrap());
        let epoch = cache.epoch(dir.ino);
        cache.learn_page(&dir, [(&name, Ino(6), FileKind::Regular)].into_iter(), 100, 100);
        cache.drop_name(dir.ino, &name);
        cache.set_complete(dir.ino, epoch, dir.entry_version(), 100);
        assert_eq!(cache.get(dir.ino, &name, 50), None);
    }

    /// After a merge with conflicts, the partition's version 7 is not the shadow's version 7.
    #[test]
    fn a_reply_from_before_its_directory_was_forgotten_is_not_cached() {
        let dir = Attr { trunc_seq: 7, ..Inode::new(FileKind::Directory, 0o755, 0, 0, Hlc(1)).attr(Ino(5)) };
        for is_forgotten in [false, true] {
            let (cache, name) = (DentryCache::new(100), Name::new("x").unwrap());
            let mutation = cache.begin(dir.ino, false);
            if is_forgotten {
                cache.forget(dir.ino);
            }
            mutation.done(Some(&dir), &[(&name, Some((Ino(6), FileKind::Directory)))], 100, 100);
            cache.observe(&dir, 300);
            assert_eq!(cache.get_unchanged(dir.ino, &name, 200).is_none(), is_forgotten);
        }
    }
}
