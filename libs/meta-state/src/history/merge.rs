//! How old logs merge the late operations of a revoked delegate with what other sessions have done since.
//!
//! - An operation carries what it found ([`WriteBehindOp::found`]), and applies as far as that still holds.
//! - A name that others have taken stays theirs. The delegate's inode gets the name `NAME.conflict-INODE`, under which
//!   its later operations find it.
//! - A removal takes only the inode that it found, and no file that others have changed.
//! - A file that others have changed keeps its name: they may be writing it for a rename of their own.
//! - Once a name or data has been left out, no file is removed or replaced: it may be the only copy by now.
//! - Data that would overwrite a file that others have changed is refused, and so stays in the client's journal.
//! - An attribute that others have changed keeps their value.
//! - A directory that others have removed returns under a conflict name if the delegate has put something into it.

use crate::{Behaviour, Cx, Partition, locks, record::wire::hash, session::is_outcome};
use fusefs_types::{
    FsError, FsResult, Hlc, Ino, Name,
    limits::NAME_MAX,
    ops::{Commit, Create, Link, Piece, Rename, RenameMode, SetAttr, Unlink, Untrash, Write},
    write_behind::WriteBehindOp,
};

/// Levels of removed directories that an operation restores.
const RESTORED_DEPTH_MAX: usize = 64;

/// How a late operation was applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Merged {
    /// As the application was told.
    Whole,
    /// Under a conflict name, in part, or not at all. No data depends on the difference.
    Conflict,
    /// Not at all, although it would have given data a place.
    Missing,
}

impl Merged {
    fn of(is_whole: bool) -> Merged {
        if is_whole { Merged::Whole } else { Merged::Conflict }
    }
}

/// What decides whether a late operation may remove a file.
#[derive(Clone, Copy)]
struct Removal {
    /// When the operation was acknowledged.
    told: Hlc,
    /// An earlier one was [`Merged::Missing`].
    spares: bool,
}

/// The name of an inode whose own name another session has taken. A long name is cut between two characters.
fn conflict_name(name: &Name, ino: Ino) -> FsResult<Name> {
    let (bytes, suffix) = (name.as_bytes(), format!(".conflict-{}", ino.0));
    let is_boundary = |at: &usize| bytes.get(*at).is_none_or(|byte| byte & 0xc0 != 0x80);
    let kept = (0..=bytes.len().min(NAME_MAX - suffix.len())).rev().find(is_boundary).unwrap_or(0);
    Name::new([&bytes[..kept], suffix.as_bytes()].concat())
}

impl Partition {
    /// What a mutation depends on, read before it executes, as earlier clients put it into [`WriteBehindOp::found`]:
    /// the inodes of the names that it removes or replaces (0 = absent); the mode, owner, group, access and
    /// modification time before a setattr; a hash of the extended attribute's value (0 = absent).
    pub(crate) fn found_by(&self, write: &Write) -> Vec<u64> {
        let xattr = |ino, name| {
            let key = crate::record::XattrKey { ino, name };
            vec![self.t.xattrs.get(&key).map_or(0, |xattr| hash(&xattr.value).max(1))]
        };
        match write {
            Write::Unlink(x) => vec![self.named(x.parent, &x.name).0],
            Write::Rename(x) => vec![self.named(x.parent, &x.name).0, self.named(x.new_parent, &x.new_name).0],
            Write::SetAttr(x) => self.t.inodes.get(&x.ino).map_or_else(Vec::new, |i| {
                vec![i.mode.into(), i.uid.into(), i.gid.into(), i.atime.0.cast_unsigned(), i.mtime.0.cast_unsigned()]
            }),
            Write::SetXattr(x) => xattr(x.ino, x.name.clone()),
            Write::RemoveXattr(x) => xattr(x.ino, x.name.clone()),
            _ => Vec::new(),
        }
    }

    /// Applies a late operation. None: it does not say what it found, because an older client has recorded it.
    /// `spares`: an earlier one was [`Merged::Missing`].
    ///
    /// # Errors
    /// Conflict and Overloaded: try again. Any other: there is no place for a new name or for data, and the operation
    /// is refused.
    pub(crate) fn merge(
        &mut self,
        cx: &mut Cx,
        op: &WriteBehindOp,
        write: &Write,
        spares: bool,
    ) -> Option<FsResult<Merged>> {
        let removal = Removal { told: op.told, spares };
        let is_marked = op.spares() && self.has(Behaviour::SparingMerges);
        let merged = match (write, &op.found[..op.found.len() - usize::from(is_marked)]) {
            (Write::Create(x), _) => return Some(self.merge_create(cx, x, op.makes)),
            (Write::Link(x), _) => return Some(self.merge_link(cx, x)),
            (Write::Unlink(x), &[ino]) => self.merge_unlink(cx, x, Ino(ino), removal),
            (Write::Rename(x), &[from, to]) => self.merge_rename(cx, x, (Ino(from), Ino(to)), removal),
            (Write::SetAttr(x), [_, _, _, _, _]) => self.merge_attributes(cx, x, op),
            (Write::SetXattr(_) | Write::RemoveXattr(_), [_]) if self.found_by(write) != op.found => {
                Ok(Merged::Conflict)
            }
            (Write::Commit(x), _) => self.merge_commit(cx, x, op.told),
            (Write::Append(x), _) => {
                let is_gone = self.has_dropped(x.ino, x.trunc_seq, op.told);
                self.execute_write_behind(cx, write).map(|_| if is_gone { Merged::Missing } else { Merged::Whole })
            }
            (Write::SetXattr(_) | Write::RemoveXattr(_), [_]) => {
                self.execute_write_behind(cx, write).map(|_| Merged::Whole)
            }
            _ => return None,
        };
        // Others have removed or protected what it is about.
        let places_data = matches!(write, Write::Rename(_) | Write::Commit(_) | Write::Append(_));
        let left_out = if places_data { Merged::Missing } else { Merged::Conflict };
        Some(merged.or_else(|error| if is_outcome(error) { Ok(left_out) } else { Err(error) }))
    }

