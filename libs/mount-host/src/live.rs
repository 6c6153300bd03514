//! What a client reports about its mount while it serves: its current counts, and each call as it ends. The client also
//! fetches files into its disk cache for other commands.
//!
//! The client listens in the mount's runtime directory, which only the mount's user and root can enter. A connection
//! carries one query. Versions may differ: lines that the client does not know are no part of a query, and what it does
//! not report is 0.

use crate::{
    counts::MountCounts,
    dirs,
    sys::{readiness, receive, send},
};
use nix::poll::PollFlags;
use std::{
    borrow::Cow,
    io,
    ops::Range,
    os::fd::{AsFd, OwnedFd},
    path::Path,
    time::Duration,
};

/// Longest query.
pub const QUERY_BYTES_MAX: usize = 4096;
/// Longest message of a reply: the longest call fits.
const REPLY_BYTES_MAX: usize = 32 << 10;
/// Longest path in it. Of a longer one the end is reported.
const PATH_BYTES_MAX: usize = 4096;
/// How long a client may take for its first reply.
const REPLY_MS: u16 = 2_000;
/// Most ranges in one query: each takes up to 63 bytes.
pub const WARM_RANGES_MAX: usize = 64;

/// Which calls are reported.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TraceFilter {
    /// Only those of this process, 0 = of all.
    pub pid: u32,
    /// Only these of [`crate::counts::CALLS`], none = all.
    pub calls: Vec<String>,
    /// Only those that took longer.
    pub slower: Duration,
    /// Only those that ended with an error.
    pub failed: bool,
}

/// Bytes of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileRange {
    /// Inode of the file.
    pub ino: u64,
    /// Which bytes.
    pub bytes: Range<u64>,
}

/// What a client has done about [`LiveQuery::Warm`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Warmed {
    /// Bytes that came from the object store.
    pub fetched: u64,
    /// Bytes that are not cached, because they wait on the metanodes to be packed. Earlier clients do not count them.
    pub staged: u64,
    /// Bytes that are not cached, because the metanodes keep them inline. Earlier clients do not count them.
    pub inline: u64,
    /// Ranges that could not be read.
    pub failed: u64,
    /// Bytes that the disk cache can have.
    pub capacity: u64,
    /// Why nothing gets into the disk cache; empty = it does.
    pub trouble: String,
}

impl Warmed {
    /// As a message.
    pub fn encode(&self) -> Vec<u8> {
        let Warmed { fetched, staged, inline, failed, capacity, trouble } = self;
        format!("{fetched} {failed} {capacity} {staged} {inline}\n{trouble}").into_bytes()
    }

    /// From a message; None = it is none of these.
    pub fn decode(bytes: &[u8]) -> Option<Warmed> {
        let text = std::str::from_utf8(bytes).ok()?;
        let (numbers, trouble) = text.split_once('\n')?;
        let mut numbers = numbers.split(' ').map(|n| n.parse().ok());
        let mut next = || numbers.next().flatten();
        let (fetched, failed, capacity) = (next()?, next()?, next()?);
        let (staged, inline) = (next()?, next()?);
        Some(Warmed { fetched, staged, inline, failed, capacity, trouble: trouble.to_owned() })
    }
}

/// A query from another command to a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LiveQuery {
    /// Its [`MountCounts`].
    Counts,
    /// Each call from now on, in [`TraceBatch`]es. The first one is empty and says that the client has begun.
    Trace(TraceFilter),
    /// To fetch these into its disk cache, at most [`WARM_RANGES_MAX`]; the reply is [`Warmed`], when that is done.
    Warm(Vec<FileRange>),
}

