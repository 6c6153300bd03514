//! Access times of what is read on this mount.
//!
//! The kernel leaves them to the client: in its `fuse_iget` each inode is S_NOATIME, so that not even its own copy
//! changes. After a request that has read something it only forgets that copy (`fuse_invalidate_atime`), and stat asks.
//!
//! So what reading changes is kept here, and shown at once. It is sent to the cluster once a minute, many inodes in one
//! command, and at the end of the mount. A client that is killed loses what it has not sent. No read waits.

use super::icache::InodeCache;
use crate::Meta;
use fusefs_types::{
    Attr, Clock, Hlc, Ino, Time,
    attr::inode_flags,
    limits::{ATIMES_MAX, CLOCK_SKEW_MAX_NS, RANGE_INOS},
    ops::{ReadTime, SetAtimes, Write},
};
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashMap, hash_map::Entry};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// How long the oldest access time waits until it is sent to the cluster.
const TELL_EVERY: Duration = Duration::from_secs(60);
/// Inodes that wait for that, at most. What is read when there are so many keeps its access time.
const WAITING_MAX: usize = 1 << 16;
/// With so many, they are sent to the cluster at once.
const WAITING_MANY: usize = WAITING_MAX / 2;
/// An access time of this age grows with the next read, also if the inode was not changed since.
const DAY_NS: i64 = 24 * 3600 * 1_000_000_000;

/// O_NOATIME of open(2).
#[cfg(target_os = "linux")]
const NO_ATIME: i32 = libc::O_NOATIME;
/// Other systems have no such flag.
#[cfg(not(target_os = "linux"))]
const NO_ATIME: i32 = 0;

/// When reading changes an access time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AtimePolicy {
    /// If the inode was changed since it was read last, or if that was a day ago: Linux's default, `relatime`.
    #[default]
    Relative,
    /// Always.
    Strict,
    /// Never.
    Never,
}

/// An inode that was read, and what the cluster knew of it before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LastRead {
    atime: Time,
    before: Time,
    change: Hlc,
}

impl LastRead {
    /// The access time to show for an inode of which the cluster says this.
    pub(crate) fn atime(self, known: &Attr) -> Time {
        if known.change == self.change {
            return self.atime.max(known.atime); // others may have read it, too
        }
        // Changed since, and perhaps its access time was set.
        if known.atime == self.before { self.atime } else { known.atime }
    }
}

/// See the module.
pub(crate) struct Atimes {
    policy: AtimePolicy,
    meta: Arc<dyn Meta>,
    clock: Arc<dyn Clock>,
    inodes: Arc<InodeCache>,
    /// Spares queries the lock while nothing waits.
    some: AtomicBool,
    waiting: Mutex<HashMap<Ino, LastRead>>,
    /// Something waits.
    first: Notify,
    /// [`WAITING_MANY`] wait.
    many: Notify,
}

impl Atimes {
    /// `inodes`: what the cluster has reported about them.
    pub(crate) fn new(
        policy: AtimePolicy,
        meta: Arc<dyn Meta>,
        clock: Arc<dyn Clock>,
        inodes: Arc<InodeCache>,
    ) -> Atimes {
        let (some, waiting, first, many) = Default::default();
        Atimes { policy, meta, clock, inodes, some, waiting, first, many }
    }

    fn now(&self) -> Time {
        Hlc(self.clock.wall_ns()).into()
    }

    /// Whether reading this inode through a handle with these flags never counts.
    fn ignores(&self, attr: &Attr, flags: i32) -> bool {
        self.policy == AtimePolicy::Never || flags & NO_ATIME != 0 || attr.flags & inode_flags::NOATIME != 0
    }

