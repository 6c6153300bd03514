//! The delegation of this mount in one partition: what the client knows of its directories, and the write-behind
//! operations that the partition has not applied yet.
//!
//! Nothing here sends an RPC or waits. One lock guards all of it, and is held for some microseconds.

mod ahead;
mod batches;
mod listing;

use super::{
    names,
    policy::{IDLE_MS, idle},
    stamps::WriteBehindClock,
};
use fusefs_meta_state::{PartitionConfig, Shadow};
use fusefs_types::{
    Attr, Ino, SessionId,
    ids::OpId,
    limits,
    ops::{Delegated, Read, ReadReply, Write},
    stream::Recall,
    write_behind::{WriteBehindBatch, WriteBehindBody, WriteBehindOp},
};
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

/// Bytes of the operations in one batch. A command has more than these.
const BATCH_BYTES_MAX: usize = limits::COMMAND_BYTES_MAX / 4 * 3;
/// Operations are gathered for so long, unless a call waits for them.
const GATHER_MS: u64 = 20;
/// While the partition takes nothing for longer, nothing more is acknowledged locally: a power cut would lose it all.
const LATE_MS: u64 = 500;
/// How long a removal waits for what was made before it in other partitions.
pub(super) const HELD_MS: u64 = 1_000;
/// When a directory is recalled, those below it are returned, too, if they have been idle for so long: the caller is
/// about to walk down.
const IDLE_BELOW_MS: u64 = 1_000;
/// Directories that are requested from a partition at a time, also ahead of need. The requests share raft entries.
const ASKING_MAX: usize = 8 * (limits::DELEGATE_EMPTY_MAX + 1);
/// Between two looks for idle directories.
const LOOK_MS: u64 = 10_000;

/// A moment: milliseconds since the mount began, for pauses, and CLOCK_BOOTTIME, which goes on during suspend, for what
/// a leader counts, too.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Now {
    pub ms: u64,
    pub boot_ns: u64,
}

/// A directory that this mount has for itself.
#[derive(Default)]
struct DelegatedDir {
    parent: Ino,
    /// Last change.
    used_ms: u64,
    /// Write-behind changes that were made in it.
    write_behind: u32,
    /// Its names are being read. The version is that of the grant.
    listing: Option<u64>,
    /// Names that were read.
    listed: usize,
    /// The partition is being told that others may have it.
    returning: bool,
    /// Cookie up to which its subdirectories were asked for ahead of need. None: rmdir has lacked none of them yet.
    ahead: Option<u64>,
}

/// An operation that the partition has not applied yet, as far as known.
pub(super) struct PendingOp {
    pub sequence: u64,
    pub op: WriteBehindOp,
    /// Of whom it was asked and its record in the journal. None: a directory is returned. That has no record, so
    /// nothing is recorded behind it before it is applied.
    pub record: Option<(OpId, u64)>,
    pub bytes: usize,
    pub since_ms: u64,
    /// Number among the operations of all partitions.
    pub order: u64,
    /// Inodes that are not as they were.
    pub touched: Vec<Ino>,
}

impl PendingOp {
    fn write(&self) -> Option<&Write> {
        match &self.op.body {
            WriteBehindBody::Write(write) => Some(write),
            WriteBehindBody::Return(_) => None,
        }
    }
    /// The file that it makes and opens.
    pub(super) fn file(&self) -> Option<Ino> {
        self.write().filter(|write| write.creates_file()).map(|_| self.op.makes)
    }
    fn removes(&self) -> bool {
        self.write().is_some_and(names::removes)
    }
    fn makes(&self) -> bool {
        self.write().is_some_and(names::makes)
    }
}

/// Orders of the last pending operations on an inode, 0 = none.
#[derive(Clone, Copy, Default)]
struct LastOps {
    any: u64,
    /// With bytes.
    bytes: u64,
}

/// A batch on its way.
pub(super) struct SentBatch {
    pub batch: WriteBehindBatch,
    /// Files that the leader has to know as open.
    pub opened: Vec<Ino>,
    pub at: Now,
}

/// What is to be sent.
pub(super) enum NextBatch {
    Due(WriteBehindBatch),
    /// Its first operation waits for other partitions: for what was made there up to this order number.
    Held(u64),
    /// Look again at this time, in ms.
    At(u64),
    Nothing,
}

