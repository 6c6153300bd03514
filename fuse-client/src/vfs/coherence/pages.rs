//! Refreshes the kernel's pages, size and attributes of a file before a reply, and orders reads and appends.

use super::{CYCLE_TIMEOUT, Coherence, KernelCaches};
use crate::vfs::{
    Request,
    handle::Handle,
    kernel_cache::{Refresh, ReplyKind, misplaced_pages, starts_page, without_padding, zero_runs},
    request::under_way::WriteUnderWay,
};
use bytes::Bytes;
use fusefs_data_path::{AppendPart, FileBytes};
use fusefs_types::{Attr, FileKind, Hlc, Ino, hooks::injected};
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    num::NonZeroU64,
    ops::Range,
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::time::{Instant, sleep_until, timeout};

/// How long a truncation waits for a notification that raises the size. One that waits for a page has already set the
/// size, and that page may be waiting for the truncation.
const RAISE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long it takes until all READs that the kernel has sent together have arrived, or a thread has taken its reply.
const READ_SPREAD: Duration = Duration::from_millis(20);

/// Orders the notifications about one file.
#[derive(Default)]
struct Revalidation {
    /// One caller notifies at a time. A second invalidation would make the kernel discard the first one's short read.
    notifying: tokio::sync::Mutex<()>,
    /// Held from reading a size until the kernel has it.
    raising: tokio::sync::Mutex<()>,
}

/// The files that are being revalidated.
#[derive(Default)]
pub(super) struct RevalidationQueue(Mutex<HashMap<Ino, Weak<Revalidation>>>);

impl RevalidationQueue {
    fn of(&self, ino: Ino) -> Arc<Revalidation> {
        let mut all = self.0.lock();
        all.retain(|_, turn| turn.strong_count() > 0);
        let turn = all.get(&ino).and_then(Weak::upgrade).unwrap_or_default();
        all.insert(ino, Arc::downgrade(&turn));
        turn
    }
}

/// Whether Linux has put this write into its pages, at the end of the file as it knows it.
pub(crate) fn is_cached_append(rq: &Request, fh: u64, flags: i32) -> bool {
    #[cfg(target_os = "linux")]
    let is_cached = flags & libc::O_DIRECT == 0;
    #[cfg(not(target_os = "linux"))]
    let is_cached = false;
    is_cached && flags & libc::O_APPEND != 0 && !rq.by_handle && Handle::unpack(fh).is_some_and(|h| !h.is_direct())
}

impl Coherence {
    /// Refreshes the kernel for an open that has found this version. Returns whether it can keep its pages, which it
    /// does only if it `may_keep` them.
    pub(crate) async fn before_open(&self, attr: &Attr, may_keep: bool) -> bool {
        let ino = attr.ino;
        let keeps = may_keep && self.pages(ino, |pages| pages.is_filled_with(attr.change)) == Some(true);
        self.revalidate(attr).await;
        if !keeps {
            self.pages(ino, |pages| pages.emptied(attr.change));
        }
        keeps
    }

    /// Sends no notification for a version that the kernel has, one for a changed file, and two for a larger one.
    pub(super) async fn revalidate(&self, attr: &Attr) {
        let (ino, version) = (attr.ino, self.place_appends(attr).await);
        let plan = || {
            let size = self.size(ino);
            self.pages(ino, |pages| pages.before_open(version, size)).unwrap_or(Refresh::Attributes)
        };
        if plan() == Refresh::Nothing {
            return;
        }
        let Some(kernel) = self.channel.get().await else { return };
        let turn = self.revalidations.of(ino);
        let _notifying = turn.notifying.lock().await;
        let newest = self.cache.newest(ino).unwrap_or(*attr);
        match plan() {
            Refresh::Pages => {
                self.drop_then_raise(&*kernel, &turn, &newest).await;
                self.pages(ino, |pages| pages.emptied(newest.change));
            }
            Refresh::Attributes => kernel.inval_attr(ino).await,
            Refresh::Nothing => {}
        }
        self.pages(ino, |pages| pages.revalidated(&newest));
    }

    /// Refreshes the kernel for a lock that was granted at this version.
    pub(super) async fn before_lock(&self, attr: &Attr) {
        let ino = attr.ino;
        let is_stale = || {
            let size = self.size(ino);
            self.pages(ino, |pages| pages.before_lock(attr.change, size)) != Some(Refresh::Nothing)
        };
        if !is_stale() {
            return;
        }
        self.place_appends(attr).await;
        let Some(kernel) = self.channel.get().await else { return };
        let turn = self.revalidations.of(ino);
        let _notifying = turn.notifying.lock().await;
        if is_stale() {
            let newest = self.cache.newest(ino).unwrap_or(*attr);
            self.drop_then_raise(&*kernel, &turn, &newest).await;
            self.pages(ino, |pages| pages.emptied(newest.change));
        }
    }

