//! Directory trees with a quota (`docs/design/metadata.md`): which inodes are in a tree, and what they use.
//!
//! - An inode has the number of its tree, 0 = none: that of the directory in which it is made. Names and links stay in
//!   their tree, else CrossDevice.
//!   As in XFS, usage cannot move between trees atomically.
//! - A directory that gets another number has *unsorted* entries. The leader's background work sorts them in the order
//!   of their readdir cookies, a batch per command, and one that leaves its directory before is sorted first. So an
//!   entry in front of that work has the number of its directory, unless it is a quota root, or a file with names in
//!   several trees.
//! - A directory of another partition that moves comes into the tree with the steps of its transaction.
//! - The partition of the volume's root has the limits. No partition refuses anything for them: the client does, before
//!   it acknowledges a write (PROTOCOL 35).

use super::owners;
use crate::{
    Cx, Partition,
    delegate::DelegatedDir,
    locks,
    record::{Charge, Dentry, DentryKey, Inode, Quota, Unsorted},
};
use fusefs_types::{
    FileKind, FsError, FsResult, Hlc, Ino, Name, PartitionId, SessionId,
    check::NamePlace,
    limits,
    ops::Write,
    quota::{Amount, QUOTA_ROOT, QuotaStep, TreeQuota},
    trash::RemovedId,
    txn::{TxnId, TxnMessage, TxnPart, TxnStep},
};
use std::collections::BTreeMap;

/// With so many unsorted directories a command goes on.
const SORTED_AT_ONCE: usize = 64;

/// An entry of an unsorted directory whose inode another partition has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stray {
    /// The entry.
    pub place: NamePlace,
    /// Stamp of its unsorted directory.
    pub since: Hlc,
    /// The inode.
    pub ino: Ino,
    /// Tree of the directory.
    pub project: u32,
}

impl Stray {
    /// The message that brings the inode into the tree; `change` is the inode's stamp. The reply Ok allows
    /// [`Stray::sorted`].
    pub fn message(&self, coordinator: PartitionId, change: Hlc) -> TxnMessage {
        // The number of no transaction: no floor is above it.
        let txn = TxnId { coordinator, seq: u64::MAX };
        let step = TxnStep::Enlist(self.ino, change);
        TxnMessage { txn, part: 0, floor: 0, session: SessionId(0), project: self.project, step }
    }
    /// The command that goes on behind the entry.
    pub fn sorted(&self) -> QuotaStep {
        QuotaStep::Sort { sorted: Some((self.place, self.since)) }
    }
}

/// Executes a command about limits.
pub(crate) fn apply(p: &mut Partition, cx: &mut Cx, step: &QuotaStep) -> FsResult<()> {
    match *step {
        QuotaStep::Limit { root_dir, limit } => return set_limit(p, root_dir, limit),
        QuotaStep::RootDir { root_dir, project } => return set_quota_root(p, cx, root_dir, project),
        QuotaStep::Unsort { dir } => {
            p.dir(dir)?;
            locks::entries_exclusive(p, dir)?; // one that leaves now would not be sorted first
            unsort(p, cx, dir);
        }
        QuotaStep::Owner { owner, limit } => return owners::set_limit(p, owner, limit),
        QuotaStep::Sort { sorted } => {
            sort(p, cx, sorted);
            owners::count(p, cx);
        }
    }
    Ok(())
}

/// Errors: WrongRange, Invalid (the root: the volume has limits of its own), NoSpace (too many quotas).
fn set_limit(p: &mut Partition, root_dir: Ino, limit: Option<Amount>) -> FsResult<()> {
    if !p.owns(Ino::ROOT) {
        return Err(FsError::WrongRange);
    }
    if root_dir == Ino::ROOT || root_dir.0 == 0 {
        return Err(FsError::Invalid);
    }
    let (mut known, mut limited, mut last) = (None, 0, (0, Quota::default()));
    for row in p.t.quotas.iter() {
        known = known.or((row.1.root_dir == root_dir).then_some(row));
        limited += usize::from(row.1.root_dir.0 != 0);
        last = row;
    }
    match (known, limit) {
        (Some((project, quota)), Some(limit)) => p.put_quota(project, &Quota { limit, ..quota }),
        (Some((project, quota)), None) => p.put_quota(project, &Quota { used: quota.used, ..Quota::default() }),
        (None, Some(limit)) if limited < limits::QUOTAS_MAX => {
            let project = last.0.checked_add(1).ok_or(FsError::NoSpace)?;
            p.put_quota(project, &Quota { root_dir, limit, used: Amount::default() });
            p.put_quota(last.0, &last.1); // it may go now
        }
        (None, Some(_)) => return Err(FsError::NoSpace),
        (None, None) => {}
    }
    Ok(())
}

