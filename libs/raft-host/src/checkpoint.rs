//! Checkpoint files: one per replica, written in the background, verified by CRC, replaced atomically.
//!
//! A file is a sequence of frames {length u32, crc u32, bytes}; the CRC of each frame is seeded with the one before, so
//! that frames cannot be swapped or dropped. They make up parts: the first frame of a part says what it is, an empty
//! frame ends it. The first part has a whole state. In version 2 others may follow, each with the changes since the one
//! before (`docs/design/replication.md`).
//!
//! The name of a file has the log index of its last part, and gets it when that part is durable. What lies behind that
//! part was cut short by a crash, and does not count.

use crate::{
    api::{Changes, Frozen},
    codec::{self, Bad, ByteReader, VERSION},
    disk::{Disk, DiskFile, Trickle, insist, lost},
    hard_state::ReplicaKey,
    raft::{SnapshotFile, SnapshotMeta},
};
use bytes::{BufMut, Bytes};
use std::{
    io::{self, Read, Write},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

const MAGIC: u64 = u64::from_le_bytes(*b"FUSEFSC1");
const FRAME_BYTES: usize = 256 << 10;
const DIR: &str = "ckpt";
/// Version of a file that may have several parts.
const VERSION_PARTS: u8 = 2;
/// A file grows to so many percent of the state at most, as a start and a copy read all of it,
const GROWN_PERCENT_MAX: u64 = 150;
/// and to so many times its first part: a whole checkpoint also ends damage that no one has met yet.
const GROWN_TIMES_MAX: u64 = 2;

/// The end of a checkpoint that this run of a replica has written, and to which it may add a part.
pub(crate) struct Tail {
    index: u64,
    file: SnapshotFile,
    crc: u32,
    /// Bytes of the first part.
    first: u64,
}

impl Tail {
    /// Whether it is the end of this file.
    pub(crate) fn ends(&self, file: &SnapshotFile) -> bool {
        Arc::ptr_eq(&self.file.file, &file.file) && self.file.len == file.len
    }

    /// Whether the file may get a part of `changed` bytes, of a state that has `whole`.
    fn takes(&self, changed: u64, whole: u64) -> bool {
        let most = (whole.saturating_mul(GROWN_PERCENT_MAX) / 100).min(self.first * GROWN_TIMES_MAX);
        self.file.len.saturating_add(changed) <= most
    }

    /// Whether the name for its index is that of its file. A copy from another replica may have taken it or removed the
    /// file, even one that raft has not installed.
    fn is_named(&self, disk: &dyn Disk, key: ReplicaKey) -> bool {
        let mut end = [0; 8];
        let read = disk.open(&final_name(key, self.index)).and_then(|file| file.read_at(self.file.len - 8, &mut end));
        read.is_ok() && end == end_frame(self.crc)
    }
}

/// A checkpoint that is durable.
pub(crate) struct Written {
    pub file: SnapshotFile,
    /// None: the next one has the whole state.
    pub tail: Option<Tail>,
    /// Bytes that it took.
    pub bytes: u64,
    /// About how many bytes of the file its later parts have replaced.
    pub replaced: u64,
}

fn bad(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.to_owned())
}

impl From<Bad> for io::Error {
    fn from(_: Bad) -> Self {
        bad("undecodable bytes")
    }
}

fn prefix(key: ReplicaKey) -> String {
    format!("{:016x}.{:016x}.", key.group.0, key.replica.0)
}

fn index_of(meta: &SnapshotMeta) -> u64 {
    meta.last_log_id.map_or(0, |id| id.index)
}

fn final_name(key: ReplicaKey, index: u64) -> String {
    format!("{DIR}/{}{index:016x}.ck", prefix(key))
}

/// Name of a file being received.
pub(crate) fn receive_name(key: ReplicaKey) -> String {
    format!("{DIR}/{}recv", prefix(key))
}

struct FrameWriter {
    file: Arc<dyn DiskFile>,
    offset: u64,
    crc: u32,
    buf: Vec<u8>,
    trickle: Trickle,
}

impl FrameWriter {
    fn new(file: Arc<dyn DiskFile>, offset: u64, crc: u32) -> FrameWriter {
        FrameWriter { file, offset, crc, buf: Vec::new(), trickle: Trickle::default() }
    }

