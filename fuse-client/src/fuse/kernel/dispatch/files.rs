//! Open files: open, read, write, flush, release, fsync, space and locks.

use super::{parts, refuse};
use crate::fuse::kernel::abi::Out;
use crate::fuse::kernel::decode::{CopyIn, LockIn, ReadIn, WriteIn};
use crate::fuse::kernel::encode::{long_out, opened_out, word_out};
use crate::fuse::kernel::locks::KernelLock;
use crate::fuse::kernel::run::{Class, Job};
use crate::fuse::kernel::server::KernelServer;
use crate::vfs::handle::Handle;
use bytes::Bytes;
use fusefs_mount_host::sys::connection_gone;
use fusefs_types::{FsError, Ino};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

pub(super) fn open(server: &Arc<KernelServer>, job: Job, ino: Ino, flags: i32) {
    let (vfs, rq) = parts(server, &job);
    let work = async move { vfs.open(&rq, ino, flags).await };
    server.run(job, Class::Query, work, |reply, r| reply.result(r.map(|o| opened_out(&o))));
}

pub(super) fn read(server: &Arc<KernelServer>, job: Job, ino: Ino, args: ReadIn) {
    let (vfs, rq) = parts(server, &job);
    vfs.read_came(&rq, ino, args.offset);
    if !args.is_direct {
        rq.set_fills_pages();
    }
    let work = async move { vfs.read_parts(&rq, ino, args.fh, args.offset, args.size).await };
    server.run(job, Class::Query, work, |reply, r| match r {
        Ok(data) => reply.parts(&data.parts().map(|part| &part[..]).collect::<Vec<_>>()),
        Err(e) => reply.empty(Err(e)),
    });
}

/// How long a reader waits for memory before it looks whether it should end.
const ROOM_PATIENCE: Duration = Duration::from_secs(1);

/// The client holds the bytes of writes that wait. When they fill the memory that there is for them, the reader waits
/// here, and further requests stay in the kernel. Uploads and commits make room, and need no reader.
fn wait_for_memory(server: &KernelServer, bytes: u64) {
    while !server.vfs.data().wait_for_memory(bytes, ROOM_PATIENCE) {
        let over = server.is_poisoned.load(Ordering::Acquire) || server.link.abandoned.load(Ordering::Acquire);
        if over || connection_gone(server.link.device.as_fd()) {
            return;
        }
    }
}

pub(super) fn write(server: &Arc<KernelServer>, job: Job, ino: Ino, args: &WriteIn<'_>) {
    // Without RESEND the request also stays in the place that it was read into.
    let held = args.data.len() as u64 * if server.slots.is_some() { 2 } else { 1 };
    wait_for_memory(server, held);
    let ((vfs, rq), data) = (parts(server, &job), Bytes::copy_from_slice(args.data));
    let (fh, offset, flags) = (args.fh, args.offset, args.flags);
    // The same bytes may be written to the same place again, but not to the end.
    let class = if flags & libc::O_APPEND == 0 { Class::Query } else { Class::Definite };
    let work = async move {
        let mut write = std::pin::pin!(vfs.write(&rq, ino, fh, offset, data, flags));
        if let Poll::Ready(done) = futures::poll!(write.as_mut()) {
            return done;
        }
        let _memory = vfs.data().charge_waiting(held);
        write.await
    };
    server.run(job, class, work, |reply, r| reply.result(r.map(word_out)));
}

pub(super) fn flush(server: &Arc<KernelServer>, job: Job, ino: Ino, fh: u64) {
    let ((vfs, rq), locks) = (parts(server, &job), server.locks.clone());
    vfs.data().write_ended(ino, Some(fh));
    let work = async move {
        let flushed = match vfs.flush(&rq, ino).await {
            // A reader has written nothing. The writer's calls go on failing.
            Err(FsError::NoSpace | FsError::Quota) if Handle::unpack(fh).is_some_and(|handle| !handle.writes()) => {
                Ok(())
            }
            flushed => flushed,
        };
        vfs.descriptor_closed(&rq, ino, fh).await;
        match locks {
            // The owner has closed the file, even if its data could not be committed.
            Some(locks) => locks.closed(&rq, ino).await.and(flushed),
            None => flushed,
        }
    };
    server.run(job, Class::Definite, work, |reply, r| reply.empty(r));
}