/// Errors: WrongRange, NotFound, NotDirectory; Conflict while a transaction works in the directory, or while it is
/// delegated.
fn set_quota_root(p: &mut Partition, cx: &Cx, root_dir: Ino, project: u32) -> FsResult<()> {
    let mut dir = p.dir(root_dir)?;
    let is_quota_root = dir.flags & QUOTA_ROOT != 0;
    if project == 0 && is_quota_root {
        dir.flags &= !QUOTA_ROOT;
        dir.touch(cx.stamp);
        p.put_inode(root_dir, &dir);
    } else if project != 0 && (!is_quota_root || dir.project != project) {
        dir.flags |= QUOTA_ROOT;
        enter(p, cx, root_dir, dir, project)?;
    }
    Ok(())
}

/// An inode comes into this tree, and what is in a directory follows. Conflict while a transaction works in the
/// directory, or a delegate: they may bring an entry with the old number.
fn enter(p: &mut Partition, cx: &Cx, ino: Ino, inode: Inode, project: u32) -> FsResult<()> {
    let mut inode = p.undelegated(inode)?;
    if inode.is_dir() {
        locks::entries_exclusive(p, ino)?;
        unsort(p, cx, ino);
    }
    inode.project = project;
    inode.touch(cx.stamp);
    p.replace_inode(ino, &inode);
    Ok(())
}

/// The entries of a directory are to be sorted, from the first one on.
fn unsort(p: &mut Partition, cx: &Cx, dir: Ino) {
    if p.is_empty_dir(dir) {
        p.t.unsorted.remove(&dir);
    } else {
        p.t.unsorted.put(&dir, &Unsorted { from: 0, since: cx.now });
    }
}

/// An inode here, if it has to come into the tree of its directory.
fn stranger(p: &Partition, ino: Ino, project: u32) -> Option<Inode> {
    p.t.inodes.get(&ino).filter(|inode| inode.project != project && inode.flags & QUOTA_ROOT == 0)
}

/// Sorts an entry whose inode is here.
fn sort_in(p: &mut Partition, cx: &Cx, ino: Ino, project: u32) -> FsResult<()> {
    stranger(p, ino, project).map_or(Ok(()), |inode| enter(p, cx, ino, inode, project))
}

/// The same for an entry of another partition. Conflict if the inode has another stamp by now. It gets a new one here
/// in any case: a copy of the message that comes later must not bring it into a tree that its directory has left.
pub(crate) fn enlist(p: &mut Partition, cx: &Cx, ino: Ino, change: Hlc, project: u32) -> FsResult<()> {
    let mut inode = match p.inode(ino) {
        Err(FsError::NotFound) => return Ok(()),
        found => found?,
    };
    if inode.change != change {
        return Err(FsError::Conflict);
    }
    if inode.flags & QUOTA_ROOT != 0 {
        return Ok(()); // it gets a new stamp when it stops being a quota root
    }
    if inode.project != project {
        return enter(p, cx, ino, inode, project);
    }
    inode = p.undelegated(inode)?;
    inode.touch(cx.stamp);
    p.put_inode(ino, &inode);
    Ok(())
}

/// Goes on behind an entry that another partition has sorted, then with a batch of entries here.
fn sort(p: &mut Partition, cx: &mut Cx, sorted: Option<(NamePlace, Hlc)>) {
    if let Some((place, since)) = sorted
        && let Some(row) = p.t.unsorted.get(&place.directory)
        && row.since == since
        && row.from <= place.cookie
    {
        let from = place.cookie.saturating_add(1);
        p.t.unsorted.put(&place.directory, &Unsorted { from, since });
    }
    let dirs: Vec<Ino> = p.t.unsorted.iter().take(SORTED_AT_ONCE).map(|(dir, _)| dir).collect();
    for dir in dirs {
        // Its own directory may have been sorted a moment ago: then it begins again.
        if let Some(row) = p.t.unsorted.get(&dir) {
            sort_entries(p, cx, dir, row);
        }
    }
}