    fn frame(&mut self, data: &[u8]) -> io::Result<()> {
        self.crc = crc32c::crc32c_append(self.crc, data);
        let mut out = Vec::with_capacity(8 + data.len());
        out.put_u32_le(u32::try_from(data.len()).map_err(|_| bad("frame too large"))?);
        out.put_u32_le(self.crc);
        out.extend_from_slice(data);
        self.trickle.write_at(self.file.as_ref(), self.offset, &out)?;
        self.offset += out.len() as u64;
        Ok(())
    }

    fn drain(&mut self) -> io::Result<()> {
        let data = std::mem::take(&mut self.buf);
        if data.is_empty() { Ok(()) } else { self.frame(&data) }
    }

    /// Writes one part durably; returns the file up to its end.
    fn part(&mut self, head: &[u8], state: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> io::Result<SnapshotFile> {
        self.frame(head)?;
        state(self)?;
        self.drain()?;
        self.file.write_at(self.offset, &end_frame(self.crc))?;
        self.file.sync()?;
        Ok(SnapshotFile { file: Arc::clone(&self.file), len: self.offset + 8 })
    }
}

impl Write for FrameWriter {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let n = data.len().min(FRAME_BYTES - self.buf.len());
        self.buf.extend_from_slice(&data[..n]);
        if self.buf.len() == FRAME_BYTES {
            self.drain()?;
        }
        Ok(n)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Reads the states of a checkpoint's parts as one stream, verifying every frame.
pub(crate) struct FrameReader {
    file: Arc<dyn DiskFile>,
    /// Where the last part ends.
    len: u64,
    offset: u64,
    crc: u32,
    frame: Bytes,
    ended: bool,
}

impl FrameReader {
    fn new(file: Arc<dyn DiskFile>, len: u64) -> Self {
        FrameReader { file, len, offset: 0, crc: MAGIC as u32, frame: Bytes::new(), ended: false }
    }

    fn next(&mut self) -> io::Result<()> {
        let mut head = [0; 8];
        self.file.read_at(self.offset, &mut head)?;
        let len = u32::from_le_bytes([head[0], head[1], head[2], head[3]]) as usize;
        let sum = u32::from_le_bytes([head[4], head[5], head[6], head[7]]);
        if len > 4 * FRAME_BYTES {
            return Err(bad("checkpoint frame too large"));
        }
        let mut data = vec![0; len];
        self.file.read_at(self.offset + 8, &mut data)?;
        self.crc = crc32c::crc32c_append(self.crc, &data);
        let ending = u32::from(len == 0);
        if self.crc.wrapping_add(ending) != sum {
            return Err(bad("checkpoint frame damaged"));
        }
        self.offset += 8 + len as u64;
        self.ended = len == 0;
        self.frame = Bytes::from(data);
        Ok(())
    }
}

impl Read for FrameReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.frame.is_empty() && (!self.ended || self.offset < self.len) {
            if self.ended {
                read_head(self)?;
            }
            self.next()?;
        }
        let n = out.len().min(self.frame.len());
        out[..n].copy_from_slice(&self.frame.split_to(n));
        Ok(n)
    }
}

fn put_head(version: u8, key: ReplicaKey, meta: &SnapshotMeta) -> Vec<u8> {
    let mut out = Vec::new();
    out.put_u64_le(MAGIC);
    out.put_u8(version);
    out.put_u64_le(key.group.0);
    out.put_u64_le(key.replica.0);
    put_snapshot_meta(&mut out, meta);
    out
}

/// Encoding of a snapshot's meta data.
pub(crate) fn put_snapshot_meta(out: &mut Vec<u8>, meta: &SnapshotMeta) {
    codec::put_opt_log_id(out, meta.last_log_id.as_ref());
    codec::put_stored_membership(out, &meta.last_membership);
    codec::put_bytes(out, meta.snapshot_id.as_bytes());
}

/// Decoding of a snapshot's meta data.
pub(crate) fn get_snapshot_meta(r: &mut ByteReader) -> Result<SnapshotMeta, Bad> {
    let last_log_id = codec::get_opt_log_id(r)?;
    let last_membership = codec::get_stored_membership(r)?;
    Ok(SnapshotMeta { last_log_id, last_membership, snapshot_id: r.string()? })
}

