//! The file behind the table of open handles: a memfd that the keeper holds, so that a new client process knows what is
//! open (PROTOCOL 45: a handle itself needs no table; the cluster's open-file queries do).
//!
//! Format (docs/reference/FORMATS.md): 64 bytes of header, then slots of 32 bytes: inode, `unique` of the request that
//! opened it, handle, check word; all little-endian. A free slot is all zero. Written with pwrite, never mapped: a slot
//! is one copy inside the kernel, which a SIGKILL does not cut. Cost: one pwrite of 32 bytes per open and per release.

use bytes::Buf;
use fusefs_types::SessionId;
use std::{collections::HashSet, fs::File, io, os::unix::fs::FileExt};

const MAGIC: u64 = 0x6675_7365_6668_0001;
/// From the first epoch on: a version that knows no stale handles would serve them.
const MAGIC_WITH_EPOCH: u64 = MAGIC + 1;
const HEADER: u64 = 64;
pub(crate) const SLOT: usize = 32;
/// Slots read at a time.
const BATCH: usize = 1024;

/// One open handle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HandleSlot {
    /// Inode.
    pub ino: u64,
    /// Number of the request that opened it.
    pub unique: u64,
    /// The handle.
    pub fh: u64,
}

impl HandleSlot {
    fn check(&self) -> u64 {
        (self.ino.rotate_left(7) ^ self.unique.rotate_left(29) ^ self.fh.rotate_left(43)) | 1
    }
    fn encode(&self) -> [u8; SLOT] {
        let mut b = [0; SLOT];
        for (at, word) in [self.ino, self.unique, self.fh, self.check()].into_iter().enumerate() {
            b[at * 8..][..8].copy_from_slice(&word.to_le_bytes());
        }
        b
    }
    /// None = free or damaged.
    fn decode(b: &[u8]) -> Option<HandleSlot> {
        let word = |at: usize| {
            let mut w = [0; 8];
            w.copy_from_slice(b.get(at * 8..at * 8 + 8)?);
            Some(u64::from_le_bytes(w))
        };
        let slot = HandleSlot { ino: word(0)?, unique: word(1)?, fh: word(2)? };
        (word(3)? == slot.check()).then_some(slot)
    }
}

/// The header behind the magic number.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct HandleHeader {
    /// Always set once a client has served. Without it, release b7cace5d takes every handle for locked.
    pub marks_locks: bool,
    /// Sessions of the mount that have ended.
    pub epoch: u32,
    /// The last of them.
    pub ended: SessionId,
}

/// The slots of one mount.
#[derive(Debug)]
pub(crate) struct HandleFile {
    file: File,
    free: Vec<u32>,
    slots: u32,
}

