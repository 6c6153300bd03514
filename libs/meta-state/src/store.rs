//! Ordered copy-on-write trees of packed records: 4 KiB blocks behind `Arc`, found through a small persistent index.
//! Cloning a tree is O(1); a changed block is copied only while a clone still holds it. Packing many records into one
//! allocation is what keeps an empty file near 100 bytes (`examples/memory.rs`).

pub use crate::block::Key;
use crate::{block::Block, block_index::BlockIndex, record::Record, undo::UndoLog};
use fusefs_types::{FsError, FsResult, Ino};
use siphasher::sip128::{Hasher128, SipHasher13};
use std::{cell::Cell, hash::Hasher, iter::successors, marker::PhantomData, sync::Arc};

thread_local! {
    /// Records that this thread has looked up, walked over or changed.
    static TOUCHED: Cell<u64> = const { Cell::new(0) };
    /// Bytes of blocks that this thread has copied because a clone of their tree held them.
    static COPIED: Cell<u64> = const { Cell::new(0) };
    /// Room for the key of a lookup, and the value of a change.
    static SCRATCH: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// How many records this thread has touched so far: the work of a command, counted and not timed.
pub(crate) fn touched() -> u64 {
    TOUCHED.get()
}

/// How many bytes of shared blocks this thread has copied so far. The originals stay until the last clone is dropped.
pub fn copied_bytes() -> u64 {
    COPIED.get()
}

/// A block that may be changed.
fn unshared(block: &mut Arc<Block>) -> &mut Block {
    if Arc::strong_count(block) > 1 {
        COPIED.set(COPIED.get().wrapping_add(block.bytes() as u64));
    }
    Arc::make_mut(block)
}

fn touch() {
    TOUCHED.set(TOUCHED.get().wrapping_add(1));
}

/// Bytes of a block before it is split.
pub const BLOCK_BYTES: usize = 4096;
/// A block below this is merged with a neighbour if both together are not too large.
const BLOCK_SMALL: usize = 1024;
/// Most a merge may produce, so that the next insert does not split again.
const BLOCK_MERGED: usize = 3072;
/// About what a snapshot has of a block beside its records.
const FRAME_BYTES: usize = 32;

/// What a partition needs of an ordered map from bytes to bytes.
pub trait Tree: Clone + Default {
    /// Value of a key.
    fn get(&self, key: &[u8]) -> Option<&[u8]>;
    /// Inserts or replaces; true when the key is new. `at` = log index of the change (PROTOCOL 29).
    fn put(&mut self, key: &[u8], value: &[u8], at: u64) -> bool;
    /// Removes; true when it was there.
    fn remove(&mut self, key: &[u8], at: u64) -> bool;
    /// Number of records.
    fn len(&self) -> u64;
    /// No records.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }
    /// Records with a key at or above `from`, ascending.
    fn scan(&self, from: Vec<u8>) -> impl Iterator<Item = (Key, &[u8])>;
    /// Last record with a key at or below `key`.
    fn floor(&self, key: &[u8]) -> Option<(Key, &[u8])>;
    /// Blocks in key order: (log index of the last change, records).
    fn blocks(&self) -> impl Iterator<Item = (u64, Vec<(Key, &[u8])>)>;
    /// Blocks in key order whose ranges have all keys that were put or removed behind the log index `since`. A block
    /// that is split or merged hands its index on, so a key's block is never older than that key's last change.
    fn changed(&self, since: u64) -> impl Iterator<Item = ChangedBlock<'_>>;
}

/// The tree: separator -> block; the first separator is the empty key, a block holds keys at or above its separator.
#[derive(Clone, Default)]
pub struct PackedTree {
    index: Blocks,
    len: u64,
}

type Blocks = BlockIndex<Arc<Block>>;

/// A block that has changed: the tree has these records in its range of keys, and no others.
pub struct ChangedBlock<'a> {
    /// Log index of its last change.
    pub at: u64,
    /// First key of the range.
    pub from: &'a [u8],
    /// First key behind it; None: it has no end.
    pub to: Option<&'a [u8]>,
    /// Ascending.
    pub records: Vec<(Key, &'a [u8])>,
}

impl ChangedBlock<'_> {
    fn is_below_end(&self, key: &[u8]) -> bool {
        self.to.is_none_or(|to| key < to)
    }
    /// Whether the range has room for a key, and the records are ascending and inside of it.
    fn is_in_order(&self) -> bool {
        let inside = |(key, _): &(Key, &[u8])| self.from <= &key[..] && self.is_below_end(key);
        let ends = [self.records.first(), self.records.last()];
        let ascending = self.records.is_sorted_by(|(a, _), (b, _)| a < b);
        self.is_below_end(self.from) && ascending && ends.into_iter().flatten().all(inside)
    }
}

