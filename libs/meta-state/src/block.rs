//! Records of a tree that lie side by side, packed into one allocation ([`crate::store`]).

use smallvec::SmallVec;
use std::{
    cmp::Ordering,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
};

/// A key, put together again. All but those of extended attributes fit without an allocation.
pub type Key = SmallVec<[u8; 64]>;

/// `data` has the prefix that all keys share, then records `[length of the key's rest u16][that rest][value]` in key
/// order. Neighbours differ only in the last bytes of an inode's or an object's number, so that saves a seventh.
#[derive(Clone, Default)]
pub(crate) struct Block {
    /// Log index of the last change of a key in its range.
    pub changed: u64,
    /// Where each record begins in `data`.
    offsets: Vec<u32>,
    data: Vec<u8>,
    finger: Finger,
}

/// Where the last search in a block ended. An operation accesses each of its records several times, and new inodes
/// follow each other, so the next search starts there. It has no effect on any result.
#[derive(Default)]
struct Finger(AtomicU32);

impl Clone for Finger {
    fn clone(&self) -> Finger {
        Finger(AtomicU32::new(self.0.load(Relaxed)))
    }
}

fn common<'a>(a: &'a [u8], b: &[u8]) -> &'a [u8] {
    &a[..a.iter().zip(b).take_while(|(a, b)| a == b).count()]
}

/// Compares the rests of two keys. They mostly differ in their first bytes, sooner than a call of `memcmp` returns.
#[inline]
fn compare(a: &[u8], b: &[u8]) -> Ordering {
    a.iter().zip(b).find(|(a, b)| a != b).map_or_else(|| a.len().cmp(&b.len()), |(a, b)| a.cmp(b))
}