/// What a reply of the partition has changed.
#[derive(Default)]
pub(super) struct Outcome {
    /// Records of operations that are applied.
    pub applied: Vec<u64>,
    /// Operations that will never be.
    pub lost: Vec<PendingOp>,
    /// Inodes of which applications were told something else than the partition has.
    pub differs: Vec<Ino>,
    /// Ask for nothing for a time.
    pub tight: bool,
    /// See [`fusefs_types::write_behind::WriteBehindReply::closed`].
    pub closed: bool,
    /// For how long a transaction has been in the way of the next operation.
    pub stuck_ms: u64,
}

/// See the module.
#[derive(Default)]
pub(super) struct DelegationState {
    /// Number of the delegation, 0 = there is none.
    pub number: u64,
    /// None while nothing is served locally.
    pub shadow: Option<Shadow>,
    pub clock: WriteBehindClock,
    dirs: BTreeMap<Ino, DelegatedDir>,
    pending: VecDeque<PendingOp>,
    /// Place of the next operation.
    next: u64,
    bytes: usize,
    touched: HashMap<Ino, LastOps>,
    /// Order of the last operation on a file that may have names elsewhere.
    linked: u64,
    /// Orders of pending operations for which removals elsewhere wait.
    makers: VecDeque<u64>,
    /// Files whose names a flag keeps, as the partition has said while names were being read.
    kept: BTreeMap<Ino, Attr>,
    /// The partition is being asked for these directories.
    asking: BTreeSet<Ino>,
    /// The delegation that was to take them has ended meanwhile.
    asked_in_vain: bool,
    /// Pending returns.
    returns: usize,
    /// All directories are returned with what is pending, and the delegation ends.
    ending: bool,
    /// Write-behind operations of earlier client processes, by delegation. They come first, and calls wait.
    earlier: VecDeque<(u64, VecDeque<PendingOp>)>,
    recovering: bool,
    /// The shadow is believed until then, on CLOCK_BOOTTIME.
    trusted_ns: u64,
    /// A call waits for that.
    renew: bool,
    /// The sender will look again within the time for gathering, so a new operation need not wake it.
    is_watched: bool,
    /// The batch on its way.
    sent_ms: Option<u64>,
    /// The last batch that got a reply.
    heard_ms: u64,
    held_ms: Option<u64>,
    /// Order of the first pending operation that must not be sent.
    abandoned: Option<u64>,
    /// Since when the next operation waits for a transaction.
    stuck_ms: Option<u64>,
    looked_ms: u64,
    /// The last change or grant.
    used_ms: u64,
}

impl DelegationState {
    /// What earlier client processes have left: operations by delegation, in order.
    pub(super) fn recovering(earlier: VecDeque<(u64, VecDeque<PendingOp>)>) -> DelegationState {
        let mut state = DelegationState { earlier, recovering: true, ..DelegationState::default() };
        state.restart();
        state
    }

    /// Begins anew: with the next delegation of an earlier process, or without any.
    fn restart(&mut self) {
        self.asked_in_vain |= !self.asking.is_empty();
        (self.number, self.next, self.bytes, self.stuck_ms) = (0, 1, 0, None);
        (self.shadow, self.ending, self.returns, self.renew, self.trusted_ns) = (None, false, 0, false, 0);
        self.dirs.clear();
        self.touched.clear();
        self.makers.clear();
        match self.earlier.pop_front() {
            None => (self.recovering, self.abandoned) = (false, None),
            Some((number, ops)) => {
                (self.number, self.ending) = (number, true);
                ops.into_iter().for_each(|op| self.enter(op));
            }
        }
    }

    /// Whether the partition has yet to receive write-behind operations of earlier client processes.
    pub(super) fn is_recovering(&self) -> bool {
        self.recovering
    }

    /// Pending operations and their bytes.
    pub(super) fn load(&self) -> (usize, usize) {
        (self.pending.len(), self.bytes)
    }

    /// Order of the oldest pending operation for which removals elsewhere wait, `u64::MAX` = there is none.
    pub(super) fn oldest_maker(&self) -> u64 {
        self.makers.front().copied().unwrap_or(u64::MAX)
    }

    /// Memory for the delegated directories, in bytes.
    pub(super) fn memory(&self) -> u64 {
        self.shadow.as_ref().map_or(0, Shadow::memory)
    }

    /// Whether the names of this directory are changed here.
    pub(super) fn has(&self, dir: Ino) -> bool {
        self.dirs.contains_key(&dir)
    }