impl PackedTree {
    /// Makes `new` the block of its range, in a few descents of the tree and not one for each record. Its log index
    /// must not be below that of any change in the range.
    ///
    /// # Errors
    /// Corrupt: the range is empty, or a record is out of order or outside of it. Nothing has changed.
    pub fn replace_range(&mut self, new: &ChangedBlock<'_>) -> FsResult<()> {
        if !new.is_in_order() {
            return Err(FsError::Corrupt);
        }
        let before = self.cut(new.from);
        if let Some(to) = new.to {
            self.cut(to);
        }
        let later = self.index.behind(new.from).map(|(key, _)| key.clone());
        let later: Vec<Arc<[u8]>> = later.take_while(|key| new.is_below_end(key)).collect();
        for separator in later.iter().map(|key| &key[..]).chain([new.from]) {
            self.len -= self.index.remove(separator).map_or(0, |block| block.len() as u64);
        }
        self.len += new.records.len() as u64;
        self.index.insert(new.from, Arc::new(Block::of(&new.records, None, new.at)));
        for separator in [&before, new.from].into_iter().chain(new.to) {
            self.drop_if_empty(separator);
        }
        if self.len == 0 {
            self.index = Blocks::default(); // most trees of most partitions are empty, and take no memory
        }
        Ok(())
    }
    /// The block whose range has this key, with its separator. Never None: the first separator is the empty key.
    fn block_of<'a>(index: &'a mut Blocks, key: &[u8]) -> Option<(&'a Arc<[u8]>, &'a mut Arc<Block>)> {
        if index.is_empty() {
            index.insert(&[], Arc::new(Block::default()));
        }
        index.floor_mut(key)
    }
    /// Lets a block begin at this key. Returns the separator of the block that had it.
    fn cut(&mut self, key: &[u8]) -> Arc<[u8]> {
        let Some((separator, block)) = Self::block_of(&mut self.index, key) else { return key.into() };
        let separator = separator.clone();
        if *separator != *key {
            let behind = Arc::make_mut(block).split_off(key);
            self.index.insert(key, Arc::new(behind));
        }
        separator
    }
    /// Gives the range of a block without records to the block before it, if there is one.
    fn drop_if_empty(&mut self, separator: &[u8]) {
        let empty = self.index.get(separator).filter(|block| block.len() == 0 && !separator.is_empty());
        let Some(changed) = empty.map(|block| block.changed) else { return };
        self.index.remove(separator);
        if let Some((_, before)) = self.index.floor_mut(separator) {
            Arc::make_mut(before).changed = before.changed.max(changed);
        }
    }
    /// [`Tree::put`]; `see` gets the value that was there.
    fn put_seeing(&mut self, key: &[u8], value: &[u8], at: u64, see: impl FnOnce(&[u8])) -> bool {
        let Some((_, block)) = Self::block_of(&mut self.index, key) else { return false };
        let block = unshared(block);
        block.changed = block.changed.max(at);
        let found = block.find(key);
        match found {
            Ok(i) => {
                see(block.value(i));
                block.replace(i, value);
            }
            Err(i) => block.insert(i, key, value),
        }
        self.len += u64::from(found.is_err());
        if block.bytes() > BLOCK_BYTES && block.len() > 1 {
            let (left, right) = block.split(found.unwrap_or_else(|i| i));
            *block = left;
            let separator = right.entry(0).0;
            self.index.insert(&separator, Arc::new(right));
        }
        found.is_err()
    }
    /// [`Tree::remove`]; `see` gets the value that was there.
    fn remove_seeing(&mut self, key: &[u8], at: u64, see: impl FnOnce(&[u8])) -> bool {
        // Looked at first: floor_mut would copy shared blocks for nothing.
        let Some(i) = self.index.floor(key).and_then(|(_, block)| block.find(key).ok()) else { return false };
        let Some((separator, block)) = self.index.floor_mut(key) else { return false };
        let block = unshared(block);
        see(block.value(i));
        block.remove(i);
        block.changed = block.changed.max(at);
        self.len -= 1;
        if block.bytes() < BLOCK_SMALL {
            let separator = separator.clone();
            self.merge_small(&separator);
        }
        true
    }
    /// Joins a small block with a neighbour, so that scattered removals do not leave a tree of crumbs.
    fn merge_small(&mut self, separator: &[u8]) {
        let Some(block) = self.index.get(separator) else { return };
        if self.index.len() == 1 {
            if block.len() == 0 {
                self.index.remove(separator);
            }
            return;
        }
        let fits = |other: &Arc<Block>| block.bytes_joined(other) <= BLOCK_MERGED;
        let next = self.index.behind(separator).next().filter(|(_, b)| fits(b)).map(|(k, _)| k.clone());
        let left = match next {
            Some(_) => Some(Arc::from(separator)),
            None => self.index.before(separator).filter(|(_, b)| fits(b)).map(|(k, _)| k.clone()),
        };
        let Some(left) = left else { return };
        let right: Arc<[u8]> = next.unwrap_or_else(|| Arc::from(separator));
        let Some(moved) = self.index.remove(&right) else { return };
        if let Some((_, block)) = self.index.floor_mut(&left) {
            *block = Arc::new(block.joined(&moved));
        }
    }
    /// About the bytes that a snapshot has of the blocks that have changed behind the log index `since`, and of all.
    pub(crate) fn snapshot_bytes(&self, since: u64) -> (u64, u64) {
        self.index.iter().fold((0, 0), |(changed, all), (_, block)| {
            let bytes = (FRAME_BYTES + block.bytes_with(0) + 4 * block.len()) as u64;
            (changed + if block.changed > since { bytes } else { 0 }, all + bytes)
        })
    }
}

