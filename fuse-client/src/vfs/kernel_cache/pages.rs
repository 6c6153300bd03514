//! The kernel's pages, size and attributes of one inode. The numbers of rules refer to the parent module.
//!
//! The safe way to show a larger file is to drop the pages first, and then to raise the size to that of a version that
//! was known before the drop ([`Refresh::Pages`]). A reply does it in the opposite order (rules 9 and 10), so that
//! refresh precedes every reply that would show another mount's growth of an open file.
//!
//! That still leaves a moment in which a preempted reader sees the zeroes. Only direct handles avoid the pages, so
//! where the kernel can map them, appenders are direct, and so are new readers of a file that other mounts resize.
//!
//! Some growth allows no refresh: the kernel raises the size by itself for a write, and two kinds of reply must not
//! wait for one ([`KernelPages::before_reply`]). A dirty page is then written back with its padding, where another
//! mount may have appended. [`KernelPages::take_write`] leaves those zeroes out, unless the client has restarted since
//! the page was read.
//!
//! A size that is too large cannot be corrected by a notification (rule 12). Its effects on appends and mappings are
//! kept out of the stored file by [`misplaced_pages`] and [`without_padding`].

use super::{PAGE, zeroes::ServedZeroes};
use crate::vfs::ns;
use bytes::Bytes;
use fusefs_types::{Attr, Hlc, Mode, Time, hooks::injected};
use std::{ops::Range, time::Duration};

const UNKNOWN: Hlc = Hlc(0);
/// How long a file counts as shared after another mount has resized it.
const SHARED: Duration = Duration::from_secs(10);

/// What the kernel must be told before a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refresh {
    Nothing,
    /// Invalidate the attributes.
    Attributes,
    /// Invalidate pages and attributes, then raise the size.
    Pages,
}

/// How the kernel treats the attributes in a reply (rule 11).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplyKind {
    /// GETATTR or LOOKUP: they are discarded after an invalidation.
    Query,
    /// LINK, or SETATTR without a size: they are always applied.
    Change,
    /// SETATTR with a size. It must not wait for a page to be dropped (rule 14).
    Truncation,
}

/// See the module. Versions are values of [`Attr::change`].
pub(crate) struct KernelPages {
    /// No cached page is older than this version.
    filled: Hlc,
    /// The newest version whose attributes the kernel has received, or will ask for.
    shown: Hlc,
    /// The newest version that another mount may have made.
    changed_elsewhere: Hlc,
    /// That version is newer than both the pages and the last reply.
    is_change_unseen: bool,
    /// The newest version in which another mount may have extended the file.
    grown: Hlc,
    /// Replies may show the size of this version without a refresh.
    growth_shown: Hlc,
    /// A lower bound of the kernel's size. A reply can only lower it, because the kernel may discard the reply. The
    /// exception is the first one, from which the kernel makes its inode.
    size: Option<u64>,
    /// Size and mtime in the last reply.
    replied: Option<(u64, Time)>,
    /// Mode, owner and group in the last reply.
    permissions: Option<(Mode, u32, u32)>,
    /// Another mount has changed the size since the last call of [`KernelPages::is_shared`].
    was_resized_elsewhere: bool,
    /// The end of the furthest write here since the file last shrank.
    written_end: u64,
    shared_until: u64,
    /// The last page may have been filled by a short READ since the last direct append.
    is_padded: bool,
    /// The zeroes that the last short READ has left in the pages, as far as no write has replaced them.
    padding: Range<u64>,
    /// The kernel may not have applied the size of the last truncation here.
    is_cut_pending: bool,
    /// The zeroes inside the file that its pages were filled with.
    pub zeroes: ServedZeroes,
}

