//! Which replicas of a disk write a checkpoint now (`docs/design/replication.md`): decisions only.
//!
//! A checkpoint may have the whole state, so it is reckoned by the size of that. It saves the time that a restart would
//! take to execute the commands behind the last one again. The host has measured that time when it executed them first.

use crate::disk::WRITTEN_PER_SECOND;
use std::{cmp::Reverse, time::Duration};

/// What the smallest one costs: a file, and two syncs.
const WRITE_MIN: Duration = Duration::from_millis(10);
/// A state up to this size is written whenever its log has the usual length.
const CHEAP_BYTES: u64 = 64 << 20;
/// Each transient byte lets the log grow by so many, up to so many times its usual length.
const TRANSIENT_TIMES: u64 = 3;
/// So many obsolete bytes are not worth a checkpoint.
const OBSOLETE_BYTES: u64 = 4 << 20;
/// Checkpoints under way on one disk: so many of any size,
const ANY_AT_ONCE: usize = 2;
/// and so many that are cheap together.
const CHEAP_AT_ONCE: usize = 8;

/// What one replica has behind its last checkpoint.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Backlog {
    /// Bytes of log.
    pub log: u64,
    /// How long it took to execute them.
    pub replay: Duration,
    /// Bytes of the state in the last checkpoint.
    pub state: u64,
    /// Bytes of the present state that will soon leave it.
    pub transient: u64,
    /// Bytes by which the last checkpoint and the applied log behind it exceed twice the present state, or by which
    /// a restart would read more than three times that state.
    pub obsolete: u64,
    /// The places of its entries take too much memory.
    pub is_pressed: bool,
    /// The disk is short of room.
    pub is_short: bool,
    /// The next checkpoint is being written.
    pub is_writing: bool,
    /// The last one is being copied to another replica, which would have to begin anew.
    pub is_copied: bool,
}

impl Backlog {
    /// What a checkpoint saves for each second that it takes, in percent.
    fn gain(&self) -> u128 {
        let write_us = WRITE_MIN.as_micros() + u128::from(self.state) * 1_000_000 / u128::from(WRITTEN_PER_SECOND);
        self.replay.as_micros() * 100 / write_us
    }

    /// About how many bytes its next checkpoint has.
    fn bytes(&self) -> u64 {
        self.state.saturating_add(self.transient)
    }

    fn pays(&self) -> bool {
        self.gain() >= 100
    }

    /// Whether this replica needs a checkpoint, whatever the others have. `usual`: bytes of log between two of them.
    /// Bytes of small files are executed quickly, so a large state waits for more of these, up to half of its size.
    /// Transient bytes are not worth writing, so any state waits until most of them have left. A state that has shrunk
    /// does not wait for more log, which may never come: its checkpoint frees more than it writes.
    pub(crate) fn is_due(&self, usual: u64) -> bool {
        let longer = if self.is_short { 0 } else { self.transient.min(usual).saturating_mul(TRANSIENT_TIMES) };
        let may_wait = self.state > CHEAP_BYTES && !self.is_short && !self.pays() && self.log < self.state / 2;
        let has_shrunk = self.obsolete > OBSOLETE_BYTES.saturating_add(longer);
        (self.log >= usual.saturating_add(longer) && !may_wait) || ((self.is_pressed || has_shrunk) && self.log > 0)
    }
}

