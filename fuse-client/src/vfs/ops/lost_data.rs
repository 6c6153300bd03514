//! A rename and a link that would publish a file whose data an ended session or a timeout has lost each fail once.
//! The client that knew the file's names may be gone by then, so a directory is searched.

use super::{Request, Vfs, handle::OpenTable};
use fusefs_types::{
    FileKind, FsError, FsResult, Ino, Name,
    limits::READDIR_ENTRIES_MAX,
    ops::{Read, ReadReply},
};
use parking_lot::Mutex;
use std::{
    collections::{HashMap, HashSet, VecDeque},
    time::Duration,
};
use tokio::time::timeout;

/// Pages of directory entries that a rename reads, breadth first.
const PAGES_MAX: usize = 256;
/// The search holds up other renames, and a directory below may be delegated to a silent mount.
const SEARCH_MAX: Duration = Duration::from_secs(2);
/// Lost files that are checked for their removal before a search.
const PRUNED_MAX: usize = 8;

/// Pages of a mapping that are being written. They are lost if this is dropped with its file, as by `--io-timeout`.
pub(super) struct UntakenPages<'a> {
    pub open: &'a OpenTable,
    pub of: Option<Ino>,
}

impl Drop for UntakenPages<'_> {
    fn drop(&mut self) {
        self.of.into_iter().for_each(|ino| self.open.note_lost_pages(ino));
    }
}

/// What gets a new name. Programs such as git rename a file after any error of a link.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum MoveSource {
    Link(Ino),
    Rename(Ino, Name),
}

impl MoveSource {
    fn kind(&self) -> usize {
        matches!(self, MoveSource::Rename(..)).into()
    }
}

#[derive(Default)]
struct RefusedMove {
    /// By [`MoveSource::kind`].
    has_failed: [bool; 2],
    /// Until it has tried the same move again or opened the file. All callers in other PID namespaces are 0.
    caller: Option<(u32, MoveSource)>,
}

/// Lost files whose rename or link has failed.
#[derive(Default)]
pub(crate) struct RefusedMoves(Mutex<HashMap<Ino, RefusedMove>>);

impl RefusedMoves {
    /// Programs such as Python's `shutil.move` copy the file after any error of a rename. That open fails too.
    pub(super) fn check_open(&self, rq: &Request, ino: Ino) -> FsResult<()> {
        let refused = self.0.lock().get_mut(&ino).and_then(|last| last.caller.take_if(|(pid, _)| *pid == rq.pid));
        refused.map_or(Ok(()), |_| Err(FsError::Io))
    }
}

impl Vfs {
    /// The lost files that no move of this kind has reported. Their marks stay for `fsync`.
    fn lost_files(&self, rq: &Request, source: &MoveSource) -> HashSet<Ino> {
        let mut lost: HashSet<Ino> = self.open.unreported().into_iter().collect();
        self.refused_moves.0.lock().retain(|ino, last| {
            last.caller.take_if(|(pid, moved)| *pid == rq.pid && moved == source);
            if last.has_failed[source.kind()] { lost.remove(ino) } else { lost.contains(ino) }
        });
        lost
    }

    pub(super) fn report_lost_data(&self, rq: &Request, source: &MoveSource, mut files: Vec<Ino>) -> FsResult<()> {
        let lost = self.lost_files(rq, source);
        files.retain(|ino| lost.contains(ino));
        for ino in &files {
            let mut refused = self.refused_moves.0.lock();
            let last = refused.entry(*ino).or_default();
            (last.has_failed[source.kind()], last.caller) = (true, Some((rq.pid, source.clone())));
        }
        if files.is_empty() { Ok(()) } else { Err(FsError::Io) } // after ESTALE the kernel would try again
    }

    /// A file that is emptied has lost nothing any more.
    pub(super) fn forget_lost_data(&self, ino: Ino) {
        if self.open.take_unreported(ino) {
            self.refused_moves.0.lock().remove(&ino);
        }
    }

    /// 0 RPCs unless a loss is unreported.
    pub(super) async fn report_lost_data_at(&self, rq: &Request, (parent, name): (Ino, &Name)) -> FsResult<()> {
        let source = MoveSource::Rename(parent, name.clone());
        let (lost, mut found) = (self.lost_files(rq, &source), Vec::new());
        if lost.is_empty() {
            return Ok(());
        }
        match self.meta.read(Read::Lookup { parent, name: name.clone(), lease: false }).await? {
            ReadReply::Entry { entry: Some((dir, FileKind::Directory)), .. } => {
                timeout(SEARCH_MAX, self.find_below(dir, lost, &mut found)).await.unwrap_or(Ok(()))?;
            }
            ReadReply::Entry { entry: Some((file, _)), .. } => found.push(file),
            _ => {}
        }
        self.report_lost_data(rq, &source, found)
    }

    async fn find_below(&self, top: Ino, mut wanted: HashSet<Ino>, found: &mut Vec<Ino>) -> FsResult<()> {
        for ino in wanted.iter().take(PRUNED_MAX).copied().collect::<Vec<_>>() {
            match self.cache.attr(ino).await {
                Err(FsError::NotFound) => _ = (wanted.remove(&ino), self.open.take_unreported(ino)),
                Ok((attr, _)) if attr.nlink == 0 => _ = wanted.remove(&ino),
                _ => {}
            }
        }
        let mut pages = VecDeque::from([(top, 0)]);
        for _ in 0..PAGES_MAX {
            let Some((ino, after)) = pages.pop_front().filter(|_| !wanted.is_empty()) else { break };
            let read = Read::ReadDir { ino, after, limit: READDIR_ENTRIES_MAX as u32, plus: false };
            let (entries, end) = match self.meta.read(read).await {
                Ok(ReadReply::Entries { entries, end, .. }) => (entries, end),
                Ok(_) | Err(FsError::NotFound) => continue,
                Err(error) => return Err(error),
            };
            found.extend(entries.iter().map(|entry| entry.ino).filter(|ino| wanted.remove(ino)));
            pages.extend(entries.last().filter(|_| !end).map(|last| (ino, last.cookie)));
            pages.extend(entries.iter().filter(|entry| entry.kind == FileKind::Directory).map(|entry| (entry.ino, 0)));
            pages.truncate(PAGES_MAX);
        }
        Ok(())
    }
}
