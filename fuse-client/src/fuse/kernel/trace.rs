//! Reports each completed request to other commands (`fusefs trace`). While none of them is watching, that costs a
//! request one relaxed load.

use super::abi::{Fields, op};
use super::decode::{KernelMessage, Op};
use fusefs_mount_host::live::TraceFilter;
use parking_lot::Mutex;
use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::time::Instant;

/// Requests that are kept for a reader. What does not fit is lost, and counted.
const KEPT_MAX: usize = 16 << 10;

/// What a request says, while a reader looks on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct TracedRequest {
    opcode: u32,
    /// Thread that made the call, as the kernel names it.
    pub(super) thread: u32,
    pub(super) uid: u32,
    /// Inode, or directory of `name`.
    pub(super) node: u64,
    pub(super) name: Vec<u8>,
    /// The other inode, or directory of `target_name`. 0 = there is none.
    pub(super) target: u64,
    pub(super) target_name: Vec<u8>,
    pub(super) offset: u64,
    pub(super) size: u64,
}

/// A request that has got its reply.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct CompletedRequest {
    pub(super) request: TracedRequest,
    pub(super) ended: Instant,
    pub(super) took: Duration,
    pub(super) errno: i32,
    /// Inode that the reply gives for the name, 0 = none.
    pub(super) found: u64,
}

impl TracedRequest {
    fn of(message: &KernelMessage<'_>) -> TracedRequest {
        let h = &message.header;
        let whole = TracedRequest { opcode: h.opcode, thread: h.pid, uid: h.uid, node: h.node, ..Default::default() };
        let named = |name: &[u8]| TracedRequest { name: name.to_vec(), ..whole.clone() };
        let range = |offset: u64, size: u64| TracedRequest { offset, size, ..whole.clone() };
        match message.op {
            Op::Lookup { name } | Op::Unlink { name } | Op::Rmdir { name } => named(name),
            Op::Symlink { name, .. } | Op::Mknod { name, .. } | Op::Mkdir { name, .. } | Op::Create { name, .. } => {
                named(name)
            }
            Op::Rename { name, new_node, new_name, .. } => {
                TracedRequest { target: new_node, target_name: new_name.to_vec(), ..named(name) }
            }
            // The request's node is the directory of the new name.
            Op::Link { node, name } => {
                TracedRequest { node, target: h.node, target_name: name.to_vec(), ..whole.clone() }
            }
            Op::Read(read) => range(read.offset, u64::from(read.size)),
            Op::Write(write) => range(write.offset, write.data.len() as u64),
            Op::Fallocate { offset, len, .. } => range(offset, len),
            Op::CopyFileRange(copy) => TracedRequest { target: copy.to_node, ..range(copy.from, copy.len) },
            _ => whole,
        }
    }

    /// One of [`fusefs_mount_host::counts::CALLS`].
    pub(super) fn call(&self) -> &'static str {
        match self.opcode {
            op::LOOKUP => "lookup",
            op::GETATTR | op::STATX => "getattr",
            op::SETATTR => "setattr",
            op::READLINK => "readlink",
            op::SYMLINK => "symlink",
            op::MKNOD => "mknod",
            op::MKDIR => "mkdir",
            op::UNLINK => "unlink",
            op::RMDIR => "rmdir",
            op::RENAME | op::RENAME2 => "rename",
            op::LINK => "link",
            op::OPEN => "open",
            op::READ => "read",
            op::WRITE => "write",
            op::STATFS => "statfs",
            op::RELEASE => "release",
            op::FSYNC => "fsync",
            op::SETXATTR => "setxattr",
            op::GETXATTR => "getxattr",
            op::LISTXATTR => "listxattr",
            op::REMOVEXATTR => "removexattr",
            op::FLUSH => "flush",
            op::OPENDIR => "opendir",
            op::READDIR => "readdir",
            op::READDIRPLUS => "readdirplus",
            op::RELEASEDIR => "releasedir",
            op::FSYNCDIR => "fsyncdir",
            op::GETLK => "getlk",
            op::SETLK | op::SETLKW => "setlk",
            op::ACCESS => "access",
            op::CREATE => "create",
            op::TMPFILE => "tmpfile",
            op::FALLOCATE => "fallocate",
            op::LSEEK => "lseek",
            op::COPY_FILE_RANGE | op::COPY_FILE_RANGE_64 => "copy_file_range",
            op::SYNCFS => "syncfs",
            _ => "other",
        }
    }

    /// Whether the reply begins with the inode that the name has.
    fn gives_inode(&self) -> bool {
        matches!(self.opcode, op::LOOKUP | op::SYMLINK | op::MKNOD | op::MKDIR | op::CREATE)
    }
}

/// The readers of a connection's requests.
#[derive(Default)]
pub(super) struct Tracer {
    watched: AtomicBool,
    readers: Mutex<Vec<Arc<TraceReader>>>,
}

/// What one reader has not taken yet.
pub(super) struct TraceReader {
    filter: TraceFilter,
    pub(super) begun: Instant,
    kept: Mutex<(VecDeque<Arc<CompletedRequest>>, u64)>,
}

impl TraceReader {
    /// The process is compared later: the request knows only its thread.
    fn wants(&self, replied: &CompletedRequest) -> bool {
        let TraceFilter { calls, slower, failed, .. } = &self.filter;
        let call = || calls.is_empty() || calls.iter().any(|call| call == replied.request.call());
        replied.took >= *slower && (replied.errno != 0 || !failed) && call()
    }