    /// Refreshes the kernel if a reply with these attributes would extend an open file over stale pages.
    pub(crate) async fn before_reply(&self, attr: &Attr, kind: ReplyKind) {
        let ino = attr.ino;
        let is_stale = || match self.pages(ino, |pages| pages.before_reply(attr, kind)) {
            Some(refresh) => refresh == Refresh::Pages,
            None => kind != ReplyKind::Truncation,
        };
        if !self.exposes_padding(attr) || !is_stale() {
            return;
        }
        let Some(kernel) = self.channel.get().await else {
            self.pages(ino, |pages| pages.show_growth(attr.change));
            return;
        };
        let turn = self.revalidations.of(ino);
        let _notifying = turn.notifying.lock().await;
        if is_stale() {
            let newest = self.cache.newest(ino).unwrap_or(*attr);
            self.drop_then_raise(&*kernel, &turn, &newest).await;
            self.pages(ino, |pages| pages.show_growth(newest.change));
        }
    }

    pub(super) fn exposes_padding(&self, attr: &Attr) -> bool {
        attr.kind == FileKind::Regular
            && self.pages(attr.ino, |pages| pages.exposes_padding(attr)) != Some(false)
            && self.open.has_handle(attr.ino)
    }

    /// Must precede the reply to a truncation, so that no earlier size follows that reply.
    pub(crate) async fn await_raise(&self, ino: Ino) {
        let turn = self.revalidations.0.lock().get(&ino).and_then(Weak::upgrade);
        if let Some(turn) = turn {
            drop(timeout(RAISE_TIMEOUT, turn.raising.lock()).await);
        }
    }

    /// The kernel raises its size by itself for the bytes of a write or a copy.
    pub(crate) fn note_written(&self, ino: Ino, offset: u64, len: u32) {
        if len > 0 {
            self.pages(ino, |pages| pages.written(offset.saturating_add(len.into())));
        }
    }

    /// The bytes of a write that belong in the file, which for a mapping are those without padding.
    pub(crate) fn bytes_to_store(&self, rq: &Request, attr: &Attr, offset: u64, data: Bytes) -> Bytes {
        let mut data = if rq.is_mapped() { without_padding(data, offset, attr.size) } else { data };
        if let Some(len) = self.pages(attr.ino, |pages| pages.take_write(offset, &data, rq.is_mapped())) {
            data.truncate(len);
        }
        data
    }

    /// The parts of those bytes of a mapping that processes may have changed, with their offsets.
    pub(crate) fn changed_parts(&self, ino: Ino, offset: u64, data: Bytes) -> Vec<(u64, Bytes)> {
        let part = |r: Range<u64>| (r.start, data.slice((r.start - offset) as usize..(r.end - offset) as usize));
        match self.pages(ino, |pages| pages.zeroes.take_changed(offset, &data)) {
            Some(changed) => changed.into_iter().map(part).collect(),
            None => vec![(offset, data)],
        }
    }

    /// A read of this range gets this reply.
    pub(crate) fn note_read(&self, rq: &Request, ino: Ino, asked: Range<u64>, reply: &FileBytes) {
        let end = asked.start.saturating_add(reply.len() as u64);
        let runs = if rq.fills_pages() { zero_runs(asked.start, reply.parts().map(|p| &p[..])) } else { Vec::new() };
        let may_be_mapped = !runs.is_empty() && self.open.may_be_mapped(ino);
        self.pages(ino, |pages| {
            if end < asked.end {
                pages.short_read(end);
            }
            if rq.fills_pages() {
                pages.zeroes.served(&asked, runs, may_be_mapped);
                pages.pages_read(asked, end);
            }
        });
    }

    /// A truncation to this size begins. Until the result is dropped, it must not wait for a page.
    pub(crate) fn truncating(&self, ino: Ino, size: u64) -> Option<WriteUnderWay> {
        (size < self.size(ino) && !injected("reads-pass-truncations")).then(|| {
            self.pages(ino, |pages| pages.will_be_cut());
            self.truncations.enter(ino, size..u64::MAX)
        })
    }

