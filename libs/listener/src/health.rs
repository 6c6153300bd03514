//! `GET /healthz` on a server's one port, served by a thread of its own: a busy runtime must not look like a dead
//! process, and a stuck one must not look alive.

use fusefs_wire::Opening;
use std::{
    io,
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::Instant,
};

/// Without a sign of life for this long the process is reported as stuck.
const STUCK: Duration = Duration::from_secs(30);
/// The runtime gives a sign of life this often.
pub(super) const BEAT: Duration = Duration::from_secs(1);
/// A connection that has not said more by then goes to the server.
pub(super) const PATIENCE: Duration = Duration::from_secs(2);
/// The same while many are silent, for which others would wait, and `/healthz` with them.
pub(super) const HURRY: Duration = Duration::from_millis(100);
const ASKS: &[u8] = b"GET /healthz";
/// Bytes that tell how a connection begins.
const HEAD: usize = if ASKS.len() > Opening::BYTES { ASKS.len() } else { Opening::BYTES };

/// Signs of life of this process: milliseconds since its first.
static LAST: AtomicU64 = AtomicU64::new(0);
static FIRST: OnceLock<Instant> = OnceLock::new();

fn now_ms() -> u64 {
    u64::try_from(FIRST.get_or_init(Instant::now).elapsed().as_millis()).unwrap_or(u64::MAX)
}

/// The process got on with its work: the runtime ran a task, or commands were applied.
pub fn progress() {
    LAST.fetch_max(now_ms(), Ordering::Relaxed);
}

/// How long ago the last one was.
fn silent() -> Duration {
    Duration::from_millis(now_ms().saturating_sub(LAST.load(Ordering::Relaxed)))
}

/// Whether this process gets on with its work: what `/healthz` says, for the watchdog of systemd.
pub fn gets_on() -> bool {
    silent() < STUCK
}

/// Status and text.
fn report(silent: Duration) -> (&'static str, String) {
    if silent < STUCK {
        return ("200 OK", "ok\n".into());
    }
    ("503 Service Unavailable", format!("stuck: no progress for {} s\n", silent.as_secs()))
}

/// How a new connection begins; None = it requests `/healthz`. Nothing is taken from it.
pub(super) async fn opening(stream: &TcpStream, patience: Duration) -> Option<Opening> {
    let end = Instant::now() + patience;
    let mut head = [0; HEAD];
    loop {
        let Ok(Ok(n)) = tokio::time::timeout_at(end, stream.peek(&mut head)).await else {
            return Some(Opening::Silent);
        };
        let head = &head[..n];
        if head.starts_with(ASKS) {
            return None;
        }
        let partly = n > 0 && ASKS.starts_with(head);
        if let Some(opening) = Opening::of(head).filter(|_| !partly) {
            return Some(opening);
        }
        if Instant::now() >= end {
            return Some(Opening::Plain);
        }
        // The rest is on its way; the socket stays readable meanwhile.
        tokio::time::sleep_until(Instant::now() + Duration::from_millis(5)).await;
    }
}

/// Serves one such connection.
pub(super) async fn reply(mut stream: TcpStream) -> io::Result<()> {
    let (status, text) = report(silent());
    let head = format!("HTTP/1.1 {status}\r\ncontent-type: text/plain\r\ncontent-length: {}\r\n", text.len());
    // What was sent is read, or closing would reset the connection before the reply is received.
    let mut request = [0; 4096];
    let _ = stream.read(&mut request).await?;
    stream.write_all(format!("{head}connection: close\r\n\r\n{text}").as_bytes()).await?;
    stream.shutdown().await
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks: SEMANTICS server-failures.
    #[test]
    fn a_process_without_progress_is_reported() {
        assert_eq!(report(Duration::from_secs(29)).0, "200 OK");
        let (status, text) = report(Duration::from_secs(31));
        assert!(status.starts_with("503") && text == "stuck: no progress for 31 s\n", "{status} {text}");
    }
}
