//! The trash (`docs/design/metadata.md`): names that were removed are kept for a time, and so are their inodes.
//!
//! An inode without a name that the trash keeps is no orphan. So no session is asked whether it has the inode open, and
//! nothing frees it. When the trash gives up the last name, the inode becomes an orphan, which never has a name again:
//! whatever leaders and sessions say about an orphan is about this one end of its life.

use crate::{
    Behaviour, Cx, Partition, locks,
    record::{Aged, AgedKey, Charge, Inode, KeptInode, KeptInodes, Orphan, Owned, Removed, Trash, trash::SPARED},
};
use fusefs_types::{
    Attr, FsError, FsResult, Hlc, Ino, Name, limits,
    trash::{RemovedId, RemovedName},
};

/// Names that a single command gives up.
const GIVEN_UP_MAX: usize = 256;
/// A file that is younger when it loses a name was temporary, and is not kept. So is a directory in which nothing ever
/// was: programs lock with them. What was moved into another new one can be old.
const TEMPORARY_NS: u64 = 10_000_000_000;
/// Names that are examined for one reply, of which few may belong to the requesting user. Commands wait meanwhile.
const LOOKS: usize = 4096;

/// Sets how long names are kept. The masters' commands may come late: an older one must not empty the trash (TooOld).
pub(super) fn set(p: &mut Partition, cx: &Cx, keep_ms: u64, generation: u64) -> FsResult<()> {
    let before = p.trash().unwrap_or_default();
    if generation < before.generation {
        return Err(FsError::TooOld);
    }
    p.t.trash.put(&(), &Trash { keep_ms, generation, ticked: cx.stamp, ..before });
    Ok(())
}

/// Time has passed, as a leader has measured that led when the command was logged.
pub(super) fn age(p: &mut Partition, cx: &Cx, term: u64, ms: u64) {
    let Some(before) = p.trash().filter(|_| term == cx.at.term) else { return };
    let clock_ms = before.clock_ms.saturating_add(ms.min(before.tick_ms_max()));
    let trash = Trash { clock_ms, ticked: cx.stamp, ..before };
    p.t.trash.put(&(), &trash);
    let expired: Vec<AgedKey> = p.expired_names(trash).take(GIVEN_UP_MAX).collect();
    expired.into_iter().for_each(|key| purge(p, cx, key));
}

/// Makes room, beginning with the oldest names. A directory frees no bytes, and users need it to find and restore
/// what was in it, here or in another partition. So directories go last, and only if there are still too many names.
pub(super) fn shrink(p: &mut Partition, cx: &Cx, names: u64, bytes: u64) {
    let oldest: Vec<AgedKey> = p.t.aged.iter().map(|(key, _)| key).take(GIVEN_UP_MAX).collect();
    for key in oldest {
        let is_spared = key.since_ms & SPARED != 0;
        if !p.keeps_more_than(names, if is_spared { u64::MAX } else { bytes }) {
            return;
        }
        let is_directory = || p.t.inodes.get(&key.id.ino).is_some_and(|inode| inode.is_dir());
        if !is_spared && p.has(Behaviour::TrashSparesDirectories) && is_directory() {
            spare(p, key);
        } else {
            purge(p, cx, key);
        }
    }
}

/// A name that a transaction is about to restore stays.
fn purge(p: &mut Partition, cx: &Cx, key: AgedKey) {
    if locks::link_free(p, key.id.ino).is_ok() {
        p.give_up(cx, key.id);
    }
}

/// Moves a name behind all that are not spared. It expires at the same time as before.
fn spare(p: &mut Partition, key: AgedKey) {
    let Some(removed) = p.t.removed.get(&key.id) else { return };
    let since_ms = key.since_ms | SPARED;
    p.t.aged.remove(&key);
    p.t.aged.put(&AgedKey { since_ms, ..key }, &Aged);
    p.t.removed.put(&key.id, &Removed { since_ms, ..removed });
}

/// What an inode takes: in the trash, or else in its tree and of its owners.
type Taken = (Option<KeptInode>, Option<Charge>, Option<Owned>);

