//! Replies to reads, as they lie in memory.

use bytes::{Bytes, BytesMut};
use std::collections::BTreeMap;

/// Holes are served from these bytes.
static ZEROES: [u8; 64 << 10] = [0; 64 << 10];
/// A reply of more parts is joined: the kernel takes 1024 in one call, and many small ones are slower than a copy.
const PARTS_MAX: usize = 256;

/// Bytes of a file in order, in parts: frames of the block cache, uncommitted writes, zeroes of holes. The parts share
/// their memory with the caches, so a reply of any length costs no copy before the kernel's.
#[derive(Clone, Debug, Default)]
pub struct FileBytes {
    first: Bytes,
    /// Empty for most reads of less than a frame, and then without an allocation.
    rest: Vec<Bytes>,
    len: usize,
}

impl FileBytes {
    /// Number of bytes.
    pub fn len(&self) -> usize {
        self.len
    }
    /// At or behind the end of the file.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }
    /// The parts in file order, none of them empty.
    pub fn parts(&self) -> impl Iterator<Item = &Bytes> {
        std::iter::once(&self.first).filter(|part| !part.is_empty()).chain(&self.rest)
    }
    /// One piece of memory: copies when there are several parts.
    pub fn join(self) -> Bytes {
        if self.rest.is_empty() {
            return self.first;
        }
        let mut all = BytesMut::with_capacity(self.len);
        self.parts().for_each(|part| all.extend_from_slice(part));
        all.freeze()
    }

    fn push(&mut self, part: Bytes) {
        if part.is_empty() {
            return;
        }
        self.len += part.len();
        if self.first.is_empty() {
            self.first = part;
        } else {
            self.rest.push(part);
        }
    }

    fn push_zeroes(&mut self, mut len: u64) {
        while len > 0 {
            let part = len.min(ZEROES.len() as u64);
            self.push(Bytes::from_static(&ZEROES[..part as usize]));
            len -= part;
        }
    }
}

impl From<Bytes> for FileBytes {
    fn from(one: Bytes) -> FileBytes {
        FileBytes { len: one.len(), first: one, rest: Vec::new() }
    }
}

/// A reply under construction: what is laid later covers what is there, and what nothing covers is zero.
pub(super) struct Layers {
    from: u64,
    to: u64,
    /// By file offset, without overlaps.
    parts: BTreeMap<u64, Bytes>,
}

impl Layers {
    /// For the bytes `[offset, offset + len)` of a file.
    pub fn new(offset: u64, len: usize) -> Layers {
        Layers { from: offset, to: offset.saturating_add(len as u64), parts: BTreeMap::new() }
    }

    /// Lays bytes that belong at `at` of the file on top. What lies outside of the reply is ignored.
    pub fn lay(&mut self, at: u64, bytes: &Bytes) {
        let (from, to) = (at.max(self.from), at.saturating_add(bytes.len() as u64).min(self.to));
        if from >= to {
            return;
        }
        if let Some((&start, under)) = self.parts.range_mut(..from).next_back()
            && start + under.len() as u64 > from
        {
            let mut covered = under.split_off((from - start) as usize);
            if from + covered.len() as u64 > to {
                let rest = covered.split_off((to - from) as usize);
                self.parts.insert(to, rest);
            }
        }
        while let Some((&start, under)) = self.parts.range_mut(from..to).next() {
            let rest = (start + under.len() as u64 > to).then(|| under.split_off((to - start) as usize));
            self.parts.remove(&start);
            if let Some(rest) = rest {
                self.parts.insert(to, rest);
            }
        }
        self.parts.insert(from, bytes.slice((from - at) as usize..(to - at) as usize));
    }

    /// Whether no byte would be zero for want of a layer.
    pub fn is_covered(&self) -> bool {
        self.parts.values().map(|part| part.len() as u64).sum::<u64>() == self.to - self.from
    }

    /// Returns the reply. It costs no copy, unless it has more than [`PARTS_MAX`] parts.
    pub fn finish(self) -> FileBytes {
        let (mut out, mut at) = (FileBytes::default(), self.from);
        for (from, part) in self.parts {
            out.push_zeroes(from - at);
            at = from + part.len() as u64;
            out.push(part);
        }
        out.push_zeroes(self.to - at);
        if out.rest.len() >= PARTS_MAX { out.join().into() } else { out }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn parts_share_their_memory_until_there_are_too_many() {
        let bytes = Bytes::from(vec![1; 2 * PARTS_MAX]);
        let mut few = Layers::new(10, 100);
        few.lay(0, &bytes.slice(..50));
        few.lay(60, &bytes.slice(50..));
        let few = few.finish();
        let at: Vec<_> = few.parts().map(|part| (part.as_ptr(), part.len())).collect();
        assert_eq!(at, [(bytes[10..].as_ptr(), 40), (ZEROES.as_ptr(), 10), (bytes[50..].as_ptr(), 50)]);
        let mut many = Layers::new(0, 2 * PARTS_MAX);
        (0..PARTS_MAX).for_each(|i| many.lay(2 * i as u64, &bytes.slice(i..i + 1)));
        let many = many.finish();
        assert_eq!((many.parts().count(), many.len()), (1, 2 * PARTS_MAX));
        assert_eq!(many.join(), [1u8, 0].repeat(PARTS_MAX));
        assert!(Layers::new(5, 0).is_covered() && Layers::new(5, 0).finish().is_empty());
    }

    proptest! {
        #[test]
        fn layers_equal_copies_in_the_same_order(
            layers in prop::collection::vec((0u64..300, 0usize..120, 1u8..255), 0..20),
            offset in 0u64..200,
            len in 0usize..200,
        ) {
            let mut file = vec![0; 500];
            let mut made = Layers::new(offset, len);
            for (at, len, fill) in layers {
                file[at as usize..at as usize + len].fill(fill);
                made.lay(at, &Bytes::from(vec![fill; len]));
            }
            let want = &file[offset as usize..offset as usize + len];
            prop_assert_eq!(made.is_covered(), want.iter().all(|b| *b != 0));
            let made = made.finish();
            prop_assert_eq!(made.len(), len);
            prop_assert!(made.parts().all(|part| !part.is_empty()));
            prop_assert_eq!(&made.join()[..], want);
        }
    }
}
