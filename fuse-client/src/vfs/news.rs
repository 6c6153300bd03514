//! Brings the kernel's attributes, pages and size of a file up to date, before an open or a lock is answered.
//!
//! `sendfile`, `splice`, `copy_file_range` and mappings ask for no attributes, so invalid ones are not enough for them:
//! old pages must be gone, and the size must not be too small. One that is too large ends at a short read.
//!
//! 0 RPCs. No message to the kernel for a version that it has, one for a changed file, and two for one that has grown.

use super::{KernelCaches, Vfs, attrs::overlay};
use fusefs_types::{Attr, Ino};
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
        let has_old_data = || self.inodes.has_foreign_change(ino) || self.larger_size(ino).is_some();
        let has_old_attr = || self.inodes.shown(ino).is_none_or(|shown| shown < attr.change);
        if !has_old_attr() && !has_old_data() {
            return;
        }
        self.place_appends(attr).await;
        let Some(kernel) = self.locks.kernel().await else { return };
        let turn = self.news.of(ino);
        let _telling = turn.telling.lock().await;
        let newest = self.with_dirty_size(ino).unwrap_or(*attr);
        if has_old_data() {
            self.renew_data(&*kernel, &turn, &newest).await;
        } else if has_old_attr() {
            kernel.inval_attr(ino).await;
        }
        self.inodes.told(&newest, None); // the open drops old pages
    }

    /// For a lock that was granted at this version.
    pub(super) async fn show_under_lock(&self, attr: &Attr) {
        let is_old = || self.inodes.pages(attr.ino) != Some(attr.change) || self.larger_size(attr.ino).is_some();
        if !is_old() {
            return;
        }
        self.place_appends(attr).await;
        let Some(kernel) = self.locks.kernel().await else { return };
        let turn = self.news.of(attr.ino);
        let _telling = turn.telling.lock().await;
        if is_old() {
            self.renew_data(&*kernel, &turn, attr).await;
        }
    }

    /// The kernel raises its size by itself for the bytes of a write or a copy.
    pub(super) fn note_written(&self, ino: Ino, offset: u64, len: u32) {
        if len > 0 {
            self.inodes.change_kernel_size(ino, |known| known.max(offset.saturating_add(len.into())));
        }
    }

    /// Uncommitted appends are read where the file ended, and would hide what another mount has appended there.
    async fn place_appends(&self, attr: &Attr) {
        let dirty = self.data.dirty_attr(attr.ino).filter(|dirty| dirty.appends);
        if dirty.is_some_and(|dirty| dirty.size.saturating_sub(dirty.bytes) < attr.size)
            && self.inodes.has_foreign_change(attr.ino)
        {
            let _ = self.data.flush(attr.ino).await; // their writer gets the same error
        }
    }

    fn with_dirty_size(&self, ino: Ino) -> Option<Attr> {
        let untold = self.untold(ino);
        Some(overlay(self.inodes.newest(ino)?, untold))
    }

    /// The size of a file now, if the kernel may have a smaller one.
    fn larger_size(&self, ino: Ino) -> Option<NonZeroU64> {
        NonZeroU64::new(self.with_dirty_size(ino)?.size).filter(|size| size.get() > self.inodes.kernel_size(ino))
    }

    /// Drops pages and attributes, and then raises the size. In the other order, the old last page would show zeroes.
    async fn renew_data(&self, kernel: &dyn KernelCaches, turn: &NewsTurn, attr: &Attr) {
        kernel.inval_inode(attr.ino).await;
        let _raising = turn.raising.lock().await;
        if let Some(size) = self.larger_size(attr.ino) {
            kernel.raise_size(attr.ino, size).await;
            // A truncation may have ended meanwhile.
            let now = self.with_dirty_size(attr.ino).map_or(0, |now| now.size);
            self.inodes.change_kernel_size(attr.ino, |known| known.max(size.get()).min(now));
        }
        self.inodes.set_pages(attr.ino, attr.change);
    }
}