    /// Whether operations on this directory wait, because it comes or goes.
    pub(super) fn is_moving(&self, dir: Ino) -> bool {
        let moves = |dir: &DelegatedDir| dir.returning || dir.listing.is_some() || self.ending;
        self.asking.contains(&dir) || self.dirs.get(&dir).is_some_and(moves)
    }

    /// Attributes of an inode in the shadow.
    pub(super) fn attr(&self, session: SessionId, ino: Ino) -> Option<Attr> {
        match self.shadow.as_ref()?.read(session, &Read::GetAttr { ino })? {
            Ok(ReadReply::Attr(attr)) => Some(attr),
            _ => None,
        }
    }

    /// Records the attributes in the partition's reply to a change of a file.
    pub(super) fn learn(&mut self, attr: &Attr) {
        if let Some(shadow) = &mut self.shadow {
            shadow.learn(attr);
        }
    }

    /// Whether the shadow is true now. If not, the partition is asked at once.
    pub(super) fn is_trusted(&mut self, now: Now) -> bool {
        let trusted = now.boot_ns < self.trusted_ns;
        self.renew |= !trusted;
        trusted
    }

    /// Whether a change may be acknowledged locally now.
    pub(super) fn may_write_behind(&mut self, now: Now) -> bool {
        let is_late = |since: Option<u64>| since.is_some_and(|at| now.ms >= at.saturating_add(LATE_MS));
        let late = is_late(self.sent_ms) || is_late(self.stuck_ms);
        self.is_trusted(now) && !late && !self.ending && self.returns == 0
    }

    /// Place of the next operation.
    pub(super) fn next_sequence(&self) -> u64 {
        self.next
    }

    /// The journal has the operation that the shadow has executed last.
    pub(super) fn confirm(&mut self) {
        // A shadow that lacks a recorded operation must serve nothing more.
        if self.shadow.as_mut().is_some_and(|shadow| !shadow.confirm()) {
            self.end();
        }
    }

    /// The journal does not get that operation.
    pub(super) fn take_back(&mut self) {
        if let Some(shadow) = &mut self.shadow {
            shadow.take_back();
        }
    }

    /// Takes a write-behind operation. Its directories have been used.
    pub(super) fn push(&mut self, op: PendingOp) {
        self.used_ms = op.since_ms;
        for ino in op.write().map(names::directories).unwrap_or_default() {
            if let Some(dir) = self.dirs.get_mut(&ino) {
                (dir.used_ms, dir.write_behind) = (op.since_ms, dir.write_behind.saturating_add(1));
            }
        }
        self.enter(op);
    }

    fn enter(&mut self, op: PendingOp) {
        let writes_bytes = op.write().is_some_and(names::writes_bytes);
        for ino in &op.touched {
            let last = self.touched.entry(*ino).or_default();
            last.any = op.order;
            if writes_bytes {
                last.bytes = op.order;
            }
        }
        if op.makes() {
            self.makers.push_back(op.order);
        }
        self.next = op.sequence.saturating_add(1);
        self.bytes += op.bytes;
        self.pending.push_back(op);
    }

    /// Whether the sender has to look at what is pending: it looks by itself after the time for gathering.
    pub(super) fn is_news(&self) -> bool {
        let full = self.pending.len() == limits::WRITE_BEHIND_OPS_MAX || self.bytes >= BATCH_BYTES_MAX;
        full || (self.pending.len() == 1 && !self.is_watched)
    }

    /// A directory was made here: it is delegated from birth.
    pub(super) fn born(&mut self, dir: Ino, parent: Ino, now: Now) {
        self.used_ms = now.ms;
        self.dirs.insert(dir, DelegatedDir { parent, used_ms: now.ms, ..DelegatedDir::default() });
    }

    /// A directory was removed here.
    pub(super) fn gone(&mut self, dir: Ino) {
        self.dirs.remove(&dir);
    }

    /// Order of the last pending operation of all, of those on an inode, or of those that have brought bytes for it. 0
    /// = there is none.
    pub(super) fn last_order(&self) -> u64 {
        self.pending.back().map_or(0, |op| op.order)
    }

    /// See [`DelegationState::last_order`].
    pub(super) fn last_order_of(&self, ino: Ino) -> u64 {
        self.touched.get(&ino).map_or(0, |last| last.any)
    }

    /// See [`DelegationState::last_order`].
    pub(super) fn last_bytes_of(&self, ino: Ino) -> u64 {
        self.touched.get(&ino).map_or(0, |last| last.bytes)
    }

