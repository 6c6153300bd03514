//! Cached extent maps. What is cached of one file is of one version (`change`). A request covers only the gap between
//! cached windows, so staged data that fits this cache is fetched once in any order of reads.

use crate::metadata::ExtentMap;
use bytes::Bytes;
use fusefs_types::{Attr, Extent, Hlc, Ino, limits::INLINE_REPLY_BYTES_MAX};
use lru::LruCache;
use parking_lot::Mutex;
use std::{collections::BTreeMap, num::NonZeroUsize, ops::Range, sync::Arc};

/// Charge of one extent.
const EXTENT_COST: u64 = 96;
/// Charge of one window, which may have no extents.
const WINDOW_COST: u64 = 128;
/// Charge of one file.
const FILE_COST: u64 = 512;
/// First window requested, and alignment of windows. A reply with many inline bytes ends earlier.
pub(super) const WINDOW_FIRST: u64 = 4 << 20;
/// Window of files without inline bytes.
const WINDOW_PLAIN: u64 = 64 << 20;
/// A file that changes while so many of its inline bytes are cached gets narrow windows. A database would otherwise
/// fetch all its staged pages again for one read after each commit.
const NARROW_ABOVE: u64 = 64 << 10;
/// The first window of such a file after each change. Each further one is twice as wide.
const WINDOW_NARROW: u64 = 16 << 10;
/// The widest window with inline bytes of a file that exceeds the cache. With its alignment it fits one reply.
const WINDOW_TRIMMED_MAX: u64 = INLINE_REPLY_BYTES_MAX / 2;
/// Files with narrow windows.
const NARROW_FILES: NonZeroUsize = NonZeroUsize::new(1024).expect("not zero");

/// An extent and its bytes when they came inline.
pub(super) type MapPart = (Extent, Option<Bytes>);

struct Window {
    end: u64,
    parts: Arc<Vec<MapPart>>,
}

struct FileMap {
    attr: Attr,
    windows: BTreeMap<u64, Window>,
    cost: u64,
    inline: bool,
    /// The window that was fetched last, once the file has exceeded the cache.
    trimmed_at: Option<Range<u64>>,
}

impl FileMap {
    /// Drops the window that is farthest from `offset`. Returns its charge, or None without windows.
    fn drop_farthest(&mut self, offset: u64) -> Option<u64> {
        let ends = [self.windows.keys().next(), self.windows.keys().next_back()];
        let start = *ends.into_iter().flatten().max_by_key(|start| start.abs_diff(offset))?;
        let freed = window_cost(&self.windows.remove(&start)?);
        self.cost -= freed;
        Some(freed)
    }
}

/// Parts of a range.
pub(super) struct MapView {
    pub size: u64,
    pub parts: Vec<MapPart>,
    /// Complete up to here.
    pub end: u64,
}

/// Fetches of one file that are under way. Of a file that many processes open, one always is.
#[derive(Default)]
struct MapFetches {
    fetches: u32,
    /// [`Maps::turn`] when the file was forgotten last: replies to earlier queries are void.
    forgotten: u64,
    /// Newest version seen meanwhile: replies with an older one are void.
    newest: Hlc,
}

struct Maps {
    files: LruCache<Ino, FileMap>,
    cost: u64,
    /// How often a file was forgotten.
    turn: u64,
    pending: BTreeMap<Ino, MapFetches>,
    /// Width of the next window of files that get narrow ones.
    narrow: LruCache<Ino, u64>,
}

pub(super) struct MapCache {
    maps: Mutex<Maps>,
    budget: u64,
}

impl MapCache {
    pub fn new(budget: u64) -> MapCache {
        let maps = Maps {
            files: LruCache::unbounded(),
            cost: 0,
            turn: 0,
            pending: BTreeMap::new(),
            narrow: LruCache::new(NARROW_FILES),
        };
        MapCache { maps: Mutex::new(maps), budget }
    }