    /// Delays a short reply to a READ at `offset` if the kernel would show its padding, because it has a larger size
    /// than `size`. Returns whether it had to wait.
    ///
    /// During a truncation the kernel ignores short reads, and nothing tells when its thread has applied the reply. Of
    /// concurrent short reads, the kernel takes its size from the first that gets a reply, so lower ones go first.
    pub(crate) async fn delay_short_read(&self, ino: Ino, offset: u64, is_empty: bool, size: u64) -> bool {
        let is_beyond_end = || offset > size || self.pages(ino, |pages| pages.take_cut()) == Some(true);
        let must_wait = self.truncations.landed(ino, 0..u64::MAX).await || (is_empty && is_beyond_end());
        if !must_wait || injected("unordered-short-reads") {
            return false;
        }
        sleep_until(Instant::now() + READ_SPREAD).await;
        self.reads.landed(ino, 0..offset).await;
        true
    }

    /// Which part of the application's write a cached append of this range may be.
    pub(crate) fn append_part(&self, ino: Ino, fh: u64, written: &Range<u64>) -> AppendPart {
        match (starts_page(written.start), starts_page(written.end)) {
            (false, true) => AppendPart::First(fh),
            (true, _) if self.cache.data.awaits_rest(ino) => AppendPart::Rest,
            _ => AppendPart::Whole,
        }
    }

    /// Drops the pages of an append that will land before the place where the kernel has cached it. This cannot wait
    /// until it has landed: the journal could forget it before its reply, and a restarted client would repeat it.
    /// Returns whether the append is misplaced.
    pub(crate) async fn drop_misplaced(&self, ino: Ino, written: &Range<u64>, end: u64) -> bool {
        if written.start <= end {
            return false;
        }
        let pages = misplaced_pages(end, written);
        if let Some(kernel) = self.channel.get().await.filter(|_| !pages.is_empty() && !injected("misplaced-appends")) {
            // A read that waits for this write may have locked a page. After the timeout the drop goes on.
            let _ = timeout(CYCLE_TIMEOUT, kernel.inval_pages(ino, pages)).await;
        }
        true
    }

    /// Stores into a mapping are older than the times that are set now, or belong to a lock that is given up now, but
    /// the kernel sends them when it likes. So this makes it send them first, which empties its pages of the file. 0
    /// RPCs, and nothing at all unless the file is open for reading and writing here: otherwise no process can have a
    /// shared writable mapping of it.
    pub(crate) async fn write_mapped_back(&self, ino: Ino) {
        if self.open.may_be_mapped(ino)
            && let Some(kernel) = self.channel.get().await
        {
            kernel.inval_inode(ino).await;
        }
    }

    fn size(&self, ino: Ino) -> u64 {
        self.cache.newest(ino).map_or(0, |attr| attr.size)
    }

    /// Commits pending appends, once for each version, if another mount has moved the end of the file. Until then they
    /// are read at the old end, where they hide that mount's appends or follow zeroes. Returns the resulting version.
    async fn place_appends(&self, attr: &Attr) -> Hlc {
        let (ino, cache) = (attr.ino, &*self.cache);
        let Some(dirty) = cache.data.dirty_attr(ino).filter(|dirty| dirty.appends) else { return attr.change };
        let is_in_place = cache.inodes.newest(ino).is_none_or(|now| now.size == dirty.size.saturating_sub(dirty.bytes));
        if is_in_place || self.pages(ino, |pages| pages.is_filled_with(attr.change)) == Some(true) {
            return attr.change;
        }
        let _ = timeout(CYCLE_TIMEOUT, cache.data.flush(ino)).await; // their writer gets any error
        cache.inodes.newest(ino).map_or(attr.change, |now| now.change)
    }

    /// Carries out [`Refresh::Pages`] for a version that is known before the drop.
    async fn drop_then_raise(&self, kernel: &dyn KernelCaches, turn: &Revalidation, attr: &Attr) {
        let ino = attr.ino;
        kernel.inval_inode(ino).await;
        let _raising = turn.raising.lock().await;
        // A truncation may end at any moment.
        let left = || self.cache.newest(ino).map_or(attr.size, |now| now.size.min(attr.size));
        let is_needed = |size: &NonZeroU64| self.pages(ino, |pages| pages.may_be_below(size.get())) != Some(false);
        if let Some(size) = NonZeroU64::new(left()).filter(is_needed) {
            kernel.raise_size(ino, size).await;
            let size = left().min(size.get());
            self.pages(ino, |pages| pages.raised(size));
        }
    }
}
