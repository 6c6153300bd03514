//! Cutting and laying with a bound: no command removes more than CUT_BATCH stored extents, however many lie in its
//! range (`docs/design/metadata.md`).
//!
//! What a command cannot cut any more it covers: from then on the range of a [`Cover`] reads as a hole or as the new
//! data, whatever is stored below it. The leader's background work cuts below covers, a batch per command. When nothing
//! is left there, the cover goes, and its data is stored in its place. Whatever looks at a file's data looks through
//! [`Partition::extents_in`], which knows covers.
//!
//! - New data inside a cover splits it. A file has at most about COVERS_PER_FILE_MAX: from then on its commits are
//!   Overloaded until the leader has cleared some. Truncation always passes: it leaves at most one cover, which takes
//!   in those above the new size.
//! - `meta.bytes`, objects and inline puts count what is stored until it is cut, as with orphans. `Inode::allocated` is
//!   exact without covers; with covers it is never more than what the visible ranges can hold
//!   ([`Partition::put_file`]).

use crate::{
    Cx, Partition,
    record::{Cover, Covered, ExtentKey, Inode, StoredExtent},
};
use fusefs_types::{Extent, FsError, FsResult, Hlc, Ino, limits};

/// If no more extents than this lie below what is left of a split cover, the command cuts them at once, and the cover
/// goes.
const SPLIT_CUTS: usize = 64;

