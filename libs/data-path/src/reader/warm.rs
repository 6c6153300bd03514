//! Fetches files into the disk cache ahead of their use. The cache holds objects only.

use super::{DataReader, object_frames};
use crate::{Deadline, writer::Overlay};
use fusefs_types::{FsError, FsResult, Ino, Source, limits};
use std::{ops::Range, time::Duration};

/// How long the extents of a file may take that is only fetched for the disk cache.
const WARM_MAP_MAX: Duration = Duration::from_secs(30);

/// What became of the bytes in a range of a file. The rest was in the cache already, or is a hole.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WarmedRange {
    /// Bytes that the store sent.
    pub fetched: u64,
    /// Bytes that are not cached, because they are staged. They can be once they are packed.
    pub staged: u64,
    /// Bytes that are not cached, because the metanodes keep them inline.
    pub inline: u64,
}

impl DataReader {
    /// Fetches a range of a file into the disk cache, past the memory. What is there already costs 0 GETs.
    pub async fn warm(&self, ino: Ino, range: Range<u64>) -> FsResult<WarmedRange> {
        let (range, mut warmed) = (range.start..range.end.min(limits::FILE_SIZE_MAX), WarmedRange::default());
        for is_last in [false, true] {
            self.maps.drop_file(ino); // other clients may have changed the file
            (warmed.staged, warmed.inline) = (0, 0);
            match self.warm_extents(ino, range.clone(), &mut warmed).await {
                Err(FsError::Io) if !is_last => {} // an object is gone: the file has changed meanwhile
                other => return other.map(|()| warmed),
            }
        }
        Err(FsError::Io)
    }

    async fn warm_extents(&self, ino: Ino, mut range: Range<u64>, warmed: &mut WarmedRange) -> FsResult<()> {
        while !range.is_empty() {
            let deadline = &Deadline::after(WARM_MAP_MAX);
            let view = self.fetch_map(ino, range.start, range.end - range.start, deadline).await?;
            for part in &view.parts {
                let (extent, object) = (part.0, object_frames(part, &Overlay::default()));
                if let Some((id, frames)) = object {
                    warmed.fetched += self.blocks.warm(id, &frames).await.map_err(|_| FsError::Io)?;
                } else if extent.source.is_staged() {
                    warmed.staged += extent.len;
                } else if matches!(extent.source, Source::Inline { .. }) {
                    warmed.inline += extent.len;
                }
            }
            range.start = view.end.min(range.end); // a view reaches beyond its start
        }
        Ok(())
    }
}