    /// Cached parts from `offset` on, as far as they go.
    pub fn view(&self, ino: Ino, offset: u64, len: u64) -> Option<MapView> {
        let mut maps = self.maps.lock();
        let e = maps.files.get(&ino)?;
        let size = e.attr.size;
        if offset >= size {
            return Some(MapView { size, parts: Vec::new(), end: u64::MAX });
        }
        let (_, w) = e.windows.range(..=offset).next_back().filter(|(_, w)| w.end > offset)?;
        let to = offset.saturating_add(len).min(w.end);
        let first = w.parts.partition_point(|(x, _)| x.end() <= offset);
        let parts = w.parts[first..].iter().take_while(|(x, _)| x.offset < to);
        let parts = parts.filter_map(|(x, b)| {
            let cut = x.slice(offset, to)?;
            let at = (cut.offset - x.offset) as usize;
            // Inline bytes that are shorter than their extent are the server's fault; the reader reports them.
            let bytes = b.as_ref().map(|b| b.slice(at.min(b.len())..(at + cut.len as usize).min(b.len())));
            Some((cut, bytes))
        });
        Some(MapView { size, parts: parts.collect(), end: w.end })
    }

    /// The range between the cached windows before and behind `offset`. The whole file if a window has `offset`: who
    /// asks for that again has no use for this version.
    pub fn gap_at(&self, ino: Ino, offset: u64) -> Range<u64> {
        let maps = self.maps.lock();
        let Some(file) = maps.files.peek(&ino) else { return 0..u64::MAX };
        let start = file.windows.range(..=offset).next_back().map_or(0, |(_, before)| before.end);
        let end = file.windows.range(offset..).map(|(start, _)| *start).find(|start| *start > offset);
        if start > offset { 0..u64::MAX } else { start..end.unwrap_or(u64::MAX) }
    }

    /// Version of the file whose first extents are here; Hlc(0) = they are not.
    pub fn version(&self, ino: Ino) -> Hlc {
        let maps = self.maps.lock();
        let begun = maps.files.peek(&ino).filter(|e| e.windows.contains_key(&0));
        begun.map_or(Hlc(0), |e| e.attr.change)
    }

    /// Width and alignment of the file's next window, if that is a narrow one.
    pub fn next_narrow(&self, ino: Ino) -> Option<u64> {
        let mut maps = self.maps.lock();
        let width = maps.narrow.pop(&ino).filter(|width| *width < WINDOW_FIRST)?;
        maps.narrow.put(ino, 2 * width);
        Some(width)
    }

    /// Announces a fetch; returns how many bytes of the file to ask for, and the turn for [`MapCache::end`].
    pub fn begin(&self, ino: Ino) -> (u64, u64) {
        let mut maps = self.maps.lock();
        maps.pending.entry(ino).or_default().fetches += 1;
        let window = match maps.files.peek(&ino) {
            Some(e) if !e.inline => WINDOW_PLAIN,
            _ => WINDOW_FIRST,
        };
        (window, maps.turn)
    }

    /// Ends a fetch that began at `turn`. Its reply is kept unless the file changed meanwhile.
    pub fn end(&self, ino: Ino, offset: u64, turn: u64, reply: Option<&ExtentMap>) {
        let mut maps = self.maps.lock();
        let Some(p) = maps.pending.get_mut(&ino) else { return };
        p.fetches -= 1;
        let (is_last, forgotten, newest) = (p.fetches == 0, p.forgotten, p.newest);
        if is_last {
            maps.pending.remove(&ino);
        }
        if let Some(a) = reply.filter(|a| forgotten <= turn && a.attr.change >= newest) {
            maps.insert(ino, offset, a);
            maps.shrink(self.budget, ino, offset);
            maps.follow(self.budget, ino, offset..a.end, !a.inline.is_empty());
        }
    }

    /// Forgets a file, and the replies to fetches that are under way.
    pub fn drop_file(&self, ino: Ino) {
        self.keep_only(ino, None);
    }

    /// The same, but what is cached of this version stays.
    pub fn keep_only(&self, ino: Ino, version: Option<Hlc>) {
        let mut maps = self.maps.lock();
        if maps.files.peek(&ino).map(|e| e.attr.change) != version {
            maps.remove(ino);
        }
        maps.turn += 1;
        let turn = maps.turn;
        if let Some(p) = maps.pending.get_mut(&ino) {
            p.forgotten = turn;
        }
    }

