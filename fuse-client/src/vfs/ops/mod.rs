//! The operations of [`Vfs`], by subject.

mod attrs;
mod chattr;
mod dirs;
mod files;
mod locks;
mod lost_data;
mod mapped;
mod mount_point;
mod names;
mod privileges;
mod space;
mod trash;
mod xattrs;

pub use space::{KEEP_SIZE, PUNCH_HOLE, SEEK_DATA, SEEK_HOLE, ZERO_RANGE};
pub(super) use {dirs::Listings, lost_data::RefusedMoves, mapped::MappedFiles};

use super::{
    Change, DirItem, EntryReply, FsStat, Lookup, OpenReply, Request, Vfs, cache, check_size, coherence, handle,
    kernel_cache, ns, unexpected,
};
