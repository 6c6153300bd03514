//! Gives the kernel the name that a lookup or a listing has found.

use super::{CYCLE_TIMEOUT, Coherence, NameTracker};
use crate::{
    Meta,
    vfs::{
        DirItem, EntryReply, Request,
        kernel_cache::{Detach, DirName, GivenName, LeaseRequest, ReplyKind},
        ns,
        request::caller::is_rename,
    },
};
use fusefs_types::{
    Attr, FileKind, FsError, FsResult, Ino,
    ops::{ENTRY_LEASE_LEVEL, Read, ReadReply},
};
use std::time::Duration;
use tokio::time::timeout;

/// Requests leases on entries. 1 RPC. After an error there are none, and lookups go to the partition.
pub(super) async fn request_leases(meta: &dyn Meta, names: &NameTracker, request: LeaseRequest) {
    let entries: Vec<_> = request.entries.iter().map(|((dir, name), ino, _)| (*dir, name.clone(), *ino)).collect();
    let Some(&(ino, ..)) = entries.first() else { return };
    let reply = timeout(CYCLE_TIMEOUT, meta.read(Read::LeaseEntries { ino, entries })).await;
    if let Ok(Ok(ReadReply::EntryLeases { granted, lease_ms })) = reply {
        names.with(|names, _| names.leases.granted(&request, &granted, lease_ms));
    }
}

impl Coherence {
    /// Whether entries of this kind get leases of their own in this directory.
    pub(crate) fn leases_entries(&self, dir: Ino, kind: FileKind) -> bool {
        matches!(kind, FileKind::Directory | FileKind::Symlink) && self.cache.meta.level(dir) >= ENTRY_LEASE_LEVEL
    }

    /// The inode that has this name under a lease on the entry.
    pub(crate) fn leased_entry(&self, name: &DirName) -> Option<Ino> {
        self.names.with(|names, now| names.leases.get(name, now))
    }

    /// The reply to a lookup that came at `began`, with attributes that are valid until `attr_until`.
    pub(crate) async fn give_name(
        &self,
        rq: &Request,
        (attr, attr_until): (Attr, u64),
        name: DirName,
        began: u64,
    ) -> FsResult<EntryReply> {
        self.before_reply(&attr, ReplyKind::Query).await;
        if !rq.by_handle {
            self.refuse_own_source(rq, &attr, &name, began).await?;
            if attr.kind == FileKind::Directory {
                self.prepare_move(rq, attr.ino, &name).await;
            }
        }
        let entry_ttl = self.use_entry(rq, &attr, &name);
        self.replied(&attr);
        self.note_name(&attr, name, Some(entry_ttl));
        Ok(EntryReply { attr, attr_ttl: self.query_ttl(attr.ino, self.attr_ttl(attr_until)), entry_ttl })
    }

    /// The directory that the kernel has under a name whose lookup has failed. Its attributes expire.
    #[cfg(target_os = "linux")]
    pub(crate) fn known_directory(&self, name: &DirName) -> Option<Ino> {
        let ino = self.names.with(|names, _| {
            names.given.at(name).filter(|ino| names.given.get(*ino).is_some_and(|given| given.is_directory))
        })?;
        self.cache.expire(ino);
        Some(ino)
    }

    /// A lookup has found no such name.
    pub(crate) fn missed(&self, name: &DirName) {
        self.names.with(|names, _| names.given.drop_dentry(name));
    }

    /// The kernel gets a name with this validity. None: it is part of a listing, and not of a path walk.
    pub(crate) fn note_name(&self, attr: &Attr, name: DirName, ttl: Option<Duration>) {
        let is_directory = attr.kind == FileKind::Directory;
        self.names.with(|names, now| {
            let until = ttl.map_or(0, |ttl| now.saturating_add(ns(ttl)));
            // A revalidation that finds another file only drops the dentry. A second lookup follows.
            let is_dropped = ttl.is_some() && !is_directory && names.given.at(&name).is_some_and(|ino| ino != attr.ino);
            names.given.give(attr.ino, GivenName { name, is_directory, until }, now);
            if is_dropped {
                names.given.forgotten(attr.ino);
            }
        });
        if is_directory && attr.nlink > 0 {
            self.ghosts.has_name(attr);
        }
    }