    /// An inode was read through a handle with these flags. `attr` is as this mount shows it.
    pub(crate) fn read(&self, attr: &Attr, flags: i32) {
        if self.ignores(attr, flags) {
            return;
        }
        let (now, changed) = (self.now(), attr.mtime.max(attr.ctime));
        if self.policy == AtimePolicy::Relative && attr.atime > changed && !is_old(attr.atime, now) {
            return;
        }
        // Reading follows what was written (PROTOCOL 3), also where the clock of a server is a little ahead.
        let next = Time(changed.max(attr.atime).0.saturating_add(1));
        let ahead = next.0.saturating_sub(now.0);
        let atime = if (1..=CLOCK_SKEW_MAX_NS as i64).contains(&ahead) { next } else { now };
        let mut waiting = self.waiting.lock();
        let count = waiting.len();
        match waiting.entry(attr.ino) {
            Entry::Occupied(mut known) => {
                // A version that others have made since is read now, too. If another time was shown, the cluster has
                // it.
                let known = known.get_mut();
                let before = if attr.atime == known.atime { known.before } else { attr.atime };
                *known = LastRead { atime, before, change: attr.change };
            }
            Entry::Vacant(_) if count >= WAITING_MAX => {}
            Entry::Vacant(new) => {
                new.insert(LastRead { atime, before: attr.atime, change: attr.change });
                self.some.store(true, Ordering::Release);
                self.first.notify_one();
                if count + 1 == WAITING_MANY {
                    self.many.notify_one();
                }
            }
        }
    }

    /// Whether the kernel must not serve the next read from its own pages: the client would not learn of it.
    pub(crate) fn must_see(&self, attr: &Attr, flags: i32) -> bool {
        // After a change the kernel has no pages anyway.
        !self.ignores(attr, flags) && (self.policy == AtimePolicy::Strict || is_old(attr.atime, self.now()))
    }

    /// What the cluster does not know yet of an inode.
    pub(crate) fn get(&self, ino: Ino) -> Option<LastRead> {
        if self.some.load(Ordering::Acquire) { self.waiting.lock().get(&ino).copied() } else { None }
    }

    /// An application sets the access time: what was read before that counts no more.
    pub(crate) fn forget(&self, ino: Ino) {
        if self.some.load(Ordering::Acquire) {
            self.waiting.lock().remove(&ino);
        }
    }

    /// Sends access times to the cluster now and then, as long as the mount lives.
    pub(crate) async fn keep_telling(self: Arc<Self>) {
        loop {
            self.first.notified().await;
            let _ = tokio::time::timeout(TELL_EVERY, self.many.notified()).await; // it is time in both cases
            self.tell().await;
        }
    }

    /// Sends the cluster everything that waits: 1 RPC for up to [`ATIMES_MAX`] inodes of a partition.
    pub(crate) async fn tell(&self) {
        futures::future::join_all(self.by_range().into_values().map(|times| self.tell_range(times))).await;
        if self.some.load(Ordering::Acquire) {
            self.first.notify_one(); // some were read again meanwhile
        }
    }

    /// What waits, by partition: one has the inodes of a whole range.
    fn by_range(&self) -> BTreeMap<u64, Vec<ReadTime>> {
        let mut ranges: BTreeMap<u64, Vec<ReadTime>> = BTreeMap::new();
        for (ino, read) in self.waiting.lock().iter() {
            let change = self.inodes.own_version(*ino, read.change, read.before);
            ranges.entry(ino.0 / RANGE_INOS).or_default().push(ReadTime { ino: *ino, change, atime: read.atime });
        }
        ranges
    }

    /// Neighbours go together, since they share blocks of the metanode's trees, and one batch follows the other.
    async fn tell_range(&self, mut times: Vec<ReadTime>) {
        times.sort_unstable_by_key(|time| time.ino);
        for batch in times.chunks(ATIMES_MAX) {
            self.tell_batch(batch.to_vec()).await;
        }
    }

    async fn tell_batch(&self, times: Vec<ReadTime>) {
        let told = self.meta.write_internal(Write::SetAtimes(SetAtimes { times: times.clone() })).await;
        if let Err(error) = &told {
            // A full metanode, or one of an earlier version. The next reads count again.
            tracing::debug!(%error, inodes = times.len(), "access times are lost");
        }
        if told.is_ok() {
            // Before these stop waiting: stat must not show an earlier time in between.
            times.iter().for_each(|time| self.inodes.was_read(time));
        }
        let mut waiting = self.waiting.lock();
        for time in times {
            if let Entry::Occupied(mut read) = waiting.entry(time.ino) {
                if read.get().atime == time.atime {
                    read.remove();
                } else if told.is_ok() {
                    read.get_mut().before = time.atime; // it was read again meanwhile
                }
            }
        }
        self.some.store(!waiting.is_empty(), Ordering::Release);
    }
}

fn is_old(atime: Time, now: Time) -> bool {
    now.0.saturating_sub(atime.0) >= DAY_NS
}