/// Opens a checkpoint and verifies its parts up to the log index `upto`; returns the meta data of the last one, and the
/// group it was written for.
pub(crate) fn verify(file: Arc<dyn DiskFile>, upto: u64) -> io::Result<(SnapshotMeta, ReplicaKey, SnapshotFile)> {
    let mut reader = FrameReader::new(Arc::clone(&file), file.len()?);
    loop {
        let (version, meta, key) = read_head(&mut reader)?;
        while !reader.ended {
            reader.next()?;
        }
        if reader.offset == reader.len || (version == VERSION_PARTS && index_of(&meta) >= upto) {
            return Ok((meta, key, SnapshotFile { file, len: reader.offset }));
        }
        if version != VERSION_PARTS {
            return Err(bad("checkpoint has a wrong length"));
        }
    }
}

/// Reads the first frame of a part.
fn read_head(reader: &mut FrameReader) -> io::Result<(u8, SnapshotMeta, ReplicaKey)> {
    reader.next()?;
    let mut r = ByteReader(std::mem::take(&mut reader.frame));
    if r.u64()? != MAGIC {
        return Err(bad("not a checkpoint"));
    }
    let version = r.u8()?;
    if version != VERSION && version != VERSION_PARTS {
        // Its checksum is right: this is no damage.
        return Err(io::Error::new(io::ErrorKind::Unsupported, "upgrade needed: unknown version of a checkpoint"));
    }
    let key = ReplicaKey { group: fusefs_types::PartitionId(r.u64()?), replica: fusefs_types::ReplicaId(r.u64()?) };
    let meta = get_snapshot_meta(&mut r)?;
    Ok((version, meta, key))
}

/// The state in a checkpoint, and the changes behind it.
pub(crate) fn state_of(snapshot: &SnapshotFile) -> io::Result<FrameReader> {
    let mut reader = FrameReader::new(Arc::clone(&snapshot.file), snapshot.len);
    read_head(&mut reader)?;
    Ok(reader)
}

/// Writes a checkpoint durably and makes it the replica's current one: as a part behind `tail` if that has room for the
/// changes, or else as a new file. Older ones are removed afterwards; of a failed attempt nothing stays.
pub(crate) fn write(
    disk: &dyn Disk,
    key: ReplicaKey,
    meta: &SnapshotMeta,
    state: &dyn Frozen,
    tail: Option<Tail>,
) -> io::Result<Written> {
    if let Some((tail, changes)) = tail.filter(|tail| tail.index < index_of(meta)).zip(state.changes()) {
        let (changed, whole) = changes.bytes(tail.index);
        if tail.takes(changed, whole) && tail.is_named(disk, key) {
            let longer = add_part(disk, key, meta, changes, &tail)?;
            let (file, replaced) = (longer.file.clone(), longer.file.len.saturating_sub(whole));
            return Ok(Written { bytes: file.len - tail.file.len, file, tail: Some(longer), replaced });
        }
    }
    // A replica that was started again may write while a thread of its earlier run still does.
    static ATTEMPTS: AtomicU64 = AtomicU64::new(0);
    let tmp = format!("{DIR}/{}{}.tmp", prefix(key), ATTEMPTS.fetch_add(1, Ordering::Relaxed));
    write_whole(disk, key, meta, state, &tmp).inspect_err(|_| {
        let _ = disk.remove(&tmp);
    })
}

fn write_whole(
    disk: &dyn Disk,
    key: ReplicaKey,
    meta: &SnapshotMeta,
    state: &dyn Frozen,
    tmp: &str,
) -> io::Result<Written> {
    let may_grow = state.changes().is_some() && meta.last_log_id.is_some();
    let head = put_head(if may_grow { VERSION_PARTS } else { VERSION }, key, meta);
    let mut w = FrameWriter::new(disk.create(tmp)?, 0, MAGIC as u32);
    let file = w.part(&head, |out| state.write_to(out))?;
    publish(disk, key, meta, tmp)?;
    let tail = may_grow.then(|| Tail { index: index_of(meta), file: file.clone(), crc: w.crc, first: file.len });
    Ok(Written { bytes: file.len, file, tail, replaced: 0 })
}

