//! lookup, forget and directory streams.

use super::handle::{Handle, HandleKind};
use super::{
    DirItem, EntryReply, Lookup, OpenReply, Request, Vfs,
    cache::{KnownName, overlay},
    coherence::HeldFile,
    kernel_cache::DirName,
    unexpected,
};
use crate::meta::Settle;
use bytes::Bytes;
use fusefs_types::{
    Attr, FileKind, FsError, FsResult, Ino, Name, limits,
    ops::{DirEntry, Read, ReadReply},
    trash::RemovedId,
    users::{READ, SEARCH},
};
use futures::StreamExt;
use lru::LruCache;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// Readdir offset behind `..`; cookies of names are above it.
const AFTER_DOTS: u64 = 2;

/// Queries about remote children that a listing has under way, at most.
const REMOTE_ATTRS_AT_ONCE: usize = 32;

/// How often a lookup asks for a name whose inode was removed meanwhile.
const LOOKUPS_MAX: usize = 8;

/// The attributes of the inode that has a name, and until when they are valid.
type Found = (Attr, u64);

/// Which attributes a listing gives.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Attrs {
    None,
    /// What the directory's partition has.
    Known,
    All,
}

/// Names in the pages of all open directory streams together, at most (about 16 MiB).
const LISTED_MAX: usize = 64 << 10;

/// The page of names that each open directory stream read last. Soft state: without it the client asks for the page
/// again.
pub(crate) struct Listings(Mutex<Pages>);

struct Pages {
    of: LruCache<(Ino, u64), DirPage>,
    /// Names in them, and one for each page.
    names: usize,
}

impl Default for Listings {
    fn default() -> Listings {
        Listings(Mutex::new(Pages { of: LruCache::unbounded(), names: 0 }))
    }
}

impl Pages {
    fn put(&mut self, key: (Ino, u64), page: DirPage) {
        self.names += page.entries.len() + 1;
        let old = self.of.put(key, page);
        self.dropped(old);
        while self.names > LISTED_MAX
            && let Some((_, old)) = self.of.pop_lru()
        {
            self.dropped(Some(old));
        }
    }
    fn dropped(&mut self, page: Option<DirPage>) {
        self.names -= page.map_or(0, |p| p.entries.len() + 1);
    }
}

impl Listings {
    fn get(&self, key: (Ino, u64)) -> Option<DirPage> {
        self.0.lock().of.get(&key).cloned()
    }
    fn put(&self, key: (Ino, u64), page: DirPage) {
        self.0.lock().put(key, page);
    }
    fn remove(&self, key: (Ino, u64)) {
        let mut pages = self.0.lock();
        let old = pages.of.pop(&key);
        pages.dropped(old);
    }
}

/// Names of a directory behind some offset, as one reply of the partition gave them.
#[derive(Clone)]
pub struct DirPage {
    dir: Attr,
    /// Cookie behind which the page starts.
    after: u64,
    entries: Arc<Vec<DirEntry>>,
    end: bool,
    /// First item to give out; 0 and 1 are the dots.
    from: usize,
    /// The listing so far was one unbroken walk over this version: (version, dentry cache epoch).
    walk: Option<(u64, u64)>,
}

impl DirPage {
    /// Where `offset` is in the page, None when it is outside.
    fn position(&self, offset: u64) -> Option<usize> {
        if offset < AFTER_DOTS {
            return (self.after == AFTER_DOTS).then_some(offset as usize);
        }
        let i = self.entries.partition_point(|e| e.cookie <= offset);
        let inside = offset >= self.after && (i < self.entries.len() || self.end);
        inside.then_some(i + 2)
    }
    /// Number of items from the asked offset on; 0 = end of the directory.
    pub fn len(&self) -> usize {
        (self.entries.len() + 2).saturating_sub(self.from)
    }
    /// End of the directory.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl Vfs {
    /// Looks a name up. 0 RPCs under a lease or a delegation while the attributes are valid; else 1 (2 when the inode
    /// lives in another partition than its name). The kernel keeps no absent name: it could not be told in time.
    pub async fn lookup(&self, rq: &Request, parent: Ino, name: Bytes) -> FsResult<Lookup> {
        let (began, removed) = (self.cache.now(), RemovedId::of_hidden_name(&name));
        self.coherence.reached(parent);
        self.check_lease().await?;
        self.access.permit(rq, parent, SEARCH).await?;
        let name = (parent, Name::new(name)?);
        let found = self.find_and_hold(&name).await;
        if matches!(found, Ok(None) | Err(FsError::NotFound)) {
            self.coherence.missed(&name);
        }
        match (found?, removed) {
            (Some(found), _) => self.coherence.give_name(rq, found, name, began).await.map(Lookup::Found),
            (None, Some(id)) => self.find_removed(rq, id).await,
            (None, None) => Ok(Lookup::Absent(Duration::ZERO)),
        }
    }

