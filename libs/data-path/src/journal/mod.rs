//! Persistent journal: every acknowledged write survives SIGKILL of the client (PROTOCOL 36-41,
//! `docs/design/client.md`).
//!
//! Preallocated files form a ring of segments. A record goes to the page cache with one pwritev before the write is
//! acknowledged; no record is synced, so a crash of the machine may lose what the application did not fsync. The index
//! of what is not committed yet is the write log in memory ([`crate::writer`]); the next client process rebuilds it
//! with [`Journal::recover`].
//!
//! - `format`: bytes of headers and records, pure; `storage`: the files behind a trait.
//! - `ring`: appending, space, copies of what pins an old segment; `disk`: what a slow disk may and may not hold up.
//! - `write_behind`: operations that the client has acknowledged locally on behalf of a partition.
//! - `fingerprint`: how a replay recognises that another client has written to a file.
//! - `scan`: reading a journal back; `tools`: create, list, export, discard, park.

mod disk;
mod fingerprint;
mod format;
mod ring;
mod scan;
mod storage;
mod tools;
mod volume_mark;
mod write_behind;

pub(crate) use disk::{QUICK, outside};
pub(crate) use fingerprint::Baseline;
pub use fingerprint::Fingerprint;
pub use format::{JournalHeader, Record, RecordKind, decode_commit, encode_commit, encode_set};
pub(crate) use ring::{AppendError, Class, RecordPlace};
pub(crate) use scan::AT_END;
pub use scan::{OpOutcome, Pending, PendingSet, PendingWrite, PendingWriteBehind, Recovered, ReplayStats, Unfinished};
pub use storage::Storage;
pub use tools::{FileSummary, Summary, create_files, discard, export, holder, inspect, owner, park};
pub use volume_mark::volume_mark;
pub use write_behind::{WriteBehindRecords, WriteBehindRefusal};

use format::{HEADER, SLOTS};
use fusefs_types::{
    SessionId,
    hooks::{ForTests, injected},
    ids::{Incarnation, MountId},
};
use nix::{
    errno::Errno,
    fcntl::{FcntlArg, fcntl},
};
use parking_lot::Mutex;
use std::{
    fs::File,
    io,
    sync::atomic::{AtomicU64, Ordering},
};
use tokio::sync::Notify;

/// Files of a journal by default.
pub const FILES: usize = 8;
/// Bytes of each of them by default: 256 MiB together.
pub const FILE_BYTES: u64 = 32 << 20;
/// Fewest files: besides the one in use, writes need two in reserve and one to go to.
pub const FILES_MIN: usize = 4;
/// Smallest file: the largest intent must fit.
pub const FILE_BYTES_MIN: u64 = 128 << 10;
/// With fewer free segments the client commits everything as fast as it can.
pub const LOW_SEGMENTS: usize = 3;

/// Incarnations that a replay after a reboot skips: more than can have begun since the header reached the disk for the
/// last time. An incarnation that came twice would give object names twice (PROTOCOL 31).
const INCARNATIONS_SKIPPED: u32 = 1024;

/// Why a journal cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    /// A file could not be read or written.
    #[error("journal: {0}")]
    Io(io::Error),
    /// No valid header: never formatted, or cleared after disk errors.
    #[error("the journal has no valid header: it was never formatted, or it was made void after disk errors")]
    NoHeader,
    /// Written by another version.
    #[error("the journal has format version {0}; this program knows version {known}", known = format::VERSION)]
    Version(u16),
    /// Files do not fit the header.
    #[error("the journal's files do not fit its header: {0}")]
    Shape(String),
    /// Damage before the last record.
    #[error("the journal is damaged in segment {segment} at byte {at}: {what}. Nothing of it was applied")]
    Corrupt {
        /// Segment number.
        segment: u64,
        /// Byte in its file.
        at: u64,
        /// What was found.
        what: &'static str,
    },
    /// It belongs to another mount.
    #[error("the journal belongs to mount {0}, not to this one")]
    Foreign(MountId),
}

/// The message has the cause, so a source would print it twice.
impl From<io::Error> for JournalError {
    fn from(error: io::Error) -> JournalError {
        JournalError::Io(error)
    }
}

/// How a journal is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecoveryMode {
    /// The machine did not crash: only the last record may be torn, anything else is damage.
    SameBoot,
    /// After a crash of the machine pages may be missing: the records before the first damage count.
    Prefix,
}

/// A journal for a data path, and how to read it.
pub struct JournalSettings {
    /// Open journal. The caller holds its lock and has begun an incarnation.
    pub journal: Journal,
    /// See [`RecoveryMode`].
    pub mode: RecoveryMode,
    /// The replay ignores barriers and `trunc_seq`: truncated bytes come back after a restart. Tests that kill clients
    /// inject this bug (`FUSEFS_PLANT=replay_ignores_trunc_seq`) to show that they would notice.
    pub ignore_trunc_seq: ForTests<bool>,
}

