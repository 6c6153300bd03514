//! Names that files were just found to have lost. Other threads may have walked them before the kernel gave them up,
//! so their opens are still checked.
//!
//! An open of thread 0 that follows a refusal may be that call's retry through `/proc`, which must succeed, or another
//! thread's first try. It waits to find out: the retry of a path looks the name up.

use super::{DirName, GRACE, Latch, WALK_TIMEOUT};
use crate::vfs::ns;
use fusefs_types::Ino;
use std::{
    collections::{HashMap, HashSet},
    time::Duration,
};

/// How long a refused thread may take to look its name up again. It may be waiting for a locked directory.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(1500);
/// That timeout for a file that is open here, which is likely to be opened through `/proc`.
const LOOKUP_TIMEOUT_OPEN: Duration = Duration::from_millis(200);
const NAMES_MAX: usize = 4096;

/// A thread, and the name to which it links a file.
pub(super) type LinkCall = (u32, DirName);

struct LostName {
    name: DirName,
    until: u64,
    /// Thread 0 was refused. Its next lookup sets the latch.
    retry: Option<Latch>,
    /// Such a lookup has come. A refusal that no lookup follows may then be a path's second one, which has no retry.
    is_on_path: bool,
    /// Refused links that have not been repeated yet.
    links: Vec<LinkCall>,
    /// Threads that have looked the file up since.
    finders: HashSet<u32>,
}

impl LostName {
    fn is(&self, parent: Ino, name: &[u8]) -> bool {
        self.name.0 == parent && self.name.1.as_bytes() == name
    }

    fn end_retry(&mut self) {
        if let Some(retry) = self.retry.take() {
            self.is_on_path = true;
            retry.cancel();
        }
    }

    /// A record outlives `until` while an open may be waiting for the lookup of a retry.
    fn is_kept(&self, now: u64) -> bool {
        now < self.until.saturating_add(if self.retry.is_some() { ns(LOOKUP_TIMEOUT) } else { 0 })
    }
}

#[derive(Default)]
pub(super) struct LostNames(HashMap<Ino, LostName>);

impl LostNames {
    /// A file has lost this name. `refused`: the thread that came by it.
    pub(crate) fn note(&mut self, refused: Option<u32>, ino: Ino, name: DirName, now: u64) {
        self.0.retain(|of, lost| if *of == ino { now < lost.until && lost.name == name } else { lost.is_kept(now) });
        if self.0.len() < NAMES_MAX {
            let lost = self.0.entry(ino).or_insert(LostName {
                name,
                until: now.saturating_add(ns(WALK_TIMEOUT)),
                retry: None,
                is_on_path: false,
                links: Vec::new(),
                finders: HashSet::new(),
            });
            if refused == Some(0) {
                lost.retry.get_or_insert_default();
            }
        }
    }

    pub(crate) fn forget(&mut self, ino: Ino) {
        self.0.remove(&ino);
    }

    /// The name that a file has lost.
    pub(crate) fn name(&self, ino: Ino, now: u64) -> Option<DirName> {
        self.0.get(&ino).filter(|lost| now < lost.until).map(|lost| lost.name.clone())
    }

    /// The lost name, unless the thread has come by another one or cannot be told from other threads.
    pub(crate) fn name_for(&self, thread: u32, ino: Ino, now: u64) -> Option<DirName> {
        let may_use = self.0.get(&ino).is_some_and(|lost| thread != 0 && !lost.finders.contains(&thread));
        self.name(ino, now).filter(|_| may_use)
    }

    /// If an open may be a retry through `/proc`: the lookup that would disprove it, and how long to wait for that.
    pub(crate) fn pending_lookup(&self, thread: u32, ino: Ino, is_open: bool) -> Option<(Latch, Duration)> {
        let lost = self.0.get(&ino).filter(|lost| thread == 0 && (is_open || !lost.is_on_path))?;
        Some((lost.retry.clone()?, if is_open { LOOKUP_TIMEOUT_OPEN } else { LOOKUP_TIMEOUT }))
    }

    /// An open by this name, if it is lost, has only now got past its permission check.
    pub(crate) fn restart_grace(&mut self, ino: Ino, name: &DirName, now: u64) {
        if let Some(lost) = self.0.get_mut(&ino).filter(|lost| lost.name == *name) {
            lost.until = now.saturating_add(ns(WALK_TIMEOUT));
        }
    }

    /// How long a new name of the file has yet to wait.
    pub(crate) fn grace_left(&self, ino: Ino, now: u64) -> Option<Duration> {
        let end = self.0.get(&ino)?.until.saturating_sub(ns(WALK_TIMEOUT - GRACE));
        (now < end).then(|| Duration::from_nanos(end - now))
    }

    /// Thread 0 looks a name up.
    pub(crate) fn looked_up(&mut self, parent: Ino, name: &[u8], now: u64) {
        self.0.retain(|_, lost| {
            if lost.is(parent, name) {
                lost.end_retry();
            }
            lost.is_kept(now)
        });
    }

    /// A thread has found a name absent, which ends the retry of its link from there.
    pub(crate) fn missed(&mut self, thread: u32, parent: Ino, name: &[u8], now: u64) {
        self.0.retain(|_, lost| {
            if lost.is(parent, name) {
                lost.links.retain(|(of, target)| *of != thread || *target == lost.name);
            }
            lost.is_kept(now)
        });
    }

    /// Thread 0 has found the file by another name, which may be its retry.
    pub(crate) fn found(&mut self, ino: Ino) {
        if let Some(lost) = self.0.get_mut(&ino) {
            lost.end_retry();
        }
    }

    /// A lookup of this thread has found the file.
    pub(crate) fn found_by(&mut self, thread: u32, ino: Ino, now: u64) {
        if let Some(lost) = self.0.get_mut(&ino).filter(|lost| now < lost.until) {
            lost.finders.insert(thread);
        }
    }

    /// The call that was refused the file was this link.
    pub(crate) fn expect_link(&mut self, ino: Ino, link: LinkCall) {
        if let Some(lost) = self.0.get_mut(&ino) {
            lost.links.push(link);
        }
    }

    /// Returns true, once, for the retry of such a link.
    pub(crate) fn take_link(&mut self, link: &LinkCall, now: u64) -> bool {
        let take = |lost: &mut LostName| lost.links.extract_if(.., |refused| refused == link).next().is_some();
        self.0.values_mut().filter(|lost| now < lost.until).any(take)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fusefs_types::Name;

    #[test]
    fn thread_0_passes_only_if_no_lookup_follows_its_refusal() {
        let (mut lost, file, name) = (LostNames::default(), Ino(7), (Ino::ROOT, Name::new("f").unwrap()));
        lost.note(Some(0), file, name.clone(), 0);
        assert!(lost.pending_lookup(9, file, false).is_none(), "other threads are known by their number");
        let (lookup, _) = lost.pending_lookup(0, file, false).unwrap();
        lost.looked_up(name.0, b"other", 1);
        assert!(!lookup.is_cancelled());
        lost.looked_up(name.0, b"f", 1);
        assert!(lookup.is_cancelled());
        lost.note(Some(0), file, name.clone(), 2);
        assert_eq!(lost.name(file, ns(WALK_TIMEOUT)), None, "further refusals prolong nothing");
        assert!(lost.pending_lookup(0, file, false).is_none(), "paths lead to the file");
        let (lookup, _) = lost.pending_lookup(0, file, true).unwrap();
        lost.found(file);
        assert!(lookup.is_cancelled(), "the retry came by another link");
    }
}
