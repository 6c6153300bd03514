//! Queries are served from the shadow, or by the partition after the pending operations on the inode.

use super::{
    Shared, Slot,
    delegation::{DelegationState, HELD_MS},
};
use crate::meta::Settle;
use fusefs_meta_state::Shadow;
use fusefs_types::{
    Attr, FileKind, FsResult, Ino,
    attr::inode_flags::KEEP_NAMES,
    ops::{Read, ReadReply},
};
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

/// Who serves a query.
enum QueryVerdict {
    /// The shadow has.
    Told(FsResult<ReadReply>),
    /// Not known before something has changed.
    Wait,
    /// The partition, when it has applied everything up to this order number.
    Behind(u64),
}

/// The query that the shadow gets in place of `read`. The shadow has no file data, and knows no locks. None means that
/// the partition has to be queried.
fn in_shadow(read: &Read) -> Option<Read> {
    match read {
        Read::Open { ino, write, name, .. } => {
            Some(Read::Open { ino: *ino, write: *write, name: name.clone(), beyond: None })
        }
        Read::Lookup { .. }
        | Read::GetAttr { .. }
        | Read::GetAttrs { .. }
        | Read::ReadLink { .. }
        | Read::ReadDir { .. }
        | Read::GetXattr { .. }
        | Read::ListXattr { .. } => Some(read.clone()),
        Read::Close { .. }
        | Read::Extents { .. }
        | Read::GetLock { .. }
        | Read::ListLocks { .. }
        | Read::Pristine { .. }
        | Read::Externals { .. }
        | Read::LockWaits { .. }
        | Read::ListTrash { .. }
        | Read::Leased { .. }
        | Read::LeaseEntries { .. }
        | Read::Sign { .. }
        | Read::StatFs
        | Read::Quotas { .. }
        | Read::Owners { .. } => None,
    }
}

impl Shared {
    /// Serves one query.
    pub(super) async fn query(self: &Arc<Self>, read: Read) -> FsResult<ReadReply> {
        let is_about_all = match &read {
            Read::StatFs | Read::Quotas { .. } | Read::ListTrash { .. } => true,
            Read::Owners { owners } => !owners.is_empty(), // else it is about limits
            _ => false,
        };
        if is_about_all {
            // A partition that does not respond counts with what it has reported last.
            let _ = tokio::time::timeout(Duration::from_millis(HELD_MS), self.settle(None, Settle::Sync)).await;
        }
        let ino = read.route().ino;
        let slot = if is_about_all || ino == Ino(0) { None } else { self.known_of(ino) };
        let Some(slot) = slot else { return self.ask_partition(read).await };
        loop {
            let changed = self.changed.notified();
            match slot.at_once(|state| self.look(&slot, state, &read)) {
                QueryVerdict::Told(result) => return result,
                QueryVerdict::Behind(order) => {
                    if order > 0 {
                        self.applied(&slot, order).await;
                    }
                    return self.ask_partition(read).await;
                }
                QueryVerdict::Wait => {
                    slot.work.notify_one();
                    changed.await;
                }
            }
        }
    }

    fn look(&self, slot: &Slot, state: &mut DelegationState, read: &Read) -> QueryVerdict {
        let ino = read.route().ino;
        if state.is_recovering() || state.is_moving(ino) {
            return QueryVerdict::Wait;
        }
        let own = in_shadow(read);
        let shadow = state.shadow.as_ref().filter(|_| !slot.in_doubt.load(Ordering::Acquire));
        let reply = own.and_then(|read| shadow?.read(self.session, &read));
        match reply {
            None => QueryVerdict::Behind(state.needed_for(read)),
            Some(_) if !state.is_trusted(self.now()) => QueryVerdict::Wait,
            Some(result) => {
                if let (Read::Open { .. }, Ok(_)) = (read, &result) {
                    self.opened.add(slot.partition, ino);
                }
                QueryVerdict::Told(result)
            }
        }
    }

    /// Whether a commit of a few bytes to this file would be acknowledged locally now.
    pub(super) fn would_write_behind(&self, ino: Ino) -> bool {
        let Some(slot) = self.known_of(ino) else { return false };
        let now = self.now();
        slot.at_once(|state| {
            // Only of files that it knows whole does the shadow know which attributes there are.
            let is_whole = |shadow: &Shadow| shadow.read(self.session, &Read::ListXattr { ino }).is_some();
            state.shadow.as_ref().is_some_and(is_whole) && state.may_write_behind(now)
        })
    }

    /// Queries the partition. Its reply may have attributes of inodes that are newer here.
    async fn ask_partition(&self, mut read: Read) -> FsResult<ReadReply> {
        match &mut read {
            Read::Open { ino, .. } => self.opened.asked(*ino),
            Read::GetAttrs { ino, also } => {
                let (ino, also) = (*ino, std::mem::take(also));
                let also = self.unknown(also);
                read = if also.is_empty() { Read::GetAttr { ino } } else { Read::GetAttrs { ino, also } };
            }
            _ => {}
        }
        let mut reply = self.meta.read(read).await?;
        match &reply {
            ReadReply::Extents { attr, .. } => self.heed(attr),
            ReadReply::Entries { dir, .. } => self.policy.lock().listed(dir),
            _ => {}
        }
        for attr in attrs_mut(&mut reply) {
            self.heed(attr);
            self.seen.fetch_max(attr.change.0, Ordering::Relaxed);
            self.renew(attr);
        }
        Ok(reply)
    }

    /// Takes note that a file keeps its names, because another session has set a flag, or that it has several. The
    /// kernel asks for a file before it removes a name, unless it did so within the validity of attributes. So this is
    /// noticed in time.
    pub(super) fn heed(&self, attr: &Attr) {
        let is_special = attr.kind != FileKind::Directory && (attr.flags & KEEP_NAMES != 0 || attr.nlink > 1);
        if is_special && let Some(slot) = self.known_of(attr.ino) {
            slot.at_once(|state| state.heed(attr));
        }
    }

    /// Those of these inodes that the shadows do not know.
    fn unknown(&self, mut inos: Vec<Ino>) -> Vec<Ino> {
        for slot in self.all() {
            inos = slot.at_once(|state| {
                let is_known = |ino: Ino| state.last_order_of(ino) > 0 || state.attr(self.session, ino).is_some();
                inos.into_iter().filter(|ino| !is_known(*ino)).collect()
            });
        }
        inos
    }

    /// Puts the attributes of the shadow in the place of older ones.
    fn renew(&self, attr: &mut Attr) {
        if let Some(slot) = self.known_of(attr.ino)
            && let Some(own) = slot.at_once(|state| state.attr(self.session, attr.ino))
            && own.change > attr.change
        {
            *attr = own;
        }
    }
}

/// Attributes in a reply that vouch for nothing else in it. Extents must be of the same moment, and so must the names
/// of a directory: with a newer version of it, a name that was removed meanwhile would count as there.
fn attrs_mut(reply: &mut ReadReply) -> Vec<&mut Attr> {
    match reply {
        ReadReply::Attr(attr) => vec![attr],
        ReadReply::Attrs { attr, others } => std::iter::once(attr).chain(others).collect(),
        ReadReply::Entry { attr, .. } => attr.iter_mut().collect(),
        ReadReply::Entries { entries, .. } => entries.iter_mut().filter_map(|entry| entry.attr.as_mut()).collect(),
        _ => Vec::new(),
    }
}
