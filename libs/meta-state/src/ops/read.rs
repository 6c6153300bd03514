//! Reads: a partition serves them from its state, never through the log. The metanode has made sure that the state is
//! recent enough (ReadIndex). The leader keeps in memory which sessions have a file open (PROTOCOL 22).
//!
//! - A key of another partition: WrongRange. No such inode: NotFound. A name or inode under an undecided transaction,
//!   or a name in a directory that is delegated to another session: Conflict, and the metanode retries shortly.
//! - lookup of an absent name gives a reply, not an error; in a removed directory it is NotFound.
//! - readdir: cookies above `after`, so that it is stateless and survives restarts and concurrent changes; a removed
//!   directory is empty.
//! - open by a name that is another inode's by now: NotFound, so that no client opens a file that was replaced. An open
//!   for reading returns the first extents and their inline bytes, so a small file needs no other query.
//! - Extents: slices of the requested range; the metanode adds the bytes of inline ones from the blob file.

use super::{flock, owners, quota, xattr};
use crate::{
    Partition, locks,
    record::{BlobKey, DentryKey, ExtentKey},
};
use fusefs_types::{
    Attr, FileKind, FsError, FsResult, Ino, Name, SessionId, Source, limits,
    ops::{DirEntry, Read, ReadReply},
    trash::RemovedId,
};

/// How much of a file one reply may carry.
#[derive(Clone, Copy)]
struct ExtentRoom {
    extents: usize,
    /// Inline bytes.
    bytes: u64,
}

const FULL_ROOM: ExtentRoom = ExtentRoom { extents: limits::EXTENTS_REPLY_MAX, bytes: limits::INLINE_REPLY_BYTES_MAX };

/// What every open of a changed file pays for, read or not. Staged bytes go along only if they may be the whole file.
fn open_room(size: u64) -> ExtentRoom {
    let is_small = size <= limits::STAGE_UP_TO_BYTES as u64;
    let bytes = if is_small { limits::STAGE_UP_TO_BYTES } else { limits::INLINE_COMMIT_BYTES_MAX };
    ExtentRoom { extents: limits::OPEN_EXTENTS_MAX, bytes: bytes as u64 }
}

/// Conflict when the reply depends on a transaction that is not decided here.
fn wait(blocked: bool) -> FsResult<()> {
    if blocked { Err(FsError::Conflict) } else { Ok(()) }
}

