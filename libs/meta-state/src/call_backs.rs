//! Delegated directories that requests of other sessions wait for: what a partition's leader remembers in its term
//! (`docs/design/delegations.md`). It is not replicated, and says which delegates to ask for what, and which
//! delegations to revoke. Pure: the simulated cluster runs the same code.
//!
//! - A silent delegate may hold acknowledged changes, and the leader cannot tell. So a delegation is revoked only if a
//!   request waits, and no earlier than the delegation timeout after the leader has heard of it.
//! - A delegate believes in its delegation for `SHADOW_TRUST_MS` after it has sent what was answered. So no timeout is
//!   shorter than `REVOKE_AFTER_MS`.
//! - A delegation of which the leader has heard nothing counts as heard of when the leader first notices it: it may
//!   have begun a moment ago.
//! - Time in which the leader did not run, or had no quorum, is no silence of the delegate.
//! - From the decision to revoke on, nothing of the delegate is accepted until the log has it. Else a batch in between
//!   would be answered, and the delegate would believe on.

use crate::delegate::Lent;
use fusefs_types::{
    Ino, PartitionId, SessionId,
    limits::{CALL_BACK_DIRS_MAX, CALL_BACK_EVERY_MS, CALL_BACKS_MAX, DELEGATION_TIMEOUT_MS, REVOKE_AFTER_MS},
    stream::CallBack,
};
use std::collections::{BTreeMap, BTreeSet};

/// Pause between questions for the same directory from the second one on, and between orders to revoke the same
/// delegation.
const REPEAT_MS: u64 = 1_000;
/// No request has waited for a directory for so long: the next question for it is a first one.
const LAPSE_MS: u64 = 3 * REPEAT_MS;

/// When a delegate was asked for a directory.
#[derive(Clone, Copy, Debug)]
struct AskedFor {
    last_ms: u64,
    /// More than once.
    again: bool,
}

/// Which delegates were heard when, and asked for what. All times are the leader's own, in ms.
#[derive(Debug)]
pub struct CallBacks {
    group: PartitionId,
    term: u64,
    /// Silence after which a delegation is revoked.
    timeout_ms: u64,
    /// By number of the delegation.
    heard: BTreeMap<u64, u64>,
    asked: BTreeMap<(u64, Ino), AskedFor>,
    /// Delegations that are being revoked, and when that was said last.
    doomed: BTreeMap<u64, u64>,
    /// Delegations whose timeout is over by the masters' count.
    overdue: BTreeSet<u64>,
}

impl CallBacks {
    /// For the replicas of this group.
    pub fn new(group: PartitionId) -> CallBacks {
        CallBacks::with_timeout(group, DELEGATION_TIMEOUT_MS)
    }
    /// The same with another delegation timeout, which is raised to `REVOKE_AFTER_MS` if it is shorter.
    pub fn with_timeout(group: PartitionId, timeout_ms: u64) -> CallBacks {
        let (heard, asked, doomed, overdue) = Default::default();
        CallBacks { group, term: 0, timeout_ms: timeout_ms.max(REVOKE_AFTER_MS), heard, asked, doomed, overdue }
    }
    /// Enters a term. Leaders of other terms may have heard of each delegate until now, and what was decided here in an
    /// earlier term is void.
    pub fn enter(&mut self, term: u64, now_ms: u64) {
        if self.term != term {
            self.heard.values_mut().for_each(|ms| *ms = now_ms);
            self.asked.clear();
            self.doomed.clear();
            self.overdue.clear();
            self.term = term;
        }
    }
    /// The leader is about to answer a delegate: a batch, a renewal, or a grant. False: the delegation is being
    /// revoked. The leader proposes `Revoke` once more, and goes on when that is applied.
    pub fn heard(&mut self, delegation: u64, now_ms: u64) -> bool {
        if self.doomed.contains_key(&delegation) {
            return false;
        }
        self.make_room(now_ms);
        self.overdue.remove(&delegation);
        let last = self.heard.entry(delegation).or_insert(now_ms);
        *last = now_ms.max(*last);
        true
    }
    /// These delegations live. The silence of those that the leader has not heard of counts from now on.
    pub fn notice(&mut self, living: &[u64], now_ms: u64) {
        self.make_room(now_ms);
        living.iter().for_each(|delegation| _ = self.heard.entry(*delegation).or_insert(now_ms));
    }
    /// The leader could hear no delegate during the last `deaf_ms`.
    pub fn excuse(&mut self, deaf_ms: u64, now_ms: u64) {
        self.heard.values_mut().for_each(|ms| *ms = ms.saturating_add(deaf_ms).min(now_ms).max(*ms));
    }
    /// The masters have not heard of this delegate for `silent_ms`. That makes up for the time before this leader's
    /// term, except for the time in which the delegate may trust its shadow.
    pub fn confirm_silence(&mut self, delegation: u64, silent_ms: u64) {
        if silent_ms >= self.timeout_ms && self.heard.contains_key(&delegation) {
            self.overdue.insert(delegation);
        }
    }
    /// A request waits for these directories. Returns whom to ask for what now, and which delegations to revoke. A
    /// request that goes on waiting calls this again and again.
    pub fn wait(&mut self, lent: &[Lent], now_ms: u64) -> (Vec<(SessionId, CallBack)>, Vec<u64>) {
        self.make_room(now_ms);
        let mut wanted: BTreeMap<u64, (SessionId, Vec<Ino>)> = BTreeMap::new();
        for Lent { dir, delegation, session } in lent {
            wanted.entry(*delegation).or_insert((*session, Vec::new())).1.push(*dir);
        }
        let (mut ask, mut revoke) = (Vec::new(), Vec::new());
        for (delegation, (session, mut dirs)) in wanted {
            if self.is_silent(delegation, now_ms) {
                revoke.extend(self.doom(delegation, now_ms));
                continue;
            }
            dirs.retain(|dir| self.is_due(delegation, *dir, now_ms));
            if !dirs.is_empty() {
                let all = dirs.len() > CALL_BACK_DIRS_MAX;
                dirs.truncate(CALL_BACK_DIRS_MAX);
                ask.push((session, CallBack { group: self.group, delegation, dirs, all }));
            }
        }
        (ask, revoke)
    }
    /// The delegation has ended, as the log says.
    pub fn over(&mut self, delegation: u64) {
        self.heard.remove(&delegation);
        self.doomed.remove(&delegation);
        self.overdue.remove(&delegation);
        let rows = self.asked.range((delegation, Ino(0))..=(delegation, Ino(u64::MAX)));
        for row in rows.map(|(row, _)| *row).collect::<Vec<_>>() {
            self.asked.remove(&row);
        }
    }