impl Partition {
    fn trash(&self) -> Option<Trash> {
        if self.t.trash.is_empty() { None } else { self.t.trash.get(&()) }
    }
    /// Names that have been kept for long enough, with the spared directories last.
    fn expired_names(&self, trash: Trash) -> impl Iterator<Item = AgedKey> {
        [0, SPARED].into_iter().flat_map(move |since_ms| {
            let keys = self.t.aged.range(&AgedKey { since_ms, id: RemovedId::default() }).map(|(key, _)| key);
            keys.take_while(move |key| key.since_ms & SPARED == since_ms && trash.is_over(key.since_ms))
        })
    }
    /// Whether the trash takes what is removed.
    pub(crate) fn has_trash(&self) -> bool {
        self.trash().is_some_and(|trash| trash.keep_ms > 0)
    }
    /// An inode loses this name, which the trash keeps. It does not keep what was temporary.
    pub(crate) fn discard(&mut self, cx: &Cx, ino: Ino, inode: &Inode, (parent, name): (Ino, &Name)) {
        let Some(trash) = self.trash().filter(|trash| trash.keep_ms > 0) else { return };
        let born = u64::try_from(inode.btime.0).unwrap_or(0);
        // After a clock was ahead, stamps hardly grow for a while. But what was there when the time of the trash moved
        // last is not new.
        let is_plain = !inode.is_dir() || inode.trunc_seq == 0;
        if is_plain && born > trash.ticked.0 && cx.stamp.0.saturating_sub(born) < TEMPORARY_NS {
            return;
        }
        let id = RemovedId { ino, removed: cx.now };
        let since_ms = trash.clock_ms.saturating_add(trash.tick_ms_max());
        let removed = Removed { parent, since_ms, given_up: false, name: name.clone() };
        self.recount(ino, |p| {
            p.t.removed.put(&id, &removed);
            p.t.aged.put(&AgedKey { since_ms, id }, &Aged);
        });
    }
    /// Whether the trash keeps a name of the inode.
    pub(crate) fn is_kept(&self, ino: Ino) -> bool {
        !self.t.removed.is_empty() && self.removed_of(ino).any(|(_, removed)| !removed.given_up)
    }
    pub(crate) fn removed_of(&self, ino: Ino) -> impl Iterator<Item = (RemovedId, Removed)> {
        self.t.removed.range(&RemovedId { ino, removed: Hlc(0) }).take_while(move |(id, _)| id.ino == ino)
    }
    /// The inode, if it has no name and is in the trash, or was until it was given up.
    pub(crate) fn kept_inode(&self, ino: Ino, inode: &Inode) -> Option<KeptInode> {
        if inode.nlink > 0 {
            return None;
        }
        let (_, first) = self.removed_of(ino).next()?;
        Some(KeptInode { bytes: inode.charged_bytes(), given_up: first.given_up })
    }
    /// Counts all such inodes.
    pub(crate) fn count_kept(&self) -> KeptInodes {
        let (mut kept, mut last) = (KeptInodes::default(), None);
        for (id, _) in self.t.removed.iter() {
            if last.replace(id.ino) != Some(id.ino) {
                kept.change(None, self.t.inodes.get(&id.ino).and_then(|inode| self.kept_inode(id.ino, &inode)));
            }
        }
        kept
    }
    /// What an inode takes, and for whom.
    fn taken(&self, ino: Ino, inode: Option<&Inode>) -> Taken {
        let Some(inode) = inode else { return (None, None, None) };
        match self.kept_inode(ino, inode) {
            None => (None, Charge::of(inode), Some(Owned::of(inode))),
            kept => (kept, None, None),
        }
    }
    fn count_taken(&mut self, ino: Ino, before: Taken, after: Taken) {
        self.kept.change(before.0, after.0);
        self.charge(before.1, after.1);
        self.charge_owners(ino, before.2, after.2);
    }
    /// Stores an inode, and counts it anew.
    pub(crate) fn replace_inode(&mut self, ino: Ino, inode: &Inode) {
        let old = self.t.inodes.replace(&ino, inode);
        let (before, after) = (self.taken(ino, old.as_ref()), self.taken(ino, Some(inode)));
        self.count_taken(ino, before, after);
    }
    /// Removes an inode, or changes what the trash keeps of it, and counts it anew.
    fn recount(&mut self, ino: Ino, change: impl FnOnce(&mut Partition)) {
        let before = self.taken(ino, self.t.inodes.get(&ino).as_ref());
        change(self);
        let after = self.taken(ino, self.t.inodes.get(&ino).as_ref());
        self.count_taken(ino, before, after);
    }
    /// The trash does not keep a name any more. If it was the last one of its inode, that becomes an orphan, and the
    /// name stays as a mark until the inode is freed: until then it counts as the trash's.
    pub(crate) fn give_up(&mut self, cx: &Cx, id: RemovedId) {
        let Some(removed) = self.take(id) else { return };
        let nameless = self.t.inodes.get(&id.ino).is_some_and(|inode| inode.nlink == 0);
        if nameless && !self.is_kept(id.ino) {
            let mark = Removed { given_up: true, ..removed };
            self.recount(id.ino, |p| _ = p.t.removed.put(&id, &mark));
            self.t.orphans.put(&id.ino, &Orphan { since: cx.now, maker: None });
        }
    }
    /// A repair has found a name of an inode that was given up.
    pub(crate) fn drop_marks(&mut self, ino: Ino) {
        let marks = self.removed_of(ino).filter(|(_, removed)| removed.given_up);
        let marks: Vec<RemovedId> = marks.map(|(id, _)| id).collect();
        self.recount(ino, |p| marks.iter().for_each(|id| _ = p.t.removed.remove(id)));
    }
    /// Takes a name out of the trash.
    fn take(&mut self, id: RemovedId) -> Option<Removed> {
        let removed = self.t.removed.get(&id).filter(|removed| !removed.given_up)?;
        let key = AgedKey { since_ms: removed.since_ms, id };
        self.recount(id.ino, |p| {
            p.t.removed.remove(&id);
            p.t.aged.remove(&key);
        });
        Some(removed)
    }
    /// An inode goes, and what the trash knows of it.
    pub(crate) fn remove_inode(&mut self, ino: Ino) {
        let names: Vec<(RemovedId, Removed)> = self.removed_of(ino).collect();
        self.recount(ino, |p| {
            p.t.inodes.remove(&ino);
            for (id, removed) in names {
                p.t.removed.remove(&id);
                p.t.aged.remove(&AgedKey { since_ms: removed.since_ms, id });
            }
        });
    }
    /// Whether this user may have a removed name back, or give it up. Errors: NotFound, NotPermitted, TooManyLinks.
    pub(crate) fn can_untrash(&self, id: RemovedId, uid: u32) -> FsResult<Inode> {
        let inode = self.inode(id.ino)?;
        let kept = self.t.removed.get(&id).is_some_and(|removed| !removed.given_up);
        if (!kept || self.t.orphans.contains(&id.ino)) && !self.is_stranded(id, &inode) {
            return Err(FsError::NotFound);
        }
        if uid != 0 && uid != inode.uid {
            return Err(FsError::NotPermitted);
        }
        if inode.nlink > 0 {
            inode.may_change()?; // without a name no chattr could take the flag away: then it comes back with it
        }
        if !inode.is_dir() && inode.nlink >= limits::LINK_MAX { Err(FsError::TooManyLinks) } else { Ok(inode) }
    }
    /// The inode has a name again, in `parent`. [`Partition::can_untrash`] has allowed it.
    pub(crate) fn untrash(&mut self, cx: &Cx, id: RemovedId, parent: Ino) -> FsResult<Attr> {
        let mut inode = self.inode(id.ino)?;
        if self.is_stranded(id, &inode) {
            let names: Vec<RemovedId> = self.removed_of(id.ino).map(|(name, _)| name).collect();
            names.into_iter().for_each(|name| _ = self.take(name));
            self.drop_marks(id.ino);
            self.drop_orphan(id.ino);
            if parent != inode.parent {
                inode.mode &= !0o077; // the directories above it do not protect it any more
            }
        } else {
            self.take(id).ok_or(FsError::NotFound)?;
        }
        if inode.is_dir() {
            (inode.nlink, inode.parent) = (2, parent); // it was empty
        } else {
            inode.nlink += 1;
        }
        inode.touch(cx.stamp);
        self.put_inode(id.ino, &inode);
        Ok(inode.attr(id.ino))
    }
    /// Names that the trash keeps of this user's inodes (0 = of all), from `from` on, at most `limit`, and where to go
    /// on.
    pub(crate) fn list_trash(&self, from: RemovedId, uid: u32, limit: u32) -> (Vec<RemovedName>, Option<RemovedId>) {
        let (mut names, trash) = (Vec::new(), self.trash().unwrap_or_default());
        let limit = (limit as usize).clamp(1, limits::TRASH_NAMES_MAX);
        for (looks, (id, removed)) in self.t.removed.range(&from).enumerate() {
            if looks >= LOOKS || names.len() >= limit {
                return (names, Some(id));
            }
            let Some(inode) = self.t.inodes.get(&id.ino).filter(|inode| uid == 0 || inode.uid == uid) else { continue };
            if !removed.given_up {
                let Removed { parent, since_ms, name, .. } = removed;
                let (kind, uid, size, left_ms) = (inode.kind, inode.uid, inode.size, trash.left_ms(since_ms));
                names.push(RemovedName { id, parent, name, kind, uid, size, left_ms });
            }
        }
        (names, None)
    }
    /// When the leader has to say next how much time has passed, in ms after it last did; None = nothing grows older.
    pub fn trash_tick_ms(&self) -> Option<u64> {
        let trash = self.trash()?;
        if self.expired_names(trash).next().is_some() {
            return Some(0);
        }
        let is_idle = self.t.aged.is_empty() && (trash.keep_ms == 0 || trash.ticked == self.meta.last);
        (!is_idle).then(|| trash.tick_ms())
    }
    /// Whether the trash keeps more names than this, or more bytes.
    pub fn keeps_more_than(&self, names: u64, bytes: u64) -> bool {
        self.names_in_trash() > names || self.kept.living_bytes() > bytes
    }
    /// Names that the trash keeps.
    pub fn names_in_trash(&self) -> u64 {
        self.t.aged.len()
    }
}
