//! Serves other commands that query what this mount is doing (`fusefs top`, `fusefs stats`, `fusefs trace`), or ask it
//! to fetch files (`fusefs warm`). No request of the kernel waits for them.

use super::paths::InodeNames;
use super::server::KernelServer;
use super::trace::{CompletedRequest, TraceReader};
use crate::{times::Times, vfs::Vfs};
use fusefs_data_path::disk_cache::DiskStats;
use fusefs_mount_host::{
    counts::MountCounts,
    dirs::client_socket,
    live::{FileRange, LiveQuery, QUERY_BYTES_MAX, TraceBatch, TracedCall, WARM_RANGES_MAX, Warmed},
    sys,
};
use fusefs_types::{FsError, Ino};
use futures::{StreamExt, stream};
use nix::{poll::PollFlags, unistd::geteuid};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    io,
    os::fd::{AsFd, OwnedFd},
    path::{Path, PathBuf},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

/// Commands that look on at the same time.
const READERS_MAX: usize = 16;
/// How long a command may take for its query.
const QUERY_MS: u16 = 1_000;
/// The interval between two checks for requests that a trace has not reported yet.
const TURN_MS: u16 = 50;
/// Requests that are reported in one turn.
const TURN_MAX: usize = 1024;
/// Files that are fetched at the same time for one command.
const WARMED_AT_ONCE: usize = 8;

/// Counts a mount; None = it has ended.
pub(crate) type Counter = Arc<dyn Fn() -> Option<MountCounts> + Send + Sync>;

/// Counts what this process has served. `takeovers`: client processes before it.
pub(super) fn counter(server: &Arc<KernelServer>, takeovers: u64) -> Counter {
    let (stats, waiting) = (server.link.stats.clone(), server.in_flight.clone());
    let vfs = Arc::downgrade(&server.vfs);
    Arc::new(move || {
        let vfs: Arc<Vfs> = vfs.upgrade()?;
        let value = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let (metadata, data, store) = (vfs.stats(), vfs.data().read_stats(), vfs.store_times());
        let disk =
            |counter: fn(&DiskStats) -> &AtomicU64| vfs.data().disk_cache().map_or(0, |d| value(counter(d.stats())));
        Some(MountCounts {
            operations: stats.times.each_ref().map(Times::read),
            errors: stats.errors.each_ref().map(value),
            failed: stats.failed.each_ref().map(value),
            store_reads: store.reads.read(),
            store_writes: store.writes.read(),
            store_failures: value(&store.failures),
            takeovers,
            read_bytes: value(&stats.read_bytes),
            written_bytes: value(&stats.written_bytes),
            journal_bytes: vfs.data().journal().map_or(0, |journal| value(&journal.stats().bytes)),
            metadata_hits: metadata.hits,
            metadata_misses: metadata.misses,
            data_hits: value(&data.hits),
            data_misses: value(&data.misses),
            disk_hits: disk(|d| &d.hits),
            disk_misses: disk(|d| &d.misses),
            disk_evicted: disk(|d| &d.evicted),
            disk_skipped: disk(|d| &d.skipped),
            disk_bytes: vfs.data().disk_cache().map_or(0, |d| d.bytes()),
            waiting: waiting.len() as u64,
            dirty_bytes: vfs.data().dirty_bytes(),
            open_files: metadata.open as u64,
            uncommitted_close_ms: vfs.uncommitted_close_age().map_or(0, |age| (age.as_millis() as u64).max(1)),
        })
    })
}

/// The mount serves queries until this is dropped.
pub struct LiveServer {
    socket: PathBuf,
    ended: Arc<AtomicBool>,
}

impl Drop for LiveServer {
    fn drop(&mut self) {
        self.ended.store(true, Ordering::Release);
        let _ = sys::connect_to(&self.socket); // wakes the thread that listens
        let _ = std::fs::remove_file(&self.socket); // the supervisor removes the whole directory anyway
    }
}

/// What the serving threads share.
struct LiveState {
    server: Weak<KernelServer>,
    counter: Counter,
    ended: Arc<AtomicBool>,
    readers: AtomicUsize,
}