impl KernelPages {
    /// The state of an inode of which the kernel may have anything, from an earlier process or an evicted entry.
    pub(crate) fn new(attr: &Attr) -> KernelPages {
        KernelPages {
            filled: UNKNOWN,
            shown: UNKNOWN,
            changed_elsewhere: attr.change,
            is_change_unseen: false,
            grown: attr.change,
            growth_shown: UNKNOWN,
            size: None,
            replied: None,
            permissions: None,
            was_resized_elsewhere: false,
            written_end: 0,
            shared_until: 0,
            is_padded: false,
            padding: 0..0,
            is_cut_pending: false,
            zeroes: ServedZeroes::default(),
        }
    }

    /// The client has learned of a version that is not older than `old`. `is_foreign`: it is no reply to an own change.
    pub(crate) fn observed(&mut self, old: &Attr, new: &Attr, is_foreign: bool) {
        if is_foreign && new.change > old.change {
            (self.changed_elsewhere, self.is_change_unseen) = (new.change, true);
            // An open or a read can find the result of an own commit before that commit has its reply.
            let own_end = if injected("own-commits-look-foreign") { 0 } else { self.written_end };
            self.was_resized_elsewhere |= !(old.size..=old.size.max(own_end)).contains(&new.size);
        }
        if new.size < old.size {
            self.written_end = 0;
        }
        // The reply to an own commit can be the first to show another mount's append.
        if new.size > old.size && (is_foreign || self.may_be_below(new.size)) {
            self.grown = new.change;
        }
    }

    /// The kernel may have dropped the inode. It also sends FORGET for a revalidation that has found another inode,
    /// and that can arrive after later requests. So the size, which is a lower bound in either case, stays.
    pub(crate) fn forgotten(&mut self) {
        (self.filled, self.is_change_unseen) = (UNKNOWN, false);
        self.zeroes = ServedZeroes::default();
    }

    /// The kernel has raised its size to `end` for a write or a copy.
    pub(crate) fn written(&mut self, end: u64) {
        self.size = Some(self.size.unwrap_or(0).max(end));
    }

    /// A READ reply ends early, at `end`, so the kernel may lower its size.
    pub(crate) fn short_read(&mut self, end: u64) {
        self.size = Some(self.size.unwrap_or(0).min(end));
    }

    /// A READ reply fills the pages of this range, with data up to `end`.
    pub(crate) fn pages_read(&mut self, asked: Range<u64>, end: u64) {
        if (asked.start < end && end < asked.end) || self.meets_padding(&asked) {
            self.padding = end..asked.end;
        }
    }

    /// The kernel sends a write. Returns how many of its bytes belong in the file: the writeback of a mapping may end
    /// with padding that no process has stored into.
    pub(crate) fn take_write(&mut self, offset: u64, data: &[u8], is_mapped: bool) -> usize {
        let end = offset.saturating_add(data.len() as u64);
        let ends_in_padding = self.padding.start < end && end <= self.padding.end;
        let may_be_padded = is_mapped && ends_in_padding && !injected("forgets-padding");
        let len = if may_be_padded { unpadded_len(data, offset, self.padding.start) } else { data.len() };
        let written = offset..offset.saturating_add(len as u64);
        if len > 0 && self.meets_padding(&written) {
            self.padding.start = written.end.min(self.padding.end);
        }
        if !is_mapped {
            self.zeroes.written(&written);
        }
        self.written_end = self.written_end.max(written.end);
        self.is_cut_pending &= is_mapped; // other writes wait for the inode's lock
        len
    }

    /// A truncation here begins to shorten the file.
    pub(crate) fn will_be_cut(&mut self) {
        self.is_cut_pending = true;
    }

    /// Whether the kernel, which has asked for the page at the very end of the file, may still have the size from
    /// before a truncation. True only once, since older kernels ask for that page at every end of a file.
    pub(crate) fn take_cut(&mut self) -> bool {
        std::mem::take(&mut self.is_cut_pending)
    }

    fn meets_padding(&self, range: &Range<u64>) -> bool {
        self.padding.start < range.end && range.start < self.padding.end
    }

    /// A READ that fills pages is about to get a short reply.
    pub(crate) fn will_be_padded(&mut self) {
        self.is_padded = true;
    }