impl Partition {
    /// Extents overlapping `[from, to)` as readers see them, in file order, whole.
    pub(crate) fn extents_in(&self, ino: Ino, from: u64, to: u64) -> impl Iterator<Item = Extent> + use<'_> {
        let covers = self.covers_in(ino, from, to).map(Some).chain(std::iter::once(None));
        let mut at = from;
        covers.flat_map(move |cover| {
            let (end, next, data) = match cover {
                Some((k, c)) => (k.offset, c.to, c.extent(k.offset)),
                None => (to, to, None),
            };
            let gap = self.stored_in(ino, at, end);
            at = next;
            gap.chain(data)
        })
    }
    /// Covers overlapping `[from, to)`, in file order.
    fn covers_in(&self, ino: Ino, from: u64, to: u64) -> impl Iterator<Item = (ExtentKey, Cover)> + use<'_> {
        let first = match self.cover_at(ino, from) {
            Some((k, _)) => k.offset,
            None => from,
        };
        let all = self.t.covers.range(&ExtentKey { ino, offset: first });
        all.take_while(move |(k, _)| from < to && k.ino == ino && k.offset < to)
    }
    fn cover_at(&self, ino: Ino, offset: u64) -> Option<(ExtentKey, Cover)> {
        if self.t.covers.is_empty() {
            return None;
        }
        self.t.covers.floor(&ExtentKey { ino, offset }).filter(|(k, c)| k.ino == ino && offset < c.to)
    }
    /// Whether a cover hides what is stored at `offset`.
    pub(crate) fn is_covered(&self, ino: Ino, offset: u64) -> bool {
        self.cover_at(ino, offset).is_some()
    }
    /// Overloaded while the file has so many covers that the leader must clear some first.
    pub(super) fn may_cover(&self, ino: Ino) -> FsResult<()> {
        match self.t.covered.get(&ino) {
            Some(row) if row.covers as usize >= limits::COVERS_PER_FILE_MAX => Err(FsError::Overloaded),
            _ => Ok(()),
        }
    }
    /// Makes `[from, to)` a hole. The caller stores the inode, with [`Partition::put_file`].
    pub(crate) fn cut_extents(&mut self, cx: &mut Cx, ino: Ino, inode: &mut Inode, from: u64, to: u64) {
        if from >= to {
            return;
        }
        let rest = self.uncover(cx, ino, inode, from, to);
        let (removed, reached) = self.cut_stored(cx, ino, from, to);
        self.count(ino, inode, 0, removed);
        if reached < to {
            self.put_cover(ino, inode, reached, Cover { to, data: None });
        }
        self.tidy(cx, ino, inode, rest);
    }
    /// Puts an extent on top. The caller sets the size and stores the inode, with [`Partition::put_file`].
    pub(crate) fn lay_extent(&mut self, cx: &mut Cx, ino: Ino, inode: &mut Inode, e: Extent) {
        let rest = self.uncover(cx, ino, inode, e.offset, e.end());
        let (removed, reached) = self.cut_stored(cx, ino, e.offset, e.end());
        self.count(ino, inode, e.len, removed);
        self.refer(cx, e.source, e.len);
        self.meta.bytes += e.len;
        if reached < e.end() {
            let data = StoredExtent { len: e.len, codec: e.codec, source: e.source, birth: cx.now };
            self.put_cover(ino, inode, e.offset, Cover { to: e.end(), data: Some(data) });
        } else {
            self.put_joined(cx, ino, e);
        }
        self.tidy(cx, ino, inode, rest);
    }
    /// Stores the inode of a file whose data or size changed, with what it has allocated. With covers that is the
    /// smaller of two bounds: the bytes that are stored, and the length of everything outside holes that covers make.
    pub(crate) fn put_file(&mut self, ino: Ino, inode: &mut Inode) {
        if let Some(row) = self.t.covered.get(&ino) {
            inode.allocated = row.bytes.min(self.visible_bytes(ino, inode.size));
        }
        self.put_inode(ino, inode);
    }
    /// Length of the file, preallocated bytes behind its end included, without holes that covers make.
    fn visible_bytes(&self, ino: Ino, size: u64) -> u64 {
        let covers: Vec<(ExtentKey, Cover)> = self.covers_in(ino, 0, u64::MAX).collect();
        let data = covers.iter().filter(|(_, c)| !c.is_hole()).map(|(_, c)| c.to).max();
        let end = size.max(self.last_seen(ino)).max(data.unwrap_or(0));
        let holes = covers.iter().filter(|(_, c)| c.is_hole());
        end - holes.map(|(k, c)| c.to.min(end).saturating_sub(k.offset)).sum::<u64>()
    }
    /// End of the last stored extent that is not covered, 0 without one.
    fn last_seen(&self, ino: Ino) -> u64 {
        let mut at = u64::MAX;
        loop {
            let stored = self.t.extents.floor(&ExtentKey { ino, offset: at }).filter(|(k, _)| k.ino == ino);
            let Some((key, e)) = stored else { return 0 };
            match self.cover_at(ino, key.offset) {
                None => return key.offset + e.len,
                Some((cover, _)) if cover.offset == 0 => return 0,
                Some((cover, _)) => at = cover.offset - 1,
            }
        }
    }
    /// Counts the bytes under the file's extents: `more` came, `less` went.
    fn count(&mut self, ino: Ino, inode: &mut Inode, more: u64, less: u64) {
        match self.t.covered.get(&ino) {
            Some(row) => {
                let bytes = (row.bytes + more).saturating_sub(less);
                self.t.covered.put(&ino, &Covered { bytes, ..row });
            }
            None => inode.allocated = (inode.allocated + more).saturating_sub(less),
        }
    }
    /// Adds a cover to a range that has none. Holes that meet become one.
    fn put_cover(&mut self, ino: Ino, inode: &Inode, from: u64, cover: Cover) {
        let mut row = self.t.covered.get(&ino).unwrap_or(Covered { bytes: inode.allocated, covers: 0 });
        self.split_stored(ino, from);
        self.split_stored(ino, cover.to);
        let (mut from, mut to) = (from, cover.to);
        if cover.is_hole() {
            let before = from.checked_sub(1).and_then(|o| self.cover_at(ino, o)).filter(|(_, c)| c.is_hole());
            let after = self.cover_at(ino, to).filter(|(_, c)| c.is_hole());
            for (k, c) in before.into_iter().chain(after) {
                (from, to) = (from.min(k.offset), to.max(c.to));
                row.covers -= u32::from(self.t.covers.remove(&k));
            }
        }
        row.covers += u32::from(self.t.covers.put(&ExtentKey { ino, offset: from }, &Cover { to, ..cover }));
        self.t.covered.put(&ino, &row);
    }
    /// Takes the covers off `[from, to)` and releases their data there; returns where what is left of them begins.
    fn uncover(&mut self, cx: &mut Cx, ino: Ino, inode: &mut Inode, from: u64, to: u64) -> Vec<u64> {
        let hit: Vec<(ExtentKey, Cover)> = self.covers_in(ino, from, to).collect();
        let mut rest = Vec::new();
        for (key, cover) in hit {
            self.drop_cover(inode, &key);
            let parts = [(key.offset, cover.to.min(from)), (key.offset.max(to), cover.to)];
            for (a, b) in parts.into_iter().filter(|(a, b)| a < b) {
                let data = slice(&cover, key.offset, a, b);
                self.put_cover(ino, inode, a, Cover { to: b, data });
                rest.push(a);
            }
            if let Some(gone) = slice(&cover, key.offset, key.offset.max(from), cover.to.min(to)) {
                self.release(cx, gone.source, gone.len);
                self.meta.bytes = self.meta.bytes.saturating_sub(gone.len);
                self.count(ino, inode, 0, gone.len);
            }
        }
        rest
    }
    /// Removes a cover. With the last one the file's row goes, and the inode counts its bytes again.
    fn drop_cover(&mut self, inode: &mut Inode, key: &ExtentKey) {
        if !self.t.covers.remove(key) {
            return;
        }
        let Some(mut row) = self.t.covered.get(&key.ino) else { return };
        row.covers -= 1;
        if row.covers > 0 {
            self.t.covered.put(&key.ino, &row);
        } else {
            self.t.covered.remove(&key.ino);
            inode.allocated = row.bytes;
        }
    }
    /// Removes those of the covers at `places` below which little is stored, so that scattered writes into a large
    /// cover do not make many small ones.
    fn tidy(&mut self, cx: &mut Cx, ino: Ino, inode: &mut Inode, places: Vec<u64>) {
        for offset in places {
            let key = ExtentKey { ino, offset };
            let Some(cover) = self.t.covers.get(&key) else { continue };
            if self.stored_in(ino, offset, cover.to).nth(cx.cuts.min(SPLIT_CUTS)).is_none() {
                self.clear(cx, inode, key, cover);
            }
        }
    }
    /// Cuts below a cover, and removes it when nothing is left there. False if the command may not cut that much.
    fn clear(&mut self, cx: &mut Cx, inode: &mut Inode, key: ExtentKey, cover: Cover) -> bool {
        let (removed, reached) = self.cut_stored(cx, key.ino, key.offset, cover.to);
        self.count(key.ino, inode, 0, removed);
        if reached < cover.to {
            return false;
        }
        self.drop_cover(inode, &key);
        if let Some(e) = cover.extent(key.offset) {
            self.put_extent(key.ino, e, cover.data.map_or(Hlc(0), |d| d.birth));
        }
        true
    }
    /// Cuts below the covers of a file until the command may cut no more.
    pub(crate) fn clear_covers(&mut self, cx: &mut Cx, ino: Ino) {
        let Some(mut inode) = self.t.inodes.get(&ino).filter(|_| self.t.covered.contains(&ino)) else { return };
        while cx.cuts > 0 {
            let Some((key, cover)) = self.covers_in(ino, 0, u64::MAX).next() else { break };
            if !self.clear(cx, &mut inode, key, cover) {
                break;
            }
            cx.cuts = cx.cuts.saturating_sub(1); // a cover with nothing below it is work too
        }
        self.put_file(ino, &mut inode);
    }
    /// Cuts all extents of a file that is being freed, covered or not, until the command may cut no more; true when
    /// nothing is left.
    pub(crate) fn cut_all(&mut self, cx: &mut Cx, ino: Ino, inode: &mut Inode) -> bool {
        let (removed, reached) = self.cut_stored(cx, ino, 0, u64::MAX);
        self.count(ino, inode, 0, removed);
        if reached < u64::MAX {
            return false;
        }
        self.uncover(cx, ino, inode, 0, u64::MAX);
        true
    }
    /// Files with covers, at most `limit`.
    pub(crate) fn covered_files(&self, limit: usize) -> Vec<Ino> {
        self.t.covered.iter().take(limit).map(|(ino, _)| ino).collect()
    }
}