/// Begins to listen in the mount's runtime directory.
pub(super) fn listen(server: &Arc<KernelServer>, counter: Counter, runtime: &Path) -> io::Result<LiveServer> {
    let (socket, ended) = (client_socket(runtime), Arc::new(AtomicBool::new(false)));
    let _ = std::fs::remove_file(&socket); // of the client before this one, which is dead
    let listener = sys::listener(&socket)?;
    let (server, readers) = (Arc::downgrade(server), AtomicUsize::new(0));
    let replying = Arc::new(LiveState { server, counter, ended: ended.clone(), readers });
    std::thread::Builder::new().name("live".into()).spawn(move || replying.listen(&listener))?;
    Ok(LiveServer { socket, ended })
}

impl LiveState {
    fn listen(self: &Arc<Self>, listener: &OwnedFd) {
        loop {
            sys::wait_readable(listener.as_fd());
            if self.ended.load(Ordering::Acquire) {
                return;
            }
            match sys::accept(listener.as_fd()) {
                Ok(Some(fd)) if may_ask(&fd) && self.readers.load(Ordering::Relaxed) < READERS_MAX => self.begin(fd),
                Ok(_) => {} // the command sees that the connection is closed
                Err(error) => return tracing::warn!(%error, "other commands cannot ask this mount any more"),
            }
        }
    }

    fn begin(self: &Arc<Self>, fd: OwnedFd) {
        self.readers.fetch_add(1, Ordering::Relaxed);
        let replying = self.clone();
        let begun = std::thread::Builder::new().name("live-answer".into()).spawn(move || {
            if let Err(error) = replying.reply(&fd) {
                tracing::debug!(%error, "a command that looked on is gone");
            }
            replying.readers.fetch_sub(1, Ordering::Relaxed);
        });
        if begun.is_err() {
            self.readers.fetch_sub(1, Ordering::Relaxed);
        }
    }