impl HandleFile {
    /// Opens a table (an empty file is a new one) and returns what is open with the numbers of the slots.
    ///
    /// # Errors
    /// InvalidData when another version wrote it, else what the file system says.
    pub(crate) fn open(file: File) -> io::Result<(HandleFile, Vec<(u32, HandleSlot)>)> {
        let len = file.metadata()?.len();
        if len < HEADER {
            file.write_all_at(&MAGIC.to_le_bytes(), 0)?;
            file.set_len(HEADER)?;
            return Ok((HandleFile { file, free: Vec::new(), slots: 0 }, Vec::new()));
        }
        let mut magic = [0; 8];
        file.read_exact_at(&mut magic, 0)?;
        if ![MAGIC, MAGIC_WITH_EPOCH].contains(&u64::from_le_bytes(magic)) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the table of open handles is of another version"));
        }
        let slots = u32::try_from((len - HEADER).div_ceil(SLOT as u64)).unwrap_or(u32::MAX);
        let (mut free, mut used) = (Vec::new(), Vec::new());
        let mut bytes = vec![0; SLOT * BATCH];
        for first in (0..slots).step_by(BATCH) {
            let n = BATCH.min((slots - first) as usize);
            let part = &mut bytes[..n * SLOT];
            part.fill(0);
            read_up_to(&file, part, HEADER + u64::from(first) * SLOT as u64)?;
            for (i, b) in (first..).zip(part.chunks(SLOT)) {
                match HandleSlot::decode(b) {
                    Some(slot) => used.push((i, slot)),
                    None => free.push(i),
                }
            }
        }
        free.reverse();
        Ok((HandleFile { file, free, slots }, used))
    }

    /// Writes a slot and returns its number. An error (memory is full) leaves nothing behind.
    pub(crate) fn insert(&mut self, slot: &HandleSlot) -> io::Result<u32> {
        let number = match self.free.pop() {
            Some(n) => n,
            None => {
                self.slots = self.slots.checked_add(1).ok_or_else(|| io::Error::other("too many open handles"))?;
                self.slots - 1
            }
        };
        let written = self.file.write_all_at(&slot.encode(), at(number));
        if written.is_err() {
            self.free.push(number);
        }
        written.map(|()| number)
    }

    /// Takes so many adjacent slots out of this process' use. Returns the file and their offset in it.
    pub(super) fn reserve(&mut self, count: u32) -> io::Result<(File, u64)> {
        let file = self.file.try_clone()?;
        let free: HashSet<u32> = self.free.iter().copied().collect();
        let used = (0..self.slots).filter(|slot| !free.contains(slot));
        let start = used.fold(0, |start, slot| if slot - start < count { slot + 1 } else { start });
        let end = start.checked_add(count).ok_or_else(|| io::Error::other("too many open handles"))?;
        self.free.retain(|slot| !(start..end).contains(slot));
        self.slots = self.slots.max(end);
        Ok((file, at(start)))
    }

    pub(super) fn header(&self) -> io::Result<HandleHeader> {
        let mut bytes = [0; 24];
        self.file.read_exact_at(&mut bytes, size_of_val(&MAGIC) as u64)?;
        let mut b = &bytes[..];
        Ok(HandleHeader { marks_locks: b.get_u32_le() != 0, epoch: b.get_u32_le(), ended: SessionId(b.get_u128_le()) })
    }

    pub(super) fn set_header(&self, h: HandleHeader) -> io::Result<()> {
        let bytes = [&u32::from(h.marks_locks).to_le_bytes()[..], &h.epoch.to_le_bytes(), &h.ended.0.to_le_bytes()];
        let magic = if h.epoch == 0 { MAGIC } else { MAGIC_WITH_EPOCH };
        self.file.write_all_at(&[&magic.to_le_bytes()[..], &bytes.concat()].concat(), 0)
    }

    /// Overwrites a slot that is in use.
    pub(super) fn replace(&self, number: u32, slot: &HandleSlot) -> io::Result<()> {
        self.file.write_all_at(&slot.encode(), at(number))
    }

    /// Frees a slot.
    pub(crate) fn remove(&mut self, number: u32) -> io::Result<()> {
        self.file.write_all_at(&[0; SLOT], at(number))?;
        self.free.push(number);
        Ok(())
    }
}

fn at(number: u32) -> u64 {
    HEADER + u64::from(number) * SLOT as u64
}

/// As `read_exact_at`, but a short file leaves the rest as it is.
fn read_up_to(file: &File, mut buf: &mut [u8], mut offset: u64) -> io::Result<()> {
    while !buf.is_empty() {
        match file.read_at(buf, offset) {
            Ok(0) => return Ok(()),
            Ok(n) => {
                buf = &mut buf[n..];
                offset += n as u64;
            }
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slot(n: u64) -> HandleSlot {
        HandleSlot { ino: n, unique: n * 2, fh: n << 40 | 1 << 32 }
    }

    #[test]
    fn what_is_open_survives_and_free_slots_are_used_again() {
        let file = tempfile::tempfile().unwrap();
        let (mut t, used) = HandleFile::open(file.try_clone().unwrap()).unwrap();
        assert!(used.is_empty());
        let numbers: Vec<u32> = (1..=3000).map(|n| t.insert(&slot(n)).unwrap()).collect();
        t.remove(numbers[4]).unwrap();
        t.remove(numbers[2999]).unwrap();
        drop(t);
        let (mut t, used) = HandleFile::open(file).unwrap();
        assert_eq!(used.len(), 2998);
        assert!(used.iter().all(|(i, s)| numbers[s.ino as usize - 1] == *i && *s == slot(s.ino)));
        assert_eq!(t.insert(&slot(9)).unwrap(), numbers[4]);
        assert_eq!(t.insert(&slot(10)).unwrap(), numbers[2999]);
        assert_eq!(t.insert(&slot(11)).unwrap(), 3000);
    }

    #[test]
    fn damage_is_not_taken_for_a_handle_and_foreign_files_are_refused() {
        let file = tempfile::tempfile().unwrap();
        let (mut t, _) = HandleFile::open(file.try_clone().unwrap()).unwrap();
        t.insert(&slot(1)).unwrap();
        t.insert(&slot(2)).unwrap();
        file.write_all_at(&[0xff], HEADER + 3).unwrap();
        assert_eq!(HandleFile::open(file.try_clone().unwrap()).unwrap().1, [(1, slot(2))]);
        file.write_all_at(&[0xff], 0).unwrap();
        assert!(HandleFile::open(file).is_err());
    }
}
