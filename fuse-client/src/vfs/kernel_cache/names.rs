//! The kernel's dentries of one mount. The numbers of rules refer to the parent module.
//!
//! An open does not say by which name it came (rule 2), yet it must not reach a file that has lost that name. So the
//! kernel may trust only one name of each file, and every open has the partition check that name (`opens`). A lookup
//! that finds the file under another name first takes the old one from the kernel (`lookups`). Further hard links are
//! *surplus*: they get no validity. Calls that are under way while a name is lost are covered by `lost` and `pauses`,
//! and the single retry after ESTALE (rule 3) is tracked in `threads`.

mod directories;
mod files;
mod lookups;
mod lost;
mod opens;
mod pauses;
mod removed;
mod renames;
mod threads;

pub(crate) use lookups::MovedVerdict;
pub(crate) use opens::OpenPath;
pub(crate) use threads::OpenRetry;

use super::{KERNEL_TICKS, VALIDITY_MAX};
use crate::vfs::{left, ns};
use fusefs_types::{Attr, FileKind, Ino, Name, hooks::planted};
use std::{collections::VecDeque, time::Duration};

/// How long after a name is lost the kernel gets no other name of that file. Opens that are under way would be checked
/// against the new name, and pass. A thread that stalls for longer inside `open` can therefore still reach the file, if
/// this mount knows it by another name.
pub(crate) const GRACE: Duration = Duration::from_millis(50);
/// The interval of [`KernelNames::tick`].
pub(crate) const TICK: Duration = Duration::from_millis(100);
/// How long a thread may take from its path walk to the request that follows it.
const WALK_TIMEOUT: Duration = Duration::from_secs(1);
/// A request that comes so long after an ESTALE is no retry. None follows if the application is killed, for example.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long after a lock handover the kernel gets no names to keep.
const UNCACHED: Duration = Duration::from_secs(30);

/// A directory and a name in it.
pub(crate) type DirName = (Ino, Name);
/// The name of a file, if it has one, and until when the kernel trusts it.
pub(crate) type GivenName = (Option<DirName>, u64);
/// A flag that the machine sets once, and for which a request can wait.
pub(crate) type Latch = tokio_util::sync::CancellationToken;

fn is_same(known: &DirName, (dir, name): (Ino, &Name)) -> bool {
    known.0 == dir && known.1 == *name
}

/// The origin of a request.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CallOrigin {
    /// 0 stands for many threads (rule 8).
    pub thread: u32,
    /// The request comes from an NFS client, which uses no paths.
    pub by_handle: bool,
    /// The kernel opens the file by itself, for a call on a descriptor.
    pub by_descriptor: bool,
}

/// A system call that looks names up with their directory locked, and opens nothing.
#[derive(Clone, Copy, PartialEq, Eq)]
#[cfg_attr(not(target_os = "linux"), allow(dead_code))] // only Linux tells
pub(crate) enum NameChange {
    Rename,
    Other,
}

/// What the machine needs to have done.
pub(crate) enum Action {
    /// Record the name of a file for the next client process.
    Persist(Ino, GivenName),
    /// Send this in the background, then call [`KernelNames::invalidated`].
    Invalidate(Invalidation),
    /// Call [`KernelNames::tick`] every [`TICK`] until it returns false.
    StartTicks,
}

/// A notification about a name. It can block for long (rule 5).
pub(crate) struct Invalidation {
    pub name: DirName,
    /// The dentry is dropped with all that is below it, instead of only being expired.
    pub detaches: bool,
    file: Option<ExpiringName>,
    progress: InvalidationProgress,
}

/// The file whose trusted name an invalidation ends.
struct ExpiringName {
    ino: Ino,
    /// A validity beyond this time was given after the invalidation began.
    until: u64,
    /// Afterwards opens are no longer checked against the name.
    forgets: bool,
}

/// How far an [`Invalidation`] has come.
#[derive(Clone, Default)]
pub(crate) struct InvalidationProgress {
    /// The kernel has processed it.
    pub done: Latch,
    /// It is done, or was given up.
    pub ended: Latch,
}

/// See the module.
pub(crate) struct KernelNames {
    /// The validity of names.
    validity: u64,
    has_kernel: bool,
    can_invalidate: bool,
    pub files: files::FileNames,
    pub directories: directories::DirEntries,
    lost: lost::LostNames,
    threads: threads::Threads,
    pauses: pauses::Pauses,
    /// Names that this mount is unlinking or renaming. The kernel allows one such call in a directory.
    removals: Vec<(DirName, Latch)>,
    /// All names that the kernel keeps expire by this time.
    trusted_until: u64,
    /// All names of symbolic links do by this time.
    links_trusted_until: u64,
    /// The kernel gets no name to keep before this time.
    uncached_until: u64,
    is_ticking: bool,
    actions: VecDeque<Action>,
}

impl KernelNames {
    /// The machine of a mount that caches this many inodes.
    pub(crate) fn new(validity: Duration, inodes: usize) -> KernelNames {
        KernelNames {
            validity: ns(validity),
            has_kernel: false,
            can_invalidate: false,
            files: files::FileNames::new(inodes),
            directories: directories::DirEntries::new(inodes),
            lost: Default::default(),
            threads: Default::default(),
            pauses: Default::default(),
            removals: Vec::new(),
            trusted_until: 0,
            links_trusted_until: 0,
            uncached_until: 0,
            is_ticking: false,
            actions: VecDeque::new(),
        }
    }

