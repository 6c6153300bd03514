//! The bytes of an object on their way to a store or from it.

use bytes::Bytes;
use std::sync::Arc;

/// A body in parts, which lie apart in memory. Stores that can do so send one after the other and join nothing.
#[derive(Clone, Debug, Default)]
pub struct ObjectBody {
    parts: Arc<[Bytes]>,
    len: u64,
}

impl ObjectBody {
    /// A body of these parts, in order.
    pub fn new(parts: Vec<Bytes>) -> ObjectBody {
        let parts: Arc<[Bytes]> = parts.into_iter().filter(|part| !part.is_empty()).collect();
        let len = parts.iter().map(|part| part.len() as u64).sum();
        ObjectBody { parts, len }
    }
    /// These bytes in parts of `part` bytes, each in memory of its own: 1 copy.
    pub fn cut(bytes: &[u8], part: usize) -> ObjectBody {
        let mut cutter = BodyCutter::new(part, bytes.len());
        cutter.add(bytes);
        cutter.finish()
    }
    /// Bytes of all parts.
    pub fn len(&self) -> u64 {
        self.len
    }
    /// Whether there are no bytes.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }
    /// The parts, none of them empty.
    pub fn parts(&self) -> &[Bytes] {
        &self.parts
    }
    /// The body in one piece of memory: 1 copy, unless it has a single part.
    pub fn join(&self) -> Bytes {
        match &self.parts[..] {
            [] => Bytes::new(),
            [one] => one.clone(),
            many => many.concat().into(),
        }
    }
    /// Whether these are its bytes.
    pub fn is(&self, bytes: &[u8]) -> bool {
        let mut rest = bytes;
        self.len == bytes.len() as u64
            && self.parts.iter().all(|part| {
                let (head, tail) = rest.split_at(part.len().min(rest.len()));
                rest = tail;
                head == &part[..]
            })
    }
}

impl From<Bytes> for ObjectBody {
    fn from(bytes: Bytes) -> ObjectBody {
        ObjectBody::new(vec![bytes])
    }
}

/// Collects bytes that arrive in pieces of any size into parts of one size: 1 copy.
pub(super) struct BodyCutter {
    part: usize,
    /// Bytes that are said to come. It only spares allocations, and may be wrong.
    expected: usize,
    len: usize,
    full: Vec<Bytes>,
    open: Vec<u8>,
}

impl BodyCutter {
    /// For parts of `part` bytes, at least 1.
    pub(super) fn new(part: usize, expected: usize) -> BodyCutter {
        BodyCutter { part: part.max(1), expected, len: 0, full: Vec::new(), open: Vec::new() }
    }
    /// Bytes so far.
    #[cfg(feature = "s3")]
    pub(super) fn len(&self) -> usize {
        self.len
    }
    pub(super) fn add(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            if self.open.is_empty() {
                self.open.reserve_exact(self.part.min(self.expected.saturating_sub(self.len)));
            }
            let (here, rest) = bytes.split_at(bytes.len().min(self.part - self.open.len()));
            self.open.extend_from_slice(here);
            (self.len, bytes) = (self.len + here.len(), rest);
            if self.open.len() == self.part {
                self.close_part();
            }
        }
    }
    pub(super) fn finish(mut self) -> ObjectBody {
        self.close_part();
        ObjectBody::new(self.full)
    }
    /// Caches charge a part by its length, so it keeps no spare room.
    fn close_part(&mut self) {
        self.full.push(std::mem::take(&mut self.open).into_boxed_slice().into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_have_one_size_however_their_bytes_arrive_and_whatever_was_expected() {
        let bytes: Vec<u8> = (0..23).collect();
        for (piece, expected) in [1, 4, 5, 7, 23].into_iter().flat_map(|piece| [0, 9, 23, 99].map(|n| (piece, n))) {
            let mut cutter = BodyCutter::new(5, expected);
            bytes.chunks(piece).for_each(|piece| cutter.add(piece));
            assert!(cutter.finish().parts().iter().eq(bytes.chunks(5)), "pieces of {piece}, {expected} expected");
        }
        assert_eq!(ObjectBody::cut(&bytes, usize::MAX).parts(), [bytes]);
        assert!(ObjectBody::cut(&[], 5).parts().is_empty());
    }

    #[test]
    fn parts_are_compared_and_joined_as_one_run_of_bytes() {
        let parts = ["ab", "", "cde"].map(|part| Bytes::from_static(part.as_bytes()));
        let body = ObjectBody::new(parts.to_vec());
        assert_eq!((body.len(), body.parts().len(), &body.join()[..]), (5, 2, &b"abcde"[..]));
        assert!(body.is(b"abcde"));
        assert!(["abcd", "abcdef", "abxde", ""].iter().all(|other| !body.is(other.as_bytes())));
        let empty = ObjectBody::from(Bytes::new());
        assert!(empty.is_empty() && empty.is(b"") && empty.join().is_empty());
    }
}
