//! Loopback is shared by all users of a machine. Where neither a token nor a certificate authenticates the other end,
//! the owner of its socket does. Only Linux reveals that owner.

use crate::sockets::PeerSocket;
use std::{
    io::{Error, ErrorKind, Result},
    os::unix::fs::MetadataExt,
    path::PathBuf,
    sync::OnceLock,
};
use tokio::net::TcpStream;

/// Header of the response with which a server refuses another user.
pub(crate) const OTHER_USER_HEADER: &str = "fusefs-other-user";
/// Lower user IDs are those of services, such as the package's account `fusefs`.
const FIRST_ORDINARY_UID: u32 = 1000;

fn is_self_or_root(uid: u32) -> bool {
    uid == 0 || uid == nix::unistd::geteuid().as_raw()
}

async fn peer_socket(tcp: &TcpStream) -> Result<PeerSocket> {
    let (own, peer) = (tcp.local_addr()?, tcp.peer_addr()?);
    tokio::task::spawn_blocking(move || PeerSocket::find(own, peer)).await?
}

/// Whether a server without a token serves this connection.
pub(crate) async fn is_admitted(tcp: &TcpStream) -> Result<bool> {
    Ok(!cfg!(target_os = "linux") || peer_socket(tcp).await?.owner.is_some_and(is_self_or_root))
}

/// Whose loopback ports a client talks to in plain text, besides those of its own user and root. Any user can listen on
/// the port of a server that has stopped.
pub(crate) enum ServerUsers {
    /// The operator has declared plain text safe.
    Any,
    /// Services, and the owner of this token file.
    OfToken(PathBuf),
    /// The user of the first server that this process has reached.
    First(OnceLock<u32>),
}

impl Default for ServerUsers {
    fn default() -> ServerUsers {
        ServerUsers::First(OnceLock::new())
    }
}

impl ServerUsers {
    fn includes(&self, uid: u32) -> bool {
        let is_expected = match self {
            ServerUsers::Any => true,
            ServerUsers::OfToken(file) => uid < FIRST_ORDINARY_UID || file.metadata().is_ok_and(|m| m.uid() == uid),
            ServerUsers::First(first) => *first.get_or_init(|| uid) == uid,
        };
        is_expected || is_self_or_root(uid)
    }

    /// Refuses a new connection before any credential is sent on it.
    pub(crate) async fn check(&self, tcp: &TcpStream) -> Result<()> {
        let addr = tcp.peer_addr()?;
        let is_loopback = addr.ip().to_canonical().is_loopback();
        if !cfg!(target_os = "linux") || !is_loopback || matches!(self, ServerUsers::Any) {
            return Ok(());
        }
        let peer = peer_socket(tcp).await?;
        let users = peer.owner.map_or(peer.listeners, |owner| vec![owner]);
        let why = match users.iter().find(|uid| !self.includes(**uid)) {
            Some(uid) => format!(
                "{addr} belongs to another user (uid {uid}), so nothing is sent there. If that is your server, use \
                 TLS or --insecure"
            ),
            None if users.is_empty() && peer.is_local => format!("nothing listens at {addr} any more"),
            // Without any socket, the port is forwarded by address translation, which only root can set up.
            None => return Ok(()),
        };
        Err(Error::new(ErrorKind::ConnectionRefused, why))
    }
}