impl LiveQuery {
    /// As a message.
    pub fn encode(&self) -> Vec<u8> {
        let filter = match self {
            LiveQuery::Counts => return b"counts\n".to_vec(),
            LiveQuery::Warm(ranges) => {
                let line = |r: &FileRange| format!("{} {} {}\n", r.ino, r.bytes.start, r.bytes.end);
                return format!("warm\n{}", ranges.iter().map(line).collect::<String>()).into_bytes();
            }
            LiveQuery::Trace(filter) => filter,
        };
        let mut text = format!("trace\npid {}\nslower {}\n", filter.pid, filter.slower.as_nanos());
        if filter.failed {
            text += "failed\n";
        }
        filter.calls.iter().for_each(|call| text += &format!("call {call}\n"));
        text.into_bytes()
    }

    /// From a message; None = it is none of these.
    pub fn decode(bytes: &[u8]) -> Option<LiveQuery> {
        let text = std::str::from_utf8(bytes).ok()?;
        let mut lines = text.lines();
        match lines.next()? {
            "counts" => return Some(LiveQuery::Counts),
            "warm" => return lines.map(file_range).collect::<Option<_>>().map(LiveQuery::Warm),
            "trace" => {}
            _ => return None,
        }
        let mut filter = TraceFilter::default();
        for line in lines {
            match line.split_once(' ').unwrap_or((line, "")) {
                ("pid", pid) => filter.pid = pid.parse().ok()?,
                ("slower", ns) => filter.slower = Duration::from_nanos(ns.parse().ok()?),
                ("call", call) => filter.calls.push(call.to_owned()),
                ("failed", _) => filter.failed = true,
                _ => {}
            }
        }
        Some(LiveQuery::Trace(filter))
    }
}

fn file_range(line: &str) -> Option<FileRange> {
    let mut numbers = line.split(' ').map(|n| n.parse().ok());
    let mut next = || numbers.next().flatten();
    Some(FileRange { ino: next()?, bytes: next()?..next()? })
}

/// A call that has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TracedCall {
    /// When it ended, in microseconds since the trace began.
    pub at_us: u64,
    /// How long it took, in nanoseconds.
    pub took_ns: u64,
    /// Process, 0 = not known.
    pub pid: u32,
    /// User.
    pub uid: u32,
    /// Error, 0 = none.
    pub errno: i32,
    /// Where in the file.
    pub offset: u64,
    /// Bytes that were asked for; of a read those that came.
    pub size: u64,
    /// One of [`crate::counts::CALLS`].
    pub call: Cow<'static, str>,
    /// Name of the process, empty = not known.
    pub process: String,
    /// Path below the mount point. `#NUMBER` stands for an inode whose name the client does not know.
    pub path: Vec<u8>,
    /// The other path of rename, link and copy_file_range.
    pub target: Vec<u8>,
}

/// Fields of a call in a message.
const FIELDS: usize = 5;

impl TracedCall {
    /// Fields that end with a NUL, which no path has.
    fn put(&self, out: &mut Vec<u8>) {
        let TracedCall { at_us, took_ns, pid, uid, errno, offset, size, .. } = self;
        let numbers = format!("{at_us} {took_ns} {pid} {uid} {errno} {offset} {size}");
        let end = |path: &[u8]| path[path.len().saturating_sub(PATH_BYTES_MAX)..].to_vec();
        let process = self.process.replace('\0', "");
        let fields =
            [numbers.into_bytes(), self.call.as_bytes().to_vec(), process.into(), end(&self.path), end(&self.target)];
        for field in fields {
            out.extend(field);
            out.push(0);
        }
    }

    fn get(fields: &[&[u8]]) -> Option<TracedCall> {
        let [numbers, call, process, path, target] = fields else { return None };
        let text = |field: &[u8]| String::from_utf8_lossy(field).into_owned();
        let numbers = text(numbers);
        let mut numbers = numbers.split(' ');
        Some(TracedCall {
            at_us: numbers.next()?.parse().ok()?,
            took_ns: numbers.next()?.parse().ok()?,
            pid: numbers.next()?.parse().ok()?,
            uid: numbers.next()?.parse().ok()?,
            errno: numbers.next()?.parse().ok()?,
            offset: numbers.next()?.parse().ok()?,
            size: numbers.next()?.parse().ok()?,
            call: text(call).into(),
            process: text(process),
            path: path.to_vec(),
            target: target.to_vec(),
        })
    }
}