/// Places in `all` of the replicas that begin a checkpoint now. Beside those that are due, these are the ones that gain
/// most, while a restart would execute the commands of all that gain for longer than `replay_max`.
pub(crate) fn turns(all: &[Backlog], usual: u64, replay_max: Duration) -> Vec<usize> {
    let writing = all.iter().filter(|backlog| backlog.is_writing);
    let (mut count, mut bytes) = writing.fold((0, 0), |(count, bytes), backlog| (count + 1, bytes + backlog.bytes()));
    let is_wanted = |b: &Backlog| !b.is_writing && !b.is_copied && (b.is_due(usual) || b.pays());
    let mut wanted: Vec<(usize, &Backlog)> = all.iter().enumerate().filter(|(_, b)| is_wanted(b)).collect();
    // The others do not count: what no checkpoint will save would have these written again and again.
    let mut replay: Duration = wanted.iter().map(|(_, backlog)| backlog.replay).sum();
    wanted.sort_by_key(|(_, backlog)| Reverse((backlog.is_due(usual), backlog.gain(), backlog.log)));
    let mut chosen = Vec::new();
    for (place, backlog) in wanted {
        // None passes one that has to wait: small states would keep a large one waiting for ever.
        let has_room = count < ANY_AT_ONCE || (count < CHEAP_AT_ONCE && bytes + backlog.bytes() <= CHEAP_BYTES);
        if !has_room || (replay <= replay_max && !backlog.is_due(usual)) {
            break;
        }
        (count, bytes, replay) = (count + 1, bytes + backlog.bytes(), replay.saturating_sub(backlog.replay));
        chosen.push(place);
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const USUAL: u64 = 64 * MIB;
    const REPLAY: Duration = Duration::from_secs(5);

    fn backlog(log_mib: u64, replay_ms: u64, state_mib: u64) -> Backlog {
        let replay = Duration::from_millis(replay_ms);
        Backlog { log: log_mib * MIB, replay, state: state_mib * MIB, ..Backlog::default() }
    }

    #[test]
    fn short_logs_get_checkpoints_when_all_together_take_too_long() {
        let mut all = vec![backlog(1, 100, 2); 50];
        assert!(turns(&all, USUAL, REPLAY).is_empty());
        all.extend([backlog(1, 150, 2), backlog(1, 150, 1), backlog(1, 2_000, 500)]);
        assert_eq!(turns(&all, USUAL, REPLAY), [51, 50], "those that gain most, until the rest is quick");
        assert!(turns(&[backlog(1, 9, 0); 1000], USUAL, REPLAY).is_empty(), "each would take longer than it saves");
    }

    #[test]
    fn a_large_state_waits_while_its_log_is_executed_quickly() {
        assert!(backlog(64, 0, 64).is_due(USUAL) && !backlog(63, 9_000, 1).is_due(USUAL));
        assert!(!backlog(499, 4_000, 1000).is_due(USUAL));
        assert!(backlog(500, 4_000, 1000).is_due(USUAL) && backlog(64, 5_010, 1000).is_due(USUAL));
        assert!(Backlog { is_short: true, ..backlog(64, 0, 1000) }.is_due(USUAL));
        assert!(Backlog { is_pressed: true, ..backlog(1, 0, 1000) }.is_due(USUAL));
    }

    #[test]
    fn transient_bytes_delay_a_checkpoint_within_a_bound() {
        let with = |log_mib, transient_mib: u64| Backlog { transient: transient_mib * MIB, ..backlog(log_mib, 0, 1) };
        assert!(!with(93, 10).is_due(USUAL) && with(94, 10).is_due(USUAL));
        assert!(!with(255, 250).is_due(USUAL) && with(256, 250).is_due(USUAL), "they never leave");
        assert!(Backlog { is_short: true, ..with(64, 60) }.is_due(USUAL));
        assert!(Backlog { is_pressed: true, ..with(64, 60) }.is_due(USUAL));
        let is_slow = Backlog { replay: 2 * REPLAY, ..with(64, 60) };
        assert_eq!(turns(&[with(64, 60), is_slow], USUAL, REPLAY), [1]);
    }

    #[test]
    fn a_state_that_has_shrunk_needs_no_long_log() {
        let with = |log_mib, obsolete_mib: u64| Backlog { obsolete: obsolete_mib * MIB, ..backlog(log_mib, 0, 500) };
        assert!(with(1, 5).is_due(USUAL) && !with(1, 4).is_due(USUAL));
        assert!(!with(0, 400).is_due(USUAL), "the same state would be written again");
        assert!(!Backlog { transient: 10 * MIB, ..with(1, 34) }.is_due(USUAL), "it is still shrinking");
    }

    #[test]
    fn few_checkpoints_are_written_at_once() {
        assert_eq!(turns(&[backlog(64, 0, 1); 20], USUAL, REPLAY).len(), CHEAP_AT_ONCE);
        assert_eq!(turns(&[Backlog { transient: 200 * MIB, ..backlog(256, 0, 1) }; 20], USUAL, REPLAY), [0, 1]);
        let mut large = [backlog(64, 0, 60); 20];
        assert_eq!(turns(&large, USUAL, REPLAY), [0, 1]);
        (large[0].is_writing, large[1].is_copied) = (true, true);
        assert_eq!(turns(&large, USUAL, REPLAY), [2]);
    }
}
