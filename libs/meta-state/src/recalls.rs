//! Delegated directories that requests of other sessions wait for: what a partition's leader remembers in its term
//! (`docs/design/delegations.md`). It is not replicated, and says which delegates to ask for what. Pure: the simulated
//! cluster runs the same code.

use crate::delegate::DelegatedDir;
use fusefs_types::{
    Ino, PartitionId, SessionId,
    limits::{RECALL_DIRS_MAX, RECALL_EVERY_MS, RECALLS_MAX},
    stream::Recall,
};
use std::collections::BTreeMap;

/// Pause between recalls of the same directory, from the second one on.
const REPEAT_MS: u64 = 1_000;
/// When no request has waited for a directory for this long, its next recall counts as a first one.
const EXPIRY_MS: u64 = 3 * REPEAT_MS;

/// When a delegate was asked for a directory.
#[derive(Clone, Copy, Debug)]
struct AskedFor {
    last_ms: u64,
    /// More than once.
    again: bool,
}

/// Which delegates were asked for what. All times are the leader's own, in ms.
#[derive(Debug)]
pub struct Recalls {
    group: PartitionId,
    /// By number of the delegation, and directory.
    asked: BTreeMap<(u64, Ino), AskedFor>,
}

impl Recalls {
    /// For one term of this group's leader.
    pub fn new(group: PartitionId) -> Recalls {
        Recalls { group, asked: BTreeMap::new() }
    }
    /// A request waits for these directories. Returns whom to ask for what now. A request that goes on waiting calls
    /// this again and again.
    pub fn wait(&mut self, delegated: &[DelegatedDir], now_ms: u64) -> Vec<(SessionId, Recall)> {
        if self.asked.len() >= RECALLS_MAX {
            self.asked.clear(); // delegates are asked once more
        }
        let mut wanted: BTreeMap<u64, (SessionId, Vec<Ino>)> = BTreeMap::new();
        for DelegatedDir { dir, delegation, session } in delegated {
            wanted.entry(*delegation).or_insert((*session, Vec::new())).1.push(*dir);
        }
        let mut ask = Vec::new();
        for (delegation, (session, mut dirs)) in wanted {
            dirs.retain(|dir| self.is_due(delegation, *dir, now_ms));
            if !dirs.is_empty() {
                let all = dirs.len() > RECALL_DIRS_MAX;
                dirs.truncate(RECALL_DIRS_MAX);
                ask.push((session, Recall { group: self.group, delegation, dirs, all }));
            }
        }
        ask
    }
    /// The delegation has ended, as the log says.
    pub fn over(&mut self, delegation: u64) {
        let rows = self.asked.range((delegation, Ino(0))..=(delegation, Ino(u64::MAX)));
        for row in rows.map(|(row, _)| *row).collect::<Vec<_>>() {
            self.asked.remove(&row);
        }
    }

    /// Whether to ask for the directory now. Notes that it is asked for.
    fn is_due(&mut self, delegation: u64, dir: Ino, now_ms: u64) -> bool {
        let before = self.asked.get(&(delegation, dir)).filter(|row| now_ms < row.last_ms.saturating_add(EXPIRY_MS));
        let pause = |row: &AskedFor| if row.again { REPEAT_MS } else { RECALL_EVERY_MS };
        let due = before.is_none_or(|row| now_ms >= row.last_ms.saturating_add(pause(row)));
        if due {
            let again = before.is_some();
            self.asked.insert((delegation, dir), AskedFor { last_ms: now_ms, again });
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: SessionId = SessionId(1);
    const B: SessionId = SessionId(2);

    fn delegated_dir(dir: u64, delegation: u64, session: SessionId) -> DelegatedDir {
        DelegatedDir { dir: Ino(dir), delegation, session }
    }

    fn leader() -> Recalls {
        Recalls::new(PartitionId(9))
    }

    /// Directories that are asked for when a request waits for them.
    fn asked(c: &mut Recalls, delegated: &[DelegatedDir], now_ms: u64) -> Vec<u64> {
        c.wait(delegated, now_ms).into_iter().flat_map(|(_, call)| call.dirs).map(|dir| dir.0).collect()
    }

    #[test]
    fn a_delegate_is_asked_at_once_then_after_a_moment_then_each_second() {
        let mut c = leader();
        let d = [delegated_dir(5, 70, A)];
        let times: Vec<u64> = (0..3_000).step_by(50).filter(|ms| !asked(&mut c, &d, *ms).is_empty()).collect();
        assert_eq!(times, [0, 250, 1250, 2250]);
        assert_eq!(
            asked(&mut c, &[delegated_dir(5, 70, A), delegated_dir(6, 70, A)], 2_300),
            [6],
            "each directory by itself"
        );
        let later = 2_250 + EXPIRY_MS;
        let times: Vec<u64> = (0..=250).step_by(50).filter(|ms| !asked(&mut c, &d, later + ms).is_empty()).collect();
        assert_eq!(times, [0, 250], "the next request that waits begins anew");
    }

    #[test]
    fn each_delegate_gets_one_query_and_too_many_directories_are_all() {
        let mut c = leader();
        let many: Vec<DelegatedDir> = (0..=RECALL_DIRS_MAX as u64).map(|dir| delegated_dir(dir, 70, A)).collect();
        let ask = c.wait(&[&many[..], &[delegated_dir(1_000, 80, B)]].concat(), 0);
        let sizes: Vec<_> = ask.iter().map(|(id, call)| (*id, call.delegation, call.dirs.len(), call.all)).collect();
        assert_eq!(sizes, [(A, 70, RECALL_DIRS_MAX, true), (B, 80, 1, false)]);
        assert!(ask.iter().all(|(_, call)| call.group == PartitionId(9)));
    }

    #[test]
    fn the_table_is_bounded() {
        let mut c = leader();
        for dir in 0..2 * RECALLS_MAX as u64 {
            assert_eq!(asked(&mut c, &[delegated_dir(dir, 70, A)], 0), [dir]);
        }
        assert!(c.asked.len() <= RECALLS_MAX);
    }
}
