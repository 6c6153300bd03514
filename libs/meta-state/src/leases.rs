//! Leases on the names of directories (PROTOCOL 53 to 57, `docs/design/delegations.md`), as a partition's leader
//! keeps them. Pure: time comes in as milliseconds of a clock that never goes back.
//!
//! A session with a lease serves lookups in the directory from its memory. So a command of another session that changes
//! names there waits until the lease has expired. A lease is short, and is never recalled: the mechanism is that of
//! Gray and Cheriton, "Leases" (SOSP 1989), without messages to lease holders. A lease on a single entry ([`entries`])
//! holds back only the commands that name it.

mod entries;

use crate::{Partition, locks};
use entries::{EntryKey, EntryLeases};
use fusefs_types::{
    FileKind, Ino, Name, SessionId,
    check::Mend,
    command::Body,
    limits::{LEASED_DIRS_MAX, NAME_LEASE_PAUSE_MS},
    ops::Write,
    txn::{Internal, TxnPart, TxnStep},
    write_behind::WriteBehindBody,
};
use std::collections::BTreeMap;

/// A full table is searched for rows that have run out no more often than this.
const SWEEP_MS: u64 = 1_000;
/// With more running transactions than these a partition grants no lease: it would have to read them all.
const TRANSACTIONS_MAX: u64 = 64;
/// After so many waits within [`NAME_LEASE_PAUSE_MS`], the partition grants no lease of that kind for as long.
const WAITS_MAX: u32 = 4;

/// The leases on one directory. Of any number of holders it is enough to know the last two ends.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LeasedDir {
    /// The session whose lease ends last, and when.
    pub last: (SessionId, u64),
    /// When the leases of all other sessions have ended.
    others_ms: u64,
    /// No lease is granted before this time.
    pub paused_ms: u64,
}

impl LeasedDir {
    pub fn grant(&mut self, session: SessionId, until_ms: u64) {
        let (holder, end_ms) = self.last;
        if holder == session {
            self.last.1 = end_ms.max(until_ms);
        } else if until_ms >= end_ms {
            (self.last, self.others_ms) = ((session, until_ms), end_ms);
        } else {
            self.others_ms = self.others_ms.max(until_ms);
        }
    }

    pub fn end_without(&self, session: SessionId) -> u64 {
        if self.last.0 == session { self.others_ms } else { self.last.1 }
    }
}

/// A command that changes names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NameChange {
    /// Whose it is: that session's own leases are not in its way. 0 = not known.
    session: SessionId,
    /// Each directory once.
    dirs: Vec<Ino>,
    /// Each entry once.
    entries: Vec<EntryKey>,
}

/// The entries that a mutation adds or removes, or all of a directory that it delegates.
fn entries_of(write: &Write) -> Vec<EntryKey> {
    let named: Vec<EntryKey> = match write {
        Write::Create(x) => vec![EntryKey::of(x.parent, &x.name)],
        Write::Link(x) => vec![EntryKey::of(x.parent, &x.name)],
        _ => write.effect().displaced_names().map(|(dir, name)| EntryKey::of(dir, name)).collect(),
    };
    if named.is_empty() { write.effect().leased_directories().map(EntryKey::all).collect() } else { named }
}

