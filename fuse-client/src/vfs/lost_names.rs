//! Names that files were just found to have lost. Other threads may have resolved them before the kernel gave them up,
//! so their opens are still checked.
//!
//! Callers in another PID namespace all look like thread 0. There, an open that follows a refusal may be its retry by
//! way of /proc, which must succeed, or another thread's. It waits: the retry of a path looks the name up.

use super::ns;
use fusefs_types::{Ino, Name};
use parking_lot::Mutex;
use std::{
    collections::{HashMap, HashSet},
    time::Duration,
};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// How long a thread may take from its path to its OPEN.
const LINGER: Duration = Duration::from_secs(1);
/// The kernel gets no new name of the file for so long: opens that are under way would be checked against that.
pub(super) const GRACE: Duration = Duration::from_millis(50);
/// How long a refused thread may take to look its name up again: it may wait for a locked directory.
const RETRY_WAIT: Duration = Duration::from_millis(1500);
/// The same for a file that is open here, where /proc is a likely way.
const RETRY_WAIT_OPEN: Duration = Duration::from_millis(200);
/// Names that are remembered, at most.
const NAMES_MAX: usize = 4096;

/// A thread, and the name that it links a file to.
type LinkCall = (u32, (Ino, Name));

struct LostName {
    name: (Ino, Name),
    /// Boot time in ns.
    until: u64,
    /// Thread 0 was refused. Cancelled by its lookup.
    retry: Option<CancellationToken>,
    /// Such a lookup has come. A refusal that none follows may then be a path's second, which has no retry.
    is_on_path: bool,
    /// Refused links that have not been repeated yet.
    links: Vec<LinkCall>,
    /// Threads that have looked the file up since.
    finders: HashSet<u32>,
}

impl LostName {
    fn end_retry(&mut self) {
        if let Some(retry) = self.retry.take() {
            self.is_on_path = true;
            retry.cancel();
        }
    }

    /// An open may be waiting for the lookup of a retry.
    fn is_kept(&self, now: u64) -> bool {
        now < self.until.saturating_add(if self.retry.is_some() { ns(RETRY_WAIT) } else { 0 })
    }
}

/// See the module.
#[derive(Default)]
pub(super) struct LostNames(Mutex<HashMap<Ino, LostName>>);

