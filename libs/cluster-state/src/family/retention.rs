//! Which backups expire (`docs/design/backup.md`).

use super::{Branch, Family};
use crate::history::Behaviour::GradualRetention;
use fusefs_types::{backup::BackupSchedule, cluster::point_call::PointPin};
use std::collections::BTreeSet;

/// The newest backups, which are not thinned.
const RECENT: usize = 3;
/// The longest step between backups is at most this part of the retention.
const PARTS: u64 = 4;
/// Of each shorter step, the backups of so many multiples stay. With three, no step is longer than its age. Each
/// doubling of the retention adds at most two backups.
const MULTIPLES: u64 = 3;
/// Points and images from which on a family is crowded. Its catalog then has about 5 MB.
const CROWDED: usize = 1 << 15;

/// How the backups of a family are chosen.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RetentionRule {
    /// Without [`GradualRetention`]. Logs of those levels must replay to the same state, so this rule never changes.
    Quarters,
    /// Steps that double with age.
    Graded,
    /// For a crowded family: one long step, so that a volume has no more backups than [`Family::has_room`] allows for.
    Coarse,
}

/// Whether each of the backups made at these times stays under [`RetentionRule::Quarters`].
fn kept_by_quarters(made: &[u64], keep_ms: u64, now_ms: u64) -> Vec<bool> {
    let mut parts = BTreeSet::new();
    let stays = |(at, made_ms): (usize, &u64)| {
        let later = made.len() - at - 1;
        let is_young = now_ms.saturating_sub(*made_ms) <= keep_ms;
        let is_first = is_young && parts.insert(made_ms / (keep_ms / PARTS).max(1));
        later == 0 || is_first || (is_young && later < RECENT)
    };
    made.iter().enumerate().map(stays).collect()
}

/// The same under the other rules. A backup covers the time until the next one, and stays if that has a multiple of a
/// step. Steps are powers of two, so what a longer step will need is among what a shorter one keeps.
fn kept_by_steps(made: &[u64], keep_ms: u64, now_ms: u64, rule: RetentionRule) -> Vec<bool> {
    let longest = (keep_ms / PARTS).max(1).ilog2();
    let oldest = made.iter().skip(1).take_while(|next_ms| now_ms.saturating_sub(**next_ms) > keep_ms).count();
    // Thinning counts from the newest backup, so that it costs an idle volume no catalogs.
    let newest_ms = made.last().copied().unwrap_or(0);
    let covers_step = |from_ms: u64, to_ms: u64| {
        let last = |log: u32| to_ms.checked_sub(1).map(|ms| (ms >> log) << log).filter(|ms| *ms >= from_ms);
        let is_near = |log: u32| last(log).is_some_and(|ms| (newest_ms.saturating_sub(ms) >> log) < MULTIPLES);
        if rule == RetentionRule::Coarse {
            return last(longest + 1).is_some();
        }
        last(longest).is_some() || (0..longest).any(is_near)
    };
    let stays = |at: usize| at == oldest || at + RECENT >= made.len() || covers_step(made[at], made[at + 1]);
    (0..made.len()).map(|at| at >= oldest && stays(at)).collect()
}

/// Numbers of the backups of a branch that have expired at `now_ms`. The newest never does while backup is on;
/// that of a deleted volume does after the retention.
fn expired(branch: &Branch, rule: RetentionRule, default: BackupSchedule, now_ms: u64) -> Vec<u64> {
    let BackupSchedule { every_ms, keep_ms } = branch.schedule(default);
    let backups = branch.kept().filter(|(_, point)| point.is_backup);
    let (numbers, made): (Vec<u64>, Vec<u64>) = backups.map(|(number, point)| (number, point.made_ms)).unzip();
    let kept = match rule {
        _ if branch.deleted && made.last().is_some_and(|last| now_ms.saturating_sub(*last) > keep_ms) => {
            return numbers;
        }
        _ if every_ms == 0 && !branch.deleted => return numbers,
        RetentionRule::Quarters => kept_by_quarters(&made, keep_ms, now_ms),
        RetentionRule::Graded | RetentionRule::Coarse => kept_by_steps(&made, keep_ms, now_ms, rule),
    };
    numbers.into_iter().zip(kept).filter(|(_, stays)| !stays).map(|(number, _)| number).collect()
}

impl Family {
    fn retention_rule(&self, level: u32) -> RetentionRule {
        let points = self.branches.values().flat_map(Branch::kept);
        if !GradualRetention.holds_at(level) {
            RetentionRule::Quarters
        } else if points.map(|(_, point)| 1 + point.images.len()).sum::<usize>() < CROWDED {
            RetentionRule::Graded
        } else {
            RetentionRule::Coarse
        }
    }

    /// Whether a backup has expired at this level of the masters' log, and this time of the family's clock.
    pub fn has_expired_at_level(&self, level: u32, default: BackupSchedule, now_ms: u64) -> bool {
        !self.expired(level, default, now_ms, &[]).is_empty()
    }

    /// Numbers of the backups that have expired and have no pin.
    pub(crate) fn expired(&self, level: u32, default: BackupSchedule, now_ms: u64, pins: &[PointPin]) -> BTreeSet<u64> {
        let rule = self.retention_rule(level);
        let aging = self.branches.values().filter(|b| b.is_ready() || (b.deleted && !b.is_saving()));
        let is_free = |number: &u64| !pins.iter().any(|pin| (pin.first..=pin.last).contains(number));
        aging.flat_map(|branch| expired(branch, rule, default, now_ms)).filter(is_free).collect()
    }

    /// Whether a backup will expire although no other is made.
    pub fn is_aging(&self) -> bool {
        self.branches.values().any(|branch| branch.is_retained() || branch.backups().nth(1).is_some())
    }

    /// Advances the clock. True: backups have expired, and the caller must call [`Family::changed`].
    pub(crate) fn age(&mut self, level: u32, default: BackupSchedule, now_ms: u64, pins: &[PointPin]) -> bool {
        self.clock_ms = self.clock_ms.max(now_ms);
        let expired = self.expired(level, default, self.clock_ms, pins);
        for (number, point) in self.branches.values_mut().flat_map(|branch| &mut branch.points) {
            point.is_backup &= !expired.contains(number);
        }
        !expired.is_empty()
    }
}
