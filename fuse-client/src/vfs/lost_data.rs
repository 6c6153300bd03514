//! A rename or link that would publish a file whose data an ended session has lost fails once. The client that knew the
//! file's names is gone by then, so a directory is searched.

use super::{Request, Vfs};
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

/// Lost files whose rename or link has failed, each with the caller until that has tried again or opened the file.
#[derive(Default)]
pub(super) struct RefusedMoves(Mutex<HashMap<Ino, Option<u32>>>);

impl RefusedMoves {
    /// Programs such as Python's `shutil.move` copy the file after any error of a rename. That open fails too.
    pub(super) fn check_open(&self, rq: &Request, ino: Ino) -> FsResult<()> {
        let refused = self.0.lock().get_mut(&ino).and_then(|caller| caller.take_if(|pid| *pid == rq.pid));
        refused.map_or(Ok(()), |_| Err(FsError::Io))
    }
}

impl Vfs {
    /// The lost files that no rename or link has reported. Their marks stay for `fsync`.
    fn lost_files(&self, rq: &Request) -> HashSet<Ino> {
        let mut lost: HashSet<Ino> = self.open.unreported().into_iter().collect();
        self.refused_moves.0.lock().retain(|ino, caller| {
            caller.take_if(|pid| *pid == rq.pid);
            lost.remove(ino)
        });
        lost
    }

    pub(super) fn report_lost_data(&self, rq: &Request, mut files: Vec<Ino>) -> FsResult<()> {
        let lost = self.lost_files(rq);
        files.retain(|ino| lost.contains(ino));
        self.refused_moves.0.lock().extend(files.iter().map(|ino| (*ino, Some(rq.pid))));
        if files.is_empty() { Ok(()) } else { Err(FsError::Io) } // after ESTALE the kernel would try again
    }

    /// 0 RPCs unless a loss is unreported.
    pub(super) async fn report_lost_data_at(&self, rq: &Request, (parent, name): (Ino, &Name)) -> FsResult<()> {
        let (lost, mut found) = (self.lost_files(rq), Vec::new());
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
        self.report_lost_data(rq, found)
    }

    async fn find_below(&self, top: Ino, mut wanted: HashSet<Ino>, found: &mut Vec<Ino>) -> FsResult<()> {
        for ino in wanted.iter().take(PRUNED_MAX).copied().collect::<Vec<_>>() {
            match self.attr(ino).await {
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
