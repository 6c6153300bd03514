//! Reads: extents -> coalesced range reads of whole frames, verified; block cache; read-ahead.
//!
//! # Costs
//!
//! | read | requests to store and partition | copies of the bytes |
//! |---|---|---|
//! | of what is in memory: not committed yet, written here, or read before | 0 | 0 |
//! | of what is on the local disk ([`crate::disk_cache`]) | 0 GETs, 1 extent map per 64 MiB | 2: read, cut |
//! | of anything else | 1 GET per MiB and object, 1 extent map per 64 MiB | 2: from the socket, into frames |
//! | long and sequential | 1 GET per object of up to 4 MiB | the same |
//!
//! The first read after a commit requests the file's extents once more, unless that commit had all bytes of a small
//! file, or the file was opened since: the reply to an open brings the first extents ([`FirstExtents`]).
//!
//! The table is for [`DataPath::read_parts`](crate::DataPath::read_parts); [`DataPath::read`](crate::DataPath::read)
//! joins the parts of a reply, if there are several: 1 copy more. Small writes in a row are copied once more while
//! their batch is open.

mod ahead;
mod blocks;
mod external;
mod first;
mod loan;
mod losses;
mod maps;
mod pack_reads;
mod reply;
mod streams;
mod strides;
mod sweep;
mod sweeps;
mod wanted;
mod warm;

pub(crate) use blocks::Blocks;
pub use blocks::ReadStats;
pub use first::FirstExtents;
pub use reply::FileBytes;
pub use warm::WarmedRange;

use crate::{
    Deadline,
    disk_cache::DiskCache,
    layout::{self, Damage},
    memory::Room,
    metadata::{ExtentMap, FileMetadata},
    object::{ObjectBody, ObjectStore, Reporting, source::ExternalError},
    pace,
    settings::DataSettings,
    writer::{CommitListener, Overlay},
};
use ahead::Planners;
use blocks::FetchError;
use bytes::Bytes;
use external::WindowError;
use fusefs_types::{
    Attr, Extent, FsError, FsResult, Ino, ObjectId, SessionId, Source, external::ExternalObject, limits,
};
use maps::{MapCache, MapPart, MapView};
use reply::Layers;
use std::{
    ops::Range,
    sync::{Arc, Weak, atomic::Ordering},
};
use streams::FileRead;
use tokio::runtime::Handle;
use tokio_util::sync::{CancellationToken, DropGuard};

/// Times a read starts over because the file's objects changed under it.
const RESTARTS_MAX: u32 = 16;

/// Reads of one mount.
pub struct DataReader {
    metadata: Arc<dyn FileMetadata>,
    maps: MapCache,
    blocks: Arc<Blocks>,
    planners: Planners,
    losses: losses::LossReport,
    /// Memory for the replies to reads that wait.
    waiting: Room,
    settings: DataSettings,
    /// Makes this mount's waits differ from those of others that read the same object.
    salt: u64,
    runtime: Handle,
    cancel: CancellationToken,
    _stop: DropGuard,
}

/// Why a read could not be assembled.
enum Trouble {
    Broken(Broken),
    Fs(FsError),
    /// A newer map may help: it brings the records of external objects, or shows that their data was copied.
    OldMap,
}

/// Bytes that the extent map names and the store does not have.
struct Broken {
    /// None = they came inline with the map.
    object: Option<ObjectId>,
    flaw: Flaw,
}

enum Flaw {
    Missing,
    /// Fewer bytes than the extent says.
    Short,
    Damaged(Damage),
    External(Arc<ExternalObject>, ExternalError),
}

impl Trouble {
    fn broken(id: ObjectId, flaw: Flaw) -> Trouble {
        Trouble::Broken(Broken { object: Some(id), flaw })
    }
}

impl Broken {
    /// Writes the one line about a read that failed for this.
    fn log(&self, ino: Ino) {
        let object = self.object.map_or("(inline)".into(), |id| id.key());
        match &self.flaw {
            Flaw::Missing => tracing::error!(%ino, object, "an object with file data is missing in the object store"),
            Flaw::External(..) => {} // reported with its key
            Flaw::Short => tracing::error!(%ino, object, "file data in the store ends before its extent"),
            Flaw::Damaged(Damage { bytes, expected, found }) => tracing::error!(
                %ino,
                object,
                ?bytes,
                expected = format_args!("{expected:08x}"),
                found = format_args!("{found:08x}"),
                "file data in the object store has a wrong checksum, also when read again"
            ),
        }
    }
}

