//! What the client believes that the kernel has cached, as two state machines: [`KernelNames`] for the dentries of a
//! mount, and [`KernelPages`] for the pages, size and attributes of one inode. They take events and the time, and
//! decide whether to reply, to fail with ESTALE, to wait or to invalidate. They do no I/O and read no clock; the module
//! `coherence` carries their decisions out. `tests/it/linux` runs both against a model of the rules below.
//!
//! # Linux's rules
//!
//! Names (`fs/namei.c`, `fs/fuse/dir.c`):
//!
//! 1. A dentry is trusted until its validity ends, rounded up to a timer tick (`fuse_dentry_revalidate`). The validity
//!    starts when the caller wakes up after the reply.
//! 2. OPEN, SETATTR and LINK identify a file by its inode number and carry no name (`fuse_send_open`). Any time can
//!    pass between the path walk and such a request. A walk through `/proc/PID/fd` sends no LOOKUP at all.
//! 3. A system call that gets ESTALE is repeated once, and that walk revalidates every dentry (`retry_estale`,
//!    `do_filp_open`). The application sees a second ESTALE. Calls on descriptors are not repeated, nor
//!    are `mkdir`, `mknod`, `symlink` and `link` if the lookup of their new name fails (`filename_create`).
//! 4. If a revalidation fails or finds another inode, the kernel ignores the error, drops the dentry and sends a second
//!    LOOKUP (`lookup_fast`, `lookup_slow`).
//! 5. Invalidating a name needs the lock of its directory (`fuse_reverse_inval_entry`), which the kernel holds during
//!    requests that change the directory. It detaches all mounts below, and so does a revalidation that fails.
//! 6. A rename moves the kernel's dentry and its validity, whichever inode the server has moved (`d_move`). One between
//!    two names of one inode succeeds without a request (`vfs_rename`).
//! 7. A directory has one dentry. Moving it to another parent needs the mount's rename lock, so a lookup within a
//!    rename fails with ESTALE instead (`__d_unalias`).
//! 8. All threads that the mount's PID namespace cannot see appear as thread 0 (`fuse_get_req`).
//!
//! Pages and sizes (`fs/fuse/inode.c`, `fs/fuse/file.c`):
//!
//! 9. A short READ reply leaves zeroes in the rest of its pages. They are read as data once the size grows over them,
//!    and are written back if their page is dirty (`fuse_short_read`, `fuse_writepage_args_setup`).
//! 10. An attribute reply sets the size first and drops the pages afterwards, waiting for each locked one
//!     (`fuse_change_attributes`). It drops them only if the size or the mtime has changed.
//! 11. An invalidation or a finished write makes the kernel discard the attributes and short reads that are in flight
//!     (`attr_version`). Replies to SETATTR and LINK are applied however old they are. A truncation keeps the old size,
//!     and has both discarded, until its thread has woken up after the reply (`FUSE_I_SIZE_UNSTABLE`).
//! 12. A notification can raise the size (`fuse_notify_store`), but only a reply can lower it.
//! 13. `read` and `stat` refresh expired attributes. Appends, mappings, `sendfile`, `splice` and `copy_file_range` use
//!     the size that the kernel has.
//! 14. Dropping a page waits for its lock, which a READ holds until its reply, and for its writeback, which a
//!     truncation blocks (`invalidate_inode_pages2_range`, `fuse_set_nowrite`).
//! 15. A cached write copies into the pages before it is sent, and is split after a partly filled page that is not up
//!     to date (`fuse_fill_write_pages`). A direct write is split after 256 pages, of which each buffer of a vector
//!     takes at least one (`fuse_get_user_pages`). No request says that more follows. A handle's mode is fixed when it
//!     is opened.
//! 16. From Linux 6.6 on, a direct handle can be mapped shared, and a direct write first drops the pages of its range
//!     (`fuse_direct_io`). Mappings and `sendfile` fill pages even through a direct handle.
//!
//! All times are CLOCK_BOOTTIME nanoseconds.

mod names;
mod pages;
mod zeroes;

pub(crate) use names::{
    Detach, DirName, GivenName, KernelNames, LeaseRequest, RETRY_TIMEOUT, STEP_TIMEOUT, VALIDITY_MAX,
};
pub(crate) use pages::{KernelPages, Refresh, ReplyKind, misplaced_pages, padded_pages, starts_page, without_padding};
pub(crate) use zeroes::zero_runs;

use std::time::Duration;

/// The smallest page of Linux.
const PAGE: u64 = 4096;
/// How much longer than its validity the kernel may trust a name or attributes (rule 1). A tick is up to 10 ms.
pub(crate) const KERNEL_TICKS: Duration = Duration::from_millis(25);