/// The bytes before `tail` stay as they are: a copy may be reading them, and after a crash they count.
fn add_part(
    disk: &dyn Disk,
    key: ReplicaKey,
    meta: &SnapshotMeta,
    changes: &dyn Changes,
    tail: &Tail,
) -> io::Result<Tail> {
    let before = &tail.file;
    let mut w = FrameWriter::new(Arc::clone(&before.file), before.len, tail.crc);
    let written = w.part(&put_head(VERSION_PARTS, key, meta), |out| changes.write_changes(tail.index, out));
    let file = written.inspect_err(|_| {
        let _ = before.file.truncate(before.len);
    })?;
    publish(disk, key, meta, &final_name(key, tail.index))?;
    let longer = Tail { index: index_of(meta), file, crc: w.crc, first: tail.first };
    if !longer.is_named(disk, key) {
        return Err(io::Error::other("a copy from another replica has taken the place of the last one"));
    }
    Ok(longer)
}

fn end_frame(crc: u32) -> [u8; 8] {
    (u64::from(crc.wrapping_add(1)) << 32).to_le_bytes()
}

/// Renames a durable file to its final name, durably, and removes older checkpoints.
pub(crate) fn publish(disk: &dyn Disk, key: ReplicaKey, meta: &SnapshotMeta, from: &str) -> io::Result<()> {
    let name = final_name(key, index_of(meta));
    disk.rename(from, &name)?;
    disk.sync_dir(DIR)?;
    for other in disk.list(DIR)? {
        let path = format!("{DIR}/{other}");
        if other.starts_with(&prefix(key)) && other.ends_with(".ck") && path < name {
            disk.remove(&path)?;
        }
    }
    Ok(())
}

/// The newest valid checkpoint of a replica; damaged ones are skipped and reported in the second value.
pub(crate) fn load(
    disk: &dyn Disk,
    key: ReplicaKey,
) -> io::Result<(Option<(SnapshotMeta, SnapshotFile)>, Vec<String>)> {
    let mut problems = Vec::new();
    for name in disk.list(DIR)?.into_iter().rev() {
        let Some(rest) = name.strip_prefix(&prefix(key)) else { continue };
        let path = format!("{DIR}/{name}");
        let Some(index) = rest.strip_suffix(".ck") else {
            disk.remove(&path)?;
            continue;
        };
        let upto = u64::from_str_radix(index, 16).unwrap_or(u64::MAX);
        match insist(|| verify(disk.open(&path)?, upto)) {
            // `add_part` has renamed a copy. Under this name it would hide the checkpoints that follow it.
            Ok((meta, ..)) if index_of(&meta) < upto => {
                disk.rename(&path, &final_name(key, index_of(&meta)))?;
                disk.sync_dir(DIR)?;
                return load(disk, key);
            }
            // A checkpoint received from another replica carries the sender's key.
            Ok((meta, found, file)) if found.group == key.group => {
                // A killed process may have left it in the page cache only, and raft purges the log that it covers.
                file.file.sync()?;
                disk.sync_dir(DIR)?;
                return Ok((Some((meta, file)), problems));
            }
            Ok(_) => problems.push(format!("{path}: belongs to another group")),
            Err(e) if !lost(&e) => return Err(e),
            Err(e) => problems.push(format!("{path}: {e}")),
        }
    }
    Ok((None, problems))
}

/// Removes the files of replicas that were destroyed; a process that died meanwhile may have left some.
pub(crate) fn sweep(disk: &dyn Disk, destroyed: &[ReplicaKey]) -> io::Result<()> {
    let prefixes: Vec<String> = destroyed.iter().map(|key| prefix(*key)).collect();
    for name in disk.list(DIR)? {
        if prefixes.iter().any(|p| name.starts_with(p)) {
            disk.remove(&format!("{DIR}/{name}"))?;
        }
    }
    Ok(())
}

/// Removes all files of a replica.
pub(crate) fn remove_all(disk: &dyn Disk, key: ReplicaKey) -> io::Result<()> {
    sweep(disk, &[key])
}

#[cfg(test)]
#[path = "checkpoint_tests.rs"]
mod tests;
