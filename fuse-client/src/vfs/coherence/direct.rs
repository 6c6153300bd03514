//! Direct handles beside cached ones.
//!
//! A direct append bypasses the last page, so the kernel must not have that page with its padding when the size rises.
//! Either the READ of that page sees the append and waits until it has landed, or the append sees that there was such a
//! READ and drops the page before it lands. Dropping it afterwards would be simpler, but the journal could forget the
//! append before its reply, and a restarted client would repeat it.
//!
//! This does not help after another mount's truncation. A finished append raises the size to its old offset again, and
//! has the kernel discard the short READ that would lower it (`fuse_write_update_attr`), so the padding can be read.

use super::{CYCLE_TIMEOUT, Coherence};
use crate::vfs::{Request, handle::DirectPolicy, kernel_cache::padded_pages};
use fusefs_types::{Ino, hooks::injected};
use std::{ops::Range, sync::atomic::Ordering};
use tokio::time::timeout;

impl Coherence {
    /// Which new handles of a file bypass the page cache.
    pub(crate) fn direct_policy(&self, ino: Ino) -> DirectPolicy {
        if !self.maps_direct.load(Ordering::Relaxed) || injected("cached-appends") {
            return DirectPolicy::Separate;
        }
        let is_shared = self.pages(ino, |pages| pages.is_shared(|| self.open.has_handle(ino), self.cache.now()));
        DirectPolicy::Mixed { is_shared: is_shared == Some(true) }
    }

    /// Holds back a READ that fills pages of a file of this size, until the writes that came before it and meet its
    /// range have landed. Returns whether it had to wait.
    pub(crate) async fn await_writes(&self, ino: Ino, read: Range<u64>, size: u64) -> bool {
        let is_short = read.end > size;
        let guards_end = is_short && self.open.has_direct_writer(ino);
        let (range, mut has_waited) = (if guards_end { read.start..u64::MAX } else { read }, false);
        loop {
            if is_short {
                self.pages(ino, |pages| pages.will_be_padded());
            }
            if !self.writes.meets(ino, &range) || injected("reads-pass-writes") {
                return has_waited;
            }
            let _held = self.held_reads.enter(ino, range.clone());
            self.read_held.notify_waiters();
            self.writes.landed(ino, range.clone()).await;
            if !guards_end {
                return true;
            }
            has_waited = true; // the next append may already be relying on this READ being held
        }
    }

    /// Drops the padded last page before a direct write at `offset` extends a file that ends at `end`. Returns whether
    /// it had to wait.
    pub(crate) async fn drop_padding(&self, rq: &Request, ino: Ino, offset: u64, end: u64) -> bool {
        let is_padded = self.pages(ino, |pages| pages.take_padded()) != Some(false) || rq.resent;
        if !is_padded || !self.open.has_reader(ino) || injected("keeps-padding") {
            return false;
        }
        let Some(kernel) = self.channel.get().await else { return false };
        let pages = padded_pages(end, offset);
        // A held READ has locked the page, so the drop would wait for this write. That page gets the new bytes.
        let first_page = pages.start..pages.start + 1;
        let is_held = async {
            loop {
                let held = self.read_held.notified();
                if self.held_reads.meets(ino, &first_page) {
                    return;
                }
                held.await;
            }
        };
        tokio::select! {
            biased;
            () = is_held => {}
            _ = timeout(CYCLE_TIMEOUT, kernel.inval_pages(ino, pages)) => {} // the drop goes on in any case
        }
        true
    }
}
