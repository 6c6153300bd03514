//! Brings the kernel's attributes, pages and size of a file up to date, before an open or a lock is answered.
//!
//! `sendfile`, `splice`, `copy_file_range` and mappings ask for no attributes, so invalid ones are not enough for them:
//! old pages must be gone, and the size must not be too small. For one that is too large, see `page_cache`.
//!
//! No message to the kernel for a version that it has, one for a changed file, and two for one that has grown.

use super::{KernelCaches, Vfs, attrs::overlay};
use fusefs_types::{Attr, FileKind, Hlc, Ino};
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    num::NonZeroU64,
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::time::timeout;

/// How long a truncation waits for a size on its way. A message that waits for a page has set the size already, and
/// that page may be waiting for the truncation.
const RAISE_WAIT: Duration = Duration::from_secs(5);
/// How long an open or a lock waits for the commit of appends, which may need a store that is down.
const APPENDS_WAIT: Duration = Duration::from_secs(1);

/// Orders the messages about one file.
#[derive(Default)]
struct NewsTurn {
    /// One caller tells the kernel. A second message would make it disregard a short read of the first caller.
    telling: tokio::sync::Mutex<()>,
    /// Held from reading a size until the kernel has it.
    raising: tokio::sync::Mutex<()>,
}

/// The files about which the kernel is being told.
#[derive(Default)]
pub(super) struct NewsTurns(Mutex<HashMap<Ino, Weak<NewsTurn>>>);

impl NewsTurns {
    fn of(&self, ino: Ino) -> Arc<NewsTurn> {
        let mut all = self.0.lock();
        all.retain(|_, turn| turn.strong_count() > 0);
        let turn = all.get(&ino).and_then(Weak::upgrade).unwrap_or_default();
        all.insert(ino, Arc::downgrade(&turn));
        turn
    }

    /// Before the reply to a truncation, which an earlier size must not follow.
    pub(super) async fn await_raise(&self, ino: Ino) {
        let turn = self.0.lock().get(&ino).and_then(Weak::upgrade);
        if let Some(turn) = turn {
            drop(timeout(RAISE_WAIT, turn.raising.lock()).await);
        }
    }
}

impl Vfs {
    /// For an open that has found this version. The open itself drops pages too late for another one beside it.
    pub(super) async fn show_anew(&self, attr: &Attr) {
        let ino = attr.ino;
        let has_old_data = || self.inodes.has_foreign_change(ino) || self.has_grown(ino);
        let version = self.place_appends(attr).await;
        let has_old_attr = || self.inodes.shown(ino).is_none_or(|shown| shown < version);
        if !has_old_attr() && !has_old_data() {
            return;
        }
        let Some(kernel) = self.locks.kernel().await else { return };
        let turn = self.news.of(ino);
        let _telling = turn.telling.lock().await;
        let newest = self.with_dirty_size(ino).unwrap_or(*attr);
        if has_old_data() {
            self.renew_data(&*kernel, &turn, &newest).await;
        } else if has_old_attr() {
            self.inodes.with_kernel_attrs(ino, |attrs| attrs.renewed(self.now()));
            kernel.inval_attr(ino).await;
        }
        self.inodes.told(&newest, None); // the open drops old pages
    }

    /// For a lock that was granted at this version.
    pub(super) async fn show_under_lock(&self, attr: &Attr) {
        let is_old = || self.inodes.pages(attr.ino) != Some(attr.change) || self.has_grown(attr.ino);
        if !is_old() {
            return;
        }
        self.place_appends(attr).await;
        let Some(kernel) = self.locks.kernel().await else { return };
        let turn = self.news.of(attr.ino);
        let _telling = turn.telling.lock().await;
        if is_old() {
            self.renew_data(&*kernel, &turn, &self.with_dirty_size(attr.ino).unwrap_or(*attr)).await;
        }
    }

    /// Whether a reply with these attributes would extend an open file over pages that end in stale zeroes. Linux
    /// raises the size before it drops the pages. Meanwhile the zeroes are read, and written back if they are dirty.
    pub(super) fn exposes_padding(&self, attr: &Attr) -> bool {
        attr.kind == FileKind::Regular && self.inodes.is_growth_unshown(attr) && self.open.has_handle(attr.ino)
    }