    /// Whether the last page must be dropped before a direct write extends the file. The kernel drops it too, but a
    /// reader can fetch it again before the write has reached the client.
    pub(crate) fn take_padded(&mut self) -> bool {
        std::mem::take(&mut self.is_padded)
    }

    /// Whether another mount has lately resized the file while it was open here, or while it was shared already.
    pub(crate) fn is_shared(&mut self, is_open: impl FnOnce() -> bool, now: u64) -> bool {
        if std::mem::take(&mut self.was_resized_elsewhere) && (now < self.shared_until || is_open()) {
            self.shared_until = now.saturating_add(ns(SHARED));
        }
        now < self.shared_until && !injected("caches-shared-files")
    }

    /// A notification has raised the size.
    pub(crate) fn raised(&mut self, size: u64) {
        self.size = Some(size);
    }

    /// The kernel has no page that is older than this version.
    pub(crate) fn emptied(&mut self, version: Hlc) {
        self.filled = version;
        self.is_change_unseen &= self.changed_elsewhere > version;
    }

    /// The refresh that [`KernelPages::before_reply`] has asked for is done, with the size of this version.
    pub(crate) fn show_growth(&mut self, version: Hlc) {
        self.growth_shown = self.growth_shown.max(version);
    }

    /// The kernel receives these attributes. Returns whether its pages must be dropped because it would keep stale
    /// ones: `cp -p` and `rsync -t` can change a file without changing its size and mtime (rule 10).
    pub(crate) fn replied(&mut self, attr: &Attr) -> bool {
        self.permissions = Some((attr.mode, attr.uid, attr.gid));
        self.revalidated(attr) && !injected("keeps-restamped-pages")
    }

    /// The kernel has these attributes or newer ones, or will ask for them. Returns what [`KernelPages::replied`] does.
    pub(crate) fn revalidated(&mut self, attr: &Attr) -> bool {
        self.shown = self.shown.max(attr.change);
        self.size = Some(self.size.map_or(attr.size, |size| size.min(attr.size)));
        let before = self.replied.replace((attr.size, attr.mtime));
        std::mem::take(&mut self.is_change_unseen) && before == self.replied
    }

    /// Whether the kernel's size may be smaller than this one.
    pub(crate) fn may_be_below(&self, size: u64) -> bool {
        size > self.size.unwrap_or(0)
    }

    /// Whether the cached pages are of exactly this version.
    pub(crate) fn is_filled_with(&self, version: Hlc) -> bool {
        self.filled != UNKNOWN && self.filled == version
    }

    /// Whether this is the newest version whose attributes the kernel has received.
    pub(crate) fn has_shown(&self, version: Hlc) -> bool {
        self.shown != UNKNOWN && self.shown == version
    }

    /// What an open needs that has found this version, whose size includes uncommitted writes. The kernel drops stale
    /// pages after the reply by itself, but that is too late for a concurrent open.
    pub(crate) fn before_open(&self, version: Hlc, size: u64) -> Refresh {
        if injected("opens-refresh-nothing") {
            Refresh::Nothing
        } else if (self.filled != UNKNOWN && self.filled < self.changed_elsewhere) || self.may_be_below(size) {
            Refresh::Pages
        } else if self.shown == UNKNOWN || self.shown < version {
            Refresh::Attributes
        } else {
            Refresh::Nothing
        }
    }

    /// What a lock needs that was granted at this version.
    pub(crate) fn before_lock(&self, version: Hlc, size: u64) -> Refresh {
        let is_stale = !self.is_filled_with(version) || self.may_be_below(size);
        if is_stale && !injected("locks-refresh-nothing") { Refresh::Pages } else { Refresh::Nothing }
    }

    /// Whether these attributes could be the first to show the kernel another mount's growth of the file.
    pub(crate) fn exposes_padding(&self, attr: &Attr) -> bool {
        self.may_be_below(attr.size)
            && self.grown > self.filled.max(self.growth_shown)
            && !injected("size-before-pages")
    }

