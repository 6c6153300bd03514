//! Packs (`docs/design/client.md`): objects into which the leader puts bytes of many files. It packs
//! inline bytes, so that there is room for new ones, and what is left of objects that are mostly dead. Files are packed
//! in inode order, so one GET also fetches a file's neighbors.
//!
//! A pack has its name in the log before it is uploaded, and until it is finished the next leader gives it up. So no
//! upload is forgotten, and no extent ever names a pack whose body may be deleted. An extent moves only if it still
//! names the bytes that the leader has read; these never change. So the file, its times and its version stay.

use crate::{
    Behaviour, Cx, Partition,
    ops::extents::continues,
    record::{ExtentKey, Object, StoredExtent},
};
use fusefs_types::{
    Extent, FsError, FsResult, Hlc, Ino, ObjectId, SessionId, Source, ids::Incarnation, limits, txn::PackedExtent,
};
use std::collections::BTreeSet;

/// Marks the number of a group in the place of a session.
const GROUP: u128 = 1 << 127;
/// Records in one look for what can be packed: about 1 us each, under the shared lock.
const LOOKS: usize = 4096;
/// Small writes of so many bytes of a file are joined (`ops/join.rs`), but not with what is in objects.
const CHUNK: u64 = limits::INLINE_COMMIT_BYTES_MAX as u64;
/// So when this many extents of a chunk are in objects, the others stay inline: a slow log would end up with a pack for
/// each record.
const PACKED_MAX: usize = 4;
/// Objects with fewer dead bytes are not worth a copy of the rest.
const GAIN_MIN: u64 = 64 << 10;

/// Whether the leader of a partition has written the object, with bytes of many files, and not a client.
pub fn is_pack(id: ObjectId) -> bool {
    id.is_pack()
}

/// Where a walk over the extents of a partition is: file and offset.
pub type ExtentPlace = (Ino, u64);

/// What a leader wants to pack.
#[derive(Clone, Copy, Debug)]
pub struct Wanted<'a> {
    /// Only what was laid up to this stamp: younger bytes may soon be overwritten or joined.
    pub until: Hlc,
    /// Extents in these objects; without any, inline bytes.
    pub objects: &'a BTreeSet<ObjectId>,
    /// At most so many extents,
    pub extents: usize,
    /// of together so many bytes.
    pub bytes: u64,
}

/// A part of the walk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Packable {
    /// What was found, in the order of inodes.
    pub extents: Vec<PackedExtent>,
    /// Where to go on; None = there are no more.
    pub next: Option<ExtentPlace>,
    /// There was no room for the next one.
    pub is_full: bool,
}

/// Names the next pack. The one before, if it is not finished, is dead from now on.
pub(super) fn begin(p: &mut Partition, cx: &mut Cx) -> ObjectId {
    if let Some(given_up) = p.meta.packing.take() {
        let home = p.pack_home();
        p.note_object(cx, given_up, home);
    }
    let id = ObjectId {
        session: SessionId(GROUP | u128::from(p.id.0)),
        incarnation: Incarnation(cx.at.term as u32),
        counter: cx.now.0, // no stamp comes twice, also not after a recovery that lost commands
    };
    p.meta.packing = Some(id);
    id
}

/// Extents name the pack from now on, if they still are what was read.
pub(super) fn finish(p: &mut Partition, cx: &mut Cx, id: ObjectId, extents: &[PackedExtent]) -> FsResult<()> {
    let size = extents.iter().fold(0, |sum: u64, x| sum.saturating_add(x.extent.len));
    if extents.len() > limits::PACK_EXTENTS_MAX || size > limits::OBJECT_BYTES_MAX as u64 {
        return Err(FsError::Invalid);
    }
    if p.meta.packing != Some(id) && !p.faults.late_packs {
        return Err(FsError::Conflict);
    }
    p.meta.packing = None;
    let (home, mut skip, mut live) = (p.pack_home(), 0, 0);
    for PackedExtent { ino, extent } in extents {
        let source = Source::Object { id, home, skip };
        skip += extent.len;
        p.isolate_window(*ino, extent);
        let key = ExtentKey { ino: *ino, offset: extent.offset };
        let Some(stored) = p.t.extents.get(&key).filter(|stored| is_same(p, stored, extent)) else { continue };
        put_moved(p, key, StoredExtent { source, ..stored });
        p.release(cx, stored.source, stored.len);
        live += stored.len;
    }
    let object = Object { home, live, size, birth: cx.now, dead: None };
    p.stored.change(None, Some(&object));
    p.t.objects.put(&id, &object);
    cx.touched.insert(id); // it dies at once if nothing has moved
    Ok(())
}

