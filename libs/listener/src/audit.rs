//! The audit log: a line for each administrative call that a server received, in files of its own. A thread writes
//! them, so that a slow disk delays no reply.

use fusefs_types::{auth::access_words, ops::Envelope};
use parking_lot::Mutex;
use serde_json::json;
use std::{
    fmt::Debug,
    fs::{self, File},
    io::{self, Write},
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::mpsc::{Receiver, SyncSender, sync_channel},
};
use time::UtcDateTime;

/// The newest file, in the data directory. Older ones end in `.1` and so on.
const FILE: &str = "audit.log";
/// A file that has become so long gets a successor.
const FILE_BYTES_MAX: u64 = 16 << 20;
/// Older files that are kept.
const OLDER: u32 = 4;
/// Lines that wait for the disk. Further ones are only in the server's own log.
const WAITING: usize = 1024;
/// A caller that may not make its call gets a line at most this often, in ns: otherwise unauthenticated clients, or the
/// client of one mount, could push all other lines out.
const REFUSED_EVERY_NS: u64 = 1_000_000_000;
/// Most characters of a call's parameters.
const WHAT_CHARS: usize = 400;

/// Whether a person has sent a request that servers send, too, all the time. Servers name their cluster, and commands
/// do not. Holders of the cluster token can pass for a server; those of an access token cannot.
#[must_use]
pub fn is_by_hand(envelope: &Envelope) -> bool {
    envelope.cluster.0 == 0 || access_words(&envelope.credential).is_some()
}

/// What a line says besides the result.
pub struct AuditedCall<'a> {
    /// When it came, in seconds since 1970.
    pub time_s: u64,
    /// Names the sender without revealing its secret.
    pub who: String,
    /// The sender's address.
    pub from: Option<SocketAddr>,
    /// The sender says that it passes the call on for another one.
    pub passed_on: bool,
    /// Name of the call.
    pub call: &'static str,
    /// The call with its parameters.
    pub what: &'a dyn Debug,
}

/// The log of one server.
pub struct Audit {
    lines: SyncSender<String>,
    /// When the last such caller got a line (boot ns).
    refused: Mutex<Option<u64>>,
}

impl Audit {
    /// Writes below a data directory from now on.
    ///
    /// # Errors
    /// There is no thread for it.
    pub fn start(dir: &Path) -> io::Result<Audit> {
        let (lines, from) = sync_channel(WAITING);
        let path = dir.join(FILE);
        std::thread::Builder::new().name("audit".into()).spawn(move || write_all(&path, &from))?;
        Ok(Audit { lines, refused: Mutex::default() })
    }

    /// Whether a caller that may not make its call gets a line now (boot ns).
    pub fn may_note_refused(&self, now: u64) -> bool {
        let mut last = self.refused.lock();
        let due = last.is_none_or(|at| now.saturating_sub(at) >= REFUSED_EVERY_NS);
        if due {
            *last = Some(now);
        }
        due
    }

    /// Begins a line, which is a JSON object.
    pub fn begin(&self, call: &AuditedCall<'_>) -> AuditEntry<'_> {
        let line = json!({
            "time": utc(call.time_s),
            "who": call.who,
            "from": call.from.map(|addr| addr.to_string()),
            "passed_on": call.passed_on,
            "call": call.call,
            "what": format!("{:?}", call.what).chars().take(WHAT_CHARS).collect::<String>(),
            "result": "the caller was gone before the answer",
        });
        AuditEntry { audit: self, line }
    }

    fn tell(&self, line: String) {
        tracing::info!(target: "fusefs_audit", "{line}");
        if self.lines.try_send(line).is_err() {
            tracing::warn!("the audit log cannot be written as fast as lines come: some are only here");
        }
    }
}

/// Ends when the server has no more use for it.
fn write_all(path: &Path, lines: &Receiver<String>) {
    while let Ok(line) = lines.recv() {
        if let Err(error) = append(path, &line, FILE_BYTES_MAX) {
            tracing::warn!(path = %path.display(), %error, "a line of the audit log is only here: {line}");
        }
    }
}

fn append(path: &Path, line: &str, most: u64) -> io::Result<()> {
    let mut file = open(path)?;
    let mut length = file.metadata()?.len();
    if length >= most {
        for n in (0..OLDER).rev() {
            match fs::rename(numbered(path, n), numbered(path, n + 1)) {
                Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
                _ => {}
            }
        }
        (file, length) = (open(path)?, 0);
    }
    // A disk that is full may have taken a part: the next line must not continue it.
    file.write_all(format!("{line}\n").as_bytes()).inspect_err(|_| drop(file.set_len(length)))
}

fn open(path: &Path) -> io::Result<File> {
    use std::os::unix::fs::OpenOptionsExt;
    File::options().create(true).append(true).mode(0o600).open(path)
}

/// 0 = the newest file.
fn numbered(path: &Path, n: u32) -> PathBuf {
    if n == 0 { path.to_owned() } else { path.with_extension(format!("log.{n}")) }
}

/// A call that is under way. Its line is written when it ends, even when its caller has gone before the reply.
pub struct AuditEntry<'a> {
    audit: &'a Audit,
    line: serde_json::Value,
}

impl AuditEntry<'_> {
    /// Notes the reply: why the call was refused, or None.
    pub fn end(mut self, refusal: Option<String>) {
        self.line["result"] = refusal.as_deref().unwrap_or("ok").into();
    }
}

impl Drop for AuditEntry<'_> {
    fn drop(&mut self) {
        self.audit.tell(self.line.to_string());
    }
}

/// `2026-12-23T21:07:57Z`.
fn utc(seconds: u64) -> String {
    let at = i64::try_from(seconds).ok().and_then(|seconds| UtcDateTime::from_unix_timestamp(seconds).ok());
    let at = at.unwrap_or(UtcDateTime::MAX);
    let ((year, month, day), (hour, minute, second)) = (at.to_calendar_date(), at.as_hms());
    format!("{year:04}-{:02}-{day:02}T{hour:02}:{minute:02}:{second:02}Z", u8::from(month))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_those_of_the_calendar() {
        for (seconds, text) in [
            (0, "1970-01-01T00:00:00Z"),
            (951_782_399, "2000-02-28T23:59:59Z"),
            (951_782_400, "2000-02-29T00:00:00Z"),
            (951_868_800, "2000-03-01T00:00:00Z"),
            (1_798_060_077, "2026-12-23T21:07:57Z"),
            (4_107_542_400, "2100-03-01T00:00:00Z"),
        ] {
            assert_eq!(utc(seconds), text);
        }
    }

    /// Checks: SEMANTICS audit-log.
    #[test]
    fn the_audit_log_is_rotated_and_bounded() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE);
        for n in 0..20 {
            append(&path, &format!("line {n:02}"), 16).unwrap();
        }
        let mut all: Vec<_> = fs::read_dir(dir.path()).unwrap().map(|e| e.unwrap().file_name()).collect();
        all.sort();
        assert_eq!(all, ["audit.log", "audit.log.1", "audit.log.2", "audit.log.3", "audit.log.4"]);
        assert_eq!(fs::read_to_string(&path).unwrap(), "line 18\nline 19\n");
        assert_eq!(fs::read_to_string(numbered(&path, 4)).unwrap(), "line 10\nline 11\n");
    }
}