    /// [`Vfs::show_growth`] before a GETATTR or LOOKUP reply. The kernel discards such a reply after an invalidation,
    /// and would check permissions against its old mode and owner. So a reply that changes those is sent as it is.
    pub(super) async fn show_growth_before_query(&self, attr: &Attr) {
        if self.exposes_padding(attr) && self.inodes.has_other_permissions(attr) {
            self.inodes.set_growth_shown(attr);
        }
        self.show_growth(attr).await;
    }

    /// Drops the pages of an open file that another mount has extended, and then raises its size. Must precede a reply
    /// with these attributes, except that of a truncation, which blocks the writeback that the drop may need.
    pub(super) async fn show_growth(&self, attr: &Attr) {
        if !self.exposes_padding(attr) {
            return;
        }
        let Some(kernel) = self.locks.kernel().await else { return self.inodes.set_growth_shown(attr) };
        let turn = self.news.of(attr.ino);
        let _telling = turn.telling.lock().await;
        if self.exposes_padding(attr) {
            let newest = self.with_dirty_size(attr.ino).unwrap_or(*attr);
            self.drop_then_raise(&*kernel, &turn, &newest).await;
            self.inodes.set_growth_shown(&newest);
        }
    }

    /// The kernel raises its size by itself for the bytes of a write or a copy.
    pub(super) fn note_written(&self, ino: Ino, offset: u64, len: u32) {
        if len > 0 {
            self.inodes.change_kernel_size(ino, |known| known.max(offset.saturating_add(len.into())));
        }
    }

    /// Uncommitted appends are read where the file ended. They would hide what another mount has appended there, or lie
    /// behind zeroes after its truncation. So they are committed, once for each version. Returns the version then.
    async fn place_appends(&self, attr: &Attr) -> Hlc {
        let ino = attr.ino;
        let Some(dirty) = self.data.dirty_attr(ino).filter(|dirty| dirty.appends) else { return attr.change };
        let is_in_place = self.inodes.newest(ino).is_none_or(|now| now.size == dirty.size.saturating_sub(dirty.bytes));
        if is_in_place || self.inodes.pages(ino) == Some(attr.change) {
            return attr.change;
        }
        let _ = timeout(APPENDS_WAIT, self.data.flush(ino)).await; // their writer gets any error
        self.inodes.newest(ino).map_or(attr.change, |now| now.change)
    }

    fn with_dirty_size(&self, ino: Ino) -> Option<Attr> {
        let untold = self.untold(ino);
        Some(overlay(self.inodes.newest(ino)?, untold))
    }

    /// Whether the kernel may have a smaller size of a file.
    fn has_grown(&self, ino: Ino) -> bool {
        self.with_dirty_size(ino).is_some_and(|attr| attr.size > self.inodes.kernel_size(ino))
    }

    async fn renew_data(&self, kernel: &dyn KernelCaches, turn: &NewsTurn, attr: &Attr) {
        self.drop_then_raise(kernel, turn, attr).await;
        self.inodes.set_pages(attr.ino, attr.change);
    }

    /// Drops pages and attributes, and then raises the size to that of a version which was known before the drop. Any
    /// other order would show the zeroes at the end of an older last page.
    async fn drop_then_raise(&self, kernel: &dyn KernelCaches, turn: &NewsTurn, attr: &Attr) {
        let ino = attr.ino;
        self.inodes.with_kernel_attrs(ino, |attrs| attrs.renewed(self.now()));
        kernel.inval_inode(ino).await;
        let _raising = turn.raising.lock().await;
        // A truncation may end at any moment.
        let left = || self.with_dirty_size(ino).map_or(attr.size, |now| now.size.min(attr.size));
        if let Some(size) = NonZeroU64::new(left()).filter(|size| size.get() > self.inodes.kernel_size(ino)) {
            kernel.raise_size(ino, size).await;
            let size = left().min(size.get());
            self.inodes.change_kernel_size(ino, |_| size);
        }
    }
}