    /// An earlier process has given the kernel these names, and others until `served_until`.
    pub(crate) fn inherit(&mut self, inherited: impl IntoIterator<Item = (Ino, GivenName)>, served_until: Option<u64>) {
        self.trusted_until = served_until.map_or(0, |time| self.valid_until(time));
        inherited.into_iter().for_each(|(ino, given)| self.files.inherit(ino, given));
    }

    /// The transport can send notifications from now on.
    pub(crate) fn connect(&mut self, can_invalidate: bool) {
        (self.has_kernel, self.can_invalidate) = (true, can_invalidate);
    }

    /// Takes the next thing to do. The caller must take all of them after each event.
    pub(crate) fn next_action(&mut self) -> Option<Action> {
        let persist = self.files.changes.pop_front().map(|(ino, given)| Action::Persist(ino, given));
        persist.or_else(|| self.actions.pop_front())
    }

    /// A reply gives the kernel this name of an inode.
    pub(crate) fn give(&mut self, attr: &Attr, (dir, name): (Ino, &Name), now: u64) {
        let until = self.valid_until(now);
        match attr.kind {
            FileKind::Directory if attr.nlink > 0 => self.directories.note(attr.ino, dir, name, until),
            FileKind::Regular => {
                self.files.give(attr, (dir, name.clone()), until);
                if self.has_kernel && self.pauses.watch(until, now) {
                    self.start_ticks();
                }
            }
            FileKind::Symlink => self.links_trusted_until = until,
            _ => {}
        }
    }

    /// How long the kernel may keep a name that is valid until then.
    pub(crate) fn name_ttl(&mut self, until: u64, now: u64) -> Duration {
        if self.is_uncached(now) {
            return Duration::ZERO;
        }
        self.trusted_until = self.trusted_until.max(until);
        left(until, now)
    }

    /// A lock has come from another mount, or is about to. Its holder must not see names from before, and those cannot
    /// all be invalidated (rule 5). So the kernel gets none to keep while locks go back and forth.
    pub(crate) fn stop_caching(&mut self, now: u64) {
        self.uncached_until = now.saturating_add(ns(UNCACHED));
    }

    /// Whether locks are going back and forth.
    pub(crate) fn is_uncached(&self, now: u64) -> bool {
        now < self.uncached_until
    }

    /// How long the grant of a lock must wait until the names that were read before its release have expired.
    pub(crate) fn handover_wait(&self, released: u64, now: u64) -> Duration {
        if self.validity > ns(VALIDITY_MAX) || planted("handovers-keep-names") {
            return Duration::ZERO;
        }
        left(self.trusted_until.min(self.valid_until(released)).saturating_add(ns(KERNEL_TICKS)), now)
    }

    /// Has the kernel look a file's old name up again. None: the transport cannot do that.
    pub(crate) fn expire(&mut self, ino: Ino, old: DirName, forgets: bool, now: u64) -> Option<InvalidationProgress> {
        let file = ExpiringName { ino, until: self.valid_until(now), forgets };
        self.invalidate(old, false, Some(file))
    }

    /// An [`Action::Invalidate`] has ended. `is_done`: it has reached the kernel.
    pub(crate) fn invalidated(&mut self, Invalidation { name, file, progress, .. }: Invalidation, is_done: bool) {
        if is_done {
            if let Some(file) = file {
                self.files.expired(file.ino, &name, file.until, file.forgets);
            }
            progress.done.cancel();
        }
        progress.ended.cancel();
    }

    /// The client is alive. Returns whether more ticks are needed.
    pub(crate) fn tick(&mut self, now: u64) -> bool {
        let (is_watching, has_retries) = (self.pauses.tick(now), self.threads.expire(now));
        self.is_ticking = is_watching || has_retries;
        self.is_ticking
    }

    /// The client has served nothing since `began`.
    pub(crate) fn paused(&mut self, began: u64, now: u64) {
        self.pauses.note(began, now);
    }

    /// The earliest time at which a request that starts now may have walked its path.
    pub(crate) fn resolved_since(&mut self, now: u64) -> u64 {
        self.pauses.resolved_since(now)
    }

    /// For how long opens by a name that the file has lost may still arrive.
    pub(crate) fn grace_left(&self, ino: Ino, now: u64) -> Option<Duration> {
        self.lost.grace_left(ino, now).filter(|_| self.has_kernel && !planted("no-grace"))
    }

    fn valid_until(&self, now: u64) -> u64 {
        now.saturating_add(self.validity)
    }

    fn invalidate(
        &mut self,
        name: DirName,
        detaches: bool,
        file: Option<ExpiringName>,
    ) -> Option<InvalidationProgress> {
        let progress = self.can_invalidate.then(InvalidationProgress::default)?;
        self.actions.push_back(Action::Invalidate(Invalidation { name, detaches, file, progress: progress.clone() }));
        Some(progress)
    }

    fn start_ticks(&mut self) {
        if !std::mem::replace(&mut self.is_ticking, true) {
            self.actions.push_back(Action::StartTicks);
        }
    }
}
