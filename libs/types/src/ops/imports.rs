//! Operations on imported files.

use super::Unlink;
use crate::{
    Ino,
    external::{ExternalFile, ExternalId},
};

/// Removes a pristine file, or puts a new inode with its owner, mode and xattrs under its name (PROTOCOL 107). A
/// transaction, which the inode's partition coordinates. Reply: the attributes of the new inode, or else the old one.
/// Errors: NotFound (it is not that file any more), InUse (a mount may have it open), NotPermitted (flags),
/// WouldBlock (its name is busy or has changed: look it up again).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Supersede {
    /// File.
    pub ino: Ino,
    /// Its only name.
    pub entry: Unlink,
    /// Its object.
    pub expected: ExternalId,
    /// What takes its place.
    pub by: Option<Box<ExternalFile>>,
    /// Set by the leader: the term in which it has found the file closed.
    pub term: u64,
}

/// Has the leader copy the external data of files into the volume's store. Reply: Committed, without attributes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueCopy {
    /// Files of one partition, at most [`crate::external::EXTERNAL_FILES_MAX`]. Missing ones are ignored.
    pub inos: Vec<Ino>,
}