impl Block {
    /// Of these records, ascending, with a prefix that the key `also` has, too.
    pub fn of(records: &[(Key, &[u8])], also: Option<&[u8]>, changed: u64) -> Block {
        let ends = records.first().into_iter().chain(records.last()).map(|(key, _)| &key[..]);
        let prefix = ends.chain(also).reduce(common).unwrap_or_default();
        let bytes: usize = records.iter().map(|(key, value)| 2 + key.len() - prefix.len() + value.len()).sum();
        let (offsets, data) = (Vec::with_capacity(records.len()), Vec::with_capacity(prefix.len() + bytes));
        let mut block = Block { changed, offsets, data, finger: Finger::default() };
        block.data.extend_from_slice(prefix);
        for (key, value) in records {
            block.insert(block.len(), key, value);
        }
        block
    }
    /// Number of records.
    pub fn len(&self) -> usize {
        self.offsets.len()
    }
    /// Bytes as it is packed.
    pub fn bytes(&self) -> usize {
        self.data.len()
    }
    /// Bytes if keys shared only a prefix of this length.
    pub fn bytes_with(&self, prefix: usize) -> usize {
        let own = self.prefix().len();
        self.data.len() - own + self.len() * own.saturating_sub(prefix)
    }
    /// About the bytes of [`Block::joined`].
    pub fn bytes_joined(&self, other: &Block) -> usize {
        if self.len() == 0 || other.len() == 0 {
            return self.bytes() + other.bytes();
        }
        let shared = common(self.prefix(), other.prefix()).len();
        shared + self.bytes_with(shared) + other.bytes_with(shared)
    }
    fn start(&self, i: usize) -> usize {
        self.offsets.get(i).map_or(self.data.len(), |o| *o as usize)
    }
    fn prefix(&self) -> &[u8] {
        &self.data[..self.start(0)]
    }
    /// The rest of a record's key, and its value.
    #[inline]
    fn packed(&self, i: usize) -> (&[u8], &[u8]) {
        let start = self.start(i);
        let rest = u16::from_le_bytes([self.data[start], self.data[start + 1]]) as usize;
        self.data[start + 2..self.start(i + 1)].split_at(rest)
    }
    pub fn value(&self, i: usize) -> &[u8] {
        self.packed(i).1
    }
    pub fn entry(&self, i: usize) -> (Key, &[u8]) {
        let (mut key, (rest, value)) = (Key::from_slice(self.prefix()), self.packed(i));
        key.extend_from_slice(rest);
        (key, value)
    }
    pub fn entries(&self) -> Vec<(Key, &[u8])> {
        (0..self.len()).map(|i| self.entry(i)).collect()
    }
    /// The place of a key, or where it would be.
    pub fn find(&self, key: &[u8]) -> Result<usize, usize> {
        let prefix = self.prefix();
        let Some(rest) = key.strip_prefix(prefix) else { return Err(if key < prefix { 0 } else { self.len() }) };
        let found = self.search(rest, self.finger.0.load(Relaxed) as usize);
        self.finger.0.store(found.unwrap_or_else(|i| i) as u32, Relaxed);
        found
    }
    /// Tries the record `near` and its neighbour, then bisects.
    fn search(&self, rest: &[u8], near: usize) -> Result<usize, usize> {
        let (mut lo, mut hi, mut probes) = (0, self.len(), 0);
        while lo < hi {
            let mid = if probes < 2 { near.clamp(lo, hi - 1) } else { (lo + hi) / 2 };
            match compare(self.packed(mid).0, rest) {
                Ordering::Less => lo = mid + 1,
                Ordering::Greater => hi = mid,
                Ordering::Equal => return Ok(mid),
            }
            probes += 1;
        }
        Err(lo)
    }
    /// Replaces the bytes `[start, end)` by a gap of `len` bytes; records from `moved` on lie behind it.
    fn gap(&mut self, (start, end): (usize, usize), len: usize, moved: usize) {
        let old = self.data.len();
        let new = old - (end - start) + len;
        if new == old {
            return;
        }
        if new > self.data.capacity() {
            // Exact growth in small steps: doubling would waste a quarter of the memory target.
            self.data.reserve_exact((new - old).next_multiple_of(256));
        }
        if new > old {
            self.data.resize(new, 0);
        }
        self.data.copy_within(end..old, start + len);
        self.data.truncate(new);
        for offset in &mut self.offsets[moved..] {
            *offset = offset.wrapping_add(new as u32).wrapping_sub(old as u32);
        }
    }
    /// Inserts a record at the place that [`Block::find`] has named.
    pub fn insert(&mut self, i: usize, key: &[u8], value: &[u8]) {
        if !key.starts_with(self.prefix()) {
            *self = Block::of(&self.entries(), Some(key), self.changed);
        }
        let (start, rest) = (self.start(i), &key[self.prefix().len()..]);
        self.gap((start, start), 2 + rest.len() + value.len(), i);
        let (length, body) = self.data[start..].split_at_mut(2);
        length.copy_from_slice(&(rest.len() as u16).to_le_bytes());
        body[..rest.len()].copy_from_slice(rest);
        body[rest.len()..][..value.len()].copy_from_slice(value);
        if self.offsets.len() == self.offsets.capacity() {
            self.offsets.reserve_exact(8);
        }
        self.offsets.insert(i, start as u32);
    }
    pub fn replace(&mut self, i: usize, value: &[u8]) {
        let end = self.start(i + 1);
        let start = end - self.value(i).len();
        self.gap((start, end), value.len(), i + 1);
        self.data[start..][..value.len()].copy_from_slice(value);
    }
    pub fn remove(&mut self, i: usize) {
        self.gap((self.start(i), self.start(i + 1)), 0, i + 1);
        self.offsets.remove(i);
    }
    /// Two blocks with the records of this one, which has two at least. The record `last_put` is new or has changed.
    pub fn split(&self, last_put: usize) -> (Block, Block) {
        let half = self.offsets.partition_point(|o| (*o as usize) < self.data.len() / 2).clamp(1, self.len() - 1);
        // Ascending inserts leave full blocks behind.
        let at = if last_put + 1 == self.len() { last_put } else { half };
        let entries = self.entries();
        (Block::of(&entries[..at], None, self.changed), Block::of(&entries[at..], None, self.changed))
    }
    /// Takes away the records at and above this key, as a block of their own.
    pub fn split_off(&mut self, key: &[u8]) -> Block {
        let (at, changed) = (self.find(key).unwrap_or_else(|i| i), self.changed);
        if at == self.len() {
            return Block { changed, ..Block::default() };
        }
        let entries = self.entries();
        let (below, behind) = (Block::of(&entries[..at], None, changed), Block::of(&entries[at..], None, changed));
        *self = below;
        behind
    }
    /// With the records of the next block.
    pub fn joined(&self, next: &Block) -> Block {
        let mut entries = self.entries();
        entries.extend(next.entries());
        Block::of(&entries, None, self.changed.max(next.changed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_has_the_same_result_wherever_it_starts() {
        for len in 0..9 {
            let keys: Vec<u8> = (0..len).map(|i| 2 * i + 1).collect();
            let records: Vec<(Key, &[u8])> = keys.iter().map(|key| (Key::from_slice(&[*key]), &[][..])).collect();
            let block = Block::of(&records, Some(&[]), 0);
            for (key, near) in (0..20).flat_map(|key| (0..12).map(move |near| (key, near))) {
                assert_eq!(block.search(&[key], near), keys.binary_search(&key), "{key} of {len}, from {near}");
            }
        }
    }
}
