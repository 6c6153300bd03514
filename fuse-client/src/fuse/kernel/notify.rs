//! Messages to the kernel that are not replies to a request.

use super::abi::{self, Out};
use super::dropper::PageDropper;
use super::encode::Root;
use super::init::resend;
use super::reply::KernelLink;
use super::withheld;
use bytes::Bytes;
use fusefs_types::Ino;
use std::io::{self, IoSlice, Write};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::runtime::Handle;

/// One notification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notification {
    /// The inode's attributes are not valid any more; of its pages, `len` bytes from `offset` on (0 = to the end; a
    /// negative offset = none).
    InvalInode {
        /// Inode.
        ino: Ino,
        /// First byte, or negative.
        offset: i64,
        /// Bytes.
        len: i64,
    },
    /// Drops a name, and all that is cached or mounted below it.
    InvalEntry {
        /// Directory.
        parent: Ino,
        /// Name.
        name: Bytes,
    },
    /// Bytes for the kernel's page cache.
    Store {
        /// Inode.
        ino: Ino,
        /// Offset.
        offset: u64,
        /// Bytes.
        data: Bytes,
    },
    /// The file has at least this size. No page changes.
    Grown {
        /// Inode.
        ino: Ino,
        /// Size.
        size: NonZeroU64,
    },
    /// A name was removed: the kernel tells processes that watch it with inotify.
    Delete {
        /// Directory.
        parent: Ino,
        /// Inode that had the name.
        child: Ino,
        /// Name.
        name: Bytes,
    },
    /// Send again everything that was read and got no reply.
    Resend,
}

/// Sends notifications. The kernel takes inode and page locks for most of them, and may wait there for a request that
/// is being served: never send from a thread that holds a lock, nor from one that reads requests (PROTOCOL 45).
#[derive(Clone)]
pub struct Notifier {
    pub(super) link: Arc<KernelLink>,
    pub(super) root: Root,
    pub(super) runtime: Handle,
    /// Sends in place of this process what may have to wait for the reply to a request.
    pub(super) dropper: Option<Arc<PageDropper>>,
}

/// The kernel has nothing to invalidate if it does not know the inode or the name.
fn ignore_unknown(error: io::Error) -> io::Result<()> {
    if error.raw_os_error() == Some(libc::ENOENT) { Ok(()) } else { Err(error) }
}

impl Notifier {
    /// Has a process of its own send what makes the kernel drop pages: for a mount whose client has a successor when it
    /// is killed (see [`super::dropper`]).
    pub fn with_dropper(mut self) -> io::Result<Notifier> {
        self.dropper = Some(Arc::new(PageDropper::new(self.link.device.try_clone()?.into())));
        Ok(self)
    }

    /// Sends now, on this thread; it may block. Ok when the kernel does not know the inode or the name.
    pub fn send(&self, n: &Notification) -> io::Result<()> {
        if self.link.abandoned.load(Ordering::Acquire) {
            return Ok(());
        }
        self.write(n).or_else(ignore_unknown)
    }

    /// Has the dropper send [`Notification::InvalInode`] without blocking this thread. None: use [`Notifier::send`].
    pub(super) async fn try_invalidate(&self, ino: Ino, offset: i64, len: i64) -> Option<io::Result<()>> {
        let dropper = self.dropper.as_ref().filter(|_| offset >= 0 && !self.link.abandoned.load(Ordering::Acquire))?;
        let mut out = Out::default();
        out.u64(self.root.node(ino)).u64(offset as u64).u64(len as u64);
        Some(dropper.try_send(out.finish(abi::notify::INVAL_INODE, 0, 0)).await?.or_else(ignore_unknown))
    }

    /// Sends from a thread of the runtime that may block; errors are logged. Order between calls is not kept.
    pub fn send_later(&self, n: Notification) {
        let this = self.clone();
        drop(self.runtime.spawn_blocking(move || {
            if let Err(error) = this.send(&n) {
                tracing::debug!(%error, ?n, "notification");
            }
        }));
    }

    fn write(&self, n: &Notification) -> io::Result<()> {
        let mut out = Out::default();
        let (code, name): (i32, &[u8]) = match n {
            Notification::InvalInode { ino, offset, len } => {
                out.u64(self.root.node(*ino)).u64(*offset as u64).u64(*len as u64);
                let dropper = self.dropper.as_ref().filter(|_| *offset >= 0);
                if let Some(sent) = dropper.and_then(|d| d.send(out.finish(abi::notify::INVAL_INODE, 0, 0))) {
                    return sent;
                }
                (abi::notify::INVAL_INODE, &[])
            }
            Notification::InvalEntry { parent, name } => {
                out.u64(self.root.node(*parent)).u32(name.len() as u32).u32(0);
                if let Some(dropper) = &self.dropper
                    && let Some(sent) =
                        dropper.send(&[out.finish(abi::notify::INVAL_ENTRY, 0, name.len() + 1), name, &[0]].concat())
                {
                    return sent;
                }
                (abi::notify::INVAL_ENTRY, name)
            }
            Notification::Store { ino, offset, data } => {
                out.u64(self.root.node(*ino)).u64(*offset).u32(data.len() as u32).u32(0);
                return self.parts(&mut out, abi::notify::STORE, &[data]);
            }
            Notification::Grown { ino, size } => {
                out.u64(self.root.node(*ino)).u64(size.get() - 1).u32(1).u32(0);
                let message = out.finish(abi::notify::STORE, 0, 1);
                // The kernel locks the last page.
                let sent = self.dropper.as_ref().and_then(|dropper| dropper.send(message));
                return sent.unwrap_or_else(|| withheld::write(&self.link.device, message));
            }
            Notification::Delete { parent, child, name } => {
                out.u64(self.root.node(*parent)).u64(self.root.node(*child)).u32(name.len() as u32).u32(0);
                (abi::notify::DELETE, name)
            }
            Notification::Resend => return self.link.write(&resend()),
        };
        // Names end in NUL here.
        if name.is_empty() { self.parts(&mut out, code, &[]) } else { self.parts(&mut out, code, &[name, &[0]]) }
    }

    fn parts(&self, out: &mut Out, code: i32, parts: &[&[u8]]) -> io::Result<()> {
        let extra = parts.iter().map(|p| p.len()).sum();
        let head = out.finish(code, 0, extra);
        let slices: Vec<IoSlice<'_>> = std::iter::once(head).chain(parts.iter().copied()).map(IoSlice::new).collect();
        (&self.link.device).write_vectored(&slices).map(|_| ())
    }
}