    /// The next requests, at most `max`. If these are all: also how many were lost after them.
    pub(super) fn take(&self, max: usize) -> (Vec<Arc<CompletedRequest>>, u64) {
        let mut kept = self.kept.lock();
        let taken = kept.0.len().min(max);
        let taken = kept.0.drain(..taken).collect();
        let lost = if kept.0.is_empty() { std::mem::take(&mut kept.1) } else { 0 };
        (taken, lost)
    }
}

impl Tracer {
    /// A request was read: what it says, if a reader looks on.
    pub(super) fn request(&self, message: &KernelMessage<'_>) -> Option<Box<TracedRequest>> {
        if self.watched.load(Ordering::Relaxed) { Some(Box::new(TracedRequest::of(message))) } else { None }
    }

    /// Records the reply to a request. `head`: the reply's fixed part; `data`: bytes behind it.
    pub(super) fn replied(&self, mut request: TracedRequest, took: Duration, errno: i32, (head, data): (&[u8], usize)) {
        let found = if errno == 0 && request.gives_inode() { Fields(head).u64().unwrap_or(0) } else { 0 };
        // "No such name" is no error to the kernel when it may remember that.
        let errno = if errno == 0 && request.gives_inode() && found == 0 { libc::ENOENT } else { errno };
        if request.opcode == op::READ && errno == 0 {
            request.size = data as u64;
        }
        let replied = Arc::new(CompletedRequest { request, ended: Instant::now(), took, errno, found });
        for reader in self.readers.lock().iter().filter(|reader| reader.wants(&replied)) {
            let mut kept = reader.kept.lock();
            // Once some are lost, later ones are, too, until the reader has taken the rest: so it learns where.
            if kept.0.len() < KEPT_MAX && kept.1 == 0 {
                kept.0.push_back(replied.clone());
            } else {
                kept.1 += 1;
            }
        }
    }

    /// Keeps each request from now on for a new reader, until [`Tracer::leave`].
    pub(super) fn join(&self, filter: TraceFilter) -> Arc<TraceReader> {
        let reader = Arc::new(TraceReader { filter, begun: Instant::now(), kept: Mutex::default() });
        let mut readers = self.readers.lock();
        readers.push(reader.clone());
        self.watched.store(true, Ordering::Relaxed);
        reader
    }

    /// The reader has seen enough.
    pub(super) fn leave(&self, reader: &Arc<TraceReader>) {
        let mut readers = self.readers.lock();
        readers.retain(|other| !Arc::ptr_eq(other, reader));
        self.watched.store(!readers.is_empty(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fuse::kernel::decode::{Header, WriteIn};
    use fusefs_mount_host::counts::CALLS;

    fn header(opcode: u32) -> Header {
        Header { len: 0, opcode, raw_unique: 2, node: 5, uid: 1000, gid: 1000, pid: 70, extensions: 0 }
    }

    fn message(opcode: u32, op: Op<'_>) -> KernelMessage<'_> {
        KernelMessage { header: header(opcode), op, gids: Vec::new() }
    }

    fn end(tracer: &Tracer, message: &KernelMessage<'_>, ms: u64, errno: i32) {
        if let Some(request) = tracer.request(message) {
            let head = 9_u64.to_ne_bytes();
            tracer.replied(*request, Duration::from_millis(ms), errno, (&head, 0));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn requests_are_kept_only_for_readers_that_want_them() {
        let tracer = Tracer::default();
        let lookup = message(op::LOOKUP, Op::Lookup { name: b"a" });
        assert_eq!(tracer.request(&lookup), None, "nothing looks on");
        let all = tracer.join(TraceFilter::default());
        let slow = TraceFilter { slower: Duration::from_millis(5), calls: vec!["lookup".into()], ..Default::default() };
        let (slow, failed) = (tracer.join(slow), tracer.join(TraceFilter { failed: true, ..Default::default() }));
        end(&tracer, &lookup, 1, 0);
        end(&tracer, &lookup, 7, libc::ENOENT);
        end(&tracer, &message(op::OPEN, Op::Open { flags: 0 }), 9, 0);
        let seen =
            |reader: &TraceReader| reader.take(10).0.iter().map(|a| (a.took.as_millis(), a.found)).collect::<Vec<_>>();
        assert_eq!(seen(&all), [(1, 9), (7, 0), (9, 0)]);
        assert_eq!((seen(&slow), seen(&failed)), (vec![(7, 0)], vec![(7, 0)]));
        [all, slow, failed].iter().for_each(|reader| tracer.leave(reader));
        assert_eq!(tracer.request(&lookup), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_reader_learns_how_many_it_has_lost_and_where() {
        let tracer = Tracer::default();
        let reader = tracer.join(TraceFilter::default());
        let write = WriteIn { fh: 1, offset: 4096, flags: 0, kill_priv: false, mapped: false, data: &[0; 10] };
        let write = message(op::WRITE, Op::Write(write));
        (0..KEPT_MAX + 100).for_each(|_| end(&tracer, &write, 1, 0));
        let (first, lost) = reader.take(KEPT_MAX - 1);
        assert_eq!((first.len(), lost, first[0].request.offset, first[0].request.size), (KEPT_MAX - 1, 0, 4096, 10));
        end(&tracer, &write, 1, 0);
        let (rest, lost) = reader.take(KEPT_MAX);
        assert_eq!((rest.len(), lost), (1, 101), "the one after those that were lost is lost, too");
        end(&tracer, &write, 1, 0);
        let (next, lost) = reader.take(KEPT_MAX);
        assert_eq!((next.len(), lost), (1, 0));
    }

    #[test]
    fn each_call_has_a_name_by_which_people_can_ask_for_it() {
        let mut named: Vec<&str> =
            (0..100).map(|opcode| TracedRequest { opcode, ..Default::default() }.call()).collect();
        named.sort_unstable();
        named.dedup();
        assert_eq!(named, CALLS);
    }
}