impl JournalSettings {
    /// A journal of this boot.
    pub fn new(journal: Journal) -> JournalSettings {
        let ignore_trunc_seq = injected("replay_ignores_trunc_seq");
        if ignore_trunc_seq {
            tracing::error!("FUSEFS_PLANT is set: this client brings truncated bytes back on purpose");
        }
        JournalSettings { journal, mode: RecoveryMode::SameBoot, ignore_trunc_seq: ignore_trunc_seq.into() }
    }
}

/// Counters. The journal never resets them.
#[derive(Debug, Default)]
pub struct JournalStats {
    /// Records appended.
    pub records: AtomicU64,
    /// Bytes appended, with headers.
    pub bytes: AtomicU64,
    /// Records copied because they pinned an old segment.
    pub copied: AtomicU64,
    /// Segments freed.
    pub freed: AtomicU64,
    /// Times that a writer had to wait because the journal was full.
    pub full_waits: AtomicU64,
    /// Commits of earlier client processes that this one sent again.
    pub resent: AtomicU64,
    /// Writes that the kernel sent again and that were in the journal already.
    pub deduped: AtomicU64,
    /// 1 once the journal's disk failed and writes are synchronous.
    pub degraded: AtomicU64,
}

/// An open journal. It is the only writer of its files: [`Journal::lock`] comes first.
pub struct Journal {
    files: Vec<Box<dyn Storage>>,
    ring: Mutex<ring::Ring>,
    stats: JournalStats,
    calls: disk::Calls,
    released: write_behind::ReleasedWriteBehind,
    /// Room is short.
    short: Notify,
}

impl Journal {
    /// Takes the POSIX write lock on the first file. Blocks until the previous client is really dead: the kernel frees
    /// the lock when the process is gone (PROTOCOL 41). The lock belongs to the process: closing ANY descriptor of this
    /// file in it, also a duplicate, frees the lock.
    pub fn lock(first: &File) -> io::Result<()> {
        loop {
            match fcntl(first, FcntlArg::F_SETLKW(&whole_file())) {
                Ok(_) => return Ok(()),
                Err(Errno::EINTR) => {}
                Err(e) => return Err(e.into()),
            }
        }
    }

    /// Writes fresh headers for a new mount; what was in the files is forgotten. The files have equal sizes (see
    /// [`create_files`]). `boot` is the machine's boot id.
    pub fn format(files: &[File], mount: MountId, boot: u128) -> Result<(), JournalError> {
        Self::format_storage(&files.iter().map(|f| f as &dyn Storage).collect::<Vec<_>>(), mount, boot)
    }

    /// As [`Journal::format`] over other storage.
    pub fn format_storage(files: &[&dyn Storage], mount: MountId, boot: u128) -> Result<(), JournalError> {
        let file_bytes = files.first().map_or(Ok(0), |f| f.size())?;
        let header = JournalHeader {
            generation: 1,
            boot,
            mount,
            files: files.len() as u32,
            file_bytes,
            tail: 1,
            ..JournalHeader::default()
        };
        check_shape(files, &header)?;
        for file in files {
            file.write_at(&[&[0; format::DATA_START as usize]], 0)?;
        }
        files[0].write_at(&[&header.encode()], SLOTS[1])?;
        files[0].sync()?; // the journal of an earlier mount must not come back
        Ok(())
    }

    /// Opens a formatted journal and reads its header, nothing else. Errors: NoHeader, Version, Shape, Io.
    pub fn open(files: Vec<File>) -> Result<Journal, JournalError> {
        Self::open_storage(files.into_iter().map(|f| Box::new(f) as Box<dyn Storage>).collect())
    }

    /// As [`Journal::open`] over other storage.
    pub fn open_storage(files: Vec<Box<dyn Storage>>) -> Result<Journal, JournalError> {
        let views: Vec<&dyn Storage> = files.iter().map(|f| &**f).collect();
        let header = read_header(&views)?;
        drop(views);
        Ok(Journal {
            ring: Mutex::new(ring::Ring::new(header)),
            files,
            stats: JournalStats::default(),
            calls: disk::Calls::default(),
            released: write_behind::ReleasedWriteBehind::default(),
            short: Notify::new(),
        })
    }

    /// The header as of now.
    pub fn header(&self) -> JournalHeader {
        self.ring().header
    }
    /// Counters.
    pub fn stats(&self) -> &JournalStats {
        &self.stats
    }

    /// Notes a new client process and returns its incarnation, 1 for the first. `boot` is the machine's boot id. Call
    /// it before the session is opened with the new token. Not synced: a replay after a power loss skips the
    /// incarnations that the disk may not know.
    pub fn begin_incarnation(&self, boot: u128) -> Result<Incarnation, JournalError> {
        self.begin(boot, 1)
    }

    /// The same for a mount whose `last` client may have had another journal.
    pub fn begin_incarnation_after(&self, boot: u128, last: Incarnation) -> Result<Incarnation, JournalError> {
        self.begin(boot, last.0.saturating_sub(self.header().incarnation.0).saturating_add(1))
    }

