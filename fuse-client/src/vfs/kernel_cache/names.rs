//! The kernel's dentries of one mount. The numbers of rules refer to the parent module.
//!
//! The kernel trusts a name only while a lease keeps other mounts from changing it (`leases`). It looks every other
//! name up in each system call, so a call reaches an inode that had the name at some moment of that call. What remains
//! are changes in the middle of a call: of a rename (`moves`), and between a lookup and the use of its inode (rule 2).
//! There the inode can be freed. The call then gets ESTALE and its name counts as *contended*: for a while, lookups
//! of it keep their file open, because there is no third try (rule 3).

mod given;
mod leases;
mod moves;

pub(crate) use given::GivenName;
pub(crate) use leases::{LeaseRequest, VALIDITY_MAX};
pub(crate) use moves::Detach;

use crate::vfs::ns;
use fusefs_types::{Ino, Name, hooks::injected};
use given::GivenNames;
use leases::EntryLeases;
use lru::LruCache;
use std::{hash::Hash, num::NonZeroUsize, time::Duration};

/// How long a system call may take from one request to the next.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_secs(1);
/// How long it may take from an ESTALE to the end of its retry.
pub(crate) const RETRY_TIMEOUT: Duration = Duration::from_secs(5);
/// Threads, and contended names, that are remembered.
const RECORDS_MAX: usize = 4096;

/// A directory and a name in it.
pub(crate) type DirName = (Ino, Name);

/// Unlike `LruCache::new`, this allocates nothing in advance.
fn bounded<K: Hash + Eq, V>(capacity: usize) -> LruCache<K, V> {
    let mut cache = LruCache::unbounded();
    cache.resize(NonZeroUsize::new(capacity).unwrap_or(NonZeroUsize::MIN));
    cache
}

/// See the module.
pub(crate) struct KernelNames {
    pub given: GivenNames,
    pub leases: EntryLeases,
    threads: LruCache<u32, moves::ThreadRecord>,
    /// With the time until which each counts.
    contended: LruCache<DirName, u64>,
}

impl KernelNames {
    /// The machine of a mount that caches this many inodes.
    pub(crate) fn new(inodes: usize) -> KernelNames {
        let (threads, contended) = (bounded(RECORDS_MAX), bounded(RECORDS_MAX));
        KernelNames { given: GivenNames::new(inodes), leases: EntryLeases::default(), threads, contended }
    }

    /// A call by this name gets ESTALE.
    pub(crate) fn contend(&mut self, name: DirName, now: u64) {
        self.contended.put(name, now.saturating_add(ns(RETRY_TIMEOUT)));
    }

    /// Whether a lookup of this name must keep its file open.
    pub(crate) fn is_contended(&self, name: &DirName, now: u64) -> bool {
        self.contended.peek(name).is_some_and(|until| now < *until) && !injected("retries-hold-nothing")
    }
}