/// Some calls, in the order in which they ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TraceBatch {
    /// The calls.
    pub calls: Vec<TracedCall>,
    /// So many more ended after these, and were lost: their reader was too slow.
    pub lost: u64,
}

impl TraceBatch {
    /// As messages, at least one.
    pub fn encode(&self) -> Vec<Vec<u8>> {
        let (mut all, mut calls) = (Vec::new(), Vec::new());
        for call in &self.calls {
            let mut one = Vec::new();
            call.put(&mut one);
            if calls.len() + one.len() > REPLY_BYTES_MAX / 2 {
                all.push([b"0\0".to_vec(), std::mem::take(&mut calls)].concat());
            }
            calls.extend(one);
        }
        all.push([format!("{}\0", self.lost).into_bytes(), calls].concat());
        all
    }

    /// From a message. What cannot be read is left out.
    pub fn decode(bytes: &[u8]) -> TraceBatch {
        let mut fields = bytes.split(|b| *b == 0);
        let lost = fields.next().and_then(|text| std::str::from_utf8(text).ok()?.parse().ok());
        let fields: Vec<&[u8]> = fields.collect();
        TraceBatch { calls: fields.chunks(FIELDS).filter_map(TracedCall::get).collect(), lost: lost.unwrap_or(0) }
    }
}

fn ask(point: &Path, query: &LiveQuery) -> io::Result<OwnedFd> {
    let client = dirs::connect_client(point)?;
    send(client.as_fd(), &query.encode(), &[])?;
    Ok(client)
}

/// The next message. None = there is none within `ms`.
fn message(client: &OwnedFd, buffer: &mut [u8], ms: u16) -> io::Result<Option<usize>> {
    if readiness(client.as_fd(), PollFlags::POLLIN, ms).is_none() {
        return Ok(None);
    }
    match receive(client.as_fd(), buffer)?.0 {
        0 => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the client has ended, or too many commands ask it")),
        n => Ok(Some(n)),
    }
}

/// What the client of the newest mount at `point` has counted until now. NotFound: no client of this user reports it.
pub fn counts(point: &Path) -> io::Result<MountCounts> {
    let (client, mut buffer) = (ask(point, &LiveQuery::Counts)?, vec![0; REPLY_BYTES_MAX]);
    let n = message(&client, &mut buffer, REPLY_MS)?.ok_or(io::ErrorKind::TimedOut)?;
    Ok(MountCounts::decode(&buffer[..n]))
}

/// Has the client of a mount fetch these into its disk cache, and waits for it. At most [`WARM_RANGES_MAX`] ranges.
/// Errors as in [`counts`]; the same query may be sent again to the client that follows one that has ended.
pub fn warm(point: &Path, ranges: Vec<FileRange>) -> io::Result<Warmed> {
    let (client, mut buffer) = (ask(point, &LiveQuery::Warm(ranges))?, vec![0; REPLY_BYTES_MAX]);
    loop {
        if let Some(n) = message(&client, &mut buffer, REPLY_MS)? {
            return Warmed::decode(&buffer[..n]).ok_or_else(|| io::ErrorKind::InvalidData.into());
        }
    }
}

/// The calls of a mount, as they end.
pub struct Trace {
    client: OwnedFd,
    buffer: Vec<u8>,
}

impl Trace {
    /// Begins with the newest mount at `point`. When this returns, each call is reported. NotFound: as in [`counts`].
    pub fn begin(point: &Path, filter: TraceFilter) -> io::Result<Trace> {
        let client = ask(point, &LiveQuery::Trace(filter))?;
        let mut trace = Trace { client, buffer: vec![0; REPLY_BYTES_MAX] };
        trace.next(REPLY_MS)?.ok_or(io::ErrorKind::TimedOut)?;
        Ok(trace)
    }

