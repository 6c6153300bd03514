//! Tools for a journal that no client works on: create, list, export, discard, park.
//!
//! A process that holds the journal's lock must call none of them but [`discard`]: closing any descriptor of the first
//! file frees the lock.

use super::{
    Journal, JournalError, JournalHeader, PendingWriteBehind, Recovered, RecoveryMode, ReplayStats, Storage,
    read_header, scan, whole_file,
};
use fusefs_types::{Ino, Time};
use nix::fcntl::{FcntlArg, fcntl};
use std::{
    fmt::Write as _,
    fs::{self, File, OpenOptions},
    io,
    os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

/// What one inode has pending.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileSummary {
    pub ino: Ino,
    /// Writes.
    pub writes: u64,
    /// Bytes of them; overwritten ones count again.
    pub bytes: u64,
    /// End of the furthest write.
    pub end: u64,
    /// Time of the newest write.
    pub mtime: Option<Time>,
    /// Commits in flight whose reply is not known.
    pub intents: u64,
}

/// What is in a journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    /// Whose journal it is.
    pub header: JournalHeader,
    /// Counters of the scan.
    pub stats: ReplayStats,
    /// Inodes with something pending, in order of their numbers.
    pub files: Vec<FileSummary>,
    /// Write-behind operations, in order. Partitions may have applied the first ones.
    pub write_behind: Vec<PendingWriteBehind>,
}

impl Summary {
    /// Nothing is pending: the journal may be thrown away.
    pub fn is_clean(&self) -> bool {
        self.files.is_empty() && self.write_behind.is_empty()
    }
}

/// Makes `files` preallocated files of `bytes` each in `dir` (`journal.0`, `journal.1`, ...), readable by the owner
/// only. Errors: those of the disk, AlreadyExists.
pub fn create_files(dir: &Path, files: usize, bytes: u64) -> io::Result<Vec<File>> {
    (0..files)
        .map(|i| {
            let path = dir.join(format!("journal.{i}"));
            let file = OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(path)?;
            preallocate(&file, bytes)?;
            Ok(file)
        })
        .collect()
}

#[cfg(target_os = "linux")]
fn preallocate(file: &File, bytes: u64) -> io::Result<()> {
    let len = libc::off_t::try_from(bytes).map_err(|_| io::Error::from(io::ErrorKind::InvalidInput))?;
    Ok(nix::fcntl::posix_fallocate(file, 0, len)?)
}

#[cfg(not(target_os = "linux"))]
fn preallocate(file: &File, bytes: u64) -> io::Result<()> {
    file.set_len(bytes)
}

/// The process that holds the journal's lock now.
pub fn holder(first: &File) -> io::Result<Option<i32>> {
    let mut lock = whole_file();
    fcntl(first, FcntlArg::F_GETLK(&mut lock))?;
    Ok((lock.l_type != libc::F_UNLCK as libc::c_short).then_some(lock.l_pid))
}

/// Whose journal starts with this file; a look at the header only. None = never formatted, void, or of another version.
pub fn owner(first: &File) -> io::Result<Option<JournalHeader>> {
    let mut newest = None::<JournalHeader>;
    for slot in super::SLOTS {
        let mut bytes = [0; super::HEADER];
        Storage::read_at(first, &mut bytes, slot)?;
        if let Some(Ok(h)) = JournalHeader::decode(&bytes)
            && newest.is_none_or(|n| n.generation < h.generation)
        {
            newest = Some(h);
        }
    }
    Ok(newest)
}

fn read(files: &[File]) -> Result<(JournalHeader, Recovered), JournalError> {
    let views: Vec<&dyn Storage> = files.iter().map(|f| f as &dyn Storage).collect();
    let header = read_header(&views)?;
    let found = scan::scan(&views, &header, RecoveryMode::Prefix)?;
    let recovered = scan::settle(&views, &header, &found, false)?;
    Ok((header, recovered))
}

/// What is pending in a journal. Changes nothing. Errors: those of [`Journal::open`], Corrupt for damaged live records.
pub fn inspect(files: &[File]) -> Result<Summary, JournalError> {
    let (header, recovered) = read(files)?;
    Ok(summary(header, recovered))
}

