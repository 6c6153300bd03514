//! Quotas of directories: what `fusefs quota` does, a command at a time, and what leaders do about it.

use super::*;
use fusefs_types::quota::{Amount, QUOTA_ROOT, TreeQuota};

/// Where a leader is with an entry whose inode another partition has.
#[derive(Clone, Copy, Debug)]
pub(super) enum Enlist {
    Ask,
    /// The inode had this stamp. Is the entry still to be sorted?
    Seen(Hlc),
    Send(Hlc),
}

impl Cluster {
    fn quota(&mut self, ino: Ino, step: QuotaStep) -> Check<FsResult<()>> {
        let to = self.owner(ino.into());
        Ok(self.internal(to, Internal::Quota(step))?.map(drop))
    }
    /// What the partitions know of a tree, or of all (0).
    fn quotas(&self, project: u32) -> Vec<TreeQuota> {
        let read = |n: &Node| match n.p.read(SessionId(0), &Read::Quotas { project }) {
            Ok(ReadReply::Quotas(all)) => all,
            _ => Vec::new(),
        };
        TreeQuota::sum(self.nodes.iter().flat_map(read))
    }
    /// Whether all entries are in their trees. Partitions say so with whatever tree they are asked for.
    fn sorted(&self) -> bool {
        self.quotas(1).iter().all(|tree| tree.unsorted == 0)
    }
    /// A client asks for a quota or for its end, unless it is about this directory already.
    pub(super) fn start_quota(&mut self, root_dir: Ino, remove: bool) {
        let busy = self.pool.iter().any(|m| matches!(m, Msg::Quota { root_dir: other, .. } if *other == root_dir));
        if root_dir != Ino::ROOT && !busy {
            self.pool.push(Msg::Quota { root_dir, remove });
        }
    }
    /// The next command for a quota.
    pub(super) fn go_on_with_quota(&mut self, root_dir: Ino, remove: bool) -> Check {
        let known = self.quotas(0).into_iter().find(|tree| tree.root_dir == root_dir);
        let dir = self.nodes[self.owner(root_dir.into())].p.inode(root_dir).ok().filter(|dir| dir.nlink > 0);
        let again = match (known, dir) {
            (None, _) if remove => return Ok(()),
            (None, Some(_)) => {
                let limit = Some(Amount { bytes: 1, inodes: 1 });
                self.quota(Ino::ROOT, QuotaStep::Limit { root_dir, limit })?.is_ok()
            }
            (Some(tree), Some(dir)) if !remove => {
                if dir.flags & QUOTA_ROOT != 0 && dir.project == tree.project {
                    return Ok(()); // it has one
                }
                self.count("quota set");
                self.quota(root_dir, QuotaStep::RootDir { root_dir, project: tree.project })? == Err(FsError::Conflict)
            }
            (Some(_), Some(dir)) if dir.flags & QUOTA_ROOT != 0 => {
                self.quota(root_dir, QuotaStep::RootDir { root_dir, project: 0 })?.is_ok()
            }
            (Some(tree), Some(dir)) if dir.project == tree.project => {
                // What sorts the directory itself must come to an end before it can begin again.
                if self.sorted() {
                    _ = self.quota(dir.parent, QuotaStep::Unsort { dir: dir.parent })?;
                }
                true
            }
            (Some(_), _) => {
                self.count("quota removed");
                _ = self.quota(Ino::ROOT, QuotaStep::Limit { root_dir, limit: None })?;
                false
            }
            (None, None) => false,
        };
        if again {
            self.pool.push(Msg::Quota { root_dir, remove });
        }
        Ok(())
    }
    /// The next step of a leader with an entry of another partition's inode.
    pub(super) fn enlist(&mut self, from: usize, stray: Stray, at: Enlist) -> Check {
        let owner = self.owner(stray.ino.into());
        let sorted = Msg::Propose { to: from, command: Internal::Quota(stray.sorted()) };
        let next = match at {
            Enlist::Ask => match self.nodes[owner].p.read(SessionId(0), &Read::GetAttr { ino: stray.ino }) {
                Ok(ReadReply::Attr(attr)) => Msg::Enlist { from, stray, at: Enlist::Seen(attr.change) },
                Err(FsError::NotFound) => sorted,
                _ => return Ok(()),
            },
            Enlist::Seen(_) if !self.nodes[from].p.is_stray(&stray) => return Ok(()),
            Enlist::Seen(change) => Msg::Enlist { from, stray, at: Enlist::Send(change) },
            Enlist::Send(change) => {
                let message = stray.message(PartitionId(from as u64 + 1), change);
                match self.internal(owner, Internal::Txn(message))? {
                    Ok(_) => sorted,
                    Err(FsError::Conflict) => return Ok(()),
                    Err(e) => return Err(format!("{stray:?} is refused: {e}")),
                }
            }
        };
        self.count(format!("enlist: {}", short(&at)));
        self.pool.push(next);
        Ok(())
    }
    /// At rest each inode with one name is in the tree of its directory.
    pub fn trees(&self) -> Check {
        let mut queue = vec![(Ino::ROOT, 0)];
        while let Some((ino, around)) = queue.pop() {
            let inode = self.nodes[self.owner(ino.into())].p.inode(ino).map_err(|e| format!("{ino:?}: {e}"))?;
            if inode.flags & QUOTA_ROOT == 0 && inode.project != around {
                return Err(format!("{ino:?} is in tree {}, its directory in {around}", inode.project));
            }
            if inode.is_dir() {
                queue.extend(self.list(ino)?.into_iter().map(|(_, child)| (child, inode.project)));
            }
        }
        if self.sorted() { Ok(()) } else { Err("entries are unsorted at rest".into()) }
    }
}
