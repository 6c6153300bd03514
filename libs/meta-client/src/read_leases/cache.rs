//! Attributes, names and listings as of each partition's position, in one LRU. Pure.
//!
//! Each fact is stored under the one inode whose change voids it, and replies are put together from those.

use super::directory::{CachedDirectory, DirectoryUse};
use bytes::Bytes;
use fusefs_types::{
    Attr, FileKind, Hlc, Ino, PartitionId,
    ops::{DirEntry, Read, ReadReply},
    read_lease::InodeChange,
};
use lru::LruCache;

/// Memory of an inode with its share of the table, and of a reply without its inline bytes.
const INODE_BYTES: u64 = 288;
const REPLY_BYTES: u64 = 768;

/// Whether the partition that is asked has an inode. None: the map does not say.
pub(crate) type IsLocal<'a> = &'a (dyn Fn(Ino) -> Option<bool> + Sync);

/// Whether the lease of a reply covers an inode, so that it may be cached.
pub(super) type IsCovered<'a> = &'a dyn Fn(Ino) -> bool;

/// What is known of an inode.
#[derive(Default)]
pub(super) struct CachedInode {
    partition: PartitionId,
    pub attr: Option<Attr>,
    target: Option<Bytes>,
    pub directory: Option<Box<(CachedDirectory, DirectoryUse)>>,
    /// The reply to an open ahead, until the first open takes it. Packing may have moved its extents: the reader then
    /// asks the leader, as for any extent map that it has cached.
    pub first_extents: Option<Box<ReadReply>>,
    /// What it has cost to open the file ahead. 0 once that was used.
    pub ahead_cost: u64,
    /// An application has opened this version, so the data path has seen its first extents.
    pub was_opened: bool,
}

/// The file data in a reply.
pub(super) fn inline_bytes(reply: &ReadReply) -> u64 {
    let ReadReply::Extents { inline, .. } = reply else { return 0 };
    inline.iter().map(|(_, bytes)| bytes.len() as u64).sum()
}

/// The attributes in the reply to an open.
pub(super) fn opened_attr(reply: &ReadReply) -> Option<Attr> {
    match reply {
        ReadReply::Attr(attr) | ReadReply::Extents { attr, .. } => Some(*attr),
        _ => None,
    }
}

impl CachedInode {
    fn bytes(&self) -> u64 {
        INODE_BYTES
            + self.target.as_ref().map_or(0, |target| target.len() as u64)
            + self.directory.as_ref().map_or(0, |directory| directory.0.bytes())
            + self.first_extents.as_ref().map_or(0, |reply| REPLY_BYTES + inline_bytes(reply))
    }

    fn names(&mut self) -> &mut CachedDirectory {
        &mut self.directory.get_or_insert_default().0
    }
}

/// See the module.
pub(super) struct ReplyCache {
    inodes: LruCache<Ino, CachedInode>,
    bytes: u64,
    pub budget: u64,
}

impl ReplyCache {
    pub fn new(budget: u64) -> ReplyCache {
        ReplyCache { inodes: LruCache::unbounded(), bytes: 0, budget }
    }

    pub fn peek(&self, ino: Ino) -> Option<&CachedInode> {
        self.inodes.peek(&ino)
    }

    pub fn names(&self, dir: Ino) -> Option<&CachedDirectory> {
        Some(&self.peek(dir)?.directory.as_ref()?.0)
    }

    pub fn usage(&mut self, dir: Ino) -> Option<&mut DirectoryUse> {
        Some(&mut self.inodes.peek_mut(&dir)?.directory.as_mut()?.1)
    }

    /// Changes what is known of an inode, and then makes room.
    pub fn edit<T>(&mut self, partition: PartitionId, ino: Ino, change: impl FnOnce(&mut CachedInode) -> T) -> T {
        let inode = self.inodes.get_or_insert_mut(ino, || {
            self.bytes += INODE_BYTES;
            CachedInode { partition, ..CachedInode::default() }
        });
        self.bytes -= inode.bytes();
        let result = change(inode);
        // A huge directory must not displace everything else.
        inode.directory.take_if(|directory| directory.0.bytes() > self.budget / 2);
        self.bytes += inode.bytes();
        while self.bytes > self.budget
            && let Some((_, oldest)) = self.inodes.pop_lru()
        {
            self.bytes -= oldest.bytes();
        }
        result
    }

    pub fn apply(&mut self, change: InodeChange) {
        match change.atime {
            None => self.bytes -= self.inodes.pop(&change.ino).map_or(0, |inode| inode.bytes()),
            Some(atime) => {
                if let Some(CachedInode { attr: Some(attr), .. }) = self.inodes.peek_mut(&change.ino) {
                    attr.atime = atime;
                }
            }
        }
    }

    pub fn forget_partition(&mut self, partition: PartitionId) {
        let all = self.inodes.iter().filter(|(_, inode)| inode.partition == partition);
        for ino in all.map(|(ino, _)| *ino).collect::<Vec<_>>() {
            self.apply(InodeChange { ino, atime: None });
        }
    }

