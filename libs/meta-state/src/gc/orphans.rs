//! Orphans: which sessions may hold them, and when they are freed (`docs/design/metadata.md`).
//!
//! Which files are open, the leader keeps in memory ([`crate::OpenFileTable`]). The log has what outlives the leader:
//! the orphans, and what is held by sessions at rest, which have opened nothing for a while.

use crate::{
    Cx, Partition, locks,
    record::{Orphan, Pin, PinKey, Resting, Session},
    session,
};
use fusefs_types::{FsError, FsResult, Hlc, Ino, SessionId, txn::Rest};

/// Orphans freed by one command.
pub const ORPHAN_BATCH: usize = 256;

/// An orphan as the leader judges it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OrphanState {
    /// Inode.
    pub ino: Ino,
    /// When it was made.
    pub born: Hlc,
    /// When its last name went, or when it was made without one.
    pub since: Hlc,
    /// It never had a name: only this session can hold it.
    pub maker: Option<SessionId>,
}

/// A session that attached in an earlier term, as the log knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Earlier {
    pub session: SessionId,
    /// When it attached.
    pub since: Hlc,
    /// If it rests: the inodes that it holds, and the highest order of its opens.
    pub held: Option<(Vec<Ino>, u64)>,
}

/// Frees orphans that no session holds, if the leader that says so still led when the command was logged.
pub(super) fn free_unheld(p: &mut Partition, cx: &mut Cx, inos: &[Ino], term: u64) {
    if term != cx.at.term && !p.faults.any_term {
        return; // another leader may have let sessions open them since
    }
    for ino in inos {
        let is_over = p.t.orphans.contains(ino) || (p.faults.free_kept && p.is_orphaned(*ino));
        if cx.cuts > 0 && is_over && locks::link_free(p, *ino).is_ok() {
            free(p, cx, *ino);
        }
    }
}

/// Frees an orphan, with its extents, attributes and pins. If it has more extents than the command may still cut, it
/// loses only those and stays an orphan, so that no command takes long.
fn free(p: &mut Partition, cx: &mut Cx, ino: Ino) {
    if let Ok(mut inode) = p.inode(ino)
        && !p.cut_all(cx, ino, &mut inode)
    {
        p.put_file(ino, &mut inode);
        return;
    }
    p.destroy_inode(cx, ino);
    cx.cuts = cx.cuts.saturating_sub(1 + p.drop_orphan(ino));
}

/// Notes what a session holds while it rests, or that it rests no longer. A report is void unless it is newer than the
/// last one. So is a report from another term's leader that a session rests: the session may have opened files since.
pub(super) fn rest(p: &mut Partition, cx: &Cx, rest: &Rest) {
    let before = p.t.resting.get(&rest.session).map_or(0, |r| r.number);
    let mine = rest.held.is_none() || rest.number >> 32 == cx.at.term & u64::from(u32::MAX);
    if rest.number > before && mine && session::live(p, rest.session).is_ok() {
        p.t.resting.put(&rest.session, &Resting { number: rest.number, held: rest.held.clone(), order: rest.order });
    }
}

