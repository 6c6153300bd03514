//! The vfs' own request head, whatever library read the request (PROTOCOL 46), and its replies.

pub(super) mod caller;
pub(super) mod under_way;

use super::handle::Creating;
use bytes::Bytes;
use fusefs_types::{
    Attr, FileKind, Ino,
    hooks::{ForTests, Injection},
    ids::{MountId, OpId, Origin},
};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::{sync::Arc, time::Duration};
use tokio::sync::Notify;
use under_way::WriteUnderWay;

/// Set when the application was interrupted; long waits look at it or wait for it. A transport that cannot deliver
/// interrupts (fuser) never sets it.
#[derive(Clone, Debug, Default)]
pub struct Interrupt(Arc<Raised>);

#[derive(Debug, Default)]
struct Raised {
    set: AtomicBool,
    changed: Notify,
}

impl Interrupt {
    /// The application was interrupted.
    pub fn raise(&self) {
        self.0.set.store(true, Ordering::Release);
        self.0.changed.notify_waiters();
    }
    /// Whether it was.
    pub fn raised(&self) -> bool {
        self.0.set.load(Ordering::Acquire)
    }
    /// Returns once it was.
    pub async fn wait(&self) {
        loop {
            let changed = self.0.changed.notified();
            if self.raised() {
                return;
            }
            changed.await;
        }
    }
}

/// Lock flags of a request: distinguishes flock(2) from fcntl(2) locks where the transport tells.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LockFlags {
    /// FUSE_LK_FLOCK
    pub flock: bool,
    /// Owner as the kernel names it.
    pub owner: u64,
}

/// The system call behind a request, which a model of the kernel supplies in place of /proc.
#[derive(Clone, Copy, Debug)]
pub struct SystemCall {
    /// None: /proc is asked.
    pub number: Option<libc::c_long>,
}

impl Injection for SystemCall {
    const NONE: &'static SystemCall = &SystemCall { number: None };
}

/// Head of a request. Arguments are owned values given to the methods of [`super::Vfs`].
#[derive(Debug, Default)]
pub struct Request {
    /// Number of the request in its kernel connection, without the resend bit.
    pub unique: u64,
    /// The kernel sent it again to a new client process.
    pub resent: bool,
    /// Caller's file-system uid.
    pub uid: u32,
    /// Caller's file-system gid.
    pub gid: u32,
    /// Supplementary groups where the transport has them.
    pub gids: Vec<u32>,
    /// Thread id in the mounter's pid namespace, 0 elsewhere; it grants nothing (PROTOCOL 52).
    pub pid: u32,
    /// The same where this process finds it in /proc, else 0.
    pub thread: u32,
    /// What that thread is doing.
    pub system_call: ForTests<SystemCall>,
    /// It comes from an NFS client: it names files by handle and not by path, and no kernel has checked permissions.
    pub by_handle: bool,
    /// Lock flags.
    pub lock: LockFlags,
    /// Permission bits that the caller's umask took from the mode of a new inode.
    pub masked: u16,
    /// Interrupt token.
    pub interrupt: Interrupt,
    /// A write that must clear set-uid and set-gid: the writer may not keep them, and the kernel has not cleared them.
    /// So must an access control list of a user who is not in the file's group.
    kill_priv: AtomicBool,
    /// A write of bytes that a process has stored into a mapping, perhaps long ago.
    mapped: AtomicBool,
    /// A read whose reply goes into the page cache, whatever the mode of its handle.
    fills_pages: AtomicBool,
    /// Mutations issued so far; numbers the steps of a plan.
    steps: AtomicU32,
    /// [`super::Vfs::register`] has noted its number as outstanding.
    registered: AtomicBool,
    /// While a request of an earlier process is under way, any inode may be one that it made.
    maker: Mutex<Option<Creating>>,
    /// Until the bytes of this write are in the file, reads wait for them. A read is under way until its reply.
    write: Mutex<Option<WriteUnderWay>>,
}