impl Partition {
    /// Serves a read of `session`.
    pub fn read(&self, session: SessionId, read: &Read) -> FsResult<ReadReply> {
        match read {
            Read::Lookup { parent, name, .. } => self.lookup(session, *parent, name),
            // The leader adds the lease.
            Read::LeaseEntries { entries, .. } => Ok(ReadReply::EntryLeases {
                granted: entries.iter().map(|entry| self.may_lease_entry(session, entry)).collect(),
                lease_ms: 0,
            }),
            Read::GetAttr { ino } => self.getattr(*ino).map(ReadReply::Attr),
            Read::GetAttrs { ino, also } => {
                let others = also.iter().filter_map(|ino| self.getattr(*ino).ok()).collect();
                Ok(ReadReply::Attrs { attr: self.getattr(*ino)?, others })
            }
            Read::Open { ino, write, name, beyond } => {
                self.may_open(session, *ino)?;
                wait(locks::is_superseded(self, *ino))?;
                if let Some((parent, name)) = name {
                    self.leads_to(session, *parent, name, *ino)?;
                }
                let inode = self.inode(*ino)?;
                if *write && inode.is_dir() {
                    return Err(FsError::IsDirectory);
                }
                if *write {
                    inode.may_grow()?;
                }
                let attr = self.getattr(*ino)?;
                match beyond {
                    // Of an empty file there is nothing to tell.
                    Some(version) if inode.kind == FileKind::Regular && inode.size > 0 && inode.change != *version => {
                        self.extents(*ino, (0, u64::MAX), true, open_room(inode.size))
                    }
                    _ => Ok(ReadReply::Attr(attr)),
                }
            }
            // The state has no open files: the leader removes the holder from its table.
            Read::Close { .. } => Ok(ReadReply::Closed),
            Read::ReadLink { ino } => match self.inode(*ino)? {
                inode if inode.kind == FileKind::Symlink => Ok(ReadReply::Target(inode.target)),
                _ => Err(FsError::Invalid),
            },
            Read::ReadDir { ino, after, limit, plus } => self.readdir(session, *ino, *after, *limit, *plus),
            Read::GetXattr { ino, name } => Ok(ReadReply::Xattr(xattr::get(self, *ino, name)?)),
            Read::ListXattr { ino } => Ok(ReadReply::XattrNames(xattr::list(self, *ino)?)),
            Read::Extents { ino, offset, len, data } => {
                self.extents(*ino, (*offset, offset.saturating_add(*len)), *data, FULL_ROOM)
            }
            Read::GetLock { ino, owner, start, end, write, .. } => {
                let held = flock::get(self, session, *ino, *owner, (*start, *end), *write)?;
                Ok(ReadReply::Lock { held, ticket: 0 })
            }
            Read::ListLocks { ino } => Ok(ReadReply::Locks(flock::list(self, *ino)?)),
            // The state has no waiting calls: the leader replies from its queue.
            Read::LockWaits { .. } => Ok(ReadReply::LockWaits(Vec::new())),
            Read::ListTrash { ino, removed, uid, limit } => {
                let (names, next) = self.list_trash(RemovedId { ino: *ino, removed: *removed }, *uid, *limit);
                Ok(ReadReply::Trash { names, next })
            }
            Read::Pristine { ino } => self.read_pristine(*ino),
            Read::Externals { ino, offset } => Ok(self.read_externals(ExtentKey { ino: *ino, offset: *offset })),
            Read::StatFs => Ok(ReadReply::StatFs(self.usage())),
            Read::Quotas { project } => Ok(ReadReply::Quotas(quota::list(self, *project))),
            Read::Owners { owners } => Ok(ReadReply::Owners(owners::list(self, owners))),
            Read::Sign { .. } => Err(FsError::NotSupported), // only a metanode has keys
            // The state has no leases: the leader grants them.
            Read::Leased { read, .. } => self.read(session, read),
        }
    }
    /// NotFound unless the name is the inode's. The name is not checked if another partition has the directory.
    fn leads_to(&self, session: SessionId, parent: Ino, name: &Name, ino: Ino) -> FsResult<()> {
        if !self.owns(parent) {
            return Ok(());
        }
        if let Ok(dir) = self.inode(parent) {
            self.may_list(session, &dir)?;
        }
        wait(locks::blocked_name(self, parent, name))?;
        match self.find(parent, name) {
            Some((_, entry)) if entry.ino == ino => Ok(()),
            _ => Err(FsError::NotFound),
        }
    }
    fn getattr(&self, ino: Ino) -> FsResult<Attr> {
        let inode = self.inode(ino)?;
        wait(locks::blocked_ino(self, ino))?;
        Ok(inode.attr(ino))
    }
    fn lookup(&self, session: SessionId, parent: Ino, name: &Name) -> FsResult<ReadReply> {
        let dir = self.any_dir(parent)?;
        self.may_list(session, &dir)?;
        wait(locks::blocked_name(self, parent, name))?;
        let found = self.find(parent, name).map(|(_, d)| (d.ino, d.kind));
        let attr = match found {
            Some((ino, _)) if self.owns(ino) => {
                wait(locks::blocked_ino(self, ino))?;
                Some(self.inode(ino)?.attr(ino))
            }
            _ => None,
        };
        Ok(ReadReply::Entry { entry: found, attr, parent: dir.attr(parent), lease_ms: 0 })
    }
    fn readdir(&self, session: SessionId, ino: Ino, after: u64, limit: u32, plus: bool) -> FsResult<ReadReply> {
        let dir = self.inode(ino)?;
        if !dir.is_dir() {
            return Err(FsError::NotDirectory);
        }
        self.may_list(session, &dir)?;
        let limit = (limit as usize).clamp(1, limits::READDIR_ENTRIES_MAX);
        let from = DentryKey { parent: ino, cookie: after.saturating_add(1) };
        let mut found = self.t.dentries.range(&from).take_while(|(k, _)| k.parent == ino && k.cookie > after);
        let entries = found
            .by_ref()
            .take(limit)
            .map(|(k, d)| DirEntry {
                attr: if plus && !locks::blocked_ino(self, d.ino) {
                    self.t.inodes.get(&d.ino).map(|i| i.attr(d.ino))
                } else {
                    None
                },
                name: d.name,
                ino: d.ino,
                kind: d.kind,
                cookie: k.cookie,
            })
            .collect();
        Ok(ReadReply::Entries { entries, end: found.next().is_none(), dir: dir.attr(ino) })
    }
    fn extents(&self, ino: Ino, (from, to): (u64, u64), data: bool, room: ExtentRoom) -> FsResult<ReadReply> {
        let inode = self.inode(ino)?;
        match inode.kind {
            FileKind::Regular => {}
            FileKind::Directory => return Err(FsError::IsDirectory),
            _ => return Err(FsError::Invalid),
        }
        let found = self.extents_in(ino, from, to).filter_map(|e| e.slice(from, to));
        let (mut extents, mut left, mut end) = (Vec::new(), room.bytes, to);
        let mut inline = Vec::new();
        for e in found {
            let record = self.record_of(e.source);
            let bytes = if data && matches!(e.source, Source::Inline { .. }) { e.len } else { 0 };
            let bytes = record.as_ref().map_or(bytes, |record| record.len() as u64);
            // The first extent goes along unless it is staged: other puts are small. Any put fits into FULL_ROOM.
            if extents.len() == room.extents || bytes > left && (!extents.is_empty() || BlobKey::is_staged(e.source)) {
                end = e.offset;
                break;
            }
            left = left.saturating_sub(bytes);
            inline.extend(record.map(|record| (extents.len() as u32, record)));
            extents.push(e);
        }
        Ok(ReadReply::Extents { attr: inode.attr(ino), extents, inline, end })
    }
}