    /// Whether an item of a listing must go without attributes, because they would move the dentry of a directory, or
    /// extend an open file over stale pages.
    pub(crate) fn needs_lookup(&self, dir: Ino, item: &DirItem) -> bool {
        // A listing does not tell whether the kernel could move its dentry: another thread may hold the rename lock.
        let is_directory = item.kind == FileKind::Directory && !matches!(&item.name[..], b"." | b"..");
        (is_directory && self.names.with(|names, _| names.given.outside(item.ino, dir)).is_some())
            || item.entry.is_some_and(|entry| self.exposes_padding(&entry.attr))
    }

    /// The validity of a name. The leases of its partition are renewed in the background.
    fn use_entry(&self, rq: &Request, attr: &Attr, name: &DirName) -> Duration {
        if !self.leases_entries(name.0, attr.kind) {
            return Duration::ZERO;
        }
        let (meta, may_trust) = (&self.cache.meta, !self.cache.settings.exact_names && !rq.by_handle);
        let (ttl, renewal) = self.names.with(|names, now| {
            let ttl = names.leases.looked_up(name, attr.ino, may_trust, now);
            (ttl, names.leases.renewal(name, |dir| meta.shares_partition(dir, name.0), now))
        });
        if let Some(request) = renewal {
            let (meta, names) = (meta.clone(), self.names.clone());
            self.channel.runtime.spawn(async move { request_leases(&*meta, &names, request).await });
        }
        ttl
    }

    /// Stale if the caller may be a rename that has just found this inode as its source. 1 RPC for a hard link.
    async fn refuse_own_source(&self, rq: &Request, attr: &Attr, found: &DirName, began: u64) -> FsResult<()> {
        let Some(suspicion) = self.names.with(|names, _| names.suspect(rq.pid, attr, found, began)) else {
            return Ok(());
        };
        let is_refused = self.channel.get().await.is_some()
            && match (is_rename(rq).await, suspicion.has_links) {
                (Some(true), true) => !self.cache.leads_to(&suspicion.source, attr.ino).await?,
                (Some(true) | None, false) => true,
                (Some(false), _) | (None, true) => false,
            };
        if !is_refused {
            return Ok(());
        }
        self.names.with(|names, now| names.refuse(rq.pid, found, now));
        Err(FsError::Stale)
    }

    /// At the lookup of a directory: drops the old dentry of one that the thread's call could not move.
    async fn prepare_move(&self, rq: &Request, ino: Ino, found: &DirName) {
        let earlier = self.names.with(|names, now| names.moved_directory(rq.pid, now));
        // The same directory again is the second lookup of one try (rule 4), or a retry without a path.
        if earlier.is_some_and(|moved| moved != ino) || (earlier.is_some() && is_rename(rq).await == Some(true)) {
            self.detach(rq, ino, found).await;
        }
        let moved = self.names.with(|names, now| names.note_moved(rq.pid, ino, found.0, now));
        let Some(is_retry) = moved else { return };
        match is_rename(rq).await {
            // Source and target have both moved, and this is the only retry.
            Some(true) if is_retry => self.detach(rq, ino, found).await,
            Some(true) => {}
            _ if self.channel.now().is_none() => {}
            _ => self.free_directory_locks(rq.pid, ino).await,
        }
    }

    async fn detach(&self, rq: &Request, ino: Ino, found: &DirName) {
        let detach = self.names.with(|names, now| names.detach(rq.pid, ino, found, now));
        let Some(Detach { old: (dir, name), has_begun, ended, .. }) = detach else { return };
        if !has_begun {
            let (channel, ends) = (self.channel.clone(), ended.clone().drop_guard());
            self.channel.runtime.spawn(async move {
                channel.drop_name(dir, name).await;
                drop(ends);
            });
        }
        let _ = timeout(CYCLE_TIMEOUT, ended.cancelled()).await; // it goes on by itself
    }
}
