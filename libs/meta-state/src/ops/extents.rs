//! Stored extents: cutting, inserting, and counting what objects and inline puts lose and gain. `covers` decides what
//! readers see of them.

use crate::{
    BlobRef, Cx, Partition,
    record::{Blob, BlobKey, Dead, DeadKey, ExtentKey, Object, StoredExtent},
};
use fusefs_types::{Extent, FsError, FsResult, Ino, ObjectId, Source, limits};

impl Partition {
    /// Stored extents overlapping `[from, to)`, in file order, whole.
    pub(crate) fn stored_in(&self, ino: Ino, from: u64, to: u64) -> impl Iterator<Item = Extent> + use<'_> {
        let first = match self.t.extents.floor(&ExtentKey { ino, offset: from }) {
            Some((k, e)) if k.ino == ino && k.offset.saturating_add(e.len) > from => k.offset,
            _ => from,
        };
        self.t
            .extents
            .range(&ExtentKey { ino, offset: first })
            .take_while(move |(k, _)| from < to && k.ino == ino && k.offset < to)
            .map(|(k, e)| e.at(k.offset))
    }
    /// Removes what is stored in `[from, to)`, in file order, at most as many extents as the command may still cut.
    /// Returns the bytes removed and how far it came: `to` when nothing is left.
    pub(crate) fn cut_stored(&mut self, cx: &mut Cx, ino: Ino, from: u64, to: u64) -> (u64, u64) {
        let mut hit: Vec<Extent> = self.stored_in(ino, from, to).take(cx.cuts + 1).collect();
        let next = if hit.len() > cx.cuts { hit.pop() } else { None };
        let reached = next.map_or(to, |e| e.offset.max(from));
        cx.cuts -= hit.len();
        let mut removed = 0;
        for e in hit {
            let key = ExtentKey { ino, offset: e.offset };
            let birth = self.t.extents.get(&key).map_or(cx.now, |s| s.birth);
            self.t.extents.remove(&key);
            for part in [e.slice(0, from), e.slice(to, u64::MAX)].into_iter().flatten() {
                self.put_extent(ino, part, birth);
            }
            if let Some(gone) = e.slice(from, to) {
                removed += gone.len;
                self.release(cx, gone.source, gone.len);
            }
        }
        self.meta.bytes = self.meta.bytes.saturating_sub(removed);
        (removed, reached)
    }
    pub(super) fn put_extent(&mut self, ino: Ino, e: Extent, birth: fusefs_types::Hlc) {
        let record = StoredExtent { len: e.len, codec: e.codec, source: e.source, birth };
        self.t.extents.put(&ExtentKey { ino, offset: e.offset }, &record);
    }
    /// Splits an extent that lies across `at`.
    pub(super) fn split_stored(&mut self, ino: Ino, at: u64) {
        let Some((k, e)) = at.checked_sub(1).and_then(|offset| self.t.extents.floor(&ExtentKey { ino, offset })) else {
            return;
        };
        let whole = e.at(k.offset);
        if k.ino != ino || whole.end() <= at {
            return;
        }
        for part in [whole.slice(0, at), whole.slice(at, u64::MAX)].into_iter().flatten() {
            self.put_extent(ino, part, e.birth);
        }
    }
    /// Stores an extent where nothing is stored. If it continues the extent before it, both become one record.
    pub(super) fn put_joined(&mut self, cx: &Cx, ino: Ino, e: Extent) {
        let mut e_all = e;
        let mut birth = cx.now;
        if let Some((k, before)) =
            e.offset.checked_sub(1).and_then(|o| self.t.extents.floor(&ExtentKey { ino, offset: o }))
            && k.ino == ino
            && continues(&before.at(k.offset), &e)
            && !self.is_covered(ino, e.offset - 1)
        {
            self.t.extents.remove(&k);
            e_all = Extent { offset: k.offset, len: before.len + e.len, codec: e.codec, source: before.source };
            birth = before.birth;
        }
        self.put_extent(ino, e_all, birth);
    }
    /// `len` more bytes reference the source.
    pub(super) fn refer(&mut self, cx: &mut Cx, source: Source, len: u64) {
        match source {
            Source::Object { id, home, skip } => {
                let before = self.object_or_new(cx, id, home);
                let end = skip.saturating_add(len).min(limits::OBJECT_BYTES_MAX as u64);
                let object = Object { live: before.live + len, size: before.size.max(end), ..before };
                self.stored.change(Some(&before), Some(&object));
                self.t.objects.put(&id, &object);
            }
            Source::Inline { index, n, .. } => {
                let key = BlobKey { index, n };
                if let Some(mut blob) = self.t.blobs.get(&key) {
                    blob.live = blob.live.saturating_add(len as u32);
                    self.t.blobs.put(&key, &blob);
                }
            }
            Source::External { id, .. } => self.recount_external(cx, id, len, 0),
            Source::Zero => {}
        }
    }
    fn object_or_new(&self, cx: &mut Cx, id: ObjectId, home: Ino) -> Object {
        cx.touched.insert(id);
        self.t.objects.get(&id).unwrap_or(Object { home, live: 0, size: 0, birth: cx.now, dead: None })
    }
    /// A commit named the object, but all its bytes were clipped: it gets a record all the same, so that it is deleted.
    pub(crate) fn note_object(&mut self, cx: &mut Cx, id: ObjectId, home: Ino) {
        let object = self.object_or_new(cx, id, home);
        self.t.objects.put(&id, &object);
    }
    /// `len` bytes less reference the source.
    pub(crate) fn release(&mut self, cx: &mut Cx, source: Source, len: u64) {
        match source {
            Source::Object { id, .. } => {
                if let Some(before) = self.t.objects.get(&id) {
                    let len = if self.faults.released_twice { len.saturating_mul(2) } else { len };
                    let object = Object { live: before.live.saturating_sub(len), ..before };
                    self.stored.change(Some(&before), Some(&object));
                    self.t.objects.put(&id, &object);
                    cx.touched.insert(id);
                }
            }
            Source::Inline { index, n, .. } => {
                let key = BlobKey { index, n };
                if let Some(mut blob) = self.t.blobs.get(&key) {
                    blob.live = blob.live.saturating_sub(len as u32);
                    self.t.blobs.put(&key, &blob);
                    cx.touched_blobs.insert(key);
                }
            }
            Source::External { id, .. } => self.recount_external(cx, id, 0, len),
            Source::Zero => {}
        }
    }
    /// Registers an inline put.
    pub(crate) fn new_blob(&mut self, cx: &mut Cx, key: BlobKey, len: u32) {
        self.t.blobs.put(&key, &Blob { len, live: 0 });
        self.meta.inline_bytes += u64::from(len);
        cx.touched_blobs.insert(key);
    }
    /// End of a command: what lost its last reference dies. Not earlier: a later piece of the same command may name it.
    pub(crate) fn settle(&mut self, cx: &mut Cx) {
        self.settle_externals(cx);
        for id in std::mem::take(&mut cx.touched) {
            let Some(mut object) = self.t.objects.get(&id) else { continue };
            if object.live == 0 && object.dead.is_none() {
                let before = object;
                object.dead = Some(cx.now);
                self.stored.change(Some(&before), Some(&object));
                self.t.objects.put(&id, &object);
                self.t.dead.put(&DeadKey { since: cx.now, id }, &Dead);
            }
        }
        for key in std::mem::take(&mut cx.touched_blobs) {
            let Some(blob) = self.t.blobs.get(&key) else { continue };
            if blob.live == 0 {
                self.t.blobs.remove(&key);
                self.meta.inline_bytes = self.meta.inline_bytes.saturating_sub(u64::from(blob.len));
                // It may be a put of this command: the metanode writes all puts before it frees any.
                cx.freed.push(BlobRef { key, len: blob.len });
            }
        }
    }
    /// Whether a commit of the caller may name this extent (PROTOCOL 31-33): Invalid for an unknown codec, inline bytes
    /// by reference, a home elsewhere, a dead object, or an unknown object of another session or incarnation.
    pub(crate) fn may_refer(&self, cx: &Cx, e: &Extent) -> FsResult<()> {
        if e.codec != 0 || e.len == 0 {
            return Err(FsError::Invalid);
        }
        let Source::Object { id, home, skip } = e.source else {
            return if e.source == Source::Zero { Ok(()) } else { Err(FsError::Invalid) };
        };
        if skip.checked_add(e.len).is_none() {
            return Err(FsError::Invalid);
        }
        match self.t.objects.get(&id) {
            Some(object) if object.dead.is_some() || object.home != home => Err(FsError::Invalid),
            Some(_) => Ok(()),
            None => {
                let own = cx
                    .caller
                    .as_ref()
                    .is_some_and(|c| id.session == c.session && id.incarnation == c.token.incarnation);
                if own && self.owns(home) { Ok(()) } else { Err(FsError::Invalid) }
            }
        }
    }
}

/// Whether `next` starts in file and source where `before` ends: then one record can hold both. Inline puts stay apart:
/// each has its own name.
pub(crate) fn continues(before: &Extent, next: &Extent) -> bool {
    if before.end() != next.offset || before.codec != next.codec {
        return false;
    }
    match (before.source, next.source) {
        (Source::Zero, Source::Zero) => true,
        (Source::Object { id, skip, .. }, Source::Object { id: next_id, skip: next_skip, .. }) => {
            id == next_id && skip + before.len == next_skip
        }
        _ => false,
    }
}
