//! The kernel's side of a mount that outlives its session (`docs/design/eviction.md`).

use super::{
    abi::{self, IN_HEADER, Out, REQUEST_BYTES, fattr, op},
    buffers::Pinned,
    decode::Header,
    dropper::PageDropper,
    encode::unconfirmed_directory_out,
    init::resend,
    poison::refuse,
    reply::KernelLink,
    server::KernelServer,
    slots::{Recovery, Slots},
};
use crate::vfs::{handle::OpenTable, saved_directories};
use fusefs_mount_host::sys;
use fusefs_types::{Ino, Name};
use nix::poll::PollFlags;
use std::{
    io::{self, Read},
    os::fd::{AsFd, OwnedFd},
    thread::JoinHandle,
    time::Duration,
};

/// Between two looks whether the pages are dropped.
const LOOK_MS: u16 = 20;
/// `FUSE_GETATTR_FH`
const GETATTR_FH: u32 = 1;
/// Offset of `write_flags` in `fuse_write_in`.
const WRITE_FLAGS_AT: usize = 20;

/// The open files that a request names, each as inode and handle. A file's node ID is its inode number.
fn files_of(header: &Header, message: &[u8]) -> impl Iterator<Item = (Ino, u64)> + use<> {
    let body = message.get(IN_HEADER..).unwrap_or_default();
    let word = |n: usize| body.get(n * 8..)?.first_chunk().copied().map(u64::from_ne_bytes);
    let flags = body.first_chunk().copied().map_or(0, u32::from_ne_bytes);
    let (fh, target) = match header.opcode {
        op::READ | op::WRITE | op::FLUSH | op::FSYNC | op::RELEASE | op::FALLOCATE | op::LSEEK => (word(0), None),
        op::GETLK | op::SETLK | op::SETLKW | op::IOCTL => (word(0), None),
        op::COPY_FILE_RANGE | op::COPY_FILE_RANGE_64 => (word(0), word(2).map(Ino).zip(word(3))),
        op::SETATTR if flags & fattr::FH != 0 => (word(1), None),
        op::GETATTR | op::STATX if flags & GETATTR_FH != 0 => (word(1), None),
        _ => (None, None),
    };
    fh.map(|fh| (Ino(header.node), fh)).into_iter().chain(target)
}

/// The node and the name of a LOOKUP.
fn looked_up(header: &Header, message: &[u8]) -> Option<(Ino, Name)> {
    let name = message.get(IN_HEADER..).filter(|_| header.opcode == op::LOOKUP)?.split(|byte| *byte == 0).next()?;
    Some((Ino(header.node), Name::new(bytes::Bytes::copy_from_slice(name)).ok()?))
}

/// Replies to a request as a mount without a session does.
fn turn_away(link: &KernelLink, open: &OpenTable, header: &Header, message: &[u8]) {
    for (ino, fh) in files_of(header, message).filter(|_| header.opcode == op::RELEASE) {
        open.end(ino, fh);
        open.release_stale(ino, fh);
    }
    let flags = message.get(IN_HEADER + WRITE_FLAGS_AT..).and_then(<[u8]>::first_chunk);
    if header.opcode == op::WRITE && flags.is_some_and(|flags| u32::from_ne_bytes(*flags) & abi::WRITE_CACHE != 0) {
        open.note_lost_pages(Ino(header.node));
    }
    refuse(link, message, None);
}

/// Whether a request comes through a handle or inode of an ended session, or would sync its data. Then this function
/// replies to it.
pub(super) fn refuses(server: &KernelServer, header: &Header, message: &[u8]) -> bool {
    let (open, has_returned) = (&server.vfs.open, server.generations.0.is_some());
    let must_fail = |(ino, fh)| (header.opcode == op::FSYNC && open.take_unreported(ino)) || open.is_stale(ino, fh);
    // After ESTALE the kernel looks the name up, and opens again.
    let opens_old = || header.opcode == op::OPEN && open.has_only_old_inode(Ino(header.node));
    let is_stale =
        (has_returned || header.opcode == op::FSYNC) && (opens_old() || files_of(header, message).any(must_fail));
    if is_stale {
        turn_away(&server.link, open, header, message);
    }
    is_stale
}

/// Takes the pages of these files from the kernel and from all mappings. The kernel first tries to write dirty ones.
fn drop_pages(device: OwnedFd, files: Vec<Ino>) -> io::Result<JoinHandle<()>> {
    let dropper = PageDropper::new(device);
    std::thread::Builder::new().name("drop-pages".into()).spawn(move || {
        // A page whose write fails may stay until the second time.
        for ino in files.iter().chain(&files) {
            let mut out = Out::default();
            out.u64(ino.0).u64(0).u64(0);
            let _ = dropper.send(out.finish(abi::notify::INVAL_INODE, 0, 0)); // the file may be closed by now
        }
    })
}

/// Replies with ESTALE until nothing relies on the ended session: no request of it is left, the pages of its open files
/// are dropped, and `has_locks` is false. It blocks, and returns false if the mount has ended instead.
pub(crate) fn drain(
    fd: OwnedFd,
    recovery: Recovery,
    open: &OpenTable,
    has_locks: impl Fn(&OpenTable) -> bool,
) -> io::Result<bool> {
    let link = KernelLink::new(fd);
    let directories = saved_directories(open);
    let reply = |message: &[u8]| {
        let header = Header::parse(message).ok()?;
        match looked_up(&header, message).and_then(|name| directories.get(&name)) {
            Some(ino) => _ = link.write(unconfirmed_directory_out(*ino).finish(0, header.raw_unique, 0)),
            None => turn_away(&link, open, &header, message),
        }
        if header.opcode == op::FSYNC {
            open.note_reported(Ino(header.node));
        }
        Some(header)
    };
    let slots = match recovery {
        Recovery::Slots(file) => Some(Slots::open(file)?),
        Recovery::Resend => {
            let _ = link.write(&resend()); // refused only after the unmount
            None
        }
    };
    for mut held in slots.as_ref().map(Slots::occupied).transpose()?.unwrap_or_default() {
        reply(held.message());
        held.release();
    }
    let dropping = drop_pages(link.device.try_clone()?.into(), open.inodes())?;
    let (mut buffer, mut has_old_requests) = (Pinned::new(REQUEST_BYTES)?, true);
    while has_old_requests || !dropping.is_finished() || has_locks(open) {
        if sys::readiness(link.device.as_fd(), PollFlags::POLLIN, LOOK_MS).is_none() {
            has_old_requests = false;
            continue;
        }
        // In a slot, the request survives a kill of this process.
        let mut held = slots.as_ref().map(|slots| slots.take(Duration::ZERO)).transpose()?.flatten();
        let place = match &mut held {
            Some(held) => held.buffer(),
            None => buffer.ready()?,
        };
        let replied = (&link.device).read(place).map(|n| reply(&place[..n]));
        held.iter_mut().for_each(|held| held.release());
        match replied {
            Ok(header) => has_old_requests &= header.is_none_or(|h| h.resent() || h.unanswered()),
            Err(_) if sys::connection_gone(link.device.as_fd()) => return Ok(false),
            Err(e) if matches!(e.raw_os_error(), Some(libc::EINTR | libc::ENOENT | libc::EAGAIN)) => {}
            Err(e) => return Err(e),
        }
    }
    Ok(!sys::connection_gone(link.device.as_fd()))
}
