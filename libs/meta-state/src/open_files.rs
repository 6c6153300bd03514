//! Which sessions have which inodes open: what a leader remembers in its term (PROTOCOL 22,
//! `docs/design/metadata.md`). It is not replicated; what the leader does not know for sure, it asks the sessions.
//! Pure: the simulated cluster runs the same code.

mod kept;
mod withheld;

use crate::{
    Faults, Partition, UnclaimedFiles,
    gc::orphans::{Earlier, ORPHAN_BATCH, OrphanState},
};
use fusefs_types::{
    FsError, FsResult, Hlc, Ino, SessionId, hooks::ForTests, read_lease::KEPT_FILES_MAX, stream::NO_LIST, txn::Rest,
};
use std::collections::{BTreeMap, BTreeSet};

/// Most open files in the table, of all sessions together (about 100 bytes each). Beyond it the table forgets the
/// session with the most, and the leader asks that session about each orphan that it may hold.
pub const OPEN_FILES_MAX: usize = 1 << 20;
/// Most inodes that the log keeps for a session at rest; the next leader asks a session that holds more.
pub const REST_FILES_MAX: usize = KEPT_FILES_MAX + 4096;
/// Most inodes in one `Rest`, which has to fit a command.
const REST_INODES_MAX: usize = 64 << 10;
/// Most sessions in one `Rest`, and in one result of [`OpenFileTable::unlisted`].
const REST_SESSIONS_MAX: usize = 64;

/// What the table does not know about a session.
#[derive(Clone, Copy, Debug)]
struct UnknownOpens {
    /// When the session attached.
    since: Hlc,
    /// It may hold any inode that was made up to this stamp.
    born: Hlc,
    /// Replies with a lower order do not count: the session may have opened files since.
    order: u64,
    /// It cannot list everything that it holds: the leader asks it about each orphan.
    no_list: bool,
    /// `after` of the next query. Not 0 if the session could not serve the last one, because it was creating files
    /// whose numbers it did not know yet.
    after: u64,
}

/// A file that is being made. Its maker will have it open, and the leader learns its number only from the reply.
#[derive(Clone, Copy, Debug)]
struct UnfinishedCreate {
    session: SessionId,
    /// Highest stamp when it began.
    begun: Hlc,
    order: u64,
}

/// An inode that a session has open.
#[derive(Clone, Copy, Debug, Default)]
struct HeldInode {
    /// Order of the last open.
    order: u64,
    /// How often it was entered.
    times: u32,
    /// Its client may withhold the close (PROTOCOL 102).
    may_be_kept: bool,
}

/// Result of [`OpenFileTable::open`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Opened {
    /// The session may have had the inode open before: an orphan opens for no other session.
    pub known: bool,
    /// For [`OpenFileTable::refused`].
    pub times: u32,
    /// Set if the log may soon say that the session rests: for [`OpenFileTable::must_stir`].
    pub stir: Option<u64>,
}

/// What the leader must do about an orphan.
#[derive(Clone, Debug, PartialEq, Eq)]
enum OrphanVerdict {
    /// No session holds it, and none can open it any more: propose `FreeUnheld`.
    Free,
    /// These may hold it: ask them.
    Ask(Vec<SessionId>),
    /// Sessions may hold it whose open files are not all known: ask those of [`OpenFileTable::unknown_opens`] for their
    /// lists.
    List,
    /// Look again soon: a file is being made.
    Wait,
}

/// What a leader has to do about some orphans.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Judgement {
    /// Term of the table.
    pub term: u64,
    /// Propose `FreeUnheld`, at most [`crate::gc::orphans::ORPHAN_BATCH`].
    pub free: Vec<Ino>,
    /// Ask these sessions whether they hold these inodes.
    pub ask: BTreeMap<SessionId, Vec<Ino>>,
    /// Ask these for everything that they hold; the number is the `after` of the query.
    pub list: Vec<(SessionId, u64)>,
    /// Since when the oldest of these orphans has waited.
    pub oldest: Option<Hlc>,
    /// Orphan to go on with; None = there are no more.
    pub next: Option<Ino>,
}