pub(super) fn release(server: &Arc<KernelServer>, job: Job, ino: Ino, fh: u64) {
    // No application waits for the reply, which comes when the locks of the open file are released, or when that takes
    // too long.
    let ((vfs, rq), locks) = (parts(server, &job), server.locks.clone());
    let work = async move {
        if let Some(locks) = locks.filter(|_| rq.lock.flock)
            && let Err(error) = locks.closed(&rq, ino).await
        {
            tracing::warn!(%ino, %error, "the locks of a closed file stay until the session ends");
        }
        vfs.release(&rq, ino, fh).await;
        Ok(())
    };
    server.run(job, Class::Definite, work, |reply, r| reply.empty(r));
}

pub(super) fn fsync(server: &Arc<KernelServer>, job: Job, ino: Ino) {
    let (vfs, rq) = parts(server, &job);
    let work = async move {
        let synced = vfs.fsync(&rq, ino).await;
        if synced == Err(fusefs_types::FsError::Stale) {
            vfs.open.note_reported(ino);
        }
        synced
    };
    server.run(job, Class::Query, work, |reply, r| reply.empty(r));
}

pub(super) fn fallocate(server: &Arc<KernelServer>, job: Job, ino: Ino, fh: u64, (offset, len, mode): (u64, u64, i32)) {
    let (vfs, rq) = parts(server, &job);
    let work = async move { vfs.fallocate(&rq, ino, fh, offset, len, mode).await };
    server.run(job, Class::Definite, work, |reply, r| reply.empty(r));
}

pub(super) fn lseek(server: &Arc<KernelServer>, job: Job, ino: Ino, offset: i64, whence: i32) {
    let Ok(offset) = u64::try_from(offset) else { return refuse(server, job, libc::ENXIO) };
    let (vfs, rq) = parts(server, &job);
    let work = async move { vfs.lseek(&rq, ino, offset, whence).await };
    server.run(job, Class::Query, work, |reply, r| reply.result(r.map(long_out)));
}

pub(super) fn copy_file_range(server: &Arc<KernelServer>, job: Job, ino: Ino, args: CopyIn) {
    let ((vfs, rq), to) = (parts(server, &job), server.root.ino(args.to_node));
    let work = async move { vfs.copy_file_range(&rq, (ino, args.from), (to, args.to_fh, args.to), args.len).await };
    server.run(job, Class::Definite, work, move |reply, r| {
        reply.result(r.map(|n| if args.wide { long_out(u64::from(n)) } else { word_out(n) }))
    });
}

pub(super) fn getlk(server: &Arc<KernelServer>, job: Job, ino: Ino, lock: LockIn) {
    let Some(locks) = server.locks.clone() else { return refuse(server, job, libc::EOPNOTSUPP) };
    let rq = job.rq.clone();
    let work = async move { locks.getlk(&rq, ino, KernelLock::from(lock)).await };
    server.run(job, Class::Query, work, |reply, r| {
        reply.result(r.map(|l| {
            let mut out = Out::default();
            out.u64(l.start).u64(l.end).u32(l.kind as u32).u32(l.pid);
            out
        }))
    });
}

pub(super) fn setlk(server: &Arc<KernelServer>, job: Job, ino: Ino, lock: LockIn, wait: bool) {
    let Some(locks) = server.locks.clone() else { return refuse(server, job, libc::EOPNOTSUPP) };
    let rq = job.rq.clone();
    let work = async move { locks.setlk(&rq, ino, KernelLock::from(lock), wait).await };
    let class = if wait { Class::Lock } else { Class::Definite };
    server.run(job, class, work, |reply, r| reply.empty(r));
}
