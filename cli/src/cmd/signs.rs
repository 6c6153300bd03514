//! What a server sends systemd (sd_notify(3)): that it has started, and from then on signs of life, as long as it gets
//! on with its work. A server that systemd has not started has no `NOTIFY_SOCKET`, and sends nothing.

use fusefs_listener::gets_on;
use std::{
    ffi::OsStr,
    io,
    os::{
        linux::net::SocketAddrExt,
        unix::{
            ffi::OsStrExt,
            net::{SocketAddr, UnixDatagram},
        },
    },
    sync::mpsc::{self, RecvTimeoutError, Sender},
    thread::Builder,
    time::Duration,
};

/// Signs of life in the time for which systemd waits for one.
const SIGNS: u32 = 4;

/// Says that this server has started: its port is open, and it needs nothing more to go on. It may still wait for other
/// servers, which systemd starts later or elsewhere. The server holds the result as long as it runs.
pub fn started() -> Sender<()> {
    let (running, ended) = mpsc::channel();
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else { return running };
    // Only with WatchdogSec= in the unit.
    let patience = std::env::var("WATCHDOG_USEC").ok().and_then(|text| text.parse().ok()).map(Duration::from_micros);
    // On a thread of its own: a busy runtime must not look like a stuck process.
    let telling = Builder::new().name("signs".into()).spawn(move || {
        tell(&socket, "READY=1");
        let Some(patience) = patience.filter(|patience| !patience.is_zero()) else { return };
        while ended.recv_timeout(patience / SIGNS) == Err(RecvTimeoutError::Timeout) {
            if gets_on() {
                tell(&socket, "WATCHDOG=1");
            }
        }
    });
    if let Err(error) = telling {
        tracing::error!(%error, "systemd is not told that this server has started");
    }
    running
}

fn tell(socket: &OsStr, sign: &str) {
    if let Err(error) = send(socket, sign) {
        tracing::warn!(%error, "systemd is not told {sign}");
    }
}

/// The name of a socket that is in no directory begins with `@`.
fn send(socket: &OsStr, sign: &str) -> io::Result<()> {
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(sign.as_bytes(), &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ffi::OsString;

    #[test]
    fn systemd_hears_a_server_at_both_kinds_of_sockets() {
        let name = format!("fusefs-signs-{}", std::process::id());
        let path = std::env::temp_dir().join(&name);
        let in_directory = UnixDatagram::bind(&path).unwrap();
        let in_none = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
        for (socket, hears) in
            [(path.clone().into_os_string(), in_directory), (OsString::from(format!("@{name}")), in_none)]
        {
            send(&socket, "READY=1").unwrap();
            let mut said = [0; 16];
            let n = hears.recv(&mut said).unwrap();
            assert_eq!(&said[..n], b"READY=1");
        }
        assert!(send(OsStr::new("/no/such/socket"), "READY=1").is_err());
        std::fs::remove_file(path).unwrap();
    }
}