impl Tree for PackedTree {
    fn get(&self, key: &[u8]) -> Option<&[u8]> {
        let (_, block) = self.index.floor(key)?;
        block.find(key).ok().map(|i| block.value(i))
    }
    fn put(&mut self, key: &[u8], value: &[u8], at: u64) -> bool {
        self.put_seeing(key, value, at, |_| {})
    }
    fn remove(&mut self, key: &[u8], at: u64) -> bool {
        self.remove_seeing(key, at, |_| {})
    }
    fn len(&self) -> u64 {
        self.len
    }
    fn scan(&self, from: Vec<u8>) -> impl Iterator<Item = (Key, &[u8])> {
        // Most scans end in their first block.
        let first = self.index.floor(&from);
        let start = first.map_or(0, |(_, block)| block.find(&from).unwrap_or_else(|i| i));
        let later = first.into_iter().flat_map(|(separator, _)| self.index.behind(separator));
        let blocks = first.map(|(_, block)| (block, start)).into_iter().chain(later.map(|(_, block)| (block, 0)));
        blocks.flat_map(|(block, start)| (start..block.len()).map(move |i| block.entry(i)))
    }
    fn floor(&self, key: &[u8]) -> Option<(Key, &[u8])> {
        let (separator, block) = self.index.floor(key)?;
        if let Some(i) = block.find(key).map_or_else(|i| i.checked_sub(1), Some) {
            return Some(block.entry(i));
        }
        // Removals may leave the first block empty or a block without keys at or below `key`: look further left then.
        let mut blocks = successors(self.index.before(separator), |(separator, _)| self.index.before(separator));
        blocks.find_map(|(_, block)| Some(block.entry(block.len().checked_sub(1)?)))
    }
    fn blocks(&self) -> impl Iterator<Item = (u64, Vec<(Key, &[u8])>)> {
        self.index.iter().filter(|(_, block)| block.len() > 0).map(|(_, block)| (block.changed, block.entries()))
    }
    fn changed(&self, since: u64) -> impl Iterator<Item = ChangedBlock<'_>> {
        // A tree without blocks does not know when its last record went.
        let nothing = self.index.is_empty().then(|| ChangedBlock { at: since, from: &[], to: None, records: vec![] });
        let ends = self.index.iter().skip(1).map(|(separator, _)| Some(&separator[..])).chain([None]);
        let changed = self.index.iter().zip(ends).filter(move |((_, block), _)| block.changed > since);
        let blocks = changed.map(|((from, b), to)| ChangedBlock { at: b.changed, from, to, records: b.entries() });
        nothing.into_iter().chain(blocks)
    }
}