    /// What a reply with these attributes of an open file needs.
    pub(crate) fn before_reply(&mut self, attr: &Attr, kind: ReplyKind) -> Refresh {
        if !self.exposes_padding(attr) {
            return Refresh::Nothing;
        }
        // After a refresh the kernel would discard the reply, and check permissions against its old mode and owner.
        let changes_permissions = self.permissions.is_some_and(|last| last != (attr.mode, attr.uid, attr.gid));
        if kind == ReplyKind::Truncation || (kind == ReplyKind::Query && changes_permissions) {
            self.show_growth(attr.change);
            return Refresh::Nothing;
        }
        Refresh::Pages
    }
}

/// Whether a page begins at this offset.
pub(crate) fn starts_page(offset: u64) -> bool {
    offset.is_multiple_of(PAGE)
}

/// The pages of a mapping without the zeroes that lie beyond the end of the file.
pub(crate) fn without_padding(mut pages: Bytes, offset: u64, size: u64) -> Bytes {
    if cfg!(target_os = "linux") && !injected("stores-padding") {
        pages.truncate(unpadded_len(&pages, offset, size));
    }
    pages
}

/// The length of the pages at `offset` up to `end` if only zeroes follow there, and otherwise their whole length.
fn unpadded_len(pages: &[u8], offset: u64, end: u64) -> usize {
    let inside = usize::try_from(end.saturating_sub(offset)).unwrap_or(usize::MAX);
    let is_padding = pages.get(inside..).is_some_and(|beyond| beyond.iter().all(|byte| *byte == 0));
    if is_padding { inside } else { pages.len() }
}

/// The pages from the real `end` of a file to those of an append that the kernel has cached beyond it. A partly written
/// last page is left out, because it may be locked, and is not up to date in that case.
pub(crate) fn misplaced_pages(end: u64, written: &Range<u64>) -> Range<u64> {
    let first = written.start / PAGE * PAGE;
    let is_part_of_one = written.start > first && written.end <= first + PAGE;
    end / PAGE * PAGE..if is_part_of_one { first } else { written.end / PAGE * PAGE }
}

