//! Counters of a connection.

use super::abi::op;
use super::decode::{KernelMessage, Op};
use crate::times::Times;
use fusefs_mount_host::counts::{ERRORS, MountOperation};
use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};
use tokio::time::Instant;

/// What happened on a connection since [`super::serve`] began.
#[derive(Debug, Default)]
pub struct ServeStats {
    /// Requests that were read and expect a reply.
    pub requests: AtomicU64,
    /// Of these: sent again by the kernel, because an earlier client process died before it had replied to them.
    pub resent: AtomicU64,
    /// Requests of an earlier process found in the slots and served again.
    pub reserved: AtomicU64,
    /// Replies of an earlier process found in the slots and sent again without execution.
    pub rewritten: AtomicU64,
    /// Replies sent on the thread that read the request.
    pub inline_replies: AtomicU64,
    /// Replies that came when the kernel did not wait for them any more.
    pub late_replies: AtomicU64,
    /// Requests whose reply was lost by a fault here: the application saw EIO.
    pub dropped_replies: AtomicU64,
    /// Requests that the application did not want to wait for any longer.
    pub interrupted: AtomicU64,
    /// How long replies took, by [`MountOperation`].
    pub times: [Times; MountOperation::NAMES.len()],
    /// Replies with an error, by [`ERRORS`].
    pub errors: [AtomicU64; ERRORS.len()],
    /// The same by [`MountOperation`].
    pub failed: [AtomicU64; MountOperation::NAMES.len()],
    /// File data in replies.
    pub read_bytes: AtomicU64,
    /// File data in requests that succeeded.
    pub written_bytes: AtomicU64,
}

/// What the counters need to know of a request until its reply is sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct RequestTimer {
    operation: MountOperation,
    begun: Instant,
    /// File data in it, in bytes.
    written: u64,
}

impl RequestTimer {
    /// The request was read just now.
    pub(super) fn start(message: &KernelMessage<'_>) -> RequestTimer {
        let written = if let Op::Write(write) = message.op { write.data.len() as u64 } else { 0 };
        RequestTimer { operation: operation(message.header.opcode), begun: Instant::now(), written }
    }

    /// How long ago that was.
    pub(super) fn elapsed(&self) -> Duration {
        self.begun.elapsed()
    }
}

impl ServeStats {
    pub(super) fn add(&self, counter: &AtomicU64) {
        counter.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a reply. It has an error, or `errno` is 0; `data`: bytes behind the reply's fixed part.
    pub(super) fn replied(&self, request: &RequestTimer, errno: i32, data: usize) {
        self.times[request.operation as usize].add(request.begun.elapsed());
        if errno != 0 {
            self.add(&self.failed[request.operation as usize]);
            let known = ERRORS.iter().position(|(_, number)| *number == errno);
            return self.add(&self.errors[known.unwrap_or(ERRORS.len() - 1)]);
        }
        match request.operation {
            MountOperation::Read => _ = self.read_bytes.fetch_add(data as u64, Ordering::Relaxed),
            MountOperation::Write => _ = self.written_bytes.fetch_add(request.written, Ordering::Relaxed),
            _ => {}
        }
    }
}

fn operation(opcode: u32) -> MountOperation {
    match opcode {
        op::LOOKUP => MountOperation::Lookup,
        op::GETATTR | op::STATX | op::SETATTR | op::READLINK | op::ACCESS => MountOperation::Attributes,
        op::CREATE | op::MKNOD | op::MKDIR | op::SYMLINK | op::LINK | op::TMPFILE => MountOperation::Create,
        op::UNLINK | op::RMDIR => MountOperation::Remove,
        op::RENAME | op::RENAME2 => MountOperation::Rename,
        op::OPEN | op::OPENDIR => MountOperation::Open,
        op::READ => MountOperation::Read,
        op::WRITE | op::FALLOCATE | op::COPY_FILE_RANGE | op::COPY_FILE_RANGE_64 => MountOperation::Write,
        op::FLUSH | op::RELEASE | op::RELEASEDIR => MountOperation::Close,
        op::FSYNC | op::FSYNCDIR | op::SYNCFS => MountOperation::Sync,
        op::READDIR | op::READDIRPLUS => MountOperation::List,
        op::SETXATTR | op::GETXATTR | op::LISTXATTR | op::REMOVEXATTR => MountOperation::Xattr,
        op::GETLK | op::SETLK | op::SETLKW => MountOperation::Lock,
        _ => MountOperation::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn answers_are_counted_by_operation_time_and_error() {
        let stats = ServeStats::default();
        let request = |opcode, written| RequestTimer { operation: operation(opcode), begun: Instant::now(), written };
        let (write, read, lookup) = (request(op::WRITE, 4096), request(op::READ, 0), request(op::LOOKUP, 0));
        stats.replied(&write, 0, 0);
        tokio::time::advance(Duration::from_secs(2)).await;
        stats.replied(&read, 0, 100);
        stats.replied(&write, libc::ENOSPC, 0);
        stats.replied(&lookup, libc::ENOTDIR, 0);
        let times = |operation: MountOperation| stats.times[operation as usize].read().buckets;
        assert_eq!(times(MountOperation::Write), [1, 0, 0, 0, 0, 1, 0]);
        assert_eq!(times(MountOperation::Read), [0, 0, 0, 0, 0, 1, 0]);
        assert_eq!((stats.written_bytes.into_inner(), stats.read_bytes.into_inner()), (4096, 100));
        assert_eq!(stats.failed[MountOperation::Write as usize].load(Ordering::Relaxed), 1);
        let errors = stats.errors.map(AtomicU64::into_inner);
        let named: Vec<&str> = ERRORS.iter().zip(errors).filter(|(_, n)| *n == 1).map(|((name, _), _)| *name).collect();
        assert_eq!(named, ["ENOSPC", "other"]);
    }
}
