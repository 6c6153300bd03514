//! Which backups expire.

use super::{Branch, Family};
use fusefs_types::backup::BackupSchedule;
use std::collections::BTreeSet;

/// The newest backups that stay within the retention,
const RECENT: usize = 3;
/// besides the first one of each such part of it.
const PARTS: u64 = 4;

/// Numbers of the backups of a branch that have expired at `now_ms`. The newest never does while backup is on.
fn expired(branch: &Branch, default: BackupSchedule, now_ms: u64) -> Vec<u64> {
    let BackupSchedule { every_ms, keep_ms } = branch.schedule(default);
    let backups: Vec<(u64, u64)> = branch.kept().filter(|(_, p)| p.is_backup).map(|(n, p)| (n, p.made_ms)).collect();
    let (mut parts, mut expired) = (BTreeSet::new(), Vec::new());
    for (at, (number, made_ms)) in backups.iter().enumerate() {
        let later = backups.len() - at - 1;
        let is_young = now_ms.saturating_sub(*made_ms) <= keep_ms;
        let is_first = is_young && parts.insert(made_ms / (keep_ms / PARTS).max(1));
        if every_ms == 0 || !(later == 0 || is_first || (is_young && later < RECENT)) {
            expired.push(*number);
        }
    }
    expired
}

impl Family {
    /// Whether a backup has expired at this time of the family's clock.
    pub fn has_expired(&self, default: BackupSchedule, now_ms: u64) -> bool {
        self.branches.values().any(|branch| branch.is_ready() && !expired(branch, default, now_ms).is_empty())
    }

    /// Whether a backup will expire although no other is made.
    pub fn is_aging(&self) -> bool {
        self.branches.values().any(|branch| branch.kept().filter(|(_, point)| point.is_backup).nth(1).is_some())
    }

    /// Advances the clock. True: backups have expired, and the caller must call [`Family::changed`].
    pub(crate) fn age(&mut self, default: BackupSchedule, now_ms: u64) -> bool {
        self.clock_ms = self.clock_ms.max(now_ms);
        let mut any = false;
        for branch in self.branches.values_mut().filter(|branch| branch.is_ready()) {
            for number in expired(branch, default, self.clock_ms) {
                branch.points.entry(number).and_modify(|point| point.is_backup = false);
                any = true;
            }
        }
        any
    }
}