/// 128-bit hash of one record, summed into the running digest.
pub(crate) fn record_hash(tree: u8, key: &[u8], value: &[u8]) -> u128 {
    let mut h = SipHasher13::new_with_keys(u64::from(tree), 0x6675_7365_6673);
    h.write_u32(key.len() as u32);
    h.write(key);
    h.write(value);
    h.finish128().as_u128()
}

/// A tree of one kind of record, with its part of the running digest (PROTOCOL 8).
pub struct Table<R> {
    tree: PackedTree,
    digest: u128,
    /// Of all keys and values.
    bytes: u64,
    at: u64,
    undo: UndoLog,
    /// The inodes of the keys that were put or removed. None: they are not noted.
    watched: Option<Vec<Ino>>,
    kind: PhantomData<fn() -> R>,
}

impl<R> Clone for Table<R> {
    fn clone(&self) -> Self {
        Table { tree: self.tree.clone(), undo: self.undo.clone(), watched: self.watched.clone(), ..*self }
    }
}

impl<R> Default for Table<R> {
    fn default() -> Self {
        Table {
            tree: PackedTree::default(),
            digest: 0,
            bytes: 0,
            at: 0,
            undo: UndoLog::default(),
            watched: None,
            kind: PhantomData,
        }
    }
}

impl<R: Record> Table<R> {
    fn key(key: &R::Key) -> Vec<u8> {
        let mut out = Vec::with_capacity(48);
        R::encode_key(key, &mut out);
        out
    }
    /// Encodes a key, and the record if there is one, without an allocation.
    fn encoded<T>(key: &R::Key, record: Option<&R>, with: impl FnOnce(&[u8], &[u8]) -> T) -> T {
        let mut bytes = SCRATCH.take();
        bytes.clear();
        R::encode_key(key, &mut bytes);
        let key_len = bytes.len();
        if let Some(record) = record {
            record.encode(&mut bytes);
        }
        let result = with(&bytes[..key_len], &bytes[key_len..]);
        if bytes.capacity() <= BLOCK_BYTES {
            SCRATCH.set(bytes);
        }
        result
    }
    fn value(&self, key: &R::Key) -> Option<&[u8]> {
        touch();
        if self.is_empty() { None } else { Self::encoded(key, None, |key, _| self.tree.get(key)) }
    }
    /// The record of a key. Records are decoded once when a snapshot is read, so a failure here cannot come from disk.
    pub fn get(&self, key: &R::Key) -> Option<R> {
        R::decode(self.value(key)?).ok()
    }
    /// Whether there is a record.
    pub fn contains(&self, key: &R::Key) -> bool {
        self.value(key).is_some()
    }
    /// Inserts or replaces; true when new.
    pub fn put(&mut self, key: &R::Key, record: &R) -> bool {
        touch();
        Self::encoded(key, Some(record), |key, value| self.put_raw(key, value, self.at, |_| {}))
    }
    /// Inserts or replaces, and returns what was there: cheaper than a look before it.
    pub(crate) fn replace(&mut self, key: &R::Key, record: &R) -> Option<R> {
        touch();
        let mut old = None;
        let see = |bytes: &[u8]| old = R::decode(bytes).ok();
        Self::encoded(key, Some(record), |key, value| self.put_raw(key, value, self.at, see));
        old
    }
    /// Removes; true when it was there.
    pub fn remove(&mut self, key: &R::Key) -> bool {
        touch();
        !self.is_empty() && Self::encoded(key, None, |key, _| self.remove_raw(key, self.at))
    }
    /// Number of records.
    pub fn len(&self) -> u64 {
        self.tree.len()
    }
    /// No records.
    pub fn is_empty(&self) -> bool {
        self.tree.is_empty()
    }
    /// All records at or above `from`, ascending.
    pub fn range<'a>(&'a self, from: &R::Key) -> impl Iterator<Item = (R::Key, R)> + use<'a, R> {
        self.tree.scan(Self::key(from)).filter_map(Self::both)
    }
    /// Last record at or below `key`.
    pub fn floor(&self, key: &R::Key) -> Option<(R::Key, R)> {
        Self::both(Self::encoded(key, None, |key, _| self.tree.floor(key))?)
    }
    /// All records, ascending.
    pub fn iter(&self) -> impl Iterator<Item = (R::Key, R)> {
        self.tree.scan(Vec::new()).filter_map(Self::both)
    }
    /// All keys, ascending.
    pub fn keys(&self) -> impl Iterator<Item = R::Key> {
        self.tree.scan(Vec::new()).inspect(|_| touch()).filter_map(|(key, _)| R::decode_key(&key).ok())
    }
    /// Records whose encoded key starts with `prefix`.
    pub fn prefix(&self, prefix: Vec<u8>) -> impl Iterator<Item = (R::Key, R)> {
        self.tree.scan(prefix.clone()).take_while(move |(k, _)| k.starts_with(&prefix)).filter_map(Self::both)
    }
    /// Their keys, and the lengths of their encoded values, which are not decoded.
    pub(crate) fn prefix_lengths(&self, prefix: Vec<u8>) -> impl Iterator<Item = (R::Key, usize)> {
        let records = self.tree.scan(prefix.clone()).take_while(move |(k, _)| k.starts_with(&prefix));
        records.inspect(|_| touch()).filter_map(|(key, value)| Some((R::decode_key(&key).ok()?, value.len())))
    }
    /// The length of a key's encoded value.
    pub(crate) fn length(&self, key: &R::Key) -> Option<usize> {
        self.value(key).map(<[u8]>::len)
    }
    fn both((k, v): (Key, &[u8])) -> Option<(R::Key, R)> {
        touch();
        Some((R::decode_key(&k).ok()?, R::decode(v).ok()?))
    }
    /// Log index that the following changes are noted under.
    pub(crate) fn at(&mut self, index: u64) {
        self.at = index;
    }
    /// Notes the following puts and removals, in a table whose keys begin with an inode number.
    pub(crate) fn watch(&mut self) {
        self.watched = Some(Vec::new());
    }
    /// Stops that, and returns the inodes.
    pub(crate) fn take_watched(&mut self) -> Vec<Ino> {
        self.watched.take().unwrap_or_default()
    }
    fn note_watched(&mut self, key: &[u8]) {
        if let (Some(watched), Some(ino)) = (&mut self.watched, key.first_chunk()) {
            watched.push(Ino(u64::from_be_bytes(*ino)));
        }
    }
    /// Makes the following puts and removals reversible.
    pub(crate) fn start_undo(&mut self) {
        self.undo.start();
    }
    /// Keeps them.
    pub(crate) fn discard_undo(&mut self) {
        self.undo.discard();
    }
    /// Reverses them.
    pub(crate) fn undo(&mut self) {
        for (key, old) in self.undo.unwind() {
            match old {
                Some(value) => self.put_raw(&key, &value, self.at, |_| {}),
                None => self.remove_raw(&key, self.at),
            };
        }
    }
    /// Whether one of them has this key.
    pub(crate) fn has_undo(&self, key: &R::Key) -> bool {
        Self::encoded(key, None, |key, _| self.undo.has(key))
    }
    /// Sum of the records' hashes.
    pub(crate) fn digest(&self) -> u128 {
        self.digest
    }
    /// Bytes of all keys and values.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }
    /// The records as they are stored.
    pub(crate) fn tree(&self) -> &PackedTree {
        &self.tree
    }
    /// Takes a block that has changed since the records here were written. Most of its records have not: these are
    /// neither decoded nor hashed again. Corrupt: a record is damaged, out of order or outside of the range.
    pub(crate) fn load_changed(&mut self, block: &ChangedBlock<'_>) -> FsResult<()> {
        let hash = |(key, value): &(Key, &[u8])| record_hash(R::TREE, key, value);
        let (mut digest, mut scratch) = (self.digest, Vec::new());
        let (size, mut old_bytes) = (|(key, value): &(Key, &[u8])| (key.len() + value.len()) as u64, 0);
        let here = self.tree.scan(block.from.to_vec()).take_while(|(key, _)| block.is_below_end(key));
        let mut here = here.inspect(|old| old_bytes += size(old)).peekable();
        for record in &block.records {
            while let Some(gone) = here.next_if(|old| old.0 <= record.0 && old != record) {
                digest = digest.wrapping_sub(hash(&gone));
            }
            if here.next_if_eq(record).is_none() {
                Self::check(&record.0, record.1, &mut scratch)?;
                digest = digest.wrapping_add(hash(record));
            }
        }
        let digest = here.fold(digest, |digest, gone| digest.wrapping_sub(hash(&gone)));
        let bytes = self.bytes - old_bytes + block.records.iter().map(size).sum::<u64>();
        self.tree.replace_range(block).map(|()| (self.digest, self.bytes) = (digest, bytes))
    }
    /// Takes the next block of a snapshot. Corrupt: a record is damaged, or not behind all before it.
    pub(crate) fn load(&mut self, at: u64, records: Vec<(Key, &[u8])>) -> FsResult<()> {
        let Some((first, _)) = records.first() else { return Ok(()) };
        let from = if self.is_empty() { Key::new() } else { first.clone() };
        if self.tree.scan(from.to_vec()).next().is_some() {
            return Err(FsError::Corrupt);
        }
        self.load_changed(&ChangedBlock { at, from: &from, to: None, records })
    }
    /// Decodes a record, and in its newest version encodes it again (one logical record has one encoding). Older
    /// versions stay as they are until they are written again.
    fn check(key: &[u8], value: &[u8], again: &mut Vec<u8>) -> FsResult<()> {
        let (k, v) = (R::decode_key(key)?, R::decode(value)?);
        again.clear();
        R::encode_key(&k, again);
        let key_len = again.len();
        v.encode(again);
        let (k2, v2) = again.split_at(key_len);
        let odd = v2 != value && v2.first() == value.first();
        if k2 != key || odd { Err(FsError::Corrupt) } else { Ok(()) }
    }
    /// Inserts or replaces; true when new. `see` gets what was there.
    fn put_raw(&mut self, key: &[u8], value: &[u8], at: u64, see: impl FnOnce(&[u8])) -> bool {
        self.note_watched(key);
        self.digest = self.digest.wrapping_add(record_hash(R::TREE, key, value));
        self.bytes += (key.len() + value.len()) as u64;
        let is_new = self.tree.put_seeing(key, value, at, |old| {
            self.undo.note(key, Some(old));
            self.bytes -= (key.len() + old.len()) as u64;
            self.digest = self.digest.wrapping_sub(record_hash(R::TREE, key, old));
            see(old);
        });
        if is_new {
            self.undo.note(key, None);
        }
        is_new
    }
    fn remove_raw(&mut self, key: &[u8], at: u64) -> bool {
        self.note_watched(key);
        self.tree.remove_seeing(key, at, |old| {
            self.undo.note(key, Some(old));
            self.bytes -= (key.len() + old.len()) as u64;
            self.digest = self.digest.wrapping_sub(record_hash(R::TREE, key, old));
        })
    }
}