    /// If the name is contended, this also holds its file, at 1 more RPC.
    async fn find_and_hold(&self, name: &DirName) -> FsResult<Option<Found>> {
        for _ in 0..LOOKUPS_MAX {
            let found = self.find(name).await?;
            let needs_hold = |(attr, _): &Found| attr.kind == FileKind::Regular && self.coherence.is_contended(name);
            let Some((Attr { ino, .. }, _)) = found.filter(needs_hold) else { return Ok(found) };
            if let Some(held) = self.open_entry(name, Some(ino)).await? {
                return Ok(Some(held));
            }
            self.cache.names.drop_name(name.0, &name.1);
            if let Some(held) = self.open_entry(name, None).await? {
                return Ok(Some(held));
            }
        }
        self.find(name).await
    }

    /// Opens and holds the inode if it has this name. Without one, the directory's leader finds and opens what has the
    /// name now, so that no round trip of this client lies between the two. 1 RPC. None: there is no such inode, or the
    /// leader cannot do that.
    async fn open_entry(&self, name: &DirName, ino: Option<Ino>) -> FsResult<Option<Found>> {
        let (known, sent) = (ino.map(|ino| HeldFile::new(&self.open, ino)), self.cache.now());
        let unknown = ino.is_none().then(|| self.open.creating());
        self.cache.miss();
        let open = Read::Open { ino: ino.unwrap_or(name.0), write: false, name: Some(name.clone()), beyond: None };
        let attr = match self.meta.read(open).await {
            Ok(ReadReply::Attr(attr)) if attr.nlink > 0 || ino.is_none() => attr,
            Ok(_) | Err(FsError::NotFound) => return Ok(None),
            Err(e) => return Err(e),
        };
        self.coherence.hold(known.unwrap_or_else(|| HeldFile::new(&self.open, attr.ino)));
        drop(unknown);
        Ok(Some((self.cache.learn_attr(&attr, sent), self.cache.attr_until(sent))))
    }

    /// What has a name at some moment of this call.
    async fn find(&self, entry: &DirName) -> FsResult<Option<Found>> {
        let ((parent, name), now) = ((entry.0, &entry.1), self.cache.now());
        let leased = match self.cache.names.get_leased(parent, name, now) {
            Some(KnownName::Absent(_)) => {
                self.cache.hit();
                return Ok(None);
            }
            Some(KnownName::Is(ino, ..)) => Some(ino),
            None => self.coherence.leased_entry(entry),
        };
        if let Some(ino) = leased {
            match self.attr_at(ino, parent, name).await {
                Ok(found) if found.0.nlink > 0 => return Ok(Some(found)),
                Ok(_) | Err(FsError::NotFound | FsError::Stale) => self.cache.names.drop_name(parent, name),
                Err(e) => return Err(e),
            }
        }
        // A lease on the directory delays the changes of other mounts, so a single lookup takes none.
        let lease = match self.cache.known_name(parent, name, now) {
            Some(KnownName::Is(_, kind, _)) => !self.coherence.leases_entries(parent, kind),
            known => known.is_some(),
        };
        self.lookup_remote(entry, lease).await
    }

    /// Whether cached attributes that are valid until then may be older than this name of their inode. A file that is
    /// saved by rename must not show the size that it had while it was written.
    fn predates_name(&self, (attr, until): &(Attr, u64), parent: Ino, name: &Name) -> bool {
        attr.kind == FileKind::Regular
            && *until < self.cache.names.news_until(parent)
            && self.coherence.given_name(attr.ino).is_none_or(|known| (known.0, &known.1) != (parent, name))
    }