/// Stores an extent that has moved into a pack. If it continues the one before it, both become one record. Not in a
/// file with covers: the age of each record decides whether it is hidden.
fn put_moved(p: &mut Partition, key: ExtentKey, moved: StoredExtent) {
    let merges = p.has(Behaviour::Staging) && !p.t.covered.contains(&key.ino);
    let before = key.offset.checked_sub(1).and_then(|offset| p.t.extents.floor(&ExtentKey { offset, ..key }));
    match before.filter(|(k, e)| merges && k.ino == key.ino && continues(&e.at(k.offset), &moved.at(key.offset))) {
        Some((first, before)) => {
            p.t.extents.remove(&key);
            p.t.extents.put(&first, &StoredExtent { len: before.len + moved.len, ..before });
        }
        None => _ = p.t.extents.put(&key, &moved),
    }
}

/// Whether a stored extent names the bytes that were read for `extent`.
fn is_same(p: &Partition, stored: &StoredExtent, extent: &Extent) -> bool {
    stored.at(extent.offset) == *extent || (p.faults.blind_packs && stored.len == extent.len)
}

impl Partition {
    /// Extents from `from` on that can go into a pack. What a cover hides is passed over: it is about to be cut.
    pub fn packable(&self, from: ExtentPlace, wanted: &Wanted<'_>) -> Packable {
        let (mut found, mut bytes) = (Packable::default(), 0);
        let (mut chunk, mut packed) = (ExtentPlace::default(), 0);
        let stored = self.t.extents.range(&ExtentKey { ino: from.0, offset: from.1 });
        for (looks, (key, e)) in stored.enumerate() {
            if chunk != (key.ino, key.offset / CHUNK) {
                (chunk, packed) = ((key.ino, key.offset / CHUNK), 0);
            }
            packed += usize::from(matches!(e.source, Source::Object { .. }));
            let asked = match e.source {
                Source::Inline { .. } => wanted.objects.is_empty() && packed < PACKED_MAX,
                Source::Object { id, .. } => wanted.objects.contains(&id),
                Source::Zero | Source::External { .. } => false,
            };
            let fits = e.birth <= wanted.until && e.len <= limits::OBJECT_BYTES_MAX as u64;
            let asked = asked && fits && !self.is_covered(key.ino, key.offset);
            let full = found.extents.len() >= wanted.extents || bytes + e.len > wanted.bytes;
            if looks == LOOKS || (asked && full) {
                (found.next, found.is_full) = (Some((key.ino, key.offset)), asked && full);
                break;
            }
            if asked {
                bytes += e.len;
                found.extents.push(PackedExtent { ino: key.ino, extent: e.at(key.offset) });
            }
        }
        found
    }

    /// Visible extents with data from `from` on, up to the end of the file `last`, each with the stamp at which it was
    /// laid; and where to go on, if there are more.
    pub fn data_extents(&self, from: ExtentPlace, last: Ino) -> (Vec<(PackedExtent, Hlc)>, Option<ExtentPlace>) {
        let stored = self.t.extents.range(&ExtentKey { ino: from.0, offset: from.1 });
        let mut stored = stored.take_while(|(key, _)| key.ino <= last);
        let found = stored.by_ref().take(LOOKS);
        let found = found.filter(|(_, e)| !matches!(e.source, Source::Zero | Source::External { .. }));
        let found = found.filter(|(key, _)| !self.is_covered(key.ino, key.offset));
        let found = found.map(|(key, e)| (PackedExtent { ino: key.ino, extent: e.at(key.offset) }, e.birth)).collect();
        (found, stored.next().map(|(key, _)| (key.ino, key.offset)))
    }

    /// Whether an extent lies in an object that copies of the file use too, or that was born up to `floor`.
    pub fn is_shared(&self, extent: &Extent, floor: Hlc) -> bool {
        let Source::Object { id, .. } = extent.source else { return false };
        self.t.objects.get(&id).is_some_and(|object| object.live > object.size || object.birth <= floor)
    }

    /// Objects after `after` that are older than `until` and less than half alive, at most `limit`, and where to go on;
    /// None = there are no more.
    pub fn sparse_objects(
        &self,
        after: Option<ObjectId>,
        until: Hlc,
        limit: usize,
    ) -> (Vec<ObjectId>, Option<ObjectId>) {
        let first = ObjectId { session: SessionId(0), incarnation: Incarnation(0), counter: 0 };
        let later = self.t.objects.range(&after.unwrap_or(first)).filter(|(id, _)| Some(*id) != after);
        let mut sparse = Vec::new();
        for (looks, (id, o)) in (1..).zip(later) {
            let is_sparse = o.live * 2 < o.size && o.size - o.live >= GAIN_MIN;
            if is_sparse && o.dead.is_none() && o.birth <= until {
                sparse.push(id);
            }
            if looks == LOOKS || sparse.len() >= limit {
                return (sparse, Some(id));
            }
        }
        (sparse, None)
    }

    /// Home of the packs of this partition: one of its inodes.
    pub fn pack_home(&self) -> Ino {
        self.ranges.iter().next().map_or(Ino::ROOT, |range| range.start.ino)
    }
}