/// A read with everything known but the object bytes.
struct ReadPlan {
    offset: u64,
    len: usize,
    parts: Vec<MapPart>,
    /// Committed bytes of the whole file.
    size: u64,
}

impl DataReader {
    /// Must be called inside a tokio runtime.
    pub(crate) fn new(
        store: Arc<dyn ObjectStore>,
        reporting: Weak<Reporting>,
        metadata: Arc<dyn FileMetadata>,
        settings: DataSettings,
        bodies: Arc<Room>,
        session: SessionId,
    ) -> Arc<DataReader> {
        let (runtime, cancel) = (Handle::current(), CancellationToken::new());

        let disk = settings.disk.clone().and_then(|disk| DiskCache::open(disk, runtime.clone()));
        Arc::new(DataReader {
            metadata,
            maps: MapCache::new(settings.map_bytes),
            blocks: Blocks::new(store, reporting, disk, &settings, bodies, runtime.clone()),
            planners: Planners::new(&settings),
            losses: Default::default(),
            waiting: Room::new(settings.reads_bytes),
            settings,
            salt: session.0 as u64,
            runtime,
            _stop: cancel.clone().drop_guard(),
            cancel,
        })
    }

    /// Counters.
    pub fn stats(&self) -> &ReadStats {
        &self.blocks.stats
    }
    /// The block cache.
    pub(crate) fn blocks(&self) -> &Arc<Blocks> {
        &self.blocks
    }
    /// Drops the cached extent map of a file if these attributes are newer.
    pub fn observe(&self, attr: &Attr) {
        self.maps.observe(attr);
    }
    /// Drops the cached extent map of a file.
    pub fn invalidate(&self, ino: Ino) {
        self.maps.drop_file(ino);
    }

    /// Bytes from memory, None when anything has to be fetched. Short at the end of the file.
    pub fn try_read(self: &Arc<Self>, ino: Ino, offset: u64, len: usize, over: &Overlay) -> Option<FileBytes> {
        let (done, plan) = self.memory_read(ino, offset, len, over)?;
        let size = plan.as_ref().map(|plan| plan.size);
        let read = FileRead { offset, len: done.len() as u64, size, waited: false, missed: false };
        let is_crowded = self.follow(ino, &read, plan.as_ref());
        plan.iter().for_each(|plan| self.consumed(plan, is_crowded));
        Some(done)
    }

    /// The bytes, and where they are unless the uncommitted bytes were enough.
    fn memory_read(&self, ino: Ino, offset: u64, len: usize, over: &Overlay) -> Option<(FileBytes, Option<ReadPlan>)> {
        if let Some(b) = covered(offset, len, over) {
            return Some((b, None));
        }
        let view = self.cached_map(ino, offset, len as u64, over)?;
        let len = reply_len(offset, len, over, view.size);
        if view.end < offset + len as u64 {
            return None;
        }
        let plan = plan_of(offset, len, view.parts, view.size);
        let mut frames = Vec::with_capacity(plan.parts.len());
        for part in &plan.parts {
            frames.push(match object_frames(part, over) {
                Some((id, range)) => self.blocks.cached(&id, range)?,
                None => Vec::new(),
            });
        }
        let done = assemble(&plan, &frames, over).ok()?;
        Some((done, Some(plan)))
    }

    /// A file that is larger than the cache would drive each frame out just before it is read again. So its frames that
    /// were read whole, which the kernel has in its page cache, are the first to go, and a part of the file stays. (Not
    /// those of other files: what is new would always go first, and the cache would keep its oldest content for ever.)
    /// `is_crowded`: the same holds for the files of its directory together.
    fn consumed(&self, plan: &ReadPlan, is_crowded: bool) {
        if self.blocks.holds(plan.size) && !is_crowded {
            return;
        }
        for (x, _) in &plan.parts {
            if let Source::Object { id, skip, .. } = x.source {
                if is_crowded {
                    self.consumed_in_sweep(id, &(skip..skip.saturating_add(x.len)), x.end() < plan.size);
                    continue;
                }
                let whole = skip.div_ceil(layout::FRAME) as u32..((skip + x.len) / layout::FRAME) as u32;
                self.blocks.demote(id, whole);
            }
        }
    }

