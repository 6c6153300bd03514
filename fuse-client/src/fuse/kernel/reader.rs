//! The threads that read requests. They block only in the read, on standby, and while there is no free slot or no
//! memory for a write.

use super::abi::{fattr, op};
use super::buffers::Pinned;
use super::decode::{Header, KernelMessage, LockIn, Op, WriteIn};
use super::dispatch;
use super::init::Negotiated;
use super::reply::KernelReply;
use super::run::Job;
use super::server::KernelServer;
use super::slots::HeldSlot;
use crate::vfs::{LockFlags, Request, handle::Handle};
use fusefs_mount_host::sys;
use fusefs_types::panics::contain;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use parking_lot::MutexGuard;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

/// How long a reader waits for a free slot before it looks whether it should end.
const SLOT_PATIENCE: Duration = Duration::from_secs(1);

/// What a read came to.
enum Got {
    Bytes(usize),
    /// Nothing this time.
    Again,
    /// Unmounted.
    Ended,
}

/// Starts a reader.
pub(super) fn start(server: Arc<KernelServer>, number: usize) -> io::Result<JoinHandle<io::Result<()>>> {
    std::thread::Builder::new().name(format!("fuse-reader-{number}")).spawn(move || {
        let runtime = server.runtime.clone();
        let _inside = runtime.enter();
        let result = if server.slots.is_some() { read_slots(&server) } else { read_private(&server) };
        server.reader_ended();
        if let Err(error) = &result {
            tracing::error!(%error, "reading requests");
        }
        result
    })
}

fn read_private(server: &Arc<KernelServer>) -> io::Result<()> {
    let mut buffer = Pinned::new(super::abi::REQUEST_BYTES)?;
    loop {
        server.standby.wait();
        let resuming = server.one_at_a_time();
        // An idle mount gets no new request that would end the resume. It would claim to hold every file meanwhile.
        if resuming.is_some() && is_drained(server) {
            end_resume(server);
            continue;
        }
        let n = match server.read(buffer.ready()?)? {
            Got::Bytes(n) => n,
            Got::Again => continue,
            Got::Ended => return Ok(()),
        };
        if server.link.abandoned.load(Ordering::Acquire) {
            return Ok(());
        }
        let admitted = admit(server, buffer.bytes().get(..n).unwrap_or_default(), None, false);
        drop(resuming);
        if let Some((message, job)) = admitted {
            serve(server, job, &message);
        }
    }
}

/// Whether the kernel has no request to read. It queues all resent ones before the first read.
fn is_drained(server: &KernelServer) -> bool {
    poll(&mut [PollFd::new(server.link.device.as_fd(), PollFlags::POLLIN)], PollTimeout::ZERO) == Ok(0)
}

/// All that an earlier process left is registered (PROTOCOL 16).
fn end_resume(server: &KernelServer) {
    server.resuming.store(false, Ordering::Release);
    server.vfs.resumed();
}

/// A panic in the handling of one request must not end the reader: the reply is dropped, so the application sees EIO,
/// and the reader goes on.
pub(super) fn serve(server: &Arc<KernelServer>, job: Job, message: &KernelMessage<'_>) {
    let (unique, opcode) = (job.rq.unique, message.header.opcode);
    if contain(|| dispatch::dispatch(server, job, message)).is_err() {
        tracing::error!(unique, opcode, "a request's handler panicked");
    }
}

fn read_slots(server: &Arc<KernelServer>) -> io::Result<()> {
    let Some(slots) = &server.slots else { return Ok(()) };
    loop {
        server.standby.wait();
        let Some(mut held) = slots.take(SLOT_PATIENCE)? else {
            if server.link.ended.load(Ordering::Acquire) || server.link.abandoned.load(Ordering::Acquire) {
                return Ok(());
            }
            continue;
        };
        match server.read(held.buffer()) {
            Ok(Got::Bytes(_)) => {}
            other => {
                held.release();
                match other? {
                    Got::Ended => return Ok(()),
                    _ => continue,
                }
            }
        }
        if server.link.abandoned.load(Ordering::Acquire) {
            return Ok(());
        }
        #[allow(unsafe_code)]
        // SAFETY: the place is released by the reply only, which `dispatch` gives after its last look at the message.
        let message = unsafe { held.message_apart() };
        if let Some((message, job)) = admit(server, message, Some(held), false) {
            serve(server, job, &message);
        }
    }
}

