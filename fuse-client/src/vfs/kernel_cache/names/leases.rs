//! The mount's leases on the entries of directories and symbolic links that its paths keep passing (PROTOCOL 57).

use super::DirName;
use crate::vfs::{left, ns};
use fusefs_types::{Ino, hooks::injected, limits::LEASED_ENTRIES_PER_MOUNT};
use std::{collections::HashMap, time::Duration};

/// The kernel's validity ends so long before the lease: it starts only when the caller wakes up (rule 1).
const MARGIN: Duration = Duration::from_millis(100);
/// No validity is longer, since a lease lasts at most 0.3 s.
pub(crate) const VALIDITY_MAX: Duration = Duration::from_millis(200);
/// A lease can delay other mounts, so it takes so many lookups of an entry, without a longer gap than this.
const BUSY_LOOKUPS: u32 = 3;
const BUSY_GAP: Duration = Duration::from_secs(1);
/// The shortest time between two requests to one partition.
const REQUEST_GAP: Duration = Duration::from_millis(25);

#[derive(Default)]
struct LeasedEntry {
    ino: Ino,
    /// Changes when the replies that are in flight stop counting.
    serial: u64,
    lookups: u32,
    looked_up: u64,
    /// The ends of the lease, and of the kernel's validity.
    until: u64,
    trusted_until: u64,
    /// Its lookups cause no request before this time.
    renews_at: u64,
}

impl LeasedEntry {
    fn is_recent(&self, now: u64) -> bool {
        now < self.looked_up.saturating_add(ns(BUSY_GAP))
    }
}

/// Entries of one partition, each with its inode and serial number.
pub(crate) struct LeaseRequest {
    pub entries: Vec<(DirName, Ino, u64)>,
    sent: u64,
}

/// See the module.
#[derive(Default)]
pub(crate) struct EntryLeases {
    entries: HashMap<DirName, LeasedEntry>,
    serials: u64,
    /// A directory of each partition that was just sent a request, and when.
    requests: Vec<(Ino, u64)>,
}

impl EntryLeases {
    /// The inode that surely has this name.
    pub(crate) fn get(&self, name: &DirName, now: u64) -> Option<Ino> {
        self.entries.get(name).filter(|entry| now < entry.until).map(|entry| entry.ino)
    }

    /// The record of a name that leads to this inode. None: there is no room.
    fn entry(&mut self, name: &DirName, ino: Ino, now: u64) -> Option<&mut LeasedEntry> {
        if self.entries.len() >= LEASED_ENTRIES_PER_MOUNT && !self.entries.contains_key(name) {
            let unused = self.entries.iter().filter(|(_, entry)| now >= entry.until.max(entry.trusted_until));
            let oldest = unused.min_by_key(|(_, entry)| entry.looked_up)?.0.clone();
            self.entries.remove(&oldest);
        }
        let entry = self.entries.entry(name.clone()).or_default();
        if entry.ino != ino {
            self.serials += 1;
            *entry =
                LeasedEntry { ino, serial: self.serials, trusted_until: entry.trusted_until, ..Default::default() };
        }
        Some(entry)
    }

    /// A lookup has found a directory or symbolic link. Returns how long the kernel may trust the name.
    pub(crate) fn looked_up(&mut self, name: &DirName, ino: Ino, may_trust: bool, now: u64) -> Duration {
        let Some(entry) = self.entry(name, ino, now) else { return Duration::ZERO };
        (entry.lookups, entry.looked_up) =
            (if entry.is_recent(now) { entry.lookups.saturating_add(1) } else { 1 }, now);
        let until = if injected("trusts-unleased-names") { now + ns(BUSY_GAP) } else { entry.until };
        let until = if may_trust { until.saturating_sub(ns(MARGIN)) } else { 0 };
        entry.trusted_until = entry.trusted_until.max(until);
        left(until, now)
    }

    /// After that lookup: if its lease is due, the request for all in its partition that will soon be.
    pub(crate) fn renewal(&mut self, name: &DirName, is_local: impl Fn(Ino) -> bool, now: u64) -> Option<LeaseRequest> {
        let is_busy = |entry: &LeasedEntry| entry.lookups >= BUSY_LOOKUPS && entry.is_recent(now);
        self.entries.get(name).filter(|entry| is_busy(entry) && now >= entry.renews_at)?;
        self.requests.retain(|(_, sent)| now < sent.saturating_add(ns(REQUEST_GAP)));
        if self.requests.iter().any(|(dir, _)| is_local(*dir)) {
            return None;
        }
        self.requests.push((name.0, now));
        let is_due = |entry: &LeasedEntry| is_busy(entry) && entry.renews_at <= now.saturating_add(ns(MARGIN));
        let busy = self.entries.iter_mut().filter(|(name, entry)| is_due(entry) && is_local(name.0));
        let entries = busy.map(|(name, entry)| {
            entry.renews_at = now.saturating_add(ns(BUSY_GAP)); // unless it is granted
            (name.clone(), entry.ino, entry.serial)
        });
        Some(LeaseRequest { entries: entries.collect(), sent: now })
    }

    /// The reply to a request.
    pub(crate) fn granted(&mut self, request: &LeaseRequest, granted: &[bool], lease_ms: u32) {
        let until = request.sent.saturating_add(u64::from(lease_ms) * 1_000_000);
        for ((name, _, serial), _) in request.entries.iter().zip(granted).filter(|(_, granted)| **granted) {
            if let Some(entry) = self.entries.get_mut(name).filter(|entry| entry.serial == *serial) {
                entry.until = entry.until.max(until);
                entry.renews_at = entry.until.saturating_sub(ns(MARGIN));
            }
        }
    }

    /// A mutation by this mount, which waits for no lease of its own, may have changed the name. Returns until when the
    /// kernel trusts its dentry.
    pub(crate) fn end(&mut self, name: &DirName) -> u64 {
        let Some(entry) = self.entries.get_mut(name) else { return 0 };
        *entry = LeasedEntry { trusted_until: entry.trusted_until, ..Default::default() };
        entry.trusted_until
    }

    /// A rename by this mount moves a dentry here that is trusted until then. Returns the request for its lease.
    pub(crate) fn moved(&mut self, name: &DirName, ino: Ino, trusted_until: u64, now: u64) -> Option<LeaseRequest> {
        let entry = self.entry(name, ino, now)?;
        entry.trusted_until = entry.trusted_until.max(trusted_until);
        Some(LeaseRequest { entries: vec![(name.clone(), ino, entry.serial)], sent: now })
    }

    /// Whether the name has a lease that covers a validity until then.
    pub(crate) fn covers(&self, name: &DirName, trusted_until: u64) -> bool {
        self.get(name, trusted_until.saturating_add(ns(MARGIN)).saturating_sub(1)).is_some()
    }

    /// The inodes that the kernel may reach without a lookup.
    pub(crate) fn trusted(&self, now: u64) -> Vec<Ino> {
        let is_trusted = |entry: &&LeasedEntry| now < entry.trusted_until.saturating_add(ns(MARGIN));
        self.entries.values().filter(is_trusted).map(|entry| entry.ino).collect()
    }
}