fn summary(header: JournalHeader, recovered: Recovered) -> Summary {
    let one = |(ino, p): (&Ino, &super::Pending)| FileSummary {
        ino: *ino,
        writes: p.writes.len() as u64,
        bytes: p.writes.iter().map(|w| w.bytes.len() as u64).sum(),
        end: p.writes.iter().map(|w| w.offset + w.bytes.len() as u64).max().unwrap_or(0),
        mtime: p.writes.iter().filter_map(|w| w.mtime).max(),
        intents: p.intents.len() as u64,
    };
    let files = recovered.pending.iter().map(one).collect();
    let write_behind = recovered.write_behind.into_iter().map(|(op, _)| op).collect();
    Summary { header, stats: recovered.stats, files, write_behind }
}

/// Writes the pending bytes of every inode to `dir/ino-<number>` (sparse: a byte that was not written is a hole) and a
/// listing of all records to `dir/journal.txt`. `dir` is made if needed; existing files of these names are an error.
/// The caller has to describe the write-behind operations: their payloads are in the summary.
pub fn export(files: &[File], dir: &Path) -> Result<Summary, JournalError> {
    let (header, recovered) = read(files)?;
    fs::create_dir_all(dir)?;
    let mut list = format!(
        "mount {} session {} attach {} incarnation {}\ninode offset bytes record trunc_seq mtime_ns\n",
        header.mount, header.session, header.attach, header.incarnation
    );
    for (ino, pending) in &recovered.pending {
        let out =
            OpenOptions::new().write(true).create_new(true).mode(0o600).open(dir.join(format!("ino-{}", ino.0)))?;
        for w in &pending.writes {
            out.write_all_at(&w.bytes, w.offset)?;
            let mtime = w.mtime.map_or("-".into(), |t| t.0.to_string());
            let append = if w.append { " appended" } else { "" }; // the file may end elsewhere by now
            let (at, len) = (w.offset, w.bytes.len());
            let _ = writeln!(list, "{} {at} {len} {} {} {mtime}{append}", ino.0, w.lsn, w.trunc_seq);
        }
        for s in &pending.sets {
            let _ = writeln!(list, "{} attributes behind record {}: {:?}", ino.0, s.lsn, s.set);
        }
        for i in &pending.intents {
            let _ = writeln!(list, "{} commit {} covers records up to {}, answer unknown", ino.0, i.number, i.covers);
        }
        out.sync_all()?;
    }
    for (a, _) in &recovered.write_behind {
        let _ = writeln!(list, "{} answered operation {}, {} bytes", a.ino.0, a.number, a.payload.len());
    }
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(dir.join("journal.txt"))?;
    file.write_all_at(list.as_bytes(), 0)?;
    file.sync_all()?;
    Ok(summary(header, recovered))
}

/// Forgets everything that is pending. The caller holds the journal's lock, which is free when this returns.
pub fn discard(files: Vec<File>) -> Result<(), JournalError> {
    let journal = Journal::open(files)?;
    journal.recover(RecoveryMode::Prefix, false)?;
    journal.make_void()?;
    Ok(())
}

/// Moves the journal's files out of the way, into `dir/parked-<mount>-<incarnation>`, where `fusefs journal` finds
/// them; returns that directory. For a journal whose session is gone or that is damaged. Killed in the middle, it
/// leaves the first file where it was: so the rest counts as a journal, and the next call ends the move.
pub fn park(dir: &Path) -> io::Result<PathBuf> {
    let mut names: Vec<_> = fs::read_dir(dir)?.collect::<io::Result<Vec<_>>>()?.iter().map(|e| e.file_name()).collect();
    names.retain(|n| n.to_str().is_some_and(|n| n.starts_with("journal.")));
    names.sort();
    let first = names.iter().find(|n| *n == "journal.0").ok_or(io::ErrorKind::NotFound)?;
    let owner = owner(&File::open(dir.join(first))?)?;
    let label = owner.map_or_else(|| "unreadable".into(), |h| format!("{}-{}", h.mount, h.incarnation));
    let mut to = dir.join(format!("parked-{label}"));
    let mut n = 1;
    while to.join("journal.0").exists() {
        n += 1;
        to = dir.join(format!("parked-{label}.{n}"));
    }
    // Only the owner may write here, whatever the umask says: these bytes may go to a volume later.
    fs::DirBuilder::new().recursive(true).mode(0o700).create(&to)?;
    for name in names.iter().rev() {
        fs::rename(dir.join(name), to.join(name))?;
    }
    Ok(to)
}