    /// Whether a late operation may take a name from this inode.
    fn may_remove(&self, ino: Ino, Removal { told, spares }: Removal) -> bool {
        let is_dir = self.t.inodes.get(&ino).is_some_and(|inode| inode.is_dir());
        is_dir || !(spares || self.is_news(ino, told))
    }

    /// The inode of a name, 0 = none.
    fn named(&self, dir: Ino, name: &Name) -> Ino {
        self.find(dir, name).map_or(Ino(0), |(_, entry)| entry.ino)
    }

    /// The name under which the delegate's inode is: the one that it knows, or the conflict name. Errors: NotFound;
    /// Conflict: another delegate or a transaction may be changing the directory.
    fn name_of(&self, dir: Ino, name: &Name, ino: Ino) -> FsResult<Name> {
        self.dir(dir)?;
        locks::name_free(self, dir, name)?;
        let names = [name.clone(), conflict_name(name, ino)?];
        names.into_iter().find(|name| ino != Ino(0) && self.named(dir, name) == ino).ok_or(FsError::NotFound)
    }

    /// The name that an inode gets in a directory, which is restored if others have removed it.
    fn free_name(&mut self, cx: &mut Cx, dir: Ino, name: &Name, ino: Ino) -> FsResult<(Name, Merged)> {
        let restored = self.restore(cx, dir, RESTORED_DEPTH_MAX)?;
        if self.find(dir, name).is_some() {
            return Ok((conflict_name(name, ino)?, Merged::Conflict));
        }
        Ok((name.clone(), Merged::of(!restored)))
    }

    fn merge_create(&mut self, cx: &mut Cx, x: &Create, ino: Ino) -> FsResult<Merged> {
        let (name, merged) = self.free_name(cx, x.parent, &x.name, ino)?;
        self.execute_write_behind(cx, &Write::Create(Create { name, exclusive: true, ..x.clone() }))?;
        Ok(merged)
    }

    fn merge_link(&mut self, cx: &mut Cx, x: &Link) -> FsResult<Merged> {
        if self.t.inodes.get(&x.ino).is_none_or(|inode| inode.nlink == 0) {
            return Ok(Merged::Missing);
        }
        let (name, merged) = self.free_name(cx, x.parent, &x.name, x.ino)?;
        self.execute_write_behind(cx, &Write::Link(Link { name, ..x.clone() }))?;
        Ok(merged)
    }

    fn merge_unlink(&mut self, cx: &mut Cx, x: &Unlink, ino: Ino, removal: Removal) -> FsResult<Merged> {
        let name = self.name_of(x.parent, &x.name, ino)?;
        if !self.may_remove(ino, removal) {
            return Ok(Merged::Conflict);
        }
        self.execute_write_behind(cx, &Write::Unlink(Unlink { name, ..x.clone() }))?;
        Ok(Merged::Whole)
    }

    fn merge_rename(&mut self, cx: &mut Cx, x: &Rename, (from, to): (Ino, Ino), removal: Removal) -> FsResult<Merged> {
        let name = self.name_of(x.parent, &x.name, from)?;
        let is_theirs = |ino: Ino| self.t.inodes.get(&ino).is_some_and(|i| !i.is_dir() && i.change > removal.told);
        if self.has(Behaviour::SparingMerges) && (is_theirs(from) || (x.mode == RenameMode::Exchange && is_theirs(to)))
        {
            return Ok(Merged::Missing);
        }
        if x.mode == RenameMode::Exchange {
            let new_name = self.name_of(x.new_parent, &x.new_name, to)?;
            self.execute_write_behind(cx, &Write::Rename(Rename { name, new_name, ..x.clone() }))?;
            return Ok(Merged::Whole);
        }
        let is_expected = to != Ino(0) && self.named(x.new_parent, &x.new_name) == to && self.may_remove(to, removal);
        let (new_name, merged) = match is_expected {
            true => (x.new_name.clone(), Merged::Whole),
            false => self.free_name(cx, x.new_parent, &x.new_name, from)?,
        };
        if !is_expected && self.find(x.new_parent, &new_name).is_some() {
            return Ok(Merged::Missing);
        }
        self.execute_write_behind(cx, &Write::Rename(Rename { name, new_name, ..x.clone() }))?;
        // What it replaces may be the delegate's previous version under a conflict name. An error leaves that there.
        let previous = conflict_name(&x.new_name, to)?;
        if to != Ino(0) && self.named(x.new_parent, &previous) == to && self.may_remove(to, removal) {
            let unlink = Unlink { parent: x.new_parent, name: previous, directory: false };
            let _ = self.execute_write_behind(cx, &Write::Unlink(unlink));
        }
        Ok(merged)
    }

