//! `cp -a` and `sed -i` set a file's mode as an access control list. A delegate executes that locally as a chmod.

use super::Shadow;
use fusefs_types::{
    FileKind, Ino, Mode,
    acl::{Acl, AclKind},
    ops::{SetAttr, Write},
};

const SET_ID: Mode = 0o6000;
const STICKY: Mode = 0o1000;

impl Shadow {
    /// For a change of a list on an inode that has none before or after it: the chmod with the same effect, or the
    /// change itself if it has no effect. None for all other mutations.
    pub(super) fn without_acl(&self, write: &Write) -> Option<Write> {
        match write {
            Write::SetXattr(x) if AclKind::of(&x.name) == Some(AclKind::Access) => {
                let old = self.plain_mode(x.ino).filter(|mode| mode & SET_ID == 0)?;
                let new = old & STICKY | Acl::parse(&x.value).ok()?.filter(|list| list.is_mode())?.mode();
                let chmod = SetAttr { ino: x.ino, mode: Some(new), ..SetAttr::default() };
                Some(if new == old { write.clone() } else { Write::SetAttr(chmod) })
            }
            Write::RemoveXattr(x) if AclKind::of(&x.name) == Some(AclKind::Default) => {
                self.plain_mode(x.ino).map(|_| write.clone())
            }
            _ => None,
        }
    }

    /// The mode of an inode that could have lists and has none. No other session reaches an inode that is known here.
    fn plain_mode(&self, ino: Ino) -> Option<Mode> {
        let inode = self.partition.t.inodes.get(&ino)?;
        let has_list = inode.flags & (AclKind::Access.flag() | AclKind::Default.flag()) != 0;
        (!has_list && inode.kind != FileKind::Symlink).then_some(inode.mode)
    }
}