    /// Whether the delegate was silent for so long that others may have its directories.
    fn is_silent(&mut self, delegation: u64, now_ms: u64) -> bool {
        let last_ms = *self.heard.entry(delegation).or_insert(now_ms);
        let timeout_ms = if self.overdue.contains(&delegation) { REVOKE_AFTER_MS } else { self.timeout_ms };
        self.doomed.contains_key(&delegation) || now_ms >= last_ms.saturating_add(timeout_ms)
    }
    /// The delegation is to be revoked. It is named again now and then: a proposal may be lost.
    fn doom(&mut self, delegation: u64, now_ms: u64) -> Option<u64> {
        let said = self.doomed.get(&delegation);
        let due = said.is_none_or(|ms| now_ms >= ms.saturating_add(REPEAT_MS));
        due.then(|| {
            self.doomed.insert(delegation, now_ms);
            delegation
        })
    }
    /// Whether to ask for the directory now. Notes that it is asked for.
    fn is_due(&mut self, delegation: u64, dir: Ino, now_ms: u64) -> bool {
        let before = self.asked.get(&(delegation, dir)).filter(|row| now_ms < row.last_ms.saturating_add(LAPSE_MS));
        let pause = |row: &AskedFor| if row.again { REPEAT_MS } else { CALL_BACK_EVERY_MS };
        let due = before.is_none_or(|row| now_ms >= row.last_ms.saturating_add(pause(row)));
        if due {
            let again = before.is_some();
            self.asked.insert((delegation, dir), AskedFor { last_ms: now_ms, again });
        }
        due
    }
    /// Forgets rows when there are too many. Delegates are asked once more then, and silent ones have more time.
    fn make_room(&mut self, now_ms: u64) {
        if self.heard.len() + self.asked.len() < CALL_BACKS_MAX {
            return;
        }
        self.asked.clear();
        self.overdue.clear();
        self.heard.retain(|_, ms| now_ms < ms.saturating_add(self.timeout_ms.saturating_mul(2)));
        if self.heard.len() > CALL_BACKS_MAX / 2 {
            self.heard.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: SessionId = SessionId(1);
    const B: SessionId = SessionId(2);

    fn lent(dir: u64, delegation: u64, session: SessionId) -> Lent {
        Lent { dir: Ino(dir), delegation, session }
    }

    fn leader() -> CallBacks {
        let mut c = CallBacks::with_timeout(PartitionId(9), REVOKE_AFTER_MS);
        c.enter(1, 0);
        c
    }

    /// Directories that are asked for when a request waits for them.
    fn asked(c: &mut CallBacks, lent: &[Lent], now_ms: u64) -> Vec<u64> {
        let (ask, revoke) = c.wait(lent, now_ms);
        assert!(revoke.is_empty(), "{revoke:?}");
        ask.into_iter().flat_map(|(_, call)| call.dirs).map(|dir| dir.0).collect()
    }

    #[test]
    fn a_delegate_is_asked_at_once_then_after_a_moment_then_each_second() {
        let mut c = leader();
        let d = [lent(5, 70, A)];
        let times: Vec<u64> = (0..3_000).step_by(50).filter(|ms| !asked(&mut c, &d, *ms).is_empty()).collect();
        assert_eq!(times, [0, 250, 1250, 2250]);
        assert_eq!(asked(&mut c, &[lent(5, 70, A), lent(6, 70, A)], 2_300), [6], "each directory by itself");
        let later = 2_250 + LAPSE_MS;
        assert!(c.heard(70, later));
        let times: Vec<u64> = (0..=250).step_by(50).filter(|ms| !asked(&mut c, &d, later + ms).is_empty()).collect();
        assert_eq!(times, [0, 250], "the next request that waits begins anew");
    }

    #[test]
    fn each_delegate_gets_one_question_and_too_many_directories_are_all() {
        let mut c = leader();
        let many: Vec<Lent> = (0..=CALL_BACK_DIRS_MAX as u64).map(|dir| lent(dir, 70, A)).collect();
        let (ask, revoke) = c.wait(&[&many[..], &[lent(1_000, 80, B)]].concat(), 0);
        let sizes: Vec<_> = ask.iter().map(|(id, call)| (*id, call.delegation, call.dirs.len(), call.all)).collect();
        assert_eq!(sizes, [(A, 70, CALL_BACK_DIRS_MAX, true), (B, 80, 1, false)]);
        assert!(revoke.is_empty() && ask.iter().all(|(_, call)| call.group == PartitionId(9)));
    }

    #[test]
    fn a_delegate_that_says_nothing_loses_its_directories_only_when_a_request_waits() {
        let mut c = leader();
        let d = [lent(5, 70, A)];
        assert!(c.heard(70, 500));
        assert_eq!(asked(&mut c, &d, 500 + REVOKE_AFTER_MS - 1), [5]);
        assert!(c.heard(70, 500 + REVOKE_AFTER_MS), "no request waits now, and it may come back");
        let end = 500 + 2 * REVOKE_AFTER_MS;
        assert_eq!(c.wait(&d, end), (vec![], vec![70]));
        assert!(!c.heard(70, end), "nothing of it is accepted until the log says so");
        assert_eq!(c.wait(&d, end + 10), (vec![], vec![]));
        assert_eq!(c.wait(&d, end + REPEAT_MS), (vec![], vec![70]), "the proposal may have been lost");
        c.over(70);
        assert!(c.heard(70, end + REPEAT_MS), "what it had answered before may still count");
    }

    #[test]
    fn a_silent_delegate_keeps_its_directories_for_ten_minutes_and_never_less_than_it_trusts_them() {
        let group = PartitionId(9);
        for (mut c, end) in [(CallBacks::new(group), 600_000), (CallBacks::with_timeout(group, 1), REVOKE_AFTER_MS)] {
            let d = [lent(5, 70, A)];
            assert!(c.heard(70, 0));
            assert_eq!((0..=end).step_by(250).find(|ms| c.wait(&d, *ms).1 == [70]), Some(end));
        }
    }

    #[test]
    fn a_delegation_that_the_leader_has_not_heard_of_may_have_begun_just_now() {
        let mut c = leader();
        let (d, late) = ([lent(5, 70, A)], 10 * REVOKE_AFTER_MS);
        assert_eq!(asked(&mut c, &d, late), [5]);
        assert_eq!(asked(&mut c, &d, late + REVOKE_AFTER_MS - 1), [5]);
        assert_eq!(c.wait(&d, late + REVOKE_AFTER_MS).1, [70]);
    }

    #[test]
    fn silence_counts_from_the_first_notice_and_not_while_the_leader_is_deaf() {
        let (mut c, d, pause) = (leader(), [lent(5, 70, A)], 100 * REVOKE_AFTER_MS);
        c.notice(&[70], 0);
        c.notice(&[70], 4_000);
        c.excuse(pause, 4_000 + pause);
        assert_eq!(asked(&mut c, &d, pause + REVOKE_AFTER_MS - 1), [5]);
        assert_eq!(c.wait(&d, pause + REVOKE_AFTER_MS).1, [70]);
    }

    #[test]
    fn another_term_begins_with_patience() {
        let mut c = leader();
        let d = [lent(5, 70, A)];
        assert!(c.heard(70, 0));
        assert_eq!(c.wait(&d, REVOKE_AFTER_MS).1, [70]);
        c.enter(1, REVOKE_AFTER_MS);
        assert!(!c.heard(70, REVOKE_AFTER_MS), "the same term");
        let begun = REVOKE_AFTER_MS + 100;
        c.enter(3, begun);
        assert_eq!(asked(&mut c, &d, begun + REVOKE_AFTER_MS - 1), [5], "the leader of term 2 may have heard of it");
        assert_eq!(c.wait(&d, begun + REVOKE_AFTER_MS).1, [70]);
    }

    #[test]
    fn a_full_table_costs_questions_and_time_and_revokes_nothing_early() {
        let mut c = leader();
        let dead = [lent(5, 1, A)];
        for delegation in 1..2 * CALL_BACKS_MAX as u64 {
            assert!(c.heard(delegation, 0));
        }
        assert!(c.heard.len() <= CALL_BACKS_MAX);
        assert_eq!(asked(&mut c, &dead, REVOKE_AFTER_MS), [5], "it was forgotten");
        assert_eq!(c.wait(&dead, 2 * REVOKE_AFTER_MS).1, [1]);
    }
}