/// Sorts entries of a directory until the command may do no more, or one has to wait.
fn sort_entries(p: &mut Partition, cx: &mut Cx, dir: Ino, row: Unsorted) {
    let project = p.t.inodes.get(&dir).map_or(0, |inode| inode.project);
    let page: Vec<(DentryKey, Dentry)> = entries(p, dir, row.from).take(cx.cuts + 1).collect();
    for (key, entry) in page {
        if cx.cuts == 0 || !p.owns(entry.ino) || sort_in(p, cx, entry.ino, project).is_err() {
            p.t.unsorted.put(&dir, &Unsorted { from: key.cookie, ..row });
            return;
        }
        cx.cuts -= 1;
    }
    p.t.unsorted.remove(&dir);
}

fn entries(p: &Partition, dir: Ino, from: u64) -> impl Iterator<Item = (DentryKey, Dentry)> {
    p.t.dentries.range(&DentryKey { parent: dir, cookie: from }).take_while(move |(key, _)| key.parent == dir)
}

/// What the leader can do now.
#[derive(Default)]
pub(crate) struct QuotaWork {
    /// A batch can be sorted here.
    pub here: bool,
    /// Entries that other partitions have to sort.
    pub strays: Vec<Stray>,
    /// Directories that are the next to be sorted, once their delegates have returned them.
    pub delegated: Vec<DelegatedDir>,
}

/// Derived from the records: each leader finds the same.
pub(crate) fn work(p: &Partition) -> QuotaWork {
    let mut work = QuotaWork::default();
    for (dir, row) in p.t.unsorted.iter().take(SORTED_AT_ONCE) {
        let project = p.t.inodes.get(&dir).map_or(0, |inode| inode.project);
        let next = entries(p, dir, row.from).next();
        let delegated = next.as_ref().and_then(|(_, entry)| p.delegated_dir(entry.ino));
        match next {
            Some((key, entry)) if !p.owns(entry.ino) => work.strays.push(Stray {
                place: NamePlace { directory: dir, cookie: key.cookie },
                since: row.since,
                ino: entry.ino,
                project,
            }),
            // Its transaction ends soon, and that wakes the leader.
            Some((_, entry)) if locks::entries_exclusive(p, entry.ino).is_err() => {}
            Some((_, entry)) if delegated.is_some() && stranger(p, entry.ino, project).is_some() => {
                work.delegated.extend(delegated)
            }
            _ => work.here = true,
        }
    }
    work
}

/// Tree of the directory whose partition coordinates a transaction.
pub(crate) fn tree_of(p: &Partition, write: &Write) -> u32 {
    p.t.inodes.get(&write.route().ino).map_or(0, |dir| dir.project)
}

/// CrossDevice if a part of a transaction would bring a name or a link from this tree into another one. An inode that
/// moves may be unsorted: it comes into the tree first, also if the transaction is aborted later. The directory that it
/// leaves is in the tree, and locked until then. Conflict: it is a directory in which another transaction works.
pub(crate) fn stays(p: &mut Partition, cx: &Cx, part: &TxnPart, project: u32) -> FsResult<()> {
    match part {
        TxnPart::Insert { parent: ino, .. } | TxnPart::Exchange { parent: ino, .. } | TxnPart::AddLink { ino } => {
            match p.t.inodes.get(ino) {
                Some(inode) if inode.project != project => Err(FsError::CrossDevice),
                _ => Ok(()),
            }
        }
        TxnPart::Moved { ino, .. } => sort_in(p, cx, *ino, project),
        TxnPart::Untrash { id, uid, .. } => untrashed(p, cx, *id, *uid, project).map(drop),
        _ => Ok(()),
    }
}

/// A removed name is about to come back in a directory of this tree. An inode without another name comes into the tree
/// with it: in the trash it counts for none. CrossDevice: its other names are in another tree. All other errors are
/// those of [`Partition::can_untrash`], and Conflict.
pub(crate) fn untrashed(p: &mut Partition, cx: &Cx, id: RemovedId, uid: u32, project: u32) -> FsResult<Inode> {
    locks::link_free(p, id.ino)?;
    let inode = p.can_untrash(id, uid)?;
    if inode.nlink == 0 {
        sort_in(p, cx, id.ino, project)?;
    } else if inode.project != project {
        return Err(FsError::CrossDevice);
    }
    Ok(inode)
}

