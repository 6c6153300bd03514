//! What the check of a volume finds: in words, and as corrections.

use fusefs_types::{
    FileKind, Ino, Name,
    check::{CheckedInode, CheckedName, Mend},
    units,
};
use std::fmt;

/// Records of a volume that cannot be true together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Contradiction {
    /// Link count, parent, or the partition's list of orphans do not fit the names.
    Links {
        /// The inode as it is.
        inode: CheckedInode,
        /// Link count that follows from its names, and from its subdirectories.
        links: u32,
        /// Parent that follows from the name of a directory.
        parent: Ino,
    },
    /// An inode that has links and no name.
    Nameless(CheckedInode),
    /// A name of an inode that does not exist.
    NameOfNothing(CheckedName),
    /// A directory with several names, or a root with one.
    ManyNames(CheckedInode, u32),
    /// A name that takes its inode for something else.
    OtherType(CheckedInode, CheckedName),
    /// Directories inside each other, which no path from the root reaches.
    Cycle(Vec<Ino>),
}

impl Contradiction {
    /// Place in the order of corrections. Those of link counts come first, because the others change directories.
    pub(super) fn rank(&self) -> u8 {
        match self {
            Contradiction::Links { .. } => 0,
            Contradiction::Nameless(_) => 1,
            Contradiction::NameOfNothing(_) => 2,
            _ => 3,
        }
    }

    /// Corrections, each to be made only if the one before it was. Empty: only a person can say what is right.
    /// `mended`: [`super::CheckReport::mended`], and one more for each counted one since ([`Mend::is_counted`]).
    pub fn mends(&self, mended: u64) -> Vec<Mend> {
        match self {
            Contradiction::Links { inode, links, parent } => {
                let set = set_links(inode, *links, *parent, false);
                // An earlier repair may have promised a name to a file, which has other links by now.
                let fence = (inode.kind != FileKind::Directory).then_some(Mend::FenceNames { mended });
                fence.into_iter().chain([set]).collect()
            }
            // The entries of a lost directory may still be there, and only its name says where they belong.
            Contradiction::NameOfNothing(name) if name.kind == FileKind::Directory => Vec::new(),
            Contradiction::NameOfNothing(name) => vec![Mend::DropName { place: name.place, child: name.child }],
            // An empty file, too: its data may still be in the journal of a client.
            Contradiction::Nameless(inode) => {
                let Ok(name) = Name::new(found_name(inode.ino)) else { return Vec::new() };
                let (links, parent) = match inode.kind {
                    FileKind::Directory => (2 + inode.subdirs, Ino::ROOT),
                    _ => (1, inode.parent),
                };
                let (directory, child, kind) = (Ino::ROOT, inode.ino, inode.kind);
                vec![set_links(inode, links, parent, true), Mend::AddName { directory, name, child, kind, mended }]
            }
            Contradiction::ManyNames(..) | Contradiction::OtherType(..) | Contradiction::Cycle(_) => Vec::new(),
        }
    }

    /// What [`Contradiction::mends`] do, in words; None = nothing.
    pub fn remedy(&self) -> Option<String> {
        Some(match self {
            Contradiction::Links { inode, parent, .. } if inode.parent != *parent => {
                format!("set its parent to {parent}")
            }
            Contradiction::Links { links: 0, .. } => "add it to that list".into(),
            Contradiction::Links { links, .. } => format!("set its link count to {links}"),
            Contradiction::NameOfNothing(name) if name.kind != FileKind::Directory => "remove the name".into(),
            Contradiction::Nameless(inode) => {
                format!("name it {} in the root directory, for its owner alone", found_name(inode.ino))
            }
            _ => return None,
        })
    }
}

/// Name under which an inode comes back that had lost all names.
fn found_name(ino: Ino) -> String {
    format!("lost-{ino}")
}

fn set_links(inode: &CheckedInode, links: u32, parent: Ino, private: bool) -> Mend {
    Mend::SetLinks { ino: inode.ino, change: inode.change, links, parent, private }
}

/// The name that users know a file type by.
fn kind(kind: FileKind) -> &'static str {
    match kind {
        FileKind::Directory => "directory",
        FileKind::Regular => "file",
        FileKind::Symlink => "symbolic link",
        _ => "special file",
    }
}

/// A name with its directory.
fn place(name: &CheckedName) -> String {
    let text = name.name.as_ref().map_or_else(|| format!("at {:x}", name.place.cookie), |name| format!("{name:?}"));
    format!("name {text} in directory {}", name.place.directory)
}

impl fmt::Display for Contradiction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Contradiction::Links { inode, links, parent } => {
                write!(f, "{} {}: ", kind(inode.kind), inode.ino)?;
                match inode {
                    i if i.parent != *parent => write!(f, "its parent is {}, and its name is in {parent}", i.parent),
                    i if i.links != *links => write!(f, "link count {}, which should be {links}", i.links),
                    i if i.orphan => write!(f, "it has a name, and is in the list of inodes without one"),
                    _ => write!(f, "it has no name, and is not in the list of such inodes"),
                }
            }
            Contradiction::Nameless(i) if i.kind == FileKind::Directory => {
                write!(f, "directory {} with {} entries has no name", i.ino, i.size)
            }
            Contradiction::Nameless(i) => {
                write!(f, "{} {} of {} has no name", kind(i.kind), i.ino, units::about(i.size))
            }
            Contradiction::NameOfNothing(name) => write!(f, "{}: inode {} does not exist", place(name), name.child),
            Contradiction::ManyNames(i, names) => write!(f, "{} {} has {names} names", kind(i.kind), i.ino),
            Contradiction::OtherType(i, name) => {
                write!(f, "{}: inode {} is a {}, not a {}", place(name), i.ino, kind(i.kind), kind(name.kind))
            }
            Contradiction::Cycle(inos) => {
                let inos: Vec<String> = inos.iter().map(Ino::to_string).collect();
                write!(f, "directories inside each other, without a way from the root: {}", inos.join(", "))
            }
        }
    }
}
