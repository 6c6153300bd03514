//! Steps that operations and transaction parts are made of. `can_*` checks change nothing; the others are called only
//! after every check of the operation has passed, because `apply` has no rollback.

use crate::{
    Cx, Partition,
    codec::Put,
    record::{Dentry, DentryKey, Inode, Orphan},
};
use fusefs_types::{
    Attr, FileKind, FsError, FsResult, Ino, Name, limits,
    name::{cookie, name_hash},
};

impl Partition {
    /// Inode of this partition: WrongRange when another one owns it, NotFound when it does not exist.
    pub fn inode(&self, ino: Ino) -> FsResult<Inode> {
        if !self.partial && !self.owns(ino) {
            return Err(FsError::WrongRange);
        }
        // A client owns exactly the inodes that it has.
        self.t.inodes.get(&ino).ok_or(if self.partial { FsError::WrongRange } else { FsError::NotFound })
    }
    /// The same for a command that changes the inode: Conflict for a directory that is delegated
    /// ([`Partition::undelegated`]).
    pub(crate) fn inode_to_change(&self, ino: Ino) -> FsResult<Inode> {
        self.inode(ino).and_then(|inode| self.undelegated(inode))
    }
    /// Directory of this partition that has not been removed, delegated or not.
    pub fn any_dir(&self, ino: Ino) -> FsResult<Inode> {
        let dir = self.inode(ino)?;
        if !dir.is_dir() {
            return Err(FsError::NotDirectory);
        }
        if dir.nlink == 0 { Err(FsError::NotFound) } else { Ok(dir) }
    }
    /// The same for a command that changes the directory or names in it: Conflict if it is delegated.
    pub fn dir(&self, ino: Ino) -> FsResult<Inode> {
        self.any_dir(ino).and_then(|dir| self.undelegated(dir))
    }
    /// Stores an inode, and counts what it takes: for its tree and its owners, or in the trash. One that leaves its
    /// tree for no other one needs [`Partition::replace_inode`].
    pub(crate) fn put_inode(&mut self, ino: Ino, inode: &Inode) {
        if inode.project == 0 && self.t.removed.is_empty() && self.t.counted.is_empty() {
            self.t.inodes.put(&ino, inode);
        } else {
            self.replace_inode(ino, inode);
        }
    }
    /// Dentry of a name.
    pub fn find(&self, parent: Ino, name: &Name) -> Option<(DentryKey, Dentry)> {
        self.same_hash(parent, name).find(|(_, d)| d.name == *name)
    }
    /// Dentries whose names have the hash of `name`.
    fn same_hash(&self, parent: Ino, name: &Name) -> impl Iterator<Item = (DentryKey, Dentry)> {
        let hash = name_hash(&self.hash_key, name.as_bytes());
        let last = cookie(hash, 15);
        self.t
            .dentries
            .range(&DentryKey { parent, cookie: cookie(hash, 0) })
            .take_while(move |(k, _)| k.parent == parent && k.cookie <= last)
    }
    /// Smallest free cookie of a name that is not there; NoSpace at the 17th collision (PROTOCOL 5).
    pub(crate) fn free_cookie(&self, parent: Ino, name: &Name) -> FsResult<DentryKey> {
        let taken = self.same_hash(parent, name).fold(0u16, |bits, (k, _)| bits | 1 << (k.cookie & 15));
        let rank = taken.trailing_ones();
        if rank as usize >= limits::NAME_COLLISIONS_MAX {
            return Err(FsError::NoSpace);
        }
        Ok(DentryKey { parent, cookie: cookie(name_hash(&self.hash_key, name.as_bytes()), rank as u8) })
    }
    /// Adds a dentry at a key of [`Partition::free_cookie`]. The caller touches the directory's inode.
    pub(crate) fn add_name(&mut self, key: DentryKey, name: &Name, ino: Ino, kind: FileKind) {
        self.t.dentries.put(&key, &Dentry { ino, kind, name: name.clone() });
    }
    /// Whether a directory has no entry here.
    pub fn is_empty_dir(&self, ino: Ino) -> bool {
        let mut prefix = Vec::with_capacity(8);
        prefix.key64(ino.0);
        self.t.dentries.prefix(prefix).next().is_none()
    }
    /// The content of a directory changed: mtime, ctime, version, and `links` subdirectories more or less.
    pub(crate) fn touch_dir(&mut self, cx: &Cx, ino: Ino, links: i32) -> FsResult<Attr> {
        let mut dir = self.inode(ino)?;
        self.claim(&mut dir);
        dir.touch_data(cx.stamp_after(dir.change));
        // Version of the dentries: it tells a client whether others have changed the directory (`Attr::entry_version`).
        dir.trunc_seq += 1;
        dir.nlink = dir.nlink.saturating_add_signed(links);
        self.put_inode(ino, &dir);
        Ok(dir.attr(ino))
    }
    /// One name less: link count and ctime. The trash may keep the `name`, if it is known; an inode without names
    /// becomes an orphan otherwise.
    pub(crate) fn drop_link(&mut self, cx: &Cx, ino: Ino, name: Option<(Ino, &Name)>) -> FsResult<Attr> {
        let mut inode = self.inode(ino)?;
        // A directory has one name; its links from `.` and from below go with it. Nothing comes into it any more, so no
        // delegate needs it.
        (inode.nlink, inode.delegation) = (if inode.is_dir() { 0 } else { inode.nlink.saturating_sub(1) }, 0);
        inode.touch(cx.stamp_after(inode.change));
        if let Some(name) = name {
            self.discard(cx, ino, &inode, name);
        }
        self.put_inode(ino, &inode);
        if inode.nlink == 0 && !self.is_kept(ino) {
            self.t.orphans.put(&ino, &Orphan { since: cx.now, maker: None });
        }
        Ok(inode.attr(ino))
    }
    /// Whether the inode may get another name.
    pub(crate) fn can_link(&self, ino: Ino, inode: &Inode) -> FsResult<()> {
        match inode {
            i if i.is_dir() || i.may_change().is_err() => Err(FsError::NotPermitted),
            i if i.nlink == 0 && !self.may_be_named(ino) => Err(FsError::NotFound),
            i if i.nlink >= limits::LINK_MAX => Err(FsError::TooManyLinks),
            _ => Ok(()),
        }
    }
    /// One name more: link count and ctime. TooManyLinks at the limit.
    pub(crate) fn add_link(&mut self, cx: &Cx, ino: Ino) -> FsResult<Attr> {
        let mut inode = self.inode(ino)?;
        if inode.nlink >= limits::LINK_MAX {
            return Err(FsError::TooManyLinks);
        }
        inode.nlink += 1;
        inode.touch(cx.stamp_after(inode.change));
        self.put_inode(ino, &inode);
        if inode.nlink == 1 {
            self.drop_orphan(ino);
        }
        Ok(inode.attr(ino))
    }
    /// A moved inode: ctime; a directory also gets its new parent.
    pub(crate) fn moved(&mut self, cx: &Cx, ino: Ino, parent: Ino) -> FsResult<Attr> {
        let mut inode = self.inode(ino)?;
        self.claim(&mut inode);
        inode.touch(cx.stamp_after(inode.change));
        if inode.is_dir() {
            inode.parent = parent;
        }
        self.put_inode(ino, &inode);
        Ok(inode.attr(ino))
    }
    /// A new inode under the next number. The caller has checked [`Partition::can_alloc`].
    pub(crate) fn new_inode(&mut self, inode: &Inode) -> FsResult<Ino> {
        let ino = self.alloc_ino()?;
        self.put_inode(ino, inode);
        Ok(ino)
    }
    /// Removes an inode with its extents, xattrs, locks and orphan row, and counts what its objects and inline puts
    /// lose. The command must be able to cut all extents.
    pub(crate) fn destroy_inode(&mut self, cx: &mut Cx, ino: Ino) {
        let Some(mut inode) = self.t.inodes.get(&ino) else { return };
        if inode.kind == FileKind::Regular {
            self.cut_all(cx, ino, &mut inode);
        }
        if inode.xattrs > 0 {
            let names: Vec<_> = self.xattr_charges(ino).map(|(k, _)| k).collect();
            for key in names {
                self.t.xattrs.remove(&key);
            }
            self.set_xattr_bytes(&mut inode, 0);
        }
        self.drop_inode_locks(cx, ino);
        self.forget_imported(ino);
        self.remove_inode(ino);
        self.t.orphans.remove(&ino);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::PartitionConfig;
    use fusefs_types::{KeyRange, PartitionId, VolumeId};

    /// Checks: PROTOCOL 5.
    #[test]
    fn the_seventeenth_collision_is_enospc() {
        let mut p = Partition::new(PartitionConfig {
            volume: VolumeId(1),
            partition: PartitionId(1),
            ranges: vec![KeyRange::inos(1, 100)],
            hash_key: [3; 16],
        })
        .unwrap();
        let name = |i: u64| Name::new(format!("n{i}")).unwrap();
        let wanted = name(99);
        let hash = name_hash(&p.hash_key, wanted.as_bytes());
        for rank in 0..16 {
            let key = p.free_cookie(Ino::ROOT, &wanted).unwrap();
            assert_eq!(key.cookie, cookie(hash, rank), "the smallest free rank");
            p.add_name(key, &name(u64::from(rank)), Ino(50), FileKind::Regular);
        }
        assert_eq!(p.free_cookie(Ino::ROOT, &wanted), Err(FsError::NoSpace));
        assert!(p.find(Ino::ROOT, &wanted).is_none(), "equal hashes are not equal names");
        p.t.dentries.remove(&DentryKey { parent: Ino::ROOT, cookie: cookie(hash, 5) });
        assert_eq!(p.free_cookie(Ino::ROOT, &wanted).unwrap().cookie & 15, 5);
    }
}