/// Decodes and registers a request. None: a request that needs no reply was served here, or one that cannot be decoded
/// was refused. Its place is free again.
pub(super) fn admit<'a>(
    server: &KernelServer,
    bytes: &'a [u8],
    mut held: Option<HeldSlot>,
    again: bool,
) -> Option<(KernelMessage<'a>, Job)> {
    let free = |held: &mut Option<HeldSlot>| {
        if let Some(mut held) = held.take() {
            held.release();
        }
    };
    let Ok(header) = Header::parse(bytes) else {
        tracing::error!(len = bytes.len(), "the kernel sent less than a header");
        free(&mut held);
        return None;
    };
    if super::stale::refuses(server, &header, bytes) {
        free(&mut held);
        return None;
    }
    let marker = server.count(&header);
    let Ok(message) = KernelMessage::parse(bytes, server.negotiated.layout) else {
        tracing::error!(?header, "a request that cannot be understood");
        if !header.unanswered() {
            server.link.error(header.raw_unique, libc::EIO);
        }
        free(&mut held);
        return None;
    };
    if header.unanswered() || header.opcode == op::INIT {
        dispatch::unanswered(server, &message);
        free(&mut held);
        return None;
    }
    server.standby.note(header.pid, header.opcode, bytes_moved(&message));
    let mut rq = head(&message, again);
    if clears_set_id(&message.op, &server.negotiated) {
        rq.kill_privileges();
    }
    rq.thread = if server.foreign_pids { 0 } else { rq.pid };
    let rq = Arc::new(rq);
    if let Op::Write(write) = &message.op {
        let (ino, len) = (server.root.ino(header.node), write.data.len() as u64);
        server.vfs.write_came(&rq, ino, write.offset, len, write.flags);
    }
    if !header.only_asks() {
        server.vfs.register(&rq);
    }
    if marker {
        end_resume(server);
    }
    let reply = KernelReply::new(server.link.clone(), &message, held);
    Some((message, Job { rq, reply }))
}

/// How much work a request stands for. Read-ahead and O_DIRECT can send any number of reads at once.
fn bytes_moved(message: &KernelMessage<'_>) -> usize {
    match &message.op {
        Op::Read(read) if read.is_direct && Handle::unpack(read.fh).is_some_and(Handle::is_direct) => {
            read.size as usize
        }
        Op::Read(_) => usize::MAX,
        _ => message.header.len as usize,
    }
}

/// The request's head as the vfs wants it (PROTOCOL 46).
fn head(message: &KernelMessage<'_>, again: bool) -> Request {
    let h = &message.header;
    let mut rq = Request::new(h.unique(), h.uid, h.gid);
    rq.resent = h.resent() || again;
    rq.pid = h.pid;
    rq.gids.clone_from(&message.gids);
    if matches!(message.op, Op::Write(WriteIn { mapped: true, .. })) {
        rq.set_mapped();
    }
    match message.op {
        Op::Create { mode, umask, .. }
        | Op::Mkdir { mode, umask, .. }
        | Op::Mknod { mode, umask, .. }
        | Op::Tmpfile { mode, umask, .. } => rq.masked = (mode & umask & 0o777) as u16,
        _ => {}
    }
    rq.lock = match message.op {
        Op::Getlk(l) | Op::Setlk { lock: l, .. } => owner(&l),
        Op::Flush { owner, .. } => LockFlags { flock: false, owner },
        Op::Release { owner, flock_unlock, .. } => LockFlags { flock: flock_unlock, owner },
        _ => LockFlags::default(),
    };
    rq
}

/// Whether a request must clear set-id bits.
fn clears_set_id(op: &Op<'_>, negotiated: &Negotiated) -> bool {
    match op {
        Op::Write(write) => write.kill_priv,
        Op::Setxattr { kill_set_gid, .. } => *kill_set_gid,
        Op::Setattr(set) => set.valid & fattr::KILL_SUIDGID != 0,
        // These do not tell whether the caller may keep the bits.
        Op::Fallocate { .. } | Op::CopyFileRange(_) => negotiated.clears_privileges,
        _ => false,
    }
}

fn owner(lock: &LockIn) -> LockFlags {
    LockFlags { flock: lock.flock, owner: lock.owner }
}

impl KernelServer {
    /// While the kernel may still send requests of an earlier process again, one thread at a time reads and registers.
    fn one_at_a_time(&self) -> Option<MutexGuard<'_, ()>> {
        if !self.resuming.load(Ordering::Acquire) {
            return None;
        }
        let guard = self.resume.lock();
        self.resuming.load(Ordering::Acquire).then_some(guard)
    }

    fn read(&self, buffer: &mut [u8]) -> io::Result<Got> {
        match self.standby.reading(|| (&self.link.device).read(buffer)) {
            Ok(0) => {
                self.connection_ended();
                Ok(Got::Ended)
            }
            Ok(n) => Ok(Got::Bytes(n)),
            Err(e) => match e.raw_os_error() {
                // ENOENT: the kernel took the request back before it was read.
                Some(libc::EINTR | libc::ENOENT) => Ok(Got::Again),
                // Another process that holds this device has made it non-blocking.
                Some(libc::EAGAIN) => {
                    sys::wait_readable(self.link.device.as_fd());
                    Ok(Got::Again)
                }
                Some(libc::ENODEV | libc::ECONNABORTED) => {
                    self.connection_ended();
                    Ok(Got::Ended)
                }
                _ => Err(e),
            },
        }
    }
}