    /// Whether everything up to this order number is applied, or lost.
    pub(super) fn is_applied(&self, order: u64) -> bool {
        !self.recovering && self.pending.front().is_none_or(|op| op.order > order)
    }

    /// Whether nothing is delegated or pending.
    pub(super) fn is_over(&self) -> bool {
        self.number == 0 && !self.recovering
    }
}

/// Asking and returning.
impl DelegationState {
    /// The partition will be asked for this directory. None: not now. Else the delegation that it is to join, 0 = a new
    /// one.
    pub(super) fn begin_asking(&mut self, dir: Ino) -> Option<u64> {
        // It may have been removed here, and the partition would give what is about to go.
        let is_pending = self.last_order_of(dir) > 0;
        // Concurrent requests are for one delegation, which the mount has already.
        let most = if self.number == 0 || self.asked_in_vain { 1 } else { ASKING_MAX };
        if self.asking.len() >= most || self.ending || self.recovering || is_pending || !self.asking.insert(dir) {
            return None;
        }
        self.asked_in_vain = false;
        Some(self.number)
    }

    /// The partition has not given the directory.
    pub(super) fn refused(&mut self, dir: Ino) {
        self.asking.remove(&dir);
        self.renew |= self.number != 0; // perhaps it has ended
    }

    /// The partition has granted the directory. `sent` is the time of the request. Nothing is served locally in the
    /// directory before all of its names are known. Returns false if they need not be read any more.
    pub(super) fn given(
        &mut self,
        (config, session): (PartitionConfig, SessionId),
        given: &Delegated,
        (sent, now): (Now, Now),
    ) -> bool {
        self.asking.remove(&given.attr.ino);
        if self.asked_in_vain && self.number != given.delegation {
            return false; // it was given to a delegation that has ended, so it is free
        }
        if self.number == 0 {
            (self.number, self.next) = (given.delegation, given.watermark.saturating_add(1));
        }
        self.trusted_ns = self.trusted_ns.max(trust_from(sent));
        self.heard_ms = self.heard_ms.max(sent.ms);
        self.born(given.attr.ino, given.attr.parent, now);
        if self.ending {
            return false;
        }
        let shadow = self.shadow.get_or_insert_with(|| Shadow::new(config, session, given));
        shadow.numbers(&given.numbers);
        self.begin_listing(&given.attr);
        true
    }

    /// Returns these directories, as far as they are delegated, with what is pending.
    pub(super) fn give_back(&mut self, dirs: &[Ino], now: Now, order: impl FnMut() -> u64) {
        let is_here = |dir: &&Ino| self.dirs.get(*dir).is_some_and(|dir| !dir.returning);
        let here: BTreeSet<Ino> = dirs.iter().filter(is_here).copied().collect();
        if self.ending || here.is_empty() {
            return;
        }
        // With the end of the delegation, a request for one more directory would be in vain.
        if here.len() == self.dirs.len() && self.asking.is_empty() {
            return self.end();
        }
        self.return_each(here, now, order);
    }

    /// Returns all directories if nothing has changed for `idle_ms`: then a pause of this mount delays no other one.
    pub(super) fn rest(&mut self, idle_ms: u64, now: Now, order: impl FnMut() -> u64) {
        let quiet_ms = now.ms.saturating_sub(self.used_ms);
        if self.ending || quiet_ms < idle_ms || !self.pending.is_empty() || !self.asking.is_empty() || self.lists() {
            return;
        }
        // An end wastes the reserved inode numbers, and `inode32` has few. So the next burst continues the delegation.
        if quiet_ms >= IDLE_MS || self.dirs.len() > limits::WRITE_BEHIND_OPS_MAX {
            return self.end();
        }
        self.return_each(self.dirs.keys().copied().collect(), now, order);
    }

    fn return_each(&mut self, dirs: BTreeSet<Ino>, now: Now, mut order: impl FnMut() -> u64) {
        if dirs.iter().any(|dir| self.is_large(*dir)) {
            return self.end();
        }
        for ino in dirs {
            if let Some(dir) = self.dirs.get_mut(&ino) {
                dir.returning = true;
            }
            if let Some(shadow) = &mut self.shadow {
                shadow.forget(ino);
            }
            let body = WriteBehindBody::Return(ino);
            let op = WriteBehindOp { told: self.clock.last(), makes: Ino(0), print: 0, found: Vec::new(), body };
            let (sequence, since_ms, order) = (self.next, now.ms, order());
            self.enter(PendingOp { sequence, op, record: None, bytes: 0, since_ms, order, touched: vec![ino] });
            self.returns += 1;
        }
    }

