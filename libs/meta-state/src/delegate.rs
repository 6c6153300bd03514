//! Delegations (`docs/design/delegations.md`): one session alone changes the names in some directories, and its client
//! acknowledges these changes locally. `crate::write_behind` receives them later.
//!
//! - A directory has the number of its delegation. When that ends, its directories are free at once: the number names a
//!   record that is over, or none.
//! - While it lives, no other command changes such a directory, not even one of the same session, and no other session
//!   reads the names in it. They get Conflict, and the leader recalls the directory.
//! - A dead number stays in a directory until another command changes that, which late operations in old logs rely on.

use crate::{
    Cx, Partition, locks,
    record::{Delegation, Inode, LateChanges, Session},
    session,
};
use fusefs_types::{
    FsError, FsResult, Ino, Name, SessionId,
    acl::AclKind,
    check::Mend,
    envelope::Caller,
    limits::{DELEGATE_EMPTY_MAX, DELEGATED_INOS},
    ops::{Delegate, DelegateEmpty, Delegated, Read, Write, WriteReply},
    txn::TxnPart,
    write_behind::DelegationEnd,
};

/// What may have to wait for delegated directories.
#[derive(Clone, Copy, Debug)]
pub enum Asked<'a> {
    /// A client's mutation.
    Write(&'a Write),
    /// A client's query.
    Read(&'a Read),
    /// A part of a transaction.
    Part(&'a TxnPart),
    /// A correction of fsck.
    Mend(&'a Mend),
    /// Another change of this directory: by a quota.
    Directory(Ino),
}

/// A delegated directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DelegatedDir {
    /// Directory.
    pub dir: Ino,
    /// Number of the delegation.
    pub delegation: u64,
    /// The delegate.
    pub session: SessionId,
}

/// Delegates a directory to the requesting session: it joins the session's delegation, or a new one begins.
///
/// Errors: NotSupported (the directory cannot be delegated now, because a transaction works in it or a quota has to
/// sort its entries), WrongRange, NotFound, NotDirectory; Conflict (another session has it); NoSpace (too few inode
/// numbers); DelegationLost (the delegation that the client knows has ended, and the write-behind operations under it
/// come first).
pub(crate) fn give(p: &mut Partition, cx: &mut Cx, x: &Delegate) -> FsResult<WriteReply> {
    let caller = cx.caller.clone().ok_or(FsError::Invalid)?;
    let dir = free_dir(p, caller.session, x.dir)?;
    let newest = session::live(p, caller.session)?.delegation;
    let living = p.t.delegations.get(&newest).filter(|d| d.over.is_none());
    // Two first requests of one process can be in flight. Both get the same delegation, because the process may have
    // acknowledged an operation under it before the second request arrives.
    let joins = |d: &Delegation| x.known == newest || (x.known == 0 && d.token == caller.token);
    let (number, given) = match living {
        Some(d) if joins(&d) => (newest, d),
        _ if x.known != 0 => return Err(FsError::DelegationLost),
        _ => begin(p, cx, &caller, newest)?,
    };
    Ok(WriteReply::Delegated(join(p, (x.dir, dir), number, given)))
}

/// Gives those of some directories to the session's delegation that are empty and free. The others stay as they are.
///
/// Errors: Invalid (too many), DelegationLost (that delegation has ended).
pub(crate) fn give_empty(p: &mut Partition, cx: &Cx, x: &DelegateEmpty) -> FsResult<WriteReply> {
    let caller = cx.caller.as_ref().filter(|_| x.dirs.len() <= DELEGATE_EMPTY_MAX).ok_or(FsError::Invalid)?;
    let newest = session::live(p, caller.session)?.delegation;
    let living = p.t.delegations.get(&newest).filter(|d| d.over.is_none() && x.known == newest);
    let given = Delegation { numbers: Vec::new(), ..living.ok_or(FsError::DelegationLost)? };
    let mut all = Vec::new();
    for ino in &x.dirs {
        // A revoked delegate may have acknowledged changes there, which count while no other session changes it.
        let end_of = |dir: &Inode| p.t.delegations.get(&dir.delegation).and_then(|d| d.over);
        if let Ok(dir) = free_dir(p, caller.session, *ino)
            && end_of(&dir) != Some(DelegationEnd::Revoked)
            && (p.is_empty_dir(*ino) || p.faults.gives_full)
            && dir.attr(*ino).flags & AclKind::Default.flag() == 0
        {
            all.push(join(p, (*ino, dir), newest, given.clone()));
        }
    }
    Ok(WriteReply::DelegatedEmpty(all))
}

/// The directory becomes one of the delegation with this number.
fn join(p: &mut Partition, (ino, mut dir): (Ino, Inode), number: u64, given: Delegation) -> Delegated {
    if dir.delegation != number {
        dir.delegation = number;
        dir.trunc_seq += 1; // lists of names that other clients keep are not complete any more
        p.put_inode(ino, &dir);
    }
    reply(ino, &dir, given)
}

fn reply(ino: Ino, dir: &Inode, given: Delegation) -> Delegated {
    let Delegation { watermark, level, numbers, .. } = given;
    Delegated { attr: dir.attr(ino), depth: dir.depth, delegation: dir.delegation, watermark, level, numbers }
}

/// Returns the stored reply of a repeated mutation. A reply that grants a directory may no longer be true: on a recall,
/// the client has returned a directory that it did not know it had, and others have made names there. Errors:
/// DelegationLost.
pub(crate) fn repeated(p: &Partition, stored: FsResult<WriteReply>) -> FsResult<WriteReply> {
    match stored {
        Ok(WriteReply::Delegated(before)) => still_given(p, &before).map(WriteReply::Delegated),
        Ok(WriteReply::DelegatedEmpty(mut all)) => {
            all.retain(|before| still_given(p, before).is_ok());
            Ok(WriteReply::DelegatedEmpty(all))
        }
        other => other,
    }
}

fn still_given(p: &Partition, Delegated { attr, delegation, .. }: &Delegated) -> FsResult<Delegated> {
    let dir = p.any_dir(attr.ino)?;
    // Each grant makes a new version of the names.
    let is_same = dir.delegation == *delegation && dir.trunc_seq == attr.trunc_seq;
    let given = p.delegation_of(&dir).filter(|_| is_same).ok_or(FsError::DelegationLost)?;
    Ok(reply(attr.ino, &dir, given))
}

/// The directory, if it may be delegated to the session now.
fn free_dir(p: &Partition, session: SessionId, ino: Ino) -> FsResult<Inode> {
    let dir = p.any_dir(ino)?;
    p.may_list(session, &dir)?;
    // No Conflict, after which the client would ask until the transaction ends. That may take hours if a partition is
    // away, and ordinary changes of other names there need not wait for it.
    let is_free = locks::entries_exclusive(p, ino).and_then(|()| locks::link_free(p, ino)).is_ok();
    let can_reply = (is_free || p.faults.rash_grants) && !p.t.unsorted.contains(&ino);
    if can_reply { Ok(dir) } else { Err(FsError::NotSupported) }
}

/// Begins the session's next delegation, with which the one before ends.
fn begin(p: &mut Partition, cx: &Cx, caller: &Caller, before: u64) -> FsResult<(u64, Delegation)> {
    let numbers = p.set_aside(DELEGATED_INOS);
    if numbers.is_empty() {
        return Err(FsError::NoSpace);
    }
    if let Some(old) = p.t.delegations.get(&before) {
        p.t.delegations.remove(&old.before);
        if old.over.is_none() {
            p.t.delegations.put(&before, &old.ended(DelegationEnd::GivenBack));
        }
    }
    let (number, level) = (cx.now.0, p.level());
    let Caller { session, token, .. } = *caller;
    let given =
        Delegation { session, token, before, watermark: 0, level, over: None, numbers, late: LateChanges::default() };
    p.t.delegations.put(&number, &given);
    let record = session::live(p, session)?;
    p.t.sessions.put(&session, &Session { delegation: number, ..record });
    Ok((number, given))
}

impl Partition {
    /// The delegation of a directory, if it lives.
    fn delegation_of(&self, dir: &Inode) -> Option<Delegation> {
        let delegation = if dir.delegation == 0 { None } else { self.t.delegations.get(&dir.delegation) };
        delegation.filter(|d| d.over.is_none())
    }
    /// The inode, for a command that changes it. If it is a directory, no delegation may have it, or only the one that
    /// acts. Errors: Conflict; for a delegate DelegationLost.
    pub(crate) fn undelegated(&self, mut inode: Inode) -> FsResult<Inode> {
        let refused = match self.acting {
            _ if !inode.is_dir() || self.faults.no_guard => None,
            0 => self.delegation_of(&inode).map(|_| FsError::Conflict),
            _ if self.merging => self.delegation_of(&inode).map(|_| FsError::Conflict),
            own if own == inode.delegation || self.faults.late_changes => None,
            _ => Some(FsError::DelegationLost),
        };
        self.claim(&mut inode);
        refused.map_or(Ok(inode), Err)
    }
    /// A command changes this directory: an earlier delegate has no part in it any more.
    pub(crate) fn claim(&self, dir: &mut Inode) {
        if dir.delegation != self.acting {
            dir.delegation = 0;
        }
    }
    /// Whether a name of this inode may go or move: NotPermitted if its flags forbid that. A delegate has checked the
    /// flags, but others may have set some since. Its write-behind operation on a file stands anyway, or all operations
    /// after it would be lost, too.
    pub(crate) fn may_lose_name(&self, inode: &Inode) -> FsResult<()> {
        let is_write_behind = self.acting != 0 && !self.partial && !inode.is_dir();
        if is_write_behind { Ok(()) } else { inode.may_change() }
    }
    /// Whether a session may read the names in this directory. Conflict: another session may have changed them.
    pub(crate) fn may_list(&self, session: SessionId, dir: &Inode) -> FsResult<()> {
        match self.delegation_of(dir) {
            Some(d) if d.session != session && !self.faults.no_guard => Err(FsError::Conflict),
            _ => Ok(()),
        }
    }
    /// The session to which this directory is delegated.
    pub fn delegated_dir(&self, dir: Ino) -> Option<DelegatedDir> {
        let inode = self.t.inodes.get(&dir).filter(Inode::is_dir)?;
        let session = self.delegation_of(&inode)?.session;
        Some(DelegatedDir { dir, delegation: inode.delegation, session })
    }
    /// Number of delegations that live.
    pub fn delegations(&self) -> usize {
        self.living_delegations().count()
    }
    /// Their numbers.
    pub fn living_delegations(&self) -> impl Iterator<Item = u64> {
        self.t.delegations.iter().filter(|(_, d)| d.over.is_none()).map(|(number, _)| number)
    }
    /// Delegated directories that must be returned before this can be done. The delegate's own queries do not wait for
    /// them.
    pub fn in_the_way(&self, of: Asked<'_>) -> Vec<DelegatedDir> {
        if self.t.delegations.is_empty() {
            return Vec::new();
        }
        let mut dirs = match of {
            Asked::Write(write) => self.changed_by(write),
            Asked::Read(Read::Lookup { parent: dir, .. } | Read::ReadDir { ino: dir, .. }) => vec![*dir],
            Asked::Read(Read::Open { name: Some((dir, _)), .. }) => vec![*dir],
            Asked::Read(_) => Vec::new(),
            Asked::Part(part) => self.changed_by_part(part),
            Asked::Mend(Mend::DropName { place, .. }) => vec![place.directory],
            Asked::Mend(Mend::SetLinks { ino: dir, .. } | Mend::AddName { directory: dir, .. }) => vec![*dir],
            Asked::Mend(Mend::FenceNames { .. }) => Vec::new(),
            Asked::Directory(dir) => vec![dir],
        };
        dirs.sort_unstable();
        dirs.dedup();
        dirs.into_iter().filter_map(|dir| self.delegated_dir(dir)).collect()
    }
    /// A directory, and what a name in it names: that may be a directory, too, and goes or moves.
    fn both(&self, parent: Ino, name: &Name) -> Vec<Ino> {
        let child = self.find(parent, name).map(|(_, entry)| entry.ino);
        std::iter::once(parent).chain(child).collect()
    }
    fn changed_by(&self, write: &Write) -> Vec<Ino> {
        let effect = write.effect();
        let children = effect.displaced_names().filter_map(|(parent, name)| self.find(parent, name));
        effect.recalled_inodes().chain(children.map(|(_, entry)| entry.ino)).collect()
    }
    fn changed_by_part(&self, part: &TxnPart) -> Vec<Ino> {
        match part {
            TxnPart::Remove { parent, name, .. }
            | TxnPart::Insert { parent, name, .. }
            | TxnPart::Exchange { parent, name, .. }
            | TxnPart::Whiteout { parent, name, .. } => self.both(*parent, name),
            TxnPart::RemoveDirectory { ino } | TxnPart::Moved { ino, .. } | TxnPart::Discard { ino, .. } => vec![*ino],
            TxnPart::Topology
            | TxnPart::MakeDirectory { .. }
            | TxnPart::MakeFile { .. }
            | TxnPart::AddLink { .. }
            | TxnPart::DropLink { .. }
            | TxnPart::Supersede { .. }
            | TxnPart::Untrash { .. } => Vec::new(),
        }
    }
}
