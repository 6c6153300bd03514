//! Object: key = object id; live bytes, home and birth (PROTOCOL 32). A dead object has a second key (stamp of death,
//! id) so that background work finds it in order of age. Only its home partition can reference an object so far.

use super::{Record, RecordHome};
use crate::codec::{Get, Put};
use fusefs_types::{FsResult, Hlc, Ino, ObjectId, SessionId, ids::Incarnation, limits};

/// 2: with `size`.
const VERSION: u8 = 2;
const VERSION_DEAD: u8 = 1;

/// Reference count of an object in its home partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Object {
    /// Home inode; it lies in a range of this partition.
    pub home: Ino,
    /// Bytes referenced by extents.
    pub live: u64,
    /// Plain bytes up to the last one that was ever referenced: what it takes in the store. For a record of version 1,
    /// which did not note them: the bytes that were live when it was read.
    pub size: u64,
    /// Stamp of the first commit that named it.
    pub birth: Hlc,
    /// Stamp at which `live` became 0; such an object is never referenced again.
    pub dead: Option<Hlc>,
}

pub(crate) fn put_id(out: &mut Vec<u8>, id: &ObjectId) {
    out.key128(id.session.0).key32(id.incarnation.0).key64(id.counter);
}

pub(crate) fn get_id(g: &mut Get<'_>) -> FsResult<ObjectId> {
    Ok(ObjectId { session: SessionId(g.key128()?), incarnation: Incarnation(g.key32()?), counter: g.key64()? })
}

impl Record for Object {
    const TREE: u8 = 5;
    type Key = ObjectId;
    fn home(&self, _: &ObjectId) -> RecordHome {
        RecordHome::Key(self.home.into())
    }
    fn encode_key(key: &ObjectId, out: &mut Vec<u8>) {
        put_id(out, key);
    }
    fn decode_key(bytes: &[u8]) -> FsResult<ObjectId> {
        let mut g = Get(bytes);
        let id = get_id(&mut g)?;
        g.end().map(|()| id)
    }
    fn encode(&self, out: &mut Vec<u8>) {
        out.u8(VERSION).u64(self.home.0).u64(self.live).u64(self.birth.0).bool(self.dead.is_some());
        if let Some(d) = self.dead {
            out.u64(d.0);
        }
        out.u32(self.size as u32); // at most `limits::OBJECT_BYTES_MAX`
    }
    fn decode(bytes: &[u8]) -> FsResult<Object> {
        let mut g = Get(bytes);
        let version = g.version(VERSION)?;
        let (home, live, birth) = (Ino(g.u64()?), g.u64()?, Hlc(g.u64()?));
        let dead = if g.bool()? { Some(Hlc(g.u64()?)) } else { None };
        let size = if version == VERSION { g.u32()?.into() } else { live.min(limits::OBJECT_BYTES_MAX as u64) };
        g.end().map(|()| Object { home, live, size, birth, dead })
    }
}

/// Bytes of the objects at home in a partition: summed over their records when the partition is loaded, then kept up to
/// date.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stored {
    /// What they take in the store.
    pub size: u64,
    /// Bytes that extents reference.
    pub live: u64,
    /// What the dead ones take in the store.
    pub dead: u64,
}

impl Stored {
    /// Of these objects.
    pub fn of(objects: impl Iterator<Item = Object>) -> Stored {
        let mut sum = Stored::default();
        objects.for_each(|o| sum.change(None, Some(&o)));
        sum
    }
    /// A record was made, changed or removed.
    pub fn change(&mut self, before: Option<&Object>, after: Option<&Object>) {
        let new = |sum: u64, f: fn(&Object) -> u64| {
            sum.wrapping_add(after.map_or(0, f)).wrapping_sub(before.map_or(0, f)) // `before` is in the sum
        };
        (self.size, self.live) = (new(self.size, |o| o.size), new(self.live, |o| o.live));
        self.dead = new(self.dead, |o| if o.dead.is_some() { o.size } else { 0 });
    }
}

/// Order of death.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DeadKey {
    /// Stamp at which the last reference went.
    pub since: Hlc,
    pub id: ObjectId,
}

/// Marks a dead object; everything is in the key and in [`Object`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dead;

impl Record for Dead {
    const TREE: u8 = 6;
    type Key = DeadKey;
    fn home(&self, _: &DeadKey) -> RecordHome {
        RecordHome::Group
    }
    fn encode_key(key: &DeadKey, out: &mut Vec<u8>) {
        out.key64(key.since.0);
        put_id(out, &key.id);
    }
    fn decode_key(bytes: &[u8]) -> FsResult<DeadKey> {
        let mut g = Get(bytes);
        let key = DeadKey { since: Hlc(g.key64()?), id: get_id(&mut g)? };
        g.end().map(|()| key)
    }
    fn encode(&self, out: &mut Vec<u8>) {
        out.u8(VERSION_DEAD);
    }
    fn decode(bytes: &[u8]) -> FsResult<Dead> {
        let mut g = Get(bytes);
        g.version(VERSION_DEAD)?;
        g.end().map(|()| Dead)
    }
}