    /// Returns everything: the delegation ends behind what is pending.
    pub(super) fn end(&mut self) {
        self.ending = self.number != 0;
        self.shadow = None;
    }

    /// Other sessions wait for directories.
    pub(super) fn recalled(&mut self, asked: &Recall, now: Now, order: impl FnMut() -> u64) {
        if asked.delegation != self.number {
            // An earlier client process had it, and has left nothing. One that is being given is asked for again.
            if self.is_over() && self.asking.is_empty() {
                (self.number, self.next, self.ending) = (asked.delegation, 1, true);
            }
            return;
        }
        if asked.all {
            return self.end();
        }
        let mut wanted: BTreeSet<Ino> = asked.dirs.iter().copied().collect();
        // This mount does not know that it has a directory if the reply to its request was lost. It returns it,
        // too, or the leader would recall it for ever.
        for dir in wanted.iter().filter(|dir| !self.asking.contains(*dir)) {
            self.dirs.entry(*dir).or_insert(DelegatedDir { used_ms: now.ms, ..DelegatedDir::default() });
        }
        // What is below a directory was mostly made later, and has a higher number.
        for (ino, dir) in &self.dirs {
            if wanted.contains(&dir.parent) && now.ms >= dir.used_ms.saturating_add(IDLE_BELOW_MS) {
                wanted.insert(*ino);
            }
        }
        let wanted: Vec<Ino> = wanted.into_iter().collect();
        self.give_back(&wanted, now, order);
    }

    /// Returns what is idle. `crowded`: the directories of this mount take too much memory. The result is
    /// what was returned.
    pub(super) fn tidy(&mut self, crowded: bool, now: Now, order: impl FnMut() -> u64) -> Vec<Ino> {
        if self.dirs.is_empty() || self.returns > 0 || !(crowded || now.ms >= self.looked_ms.saturating_add(LOOK_MS)) {
            return Vec::new();
        }
        self.looked_ms = now.ms;
        let used_ms = |dir: &DelegatedDir| if dir.listing.is_some() { now.ms } else { dir.used_ms };
        let idle = idle(self.dirs.iter().map(|(ino, dir)| (*ino, used_ms(dir))), crowded, now.ms);
        self.give_back(&idle, now, order);
        idle
    }
}