    /// Forgets a file if these attributes are newer.
    pub fn observe(&self, attr: &Attr) {
        let mut maps = self.maps.lock();
        if maps.files.peek(&attr.ino).is_some_and(|e| attr.change > e.attr.change) {
            maps.remove(attr.ino);
        }
        if let Some(p) = maps.pending.get_mut(&attr.ino) {
            p.newest = p.newest.max(attr.change);
        }
    }
}

impl Maps {
    fn remove(&mut self, ino: Ino) {
        if let Some(e) = self.files.pop(&ino) {
            if e.inline && (e.cost > NARROW_ABOVE || self.narrow.contains(&ino)) {
                self.narrow.put(ino, WINDOW_NARROW);
            }
            self.cost -= e.cost;
        }
    }

    fn insert(&mut self, ino: Ino, offset: u64, a: &ExtentMap) {
        match self.files.peek(&ino).map(|e| e.attr.change) {
            Some(known) if known > a.attr.change => return, // the reply to a later query was faster
            Some(known) if known < a.attr.change => self.remove(ino),
            _ => {}
        }
        let mut parts: Vec<MapPart> = a.extents.iter().map(|x| (*x, None)).collect();
        let mut cost = WINDOW_COST + parts.len() as u64 * EXTENT_COST;
        for (i, b) in &a.inline {
            if let Some(p) = parts.get_mut(*i as usize) {
                // The bytes are copied because the reply's buffer is larger than the few bytes of a small file.
                p.1 = Some(Bytes::copy_from_slice(b));
                cost += b.len() as u64;
            }
        }
        let end = if a.end >= a.attr.size { u64::MAX } else { a.end };
        let fresh =
            FileMap { attr: a.attr, windows: BTreeMap::new(), cost: FILE_COST, inline: false, trimmed_at: None };
        if !self.files.contains(&ino) {
            self.cost += FILE_COST;
            self.files.put(ino, fresh);
        }
        let Some(e) = self.files.get_mut(&ino) else { return };
        e.inline |= !a.inline.is_empty();
        e.cost += cost;
        self.cost += cost;
        if let Some(old) = e.windows.insert(offset, Window { end, parts: Arc::new(parts) }) {
            let back = window_cost(&old);
            e.cost -= back;
            self.cost -= back;
        }
    }

    /// Evicts the least recently used files. The one that is being read, at `offset`, loses single windows instead.
    fn shrink(&mut self, budget: u64, ino: Ino, offset: u64) {
        while self.cost > budget {
            if self.files.len() == 1
                && let Some(file) = self.files.peek_mut(&ino)
                && let Some(freed) = file.drop_farthest(offset)
            {
                file.trimmed_at.get_or_insert_default();
                self.cost -= freed;
                continue;
            }
            let Some((_, e)) = self.files.pop_lru() else { break };
            self.cost -= e.cost;
        }
    }

    /// Sets the next window of a file that exceeds the cache. Inline bytes that are not read soon will be evicted
    /// first, so windows grow only while each one adjoins the last. Two readers at distant offsets therefore get small
    /// windows.
    fn follow(&mut self, budget: u64, ino: Ino, window: Range<u64>, has_inline: bool) {
        let Some(last) = self.files.peek_mut(&ino).and_then(|file| file.trimmed_at.as_mut()) else { return };
        let adjoins = window.start == last.end || window.end == last.start;
        let width = if adjoins { window.end.saturating_sub(window.start).saturating_mul(2) } else { 0 };
        *last = window;
        if has_inline {
            self.narrow.put(ino, width.min(WINDOW_TRIMMED_MAX).min(budget / 4).max(WINDOW_NARROW));
        }
    }
}

fn window_cost(w: &Window) -> u64 {
    WINDOW_COST + w.parts.iter().map(|(_, b)| EXTENT_COST + b.as_ref().map_or(0, |b| b.len() as u64)).sum::<u64>()
}
