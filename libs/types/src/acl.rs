//! POSIX access control lists, in the form of the extended attributes that Linux has for them. The client's kernel
//! checks permissions by them; partitions keep the permission bits of an inode equal to its list.

use crate::{FsError, FsResult, Mode, limits};
use bytes::{BufMut, Bytes, BytesMut};

/// Which list of an inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AclKind {
    /// Says who may use the inode.
    Access,
    /// Of a directory: what new inodes in it get.
    Default,
}

impl AclKind {
    /// Extended attribute that has the list.
    pub fn name(self) -> &'static str {
        match self {
            AclKind::Access => "system.posix_acl_access",
            AclKind::Default => "system.posix_acl_default",
        }
    }
    /// From the name of an extended attribute; None = it is another one.
    pub fn of(name: &[u8]) -> Option<AclKind> {
        [AclKind::Access, AclKind::Default].into_iter().find(|kind| kind.name().as_bytes() == name)
    }
    /// Bit of [`crate::Attr::flags`] that says whether the inode has this list.
    pub fn flag(self) -> u32 {
        match self {
            AclKind::Access => 1 << 30,
            AclKind::Default => 1 << 31,
        }
    }
}

/// Version of the form.
const VERSION: u32 = 2;
/// Tag, rights, number of the user or group.
const ENTRY_BYTES: usize = 8;

// Whom an entry is about. A list is in the order of these tags.
const OWNER: u16 = 0x01;
const USER: u16 = 0x02;
const OWNING_GROUP: u16 = 0x04;
const GROUP: u16 = 0x08;
/// What all but the owner and others have at most.
const MASK: u16 = 0x10;
const OTHERS: u16 = 0x20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct AclEntry {
    tag: u16,
    /// As in one class of a mode: 0 to 7.
    rights: Mode,
    /// User or group, where the tag needs one.
    id: u32,
}

/// A list of the right form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acl(Vec<AclEntry>);

impl Acl {
    /// From the value of the extended attribute. None: it has no entries, which means that there shall be no list.
    ///
    /// # Errors
    /// TooBig above `limits::ACL_BYTES_MAX`, Invalid for what Linux refuses.
    pub fn parse(value: &[u8]) -> FsResult<Option<Acl>> {
        if value.len() > limits::ACL_BYTES_MAX {
            return Err(FsError::TooBig);
        }
        let (version, entries) = value.split_first_chunk::<4>().ok_or(FsError::Invalid)?;
        if u32::from_le_bytes(*version) != VERSION || !entries.len().is_multiple_of(ENTRY_BYTES) {
            return Err(FsError::Invalid);
        }
        let entry = |e: &[u8]| AclEntry {
            tag: u16::from_le_bytes([e[0], e[1]]),
            rights: u16::from_le_bytes([e[2], e[3]]),
            id: u32::from_le_bytes([e[4], e[5], e[6], e[7]]),
        };
        let list = Acl(entries.chunks_exact(ENTRY_BYTES).map(entry).collect());
        match list.0.is_empty() {
            true => Ok(None),
            false if list.is_valid() => Ok(Some(list)),
            false => Err(FsError::Invalid),
        }
    }

    /// The list that says as much as permission bits.
    pub fn of_mode(mode: Mode) -> Acl {
        let entry = |tag, shift: u32| AclEntry { tag, rights: mode >> shift & 7, id: u32::MAX };
        Acl(vec![entry(OWNER, 6), entry(OWNING_GROUP, 3), entry(OTHERS, 0)])
    }

    fn is_valid(&self) -> bool {
        let count = |tag: u16| self.0.iter().filter(|e| e.tag == tag).count();
        let is_known = |e: &AclEntry| match e.tag {
            USER | GROUP => e.id != u32::MAX,
            tag => matches!(tag, OWNER | OWNING_GROUP | MASK | OTHERS),
        };
        let needs_mask = count(USER) + count(GROUP) > 0;
        self.0.iter().all(|e| is_known(e) && e.rights <= 7)
            && self.0.is_sorted_by_key(|e| e.tag)
            && [OWNER, OWNING_GROUP, OTHERS].into_iter().all(|tag| count(tag) == 1)
            && count(MASK) <= 1
            && (count(MASK) == 1 || !needs_mask)
    }

    fn rights(&self, tag: u16) -> Option<Mode> {
        self.0.iter().find(|e| e.tag == tag).map(|e| e.rights)
    }

    /// Permission bits of an inode that gets this list. Those of the group are the mask, if there is one.
    pub fn mode(&self) -> Mode {
        let group = self.rights(MASK).or(self.rights(OWNING_GROUP));
        let classes = [self.rights(OWNER), group, self.rights(OTHERS)];
        classes.into_iter().fold(0, |mode, rights| mode << 3 | rights.unwrap_or(0))
    }

    /// Whether permission bits say as much as the list.
    pub fn is_mode(&self) -> bool {
        self.0.len() == 3
    }

    /// Value of the extended attribute for an inode with these permission bits: what chmod(2) changes is in them only.
    pub fn value(&self, mode: Mode) -> Bytes {
        let masked = self.rights(MASK).is_some();
        let mut value = BytesMut::with_capacity(4 + self.0.len() * ENTRY_BYTES);
        value.put_u32_le(VERSION);
        for e in &self.0 {
            value.put_u16_le(e.tag);
            value.put_u16_le(match e.tag {
                OWNER => mode >> 6 & 7,
                MASK => mode >> 3 & 7,
                OWNING_GROUP if !masked => mode >> 3 & 7,
                OTHERS => mode & 7,
                _ => e.rights,
            });
            value.put_u32_le(e.id);
        }
        value.freeze()
    }