    /// An inode without a name is not cached: garbage collection waits for no lease.
    pub fn learn_attr(&mut self, partition: PartitionId, attr: &Attr, is_covered: IsCovered<'_>) {
        if attr.nlink > 0 && is_covered(attr.ino) {
            self.edit(partition, attr.ino, |inode| inode.attr = Some(*attr));
        }
    }

    /// Takes in the covered part of a reply that is of the partition's present position.
    pub fn learn(
        &mut self,
        partition: PartitionId,
        (read, reply): (&Read, &ReadReply),
        is_local: IsLocal<'_>,
        is_covered: IsCovered<'_>,
    ) {
        match (read, reply) {
            (Read::Lookup { name, .. }, ReadReply::Entry { entry, attr, parent, .. }) => {
                attr.iter().chain([parent]).for_each(|attr| self.learn_attr(partition, attr, is_covered));
                if is_covered(parent.ino) {
                    self.edit(partition, parent.ino, |dir| dir.names().learn_name(name, *entry));
                }
            }
            (Read::ReadDir { after, .. }, ReadReply::Entries { entries, end, dir }) => {
                let attrs = entries.iter().filter_map(|entry| entry.attr.as_ref());
                attrs.chain([dir]).for_each(|attr| self.learn_attr(partition, attr, is_covered));
                if is_covered(dir.ino) {
                    self.edit(partition, dir.ino, |dir| dir.names().learn_page(*after, entries, *end));
                }
            }
            (Read::ReadLink { ino }, ReadReply::Target(target)) if is_covered(*ino) => {
                self.edit(partition, *ino, |link| link.target = Some(Bytes::copy_from_slice(target)));
            }
            (_, ReadReply::Attrs { attr, others }) => {
                others.iter().chain([attr]).for_each(|attr| self.learn_attr(partition, attr, is_covered));
            }
            (_, ReadReply::Attr(attr) | ReadReply::Extents { attr, .. }) => {
                self.learn_attr(partition, attr, is_covered);
                if let Read::Open { name: Some((dir, name)), .. } = read
                    && is_local(*dir) == Some(true)
                    && is_covered(*dir)
                {
                    self.edit(partition, *dir, |dir| dir.names().learn_name(name, Some((attr.ino, attr.kind))));
                }
            }
            _ => {}
        }
    }

    pub fn has_attr(&self, ino: Ino) -> bool {
        self.peek(ino).is_some_and(|inode| inode.attr.is_some())
    }

    fn attr(&mut self, ino: Ino) -> Option<Attr> {
        self.inodes.get(&ino)?.attr
    }

    /// The attributes that the leader would send along with a name. None: they are not known.
    fn child_attr(&mut self, ino: Ino, is_local: IsLocal<'_>) -> Option<Option<Attr>> {
        if is_local(ino)? { self.attr(ino).map(Some) } else { Some(None) }
    }

    /// The leader's reply, if all of it is known. For an open, the caller has checked that the file is kept.
    pub fn reply(&mut self, partition: PartitionId, read: &Read, is_local: IsLocal<'_>) -> Option<ReadReply> {
        let attr = self.attr(read.route().ino)?;
        Some(match read {
            Read::GetAttr { .. } => ReadReply::Attr(attr),
            Read::GetAttrs { also, .. } => {
                let local = also.iter().filter(|ino| is_local(**ino) == Some(true));
                ReadReply::Attrs { attr, others: local.filter_map(|ino| self.peek(*ino)?.attr).collect() }
            }
            Read::ReadLink { ino } => ReadReply::Target(self.peek(*ino)?.target.clone()?),
            Read::Lookup { parent, name, .. } => {
                let entry = self.names(*parent)?.find(name)?;
                let child = entry.map_or(Some(None), |(ino, _)| self.child_attr(ino, is_local))?;
                ReadReply::Entry { entry, attr: child, parent: attr, lease_ms: 0 }
            }
            Read::ReadDir { ino, after, limit, plus } => {
                let (mut entries, end): (Vec<DirEntry>, bool) = self.names(*ino)?.page(*after, *limit)?;
                for entry in entries.iter_mut().filter(|_| *plus) {
                    entry.attr = self.child_attr(entry.ino, is_local)?;
                }
                ReadReply::Entries { entries, end, dir: attr }
            }
            Read::Open { ino, name, beyond, .. } => {
                // As at the leader, a name in another partition is left to the caller.
                if let Some((dir, name)) = name
                    && is_local(*dir)?
                {
                    self.inodes.promote(dir);
                    self.names(*dir)?.find(name)?.filter(|found| *found == (*ino, FileKind::Regular))?;
                }
                self.open(partition, attr, *beyond)
            }
            _ => return None,
        })
    }

    fn open(&mut self, partition: PartitionId, attr: Attr, known: Option<Hlc>) -> ReadReply {
        let first = self.edit(partition, attr.ino, |file| file.first_extents.take());
        match first.filter(|_| known.is_some_and(|version| version != attr.change)).map(|reply| *reply) {
            Some(ReadReply::Extents { extents, inline, end, .. }) => ReadReply::Extents { attr, extents, inline, end },
            _ => ReadReply::Attr(attr),
        }
    }
}
