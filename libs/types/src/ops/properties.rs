//! The properties of a mutation that follow from the mutation alone, without a partition's state. Clients, partitions
//! and metanodes all read them here, so they cannot classify an operation differently.
//!
//! No match has a wildcard: a new operation does not compile until each property is decided for it.
#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

use super::{Append, Commit, CommitFile, Create, NewNode, Piece, Rename, RenameMode, Unlink, Write};
use crate::{Hlc, Ino, Name, limits};

/// Newest feature level of partitions that this binary executes. Clients send it in every envelope. The masters' log
/// has separate levels, in `cluster-state`.
pub const FEATURE_LEVEL: u32 = 17;
/// The feature level of release b7cace5d, the oldest that can be part of a cluster. A leader raises its partition to it
/// before it serves.
pub const FLOOR_LEVEL: u32 = 16;
/// Metanodes of this level sign URLs, and its clients use them.
pub const SIGNING_LEVEL: u32 = 17;
/// From this level on, every replica knows [`Read::LeaseEntries`](super::Read::LeaseEntries).
pub const ENTRY_LEASE_LEVEL: u32 = 17;
/// Feature level from which a partition acts on [`super::SetLock::memory`]. Below it, every replica ignores that field.
pub const SHARED_MEMORY_LEVEL: u32 = 17;
/// Feature level from which extended attributes count as used space, and are limited for each inode.
pub const XATTR_CHARGE_LEVEL: u32 = 17;

/// Whether a mutation grows a partition's state, which decides its fate on a metanode that is short of memory or disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StateGrowth {
    /// It frees space or needs little, so it is always admitted. Removals and changes of attributes are thus not
    /// refused even during a checkpoint or backup, when each block that they change exists twice.
    Negligible,
    /// It adds state, and the application can still be given an error.
    Refusable,
    /// It adds data that the application was told is written, so it is delayed rather than refused where possible.
    Acknowledged,
}

/// Whether a client that holds a delegation may complete a mutation locally and send it to the partition later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteBehind {
    /// Clients do so.
    Used,
    /// A partition accepts it in a batch, but clients send it synchronously.
    Accepted,
    /// It needs what only the partition knows, so the partition refuses it in a batch.
    Refused,
}

