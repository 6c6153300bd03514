//! The journal's files: the process that mounts makes them and hands them over as fds (PROTOCOL 40). Their content is
//! the client's business.

use crate::{
    error::SuperviseError,
    items::names,
    keeper::{KeptItem, Store},
};
use fusefs_data_path::journal::{FILE_BYTES_MIN, FILES, JournalError, create_files, holder, inspect, park};
use std::{
    fs::{File, OpenOptions},
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

/// A header lies somewhere in here if there is one.
const HEAD_BYTES: usize = 64 << 10;

/// Path of journal file `n`.
pub fn path(state: &Path, n: usize) -> PathBuf {
    state.join(format!("journal.{n}"))
}

/// Opens the files of a journal of `bytes`, or makes and preallocates them (0600), and puts them into the store. An
/// existing journal keeps its size, unless it is the empty one of a read-only mount.
pub(crate) fn open(state: &Path, bytes: u64, store: &mut Store) -> Result<(), SuperviseError> {
    let fail = |e| SuperviseError::File(format!("journal in {}", state.display()), e);
    for (n, file) in files(state, bytes).map_err(fail)?.into_iter().enumerate() {
        store.put(&format!("{}{n}", names::JOURNAL), KeptItem { bytes: Vec::new(), fd: Some(file.into()) });
    }
    Ok(())
}

/// The same, but with an eighth of the size if the disk has no room for two journals.
pub(crate) fn open_beside_parked(state: &Path, bytes: u64, store: &mut Store) -> Result<(), SuperviseError> {
    open(state, bytes, store).or_else(|error| {
        tracing::warn!(%error, "trying a smaller journal");
        open(state, bytes / 8, store)
    })
}

/// The files that are there. Only "not found" says that there is none: else a journal would pass for an empty one, and
/// be removed, when a process lacks descriptors.
fn existing(state: &Path, options: &OpenOptions) -> io::Result<Vec<File>> {
    let open = |n| match options.open(path(state, n)) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => None,
        opened => Some(opened),
    };
    (0..FILES).map_while(open).collect()
}

fn files(state: &Path, bytes: u64) -> io::Result<Vec<File>> {
    let existing = existing(state, OpenOptions::new().read(true).write(true))?;
    let sizes = existing.iter().map(|f| f.metadata().map(|m| m.len())).collect::<io::Result<Vec<_>>>()?;
    let file_bytes = (bytes / FILES as u64).max(FILE_BYTES_MIN);
    if existing.len() == FILES && sizes.iter().all(|s| *s == sizes[0] && *s >= FILE_BYTES_MIN) {
        // A read-only mount that was killed leaves the smallest journal, which would slow a writer down.
        let is_outgrown = sizes[0] == FILE_BYTES_MIN && file_bytes > FILE_BYTES_MIN;
        if is_outgrown && holder(&existing[0])?.is_none() && is_empty(state) {
            return replace(state, file_bytes);
        }
        return Ok(existing);
    }
    if existing.first().map_or(Ok(true), never_used)? {
        // None yet, or a process ended while it made them.
        return replace(state, file_bytes);
    }
    let text = format!("files are missing or cut; put the rest aside or see: fusefs journal list {}", state.display());
    Err(io::Error::other(text))
}

/// Makes new files. After a failure none stays, or they would keep the disk full.
fn replace(state: &Path, file_bytes: u64) -> io::Result<Vec<File>> {
    remove(state);
    create_files(state, FILES, file_bytes).map_err(|e| {
        remove(state);
        if !matches!(e.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) {
            return e;
        }
        let mib = (file_bytes * FILES as u64) >> 20;
        let remedy = "free disk space, or mount with a smaller --journal-mib or another --state-dir";
        io::Error::new(e.kind(), format!("{e}: it needs {mib} MiB; {remedy}"))
    })
}

fn never_used(first: &File) -> io::Result<bool> {
    let mut head = vec![0; HEAD_BYTES];
    let n = first.read_at(&mut head, 0)?;
    Ok(head[..n].iter().all(|b| *b == 0))
}

/// Puts a journal aside that no client can write to its volume by itself; returns the directory where it can be found.
/// That is `state` when there is none, or one that was never used: the process that put the journal aside was killed
/// before a client had the next one, and the client, which still has the old files, asks again.
pub(crate) fn put_aside(state: &Path) -> io::Result<PathBuf> {
    for n in 0..FILES {
        match File::open(path(state, n)) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            opened => {
                if !never_used(&opened?)? {
                    return park(state);
                }
            }
        }
    }
    Ok(state.to_owned())
}

/// Whether nothing is pending in a journal, or there is none. False when that cannot be known.
pub fn is_empty(state: &Path) -> bool {
    let Ok(files) = existing(state, OpenOptions::new().read(true)) else { return false };
    match inspect(&files) {
        Ok(summary) => summary.is_clean(),
        Err(JournalError::NoHeader) => true,
        Err(_) => files.is_empty(),
    }
}

/// Removes the files of a mount that ended with nothing left.
pub(crate) fn remove(state: &Path) {
    for n in 0..FILES {
        let _ = std::fs::remove_file(path(state, n)); // made again by the next mount
    }
    let _ = std::fs::remove_file(super::copied::path(state)); // mostly there is none
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_journal_that_cannot_be_opened_is_neither_empty_nor_replaced() {
        let state = tempfile::tempdir().unwrap();
        assert!(is_empty(state.path()), "there is none");
        let first = path(state.path(), 0);
        std::os::unix::fs::symlink(&first, &first).unwrap(); // an error also for root
        assert!(!is_empty(state.path()));
        assert!(files(state.path(), 0).is_err());
        assert!(first.is_symlink(), "it was removed");
        assert!(put_aside(state.path()).is_err());
    }

    #[test]
    fn a_writer_does_not_inherit_the_journal_size_of_a_read_only_mount() {
        let state = tempfile::tempdir().unwrap();
        let mib =
            |asked: u64| (files(state.path(), asked << 20).unwrap()[0].metadata().unwrap().len() * FILES as u64) >> 20;
        assert_eq!([1, 4, 8, 1].map(mib), [1, 4, 4, 4]);
    }

    #[test]
    fn a_journal_is_put_aside_once_however_often_that_is_begun() {
        let state = tempfile::tempdir().unwrap();
        files(state.path(), 0).unwrap()[0].write_at(b"used", 0).unwrap();
        let parked = put_aside(state.path()).unwrap();
        assert!(parked != state.path() && path(&parked, FILES - 1).exists());
        // Killed before there was a new journal, while it was being made, and before a client had it.
        assert_eq!(put_aside(state.path()).unwrap(), state.path());
        File::create(path(state.path(), 0)).unwrap();
        assert_eq!(put_aside(state.path()).unwrap(), state.path());
        let fresh = files(state.path(), 0).unwrap();
        assert_eq!((put_aside(state.path()).unwrap(), fresh.len()), (state.path().to_owned(), FILES));
        assert!(path(state.path(), 0).exists(), "the new journal was put aside, too");
    }
}