    fn merge_commit(&mut self, cx: &mut Cx, x: &Commit, told: Hlc) -> FsResult<Merged> {
        let mut rest = x.clone();
        for file in &mut rest.files {
            let inode = self.inode(file.ino)?;
            if inode.change <= told {
                continue;
            }
            let start = |piece: &Piece| match piece {
                Piece::Extent(extent) => extent.offset,
                Piece::Inline { offset, .. } | Piece::Hole { offset, .. } => *offset,
            };
            if file.pieces.iter().any(|piece| start(piece) < inode.size) {
                return Err(FsError::DelegationLost);
            }
            file.mtime = file.mtime.map(|mtime| mtime.max(inode.mtime));
        }
        let is_gone = x.files.iter().any(|file| self.has_dropped(file.ino, file.trunc_seq, told));
        self.execute_write_behind(cx, &Write::Commit(rest))
            .map(|_| if is_gone { Merged::Missing } else { Merged::Whole })
    }

    /// Whether others have removed or truncated a file since data was written to it. Open handles still get the data.
    fn has_dropped(&self, ino: Ino, trunc_seq: u64, told: Hlc) -> bool {
        let file = self.t.inodes.get(&ino);
        file.is_some_and(|file| file.change > told && (file.nlink == 0 || file.trunc_seq > trunc_seq))
    }

    fn merge_attributes(&mut self, cx: &mut Cx, x: &SetAttr, op: &WriteBehindOp) -> FsResult<Merged> {
        let is_changed = self.inode_to_change(x.ino)?.change > op.told;
        let now = self.found_by(&Write::SetAttr(x.clone()));
        let holds = |field: usize| !is_changed || now.get(field) == op.found.get(field);
        let rest = SetAttr {
            mode: x.mode.filter(|_| holds(0)),
            uid: x.uid.filter(|_| holds(1)),
            gid: x.gid.filter(|_| holds(2)),
            atime: x.atime.filter(|_| holds(3)),
            mtime: x.mtime.filter(|_| holds(4)),
            ..x.clone()
        };
        let merged = Merged::of(rest == *x);
        self.execute_write_behind(cx, &Write::SetAttr(rest))?;
        Ok(merged)
    }

    /// Gives a removed directory a name in its last parent, which is restored too if removed. False: it has a name.
    ///
    /// # Errors
    /// Those of [`Partition::dir`]. NotFound, WrongRange: the directory is freed, or its parent is in another
    /// partition or under another quota.
    fn restore(&mut self, cx: &mut Cx, ino: Ino, depth: usize) -> FsResult<bool> {
        let mut dir = self.inode(ino)?;
        if dir.nlink > 0 || !dir.is_dir() {
            return self.dir(ino).map(|_| false);
        }
        if depth == 0 || !self.owns(dir.parent) {
            return Err(FsError::NotFound);
        }
        locks::link_free(self, ino)?;
        self.restore(cx, dir.parent, depth - 1)?;
        let (parent, name) = (self.dir(dir.parent)?, conflict_name(&Name::new("removed")?, ino)?);
        let kept = self.removed_of(ino).find(|(_, removed)| !removed.given_up);
        if let Some((id, _)) = kept {
            let untrash = Untrash { id, uid: 0, to: Some((dir.parent, name)) };
            return self.execute_write_behind(cx, &Write::Untrash(untrash)).map(|_| true);
        }
        locks::name_free(self, dir.parent, &name)?;
        locks::entries_shared(self, dir.parent)?;
        if parent.project != dir.project || self.find(dir.parent, &name).is_some() {
            return Err(FsError::NotFound);
        }
        let key = self.free_cookie(dir.parent, &name)?;
        self.drop_marks(ino);
        dir.nlink = 2;
        dir.touch(cx.stamp_after(dir.change));
        self.put_inode(ino, &dir);
        self.drop_orphan(ino);
        self.add_name(key, &name, ino, dir.kind);
        self.touch_dir(cx, dir.parent, 1)?;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_conflict_name_fits_and_splits_no_character() {
        let of = |text: String| conflict_name(&Name::new(text).unwrap(), Ino(77)).unwrap();
        assert_eq!(of("state".into()).as_bytes(), b"state.conflict-77");
        assert_eq!(of("é".repeat(127)).as_bytes(), format!("{}.conflict-77", "é".repeat(121)).as_bytes());
    }
}
