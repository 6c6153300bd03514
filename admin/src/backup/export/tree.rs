//! The files of a point for threads that may block, and the counts of an export.

use super::{
    super::{choice::ChosenPoint, reader::PointReader},
    IO_TIMEOUT,
    path::EntryPath,
};
use crate::Meter;
use anyhow::{Result, ensure};
use bytes::Bytes;
use fusefs_fuse_client::vfs::{DirItem, Request};
use fusefs_types::{Attr, FileKind, Ino, units};
use parking_lot::Mutex;
use std::{
    collections::VecDeque,
    fmt::Display,
    io,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::{runtime::Handle, time::Instant};

const READ_BYTES: u64 = 1 << 20;
/// Lost attributes that are named.
const LESSENED_SHOWN: u64 = 20;

/// A name in the tree.
#[derive(Clone)]
pub(super) struct TreeEntry {
    /// Relative to the top, which is `.`.
    pub path: Arc<EntryPath>,
    pub attr: Attr,
}

impl TreeEntry {
    pub fn shown(&self) -> String {
        String::from_utf8_lossy(&self.path.whole()).into_owned()
    }
}

/// What an export has written, and what it has not.
#[derive(Default)]
pub struct ExportCounts {
    /// Names that were exported.
    pub entries: u64,
    /// Bytes that were read from the point.
    pub bytes: u64,
    /// Those of them that were only compared with the files of an earlier run.
    pub compared: u64,
    /// Files that cannot be read.
    pub damaged: u64,
    /// Entries that the target does not take.
    pub refused: u64,
    /// Attributes that it does not take.
    pub lessened: u64,
}

/// See the module.
pub(super) struct PointTree<'a> {
    point: &'a ChosenPoint,
    reader: PointReader,
    pub top: TreeEntry,
    runtime: Handle,
    requests: AtomicU64,
    counts: Mutex<(ExportCounts, Box<dyn Meter>)>,
}

impl<'a> PointTree<'a> {
    pub fn new(point: &'a ChosenPoint, reader: PointReader, path: &[u8]) -> Self {
        let last = path.rsplit(|byte| *byte == b'/').find(|name| !matches!(*name, b"" | b"."));
        let name = last.filter(|_| reader.top.kind != FileKind::Directory).unwrap_or(b".");
        let top = TreeEntry { path: EntryPath::new(None, Bytes::copy_from_slice(name)), attr: reader.top };
        let counts = Mutex::new((ExportCounts::default(), point.bucket.env.begin(("exported", "entries"), 0)));
        PointTree { point, reader, top, runtime: Handle::current(), requests: AtomicU64::new(2), counts }
    }

    fn request(&self) -> Request {
        let mut request = Request::new(self.requests.fetch_add(2, Ordering::Relaxed), 0, 0);
        request.by_handle = true;
        request
    }

    /// Visits all below the top, depth first. Each entry comes with what `visit` returned for its directory; with None,
    /// a directory is not entered. `leave` gets that of a finished directory, and that of its parent.
    pub fn walk<D>(
        &self,
        top: D,
        mut visit: impl FnMut(&D, TreeEntry) -> Result<Option<D>>,
        mut leave: impl FnMut(&D, &D) -> Result<()>,
    ) -> Result<()> {
        let mut open = vec![(top, self.top.clone(), 0, VecDeque::new())];
        while let Some((held, dir, offset, items)) = open.last_mut() {
            if items.is_empty() {
                *items = self.list(dir.attr.ino, *offset)?;
            }
            let Some(DirItem { name, ino, offset: next, .. }) = items.pop_front() else {
                if let (Some((finished, ..)), Some((parent, ..))) = (open.pop(), open.last()) {
                    leave(&finished, parent)?;
                }
                continue;
            };
            *offset = next;
            if !matches!(&name[..], b"." | b"..") {
                ensure!(!name.contains(&b'/'), "a name in {} has a slash", dir.shown());
                let entry =
                    TreeEntry { path: EntryPath::new(Some(&dir.path), name), attr: self.reader.meta.attr(ino)? };
                let inside = visit(held, entry.clone())?;
                open.extend(inside.map(|held| (held, entry, 0, VecDeque::new())));
            }
        }
        Ok(())
    }

    /// Through the file system, which reads ahead over listed files.
    fn list(&self, dir: Ino, offset: u64) -> Result<VecDeque<DirItem>> {
        let vfs = &self.reader.vfs;
        let page = self.runtime.block_on(vfs.readdir(&self.request(), dir, 0, offset, true));
        vfs.releasedir(dir, 0);
        let page = page?;
        Ok((0..page.len()).filter_map(|i| vfs.dir_item(&page, i, false)).collect())
    }