/// What a mutation changes, as far as delegations, leases on names and the order of write-behind depend on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteEffect<'a> {
    /// Adds a name to this directory.
    AddsName(Ino),
    /// Removes a name.
    RemovesName(&'a Unlink),
    /// Moves a name, and may replace another.
    MovesName(&'a Rename),
    /// Changes the attributes of this inode, which may be a directory.
    ChangesInode(Ino),
    /// Writes data at given offsets.
    Commits(&'a Commit),
    /// Writes data at the end of a file.
    Appends(&'a Append),
    /// Delegates this directory, recalling it from another session if necessary.
    Delegates(Ino),
    /// Delegates those of these directories that are free, and recalls nothing.
    DelegatesFree(&'a [Ino]),
    /// Changes no name and no directory, and carries no data that close(2) waits for.
    Other,
}

impl Write {
    /// Lowest feature level of a partition at which its leader may propose this mutation. Below it, a replica may run a
    /// binary that does not know the command, and would stop. A new operation, or a new field that older binaries would
    /// ignore, needs a new [`FEATURE_LEVEL`].
    pub fn level(&self) -> u32 {
        match self {
            Write::Create(_)
            | Write::Link(_)
            | Write::Unlink(_)
            | Write::SetAttr(_)
            | Write::Commit(_)
            | Write::Append(_)
            | Write::SetXattr(_)
            | Write::RemoveXattr(_)
            | Write::SetLock(_)
            | Write::Tmpfile(_)
            | Write::Rename(_)
            | Write::Untrash(_)
            | Write::SetAtimes(_)
            | Write::CopyRange(_)
            | Write::Reserve(_)
            | Write::Delegate(_)
            | Write::DelegateEmpty(_)
            | Write::Supersede(_)
            | Write::QueueCopy(_) => FLOOR_LEVEL,
        }
    }

    /// File data that it carries inline.
    pub fn inline_bytes(&self) -> usize {
        let inline = |piece: &Piece| if let Piece::Inline { bytes, .. } = piece { bytes.len() } else { 0 };
        if let Write::Commit(x) = self {
            x.files.iter().flat_map(|f| &f.pieces).map(inline).sum()
        } else if let Write::Append(x) = self {
            x.pieces.iter().map(inline).sum()
        } else {
            0
        }
    }

    /// Whether it carries more data than a partition keeps inline for long. The leader soon packs it into an object.
    pub fn is_staged(&self) -> bool {
        self.inline_bytes() > limits::INLINE_COMMIT_BYTES_MAX
    }

    /// Whether it grows the partition's state.
    pub fn growth(&self) -> StateGrowth {
        let is_hole = |piece: &Piece| matches!(piece, Piece::Hole { .. });
        match self {
            Write::Commit(x) if x.files.iter().flat_map(|f| &f.pieces).all(is_hole) => StateGrowth::Negligible,
            Write::Commit(_) => StateGrowth::Acknowledged,
            Write::Append(x) if x.acknowledged => StateGrowth::Acknowledged,
            Write::Rename(x) if matches!(x.mode, RenameMode::Whiteout { .. }) => StateGrowth::Refusable,
            Write::Create(_)
            | Write::Tmpfile(_)
            | Write::Link(_)
            | Write::SetXattr(_)
            | Write::Append(_)
            | Write::CopyRange(_)
            | Write::Reserve(_)
            | Write::SetAtimes(_)
            | Write::Delegate(_)
            | Write::QueueCopy(_)
            | Write::DelegateEmpty(_) => StateGrowth::Refusable,
            Write::Unlink(_)
            | Write::Rename(_)
            | Write::SetAttr(_)
            | Write::RemoveXattr(_)
            | Write::SetLock(_)
            | Write::Supersede(_)
            | Write::Untrash(_) => StateGrowth::Negligible,
        }
    }

    /// Memory that it takes while it waits in a queue. Names are short and do not count.
    pub fn memory_bytes(&self) -> usize {
        let inline = |piece: &Piece| if let Piece::Inline { bytes, .. } = piece { bytes.len() } else { 0 };
        let in_pieces = |pieces: &[Piece]| size_of_val(pieces) + pieces.iter().map(inline).sum::<usize>();
        let more: usize = match self {
            Write::Commit(x) => x.files.iter().map(|f| size_of::<CommitFile>() + in_pieces(&f.pieces)).sum(),
            Write::Append(x) => in_pieces(&x.pieces),
            Write::SetXattr(x) => x.value.len(),
            Write::SetAtimes(x) => size_of_val(&x.times[..]),
            Write::Create(Create { node: NewNode::Symlink(target), .. }) => target.len(),
            Write::Create(_)
            | Write::Link(_)
            | Write::Unlink(_)
            | Write::Rename(_)
            | Write::SetAttr(_)
            | Write::RemoveXattr(_)
            | Write::SetLock(_)
            | Write::Tmpfile(_)
            | Write::CopyRange(_)
            | Write::Reserve(_)
            | Write::Untrash(_)
            | Write::Delegate(_)
            | Write::Supersede(_)
            | Write::QueueCopy(_)
            | Write::DelegateEmpty(_) => 0,
        };
        size_of::<Write>() + more
    }

    /// Whether a delegate may complete it locally. Clients never do that with data in an object: a partition refuses
    /// objects of an earlier client process that it does not know (PROTOCOL 33).
    pub fn write_behind(&self) -> WriteBehind {
        let is_inline = |piece: &Piece| matches!(piece, Piece::Inline { .. });
        let used_if = |used: bool| if used { WriteBehind::Used } else { WriteBehind::Accepted };
        match self {
            // The leader must be able to refuse it: staged bytes are bounded.
            Write::Commit(_) | Write::Append(_) if self.is_staged() => WriteBehind::Refused,
            Write::Create(Create { node: NewNode::External(_), .. }) | Write::Supersede(_) | Write::QueueCopy(_) => {
                WriteBehind::Refused
            }
            Write::Create(_)
            | Write::Link(_)
            | Write::Unlink(_)
            | Write::Rename(_)
            | Write::SetXattr(_)
            | Write::RemoveXattr(_) => WriteBehind::Used,
            Write::SetAttr(x) => used_if(x.size.is_none() && x.flags.is_none()),
            Write::Commit(x) => used_if(x.files.iter().flat_map(|f| &f.pieces).all(is_inline)),
            Write::Append(x) => used_if(x.pieces.iter().all(is_inline)),
            Write::SetLock(_)
            | Write::Tmpfile(_)
            | Write::Untrash(_)
            | Write::SetAtimes(_)
            | Write::CopyRange(_)
            | Write::Reserve(_)
            | Write::Delegate(_)
            | Write::DelegateEmpty(_) => WriteBehind::Refused,
        }
    }

    /// What it changes.
    pub fn effect(&self) -> WriteEffect<'_> {
        match self {
            Write::Create(x) => WriteEffect::AddsName(x.parent),
            Write::Link(x) => WriteEffect::AddsName(x.parent),
            Write::Untrash(x) => x.to.as_ref().map_or(WriteEffect::Other, |(dir, _)| WriteEffect::AddsName(*dir)),
            Write::Unlink(x) => WriteEffect::RemovesName(x),
            Write::Supersede(x) => WriteEffect::RemovesName(&x.entry),
            Write::QueueCopy(_) => WriteEffect::Other,
            Write::Rename(x) => WriteEffect::MovesName(x),
            Write::SetAttr(x) => WriteEffect::ChangesInode(x.ino),
            Write::SetXattr(x) => WriteEffect::ChangesInode(x.ino),
            Write::RemoveXattr(x) => WriteEffect::ChangesInode(x.ino),
            Write::Commit(x) => WriteEffect::Commits(x),
            Write::Append(x) => WriteEffect::Appends(x),
            Write::Delegate(x) => WriteEffect::Delegates(x.dir),
            Write::DelegateEmpty(x) => WriteEffect::DelegatesFree(&x.dirs),
            Write::SetLock(_) | Write::Tmpfile(_) | Write::SetAtimes(_) | Write::CopyRange(_) | Write::Reserve(_) => {
                WriteEffect::Other
            }
        }
    }

    /// Inodes that it names by number, other than its [directories](WriteEffect::directories) and those that it asks to
    /// have delegated.
    pub fn inodes(&self) -> Vec<Ino> {
        match self {
            Write::Link(x) => vec![x.ino],
            Write::SetAttr(x) => vec![x.ino],
            Write::Commit(x) => x.files.iter().map(|f| f.ino).collect(),
            Write::Append(x) => vec![x.ino],
            Write::SetXattr(x) => vec![x.ino],
            Write::RemoveXattr(x) => vec![x.ino],
            Write::SetLock(x) => vec![x.ino],
            Write::Tmpfile(x) => vec![x.parent],
            Write::CopyRange(x) => vec![x.ino, x.from],
            Write::Reserve(x) => vec![x.ino],
            Write::Supersede(x) => vec![x.ino],
            Write::QueueCopy(x) => x.inos.clone(),
            Write::SetAtimes(x) => x.times.iter().map(|time| time.ino).collect(),
            Write::Untrash(x) => vec![x.id.ino],
            Write::Create(_) | Write::Unlink(_) | Write::Rename(_) | Write::Delegate(_) | Write::DelegateEmpty(_) => {
                Vec::new()
            }
        }
    }
}

impl<'a> WriteEffect<'a> {
    /// Directories in which names change, each once.
    pub fn directories(self) -> impl Iterator<Item = Ino> {
        let both = match self {
            Self::AddsName(dir) => [Some(dir), None],
            Self::RemovesName(x) => [Some(x.parent), None],
            Self::MovesName(x) => [Some(x.parent), (x.new_parent != x.parent).then_some(x.new_parent)],
            Self::ChangesInode(_)
            | Self::Commits(_)
            | Self::Appends(_)
            | Self::Delegates(_)
            | Self::DelegatesFree(_)
            | Self::Other => [None, None],
        };
        both.into_iter().flatten()
    }

    /// Directories whose leases must expire first: their names change, or a delegate may change them from now on.
    pub fn leased_directories(self) -> impl Iterator<Item = Ino> {
        let one = if let Self::Delegates(dir) = self { Some(dir) } else { None };
        let many = if let Self::DelegatesFree(dirs) = self { dirs } else { &[] };
        self.directories().chain(one).chain(many.iter().copied())
    }

    /// Inodes whose delegations must be returned first. The same holds for directories that the
    /// [displaced names](Self::displaced_names) refer to, which takes a lookup.
    pub fn recalled_inodes(self) -> impl Iterator<Item = Ino> {
        let own = if let Self::ChangesInode(ino) | Self::Delegates(ino) = self { Some(ino) } else { None };
        self.directories().chain(own)
    }

    /// Names whose inodes are removed, replaced or moved, each with its directory.
    pub fn displaced_names(self) -> impl Iterator<Item = (Ino, &'a Name)> {
        let both = match self {
            Self::RemovesName(x) => [Some((x.parent, &x.name)), None],
            Self::MovesName(x) => [Some((x.parent, &x.name)), Some((x.new_parent, &x.new_name))],
            Self::AddsName(_)
            | Self::ChangesInode(_)
            | Self::Commits(_)
            | Self::Appends(_)
            | Self::Delegates(_)
            | Self::DelegatesFree(_)
            | Self::Other => [None, None],
        };
        both.into_iter().flatten()
    }

    /// The name whose inode loses a link, if the name exists.
    pub fn unlinked_name(self) -> Option<(Ino, &'a Name)> {
        let exchanges = matches!(self, Self::MovesName(x) if x.mode == RenameMode::Exchange);
        self.displaced_names().last().filter(|_| !exchanges)
    }

    /// The latest time that applications were shown for the data and attributes that it carries; Hlc(0) = none.
    pub fn time_shown(self) -> Hlc {
        let latest = match self {
            Self::Commits(x) => x.files.iter().flat_map(|f| [f.mtime, f.set.map(|set| set.told)]).flatten().max(),
            Self::Appends(x) => x.mtime,
            Self::AddsName(_)
            | Self::RemovesName(_)
            | Self::MovesName(_)
            | Self::ChangesInode(_)
            | Self::Delegates(_)
            | Self::DelegatesFree(_)
            | Self::Other => None,
        };
        Hlc(latest.and_then(|time| u64::try_from(time.0).ok()).unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ops::{Delegate, DelegateEmpty, SetAttr};

    fn name(text: &'static str) -> Name {
        Name::new(text).unwrap()
    }

    fn rename(new_parent: u64, mode: RenameMode) -> Write {
        let (parent, new_parent) = (Ino(2), Ino(new_parent));
        Write::Rename(Rename { parent, name: name("from"), new_parent, new_name: name("to"), mode })
    }

    fn numbers(inos: impl Iterator<Item = Ino>) -> Vec<u64> {
        inos.map(|ino| ino.0).collect()
    }

    #[test]
    fn leases_and_delegations_guard_different_directories() {
        let cases: [(Write, [&[u64]; 3]); 5] = [
            (rename(2, RenameMode::Replace), [&[2], &[2], &[2]]),
            (rename(3, RenameMode::Replace), [&[2, 3], &[2, 3], &[2, 3]]),
            (Write::SetAttr(SetAttr { ino: Ino(4), ..SetAttr::default() }), [&[], &[], &[4]]),
            (Write::Delegate(Delegate { dir: Ino(5), known: 0 }), [&[], &[5], &[5]]),
            (Write::DelegateEmpty(DelegateEmpty { dirs: vec![Ino(6), Ino(7)], known: 1 }), [&[], &[6, 7], &[]]),
        ];
        for (write, [changed, leased, untrashed]) in cases {
            let effect = write.effect();
            assert_eq!(numbers(effect.directories()), changed, "{write:?}");
            assert_eq!(numbers(effect.leased_directories()), leased, "{write:?}");
            assert_eq!(numbers(effect.recalled_inodes()), untrashed, "{write:?}");
        }
    }

    #[test]
    fn a_rename_unlinks_its_target_unless_it_exchanges() {
        let (replace, exchange) = (rename(3, RenameMode::Replace), rename(3, RenameMode::Exchange));
        assert_eq!(replace.effect().unlinked_name(), Some((Ino(3), &name("to"))));
        assert_eq!(exchange.effect().unlinked_name(), None);
        assert_eq!(exchange.effect().displaced_names().count(), 2);
        let unlink = Write::Unlink(Unlink { parent: Ino(2), name: name("gone"), directory: false });
        assert_eq!(unlink.effect().unlinked_name(), Some((Ino(2), &name("gone"))));
    }

    #[test]
    fn partitions_accept_more_write_behind_than_clients_use() {
        let set = |size| Write::SetAttr(SetAttr { size, ..SetAttr::default() }).write_behind();
        assert_eq!((set(None), set(Some(0))), (WriteBehind::Used, WriteBehind::Accepted));
        assert_eq!(Write::Delegate(Delegate { dir: Ino(5), known: 0 }).write_behind(), WriteBehind::Refused);
    }
}
