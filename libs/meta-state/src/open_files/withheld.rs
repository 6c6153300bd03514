//! Keeps a closed file from being opened while its refresh is logged (PROTOCOL 107).

use super::{Judgement, OpenFileTable};
use crate::Partition;
use fusefs_types::{Ino, SessionId};

impl OpenFileTable {
    /// If no session can have the file open, none opens it until [`OpenFileTable::readmit`]. Returns the term for which
    /// that holds. The error says whom to ask first.
    pub fn withhold(&mut self, p: &Partition, ino: Ino) -> Result<u64, Judgement> {
        if !self.learned {
            self.learn(p.earlier_sessions(self.last));
        }
        let lives = |id: &SessionId| p.session_token(*id).is_ok();
        let born = p.inode(ino).map_or(0, |inode| inode.btime.0.try_into().unwrap_or(0));
        let mut doubts = Judgement { term: self.term, ..Judgement::default() };
        doubts.ask.extend(self.of(ino).filter(lives).map(|id| (id, vec![ino])));
        // A denial lasts only for an orphan, so a session without lists keeps every file.
        let unknown_opens =
            self.unknown_opens.iter().filter(|(id, unknown_opens)| lives(id) && unknown_opens.born.0 >= born);
        doubts.list.extend(
            unknown_opens.map(|(id, unknown_opens)| (*id, if unknown_opens.no_list { 0 } else { unknown_opens.after })),
        );
        let is_closed = doubts.ask.is_empty() && doubts.list.is_empty();
        if is_closed && self.withheld.insert(ino) { Ok(self.term) } else { Err(doubts) }
    }

    /// The refresh is applied, or can no longer enter the log.
    pub fn readmit(&mut self, ino: Ino, term: u64) {
        if self.term == term {
            self.withheld.remove(&ino);
        }
    }
}