    /// [`Vfs::attr`] of the inode that has this name.
    async fn attr_at(&self, ino: Ino, parent: Ino, name: &Name) -> FsResult<(Attr, u64)> {
        if self.cache.known_attr(ino, self.cache.now()).is_some_and(|known| self.predates_name(&known, parent, name)) {
            self.cache.expire(ino);
        }
        self.cache.attr(ino).await
    }

    /// Queries the name, then the attributes if another partition has them. An inode that was removed between the two
    /// queries may have been replaced: then the directory's leader fetches both.
    async fn lookup_remote(&self, wanted: &DirName, lease: bool) -> FsResult<Option<Found>> {
        let ((parent, name), mut gone, mut is_replaced) = ((wanted.0, &wanted.1), None, false);
        for _ in 0..LOOKUPS_MAX {
            self.cache.miss();
            let sent = self.cache.now();
            let ticket = lease.then(|| self.cache.names.ticket(parent));
            let query = Read::Lookup { parent, name: name.clone(), lease };
            let ReadReply::Entry { entry, attr, parent: dir, lease_ms } = self.meta.read(query).await? else {
                return Err(unexpected("lookup"));
            };
            self.cache.names.learn(&dir, name, entry, self.cache.entry_until(sent), self.cache.attr_until(sent));
            if let Some(ticket) = ticket.filter(|_| lease_ms > 0) {
                self.cache.names.lease(ticket, &dir, sent.saturating_add(u64::from(lease_ms) * 1_000_000));
            }
            self.cache.learn_attr(&dir, sent);
            let Some((ino, _)) = entry else { return Ok(None) };
            if let Some(attr) = attr {
                self.cache.note_use(ino, sent);
                return Ok(Some((self.cache.learn_attr(&attr, sent), self.cache.attr_until(sent))));
            }
            match self.attr_at(ino, parent, name).await {
                Ok((attr, _)) if attr.nlink == 0 => self.cache.expire(ino),
                Ok(found) => return Ok(Some(found)),
                Err(FsError::NotFound) => {}
                Err(e) => return Err(e),
            }
            self.cache.names.drop_name(parent, name);
            if let Some(found) = self.open_entry(wanted, None).await? {
                return Ok(Some(found));
            }
            // A name that keeps leading to no inode is damaged, and not being replaced.
            is_replaced |= gone.replace(ino).is_some_and(|before| before != ino);
        }
        if is_replaced { Err(FsError::Stale) } else { Ok(None) }
    }

    /// The kernel dropped references to the inode, which were not the last ones if it is open. 0 RPCs.
    pub fn forget(&self, ino: Ino) {
        self.coherence.forgotten(ino);
        self.ghosts.forget_ghost(ino);
    }

    /// Opens a directory stream. 0 RPCs: the first readdir asks.
    pub async fn opendir(&self, rq: &Request, ino: Ino, flags: i32) -> FsResult<OpenReply> {
        self.check_lease_below_root(ino).await?;
        self.access.permit(rq, ino, READ).await?;
        self.ghosts.opened(ino);
        let fh = Handle { flags, kind: HandleKind::Directory, number: (rq.unique >> 1) as u32 }.pack();
        Ok(OpenReply { fh, keep_cache: false, direct_io: false })
    }

    /// Closes a directory stream. 0 RPCs.
    pub fn releasedir(&self, ino: Ino, fh: u64) {
        self.listings.remove((ino, fh));
        self.ghosts.closed(ino);
    }

    /// Entries behind `offset`: 1 RPC per `READDIR_ENTRIES_MAX` names, 0 while the stream's page lasts. Reading from
    /// the start always asks.
    pub async fn readdir(&self, _rq: &Request, ino: Ino, fh: u64, offset: u64, plus: bool) -> FsResult<DirPage> {
        let page = self.list(ino, fh, offset, if plus { Attrs::All } else { Attrs::None }).await?;
        self.was_listed(ino, fh);
        Ok(page)
    }

    /// As [`Vfs::readdir`] with `plus`, but attributes of children that live in other partitions stay unknown: no RPC
    /// per child. For transports that can send an entry without attributes.
    pub async fn readdir_known(&self, _rq: &Request, ino: Ino, fh: u64, offset: u64) -> FsResult<DirPage> {
        let page = self.list(ino, fh, offset, Attrs::Known).await?;
        self.was_listed(ino, fh);
        Ok(page)
    }