/// Until when the shadow is valid, if the leader has replied to something that was sent at this time. The leader gives
/// the directories to others later than that.
fn trust_from(sent: Now) -> u64 {
    sent.boot_ns.saturating_add(limits::SHADOW_TRUST_MS * 1_000_000)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use fusefs_meta_state::record::Inode;
    use fusefs_types::{
        FileKind, Hlc, Incarnation, Name, PartitionId, Token, VolumeId,
        attr::inode_flags::IMMUTABLE,
        name::{cookie, name_hash},
        ops::{Create, DirEntry, NewNode, Unlink},
        write_behind::{DelegationEnd, WriteBehindReply},
    };

    const WHO: (SessionId, Token) = (SessionId(7), Token { attach: 0, incarnation: Incarnation(1) });
    const DIR: Ino = Ino(10);

    fn at(ms: u64) -> Now {
        Now { ms, boot_ns: ms * 1_000_000 }
    }

    fn make() -> Write {
        let (parent, name, node) = (DIR, Name::new("f").unwrap(), NewNode::File);
        Write::Create(Create { parent, name, node, mode: 0o644, masked: 0, uid: 0, gid: 0, exclusive: true })
    }

    fn remove() -> Write {
        Write::Unlink(Unlink { parent: DIR, name: Name::new("f").unwrap(), directory: false })
    }

    /// An operation whose place, order and record are the same number.
    fn pending(number: u64, write: Write) -> PendingOp {
        let op = WriteBehindOp {
            told: Hlc(number),
            makes: Ino(0),
            print: 0,
            found: Vec::new(),
            body: WriteBehindBody::Write(write),
        };
        let record = Some((OpId { number, ..OpId::default() }, number));
        PendingOp { sequence: number, op, record, bytes: 10, since_ms: 0, order: number, touched: vec![DIR] }
    }

    fn delegate(ops: impl IntoIterator<Item = Write>) -> DelegationState {
        let mut state = DelegationState { number: 5, next: 1, ..DelegationState::default() };
        (1..).zip(ops).for_each(|(number, write)| state.push(pending(number, write)));
        state
    }

    #[test]
    fn an_operation_soon_after_the_last_one_leaves_in_time_without_waking_the_sender() {
        for (idle_ms, is_news) in [(1, false), (19, false), (20, true)] {
            let mut state = DelegationState { used_ms: 100, ..delegate([]) };
            let since_ms = 100 + idle_ms;
            let next = |state: &mut DelegationState, ms| state.next_batch(WHO, (at(ms), 0), |_| false);
            next(&mut state, 100);
            let NextBatch::At(look_ms) = next(&mut state, since_ms) else { panic!("nothing is pending") };
            state.push(PendingOp { since_ms, ..pending(1, make()) });
            assert_eq!((state.is_news(), look_ms > since_ms + 20), (is_news, is_news), "after {idle_ms} ms");
            assert_eq!(places(&next(&mut state, since_ms + 20)), [1]);
        }
    }

    fn places(next: &NextBatch) -> Vec<u64> {
        match next {
            NextBatch::Due(batch) => (batch.first..).take(batch.ops.len()).collect(),
            _ => Vec::new(),
        }
    }

    fn reply(state: &mut DelegationState, watermark: u64, over: Option<DelegationEnd>) -> Outcome {
        let (session, token) = WHO;
        let batch = WriteBehindBatch { session, token, delegation: 5, first: 1, ops: Vec::new(), ends: false };
        let sent = SentBatch { batch, opened: Vec::new(), at: at(0) };
        state.replied(&sent, &WriteBehindReply { watermark, over, ..WriteBehindReply::default() }, at(0))
    }

    /// Checks: PROTOCOL 63; SEMANTICS metadata-changes.
    #[test]
    fn a_removal_comes_last() {
        let mut state = delegate([make(), make(), remove(), make()]);
        let waits = |order| order > 2; // another partition has something that was made between the second and the third
        assert_eq!(places(&state.next_batch(WHO, (at(0), 4), waits)), [1, 2]);
        reply(&mut state, 2, None);
        assert!(matches!(state.next_batch(WHO, (at(50), 4), waits), NextBatch::Held(3)));
        assert!(matches!(state.next_batch(WHO, (at(49 + HELD_MS), 4), waits), NextBatch::Held(3)));
        assert_eq!(places(&state.next_batch(WHO, (at(50 + HELD_MS), 4), waits)), [3, 4], "it does not answer");
        assert_eq!(places(&state.next_batch(WHO, (at(60), 4), |_| false)), [3, 4]);
    }

    /// Checks: PROTOCOL 61.
    #[test]
    fn no_removal_is_sent_after_another_partition_has_refused_an_earlier_change() {
        let mut state = delegate([remove(), make(), remove(), make()]);
        state.abandon_removals_after(1);
        assert_eq!(places(&state.next_batch(WHO, (at(0), 4), |_| false)), [1, 2]);
        reply(&mut state, 2, None);
        let last = state.next_batch(WHO, (at(0), 4), |_| false);
        assert!(matches!(&last, NextBatch::Due(batch) if batch.ends && batch.ops.is_empty()));
        assert_eq!(reply(&mut state, 2, Some(DelegationEnd::GivenBack)).lost.len(), 2);
        assert!(state.is_over() && state.abandoned.is_none());
    }

    #[test]
    fn a_batch_leaves_when_a_call_waits_or_after_a_moment() {
        let mut state = delegate([make()]);
        assert!(matches!(state.next_batch(WHO, (at(5), 0), |_| false), NextBatch::At(GATHER_MS)));
        assert_eq!(places(&state.next_batch(WHO, (at(5), 1), |_| false)), [1]);
        assert_eq!(places(&state.next_batch(WHO, (at(GATHER_MS), 0), |_| false)), [1]);
        let mut state = delegate((0..300).map(|_| make()));
        assert_eq!(places(&state.next_batch(WHO, (at(0), 0), |_| false)).len(), limits::WRITE_BEHIND_OPS_MAX);
    }

    /// What a record is there for ends only when the partition has applied the operation.
    /// Checks: PROTOCOL 63; SEMANTICS metadata-changes.
    #[test]
    fn nothing_behind_the_mark_counts_as_applied() {
        let mut state = delegate([make(), make(), make()]);
        let outcome = reply(&mut state, 2, None);
        assert_eq!((outcome.applied, outcome.lost.len()), (vec![1, 2], 0));
        assert!(state.is_applied(2) && !state.is_applied(3));
        let lost = reply(&mut state, 2, Some(DelegationEnd::Refused));
        assert_eq!((lost.applied.len(), lost.lost.len()), (0, 1));
        assert!(state.is_over());
        // The partition has gone back to an older state.
        let mut state = delegate([make(), make(), make()]);
        reply(&mut state, 2, None);
        assert_eq!(reply(&mut state, 1, Some(DelegationEnd::Revoked)).lost.len(), 1);
    }

    #[test]
    fn what_a_revoked_delegate_has_acknowledged_is_sent_and_nothing_more_is_acknowledged() {
        let mut state = delegate([make(), make()]);
        assert!(reply(&mut state, 1, Some(DelegationEnd::Revoked)).lost.is_empty());
        assert!(!state.may_write_behind(at(0)));
        let next = state.next_batch(WHO, (at(0), 0), |_| false);
        assert!(matches!(&next, NextBatch::Due(batch) if batch.ends && batch.first == 2));
        assert!(reply(&mut state, 2, Some(DelegationEnd::GivenBack)).lost.is_empty());
        assert!(state.is_over());
    }

    /// The reply to a request may be lost, and the leader repeats its recall until it has the directory back.
    #[test]
    fn a_directory_is_returned_that_the_mount_does_not_know_to_have() {
        let (group, other) = (PartitionId(1), Ino(11));
        let asked = Recall { group, delegation: 5, dirs: vec![other], all: false };
        let mut state = delegate([make()]);
        state.born(DIR, Ino(1), at(0));
        state.recalled(&asked, at(0), || 2);
        assert!(state.is_moving(other) && !state.is_moving(DIR) && !state.may_write_behind(at(0)));
        assert_eq!(places(&state.next_batch(WHO, (at(0), 0), |_| false)), [1, 2]);
        reply(&mut state, 2, None);
        assert!(!state.has(other) && state.has(DIR) && state.may_write_behind(at(0)));
    }

    #[test]
    fn directories_are_returned_while_the_partition_is_asked_for_one() {
        let mut state = delegate([]);
        state.born(DIR, Ino(1), at(0));
        assert_eq!(state.begin_asking(Ino(11)), Some(5));
        state.give_back(&[DIR], at(0), || 1);
        assert!(matches!(state.next_batch(WHO, (at(0), 0), |_| false), NextBatch::Due(b) if b.ops.len() == 1));
    }

    #[test]
    fn several_directories_are_asked_for_at_once_only_for_a_delegation_that_lives() {
        let mut state = DelegationState::default();
        assert_eq!((state.begin_asking(DIR), state.begin_asking(Ino(11))), (Some(0), None));
        let mut state = delegate([]);
        let asked = [11, 12, 11].map(|dir| state.begin_asking(Ino(dir)));
        assert!(asked == [Some(5), Some(5), None] && state.is_moving(Ino(12)));
        state.lose();
        state.refused(Ino(11));
        assert_eq!(state.begin_asking(DIR), None, "the other answer would count for the next delegation");
        state.refused(Ino(12));
        assert_eq!(state.begin_asking(DIR), Some(0));
    }

    /// Two delegates may ask for what the other one has.
    /// Checks: PROTOCOL 64.
    #[test]
    fn a_delegation_ends_while_the_partition_is_asked_for_one_more_directory() {
        let mut state = delegate([]);
        state.born(DIR, Ino(1), at(0));
        assert_eq!(state.begin_asking(Ino(11)), Some(5));
        state.end();
        assert!(matches!(state.next_batch(WHO, (at(0), 0), |_| false), NextBatch::Due(batch) if batch.ends));
        reply(&mut state, 0, Some(DelegationEnd::GivenBack));
        assert!(state.is_over() && state.begin_asking(DIR).is_none(), "one question at a time");
        state.refused(Ino(11));
        assert_eq!(state.begin_asking(DIR), Some(0));
    }

    /// The page was read before the flag was set, and arrives after the reply that has the flag.
    /// Checks: PROTOCOL 67.
    #[test]
    fn a_flag_that_is_told_while_names_are_read_keeps_them() {
        const KEY: [u8; 16] = [3; 16];
        let attr = |ino, kind, flags| Attr { flags, ..Inode::new(kind, 0o755, 0, 0, Hlc(5)).attr(Ino(ino)) };
        let dir = Attr { trunc_seq: 3, ..attr(DIR.0, FileKind::Directory, 0) };
        let given =
            Delegated { attr: dir, depth: 3, delegation: 5, watermark: 0, level: 7, numbers: vec![(900, 1000)] };
        let (volume, partition) = (VolumeId(1), PartitionId(1));
        let config = PartitionConfig { volume, partition, ranges: Vec::new(), hash_key: KEY };
        let mut state = DelegationState::default();
        assert!(state.given((config, WHO.0), &given, (at(0), at(0))));
        state.heed(&attr(20, FileKind::Regular, IMMUTABLE));
        let entry = |text: &'static str, ino| {
            let (name, kind, cookie) =
                (Name::new(text).unwrap(), FileKind::Regular, cookie(name_hash(&KEY, text.as_bytes()), 0));
            DirEntry { name, ino: Ino(ino), kind, cookie, attr: Some(attr(ino, kind, 0)) }
        };
        assert!(state.list((DIR, 3), &[entry("kept", 20), entry("f", 21)]));
        assert!(state.listed(&given, &Bytes::new()));
        let alone = ["kept", "f"].map(|text| {
            let write = Write::Unlink(Unlink { parent: DIR, name: Name::new(text).unwrap(), directory: false });
            state.shadow.as_ref().unwrap().reply(Hlc(9), &write).is_some()
        });
        assert_eq!(alone, [false, true]);
    }

    #[test]
    fn a_transaction_that_stays_in_the_way_is_noticed() {
        let mut state = delegate([make()]);
        let (session, token) = WHO;
        let batch = WriteBehindBatch { session, token, delegation: 5, first: 1, ops: Vec::new(), ends: false };
        let mut waited = |from, to| {
            let sent = SentBatch { batch: batch.clone(), opened: Vec::new(), at: at(from) };
            state.replied(&sent, &WriteBehindReply { waits: true, ..WriteBehindReply::default() }, at(to)).stuck_ms
        };
        assert_eq!([waited(100, 4_100), waited(4_200, 8_200)], [4_000, 8_100]);
        assert!(!state.may_write_behind(at(8_250)), "a power cut would take more and more");
        let sent = SentBatch { batch, opened: Vec::new(), at: at(8_300) };
        let done = state.replied(&sent, &WriteBehindReply { watermark: 1, ..WriteBehindReply::default() }, at(8_400));
        assert!(done.stuck_ms == 0 && state.may_write_behind(at(8_400)));
    }

    #[test]
    fn earlier_delegations_come_one_after_the_other() {
        let ops = |places: &[u64]| places.iter().map(|sequence| pending(*sequence, make())).collect();
        let mut state = DelegationState::recovering(VecDeque::from([(3, ops(&[4, 7])), (5, ops(&[1]))]));
        let next = state.next_batch(WHO, (at(0), 0), |_| false);
        assert!(matches!(&next, NextBatch::Due(b) if b.delegation == 3 && b.ops.len() == 1 && !b.ends), "a gap");
        assert_eq!(reply(&mut state, u64::MAX, None).applied, [4, 7]);
        assert!(state.is_recovering() && !state.is_applied(0));
        assert!(
            matches!(state.next_batch(WHO, (at(0), 0), |_| false), NextBatch::Due(b) if b.delegation == 5 && b.ends)
        );
        reply(&mut state, 1, Some(DelegationEnd::GivenBack));
        assert!(!state.is_recovering() && state.is_over());
    }

    /// Checks: PROTOCOL 65.
    #[test]
    fn a_shadow_is_true_for_as_long_as_the_leader_waits() {
        let mut state = delegate([]);
        reply(&mut state, 0, None);
        assert!(state.may_write_behind(at(limits::SHADOW_TRUST_MS - 1)));
        assert!(!state.may_write_behind(at(limits::SHADOW_TRUST_MS)));
        let renewal = state.next_batch(WHO, (at(limits::SHADOW_TRUST_MS), 0), |_| false);
        assert!(matches!(renewal, NextBatch::Due(batch) if batch.ops.is_empty() && !batch.ends), "a call waits");
        reply(&mut state, 0, None);
        state.sent(at(0));
        assert!(
            state.may_write_behind(at(LATE_MS - 1)) && !state.may_write_behind(at(LATE_MS)),
            "the partition does not answer"
        );
    }
}
