//! Stores into a mapping that has outlived its descriptor: no `close` follows that would commit them.
//!
//! `munmap` and `exit` write the dirty pages and wait for the replies. So the first write of a batch gets its reply
//! when the whole batch is committed; the others get theirs at once. That is not enough where the kernel does not wait,
//! sends page after page, or the commit is slow. So RELEASE commits too, and a rename or link of the file waits for it.
//!
//! The client cannot tell such a mapping from one whose descriptor had a duplicate that was closed, so the writebacks
//! of those wait for a commit too. The rename of a directory also waits for files elsewhere if their path is unknown,
//! as with hard links or after a restart.

use super::{Vfs, cache::KnownName, handle::OpenTable, ns};
use fusefs_types::{FileKind, FsError, FsResult, Ino, Name, hooks::injected};
use parking_lot::Mutex;
use std::{collections::HashMap, time::Duration};
use tokio::time::{Instant, sleep_until, timeout};

/// A batch has ended when no write has come for so long.
const BATCH_GAP: Duration = Duration::from_millis(2);
/// `munmap` waits with the process' address space locked, which stops its other threads and `ps`.
const BATCH_WAIT_MAX: Duration = Duration::from_secs(1);
/// Batches that follow each other within this time are a series,
const SERIES_GAP: Duration = Duration::from_millis(50);
/// of which only so many wait: when the kernel drops pages, it writes each as a batch of its own.
const SERIES_WAITS: u32 = 4;

#[derive(Default)]
struct MappedFile {
    writes: u64,
    /// A write waits for the commit.
    is_awaited: bool,
    /// Batches of this series that have waited.
    waits: u32,
    /// Boot time in ns of the last reply.
    replied: u64,
}

/// Open files that have had such stores.
#[derive(Default)]
pub(crate) struct MappedFiles(Mutex<HashMap<Ino, MappedFile>>);

impl MappedFiles {
    /// For a restarted client, which has `replayed` data of these files. The journal does not say how it was written.
    pub(crate) fn inherit(mut replayed: Vec<Ino>, open: &OpenTable) -> MappedFiles {
        replayed.retain(|ino| open.may_be_mapped(*ino) || !open.has_writer(*ino));
        MappedFiles(Mutex::new(replayed.into_iter().map(|ino| (ino, MappedFile::default())).collect()))
    }

    /// Counts a write. True: it waits for the commit of its batch.
    fn leads_batch(&self, ino: Ino, now: u64) -> bool {
        let mut files = self.0.lock();
        let file = files.entry(ino).or_default();
        file.writes += 1;
        if file.is_awaited {
            return false;
        }
        if now.saturating_sub(std::mem::replace(&mut file.replied, now)) > ns(SERIES_GAP) {
            file.waits = 0;
        }
        file.is_awaited = file.waits < SERIES_WAITS;
        file.waits += u32::from(file.is_awaited);
        file.is_awaited
    }

    fn writes(&self, ino: Ino) -> Option<u64> {
        self.0.lock().get(&ino).map(|file| file.writes)
    }
}

/// Ends the wait of a write, also one that is cancelled.
struct BatchWait<'a>(&'a Vfs, Ino);

impl Drop for BatchWait<'_> {
    fn drop(&mut self) {
        if let Some(file) = self.0.mapped.0.lock().get_mut(&self.1) {
            (file.is_awaited, file.replied) = (false, self.0.cache.now());
        }
    }
}

impl Vfs {
    /// Pages of a mapping were written. Reports no error: the data is kept.
    pub(super) async fn after_mapped_write(&self, ino: Ino) {
        if !self.open.may_be_only_mapped(ino)
            || injected("late-mappings")
            || !self.mapped.leads_batch(ino, self.cache.now())
        {
            return;
        }
        let _wait = BatchWait(self, ino);
        let committed = async {
            loop {
                let writes = self.mapped.writes(ino);
                sleep_until(Instant::now() + BATCH_GAP).await;
                self.coherence.await_all_writes(ino).await;
                let is_over = || self.mapped.writes(ino) == writes;
                if is_over() && (self.data.flush(ino).await.is_err() || is_over()) {
                    return;
                }
            }
        };
        let _ = timeout(BATCH_WAIT_MAX, committed).await; // the commit goes on
    }

    /// Commits such stores into a file. 0 RPCs if there are none.
    pub(super) async fn commit_mapped(&self, ino: Ino) -> FsResult<()> {
        if self.mapped.writes(ino).is_none() {
            return Ok(());
        }
        self.coherence.await_all_writes(ino).await;
        match self.data.flush(ino).await {
            Err(FsError::NotFound) => Ok(()), // the file is gone, and its bytes with it
            flushed => flushed,
        }
    }

    /// The same for the files that the kernel knows by this name, or below it.
    pub(super) async fn commit_mapped_at(&self, dir: Ino, name: &Name) -> FsResult<()> {
        let all: Vec<Ino> = self.mapped.0.lock().keys().copied().collect();
        for ino in all {
            if self.data.dirty_attr(ino).is_none() && !self.open.has_handle(ino) {
                self.mapped.0.lock().remove(&ino); // an inherited one gets no RELEASE
                continue;
            }
            match self.moves_with(ino, dir, name).await {
                Some(true) => self.commit_mapped(ino).await?,
                Some(false) => {}
                None => _ = self.commit_mapped(ino).await, // its error may be unrelated
            }
        }
        Ok(())
    }

    /// Whether a path of a file leads through this name. None: that is not known. Up to 2 RPCs for a directory.
    async fn moves_with(&self, file: Ino, dir: Ino, name: &Name) -> Option<bool> {
        let (path, is_it) =
            (self.coherence.given_names(file), |entry: &(Ino, Name)| (entry.0, &entry.1) == (dir, name));
        match self.cache.known_name(dir, name, self.cache.now()) {
            _ if path.iter().any(is_it) => return Some(true),
            Some(KnownName::Is(ino, kind, _)) if kind != FileKind::Directory => return Some(ino == file),
            _ => self.data.dirty_attr(file)?, // a clean file is not worth the RPCs
        };
        let is_elsewhere = match self.cache.attr(file).await.ok()?.0.nlink {
            0 => true,
            1 => path.last()?.0 == self.settings.root && self.cache.leads_to(path.first()?, file).await.ok()?,
            _ => false,
        };
        is_elsewhere.then_some(false)
    }

    /// A handle of the file is gone.
    pub(super) async fn release_mapped(&self, ino: Ino) {
        if self.mapped.writes(ino).is_none() || self.open.may_be_only_mapped(ino) {
            return;
        }
        let _ = self.commit_mapped(ino).await; // it is retried in the background
        if !self.open.may_be_only_mapped(ino) {
            self.mapped.0.lock().remove(&ino);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_that_come_one_by_one_do_not_each_wait_for_a_commit() {
        let (files, ino) = (MappedFiles::default(), Ino(5));
        let waits = |now: &u64| {
            let leads = files.leads_batch(ino, *now);
            assert!(!files.leads_batch(ino, *now), "one write waits for its whole batch");
            files.0.lock().get_mut(&ino).unwrap().is_awaited = false;
            leads
        };
        assert_eq!((0..1000).map(|ms| ms * 1_000_000).filter(waits).count(), SERIES_WAITS as usize);
        assert!(waits(&2_000_000_000), "a new series");
    }
}