    fn was_listed(&self, ino: Ino, fh: u64) {
        if let Some(handle) = Handle::unpack(fh).filter(|_| !self.settings.nodiratime) {
            self.cache.was_read(ino, handle.flags);
        }
    }

    async fn list(&self, ino: Ino, fh: u64, offset: u64, attrs: Attrs) -> FsResult<DirPage> {
        self.check_lease().await?;
        let before = self.listings.get((ino, fh));
        if offset > 0
            && let Some(page) = &before
            && let Some(from) = page.position(offset)
        {
            return Ok(DirPage { from, ..page.clone() });
        }
        let after = offset.max(AFTER_DOTS);
        let walk = match (&before, offset) {
            (_, 0) => None,
            (Some(p), _) if p.entries.last().is_some_and(|e| e.cookie == after) => p.walk,
            _ => Some((u64::MAX, 0)), // not from the start: never complete
        };
        let mut page = match self.fetch_page(ino, after, attrs, walk).await {
            Ok(page) => page,
            // Removed while it is open: it has no names.
            Err(e) => {
                let dir = self.ghosts.ghost(ino, e).map_err(|e| self.by_number(ino, e))?;
                return Ok(DirPage { dir, after, entries: Arc::default(), end: true, from: 2, walk: None });
            }
        };
        if Handle::unpack(fh).is_some() {
            self.listings.put((ino, fh), page.clone());
        }
        page.from = if offset < AFTER_DOTS { offset as usize } else { 2 };
        Ok(page)
    }

    async fn fetch_page(&self, ino: Ino, after: u64, attrs: Attrs, walk: Option<(u64, u64)>) -> FsResult<DirPage> {
        self.cache.miss();
        let epoch = self.cache.names.epoch(ino);
        let sent = self.cache.now();
        let limit = limits::READDIR_ENTRIES_MAX as u32;
        let plus = attrs != Attrs::None;
        let reply = self.meta.read(Read::ReadDir { ino, after, limit, plus }).await?;
        let ReadReply::Entries { mut entries, end, dir } = reply else { return Err(unexpected("readdir")) };
        if attrs == Attrs::All {
            self.complete_attrs(&mut entries).await?;
        }
        let (until, dir_until) = (self.cache.entry_until(sent), self.cache.attr_until(sent));
        let names = entries.iter().map(|e| (&e.name, e.ino, e.kind));
        let current = self.cache.names.learn_page(&dir, names, until, dir_until);
        self.cache.learn_attr(&dir, sent);
        for attr in entries.iter().filter_map(|e| e.attr.as_ref()) {
            self.cache.learn_attr(attr, sent);
        }
        let (version, epoch) = walk.unwrap_or((dir.entry_version(), epoch));
        let walk = (current && version == dir.entry_version()).then_some((version, epoch)).or(Some((u64::MAX, 0)));
        if let Some((version, epoch)) = walk.filter(|w| end && w.0 != u64::MAX) {
            self.cache.names.set_complete(ino, epoch, version, dir_until);
        }
        Ok(DirPage { dir, after, entries: Arc::new(entries), end, from: 2, walk })
    }

    /// Asks for the attributes of children that live in other partitions: 1 RPC each, [`REMOTE_ATTRS_AT_ONCE`] at a
    /// time. fuser sends an entry's attributes and its number in one, so an entry without them would be lost.
    async fn complete_attrs(&self, entries: &mut Vec<DirEntry>) -> FsResult<()> {
        let remote = entries.iter().enumerate().filter(|(_, e)| e.attr.is_none()).map(|(i, e)| (i, e.ino));
        let asked: Vec<_> = futures::stream::iter(remote.collect::<Vec<_>>())
            .map(|(i, ino)| async move { (i, self.cache.attr(ino).await) })
            .buffer_unordered(REMOTE_ATTRS_AT_ONCE)
            .collect()
            .await;
        let mut gone = Vec::new();
        for (i, result) in asked {
            match result {
                Ok((attr, _)) => entries[i].attr = Some(attr),
                // Removed since the listing.
                Err(FsError::NotFound | FsError::Stale) => gone.push(entries[i].cookie),
                Err(e) => return Err(e),
            }
        }
        entries.retain(|e| !gone.contains(&e.cookie));
        Ok(())
    }