impl Request {
    /// A request of `uid`:`gid`.
    pub fn new(unique: u64, uid: u32, gid: u32) -> Request {
        Request { unique, uid, gid, ..Request::default() }
    }
    /// This request must clear set-uid and set-gid of the file that it changes (FUSE_WRITE_KILL_SUIDGID,
    /// FATTR_KILL_SUIDGID), or set-gid of the inode that gets an access control list (FUSE_SETXATTR_ACL_KILL_SGID).
    pub fn kill_privileges(&self) {
        self.kill_priv.store(true, Ordering::Relaxed);
    }
    pub(super) fn kills_privileges(&self) -> bool {
        self.kill_priv.load(Ordering::Relaxed)
    }
    /// This write brings what was stored into a mapping (FUSE_WRITE_CACHE).
    pub fn set_mapped(&self) {
        self.mapped.store(true, Ordering::Relaxed);
    }
    pub(super) fn is_mapped(&self) -> bool {
        self.mapped.load(Ordering::Relaxed)
    }
    /// The reply to this read goes into the page cache (it lacks FUSE_READ_LOCKOWNER).
    pub fn set_fills_pages(&self) {
        self.fills_pages.store(true, Ordering::Relaxed);
    }
    pub(super) fn fills_pages(&self) -> bool {
        self.fills_pages.load(Ordering::Relaxed)
    }
    pub(super) fn set_under_way(&self, write: WriteUnderWay) {
        *self.write.lock() = Some(write);
    }
    pub(super) fn is_under_way(&self) -> bool {
        self.write.lock().is_some()
    }
    /// Reads see the bytes of this write. One that fails ends with its request.
    pub(super) fn landed(&self) {
        self.write.lock().take();
    }
    pub(super) fn set_registered(&self) {
        self.registered.store(true, Ordering::Relaxed);
    }
    pub(super) fn set_maker(&self, maker: Creating) {
        *self.maker.lock() = Some(maker);
    }
    /// Undoes [`Request::set_registered`] and [`Request::set_maker`]; returns whether the request was registered.
    pub(super) fn take_registered(&self) -> bool {
        self.maker.lock().take();
        self.registered.swap(false, Ordering::Relaxed)
    }
    /// Name of the next mutation of this request.
    pub(super) fn next_op(&self, mount: MountId) -> OpId {
        OpId { mount, origin: Origin::Fuse, number: self.unique, step: self.steps.fetch_add(1, Ordering::Relaxed) }
    }
    /// The op id to acknowledge after the reply, if the request mutated anything or was registered.
    pub(super) fn to_acknowledge(&self, mount: MountId) -> Option<OpId> {
        let begun = self.steps.load(Ordering::Relaxed) > 0 || self.registered.load(Ordering::Relaxed);
        begun.then_some(OpId { mount, origin: Origin::Fuse, number: self.unique, step: 0 })
    }
}

/// A name and its inode as lookup, create and friends return it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryReply {
    /// Attributes with dirty size and mtime laid over.
    pub attr: Attr,
    /// How long the attributes may be used.
    pub attr_ttl: Duration,
    /// How long the name may be used.
    pub entry_ttl: Duration,
}

/// Reply to lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lookup {
    /// The name exists.
    Found(EntryReply),
    /// It does not, and that may be remembered this long.
    Absent(Duration),
}

/// Reply to open, create and opendir.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenReply {
    /// Handle (see [`super::handle::Handle`]).
    pub fh: u64,
    /// The kernel may keep the pages it has.
    pub keep_cache: bool,
    /// Bypass the page cache.
    pub direct_io: bool,
}

/// One entry of readdir.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirItem {
    /// Name, also `.` and `..`.
    pub name: Bytes,
    /// Inode.
    pub ino: Ino,
    /// Type.
    pub kind: FileKind,
    /// Offset to continue behind this entry.
    pub offset: u64,
    /// readdirplus: attributes, when known and still true.
    pub entry: Option<EntryReply>,
}

/// Fields that setattr changes; None leaves one alone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Change {
    /// Permission bits.
    pub mode: Option<u16>,
    /// Owner.
    pub uid: Option<u32>,
    /// Group.
    pub gid: Option<u32>,
    /// Size.
    pub size: Option<u64>,
    /// Access time.
    pub atime: Option<fusefs_types::ops::SetTime>,
    /// Modification time.
    pub mtime: Option<fusefs_types::ops::SetTime>,
}

/// Reply to statfs, in bytes and inodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FsStat {
    /// Capacity in bytes.
    pub bytes: u64,
    /// Free bytes.
    pub bytes_free: u64,
    /// Capacity in inodes.
    pub inodes: u64,
    /// Free inodes.
    pub inodes_free: u64,
}
