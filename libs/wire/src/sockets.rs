//! Which local user holds the other end of a TCP connection, from Linux's socket tables.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, ErrorKind},
    net::{IpAddr, SocketAddr},
};

/// Of the calling thread's network namespace. The second is missing without IPv6.
const TABLES: [&str; 2] = ["/proc/thread-self/net/tcp", "/proc/thread-self/net/tcp6"];
const LISTENING: &str = "0A";

/// What the tables say about the other end.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct PeerSocket {
    /// It is on this machine, and no address translation lies between.
    pub is_local: bool,
    /// Its user. None before it is accepted and after it is closed, when the tables falsely name root.
    pub owner: Option<u32>,
    /// The users who listen at its address.
    pub listeners: Vec<u32>,
}

impl PeerSocket {
    /// Looks up the other end of the connection from `own` to `peer`. This blocks for a few milliseconds.
    pub(crate) fn find(own: SocketAddr, peer: SocketAddr) -> io::Result<PeerSocket> {
        let mut found = PeerSocket::default();
        for (i, table) in TABLES.into_iter().enumerate() {
            let file = match File::open(table) {
                Err(error) if i > 0 && error.kind() == ErrorKind::NotFound => break,
                file => file.map_err(|error| io::Error::new(error.kind(), format!("cannot read {table}: {error}")))?,
            };
            for line in BufReader::new(file).lines() {
                found.note(&line?, canonical(own), canonical(peer));
                if found.owner.is_some() {
                    return Ok(found);
                }
            }
        }
        Ok(found)
    }

    fn note(&mut self, line: &str, own: SocketAddr, peer: SocketAddr) {
        let mut fields = line.split_ascii_whitespace().skip(1);
        let Some(local) = fields.next().and_then(address).filter(|local| local.port() == peer.port()) else { return };
        let [remote, state, _, _, _, uid, _, inode] = std::array::from_fn(|_| fields.next().unwrap_or_default());
        let Ok(uid) = uid.parse() else { return };
        if state == LISTENING && (local == peer || local.ip().is_unspecified()) {
            self.listeners.push(uid);
        } else if local == peer && address(remote) == Some(own) {
            (self.is_local, self.owner) = (true, (inode != "0").then_some(uid));
        }
    }
}

fn canonical(addr: SocketAddr) -> SocketAddr {
    SocketAddr::new(addr.ip().to_canonical(), addr.port())
}

/// Parses `0100007F:1B58`. The address is printed as words of 32 bits in the machine's byte order.
fn address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let words = u128::from_str_radix(ip, 16).ok()?;
    let bytes: [u8; 16] = std::array::from_fn(|i| ((words >> (96 - i / 4 * 32)) as u32).to_ne_bytes()[i % 4]);
    let ip = if ip.len() == 8 { IpAddr::from((words as u32).to_ne_bytes()) } else { IpAddr::from(bytes) };
    Some(canonical(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?)))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn a_socket_has_an_owner_only_while_a_process_holds_it() {
        let user = nix::unistd::geteuid().as_raw();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (near, far) = (client.local_addr().unwrap(), client.peer_addr().unwrap());
        assert_eq!(
            PeerSocket::find(near, far).unwrap(),
            PeerSocket { is_local: true, owner: None, listeners: vec![user] }
        );
        let _server = listener.accept().unwrap();
        assert_eq!(PeerSocket::find(near, far).unwrap().owner, Some(user));
        assert_eq!(PeerSocket::find(far, near).unwrap().owner, Some(user));
        drop(client);
        assert_eq!(PeerSocket::find(far, near).unwrap().owner, None);
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn addresses_of_both_families_are_parsed() {
        for (text, parsed) in [
            ("0100007F:1B58", "127.0.0.1:7000"),
            ("00000000000000000000000001000000:1B58", "[::1]:7000"),
            ("0000000000000000FFFF00000100007F:1B58", "127.0.0.1:7000"),
        ] {
            assert_eq!(address(text), parsed.parse().ok());
        }
    }
}