    /// Bytes of a file with uncommitted ones on top. Short at the end of the file. `over` was taken before the call.
    pub async fn read(self: &Arc<Self>, ino: Ino, offset: u64, len: usize, over: &Overlay) -> FsResult<FileBytes> {
        let deadline = &Deadline::after(self.settings.io_timeout);
        if let Some(b) = covered(offset, len, over) {
            return Ok(b);
        }
        // What arrives for a part of the reply is held until the last part is there.
        let mut room = deadline.wait(self.waiting.take(len as u64)).await.ok_or(FsError::Io)?;
        let (mut before, mut is_crowded): (Option<Broken>, bool) = (None, false);
        let mut restarts = 0;
        while restarts < RESTARTS_MAX {
            if before.is_some() {
                self.maps.drop_file(ino);
            }
            let plan = self.plan(ino, offset, len, over, deadline).await?;
            if plan.parts.iter().filter_map(|part| object_frames(part, over)).any(|(id, _)| external::is_window(id)) {
                drop(room);
                room = deadline.wait(self.blocks.externals.waiting.take(len as u64)).await.ok_or(FsError::Io)?;
            }
            if before.is_none() {
                let mut frames = plan.parts.iter().filter_map(|part| object_frames(part, over));
                let missed = frames.any(|(id, frames)| self.blocks.lacks(id, &frames));
                let read = FileRead { offset, len: plan.len as u64, size: Some(plan.size), waited: true, missed };
                is_crowded = self.follow(ino, &read, Some(&plan));
            }
            let broken = match self.fetch_all(&plan, over, deadline).await {
                Ok(frames) => match assemble(&plan, &frames, over) {
                    Ok(b) => {
                        self.consumed(&plan, is_crowded);
                        return Ok(b);
                    }
                    Err(object) => {
                        for (id, frames) in plan.parts.iter().filter_map(|p| object_frames(p, over)) {
                            self.blocks.forget(id, frames);
                        }
                        Broken { object, flaw: Flaw::Short }
                    }
                },
                Err(Trouble::Fs(e)) => return Err(e),
                Err(Trouble::OldMap) => {
                    self.maps.drop_file(ino);
                    continue;
                }
                Err(Trouble::Broken(broken)) => broken,
            };
            restarts += 1;
            // The map was fetched after this object failed before, and still names it.
            let again = before.is_some_and(|b| b.object == broken.object);
            before = Some(broken);
            if again {
                break;
            }
        }
        self.blocks.stats.lost.fetch_add(1, Ordering::Relaxed);
        if let Some(broken) = before {
            broken.log(ino);
            if let Flaw::External(object, error) = &broken.flaw {
                self.blocks.externals.report(&self.runtime, object, error);
            } else if let Some(problems) = &self.settings.problems {
                self.losses.note(problems, &self.runtime, ino);
            }
        }
        Err(FsError::Io)
    }

    /// Extents from the cache, unless uncommitted bytes were appended to a newer version of the file: what was
    /// committed between the two would be read as zeroes.
    fn cached_map(&self, ino: Ino, offset: u64, len: u64, over: &Overlay) -> Option<MapView> {
        self.maps.view(ino, offset, len).filter(|view| view.size >= over.behind)
    }

    /// Extents of the range from cache or cluster.
    async fn plan(&self, ino: Ino, offset: u64, len: usize, over: &Overlay, deadline: &Deadline) -> FsResult<ReadPlan> {
        let mut parts = Vec::new();
        let mut at = offset;
        loop {
            let want = offset + len as u64 - at;
            let view = match self.cached_map(ino, at, want, over) {
                Some(v) => v,
                None => self.fetch_map(ino, at, want, deadline).await?,
            };
            parts.extend(view.parts);
            let len = reply_len(offset, len, over, view.size);
            if view.end >= offset + len as u64 {
                return Ok(plan_of(offset, len, parts, view.size));
            }
            at = view.end; // a view reaches beyond its start
        }
    }

    async fn fetch_map(&self, ino: Ino, offset: u64, len: u64, deadline: &Deadline) -> FsResult<MapView> {
        // From an aligned start, so that neighbours share a window; a long reply may end before it gets to `offset`.
        let narrow = self.maps.next_narrow(ino);
        for start in [offset - offset % narrow.unwrap_or(maps::WINDOW_FIRST), offset] {
            // Windows that overlap would bring the same inline bytes again and again.
            let gap = self.maps.gap_at(ino, offset);
            let (start, (window, turn)) = (start.max(gap.start), self.maps.begin(ino));
            let window = narrow.unwrap_or(window).max(len).min(gap.end - offset) + (offset - start);
            let mut guard = Fetching { maps: &self.maps, ino, offset: start, turn, reply: None };
            self.blocks.stats.maps.fetch_add(1, Ordering::Relaxed);
            let map = pace::meta(deadline, || self.metadata.extents(ino, start, window)).await?;
            let map = self.blocks.externals.present(map)?;
            let view = view_of(&map, offset, len);
            guard.reply = Some(map);
            if view.end > offset {
                return Ok(view);
            }
        }
        Err(FsError::Io) // a reply without progress
    }