/// The table of open files that a partition's leader has.
#[derive(Default)]
pub struct OpenFileTable {
    term: u64,
    /// Highest stamp of earlier terms. Of inodes that were made later, all opens are here.
    last: Hlc,
    learned: bool,
    /// By session.
    open: BTreeMap<SessionId, BTreeMap<Ino, HeldInode>>,
    by_ino: BTreeSet<(Ino, SessionId)>,
    unknown_opens: BTreeMap<SessionId, UnknownOpens>,
    /// Inodes that a session does not hold, as it said, although it cannot list what it holds.
    denied: BTreeSet<(Ino, SessionId)>,
    creates: BTreeMap<u64, UnfinishedCreate>,
    /// Orphans that are being freed.
    doomed: BTreeSet<Ino>,
    /// Imported files whose refresh is being logged.
    withheld: BTreeSet<Ino>,
    unclaimed: UnclaimedFiles,
    /// Sessions that opened something since the last [`OpenFileTable::rest`].
    active: BTreeSet<SessionId>,
    /// Sessions that have opened something and do not rest.
    awake: BTreeSet<SessionId>,
    /// Sessions for which `Rest` was proposed, with its number, while the outcome is not known.
    resting: BTreeMap<SessionId, u64>,
    /// Numbers given in this term.
    count: u64,
    faults: ForTests<Faults>,
}

impl OpenFileTable {
    /// Injects bugs, for tests of the tests.
    pub fn inject(&mut self, faults: Faults) {
        self.faults = faults.into();
    }
    /// Enters a term; the table of another term is dropped. `last` = highest stamp applied, which is of earlier terms.
    pub fn enter(&mut self, term: u64, last: Hlc) {
        if self.term != term {
            *self = OpenFileTable { term, last, faults: self.faults, ..OpenFileTable::default() };
        }
    }
    /// Takes what the log says about the sessions of earlier terms.
    fn learn(&mut self, sessions: Vec<Earlier>) {
        self.learned = true;
        for Earlier { session, since, held } in sessions {
            match held {
                Some((inos, order)) => {
                    for ino in inos {
                        self.insert(session, ino, order);
                        self.note_kept(session, ino);
                    }
                }
                None if self.faults.forgetful => {}
                None => {
                    let old = UnknownOpens { since, born: self.last, order: 0, no_list: false, after: 0 };
                    // A session that is here already may hold more than that: see `lose`.
                    self.unknown_opens.entry(session).or_insert(old);
                }
            }
        }
    }

    fn next(&mut self) -> u64 {
        self.count += 1;
        (self.term << 32) | self.count
    }
    fn insert(&mut self, session: SessionId, ino: Ino, order: u64) -> u32 {
        let entry = self.open.entry(session).or_default().entry(ino).or_default();
        *entry = HeldInode { order: order.max(entry.order), times: entry.times.wrapping_add(1), ..*entry };
        let times = entry.times;
        self.by_ino.insert((ino, session));
        if self.by_ino.len() > OPEN_FILES_MAX
            && let Some(most) = self.open.iter().max_by_key(|(_, inos)| inos.len()).map(|(id, _)| *id)
        {
            let order = self.last_order(most);
            self.drop_open(most);
            self.lose(most, order, true);
        }
        times
    }
    /// Highest order of what the session has open. Orders of different sessions do not compare.
    fn last_order(&self, session: SessionId) -> u64 {
        self.open.get(&session).and_then(|inos| inos.values().map(|open| open.order).max()).unwrap_or(0)
    }
    fn drop_open(&mut self, session: SessionId) {
        for ino in self.open.remove(&session).unwrap_or_default().into_keys() {
            self.by_ino.remove(&(ino, session));
        }
    }
    /// From now on the session may hold anything, until it reports what it holds.
    fn lose(&mut self, session: SessionId, order: u64, no_list: bool) {
        let lost = UnknownOpens { since: Hlc(0), born: Hlc(u64::MAX), order, no_list, after: 0 };
        let unknown_opens = self.unknown_opens.entry(session).or_insert(lost);
        let order = order.max(unknown_opens.order);
        *unknown_opens = UnknownOpens { order, no_list: no_list || unknown_opens.no_list, ..lost };
        self.denied.retain(|(_, id)| *id != session);
    }
    fn stirs(&mut self, session: SessionId) -> Option<u64> {
        self.active.insert(session);
        self.awake.insert(session);
        self.resting.contains_key(&session).then(|| self.next())
    }

