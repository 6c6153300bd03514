//! What users and groups have and may have (owned by `crate::ops::owners`): key = user or group. And how far the inodes
//! are counted that were there before the partition did that.

use super::{Inode, Record, RecordHome};
use crate::codec::{Get, Put};
use fusefs_types::{
    FsError, FsResult, Ino,
    quota::{Amount, FileOwner},
};

const VERSION: u8 = 1;

/// Two kinds of amounts by owner, each in a tree of its own.
macro_rules! by_owner {
    ($($(#[$doc:meta])* $tree:literal $name:ident;)*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct $name(pub Amount);

        impl Record for $name {
            const TREE: u8 = $tree;
            type Key = FileOwner;
            fn home(&self, _: &FileOwner) -> RecordHome {
                RecordHome::Group
            }
            fn encode_key(key: &FileOwner, out: &mut Vec<u8>) {
                match *key {
                    FileOwner::User(id) => out.u8(0).key32(id),
                    FileOwner::Group(id) => out.u8(1).key32(id),
                };
            }
            fn decode_key(bytes: &[u8]) -> FsResult<FileOwner> {
                let mut g = Get(bytes);
                let owner = match g.u8()? {
                    0 => FileOwner::User(g.key32()?),
                    1 => FileOwner::Group(g.key32()?),
                    _ => return Err(FsError::Corrupt),
                };
                g.end().map(|()| owner)
            }
            fn encode(&self, out: &mut Vec<u8>) {
                out.u8(VERSION).u64(self.0.bytes).u64(self.0.inodes);
            }
            fn decode(bytes: &[u8]) -> FsResult<$name> {
                let mut g = Get(bytes);
                g.version(VERSION)?;
                let amount = Amount { bytes: g.u64()?, inodes: g.u64()? };
                g.end().map(|()| $name(amount))
            }
        }
    )*};
}

by_owner! {
    /// What the inodes of a user or group use here. No row: nothing.
    36 OwnerUse;
    /// What a user or group may use in the volume, in the partition of its root. No row: there is no limit.
    37 OwnerLimit;
}

/// The only record of its tree. Without it no inode is counted yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Counted {
    /// Inodes below this one are in [`OwnerUse`]. `Ino(u64::MAX)` = all.
    pub below: Ino,
}

impl Record for Counted {
    const TREE: u8 = 38;
    type Key = ();
    fn home(&self, _: &()) -> RecordHome {
        RecordHome::Group
    }
    fn encode_key(_: &(), out: &mut Vec<u8>) {
        out.u8(0);
    }
    fn decode_key(bytes: &[u8]) -> FsResult<()> {
        if bytes == [0] { Ok(()) } else { Err(FsError::Corrupt) }
    }
    fn encode(&self, out: &mut Vec<u8>) {
        out.u8(VERSION).u64(self.below.0);
    }
    fn decode(bytes: &[u8]) -> FsResult<Counted> {
        let mut g = Get(bytes);
        g.version(VERSION)?;
        let counted = Counted { below: Ino(g.u64()?) };
        g.end().map(|()| counted)
    }
}

/// What an inode counts for its user and its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owned {
    /// Both.
    pub owners: [FileOwner; 2],
    /// Bytes allocated.
    pub bytes: u64,
}

impl Owned {
    /// Whether it counts is another question: the trash may keep it.
    pub fn of(inode: &Inode) -> Owned {
        Owned { owners: [FileOwner::User(inode.uid), FileOwner::Group(inode.gid)], bytes: inode.charged_bytes() }
    }
}