/// What the partition knows of a tree, or of all (0).
pub(super) fn list(p: &Partition, project: u32) -> Vec<TreeQuota> {
    let unsorted = p.t.unsorted.len();
    let tree = |(project, q): (u32, Quota)| TreeQuota {
        project,
        root_dir: q.root_dir,
        limit: q.limit,
        used: q.used,
        unsorted,
    };
    if project != 0 {
        return vec![tree((project, p.t.quotas.get(&project).unwrap_or_default()))];
    }
    p.t.quotas.iter().take(2 * limits::QUOTAS_MAX).map(tree).collect()
}

/// What is counted for trees, compared with their inodes.
pub(crate) fn fsck(p: &Partition, problems: &mut Vec<String>) {
    let mut sums: BTreeMap<u32, Amount> = BTreeMap::new();
    for (_, inode) in p.t.inodes.iter().filter(|(ino, inode)| p.kept_inode(*ino, inode).is_none()) {
        let Some(Charge { project, bytes }) = Charge::of(&inode) else { continue };
        let sum = sums.entry(project).or_default();
        *sum = Amount { bytes: sum.bytes.wrapping_add(bytes), inodes: sum.inodes + 1 };
    }
    let counted = p.t.quotas.iter().map(|(project, quota)| (project, quota.used));
    let counted: BTreeMap<u32, Amount> = counted.filter(|(_, used)| *used != Amount::default()).collect();
    if counted != sums {
        problems.push(format!("quotas: counted {counted:?}, inodes say {sums:?}"));
    }
}

impl Partition {
    /// An inode of a tree was made, changed or removed, or came into another tree.
    pub(crate) fn charge(&mut self, before: Option<Charge>, after: Option<Charge>) {
        let Some(Charge { project, .. }) = before.or(after).filter(|_| before != after) else { return };
        if after.is_some_and(|after| after.project != project) {
            self.charge(before, None);
            return self.charge(None, after);
        }
        let amount = |inode: Option<Charge>| inode.map_or((0, 0), |inode| (inode.bytes, 1));
        let ((old_bytes, old), (new_bytes, new)) = (amount(before), amount(after));
        let mut quota = self.t.quotas.get(&project).unwrap_or_default();
        // What was there before is in the sum.
        quota.used.bytes = quota.used.bytes.wrapping_add(new_bytes).wrapping_sub(old_bytes);
        quota.used.inodes = quota.used.inodes.wrapping_add(new).wrapping_sub(old);
        self.put_quota(project, &quota);
    }
    /// Stores the row of a tree. One that says nothing goes. But the partition that gives out the numbers keeps the
    /// last one: the next tree must have another number.
    fn put_quota(&mut self, project: u32, quota: &Quota) {
        let more = || self.t.quotas.range(&project).any(|(other, _)| other > project);
        let is_last = || self.owns(Ino::ROOT) && !more();
        if *quota == Quota::default() && !is_last() {
            self.t.quotas.remove(&project);
        } else if project != 0 {
            self.t.quotas.put(&project, quota);
        }
    }
    /// Whether the entry is still to be sorted.
    pub fn is_stray(&self, stray: &Stray) -> bool {
        let key = DentryKey { parent: stray.place.directory, cookie: stray.place.cookie };
        let row = self.t.unsorted.get(&key.parent);
        let waits = row.is_some_and(|row| row.since == stray.since && row.from <= key.cookie);
        waits && self.t.dentries.get(&key).is_some_and(|entry| entry.ino == stray.ino)
    }
    /// An entry is about to leave its directory: if it is unsorted, it comes into the directory's tree first. One of
    /// another partition does so there if it is a directory ([`stays`]). Conflict: it is a file, and sorted soon.
    pub(crate) fn sort_leaving(&mut self, cx: &Cx, dir: Ino, name: &Name) -> FsResult<()> {
        if self.t.unsorted.is_empty() {
            return Ok(());
        }
        let (Some(row), Some((key, entry))) = (self.t.unsorted.get(&dir), self.find(dir, name)) else { return Ok(()) };
        if key.cookie < row.from {
            return Ok(());
        }
        if !self.owns(entry.ino) {
            // A file moves also if its own part is refused.
            return if entry.kind == FileKind::Directory { Ok(()) } else { Err(FsError::Conflict) };
        }
        let project = self.inode(dir)?.project;
        sort_in(self, cx, entry.ino, project)
    }
}
