//! Attributes with the changes that this mount has not committed yet.

use super::atimes::LastRead;
use fusefs_data_path::DirtyAttr;
use fusefs_types::Attr;

/// What this mount has done to an inode and not sent to the cluster yet.
#[derive(Clone, Copy)]
pub(crate) struct Untold {
    /// Uncommitted bytes.
    pub(super) dirty: Option<DirtyAttr>,
    /// It was read.
    pub(super) read: Option<LastRead>,
}

/// Lays uncommitted size, times and bytes over attributes (PROTOCOL 37), and what the commit does to the others.
/// Whether the bytes lie in holes is known when they are committed; until then they count as if they did, up to the
/// size: never fewer blocks than there are.
pub(crate) fn overlay(mut attr: Attr, untold: Untold) -> Attr {
    let set = untold.dirty.and_then(|d| d.set);
    attr.atime = set.and_then(|s| s.atime).unwrap_or(attr.atime); // what was read before that is forgotten
    if let Some(read) = untold.read {
        attr.atime = read.atime(&attr);
    }
    if let Some(d) = untold.dirty {
        attr.size = attr.size.max(d.size);
        attr.allocated = attr.allocated.saturating_add(d.bytes).min(attr.size.max(attr.allocated));
        if let Some(mtime) = d.mtime {
            attr.mtime = mtime;
            attr.ctime = attr.ctime.max(mtime);
        }
        if d.kill_priv {
            attr.mode &= !0o4000;
            attr.mode &= if attr.mode & 0o010 != 0 { !0o2000 } else { !0 };
        }
    }
    if let Some(set) = set {
        attr.mode = set.mode.map_or(attr.mode, |mode| mode.to);
        attr.uid = set.uid.map_or(attr.uid, |uid| uid.to);
        attr.gid = set.gid.map_or(attr.gid, |gid| gid.to);
        attr.mtime = set.mtime.unwrap_or(attr.mtime);
        attr.ctime = attr.ctime.max(set.told);
    }
    attr
}