impl NameChange {
    /// None: the command changes no name. Later steps of a transaction are none, because its first one has noted which
    /// directories it needs ([`Partition::may_lease`]). Each partition has a first step, so a rename between two may
    /// wait for leases in both.
    pub fn of(body: &Body) -> Option<NameChange> {
        let (session, mut entries): (SessionId, Vec<EntryKey>) = match body {
            Body::Client(caller, write) | Body::Internal(Internal::TxnBegin { caller, write, .. }) => {
                (caller.session, entries_of(write))
            }
            // Others may have leases there: a revoked delegate still sends its write-behind operations.
            Body::WriteBehind(batch) => {
                let writes = batch.ops.iter().filter_map(|op| match &op.body {
                    WriteBehindBody::Write(write) => Some(write),
                    WriteBehindBody::Return(_) => None,
                });
                (batch.session, writes.flat_map(entries_of).collect())
            }
            Body::Internal(Internal::Txn(message)) => match &message.step {
                TxnStep::Prepare(part) | TxnStep::Execute(part) => (message.session, vec![entry_of(part)?]),
                TxnStep::Enlist(..) | TxnStep::Commit(_) | TxnStep::Abort(_) => return None,
            },
            Body::Internal(Internal::Mend(Mend::DropName { place, .. })) => {
                (SessionId(0), vec![EntryKey::all(place.directory)])
            }
            Body::Internal(Internal::Mend(Mend::AddName { directory, .. })) => {
                (SessionId(0), vec![EntryKey::all(*directory)])
            }
            Body::Internal(_) => return None,
        };
        entries.sort_unstable();
        entries.dedup();
        let mut dirs: Vec<Ino> = entries.iter().map(|entry| entry.dir).collect();
        dirs.dedup();
        (!dirs.is_empty()).then_some(NameChange { session, dirs, entries })
    }
}

fn entry_of(part: &TxnPart) -> Option<EntryKey> {
    match part {
        TxnPart::Remove { parent, name, .. }
        | TxnPart::Insert { parent, name, .. }
        | TxnPart::Exchange { parent, name, .. }
        | TxnPart::Whiteout { parent, name, .. } => Some(EntryKey::of(*parent, name)),
        TxnPart::Topology
        | TxnPart::MakeDirectory { .. }
        | TxnPart::MakeFile { .. }
        | TxnPart::RemoveDirectory { .. }
        | TxnPart::AddLink { .. }
        | TxnPart::DropLink { .. }
        | TxnPart::Supersede { .. }
        | TxnPart::Moved { .. }
        | TxnPart::Discard { .. }
        | TxnPart::Untrash { .. } => None,
    }
}

impl Partition {
    /// Whether only a command that has yet to be proposed can change a name in this directory behind the session's
    /// back: no transaction has begun to, and the directory is not delegated to another session.
    pub fn may_lease(&self, session: SessionId, dir: Ino) -> bool {
        self.any_dir(dir).is_ok_and(|inode| self.may_list(session, &inode).is_ok())
            && locks::entries_exclusive(self, dir).is_ok()
            && self.has_no_transaction_on(|entry| entry.dir == dir)
    }

    /// The same for one entry, which must lead to this directory or symbolic link. A delegate may have changed it
    /// already, so it gets no lease either.
    pub(crate) fn may_lease_entry(&self, session: SessionId, (dir, name, ino): &(Ino, Name, Ino)) -> bool {
        let is_path = |kind| matches!(kind, FileKind::Directory | FileKind::Symlink);
        self.any_dir(*dir).is_ok_and(|inode| self.may_list(session, &inode).is_ok())
            && self.delegated_dir(*dir).is_none()
            && self.find(*dir, name).is_some_and(|(_, entry)| entry.ino == *ino && is_path(entry.kind))
            && !locks::blocked_name(self, *dir, name)
            && self.has_no_transaction_on(|entry| entry == EntryKey::of(*dir, name))
    }

    fn has_no_transaction_on(&self, is_it: impl Fn(EntryKey) -> bool) -> bool {
        let names_it = |(part, _): &(TxnPart, _)| entry_of(part).is_some_and(&is_it);
        self.t.txns.len() <= TRANSACTIONS_MAX && !self.t.txns.iter().any(|(_, txn)| txn.parts.iter().any(names_it))
    }
}

/// Counts the commands that wait for leases, so that `rm -r` does not wait for each directory of a busy reader.
#[derive(Debug, Default)]
struct WaitBudget {
    /// When the present period ends, and the waits in it.
    period: (u64, u32),
    /// No lease at all is granted before this time.
    paused_ms: u64,
}

