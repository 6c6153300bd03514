//! What the table of open files knows of files that mounts keep after their last close (PROTOCOL 102).

use super::{HeldInode, OPEN_FILES_MAX, OpenFileTable, OrphanVerdict, REST_FILES_MAX};
use crate::{Partition, UnclaimedFiles};
use fusefs_types::{Incarnation, Ino, SessionId, read_lease::ORDER_BITS};

impl OpenFileTable {
    /// Files that the session's client processes before this one may have kept. Their closes have died with them.
    pub fn inherited(&self, session: SessionId, client: Incarnation) -> Vec<Ino> {
        let is_inherited = |held: &HeldInode| held.may_be_kept && held.order >> ORDER_BITS < u64::from(client.0);
        let open = self.open.get(&session).into_iter().flatten();
        open.filter(|(_, held)| is_inherited(held)).map(|(ino, _)| *ino).take(REST_FILES_MAX).collect()
    }
    /// The session may keep this open file after its last close.
    pub fn note_kept(&mut self, session: SessionId, ino: Ino) {
        if let Some(held) = self.open.get_mut(&session).and_then(|open| open.get_mut(&ino)) {
            held.may_be_kept = true;
        }
    }
    /// Whether it may. Then there is no point in waiting for the close before asking about the file.
    pub fn may_keep(&self, session: SessionId, ino: Ino) -> bool {
        self.open.get(&session).and_then(|open| open.get(&ino)).is_some_and(|held| held.may_be_kept)
    }
    /// Whether there is room for files that sessions keep after their last close. They get only half of the table, so
    /// that they never displace open files.
    pub fn has_room_for_kept(&self) -> bool {
        self.len() < OPEN_FILES_MAX / 2
    }
    /// The session has replied that applications have these files open.
    pub fn claimed(&mut self, session: SessionId, inos: &[Ino]) {
        for ino in inos {
            if let Some(held) = self.open.get_mut(&session).and_then(|open| open.get_mut(ino)) {
                held.may_be_kept = false;
                self.unclaimed.remove(*ino);
            }
        }
    }
    /// The orphans that count towards no limit. A new leader finds them before its first reply about usage.
    pub fn unclaimed(&mut self, p: &Partition) -> &UnclaimedFiles {
        if !self.learned {
            self.look(p, Ino(0), REST_FILES_MAX); // the next round comes to the same verdicts, and acts on them
        }
        &self.unclaimed
    }
    /// A released file stays so until it is freed, or the volume would be overfull for a moment.
    pub(super) fn is_unclaimed(&self, ino: Ino, verdict: &OrphanVerdict) -> bool {
        match verdict {
            OrphanVerdict::Ask(sessions) => sessions.iter().all(|session| self.may_keep(*session, ino)),
            OrphanVerdict::List => true,
            OrphanVerdict::Free | OrphanVerdict::Wait => self.unclaimed.contains(ino),
        }
    }
}