impl LostNames {
    /// A file has lost this name. `refused`: the thread that came by it.
    pub(super) fn note(&self, refused: Option<u32>, ino: Ino, name: (Ino, Name), now: u64) {
        let mut all = self.0.lock();
        all.retain(|of, lost| if *of == ino { now < lost.until && lost.name == name } else { lost.is_kept(now) });
        if all.len() < NAMES_MAX {
            let until = now.saturating_add(ns(LINGER));
            let lost = all.entry(ino).or_insert(LostName {
                name,
                until,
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

    /// An open by this name, if it is lost, has only now got past its permission check.
    pub(super) fn restart_grace(&self, ino: Ino, name: &(Ino, Name), now: u64) {
        if let Some(lost) = self.0.lock().get_mut(&ino).filter(|lost| lost.name == *name) {
            lost.until = now.saturating_add(ns(LINGER));
        }
    }

    /// How long a new name of the file has yet to wait.
    pub(super) fn grace_left(&self, ino: Ino, now: u64) -> Option<Duration> {
        let end = self.0.lock().get(&ino)?.until.saturating_sub(ns(LINGER - GRACE));
        (now < end).then(|| Duration::from_nanos(end - now))
    }

    /// Thread 0 looks a name up.
    pub(super) fn looked_up(&self, parent: Ino, name: &Name, now: u64) {
        self.0.lock().retain(|_, lost| {
            if (lost.name.0, &lost.name.1) == (parent, name) {
                lost.end_retry();
            }
            lost.is_kept(now)
        });
    }

    /// The call that was refused the file was this link.
    pub(super) fn expect_link(&self, ino: Ino, link: LinkCall) {
        if let Some(lost) = self.0.lock().get_mut(&ino) {
            lost.links.push(link);
        }
    }

    /// True, once, for the retry of such a link.
    pub(super) fn take_link(&self, link: &LinkCall, now: u64) -> bool {
        let take = |lost: &mut LostName| lost.links.extract_if(.., |refused| refused == link).next().is_some();
        self.0.lock().values_mut().filter(|lost| now < lost.until).any(take)
    }

    /// A thread has found a name absent, which ends the retry of its link from there.
    pub(super) fn missed(&self, thread: u32, parent: Ino, name: &[u8], now: u64) {
        self.0.lock().retain(|_, lost| {
            if (lost.name.0, &lost.name.1.bytes()[..]) == (parent, name) {
                lost.links.retain(|(of, target)| *of != thread || *target == lost.name);
            }
            lost.is_kept(now)
        });
    }

    /// Thread 0 has found the file by another name, which may be its retry.
    pub(super) fn found(&self, ino: Ino) {
        if let Some(lost) = self.0.lock().get_mut(&ino) {
            lost.end_retry();
        }
    }

    /// A lookup of this thread has found the file.
    pub(super) fn found_by(&self, thread: u32, ino: Ino, now: u64) {
        if let Some(lost) = self.0.lock().get_mut(&ino).filter(|lost| now < lost.until) {
            lost.finders.insert(thread);
        }
    }

    /// The name that a file has lost, unless the thread has come by another one, or cannot be told from others.
    pub(super) fn name_for(&self, thread: u32, ino: Ino, now: u64) -> Option<(Ino, Name)> {
        let may_use = |lost: &&LostName| now < lost.until && thread != 0 && !lost.finders.contains(&thread);
        self.0.lock().get(&ino).filter(may_use).map(|lost| lost.name.clone())
    }

    /// The name that a file has lost.
    pub(super) fn name(&self, ino: Ino, now: u64) -> Option<(Ino, Name)> {
        self.0.lock().get(&ino).filter(|lost| now < lost.until).map(|lost| lost.name.clone())
    }

    /// The same, unless this thread has come by way of /proc.
    pub(super) async fn way_of(&self, thread: u32, ino: Ino, is_open: bool, now: u64) -> Option<(Ino, Name)> {
        let name = self.name(ino, now)?;
        let may_be_proc = |lost: &&LostName| thread == 0 && (is_open || !lost.is_on_path);
        let retry = self.0.lock().get(&ino).filter(may_be_proc).and_then(|lost| lost.retry.clone());
        if let Some(retry) = retry
            && timeout(if is_open { RETRY_WAIT_OPEN } else { RETRY_WAIT }, retry.cancelled()).await.is_err()
        {
            self.0.lock().remove(&ino);
            return None;
        }
        Some(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn thread_0_passes_only_if_no_lookup_follows_its_refusal() {
        let (lost, file, name) =
            (LostNames::default(), Ino(7), (Ino::ROOT, Name::new(bytes::Bytes::from("f")).unwrap()));
        lost.note(Some(0), file, name.clone(), 0);
        let (other_thread, ()) =
            tokio::join!(lost.way_of(0, file, false, 1), async { lost.looked_up(name.0, &name.1, 1) });
        assert_eq!(other_thread.as_ref(), Some(&name));
        lost.note(Some(0), file, name.clone(), 2);
        assert_eq!(lost.name(file, ns(LINGER)), None, "further refusals prolong nothing");
        assert_eq!(lost.way_of(0, file, false, 3).await.as_ref(), Some(&name), "paths lead to the file");
        assert_eq!(lost.way_of(0, file, true, 3).await, None);
        lost.note(Some(0), file, name.clone(), 4);
        assert_eq!(lost.way_of(0, file, false, 5).await, None);
        lost.note(Some(0), file, name.clone(), 6);
        let (other_thread, ()) = tokio::join!(lost.way_of(0, file, false, 7), async { lost.found(file) });
        assert_eq!(other_thread, Some(name), "the retry came by another link");
    }
}