    fn begin(&self, boot: u128, further: u32) -> Result<Incarnation, JournalError> {
        let mut ring = self.ring();
        let next = Incarnation(ring.header.incarnation.0.saturating_add(further));
        self.put_header(&mut ring, |h| (h.incarnation, h.boot) = (next, boot))?;
        Ok(next)
    }

    /// As [`Journal::begin_incarnation`] for a process that only writes to the volume what an earlier mount left.
    /// Returns how to read the journal, too. `boot` is compared and not noted, so that every try after a reboot is as
    /// careful as the first. The incarnation is on the disk when this returns, and after a reboot no process before the
    /// power loss can have had it.
    pub fn begin_replay(&self, boot: u128) -> Result<(RecoveryMode, Incarnation), JournalError> {
        let written = self.header().boot;
        let (mode, further) =
            if written == boot { (RecoveryMode::SameBoot, 1) } else { (RecoveryMode::Prefix, INCARNATIONS_SKIPPED) };
        let incarnation = self.begin(written, further)?;
        self.files[0].sync()?;
        Ok((mode, incarnation))
    }

    /// Notes the session that the commits belong to, and the mark of its volume ([`volume_mark()`]), by which a later
    /// mount of the volume finds the journal. A new session is synced: after a power loss, only this header lets the
    /// next mount end the session and free its locks and delegations.
    pub fn set_session(&self, session: SessionId, attach: u64, volume: u64) -> Result<(), JournalError> {
        let mut ring = self.ring();
        let is_new = ring.header.session != session;
        self.put_header(&mut ring, |h| (h.session, h.attach, h.volume) = (session, attach, volume))?;
        if is_new {
            outside(|| self.files[0].sync())?;
        }
        Ok(())
    }

    /// Settles everything that is in the journal now: later clients replay nothing of it. For a clean end, and for a
    /// disk that takes no more records; then the header or the length of its file must still be writable. After an
    /// error other files may be empty: then the next client refuses the journal, which is better than old bytes that
    /// come back.
    pub fn make_void(&self) -> io::Result<()> {
        let _unmoved = self.hold_write_behind();
        let mut ring = self.ring();
        let void = ring.last_lsn();
        if let Err(refused) = self.put_header(&mut ring, |h| h.void = void) {
            let cleared: Vec<bool> = self.files.iter().map(|f| f.clear().is_ok()).collect();
            // Without its header nothing of a journal counts, whatever lies in the other files.
            if cleared.first() != Some(&true) {
                return Err(refused);
            }
        }
        ring.forget_write_behind();
        Ok(())
    }

    /// Changes the header and writes it to the slot whose turn it is.
    fn put_header(&self, ring: &mut ring::Ring, change: impl FnOnce(&mut JournalHeader)) -> io::Result<()> {
        let mut header = ring.header;
        change(&mut header);
        header.generation += 1;
        let slot = SLOTS[(header.generation % SLOTS.len() as u64) as usize];
        self.write(0, &[&header.encode()], slot)?;
        ring.header = header;
        Ok(())
    }

    fn count(counter: &AtomicU64, n: u64) {
        counter.fetch_add(n, Ordering::Relaxed);
    }
}

fn whole_file() -> libc::flock {
    libc::flock { l_type: libc::F_WRLCK as _, l_whence: libc::SEEK_SET as _, l_start: 0, l_len: 0, l_pid: 0 }
}

/// The newest valid header. Errors: NoHeader, Version, Shape, Io.
fn read_header(files: &[&dyn Storage]) -> Result<JournalHeader, JournalError> {
    let first = files.first().ok_or_else(|| JournalError::Shape("no files".into()))?;
    let (mut newest, mut version) = (None::<JournalHeader>, None);
    for slot in SLOTS {
        let mut bytes = [0; HEADER];
        first.read_at(&mut bytes, slot)?;
        match JournalHeader::decode(&bytes) {
            Some(Ok(h)) if newest.is_none_or(|n| n.generation < h.generation) => newest = Some(h),
            Some(Err(v)) => version = Some(v),
            _ => {}
        }
    }
    match (newest, version) {
        (_, Some(v)) => Err(JournalError::Version(v)),
        (None, None) => Err(JournalError::NoHeader),
        (Some(header), None) => check_shape(files, &header).map(|()| header),
    }
}

fn check_shape(files: &[&dyn Storage], header: &JournalHeader) -> Result<(), JournalError> {
    if files.len() != header.files as usize || files.len() < FILES_MIN {
        let text = format!("{} files given, the header names {}, at least {FILES_MIN}", files.len(), header.files);
        return Err(JournalError::Shape(text));
    }
    if header.file_bytes < FILE_BYTES_MIN {
        return Err(JournalError::Shape(format!("{} bytes per file, at least {FILE_BYTES_MIN}", header.file_bytes)));
    }
    for (i, file) in files.iter().enumerate() {
        let size = file.size()?;
        if size != header.file_bytes {
            return Err(JournalError::Shape(format!("file {i} has {size} bytes instead of {}", header.file_bytes)));
        }
    }
    Ok(())
}