    /// Whether a user with one group, who does not own the inode, has all of the `wanted` rights to it. `owning` is the
    /// inode's group.
    pub fn allows(&self, (uid, gid): (u32, u32), owning: u32, wanted: Mode) -> bool {
        let mask = self.rights(MASK).unwrap_or(7);
        let gives = |e: &AclEntry| e.rights & mask & wanted == wanted;
        if let Some(user) = self.0.iter().find(|e| e.tag == USER && e.id == uid) {
            return gives(user);
        }
        let is_member = |e: &&AclEntry| match e.tag {
            OWNING_GROUP => gid == owning,
            tag => tag == GROUP && e.id == gid,
        };
        let mut groups = self.0.iter().filter(is_member).peekable();
        if groups.peek().is_some() {
            return groups.any(gives);
        }
        self.rights(OTHERS).unwrap_or(0) & wanted == wanted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONE: u32 = u32::MAX;

    fn value(entries: &[(u16, u16, u32)]) -> Vec<u8> {
        let mut value = VERSION.to_le_bytes().to_vec();
        for (tag, rights, id) in entries {
            value.extend([tag.to_le_bytes(), rights.to_le_bytes()].concat());
            value.extend(id.to_le_bytes());
        }
        value
    }

    fn list(entries: &[(u16, u16, u32)]) -> Acl {
        Acl::parse(&value(entries)).unwrap().unwrap()
    }

    #[test]
    fn only_lists_of_the_form_that_linux_takes_are_taken() {
        let (owner, group, others) = ((OWNER, 6, NONE), (OWNING_GROUP, 4, NONE), (OTHERS, 0, NONE));
        let (user, mask) = ((USER, 7, 5), (MASK, 5, NONE));
        for good in [&[owner, group, others][..], &[owner, group, mask, others], &[owner, user, group, mask, others]] {
            assert!(Acl::parse(&value(good)).unwrap().is_some(), "{good:?}");
        }
        for bad in [
            &[owner, group][..],
            &[owner, user, group, others],
            &[owner, group, user, mask, others],
            &[owner, owner, group, others],
            &[owner, group, mask, mask, others],
            &[(OWNER, 8, NONE), group, others],
            &[owner, (USER, 7, NONE), group, mask, others],
            &[owner, group, others, (0x40, 0, NONE)],
        ] {
            assert_eq!(Acl::parse(&value(bad)), Err(FsError::Invalid), "{bad:?}");
        }
        let good = value(&[owner, group, others]);
        assert_eq!(Acl::parse(&good[..good.len() - 1]), Err(FsError::Invalid));
        assert_eq!(Acl::parse(&[1, 0, 0, 0]), Err(FsError::Invalid), "another version");
        assert_eq!((Acl::parse(&value(&[])), Acl::parse(&[])), (Ok(None), Err(FsError::Invalid)));
        assert_eq!(Acl::parse(&vec![0; limits::ACL_BYTES_MAX + 1]), Err(FsError::TooBig));
    }

    #[test]
    fn lists_and_permission_bits_say_the_same() {
        let plain = list(&[(OWNER, 6, NONE), (OWNING_GROUP, 4, NONE), (OTHERS, 1, NONE)]);
        assert_eq!((plain.mode(), plain.is_mode()), (0o641, true));
        assert_eq!(Acl::of_mode(0o4641), plain);
        assert_eq!(
            list(&[(OWNER, 7, NONE), (OWNING_GROUP, 5, NONE), (OTHERS, 2, NONE)]).value(0o641),
            plain.value(0o641)
        );
        let named = [(OWNER, 7, NONE), (USER, 6, 5), (OWNING_GROUP, 4, NONE), (MASK, 5, NONE), (OTHERS, 0, NONE)];
        let acl = list(&named);
        assert_eq!((acl.mode(), acl.is_mode()), (0o750, false));
        assert_eq!(acl.value(0o4750)[..], value(&named)[..]);
        let less = [(OWNER, 6, NONE), (USER, 6, 5), (OWNING_GROUP, 4, NONE), (MASK, 2, NONE), (OTHERS, 1, NONE)];
        assert_eq!(acl.value(0o621)[..], value(&less)[..], "chmod changes the mask, and not the group's entry");
    }

    #[test]
    fn the_first_entry_that_fits_decides() {
        let acl = list(&[
            (OWNER, 0, NONE),
            (USER, 2, 5),
            (OWNING_GROUP, 1, NONE),
            (GROUP, 6, 9),
            (MASK, 5, NONE),
            (OTHERS, 7, NONE),
        ]);
        let may = |uid, gid, wanted| acl.allows((uid, gid), 8, wanted);
        assert!(!may(5, 9, 2), "the mask takes the right to write");
        assert!(!may(5, 9, 4), "a named user has no rights of a group");
        assert!(may(6, 9, 4) && !may(6, 9, 2) && may(6, 8, 1) && !may(6, 8, 4));
        assert!(may(6, 7, 7), "all others");
    }
}