impl Partition {
    /// A session makes a file, which is born open: it does not rest any more.
    pub(crate) fn stir(&mut self, session: SessionId) {
        let resting = self.t.resting.get(&session).filter(|r| r.held.is_some() && !self.faults.no_stir);
        if let Some(resting) = resting {
            self.t.resting.put(&session, &Resting { held: None, ..resting });
        }
    }
    /// Whether the log says that the session rests. Before such a session may open a file, the log must say that it
    /// rests no longer.
    pub fn is_resting(&self, session: SessionId) -> bool {
        self.t.resting.get(&session).is_some_and(|r| r.held.is_some())
    }
    /// Orphans from `from` on, and where to go on. Looks at `looks` at most, and leaves out those whose links a
    /// transaction changes, and directories that a revoked delegate may have put something into.
    pub fn list_orphans(&self, from: Ino, looks: usize) -> (Vec<OrphanState>, Option<Ino>) {
        let (mut found, restorable) = (Vec::new(), std::cell::LazyCell::new(|| self.restorable_until()));
        for (looked, (ino, orphan)) in self.t.orphans.range(&from).enumerate() {
            if looked >= looks {
                return (found, Some(ino));
            }
            let inode = self.inode(ino).ok();
            let born = Hlc(inode.as_ref().map_or(0, |inode| inode.btime.0.try_into().unwrap_or(0)));
            let may_return = inode.is_some_and(|inode| inode.is_dir() && born < *restorable);
            if locks::link_free(self, ino).is_ok() && !may_return {
                found.push(OrphanState { ino, born, since: orphan.since, maker: orphan.maker });
            }
        }
        (found, None)
    }
    /// Sessions that live and were attached when `last` was the highest stamp. Looks at the records of all sessions,
    /// also of ended ones: a leader asks once in its term.
    pub fn earlier_sessions(&self, last: Hlc) -> Vec<Earlier> {
        let live = self.t.sessions.iter().filter(|(_, s)| s.ended.is_none() && s.since <= last);
        let held = |id| self.t.resting.get(&id).and_then(|r| Some((r.held?, r.order)));
        live.map(|(session, s)| Earlier { session, since: s.since, held: held(session) }).collect()
    }
    /// Removes the orphan's row and the logged replies about it, because the inode has a name again or is gone. Returns
    /// the number of replies.
    pub(crate) fn drop_orphan(&mut self, ino: Ino) -> usize {
        self.t.orphans.remove(&ino);
        let from = PinKey { ino, session: SessionId(0) };
        let pins: Vec<PinKey> = self.t.pins.range(&from).map(|(k, _)| k).take_while(|k| k.ino == ino).collect();
        for key in &pins {
            self.t.pins.remove(key);
        }
        pins.len()
    }
    /// Whether the inode is an orphan, or has no name but in the trash.
    pub fn is_orphaned(&self, ino: Ino) -> bool {
        let kept = || self.is_kept(ino) && self.t.inodes.get(&ino).is_some_and(|inode| inode.nlink == 0);
        self.t.orphans.contains(&ino) || kept()
    }
    /// Number of replies about orphans in the log: those from creators of unnamed files, and those that earlier
    /// versions logged.
    pub fn pins(&self) -> u64 {
        self.t.pins.len()
    }
    /// Whether link may give the inode its first name: it never had one, and the session that made it lives.
    pub fn may_be_named(&self, ino: Ino) -> bool {
        let maker = self.t.orphans.get(&ino).and_then(|orphan| orphan.maker);
        maker.is_some_and(|session| self.t.pins.get(&PinKey { ino, session }).is_some_and(|pin| pin.held))
    }
    /// Whether a session may open the inode. It must be attached, because only then its opens count. An orphan opens
    /// only for a session that attached before the last name went. Errors: NotAttached, Stale, NotFound.
    pub fn may_open(&self, id: SessionId, ino: Ino) -> FsResult<()> {
        let session = session::live(self, id)?;
        match self.t.orphans.get(&ino) {
            Some(orphan) if session.since >= orphan.since => Err(FsError::NotFound),
            _ => Ok(()),
        }
    }
}

/// Rules for logs of earlier versions, in which sessions reported which orphans they hold.
pub(super) mod logged {
    use super::*;

    /// Notes a session's reply; `released` is final. Replies of ended sessions and about other inodes are dropped.
    pub fn reply(p: &mut Partition, id: SessionId, held: &[Ino], released: &[Ino]) -> FsResult<()> {
        match session::live(p, id) {
            Err(FsError::Stale | FsError::NotAttached) => return Ok(()),
            other => other?,
        };
        for (inos, held) in [(held, true), (released, false)] {
            for ino in inos {
                let key = PinKey { ino: *ino, session: id };
                let final_reply = p.t.pins.get(&key).is_some_and(|pin| !pin.held);
                if !final_reply && p.t.orphans.contains(ino) {
                    p.t.pins.put(&key, &Pin { held });
                }
            }
        }
        Ok(())
    }

    /// Frees the orphans that were released by all sessions that can hold them: those that attached before the last
    /// name went, or only the maker if there never was a name.
    pub fn free(p: &mut Partition, cx: &mut Cx, inos: &[Ino]) {
        let sessions: Vec<(SessionId, Session)> = p.t.sessions.iter().filter(|(_, s)| s.ended.is_none()).collect();
        for ino in inos {
            if cx.cuts > 0 && p.t.orphans.get(ino).is_some_and(|orphan| released(p, &sessions, *ino, &orphan)) {
                super::free(p, cx, *ino);
            }
        }
    }

    fn released(p: &Partition, sessions: &[(SessionId, Session)], ino: Ino, orphan: &Orphan) -> bool {
        let could = |id: SessionId, s: &Session| s.since < orphan.since && orphan.maker.is_none_or(|maker| maker == id);
        let released = |session| p.t.pins.get(&PinKey { ino, session }).is_some_and(|pin| !pin.held);
        locks::link_free(p, ino).is_ok() && sessions.iter().all(|(id, s)| !could(*id, s) || released(*id))
    }
}
