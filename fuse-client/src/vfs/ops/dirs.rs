//! lookup, forget and directory streams.

use super::handle::{Handle, HandleKind};
use super::{
    DirItem, EntryAnswer, Lookup, OpenAnswer, Request, Vfs,
    cache::{KnownName, overlay},
    coherence::HeldFile,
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

/// Questions about remote children that a listing has under way, at most.
const REMOTE_ATTRS_AT_ONCE: usize = 32;

/// How often a lookup asks for a name whose inode was removed meanwhile.
const LOOKUPS_MAX: usize = 8;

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
    /// Looks a name up. 0 RPCs while the name and its attributes are valid, or it is absent under a lease or a
    /// delegation; else 1 (2 when the inode lives in another partition than its name). With exact names, a name is
    /// valid while a lease on its directory holds. The kernel keeps no absent name: it could not be told in time.
    pub async fn lookup(&self, rq: &Request, parent: Ino, name: Bytes) -> FsResult<Lookup> {
        let removed = RemovedId::of_hidden_name(&name);
        match (self.lookup_and_hold(rq, parent, name).await?, removed) {
            (Lookup::Absent(_), Some(id)) => self.find_removed(rq, id).await,
            (Lookup::Found(mut entry), _) => {
                entry.attr_ttl = self.coherence.query_ttl(entry.attr.ino, entry.attr_ttl);
                Ok(Lookup::Found(entry))
            }
            (absent, _) => Ok(absent),
        }
    }

    /// Looks a name up. If the thread is retrying an open, this also holds the file for it, at 1 more RPC.
    async fn lookup_and_hold(&self, rq: &Request, parent: Ino, name: Bytes) -> FsResult<Lookup> {
        let names = &self.coherence.names;
        let begin = || names.with(|names, now| names.begin_lookup(rq.pid, parent, &name, now));
        for _ in 0..LOOKUPS_MAX {
            let is_retry = begin();
            let found = self.lookup_here(rq, parent, name.clone()).await?;
            let Lookup::Found(entry) = found else {
                names.with(|names, now| names.missed(rq.pid, parent, &name, now));
                return Ok(found);
            };
            if entry.attr.kind != FileKind::Regular || !is_retry {
                return Ok(found);
            }
            let name = Name::new(name.clone())?;
            if let Some(entry) = self.coherence.hold_for_retry(rq, entry, (parent, &name)).await {
                return Ok(Lookup::Found(entry));
            }
            if let Some((entry, file)) = self.open_entry(rq, parent, &name).await? {
                self.coherence.hold(rq, file);
                return Ok(Lookup::Found(entry));
            }
        }
        begin();
        self.lookup_here(rq, parent, name.clone()).await
    }

    /// Has the directory's leader find and open what has a name now, so that no round trip of this client lies between
    /// the two. 1 RPC. None: the name is absent, or the leader cannot do that.
    async fn open_entry(&self, rq: &Request, parent: Ino, name: &Name) -> FsResult<Option<(EntryAnswer, HeldFile)>> {
        let (unknown, sent) = (self.open.creating(), self.cache.now());
        self.cache.miss();
        let open = Read::Open { ino: parent, write: false, name: Some((parent, name.clone())), beyond: None };
        let attr = match self.meta.read(open).await {
            Ok(ReadReply::Attr(attr)) => attr,
            Ok(_) | Err(FsError::NotFound) => return Ok(None),
            Err(e) => return Err(e),
        };
        let file = HeldFile::new(&self.open, attr.ino);
        drop(unknown);
        let (attr, until) = (self.cache.learn_attr(&attr, sent), (self.cache.attr_until(sent), 0));
        Ok(Some((self.coherence.give_fresh_name(rq, attr, (parent, name), until).await?, file)))
    }

    async fn lookup_here(&self, rq: &Request, parent: Ino, name: Bytes) -> FsResult<Lookup> {
        self.gate().await?;
        self.access.permit(rq, parent, SEARCH).await?;
        let name = Name::new(name)?;
        let now = self.cache.now();
        let known = self.cache.known_name(parent, &name, now);
        match known {
            Some(KnownName::Absent(_)) | None if self.cache.is_surely_absent(parent, &name, now) => {
                self.cache.hit();
                return Ok(Lookup::Absent(Duration::ZERO));
            }
            Some(KnownName::Is(ino, _, until)) => match self.attr_at(ino, parent, &name).await {
                // Another file has the name by now, or none has.
                Ok((attr, _)) if attr.nlink == 0 => self.cache.names.drop_name(parent, &name),
                Ok((attr, _)) if !self.coherence.claim_found_name(rq, &attr, (parent, &name)).await => {}
                Ok((attr, attr_until)) => {
                    let until = (attr_until, until.min(self.cache.entry_until(self.cache.now())));
                    return self.coherence.give_name(rq, attr, (parent, &name), until).await.map(Lookup::Found);
                }
                Err(FsError::NotFound | FsError::Stale) => self.cache.names.drop_name(parent, &name),
                Err(e) => return Err(e),
            },
            Some(KnownName::Absent(_)) | None => {}
        }
        // A lease delays the changes of other mounts, so a single miss takes none.
        let lease = self.settings.exact_names || matches!(known, Some(KnownName::Absent(_)));
        match self.lookup_remote(rq, parent, &name, lease).await {
            // This may be the revalidation of a dentry. Linux would ignore its error, and look the name up again.
            Err(FsError::NotFound)
                if matches!(known, Some(KnownName::Is(..))) || self.cache.names.had_target(parent, &name) =>
            {
                self.cache.names.drop_name(parent, &name);
                Err(FsError::NotFound)
            }
            Err(FsError::NotFound) => Err(self.coherence.lookup_failed(rq, parent, &name).await),
            other => other,
        }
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

    /// Asks for the name, then for the attributes if another partition has them. An inode that was removed between the
    /// two questions may have been replaced: then the directory's leader fetches both.
    async fn lookup_remote(&self, rq: &Request, parent: Ino, name: &Name, lease: bool) -> FsResult<Lookup> {
        let (mut gone, mut is_replaced) = (None, false);
        for _ in 0..LOOKUPS_MAX {
            self.cache.miss();
            let sent = self.cache.now();
            let ticket = lease.then(|| self.cache.names.ticket(parent));
            let question = Read::Lookup { parent, name: name.clone(), lease };
            let ReadReply::Entry { entry, attr, parent: dir, lease_ms } = self.meta.read(question).await? else {
                return Err(unexpected("lookup"));
            };
            let until = if entry.is_some() { self.cache.entry_until(sent) } else { self.cache.negative_until(sent) };
            self.cache.names.learn(&dir, name, entry, until, self.cache.attr_until(sent));
            if let Some(ticket) = ticket.filter(|_| lease_ms > 0) {
                self.cache.names.lease(ticket, &dir, sent.saturating_add(u64::from(lease_ms) * 1_000_000));
            }
            self.cache.learn_attr(&dir, sent);
            let Some((ino, _)) = entry else { return Ok(Lookup::Absent(Duration::ZERO)) };
            if let Some(attr) = attr {
                let (attr, until) = (self.cache.learn_attr(&attr, sent), (self.cache.attr_until(sent), until));
                return self.coherence.give_fresh_name(rq, attr, (parent, name), until).await.map(Lookup::Found);
            }
            match self.attr_at(ino, parent, name).await {
                Ok((attr, _)) if attr.nlink == 0 => self.cache.expire(ino),
                Ok((attr, attr_until)) => {
                    return self
                        .coherence
                        .give_fresh_name(rq, attr, (parent, name), (attr_until, until))
                        .await
                        .map(Lookup::Found);
                }
                Err(FsError::NotFound) => {}
                Err(e) => return Err(e),
            }
            self.cache.names.drop_name(parent, name);
            if let Some((entry, _)) = self.open_entry(rq, parent, name).await? {
                return Ok(Lookup::Found(entry));
            }
            // A name that keeps leading to no inode is damaged, and not being replaced.
            is_replaced |= gone.replace(ino).is_some_and(|before| before != ino);
        }
        if is_replaced { Err(FsError::Stale) } else { Ok(Lookup::Absent(Duration::ZERO)) }
    }

    /// The kernel dropped references to the inode, which were not the last ones if it is open. 0 RPCs.
    pub fn forget(&self, ino: Ino) {
        if !self.open.is_open(ino) {
            self.coherence.pages(ino, |pages| pages.forgotten());
        }
        self.ghosts.forget_ghost(ino);
    }

    /// Opens a directory stream. 0 RPCs: the first readdir asks.
    pub async fn opendir(&self, rq: &Request, ino: Ino, flags: i32) -> FsResult<OpenAnswer> {
        self.gate_below_root(ino).await?;
        self.access.permit(rq, ino, READ).await?;
        self.ghosts.opened(ino);
        let fh = Handle { flags, kind: HandleKind::Directory, number: (rq.unique >> 1) as u32 }.pack();
        Ok(OpenAnswer { fh, keep_cache: false, direct_io: false })
    }

    /// Closes a directory stream. 0 RPCs.
    pub fn releasedir(&self, ino: Ino, fh: u64) {
        self.listings.remove((ino, fh));
        self.ghosts.closed(ino);
    }

    /// Entries behind `offset`: 1 RPC per `READDIR_ENTRIES_MAX` names, 0 while the stream's page lasts. Reading from
    /// the start always asks.
    pub async fn readdir(&self, rq: &Request, ino: Ino, fh: u64, offset: u64, plus: bool) -> FsResult<DirPage> {
        let page = self.list(rq, ino, fh, offset, if plus { Attrs::All } else { Attrs::None }).await?;
        self.was_listed(ino, fh);
        Ok(page)
    }

    /// As [`Vfs::readdir`] with `plus`, but attributes of children that live in other partitions stay unknown: no RPC
    /// per child. For transports that can send an entry without attributes.
    pub async fn readdir_known(&self, rq: &Request, ino: Ino, fh: u64, offset: u64) -> FsResult<DirPage> {
        let page = self.list(rq, ino, fh, offset, Attrs::Known).await?;
        self.was_listed(ino, fh);
        Ok(page)
    }

    fn was_listed(&self, ino: Ino, fh: u64) {
        if let Some(handle) = Handle::unpack(fh).filter(|_| !self.settings.nodiratime) {
            self.cache.was_read(ino, handle.flags);
        }
    }

    async fn list(&self, rq: &Request, ino: Ino, fh: u64, offset: u64, attrs: Attrs) -> FsResult<DirPage> {
        self.gate().await?;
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
        let fetched = self.fetch_page(ino, after, attrs, walk).await;
        if offset == 0 && fetched.as_ref().map_or_else(|e| *e == FsError::NotFound, |page| page.dir.nlink == 0) {
            self.coherence.check_removed_listing(rq, ino).await?;
        }
        let mut page = match fetched {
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
                || EntryAnswer { attr: Attr { ino, ..page.dir }, attr_ttl: Duration::ZERO, entry_ttl: Duration::ZERO };
            return Some(DirItem { name, ino, kind: FileKind::Directory, offset, entry: plus.then(dot) });
        }
        let e = page.entries.get(position - 2)?;
        let trusted = || {
            self.cached_entry(page.dir.ino, e)
                .filter(|known| self.coherence.claim_name(&known.attr, (page.dir.ino, &e.name)))
        };
        let entry = if plus { trusted().or_else(|| self.momentary(e)) } else { None };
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
        if !entry.entry_ttl.is_zero() || !entry.attr_ttl.is_zero() {
            self.coherence.replied(&entry.attr, Some((page.dir.ino, &name)));
        } else if item.kind == FileKind::Directory {
            self.coherence.names.with(|names, _| names.directories.note(item.ino, page.dir.ino, &name, 0));
        }
    }

    /// What a page says about a name that the caches no longer vouch for, with what is known to be newer: right at some
    /// moment, valid for no time, so the kernel asks again before it uses it.
    fn momentary(&self, e: &DirEntry) -> Option<EntryAnswer> {
        let read = e.attr?;
        let untold = self.cache.untold(e.ino);
        let newest = self.cache.inodes.newest(e.ino).filter(|a| a.change > read.change).unwrap_or(read);
        Some(EntryAnswer { attr: overlay(newest, untold), attr_ttl: Duration::ZERO, entry_ttl: Duration::ZERO })
    }

    fn parent_of(&self, dir: &Attr) -> Ino {
        if dir.ino == self.settings.root || dir.parent.0 == 0 { dir.ino } else { dir.parent }
    }

    fn cached_entry(&self, dir: Ino, e: &DirEntry) -> Option<EntryAnswer> {
        let now = self.cache.now();
        let Some(KnownName::Is(ino, _, until)) = self.cache.known_name(dir, &e.name, now) else { return None };
        let untold = self.cache.untold(ino);
        let is_usable =
            |known: &(Attr, u64)| ino == e.ino && (e.attr.is_some() || !self.predates_name(known, dir, &e.name));
        let (attr, attr_until) = self.cache.known_attr(ino, now).filter(is_usable)?;
        Some(EntryAnswer {
            attr: overlay(attr, untold),
            attr_ttl: self.coherence.attr_ttl(attr_until),
            entry_ttl: self.coherence.name_ttl(until),
        })
    }

    /// Directory changes are durable when their partition has answered them. 0 RPCs; with a delegation 1 if some are
    /// pending. Where close(2) does not wait, this also makes every file durable that was closed before, wherever it
    /// is: sync(2) does not get here.
    pub async fn fsyncdir(&self, _rq: &Request, ino: Ino) -> FsResult<()> {
        self.gate().await?;
        if self.settings.quick_close {
            self.data.settle_closed().await?;
            let _ = self.meta.settle(None, Settle::Sync).await; // what is lost elsewhere is told there
        }
        self.meta.settle(Some(ino), Settle::Sync).await
    }
}