    fn reply(&self, fd: &OwnedFd) -> io::Result<()> {
        if sys::readiness(fd.as_fd(), PollFlags::POLLIN, QUERY_MS).is_none() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        let mut query = [0; QUERY_BYTES_MAX];
        let (n, _) = sys::receive(fd.as_fd(), &mut query)?;
        match LiveQuery::decode(&query[..n]) {
            Some(LiveQuery::Counts) => {
                let counts = (self.counter)().ok_or(io::ErrorKind::NotConnected)?;
                // A message without bytes would mean that the client has ended.
                sys::send(fd.as_fd(), &[&b"\n"[..], &counts.encode()].concat(), &[])
            }
            Some(LiveQuery::Trace(filter)) => {
                let Some(tracer) = self.server.upgrade().map(|server| server.link.tracer.clone()) else {
                    return Ok(());
                };
                let (pid, reader) = (filter.pid, tracer.join(filter));
                let told = self.tell(fd, &reader, pid);
                tracer.leave(&reader);
                told
            }
            Some(LiveQuery::Warm(ranges)) if ranges.len() <= WARM_RANGES_MAX => {
                let Some(server) = self.server.upgrade() else { return Ok(()) };
                let warmed = server.runtime.block_on(async {
                    tokio::select! {
                        biased;
                        () = server.ended.cancelled() => None,
                        warmed = warm(&server.vfs, ranges) => Some(warmed),
                    }
                });
                warmed.map_or(Ok(()), |warmed| sys::send(fd.as_fd(), &warmed.encode(), &[]))
            }
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    /// Reports each request to a reader, until the reader goes.
    fn tell(&self, fd: &OwnedFd, reader: &TraceReader, pid: u32) -> io::Result<()> {
        let Some(root) = self.server.upgrade().map(|server| server.root) else { return Ok(()) };
        let mut names = InodeNames::new(root);
        let mut messages: VecDeque<Vec<u8>> = TraceBatch::default().encode().into();
        let mut pause = 0;
        loop {
            let gone = sys::readiness(fd.as_fd(), PollFlags::empty(), pause); // a pause: nothing tells of a request
            if gone.is_some() || self.ended.load(Ordering::Acquire) {
                return Ok(());
            }
            pause = TURN_MS;
            while let Some(message) = messages.front() {
                match sys::send(fd.as_fd(), message, &[]) {
                    Ok(()) => drop(messages.pop_front()),
                    Err(e) if e.kind() == io::ErrorKind::WouldBlock => break,
                    Err(e) => return Err(e),
                }
            }
            if !messages.is_empty() {
                continue; // the reader is slow: later requests are kept, and lost when there are too many
            }
            let (replied, lost) = reader.take(TURN_MAX);
            let Some(server) = self.server.upgrade() else { return Ok(()) };
            let calls = told(&replied, reader, &mut names, &server.vfs);
            let batch = TraceBatch { calls: calls.into_iter().filter(|c| pid == 0 || c.pid == pid).collect(), lost };
            if batch != TraceBatch::default() {
                messages = batch.encode().into();
            }
            if !messages.is_empty() || replied.len() == TURN_MAX {
                pause = 0;
            }
        }
    }
}

/// Fetches files into the disk cache, past the memory.
async fn warm(vfs: &Vfs, ranges: Vec<FileRange>) -> Warmed {
    let Some(disk) = vfs.data().disk_cache() else {
        let trouble = "the mount has none; mount with --cache-dir, or set nodes.diskCache of the Helm chart".into();
        return Warmed { trouble, ..Warmed::default() };
    };
    disk.settled().await; // at the start of the client: what is there already need not come again
    if let Some(trouble) = disk.trouble() {
        return Warmed { trouble, ..Warmed::default() };
    }
    let fetch = |range: FileRange| vfs.data().warm(Ino(range.ino), range.bytes);
    let mut all = stream::iter(ranges).map(fetch).buffer_unordered(WARMED_AT_ONCE);
    let mut warmed = Warmed::default();
    while let Some(done) = all.next().await {
        match done {
            Ok(range) => {
                warmed.fetched += range.fetched;
                warmed.staged += range.staged;
                warmed.inline += range.inline;
            }
            Err(FsError::NotFound | FsError::Stale) => {} // deleted meanwhile
            Err(_) => warmed.failed += 1,
        }
    }
    (warmed.capacity, warmed.trouble) = (disk.capacity(), disk.trouble().unwrap_or_default());
    warmed
}

/// Only the user who mounted, and root, may ask.
fn may_ask(fd: &OwnedFd) -> bool {
    sys::peer(fd.as_fd()).is_ok_and(|(_, uid)| uid == 0 || uid == geteuid().as_raw())
}

/// Requests as users want to see them: with the names of processes and files.
fn told(replied: &[Arc<CompletedRequest>], reader: &TraceReader, names: &mut InodeNames, vfs: &Vfs) -> Vec<TracedCall> {
    for a in replied.iter().filter(|a| a.found != 0) {
        names.learn(a.found, a.request.node, &a.request.name);
    }
    let nodes = replied.iter().flat_map(|a| [a.request.node, a.request.target]).filter(|node| *node != 0);
    names.look_up(vfs, &nodes.collect::<BTreeSet<u64>>());
    let mut processes = BTreeMap::new();
    let call = |a: &Arc<CompletedRequest>| {
        let r = &a.request;
        let (pid, process) = processes.entry(r.thread).or_insert_with(|| process_of(r.thread)).clone();
        let path = if r.node == 0 { Vec::new() } else { names.path(r.node, &r.name) };
        let target = if r.target == 0 { Vec::new() } else { names.path(r.target, &r.target_name) };
        let us = |d: Duration| u64::try_from(d.as_micros()).unwrap_or(u64::MAX);
        TracedCall {
            at_us: us(a.ended.saturating_duration_since(reader.begun)),
            took_ns: u64::try_from(a.took.as_nanos()).unwrap_or(u64::MAX),
            pid,
            uid: r.uid,
            errno: a.errno,
            offset: r.offset,
            size: r.size,
            call: r.call().into(),
            process,
            path,
            target,
        }
    };
    replied.iter().map(call).collect()
}

/// Id and name of the process that has a thread. If it has ended, the thread's number stands for it.
fn process_of(thread: u32) -> (u32, String) {
    let status = std::fs::read_to_string(format!("/proc/{thread}/status")).unwrap_or_default();
    let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
    let pid = field("Tgid:").and_then(|pid| pid.parse().ok());
    (pid.unwrap_or(thread), field("Name:").unwrap_or_default().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_leads_to_its_process() {
        let thread = std::thread::spawn(|| process_of(nix::unistd::gettid().as_raw() as u32)).join().unwrap();
        assert_eq!((thread.0, thread.1.is_empty()), (std::process::id(), false));
        assert_eq!(process_of(u32::MAX), (u32::MAX, String::new()));
    }
}
