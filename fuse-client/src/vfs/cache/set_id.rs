//! What the client knows about the set-id bits of a file.

use fusefs_types::{Attr, Mode};

const SET_UID: Mode = 0o4000;
/// Without the group's right to execute, set-gid gives no privilege.
const SET_GID_OF_PROGRAMS: Mode = 0o2010;

/// Whether a program with these attributes runs as its owner or group.
pub(crate) fn is_set_id(attr: &Attr) -> bool {
    attr.mode & SET_UID != 0 || attr.mode & SET_GID_OF_PROGRAMS == SET_GID_OF_PROGRAMS
}

/// What the inode cache has seen of a file's set-id bits.
#[derive(Clone, Copy)]
pub(crate) enum SetIdOrigin {
    /// They were there when the inode entered the cache, as after an eviction or a restart of the client.
    Unknown,
    /// They have appeared since, and the kernel may not know of them.
    Foreign,
    /// The kernel knows them.
    Accepted,
}