    /// Fetches the frames of all parts in parallel.
    async fn fetch_all(
        &self,
        plan: &ReadPlan,
        over: &Overlay,
        deadline: &Deadline,
    ) -> Result<Vec<Vec<Bytes>>, Trouble> {
        if plan.parts.len() > 1 {
            // Parts that lie near each other in an object share a request, which they join below.
            let wanted = plan.parts.iter().map(|(x, _)| x).filter(|x| x.codec == 0 && !hidden(x, over));
            ahead::coalesce(wanted).into_iter().for_each(|(id, frames)| self.blocks.begin(id, &frames));
        }
        let all = plan.parts.iter().map(|part| async move {
            if part.0.codec != 0 {
                return Err(Trouble::Fs(FsError::UpgradeNeeded));
            }
            let Some((id, range)) = object_frames(part, over) else { return Ok(Vec::new()) };
            let mut tries = 0;
            loop {
                let error = match deadline.wait(self.blocks.frames(id, range.clone())).await {
                    None => return Err(Trouble::Fs(FsError::Io)),
                    Some(Ok(f)) => return Ok(f),
                    Some(Err(FetchError::Store(crate::StoreError::SessionEnded))) => {
                        return Err(Trouble::Fs(FsError::Stale));
                    }
                    Some(Err(FetchError::Store(e))) => e,
                    Some(Err(FetchError::External(WindowError::Failed(object, e)))) if !e.is_transient() => {
                        return Err(Trouble::broken(id, Flaw::External(object, e)));
                    }
                    Some(Err(FetchError::External(_))) => return Err(Trouble::OldMap),
                    Some(Err(FetchError::Missing)) => return Err(Trouble::broken(id, Flaw::Missing)),
                    Some(Err(FetchError::Short)) => return Err(Trouble::broken(id, Flaw::Short)),
                    Some(Err(FetchError::Corrupt(d))) => return Err(Trouble::broken(id, Flaw::Damaged(d))),
                };
                tracing::warn!(object = %id.key(), %error, "read failed");
                let pause = pace::PACE.backoff(tries, id.counter ^ self.salt);
                if !error.is_transient() || !deadline.back_off(pause).await {
                    return Err(Trouble::Fs(FsError::Io));
                }
                tries += 1;
            }
        });
        futures::future::join_all(all).await.into_iter().collect()
    }
}

impl CommitListener for DataReader {
    fn committed(&self, ino: Ino, attr: Option<&Attr>) {
        self.maps.keep_only(ino, attr.map(|attr| attr.change));
    }
    fn replacing(&self, ino: Ino) -> u64 {
        self.maps.begin(ino).1
    }
    fn replaced(&self, ino: Ino, turn: u64, file: Option<(&Attr, &Bytes)>) {
        let map = file.map(|(attr, bytes)| {
            // Only the partition needs to know where it has them.
            let source = Source::Inline { index: 0, n: 0, skip: 0 };
            let extents = vec![Extent { offset: 0, len: attr.size, codec: 0, source }];
            ExtentMap { attr: *attr, extents, inline: vec![(0, bytes.clone())], end: attr.size }
        });
        self.maps.end(ino, 0, turn, map.as_ref());
    }
    fn stored(&self, id: ObjectId, body: &ObjectBody) {
        self.blocks.keep(id, body);
    }
}

/// Ends the fetch of a map when it is dropped, with or without a reply.
struct Fetching<'a> {
    maps: &'a MapCache,
    ino: Ino,
    offset: u64,
    /// When it began.
    turn: u64,
    reply: Option<ExtentMap>,
}

impl Drop for Fetching<'_> {
    fn drop(&mut self) {
        self.maps.end(self.ino, self.offset, self.turn, self.reply.as_ref());
    }
}

fn view_of(map: &ExtentMap, offset: u64, len: u64) -> MapView {
    let to = offset.saturating_add(len).min(map.end.max(map.attr.size));
    let mut parts: Vec<MapPart> = map.extents.iter().map(|x| (*x, None)).collect();
    for (i, b) in &map.inline {
        if let Some(p) = parts.get_mut(*i as usize) {
            p.1 = Some(b.clone());
        }
    }
    let parts = parts.into_iter().filter_map(|(x, b)| {
        let cut = x.slice(offset, to)?;
        let at = (cut.offset - x.offset) as usize;
        Some((cut, b.map(|b| b.slice(at.min(b.len())..(at + cut.len as usize).min(b.len())))))
    });
    let end = if map.end >= map.attr.size { u64::MAX } else { map.end };
    MapView { size: map.attr.size, parts: parts.collect(), end }
}