    pub fn link_target(&self, ino: Ino) -> Result<Bytes> {
        Ok(self.runtime.block_on(self.reader.vfs.readlink(&self.request(), ino))?)
    }

    /// Names and values, ACLs included.
    pub fn xattrs(&self, ino: Ino) -> Result<Vec<(Bytes, Bytes)>> {
        Ok(self.reader.meta.xattrs(ino)?)
    }

    /// The ranges of a file that are no holes.
    pub fn data_ranges(&self, attr: &Attr) -> Result<Vec<Range<u64>>> {
        Ok(self.reader.meta.data_ranges(attr)?)
    }

    /// Gives `sink` the bytes of a file with their offsets. False: the file is damaged, which is reported.
    pub fn read(
        &self,
        entry: &TreeEntry,
        skips_holes: bool,
        sink: impl FnMut(u64, &[u8]) -> io::Result<()>,
    ) -> Result<bool> {
        let whole = 0..entry.attr.size;
        self.read_ranges(entry, if skips_holes { self.data_ranges(&entry.attr)? } else { vec![whole] }, sink)
    }

    /// As [`PointTree::read`], for these ranges.
    pub fn read_ranges(
        &self,
        entry: &TreeEntry,
        ranges: Vec<Range<u64>>,
        mut sink: impl FnMut(u64, &[u8]) -> io::Result<()>,
    ) -> Result<bool> {
        let (vfs, request, attr) = (&self.reader.vfs, self.request(), &entry.attr);
        if attr.size == 0 {
            return Ok(true);
        }
        let fh = self.runtime.block_on(vfs.open(&request, attr.ino, libc::O_RDONLY))?.fh;
        let copy = || {
            let starts = |range: Range<u64>| range.clone().step_by(READ_BYTES as usize).map(move |at| (at, range.end));
            for (start, end) in ranges.into_iter().flat_map(starts) {
                let (len, begun) = ((end - start).min(READ_BYTES), Instant::now());
                match self.runtime.block_on(vfs.read(&request, attr.ino, fh, start, len as u32)) {
                    Ok(bytes) if bytes.len() as u64 == len => sink(start, &bytes)?,
                    _ => return self.damaged(entry, begun).map(|()| false),
                }
                self.count(|counts| counts.bytes += len);
            }
            Ok(true)
        };
        let copied = copy();
        self.runtime.block_on(vfs.release(&request, attr.ino, fh));
        copied
    }

    fn damaged(&self, entry: &TreeEntry, begun: Instant) -> Result<()> {
        ensure!(begun.elapsed() < IO_TIMEOUT, "the store does not answer; repeat the command when it does");
        let before = self.counts.lock().0.damaged;
        if (before + 1).is_power_of_two() {
            self.runtime.block_on(self.point.ensure_kept())?;
        }
        self.say(&format!("damaged: {}", entry.shown()), |counts| counts.damaged += 1);
        Ok(())
    }

    pub fn count(&self, change: impl FnOnce(&mut ExportCounts)) {
        let (counts, progress) = &mut *self.counts.lock();
        change(counts);
        let all = self.point.status.bytes;
        progress.tell(&|_| {
            format!(
                "{} entries and {} exported; the volume has {}",
                counts.entries,
                units::about(counts.bytes),
                units::about(all)
            )
        });
    }

    fn say(&self, text: &str, change: impl FnOnce(&mut ExportCounts)) {
        self.counts.lock().1.say(text);
        self.count(change);
    }

    pub fn refused(&self, entry: &TreeEntry, why: impl Display) {
        self.say(&format!("not created: {}: {why}", entry.shown()), |counts| counts.refused += 1);
    }

    pub fn lessened(&self, entry: &TreeEntry, what: impl Display) {
        let is_shown = self.counts.lock().0.lessened < LESSENED_SHOWN;
        let text = if is_shown { format!("not kept: {}: {what}", entry.shown()) } else { String::new() };
        self.say(&text, |counts| counts.lessened += 1);
    }

    pub fn is_complete(&self) -> bool {
        let counts = &self.counts.lock().0;
        counts.damaged + counts.refused == 0
    }

    pub fn finish(self) -> ExportCounts {
        self.counts.into_inner().0
    }
}

/// Major and minor of a device number in the encoding of FUSE.
pub(super) fn device(attr: &Attr) -> (u32, u32) {
    ((attr.rdev >> 8) & 0xfff, (attr.rdev & 0xff) | ((attr.rdev >> 12) & 0xf_ff00))
}