    /// A session attached before it opened anything. Once it rests, the log shall say that it holds nothing.
    pub fn attached(&mut self, session: SessionId) {
        self.awake.insert(session);
    }

    /// A session opens an inode. The leader must call this before it reads the state, so that an unlink decided later
    /// sees the open. Errors: NotFound for an orphan that is being freed, Conflict for a withheld file.
    pub fn open(&mut self, session: SessionId, ino: Ino, order: u64) -> FsResult<Opened> {
        if self.doomed.contains(&ino) {
            return Err(FsError::NotFound);
        }
        if self.withheld.contains(&ino) {
            return Err(FsError::Conflict);
        }
        let known = self.by_ino.contains(&(ino, session)) || self.unknown_opens.contains_key(&session) || !self.learned;
        let times = self.insert(session, ino, order);
        Ok(Opened { known, times, stir: self.stirs(session) })
    }
    /// An open that was entered here failed: its entry goes, unless the session has opened the inode again since.
    pub fn refused(&mut self, session: SessionId, ino: Ino, order: u64, times: u32) {
        let entry = self.open.get(&session).and_then(|inos| inos.get(&ino));
        if entry.is_some_and(|open| open.times == times) {
            self.close(session, &[ino], order);
        }
    }
    /// The session has closed these inodes, or says that it does not have them open. An open with a higher order stays.
    pub fn close(&mut self, session: SessionId, inos: &[Ino], order: u64) {
        let Some(open) = self.open.get_mut(&session) else { return };
        for ino in inos {
            if open.get(ino).is_some_and(|open| open.order <= order || self.faults.late_closes) {
                if open.remove(ino).is_some_and(|held| held.may_be_kept) {
                    self.awake.insert(session); // or the next leader would find it in the last `Rest`
                }
                self.by_ino.remove(&(*ino, session));
            }
        }
        if open.is_empty() {
            self.open.remove(&session);
        }
    }
    /// A session is about to make a file, whose number is not known until [`OpenFileTable::created`]; `last` = highest
    /// stamp applied. Returns the number of the create, and the same as [`Opened::stir`].
    pub fn creating(&mut self, session: SessionId, last: Hlc, order: u64) -> (u64, Option<u64>) {
        let create = self.next();
        self.creates.insert(create, UnfinishedCreate { session, begun: last, order });
        (create, self.stirs(session))
    }
    /// A create ended: with the inode, which its maker has open now, or with None. After an `unknown` outcome the
    /// session may hold anything.
    pub fn created(&mut self, create: u64, ino: Option<Ino>, unknown: bool) {
        let Some(UnfinishedCreate { session, order, .. }) = self.creates.remove(&create) else { return };
        if let Some(ino) = ino {
            self.insert(session, ino, order);
        }
        if unknown {
            self.lose(session, order, false);
        }
    }
    /// The session ended.
    pub fn end(&mut self, session: SessionId) {
        self.drop_open(session);
        self.unknown_opens.remove(&session);
        self.denied.retain(|(_, id)| *id != session);
        self.resting.remove(&session);
        self.awake.remove(&session);
    }