impl WaitBudget {
    fn spend(&mut self, now_ms: u64) {
        let next_ms = now_ms.saturating_add(NAME_LEASE_PAUSE_MS);
        self.period = if now_ms < self.period.0 { (self.period.0, self.period.1 + 1) } else { (next_ms, 1) };
        if self.period.1 >= WAITS_MAX {
            self.paused_ms = next_ms;
        }
    }
}

/// What a leader knows of leases: at most [`LEASED_DIRS_MAX`] rows of 64 bytes, whatever the number of sessions.
#[derive(Debug, Default)]
pub struct NameLeases {
    dirs: BTreeMap<Ino, LeasedDir>,
    /// Changes between [`NameLeases::begin`] and [`NameLeases::end`], by directory.
    changing: BTreeMap<Ino, u32>,
    budget: WaitBudget,
    swept_ms: u64,
    entries: EntryLeases,
}

impl NameLeases {
    /// Whether a lease on the directory may be granted now.
    pub fn is_open(&mut self, dir: Ino, now_ms: u64) -> bool {
        if now_ms < self.budget.paused_ms || self.changing.contains_key(&dir) {
            return false;
        }
        match self.dirs.get(&dir) {
            Some(leased) => now_ms >= leased.paused_ms,
            None => self.has_room(now_ms),
        }
    }

    fn has_room(&mut self, now_ms: u64) -> bool {
        if self.dirs.len() >= LEASED_DIRS_MAX && now_ms >= self.swept_ms.saturating_add(SWEEP_MS) {
            self.dirs.retain(|_, leased| now_ms < leased.last.1.max(leased.paused_ms));
            self.swept_ms = now_ms;
        }
        self.dirs.len() < LEASED_DIRS_MAX
    }

    /// Notes a lease on a directory that [is open](NameLeases::is_open), before the names are read for the reply.
    pub fn grant(&mut self, dir: Ino, session: SessionId, until_ms: u64) {
        self.dirs.entry(dir).or_default().grant(session, until_ms);
    }

    /// Grants a lease on an entry if it may, before the state is read for the reply.
    pub fn grant_entry(&mut self, (dir, name): (Ino, &Name), session: SessionId, now_ms: u64, until_ms: u64) -> bool {
        self.entries.grant(EntryKey::of(dir, name), session, now_ms, until_ms)
    }

    /// A command is about to be proposed. Returns from when on it may be: later than `now_ms` if other sessions have
    /// leases. Their directories then get none for [`NAME_LEASE_PAUSE_MS`], or each change would wait for the next one.
    pub fn begin(&mut self, change: &NameChange, now_ms: u64) -> u64 {
        let mut free_ms = now_ms;
        for dir in &change.dirs {
            *self.changing.entry(*dir).or_default() += 1;
            if let Some(leased) = self.dirs.get_mut(dir)
                && leased.end_without(change.session) > now_ms
            {
                free_ms = free_ms.max(leased.end_without(change.session));
                leased.paused_ms = now_ms.saturating_add(NAME_LEASE_PAUSE_MS);
            }
        }
        if free_ms > now_ms {
            self.budget.spend(now_ms);
        }
        free_ms.max(self.entries.begin(change, now_ms))
    }

    /// The leader has applied the command, or has not proposed it.
    pub fn end(&mut self, change: &NameChange) {
        self.entries.end(change);
        for dir in &change.dirs {
            match self.changing.get_mut(dir) {
                Some(count) if *count > 1 => *count -= 1,
                _ => drop(self.changing.remove(dir)),
            }
        }
    }

