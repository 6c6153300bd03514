//! A partition as a stream: checkpoints and snapshots for new replicas (PROTOCOL 29, 34).
//!
//! ```text
//! "FUSEFSMP"  then frames: [payload length u32][CRC32C of the payload u32][payload]
//! header 1: format u16, volume, partition, hash key, ranges, cursors and counters
//! block  2: tree u8, log index of its last change u64, count u32,
//!           records ([key length u16][value length u32][key][value])
//! end    3: records per tree, digest u128 (of the records as written)
//! range  4: tree u8, log index u64, first key, whether it ends u8, the key behind it (each with a length u32),
//!           count u32, records
//! ```
//! The changes since an earlier stream are a stream, too, with ranges in place of blocks: the records of a range
//! replace all that were in it. Its end has the counts and the digest of the whole state.
//!
//! Blocks come in tree and key order. Inline bytes are not here: the metanode writes them in front of this stream.

use crate::{
    codec::{Get, Put},
    partition::{Meta, Partition, Tables},
    record::{Stored, wire::Wire},
    store::{ChangedBlock, Key, Tree},
};
use fusefs_types::{FsError, FsResult, KeyRange, PartitionId, RangeSet, VolumeId};
use std::io::{self, Read, Write};

const MAGIC: &[u8; 8] = b"FUSEFSMP";
const FORMAT: u16 = 1;
const HEADER: u8 = 1;
const BLOCK: u8 = 2;
const END: u8 = 3;
const RANGE: u8 = 4;
/// Largest payload of a frame; a block holds 4 KiB or one larger record.
const FRAME_MAX: usize = 4 << 20;

fn bad(error: FsError) -> io::Error {
    let kind = if error == FsError::UpgradeNeeded { io::ErrorKind::Unsupported } else { io::ErrorKind::InvalidData };
    io::Error::new(kind, error)
}

fn write_frame(out: &mut dyn Write, payload: &[u8]) -> io::Result<()> {
    let mut head = Vec::with_capacity(8);
    head.u32(payload.len() as u32).u32(crc32c::crc32c(payload));
    out.write_all(&head)?;
    out.write_all(payload)
}

fn read_frame(from: &mut dyn Read, payload: &mut Vec<u8>) -> io::Result<()> {
    let mut head = [0; 8];
    from.read_exact(&mut head)?;
    let mut g = Get(&head);
    let (len, crc) = (g.u32().map_err(bad)? as usize, g.u32().map_err(bad)?);
    if len == 0 || len > FRAME_MAX {
        return Err(bad(FsError::Corrupt));
    }
    payload.resize(len, 0);
    from.read_exact(payload)?;
    if crc32c::crc32c(payload) == crc { Ok(()) } else { Err(bad(FsError::Corrupt)) }
}

impl Partition {
    /// A copy that later commands do not change; O(1).
    pub fn freeze(&self) -> Partition {
        self.clone()
    }
    /// Writes the whole state.
    pub fn write_to(&self, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(MAGIC)?;
        write_frame(out, &self.header())?;
        let mut payload = Vec::with_capacity(8192);
        for (number, tree) in self.t.trees(self.level()) {
            for (at, records) in tree.blocks() {
                payload.clear();
                put_records(payload.u8(BLOCK).u8(number).u64(at), &records);
                write_frame(out, &payload)?;
            }
        }
        self.write_end(out)
    }
    /// Writes what commands behind the log index `since` have changed. This value must have executed them itself: one
    /// that was read from a stream does not know what was removed before.
    pub fn write_changes(&self, since: u64, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(MAGIC)?;
        write_frame(out, &self.header())?;
        let mut payload = Vec::with_capacity(8192);
        for (number, tree) in self.t.trees(self.level()) {
            for ChangedBlock { at, from, to, records } in tree.changed(since) {
                payload.clear();
                payload.u8(RANGE).u8(number).u64(at).blob(from).bool(to.is_some()).blob(to.unwrap_or_default());
                put_records(&mut payload, &records);
                write_frame(out, &payload)?;
            }
        }
        self.write_end(out)
    }
    /// About how many bytes [`Partition::write_changes`] writes, and how many [`Partition::write_to`] does. Looks at
    /// each block.
    pub fn snapshot_bytes(&self, since: u64) -> (u64, u64) {
        let trees = self.t.trees(self.level()).into_iter().map(|(_, tree)| tree.snapshot_bytes(since));
        trees.fold((0, 0), |(changed, all), tree| (changed + tree.0, all + tree.1))
    }
    fn write_end(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut payload = vec![END];
        let counts = self.t.counts();
        payload.u32(counts.len() as u32);
        for (tree, records) in counts {
            payload.u8(tree).u64(records);
        }
        payload.u128(self.digest());
        write_frame(out, &payload)
    }
    fn header(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.u8(HEADER).u16(FORMAT).u64(self.volume.0).u64(self.id.0).rest(&self.hash_key);
        let ranges: Vec<_> = self.ranges.iter().map(|r| (r.start, r.end)).collect();
        ranges.put(&mut out);
        self.meta.encode(&mut out);
        out
    }
    /// Reads what [`Partition::write_to`] wrote. Every record is decoded once here, so that nothing later can meet a
    /// damaged one. Errors: InvalidData (damage), Unsupported (a newer format), UnexpectedEof.
    pub fn read_from(from: &mut dyn Read) -> io::Result<Partition> {
        Ok(Restoring::read_from(from)?.finish())
    }
    fn decode_header(payload: &[u8]) -> FsResult<Partition> {
        let mut g = Get(payload);
        if g.u8()? != HEADER {
            return Err(FsError::Corrupt);
        }
        if g.u16()? > FORMAT {
            return Err(FsError::UpgradeNeeded);
        }
        let (volume, id) = (VolumeId(g.u64()?), PartitionId(g.u64()?));
        let hash_key: [u8; 16] = g.take(16)?.try_into().map_err(|_| FsError::Corrupt)?;
        let ranges: Vec<_> = Wire::get(&mut g)?;
        let ranges = ranges.into_iter().map(|(start, end)| KeyRange { start, end }).collect();
        let mut p = Partition::empty(volume, id, hash_key, RangeSet::new(ranges).ok_or(FsError::Corrupt)?);
        p.meta = Meta::decode(&mut g)?;
        g.end().map(|()| p)
    }
    /// Record counts and digest as the writer saw them.
    fn check_end(&self, payload: &[u8]) -> FsResult<()> {
        let mut g = Get(payload);
        let ours = self.t.counts();
        for _ in 0..g.count(9)? {
            let theirs = (g.u8()?, g.u64()?);
            if theirs.1 != 0 && !ours.contains(&theirs) {
                return Err(FsError::Corrupt);
            }
        }
        let digest = g.u128()?;
        g.end()?;
        if digest == self.digest() { Ok(()) } else { Err(FsError::Corrupt) }
    }
}