/// The pages that may hold padding when the file ends at `end` and the kernel sends a direct write for `offset`.
pub(crate) fn padded_pages(end: u64, offset: u64) -> Range<u64> {
    end.min(offset) / PAGE * PAGE..(offset / PAGE * PAGE).saturating_add(PAGE)
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::{FileKind, Ino};

    fn file(change: u64, size: u64) -> Attr {
        Attr {
            ino: Ino(7),
            kind: FileKind::Regular,
            mode: 0,
            uid: 0,
            gid: 0,
            nlink: 1,
            rdev: 0,
            size,
            allocated: 0,
            atime: Time(0),
            mtime: Time(0),
            ctime: Time(0),
            btime: Time(0),
            change: Hlc(change),
            trunc_seq: 0,
            flags: 0,
            project: 0,
            parent: Ino(0),
            has_xattr: false,
        }
    }

    #[test]
    fn pages_are_dropped_for_a_foreign_change_that_size_and_mtime_hide() {
        let mut pages = KernelPages::new(&file(2, 0));
        assert!(!pages.replied(&file(2, 0)), "the first reply");
        pages.observed(&file(2, 0), &file(3, 0), false);
        assert!(!pages.replied(&file(3, 0)), "an own change");
        pages.observed(&file(3, 0), &file(4, 0), true);
        assert!(pages.replied(&file(4, 0)) && !pages.replied(&file(4, 0)), "once");
        pages.observed(&file(4, 0), &file(5, 1), true);
        assert!(!pages.replied(&file(5, 1)), "the kernel sees a new size by itself");
        pages.observed(&file(5, 1), &file(6, 1), true);
        pages.emptied(Hlc(6));
        assert!(!pages.replied(&file(6, 1)), "the pages were dropped after the change");
        pages.observed(&file(6, 1), &file(8, 1), true);
        pages.emptied(Hlc(7));
        assert!(pages.replied(&file(8, 1)), "the pages were dropped before the change");
    }

    #[test]
    fn a_foreign_growth_needs_one_refresh_unless_the_reply_must_not_be_discarded() {
        let grown = |new: &Attr, is_foreign| {
            let mut pages = KernelPages::new(&file(1, 100));
            pages.replied(&file(1, 100));
            pages.emptied(Hlc(1));
            pages.observed(&file(1, 100), new, is_foreign);
            pages
        };
        let (longer, private) = (file(2, 200), Attr { mode: 0o600, ..file(2, 200) });
        for (attr, kind, refresh) in [
            (longer, ReplyKind::Query, Refresh::Pages),
            (private, ReplyKind::Query, Refresh::Nothing),
            (private, ReplyKind::Change, Refresh::Pages),
            (longer, ReplyKind::Truncation, Refresh::Nothing),
            (file(2, 50), ReplyKind::Query, Refresh::Nothing),
        ] {
            assert_eq!(grown(&attr, true).before_reply(&attr, kind), refresh, "{kind:?}, {attr:?}");
        }
        let mut pages = grown(&longer, false);
        assert_eq!(pages.before_reply(&longer, ReplyKind::Query), Refresh::Pages, "an own commit has revealed it");
        pages.show_growth(longer.change);
        assert_eq!(pages.before_reply(&longer, ReplyKind::Query), Refresh::Nothing);
    }

    #[test]
    fn a_file_is_shared_while_foreign_changes_keep_coming_after_one_that_found_it_open() {
        let mut pages = KernelPages::new(&file(1, 1));
        let mut change = |version, is_open, now| {
            pages.observed(&file(version - 1, version - 1), &file(version, version), true);
            pages.is_shared(|| is_open, now)
        };
        assert!(!change(2, false, 0) && change(3, true, 1) && change(4, false, ns(SHARED)));
        assert!(!change(5, false, 2 * ns(SHARED)));
    }

    #[test]
    fn zeroes_are_padding_only_until_their_page_is_written_or_read_again() {
        let padded = || {
            let mut pages = KernelPages::new(&file(1, 2));
            pages.pages_read(0..PAGE, 2);
            pages
        };
        let kept = |pages: &mut KernelPages| pages.take_write(0, b"ab\0\0\0\0", true);
        let mut pages = padded();
        assert_eq!([kept(&mut pages), kept(&mut pages)], [2, 2]);
        pages.pages_read(PAGE..2 * PAGE, PAGE);
        assert_eq!(kept(&mut pages), 2, "a read beyond the end");
        assert_eq!(pages.take_write(2, b"c\0", false), 2);
        assert_eq!(kept(&mut pages), 4, "a store has cleared what was written");
        assert_eq!(pages.take_write(0, b"ab\0\0\0f", true), 6);
        assert_eq!(kept(&mut pages), 6, "a store has cleared an earlier one");
        let mut pages = padded();
        pages.pages_read(0..PAGE, PAGE);
        assert_eq!(kept(&mut pages), 6, "the page was read whole");
    }

    #[test]
    fn a_page_that_may_be_locked_is_not_dropped() {
        for (written, end) in [(100..4096, 0), (5000..6000, 4096), (4096..8192, 8192), (5000..20_000, 16_384)] {
            assert_eq!(misplaced_pages(50, &written), 0..end, "{written:?}");
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn only_zeroes_behind_the_end_are_padding() {
        let kept = |pages: &'static [u8], size| without_padding(Bytes::from_static(pages), 10, size).len();
        assert_eq!([12, 13, 14, 99].map(|size| kept(b"ab\0\0", size)), [2, 3, 4, 4]);
        assert_eq!([kept(b"ab\0c", 12), kept(b"\0\0", 5)], [4, 0]);
    }
}