    /// The leader has proposed the command and no longer waits for it. It may still be applied, so the partition grants
    /// no lease for [`NAME_LEASE_PAUSE_MS`].
    pub fn abandon(&mut self, change: &NameChange, now_ms: u64) {
        self.end(change);
        self.budget.paused_ms = now_ms.saturating_add(NAME_LEASE_PAUSE_MS);
        self.entries.budget.paused_ms = self.budget.paused_ms;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const DIR: Ino = Ino(7);

    fn change(session: u128) -> NameChange {
        NameChange { session: SessionId(session), dirs: vec![DIR], entries: vec![EntryKey::all(DIR)] }
    }

    proptest! {
        /// Checks: PROTOCOL 56.
        #[test]
        fn a_change_waits_for_the_last_lease_of_another_session_and_no_longer(
            grants in prop::collection::vec((1u128..5, 1u64..100), 0..12),
            session in 0u128..5,
        ) {
            let mut leases = NameLeases::default();
            grants.iter().for_each(|(holder, until_ms)| leases.grant(DIR, SessionId(*holder), *until_ms));
            let others = grants.iter().filter(|(holder, _)| *holder != session).map(|(_, until_ms)| *until_ms);
            prop_assert_eq!(leases.begin(&change(session), 0), others.max().unwrap_or(0));
        }
    }

    /// Checks: PROTOCOL 56.
    #[test]
    fn a_directory_gets_no_lease_while_it_changes_nor_soon_after_a_change_has_waited() {
        let mut leases = NameLeases::default();
        leases.grant(DIR, SessionId(1), 300);
        assert_eq!((leases.begin(&change(1), 10), leases.begin(&change(1), 10)), (10, 10));
        leases.end(&change(1));
        assert!(!leases.is_open(DIR, 20) && leases.is_open(Ino(8), 20));
        leases.end(&change(1));
        assert!(leases.is_open(DIR, 20), "its own lease was not in its way");
        assert_eq!(leases.begin(&change(2), 30), 300);
        leases.end(&change(2));
        assert!(!leases.is_open(DIR, 29 + NAME_LEASE_PAUSE_MS) && leases.is_open(DIR, 30 + NAME_LEASE_PAUSE_MS));
    }

    /// Checks: PROTOCOL 56.
    #[test]
    fn a_walk_that_removes_leased_names_waits_only_a_few_times() {
        for is_entry in [false, true] {
            let (mut leases, mut waits, name) = (NameLeases::default(), 0, Name::new("d").unwrap());
            for (dir, now_ms) in (1..30).map(|n| (Ino(n), n * 300)) {
                if is_entry {
                    leases.grant_entry((dir, &name), SessionId(1), now_ms, now_ms + 300);
                } else if leases.is_open(dir, now_ms) {
                    leases.grant(dir, SessionId(1), now_ms + 300);
                }
                let removal = NameChange { dirs: vec![dir], entries: vec![EntryKey::of(dir, &name)], ..change(2) };
                waits += u32::from(leases.begin(&removal, now_ms) > now_ms);
                leases.end(&removal);
            }
            assert_eq!(waits, WAITS_MAX);
        }
    }

    #[test]
    fn a_change_whose_outcome_is_not_known_stops_all_leases_for_a_time() {
        let mut leases = NameLeases::default();
        leases.begin(&change(1), 0);
        leases.abandon(&change(1), 5);
        assert!(!leases.is_open(DIR, 4 + NAME_LEASE_PAUSE_MS) && leases.is_open(DIR, 5 + NAME_LEASE_PAUSE_MS));
    }

    /// Checks: PROTOCOL 56.
    #[test]
    fn a_full_table_grants_no_more_and_forgets_only_what_has_run_out() {
        let mut leases = NameLeases::default();
        for n in 0..LEASED_DIRS_MAX as u64 {
            assert!(leases.is_open(Ino(n), 0));
            leases.grant(Ino(n), SessionId(1), if Ino(n) == DIR { 9_000 } else { 1_500 });
        }
        let more = Ino(u64::MAX);
        assert!(!leases.is_open(more, 1_000) && leases.is_open(more, 2_000));
        assert_eq!((leases.dirs.len(), leases.begin(&change(2), 2_000)), (1, 9_000));
    }
}