    /// A session has replied about some inodes: `not_held` are not open there.
    pub fn replied(&mut self, session: SessionId, not_held: &[Ino], order: u64) {
        self.close(session, not_held, order);
        if self.unknown_opens.get(&session).is_some_and(|b| b.no_list && order >= b.order) {
            self.denied.extend(not_held.iter().map(|ino| (*ino, session)));
        }
    }
    /// A session listed everything that it holds here.
    pub fn listed(&mut self, session: SessionId, inos: &[Ino], order: u64) {
        if self.unknown_opens.get(&session).is_some_and(|b| order >= b.order) {
            self.unknown_opens.remove(&session);
            self.denied.retain(|(_, id)| *id != session);
            self.awake.insert(session);
            for ino in inos {
                self.insert(session, *ino, order);
                self.note_kept(session, *ino);
            }
        }
    }
    /// A session cannot list everything now. The next query has this `doubt` as its `after`; [`NO_LIST`] means that the
    /// session never can.
    pub fn not_listed(&mut self, session: SessionId, doubt: u64) {
        if let Some(unknown_opens) = self.unknown_opens.get_mut(&session) {
            (unknown_opens.no_list, unknown_opens.after) = (doubt == NO_LIST, doubt);
        }
    }
    fn unknown_opens(&self) -> impl Iterator<Item = (SessionId, u64)> {
        self.unknown_opens.iter().filter(|(_, b)| !b.no_list).map(|(id, b)| (*id, b.after))
    }
    /// Some sessions to ask for what they hold, with the `after` of the query.
    pub fn unlisted(&self) -> Vec<(SessionId, u64)> {
        self.unknown_opens().take(REST_SESSIONS_MAX).collect()
    }

    /// Sessions that are known to have files open.
    pub fn sessions(&self) -> Vec<SessionId> {
        self.open.keys().copied().collect()
    }

    /// Judges orphans from `from` on, at most `looks`.
    pub fn look(&mut self, p: &Partition, from: Ino, looks: usize) -> Judgement {
        if !self.learned {
            self.learn(p.earlier_sessions(self.last));
        }
        let (orphans, next) = p.list_orphans(from, looks);
        let mut out = Judgement { term: self.term, next, ..Judgement::default() };
        let (mut list, mut unclaimed) = (false, BTreeSet::new());
        for orphan in &orphans {
            out.oldest = Some(out.oldest.map_or(orphan.since, |oldest| oldest.min(orphan.since)));
            let verdict = self.judge(orphan);
            unclaimed.extend(self.is_unclaimed(orphan.ino, &verdict).then_some(orphan.ino));
            match verdict {
                OrphanVerdict::Free => out.free.push(orphan.ino),
                OrphanVerdict::Ask(sessions) => {
                    sessions.into_iter().for_each(|id| out.ask.entry(id).or_default().push(orphan.ino));
                }
                OrphanVerdict::List => list = true,
                OrphanVerdict::Wait => {}
            }
            if out.free.len() >= ORPHAN_BATCH {
                out.next = Some(Ino(orphan.ino.0 + 1));
                break;
            }
        }
        self.unclaimed.replace(p, (from, out.next), &unclaimed);
        // The end of a session may overtake the reply to its last request.
        let ended = |id: &SessionId| p.session_token(*id).is_err();
        let gone: Vec<SessionId> =
            out.ask.keys().chain(self.unknown_opens.keys().filter(|_| list)).copied().filter(ended).collect();
        for id in gone {
            self.end(id);
            out.ask.remove(&id);
        }
        out.list = if list { self.unknown_opens().collect() } else { Vec::new() };
        out
    }

    /// Judges an orphan. After [`OrphanVerdict::Free`] it opens for no session, until [`OpenFileTable::freed`]. The
    /// cost does not grow with the sessions whose open files are known.
    fn judge(&mut self, orphan: &OrphanState) -> OrphanVerdict {
        if self.creates.first_key_value().is_some_and(|(_, create)| create.begun < orphan.since) {
            return OrphanVerdict::Wait; // that create may make this file, or find it
        }
        let mut ask: Vec<SessionId> =
            self.by_ino.range((orphan.ino, SessionId(0))..).take_while(|k| k.0 == orphan.ino).map(|k| k.1).collect();
        if ask.is_empty() {
            let mine = |id: SessionId| orphan.maker.is_none_or(|maker| maker == id);
            let may = |id: SessionId, b: &UnknownOpens| b.born >= orphan.born && b.since < orphan.since && mine(id);
            for (id, unknown_opens) in self.unknown_opens.iter().filter(|(id, b)| may(**id, b)) {
                if !unknown_opens.no_list {
                    return OrphanVerdict::List;
                }
                if !self.denied.contains(&(orphan.ino, *id)) {
                    ask.push(*id);
                }
            }
        }
        if !ask.is_empty() {
            return OrphanVerdict::Ask(ask);
        }
        self.doomed.insert(orphan.ino);
        OrphanVerdict::Free
    }
    /// `FreeUnheld` was applied: these inodes are gone, or have a name again.
    pub fn freed(&mut self, inos: &[Ino]) {
        for ino in inos {
            self.doomed.remove(ino);
            self.unclaimed.remove(*ino);
            let denied = self.denied.range((*ino, SessionId(0))..).take_while(|k| k.0 == *ino);
            for key in denied.copied().collect::<Vec<_>>() {
                self.denied.remove(&key);
            }
        }
    }