/// A partition that is being read: a whole state, and any number of changes. Errors: as [`Partition::read_from`].
pub struct Restoring(Partition);

impl Restoring {
    /// Reads what [`Partition::write_to`] wrote.
    pub fn read_from(from: &mut dyn Read) -> io::Result<Restoring> {
        Self::read(Tables::default(), from)
    }
    /// Reads what [`Partition::write_changes`] wrote of the changes since the last stream.
    pub fn read_changes(self, from: &mut dyn Read) -> io::Result<Restoring> {
        Self::read(self.0.t, from)
    }
    /// The partition, with the sums that follow from its records.
    pub fn finish(self) -> Partition {
        let mut p = self.0;
        p.stored = Stored::of(p.t.objects.iter().map(|(_, o)| o));
        p.kept = p.count_kept();
        p.external_bytes = p.count_external();
        p
    }
    fn read(tables: Tables, from: &mut dyn Read) -> io::Result<Restoring> {
        let mut magic = [0; 8];
        from.read_exact(&mut magic)?;
        if magic != *MAGIC {
            return Err(bad(FsError::Corrupt));
        }
        let mut payload = Vec::new();
        read_frame(from, &mut payload)?;
        let mut p = Partition { t: tables, ..Partition::decode_header(&payload).map_err(bad)? };
        loop {
            read_frame(from, &mut payload)?;
            match payload[0] {
                BLOCK => load_block(&mut p.t, &payload[1..]).map_err(bad)?,
                RANGE => load_range(&mut p.t, &payload[1..]).map_err(bad)?,
                END => break,
                _ => return Err(bad(FsError::UpgradeNeeded)),
            }
        }
        p.check_end(&payload[1..]).map_err(bad)?;
        Ok(Restoring(p))
    }
}

fn put_records(out: &mut Vec<u8>, records: &[(Key, &[u8])]) {
    out.u32(records.len() as u32);
    for (key, value) in records {
        out.u16(key.len() as u16).u32(value.len() as u32).rest(key).rest(value);
    }
}

/// Reads the rest of a frame.
fn get_records(mut g: Get<'_>) -> FsResult<Vec<(Key, &[u8])>> {
    let count = g.count(6)?;
    let mut records = Vec::with_capacity(count);
    for _ in 0..count {
        let (key_len, value_len) = (g.u16()? as usize, g.u32()? as usize);
        records.push((Key::from_slice(g.take(key_len)?), g.take(value_len)?));
    }
    g.end().map(|()| records)
}

fn get_key<'a>(g: &mut Get<'a>) -> FsResult<&'a [u8]> {
    let len = g.u32()? as usize;
    g.take(len)
}

fn load_block(t: &mut Tables, payload: &[u8]) -> FsResult<()> {
    let mut g = Get(payload);
    let (tree, at) = (g.u8()?, g.u64()?);
    t.load(tree, at, get_records(g)?)
}

fn load_range(t: &mut Tables, payload: &[u8]) -> FsResult<()> {
    let mut g = Get(payload);
    let (tree, at, from, ends, to) = (g.u8()?, g.u64()?, get_key(&mut g)?, g.bool()?, get_key(&mut g)?);
    t.load_changed(tree, &ChangedBlock { at, from, to: ends.then_some(to), records: get_records(g)? })
}
