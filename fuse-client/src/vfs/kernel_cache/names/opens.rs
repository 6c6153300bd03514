//! Opens, truncations and links, which identify a file by number and must not reach one that has lost its name.
//!
//! A file without any name opens only for a process that surely means the file itself: through `/proc/PID/fd`, while it
//! is open here. Such an open looks like one by a lost name, and both get ESTALE at first. But only the retry of a path
//! sends a LOOKUP (rules 2 and 3). So a second OPEN without one in between has come through `/proc`.
//!
//! These races remain. An open whose name is lost twice within a round trip fails with ESTALE unless the retry holds
//! the file, which it does not for thread 0 or across a kill of the client. Thread 0 may open a replaced file that is
//! open here. And if the retry of an open is refused too, that thread's next open of the file passes for one through
//! `/proc`, unless a lookup comes first.
//!
//! Losing the name twice also fails an `O_CREAT` open of a file that is another user's or must be truncated. The
//! removal of the file's other hard links counts as such a loss.

use super::{
    CallOrigin, DirName, GRACE, InvalidationProgress, KERNEL_TICKS, KernelNames, Latch, RETRY_TIMEOUT, lost::LinkCall,
    threads::OpenRetry,
};
use crate::vfs::ns;
use fusefs_types::{Ino, hooks::planted};
use std::time::Duration;

/// How a request has come to its file.
pub(crate) enum OpenPath {
    /// By this name, which must be checked, or by none that is known.
    Known(Option<DirName>),
    /// By this name if `lookup` is set within the timeout. Otherwise call [`KernelNames::came_through_proc`].
    Ambiguous { name: DirName, lookup: Latch, timeout: Duration },
}

impl KernelNames {
    /// How a caller has come to a file. `is_open`: it has a handle here. `is_first`: the call is known to be no retry.
    pub(crate) fn open_path(
        &mut self,
        caller: CallOrigin,
        ino: Ino,
        is_open: bool,
        is_first: bool,
        now: u64,
    ) -> OpenPath {
        if caller.by_handle || (caller.by_descriptor && is_open) || planted("opens-by-number") {
            return OpenPath::Known(None);
        }
        let (given, lost) = (self.files.name(ino), self.lost.name(ino, now));
        // During the grace an open may have come by the lost name, and lookups of other names wait.
        if given.is_some() && given != lost && self.grace_left(ino, now).is_none() {
            return OpenPath::Known(given);
        }
        if self.was_refused(caller.thread, ino) {
            return OpenPath::Known(None);
        }
        match (lost, self.lost.pending_lookup(caller.thread, ino, is_open).filter(|_| !is_first)) {
            (Some(name), Some((lookup, timeout))) => OpenPath::Ambiguous { name, lookup, timeout },
            (lost, _) => OpenPath::Known(lost),
        }
    }

    /// No lookup has followed an [`OpenPath::Ambiguous`].
    pub(crate) fn came_through_proc(&mut self, ino: Ino) {
        self.lost.forget(ino);
    }

    /// The lost name by which a truncation may have come. Truncations queue for the inode's lock in the kernel, so one
    /// can arrive long after the grace. It is checked for as long as the lost name is remembered, but not for thread 0.
    pub(crate) fn truncation_path(&mut self, caller: CallOrigin, ino: Ino, now: u64) -> Option<DirName> {
        let is_by_path = !caller.by_handle && !caller.by_descriptor && !self.was_refused(caller.thread, ino);
        self.lost.name_for(caller.thread, ino, now).filter(|_| is_by_path)
    }

    /// Whether a caller means a file that is open here and has no name. Thread 0 is believed.
    pub(crate) fn means_nameless(&mut self, caller: CallOrigin, ino: Ino) -> bool {
        caller.by_descriptor
            || caller.thread == 0
            || self.threads.get(caller.thread).and_then(|record| record.refused_file.take()) == Some(ino)
    }

    /// A thread gets ESTALE because the file no longer has this name, or has none at all.
    pub(crate) fn refuse(&mut self, thread: u32, ino: Ino, name: Option<DirName>, is_open: bool, now: u64) {
        if thread != 0
            && (name.is_some() || is_open)
            && let Some(record) = self.threads.get_or_add(thread, now)
        {
            record.refused_file = Some(ino);
        }
        // Other threads may come by that name until the kernel has given it up.
        let expiry = name.and_then(|name| {
            self.spend_retry(thread, name.0, now);
            self.lost.note(Some(thread), ino, name.clone(), now);
            self.expire(ino, name, true, now)
        });
        if expiry.is_none() {
            self.files.set_name(ino, None);
        }
    }