    /// The next calls. None = there are none within `ms`. UnexpectedEof: the client has ended.
    pub fn next(&mut self, ms: u16) -> io::Result<Option<TraceBatch>> {
        let n = message(&self.client, &mut self.buffer, ms)?;
        Ok(n.map(|n| TraceBatch::decode(&self.buffer[..n])))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(n: u64, path: Vec<u8>) -> TracedCall {
        TracedCall {
            at_us: n,
            took_ns: n * 1000,
            pid: 7,
            uid: 1000,
            errno: libc::ENOENT,
            offset: 4096,
            size: 100,
            call: "read".into(),
            process: "a program".into(),
            path,
            target: vec![0xff, b'\n', b' '],
        }
    }

    #[test]
    fn queries_come_back_and_strange_ones_are_refused() {
        let filter = TraceFilter {
            pid: 70,
            calls: vec!["read".into(), "write".into()],
            slower: Duration::from_micros(1500),
            failed: true,
        };
        for query in [LiveQuery::Counts, LiveQuery::Trace(TraceFilter::default()), LiveQuery::Trace(filter.clone())] {
            assert_eq!(LiveQuery::decode(&query.encode()), Some(query));
        }
        let range = |ino, start, end| FileRange { ino, bytes: start..end };
        for ranges in [vec![], vec![range(u64::MAX, u64::MAX - 1, u64::MAX); WARM_RANGES_MAX], vec![range(7, 0, 4096)]]
        {
            let query = LiveQuery::Warm(ranges);
            assert!(query.encode().len() <= QUERY_BYTES_MAX);
            assert_eq!(LiveQuery::decode(&query.encode()), Some(query));
        }
        let newer = [&LiveQuery::Trace(filter.clone()).encode()[..], b"color red\n"].concat();
        assert_eq!(LiveQuery::decode(&newer), Some(LiveQuery::Trace(filter)));
        for strange in [&b""[..], b"\xff", b"end\n", b"trace\npid x\n", b"warm\n1 2\n", b"warm\n1 2 x\n"] {
            assert_eq!(LiveQuery::decode(strange), None);
        }
    }

    #[test]
    fn what_was_fetched_comes_back() {
        let all =
            Warmed { fetched: 5, staged: 6, inline: 7, failed: 1, capacity: u64::MAX, trouble: "no\nroom".into() };
        for warmed in [Warmed::default(), all] {
            assert_eq!(Warmed::decode(&warmed.encode()), Some(warmed));
        }
        assert_eq!((Warmed::decode(b""), Warmed::decode(b"1 2\n"), Warmed::decode(b"1 2 x\n")), (None, None, None));
    }

    #[test]
    fn calls_come_back_in_messages_that_fit() {
        let long = [vec![b'x'; 10 * PATH_BYTES_MAX], b"end".to_vec()].concat();
        let calls: Vec<TracedCall> = (0..5000).map(|n| call(n, format!("dir/{n}").into())).collect();
        let batch = TraceBatch { calls: [calls.clone(), vec![call(1, long)]].concat(), lost: 12 };
        let messages = batch.encode();
        assert!(messages.len() > 1 && messages.iter().all(|m| m.len() <= REPLY_BYTES_MAX));
        let back: Vec<TraceBatch> = messages.iter().map(|m| TraceBatch::decode(m)).collect();
        assert_eq!((back.iter().map(|b| b.lost).sum::<u64>(), back.last().map(|b| b.lost)), (12, Some(12)));
        let mut back: Vec<TracedCall> = back.into_iter().flat_map(|b| b.calls).collect();
        let last = back.pop().unwrap();
        assert_eq!(back, calls);
        assert!(last.path.len() == PATH_BYTES_MAX && last.path.ends_with(b"xend"));
        assert_eq!(TraceBatch::decode(&TraceBatch::default().encode()[0]), TraceBatch::default());
        for cut in 0..messages[0].len().min(300) {
            TraceBatch::decode(&messages[0][..cut]);
        }
    }
}
