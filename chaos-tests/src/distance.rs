//! Latency between some mounts and some servers, in the test's own network: iptables sends the connections of one
//! group through relays. Unlike netem, that needs no kernel module beside those of [`crate::wires`].

use crate::{
    replay::{nemesis::pause, now_ns},
    shell::sh,
    wires::Network,
};
use anyhow::Result;
use std::{
    io::{self, Read, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
        mpsc::sync_channel,
    },
    thread,
    time::Duration,
};

/// Primary group of the processes that are far away: see [`crate::stack::Stack::mount_group`].
pub const FAR_GROUP: u32 = 64_001;
/// Pieces of up to 64 KiB in flight on one connection, in each direction.
const IN_FLIGHT_MAX: usize = 256;

/// The latency lasts until this is dropped. One at a time.
pub struct Distance {
    delayed: Arc<AtomicU64>,
    listeners: Vec<TcpListener>,
}

impl Distance {
    /// Adds this round trip between [`FAR_GROUP`] and these servers (`host:port`).
    pub fn to(_: Network, servers: &[String], round_trip: Duration) -> Result<Distance> {
        let mut distance = Distance { delayed: Arc::default(), listeners: Vec::new() };
        for server in servers {
            let (server, listener): (SocketAddr, _) = (server.parse()?, TcpListener::bind("127.0.0.1:0")?);
            let (from, to) = (server.port(), listener.local_addr()?.port());
            nat(&format!("-A OUTPUT -p tcp --dport {from} -m owner --gid-owner {FAR_GROUP} -j REDIRECT --to {to}"))?;
            distance.listeners.push(listener.try_clone()?);
            let delayed = distance.delayed.clone();
            thread::spawn(move || {
                while let Ok((client, _)) = listener.accept() {
                    let delayed = delayed.clone();
                    // An error is a connection that ended.
                    thread::spawn(move || drop(relay(&client, server, round_trip / 2, &delayed)));
                }
            });
        }
        Ok(distance)
    }

    /// Pieces that were delayed so far.
    pub fn delayed(&self) -> u64 {
        self.delayed.load(Relaxed)
    }
}

impl Drop for Distance {
    fn drop(&mut self) {
        if let Err(e) = nat("-F") {
            println!("a distance stays: {e:#}");
        }
        for listener in &self.listeners {
            use nix::sys::socket;
            // Ends its thread's accept.
            let _ = socket::shutdown(std::os::fd::AsRawFd::as_raw_fd(listener), socket::Shutdown::Both);
        }
    }
}

fn nat(rule: &str) -> Result<String> {
    sh(Path::new("/"), "iptables", &format!("-w -t nat {rule}").split(' ').collect::<Vec<_>>())
}

fn relay(client: &TcpStream, server: SocketAddr, delay: Duration, delayed: &AtomicU64) -> io::Result<()> {
    let server = &TcpStream::connect(server)?;
    client.set_nodelay(true).and(server.set_nodelay(true))?;
    thread::scope(|scope| {
        for (mut from, mut to) in [(client, server), (server, client)] {
            let (send, in_flight) = sync_channel(IN_FLIGHT_MAX);
            scope.spawn(move || {
                let mut buf = vec![0; 64 << 10];
                while let Ok(n @ 1..) = from.read(&mut buf)
                    && send.send((now_ns(), buf[..n].to_vec())).is_ok()
                {
                    delayed.fetch_add(1, Relaxed);
                }
            });
            scope.spawn(move || {
                let _ = in_flight.into_iter().try_for_each(|(sent, piece): (u64, Vec<u8>)| {
                    pause(delay.saturating_sub(Duration::from_nanos(now_ns() - sent)));
                    to.write_all(&piece)
                });
                let _ = to.shutdown(Shutdown::Both); // it may have ended already
            });
        }
    });
    Ok(())
}
