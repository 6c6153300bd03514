//! Leases on single entries of directories and symbolic links (PROTOCOL 57). Other changes in the parent do not wait.

use super::{LeasedDir, NameChange, SWEEP_MS, WaitBudget};
use fusefs_types::{
    Ino, Name, SessionId,
    limits::{LEASED_ENTRIES_MAX, NAME_LEASE_PAUSE_MS},
};
use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hasher},
};

/// An entry, or all entries of a directory. Names with the same hash share a lease, which only costs a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct EntryKey {
    pub dir: Ino,
    name: Option<u64>,
}

impl EntryKey {
    pub fn of(dir: Ino, name: &Name) -> EntryKey {
        let mut hasher = DefaultHasher::new();
        hasher.write(name.as_bytes());
        EntryKey { dir, name: Some(hasher.finish()) }
    }

    pub fn all(dir: Ino) -> EntryKey {
        EntryKey { dir, name: None }
    }
}

/// At most [`LEASED_ENTRIES_MAX`] rows, whatever the number of sessions.
#[derive(Debug, Default)]
pub(super) struct EntryLeases {
    rows: BTreeMap<EntryKey, LeasedDir>,
    /// Changes between [`EntryLeases::begin`] and [`EntryLeases::end`].
    changing: BTreeMap<EntryKey, u32>,
    pub budget: WaitBudget,
    swept_ms: u64,
}

impl EntryLeases {
    /// Returns whether the session has the lease.
    pub fn grant(&mut self, key: EntryKey, session: SessionId, now_ms: u64, until_ms: u64) -> bool {
        if now_ms >= self.swept_ms.saturating_add(SWEEP_MS) {
            self.rows.retain(|_, row| now_ms < row.last.1.max(row.paused_ms));
            self.swept_ms = now_ms;
        }
        let is_changing = [key, EntryKey::all(key.dir)].iter().any(|key| self.changing.contains_key(key));
        let has_room = self.rows.len() < LEASED_ENTRIES_MAX;
        let is_open = self.rows.get(&key).map_or(has_room, |row| now_ms >= row.paused_ms);
        let is_granted = is_open && !is_changing && now_ms >= self.budget.paused_ms;
        if is_granted {
            self.rows.entry(key).or_default().grant(session, until_ms);
        }
        is_granted
    }

    /// Returns from when on the command may be proposed.
    pub fn begin(&mut self, change: &NameChange, now_ms: u64) -> u64 {
        let mut free_ms = now_ms;
        for key in &change.entries {
            *self.changing.entry(*key).or_default() += 1;
            let last = EntryKey { name: key.name.or(Some(u64::MAX)), ..*key };
            for row in self.rows.range_mut(*key..=last).map(|(_, row)| row) {
                let end_ms = row.end_without(change.session);
                free_ms = free_ms.max(end_ms);
                // A delegation starts no pause: a mount whose delegation is recalled backs off by itself.
                if end_ms > now_ms && key.name.is_some() {
                    row.paused_ms = now_ms.saturating_add(NAME_LEASE_PAUSE_MS);
                }
            }
        }
        if free_ms > now_ms {
            self.budget.spend(now_ms);
        }
        free_ms
    }

    pub fn end(&mut self, change: &NameChange) {
        for key in &change.entries {
            match self.changing.get_mut(key) {
                Some(count) if *count > 1 => *count -= 1,
                _ => drop(self.changing.remove(key)),
            }
        }
    }
}