    /// Item `i` (counted from the asked offset) of a page; None behind its end. With `plus`, attributes are given only
    /// if the name still is what the page said: own changes since then would otherwise be undone in the kernel's cache.
    pub fn dir_item(&self, page: &DirPage, i: usize, plus: bool) -> Option<DirItem> {
        let position = page.from + i;
        if position < 2 {
            let (name, ino): (&'static [u8], Ino) =
                if position == 0 { (b".", page.dir.ino) } else { (b"..", self.parent_of(&page.dir)) };
            let (name, offset) = (Bytes::from_static(name), position as u64 + 1);
            // The kernel reads nothing but the number of the dots.
            let dot =
                || EntryReply { attr: Attr { ino, ..page.dir }, attr_ttl: Duration::ZERO, entry_ttl: Duration::ZERO };
            return Some(DirItem { name, ino, kind: FileKind::Directory, offset, entry: plus.then(dot) });
        }
        let e = page.entries.get(position - 2)?;
        let entry = if plus { self.cached_entry(page.dir.ino, e).or_else(|| self.momentary(e)) } else { None };
        Some(DirItem { name: e.name.bytes().clone(), ino: e.ino, kind: e.kind, offset: e.cookie, entry })
    }

    /// An item of [`Vfs::dir_item`] without its attributes, if the kernel must learn those through a lookup.
    pub fn withhold_if_unsafe(&self, dir: Ino, item: DirItem) -> DirItem {
        if self.coherence.needs_lookup(dir, &item) { DirItem { entry: None, ..item } } else { item }
    }

    /// An item of [`Vfs::dir_item`] goes to the kernel: notes which name and attributes it knows then.
    pub fn gave(&self, page: &DirPage, item: &DirItem) {
        let Some(entry) = item.entry.filter(|_| item.offset > AFTER_DOTS) else { return };
        let Ok(name) = Name::new(item.name.clone()) else { return };
        if !entry.attr_ttl.is_zero() {
            self.coherence.replied(&entry.attr);
        }
        self.coherence.note_name(&entry.attr, (page.dir.ino, name), None);
    }

    /// What a page says about a name that the caches no longer vouch for, with what is known to be newer: right at some
    /// moment, valid for no time, so the kernel asks again before it uses it.
    fn momentary(&self, e: &DirEntry) -> Option<EntryReply> {
        let read = e.attr?;
        let untold = self.cache.untold(e.ino);
        let newest = self.cache.inodes.newest(e.ino).filter(|a| a.change > read.change).unwrap_or(read);
        Some(EntryReply { attr: overlay(newest, untold), attr_ttl: Duration::ZERO, entry_ttl: Duration::ZERO })
    }

    fn parent_of(&self, dir: &Attr) -> Ino {
        if dir.ino == self.settings.root || dir.parent.0 == 0 { dir.ino } else { dir.parent }
    }

    fn cached_entry(&self, dir: Ino, e: &DirEntry) -> Option<EntryReply> {
        let now = self.cache.now();
        let Some(KnownName::Is(ino, ..)) = self.cache.known_name(dir, &e.name, now) else { return None };
        let untold = self.cache.untold(ino);
        let is_usable =
            |known: &(Attr, u64)| ino == e.ino && (e.attr.is_some() || !self.predates_name(known, dir, &e.name));
        let (attr, attr_until) = self.cache.known_attr(ino, now).filter(is_usable)?;
        Some(EntryReply {
            attr: overlay(attr, untold),
            attr_ttl: self.coherence.attr_ttl(attr_until),
            entry_ttl: Duration::ZERO,
        })
    }

    /// Directory changes are durable when their partition has replied to them. 0 RPCs; with a delegation 1 if some are
    /// pending. Where close(2) does not wait, this also makes every file durable that was closed before, wherever it
    /// is: sync(2) does not get here.
    pub async fn fsyncdir(&self, _rq: &Request, ino: Ino) -> FsResult<()> {
        self.check_lease().await?;
        if self.settings.quick_close {
            self.data.settle_closed().await?;
            let _ = self.meta.settle(None, Settle::Sync).await; // what is lost elsewhere is reported there
        }
        self.meta.settle(Some(ino), Settle::Sync).await
    }
}
