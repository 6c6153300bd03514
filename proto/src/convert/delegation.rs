//! How a delegation is requested and granted.

use super::{
    common::list,
    data::{attr, need_attr},
};
use crate::metanode::v1 as pb;
use fusefs_types::{
    FsError, FsResult, Ino, limits,
    ops::{Delegate, DelegateEmpty, Delegated},
};

/// Request for a directory to the wire.
pub fn delegate(x: &Delegate) -> pb::Delegate {
    pb::Delegate { dir: x.dir.0, known: x.known }
}

/// Request for a directory from the wire.
pub fn from_delegate(x: pb::Delegate) -> Delegate {
    Delegate { dir: Ino(x.dir), known: x.known }
}

/// Encodes the reply to a request for a directory.
pub fn delegated(x: &Delegated) -> pb::Delegated {
    pb::Delegated {
        attr: Some(attr(&x.attr)),
        depth: u32::from(x.depth),
        delegation: x.delegation,
        watermark: x.watermark,
        level: x.level,
        numbers: numbers(&x.numbers),
    }
}

/// Decodes the reply to a request for a directory.
pub fn from_delegated(x: pb::Delegated) -> FsResult<Delegated> {
    Ok(Delegated {
        attr: need_attr(x.attr)?,
        depth: u8::try_from(x.depth).map_err(|_| FsError::Invalid)?,
        delegation: x.delegation,
        watermark: x.watermark,
        level: x.level,
        numbers: from_numbers(x.numbers)?,
    })
}

/// Request for empty directories to the wire.
pub fn delegate_empty(x: &DelegateEmpty) -> pb::DelegateEmpty {
    pb::DelegateEmpty { dirs: x.dirs.iter().map(|dir| dir.0).collect(), known: x.known }
}

/// Request for empty directories from the wire.
pub fn from_delegate_empty(x: pb::DelegateEmpty) -> FsResult<DelegateEmpty> {
    Ok(DelegateEmpty { dirs: list(x.dirs, limits::DELEGATE_EMPTY_MAX, |dir| Ok(Ino(dir)))?, known: x.known })
}

/// Encodes the reply to a request for empty directories.
pub fn delegated_empty(all: &[Delegated]) -> pb::DelegatedEmpty {
    pb::DelegatedEmpty { dirs: all.iter().map(delegated).collect() }
}

/// Decodes the reply to a request for empty directories.
pub fn from_delegated_empty(x: pb::DelegatedEmpty) -> FsResult<Vec<Delegated>> {
    list(x.dirs, limits::DELEGATE_EMPTY_MAX, from_delegated)
}

/// Inode numbers to the wire.
pub fn numbers(ranges: &[(u64, u64)]) -> Vec<pb::NumberRange> {
    ranges.iter().map(|&(next, end)| pb::NumberRange { next, end }).collect()
}

/// Inode numbers from the wire: no more ranges than a delegation has numbers.
pub fn from_numbers(ranges: Vec<pb::NumberRange>) -> FsResult<Vec<(u64, u64)>> {
    list(ranges, limits::DELEGATED_INOS as usize, |r| Ok((r.next, r.end)))
}