    /// Sessions that have opened nothing since the last call, and what they hold. The leader calls this now and then,
    /// and proposes the result as `Rest`.
    pub fn rest(&mut self, p: &Partition) -> Vec<Rest> {
        if !self.learned {
            return Vec::new();
        }
        // The log ignores a `Rest` of a session that is not attached, also the one that ends a rest. The list could
        // then come behind both the end and the attachment, and would count.
        self.awake.retain(|id| p.session_token(*id).is_ok() || self.faults.rests_unattached);
        let active = std::mem::take(&mut self.active);
        let making: BTreeSet<SessionId> = self.creates.values().map(|b| b.session).collect();
        let held = |id: &SessionId| self.open.get(id).map_or(0, BTreeMap::len);
        let quiet =
            |id: &&SessionId| !active.contains(id) && !making.contains(id) && !self.unknown_opens.contains_key(id);
        let due = self.awake.iter().filter(quiet).filter(|id| held(id) <= REST_FILES_MAX).take(REST_SESSIONS_MAX);
        let (mut out, mut inodes) = (Vec::new(), 0);
        let due = due.take_while(|id| {
            inodes += held(id);
            inodes <= REST_INODES_MAX
        });
        for session in due.copied().collect::<Vec<_>>() {
            let number = self.next();
            self.awake.remove(&session);
            self.resting.insert(session, number);
            let held = self.open.get(&session).map(|inos| inos.keys().copied().collect()).unwrap_or_default();
            let order = self.last_order(session);
            out.push(Rest { session, number, held: Some(held), order });
        }
        out
    }
    /// `Rest` was applied with this number: the outcome of it and of earlier ones is known.
    pub fn rested(&mut self, session: SessionId, number: u64) {
        if self.resting.get(&session).is_some_and(|known| *known <= number) {
            self.resting.remove(&session);
        }
    }
    /// The leader calls this before it tells a session that a file is open. Some = first it must log a `Rest` with this
    /// number and no list, because the log says (`resting`), or may soon say (`stir` of [`Opened`]), that the session
    /// rests.
    pub fn must_stir(&mut self, stir: Option<u64>, resting: bool) -> Option<u64> {
        let number = stir.or_else(|| resting.then(|| self.next()));
        number.filter(|_| !self.faults.no_stir)
    }
    /// Open inodes in the table.
    pub fn len(&self) -> usize {
        self.by_ino.len()
    }
    /// Sessions that are known to have an inode open.
    pub fn of(&self, ino: Ino) -> impl Iterator<Item = SessionId> {
        self.by_ino.range((ino, SessionId(0))..).take_while(move |held| held.0 == ino).map(|held| held.1)
    }
    /// Nothing is open.
    pub fn is_empty(&self) -> bool {
        self.by_ino.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: SessionId = SessionId(1);
    const B: SessionId = SessionId(2);

    fn orphan(ino: u64, born: u64) -> OrphanState {
        OrphanState { ino: Ino(ino), born: Hlc(born), since: Hlc(1000), maker: None }
    }

    /// The leader of a term that began after stamp 100, when these sessions were attached.
    fn leader(earlier: Vec<Earlier>) -> OpenFileTable {
        let mut h = OpenFileTable::default();
        h.enter(3, Hlc(100));
        h.learn(earlier);
        h
    }

    fn unknown(session: SessionId) -> Earlier {
        Earlier { session, since: Hlc(5), held: None }
    }

    #[test]
    fn a_silent_session_holds_what_is_older_than_the_reign() {
        let mut h = leader(vec![unknown(A)]);
        assert_eq!(h.judge(&orphan(7, 50)), OrphanVerdict::List);
        assert_eq!(h.judge(&orphan(8, 101)), OrphanVerdict::Free, "it was born later");
        h.listed(A, &[Ino(7)], 1);
        assert_eq!((h.of(Ino(7)).collect::<Vec<_>>(), h.of(Ino(6)).count()), (vec![A], 0));
        assert_eq!(h.judge(&orphan(7, 50)), OrphanVerdict::Ask(vec![A]));
        assert_eq!(h.judge(&orphan(9, 50)), OrphanVerdict::Free);
        h.replied(A, &[Ino(7)], 2);
        assert_eq!(h.judge(&orphan(7, 50)), OrphanVerdict::Free);
        assert_eq!(h.open(A, Ino(7), 3), Err(FsError::NotFound), "it is being freed");
        assert_eq!(
            leader(vec![unknown(A)]).judge(&OrphanState { maker: Some(B), ..orphan(7, 50) }),
            OrphanVerdict::Free
        );
    }

    #[test]
    fn an_open_that_fails_takes_no_other_along() {
        let mut h = leader(vec![]);
        let late = h.open(A, Ino(7), 6).unwrap();
        let early = h.open(A, Ino(7), 5).unwrap();
        h.refused(A, Ino(7), 6, late.times);
        assert_eq!(h.judge(&orphan(7, 50)), OrphanVerdict::Ask(vec![A]), "the other one succeeded");
        h.refused(A, Ino(7), 6, early.times);
        assert_eq!(h.judge(&orphan(7, 50)), OrphanVerdict::Free);
    }

    #[test]
    fn a_file_may_be_the_one_that_is_being_made() {
        let mut h = leader(vec![]);
        let (create, _) = h.creating(A, Hlc(900), 1);
        assert_eq!(h.judge(&orphan(7, 950)), OrphanVerdict::Wait);
        h.created(create, Some(Ino(7)), false);
        assert_eq!(h.judge(&orphan(7, 950)), OrphanVerdict::Ask(vec![A]));
        h.close(A, &[Ino(7)], 0);
        assert_eq!(h.judge(&orphan(7, 950)), OrphanVerdict::Ask(vec![A]), "the close of an earlier open");
        h.close(A, &[Ino(7)], 2);
        assert_eq!(h.judge(&orphan(7, 950)), OrphanVerdict::Free);
        let (create, _) = h.creating(B, Hlc(1000), 3);
        assert_eq!(h.judge(&orphan(8, 950)), OrphanVerdict::Free, "it had no name any more when this one began");
        h.created(create, None, true);
        assert_eq!(h.judge(&orphan(9, 950)), OrphanVerdict::List, "nobody knows what became of it");
        h.listed(B, &[], 2);
        assert_eq!(h.judge(&orphan(9, 950)), OrphanVerdict::List, "an answer from before");
        h.listed(B, &[], 4);
        assert_eq!(h.judge(&orphan(9, 950)), OrphanVerdict::Free);
    }

    #[test]
    #[ignore = "full: fills a large table"]
    fn a_full_table_costs_queries_only() {
        let mut h = leader(vec![]);
        h.open(B, Ino(1), 1).unwrap();
        for ino in 0..OPEN_FILES_MAX as u64 {
            h.open(A, Ino(10 + ino), 1).unwrap();
        }
        assert!(h.len() <= OPEN_FILES_MAX);
        assert_eq!(h.judge(&orphan(1, 950)), OrphanVerdict::Ask(vec![B]), "what the other has is still known");
        h.close(B, &[Ino(1)], 2);
        assert_eq!(h.judge(&orphan(1, 950)), OrphanVerdict::Ask(vec![A]));
        h.replied(A, &[Ino(1), Ino(11)], 2);
        assert_eq!(h.judge(&orphan(1, 950)), OrphanVerdict::Free);
        assert_eq!(h.judge(&orphan(11, 950)), OrphanVerdict::Free);
        assert_eq!(h.judge(&orphan(12, 950)), OrphanVerdict::Ask(vec![A]));
        h.end(A);
        assert_eq!((h.judge(&orphan(12, 950)), h.len()), (OrphanVerdict::Free, 0));
    }
}