/// Data of the part `[a, b)` of a cover that begins at `offset`.
fn slice(cover: &Cover, offset: u64, a: u64, b: u64) -> Option<StoredExtent> {
    let data = cover.data?;
    let part = data.at(offset).slice(a, b)?;
    Some(StoredExtent { len: part.len, source: part.source, ..data })
}

/// Contradictions between covers and what is stored. Returns for each file the bytes that its covers hold, and how many
/// covers it has.
pub(crate) fn fsck(p: &Partition, problems: &mut Vec<String>) -> std::collections::BTreeMap<Ino, (u64, u32)> {
    let mut rows: std::collections::BTreeMap<Ino, (u64, u32)> = Default::default();
    let mut last: Option<(Ino, u64)> = None;
    for (key, cover) in p.t.covers.iter() {
        let mut say = |what: &str| problems.push(format!("inode {}: cover at {} {what}", key.ino, key.offset));
        if cover.to <= key.offset || cover.data.is_some_and(|d| d.len != cover.to - key.offset) {
            say("has an impossible length");
        }
        if last.is_some_and(|(ino, end)| ino == key.ino && end > key.offset) {
            say("overlaps another one");
        }
        last = Some((key.ino, cover.to));
        let across = |at: u64| p.stored_in(key.ino, at, at.saturating_add(1)).any(|e| e.offset < at);
        if across(key.offset) || across(cover.to) {
            say("ends inside a stored extent");
        }
        let row = rows.entry(key.ino).or_default();
        *row = (row.0 + cover.data.map_or(0, |d| d.len), row.1 + 1);
    }
    rows
}
