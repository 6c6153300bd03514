//! Imported files: the records of their objects, and what is asked about them (`docs/design/import.md`). These
//! objects are in no table from which anything is deleted in a store (PROTOCOL 105).

use crate::{
    Cx, Partition,
    record::{ExtentKey, External, Inode},
};
use bytes::Bytes;
use fusefs_types::{
    Extent, FsResult, Incarnation, Ino, ObjectId, SessionId, Source,
    external::{EXTERNAL_FILES_MAX, ExternalFile, ExternalId, ExternalObject, ExternalUse},
    ops::ReadReply,
};

/// Extents in one look for external ones: about 1 us each, under the shared lock.
pub(super) const LOOKS: usize = 4096;

impl Partition {
    /// Gives a new inode its content, and stores it.
    pub(crate) fn fill_external(&mut self, cx: &mut Cx, ino: Ino, inode: &mut Inode, file: &ExternalFile) {
        let ExternalFile { object, mtime } = file;
        let id = if object.size == 0 { External::key_of_empty(ino) } else { object.id() };
        if !self.t.externals.contains(&id) {
            self.t.externals.put(&id, &External { object: object.clone(), live: 0 });
        }
        if object.size > 0 {
            let source = Source::External { id, skip: 0 };
            self.lay_extent(cx, ino, inode, Extent { offset: 0, len: object.size, codec: 0, source });
        }
        if self.faults.owns_externals {
            self.note_object(cx, ObjectId { session: SessionId(id.0), incarnation: Incarnation(0), counter: 0 }, ino);
        }
        (inode.size, inode.mtime) = (object.size, *mtime);
        self.put_file(ino, inode);
    }

    /// Keeps a user's copy from being pristine. It gets the record of an empty import, whose data is all edits.
    pub(super) fn mark_copy(&mut self, ino: Ino) {
        let first = self.extents_in(ino, 0, 1).next().and_then(|e| self.object_of(e.source));
        if let Some(object) = first {
            let record = External { object: ExternalObject { size: 0, ..object }, live: 0 };
            self.t.externals.put(&External::key_of_empty(ino), &record);
        }
    }

    /// Counts bytes that begin or cease to reference an object.
    pub(super) fn recount_external(&mut self, cx: &mut Cx, id: ExternalId, more: u64, less: u64) {
        let Some(mut record) = self.t.externals.get(&id) else { return };
        record.live = record.live.wrapping_add(more).wrapping_sub(less);
        self.external_bytes = self.external_bytes.wrapping_add(more).wrapping_sub(less);
        self.t.externals.put(&id, &record);
        cx.touched_externals.extend((record.live == 0).then_some(id));
    }

    /// End of a command: forgets the objects that have lost their last reference.
    pub(super) fn settle_externals(&mut self, cx: &mut Cx) {
        for id in std::mem::take(&mut cx.touched_externals) {
            if self.t.externals.get(&id).is_some_and(|record| record.live == 0) {
                self.t.externals.remove(&id);
            }
        }
    }

    /// Drops the rows of an inode that is freed.
    pub(super) fn forget_imported(&mut self, ino: Ino) {
        if !self.t.externals.is_empty() || !self.t.copies.is_empty() {
            self.t.externals.remove(&External::key_of_empty(ino));
            self.t.copies.remove(&ino);
        }
    }

    pub(crate) fn count_external(&self) -> u64 {
        self.externals().fold(0, |sum, (_, live)| sum.wrapping_add(live))
    }

    /// All external objects with data, and the bytes that files use of each.
    pub fn externals(&self) -> impl Iterator<Item = (ExternalObject, u64)> {
        self.t.externals.iter().map(|(_, record)| (record.object, record.live)).filter(|(_, live)| *live > 0)
    }

    pub(super) fn object_of(&self, source: Source) -> Option<ExternalObject> {
        let Source::External { id, .. } = source else { return None };
        Some(self.t.externals.get(&id)?.object)
    }

    /// What a reply carries with an external extent.
    pub(super) fn record_of(&self, source: Source) -> Option<Bytes> {
        self.object_of(source).map(|object| object.encode().into())
    }

    /// The object of a file that has one name, and just that object as its content.
    pub fn pristine(&self, ino: Ino) -> FsResult<Option<ExternalObject>> {
        let (inode, mut extents) = (self.inode(ino)?, self.extents_in(ino, 0, u64::MAX));
        let empty = self.t.externals.get(&External::key_of_empty(ino)).map(|x| x.object);
        let object = match (extents.next(), extents.next()) {
            (Some(first), _) if self.faults.supersedes_written => return Ok(self.object_of(first.source)),
            (Some(Extent { offset: 0, len, source, .. }), None) if len == inode.size && empty.is_none() => {
                self.object_of(source)
            }
            (None, _) if inode.trunc_seq == 0 => empty,
            _ => None,
        };
        Ok(object.filter(|object| object.size == inode.size && inode.nlink == 1))
    }

    fn use_of(&self, ino: Ino, object: ExternalObject, bytes: u64) -> ExternalUse {
        ExternalUse { ino, object, bytes, is_queued: self.t.copies.contains(&ino) }
    }

    pub(super) fn read_pristine(&self, ino: Ino) -> FsResult<ReadReply> {
        let found = self.pristine(ino)?.map(|object| (object.size, object));
        let uses = Vec::from_iter(found.map(|(bytes, object)| self.use_of(ino, object, bytes)));
        Ok(ReadReply::Externals { uses, next: None })
    }

    /// Data that a cover holds shows up when the leader has cleared that.
    pub(super) fn read_externals(&self, from: ExtentKey) -> ReadReply {
        let (mut uses, mut next) = (Vec::new(), None);
        for (looks, (key, e)) in self.t.extents.range(&from).enumerate().take_while(|_| self.external_bytes > 0) {
            if looks == LOOKS || uses.len() == EXTERNAL_FILES_MAX {
                next = Some((key.ino, key.offset));
                break;
            }
            uses.extend(self.object_of(e.source).map(|object| self.use_of(key.ino, object, e.len)));
        }
        ReadReply::Externals { uses, next }
    }
}
