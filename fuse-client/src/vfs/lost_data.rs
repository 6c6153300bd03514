//! A rename or link that would publish a file whose data an ended session has lost fails once. The client that knew the
//! file's names is gone by then, so a directory is searched.

use super::Vfs;
use fusefs_types::{
    FileKind, FsError, FsResult, Ino, Name,
    limits::READDIR_ENTRIES_MAX,
    ops::{Read, ReadReply},
};
use std::collections::{HashSet, VecDeque};

/// Pages of directory entries that a rename reads, breadth first.
const PAGES_MAX: usize = 256;

impl Vfs {
    pub(super) fn report_lost_data(&self, files: &[Ino]) -> FsResult<()> {
        match files.iter().filter(|ino| self.open.take_unreported(**ino)).count() {
            0 => Ok(()),
            _ => Err(FsError::Io), // after ESTALE the kernel would try again
        }
    }

    /// 0 RPCs unless a loss is unreported.
    pub(super) async fn report_lost_data_at(&self, parent: Ino, name: &Name) -> FsResult<()> {
        let lost: HashSet<Ino> = self.open.unreported().into_iter().collect();
        if lost.is_empty() {
            return Ok(());
        }
        let found = match self.meta.read(Read::Lookup { parent, name: name.clone(), lease: false }).await? {
            ReadReply::Entry { entry: Some((dir, FileKind::Directory)), .. } => self.find_below(dir, &lost).await?,
            ReadReply::Entry { entry: Some((file, _)), .. } => vec![file],
            _ => Vec::new(),
        };
        self.report_lost_data(&found)
    }

    async fn find_below(&self, top: Ino, wanted: &HashSet<Ino>) -> FsResult<Vec<Ino>> {
        let (mut found, mut pages) = (Vec::new(), VecDeque::from([(top, 0)]));
        for _ in 0..PAGES_MAX {
            let Some((ino, after)) = pages.pop_front() else { break };
            let read = Read::ReadDir { ino, after, limit: READDIR_ENTRIES_MAX as u32, plus: false };
            let (entries, end) = match self.meta.read(read).await {
                Ok(ReadReply::Entries { entries, end, .. }) => (entries, end),
                Ok(_) | Err(FsError::NotFound) => continue,
                Err(error) => return Err(error),
            };
            found.extend(entries.iter().map(|entry| entry.ino).filter(|ino| wanted.contains(ino)));
            pages.extend(entries.last().filter(|_| !end).map(|last| (ino, last.cookie)));
            pages.extend(entries.iter().filter(|entry| entry.kind == FileKind::Directory).map(|entry| (entry.ino, 0)));
            pages.truncate(PAGES_MAX);
        }
        Ok(found)
    }
}
