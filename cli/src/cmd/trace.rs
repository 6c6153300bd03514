//! `fusefs trace`: each call that applications make in a mount. Its client reports them while this command runs.

use super::stats::{mount_at, ms, unheard};
use crate::{args::TraceArgs, out, show::bytes};
use anyhow::{Result, bail};
use fusefs_mount_host::live::{Trace, TraceBatch, TraceFilter, TracedCall};
use nix::{errno::Errno, poll::PollTimeout};
use serde_json::{Value, json as j};
use std::{io::ErrorKind, path::Path, time::Duration};

/// Longest wait for a call before this command looks whether its output has a reader.
const WAIT_MS: u16 = 500;
/// Between two tries to reach the client that follows one that has ended, and how many there are: 60 s together.
const RETURN_MS: u8 = 100;
const RETURN_TRIES: u32 = 600;

/// Executes the command.
pub fn run(a: TraceArgs) -> Result<()> {
    let (point, _) = mount_at(&a.mountpoint)?;
    let slower = Duration::from_millis(a.slower);
    let filter = TraceFilter { pid: a.pid.unwrap_or(0), calls: a.op, slower, failed: a.failed };
    let mut trace = Trace::begin(&point, filter.clone()).map_err(|e| unheard(&point, e))?;
    let mut left = if a.count == 0 { u64::MAX } else { a.count };
    while left > 0 && !out::is_over() {
        let batch = match trace.next(WAIT_MS) {
            Ok(batch) => batch.unwrap_or_default(),
            Err(e) if matches!(e.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset) => {
                eprintln!("the client of {} has ended; what the next one does follows", point.display());
                trace = again(&point, &filter)?;
                continue;
            }
            Err(e) => return Err(unheard(&point, e)),
        };
        let shown = batch.calls.len().min(usize::try_from(left).unwrap_or(usize::MAX));
        print(&TraceBatch { calls: batch.calls[..shown].to_vec(), lost: batch.lost }, a.output.json);
        left -= shown as u64;
    }
    Ok(())
}

/// A mount's client may be replaced or killed, and its successor goes on with the mount.
fn again(point: &Path, filter: &TraceFilter) -> Result<Trace> {
    for _ in 0..RETURN_TRIES {
        let _ = nix::poll::poll(&mut [], PollTimeout::from(RETURN_MS)); // a pause: nothing tells that it is there
        mount_at(point)?; // unmounted
        if let Ok(trace) = Trace::begin(point, filter.clone()) {
            return Ok(trace);
        }
    }
    bail!("no client serves {} any more; see: fusefs doctor", point.display())
}

fn print(batch: &TraceBatch, as_json: bool) {
    for call in &batch.calls {
        if as_json { println!("{}", value(call)) } else { println!("{}", line(call)) }
    }
    match batch.lost {
        0 => {}
        lost if as_json => println!("{}", j!({"lost": lost})),
        lost => println!("... {lost} calls are missing here: they came faster than they could be shown"),
    }
}

fn error(errno: i32) -> Option<String> {
    (errno != 0).then(|| format!("{:?}", Errno::from_raw(errno)))
}

/// A line for users: when, how long, who, what.
fn line(c: &TracedCall) -> String {
    let path = |path: &[u8]| out::plain(&String::from_utf8_lossy(path));
    let mut text = format!(
        "{:>11.6} {:>10.3} ms  {}({}) {} {}",
        c.at_us as f64 / 1e6,
        ms(c.took_ns as f64),
        out::plain(&c.process),
        c.pid,
        out::plain(&c.call),
        path(&c.path)
    );
    if !c.target.is_empty() {
        text += &format!(" -> {}", path(&c.target));
    }
    if c.size > 0 {
        text += &format!(" {} at {}", bytes(c.size), c.offset);
    }
    text + &error(c.errno).map(|name| format!(" = {name}")).unwrap_or_default()
}

/// For scripts.
pub(super) fn value(c: &TracedCall) -> Value {
    let path = |path: &[u8]| Some(String::from_utf8_lossy(path).into_owned()).filter(|path| !path.is_empty());
    j!({
        "at_ms": ms(c.at_us as f64 * 1000.0), "took_ms": ms(c.took_ns as f64), "pid": c.pid, "process": c.process,
        "uid": c.uid, "call": c.call, "path": path(&c.path), "target": path(&c.target), "offset": c.offset,
        "size": c.size, "error": error(c.errno)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_says_who_did_what_and_steers_no_terminal() {
        let call = TracedCall {
            at_us: 1_500_000,
            took_ns: 2_345_678,
            pid: 70,
            uid: 1000,
            errno: libc::ENOENT,
            offset: 4096,
            size: 1024,
            call: "read".into(),
            process: "cat".into(),
            path: b"dir/\x1b[2J".to_vec(),
            target: Vec::new(),
        };
        assert_eq!(line(&call), "   1.500000      2.346 ms  cat(70) read dir/\\u{1b}[2J 1.0 KiB at 4096 = ENOENT");
        let quiet = TracedCall { errno: 0, size: 0, target: b"new".to_vec(), path: b"old".to_vec(), ..call };
        assert!(line(&quiet).ends_with(" read old -> new"));
        assert_eq!((value(&quiet)["error"].clone(), value(&quiet)["target"].clone()), (Value::Null, j!("new")));
    }
}