    /// Expires the lost name of a file that a refused open may have reached by a surplus link. The retry may lock the
    /// directory, which would block the expiry (rule 5).
    pub(crate) fn expire_before_retry(&mut self, ino: Ino, now: u64) -> Option<InvalidationProgress> {
        let lost = self.lost.name(ino, now).filter(|_| self.files.has_surplus_links(ino))?;
        self.expire(ino, lost, true, now)
    }

    /// The first try of an open gets ESTALE. Thread 0 gets no record: one thread would take another's held file.
    pub(crate) fn begin_retry(&mut self, caller: CallOrigin, flags: i32, now: u64) {
        if caller.thread == 0 || caller.by_descriptor || planted("retries-hold-nothing") {
            return;
        }
        if let Some(record) = self.threads.get_or_add(caller.thread, now) {
            let retry = OpenRetry { held: None, access: flags & libc::O_ACCMODE, has_missed: false };
            record.open_retry.set(retry, now.saturating_add(ns(RETRY_TIMEOUT)));
            self.start_ticks();
        }
    }

    /// Whether a thread is retrying an open.
    pub(crate) fn is_retrying(&mut self, thread: u32, now: u64) -> bool {
        self.threads.get(thread).is_some_and(|record| record.open_retry.get(now).is_some())
    }

    /// Keeps the guard of a file that the retry has found, until the retry ends.
    pub(crate) fn hold(&mut self, thread: u32, ino: Ino, guard: Box<dyn Send + Sync>, now: u64) {
        if let Some(retry) = self.threads.get(thread).and_then(|record| record.open_retry.get(now)) {
            retry.held = Some((ino, guard));
        }
    }

    /// Takes the retry of a thread, if it has one.
    pub(crate) fn end_retry(&mut self, thread: u32, now: u64) -> Option<OpenRetry> {
        self.threads.get(thread)?.open_retry.take(now)
    }

    /// Whether a link is the retry of a refused one. That is not checked again, because there is no third try.
    pub(crate) fn is_link_retry(&mut self, link: &LinkCall, ino: Ino, is_open: bool, now: u64) -> bool {
        // Thread 0 stands for many. The retry of a path would have found another file, or another name of this one.
        let may_be_other = link.0 == 0 && !is_open && self.lost.name(ino, now).is_some();
        !may_be_other && self.lost.take_link(link, now)
    }

    /// This link of a file was refused.
    pub(crate) fn expect_link_retry(&mut self, ino: Ino, link: LinkCall) {
        self.lost.expect_link(ino, link);
    }

    /// Whether GETATTR must hide that a file has no links. While the kernel trusts a name that another mount has
    /// replaced, it would fail a link of that name by itself. `fstat` must be right, so an open file loses the name.
    pub(crate) fn hides_unlink(&mut self, ino: Ino, is_open: bool, now: u64) -> bool {
        let trusted = self.files.trusted(ino, now.saturating_sub(ns(KERNEL_TICKS))).filter(|_| self.has_kernel);
        let Some(name) = trusted.map(|(name, _)| name.clone()) else { return false };
        if is_open {
            self.expire(ino, name, false, now);
        }
        !is_open
    }

    /// A GETATTR or GETXATTR begins, which may be the permission check of an open. Returns that open's name.
    pub(crate) fn begin_check(&mut self, ino: Ino, now: u64) -> Option<DirName> {
        let since = self.resolved_since(now);
        let lost = self.grace_left(ino, now).and_then(|_| self.lost.name(ino, now));
        lost.or_else(|| self.files.trusted(ino, since).map(|(name, _)| name.clone()))
    }

    /// That request ends. The open follows however long it took.
    pub(crate) fn end_check(&mut self, ino: Ino, name: &DirName, began: u64, now: u64) {
        if now.saturating_sub(began) <= ns(GRACE) {
            return;
        }
        if !self.files.prolong(ino, name, now.saturating_add(ns(GRACE))) {
            self.lost.note(None, ino, name.clone(), now);
        }
        self.lost.restart_grace(ino, name, now);
    }

    fn was_refused(&mut self, thread: u32, ino: Ino) -> bool {
        self.threads.get(thread).is_some_and(|record| record.refused_file == Some(ino))
    }
}