/// Length of the reply: cut at the end of the file, uncommitted bytes included.
fn reply_len(offset: u64, len: usize, over: &Overlay, size: u64) -> usize {
    let end = size.max(over.end).min(limits::FILE_SIZE_MAX);
    end.saturating_sub(offset).min(len as u64) as usize
}

/// A plan with the parts that the reply needs.
fn plan_of(offset: u64, len: usize, parts: Vec<MapPart>, size: u64) -> ReadPlan {
    let to = offset + len as u64;
    let parts = parts.into_iter().filter_map(|(x, b)| {
        let cut = x.slice(offset, to)?; // starts where `x` does: only bytes behind the end of the file are cut
        let b = b.map(|b| b.slice(..b.len().min(cut.len as usize)));
        Some((cut, b))
    });
    ReadPlan { offset, len, parts: parts.collect(), size }
}

/// The whole range when one uncommitted piece, or several together, cover it.
fn covered(offset: u64, len: usize, over: &Overlay) -> Option<FileBytes> {
    let to = offset.checked_add(len as u64)?;
    if len == 0 {
        return Some(FileBytes::default());
    }
    if let Some((o, b)) = over.pieces.last().filter(|(o, b)| *o <= offset && o + b.len() as u64 >= to) {
        return Some(b.slice((offset - o) as usize..(to - o) as usize).into());
    }
    if over.pieces.iter().map(|(_, b)| b.len()).sum::<usize>() < len {
        return None;
    }
    let mut layers = Layers::new(offset, len);
    over.pieces.iter().for_each(|(o, b)| layers.lay(*o, b));
    layers.is_covered().then(|| layers.finish())
}

/// Frames a part needs; None for inline bytes, zeroes, and what uncommitted bytes hide anyway.
fn object_frames(part: &MapPart, over: &Overlay) -> Option<(ObjectId, Range<u32>)> {
    let (x, _) = part;
    let Source::Object { id, skip, .. } = x.source else { return None };
    if hidden(x, over) {
        return None;
    }
    Some((id, layout::frames_of(skip, x.len)))
}

fn hidden(x: &Extent, over: &Overlay) -> bool {
    over.pieces.iter().any(|(o, b)| *o <= x.offset && o + b.len() as u64 >= x.end())
}

/// Builds the reply out of what lies in memory. Err = an object (or, with None, inline bytes) has fewer bytes than its
/// extent says.
fn assemble(plan: &ReadPlan, frames: &[Vec<Bytes>], over: &Overlay) -> Result<FileBytes, Option<ObjectId>> {
    // One frame that holds it all: the most usual small read.
    if let ([(x, None)], [frames], true) = (&plan.parts[..], frames, over.pieces.is_empty())
        && let (Source::Object { skip, .. }, [frame]) = (x.source, &frames[..])
    {
        let at = (skip % layout::FRAME + (plan.offset - x.offset.min(plan.offset))) as usize;
        if x.offset <= plan.offset && x.end() >= plan.offset + plan.len as u64 && at + plan.len <= frame.len() {
            return Ok(frame.slice(at..at + plan.len).into());
        }
    }
    let mut layers = Layers::new(plan.offset, plan.len);
    for ((x, inline), frames) in plan.parts.iter().zip(frames) {
        match (x.source, inline) {
            (Source::Zero, _) => {}
            (Source::Inline { .. }, Some(b)) if b.len() as u64 == x.len => layers.lay(x.offset, b),
            (Source::Inline { .. } | Source::External { .. }, _) => return Err(None),
            (Source::Object { .. }, _) if hidden(x, over) => {}
            (Source::Object { id, skip, .. }, _) => {
                let (mut at, mut left, mut cut) = (x.offset, x.len, (skip % layout::FRAME) as usize);
                for f in frames {
                    let from = cut.min(f.len());
                    let n = left.min((f.len() - from) as u64);
                    layers.lay(at, &f.slice(from..from + n as usize));
                    at += n;
                    left -= n;
                    cut = 0;
                }
                if left > 0 {
                    return Err(Some(id));
                }
            }
        }
    }
    over.pieces.iter().for_each(|(o, b)| layers.lay(*o, b));
    Ok(layers.finish())
}
