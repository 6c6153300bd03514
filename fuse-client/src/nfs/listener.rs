//! Where the server listens: at an address that other local users cannot take, not even while it is dead. The
//! exception is `--nfs-tcp` on macOS.
//! That option exists because other projects report failed mounts and reads through a Unix socket.

use fusefs_mount_host::point::{
    IO_BYTES,
    nfs::{self, NfsAddress},
};
use nix::sys::socket::{setsockopt, sockopt};
use std::{
    fs::{self, DirBuilder},
    io,
    net::SocketAddrV4,
    os::unix::fs::{DirBuilderExt, MetadataExt},
    path::{Path, PathBuf},
};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio_util::either::Either;

const PRIVILEGED_PORT_MAX: u16 = 1023;
/// Container runtimes set it to 0.
const UNPRIVILEGED_FROM: &str = "/proc/sys/net/ipv4/ip_unprivileged_port_start";
/// What macOS takes.
const SOCKET_PATH_BYTES_MAX: usize = 103;

pub(super) type NfsStream = Either<TcpStream, UnixStream>;

/// See the module.
pub(super) enum NfsListener {
    Port(TcpListener),
    /// A port that any user can reach.
    OpenPort(TcpListener),
    Socket(UnixListener),
}

impl NfsListener {
    /// Listens where this system's client can connect.
    pub(super) async fn bind(state: &Path, export: &str, tcp: bool) -> io::Result<(NfsListener, NfsAddress)> {
        if !cfg!(target_os = "linux") && tcp {
            return NfsListener::open_port(export).await;
        }
        if !cfg!(target_os = "linux") {
            let (listener, path) = private_socket(state)?;
            return Ok((NfsListener::Socket(listener), NfsAddress::Socket(path)));
        }
        let address = nfs::loopback_address(export);
        Ok((NfsListener::Port(privileged_port(address).await?), NfsAddress::Loopback(address)))
    }

    async fn open_port(export: &str) -> io::Result<(NfsListener, NfsAddress)> {
        let address = nfs::open_address(export);
        let listener = TcpListener::bind(address).await;
        let listener =
            listener.map_err(|e| io::Error::other(format!("the NFS server cannot listen at {address}: {e}")))?;
        tracing::warn!(%address, "with --nfs-tcp, other users of this machine may read and change the volume's files");
        Ok((NfsListener::OpenPort(listener), NfsAddress::Loopback(address)))
    }

    /// The next connection. None: it is not from the kernel, which uses a privileged port, and is closed.
    pub(super) async fn accept(&self) -> io::Result<Option<NfsStream>> {
        match self {
            NfsListener::Port(listener) | NfsListener::OpenPort(listener) => {
                let (stream, peer) = listener.accept().await?;
                let _ = stream.set_nodelay(true); // if the peer is gone, the first read says so
                let is_open = matches!(self, NfsListener::OpenPort(_));
                Ok((is_open || peer.port() <= PRIVILEGED_PORT_MAX).then_some(Either::Left(stream)))
            }
            NfsListener::Socket(listener) => {
                let (stream, _) = listener.accept().await?;
                // macOS gives it 8 KiB each way. That works too, in many more system calls.
                let _ = setsockopt(&stream, sockopt::SndBuf, &(IO_BYTES as usize));
                let _ = setsockopt(&stream, sockopt::RcvBuf, &(IO_BYTES as usize));
                Ok(Some(Either::Right(stream)))
            }
        }
    }
}

async fn privileged_port(address: SocketAddrV4) -> io::Result<TcpListener> {
    let listener = TcpListener::bind(address).await.map_err(|e| match e.kind() {
        io::ErrorKind::PermissionDenied => io::Error::other("on Linux only root can mount with --nfs"),
        kind => io::Error::new(kind, format!("the NFS server cannot listen at {address}: {e}")),
    })?;
    let open_from = fs::read_to_string(UNPRIVILEGED_FROM).ok().and_then(|text| text.trim().parse::<u16>().ok());
    if open_from.is_some_and(|from| from <= PRIVILEGED_PORT_MAX) {
        tracing::warn!("other users can use the ports of the NFS server and client; set {UNPRIVILEGED_FROM} to 1024");
    }
    Ok(listener)
}

/// A socket in a directory that only this user can enter. The caller has locked the state directory, so a socket that
/// is there is that of a dead server.
pub(super) fn private_socket(state: &Path) -> io::Result<(UnixListener, PathBuf)> {
    let dir = std::path::absolute(state)?.join("socket");
    let path = dir.join("nfs");
    let refused = |why: &str| Err(io::Error::other(format!("the NFS server's socket {} {why}", path.display())));
    // The path becomes a mount option.
    if !path.to_str().is_some_and(|path| path.len() <= SOCKET_PATH_BYTES_MAX && !path.contains([',', '<', '>', '\n'])) {
        return refused(&format!(
            "needs a path of at most {SOCKET_PATH_BYTES_MAX} bytes without `,`, `<` and `>`; choose another \
             --state-dir, or --data-dir for fusefs dev"
        ));
    }
    DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
    let found = fs::symlink_metadata(&dir)?;
    if !found.is_dir() || found.uid() != nix::unistd::geteuid().as_raw() || found.mode() & 0o077 != 0 {
        return refused("needs a directory that only you can enter; remove that directory");
    }
    let _ = fs::remove_file(&path); // if it stays, `bind` fails
    Ok((UnixListener::bind(&path)?, path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn a_restarted_server_takes_over_its_socket_in_a_private_directory() {
        let state = tempfile::tempdir().unwrap();
        let (_, dead) = private_socket(state.path()).unwrap();
        assert!(UnixStream::connect(&dead).await.is_err());
        let (listener, path) = private_socket(state.path()).unwrap();
        assert_eq!((&path, path.parent().unwrap().metadata().unwrap().mode() & 0o777), (&dead, 0o700));
        UnixStream::connect(&path).await.unwrap().write_u32(7).await.unwrap();
        let mut stream = NfsListener::Socket(listener).accept().await.unwrap().unwrap();
        assert_eq!(stream.read_u32().await.unwrap(), 7);
    }

    #[tokio::test]
    async fn over_tcp_a_restarted_server_has_its_port_again_and_needs_no_privileged_peer() {
        let export = format!("{:06x}", std::process::id());
        let (_, dead) = NfsListener::open_port(&export).await.unwrap();
        let (listener, address) = NfsListener::open_port(&export).await.unwrap();
        assert_eq!(address, dead);
        let _client = TcpStream::connect(nfs::open_address(&export)).await.unwrap();
        assert!(listener.accept().await.unwrap().is_some());
    }

    #[tokio::test]
    async fn a_socket_that_others_could_reach_or_the_client_could_not_is_refused() {
        let top = tempfile::tempdir().unwrap();
        let refusal = |state: &str| private_socket(&top.path().join(state)).unwrap_err().to_string();
        for state in ["a,soft", &"x".repeat(SOCKET_PATH_BYTES_MAX)] {
            assert!(refusal(state).contains("--state-dir"), "{state}");
        }
        fs::create_dir_all(top.path().join("open/socket")).unwrap();
        fs::set_permissions(top.path().join("open/socket"), fs::Permissions::from_mode(0o755)).unwrap();
        fs::create_dir(top.path().join("linked")).unwrap();
        DirBuilder::new().mode(0o700).create(top.path().join("private")).unwrap();
        std::os::unix::fs::symlink("../private", top.path().join("linked/socket")).unwrap();
        assert!(["open", "linked"].into_iter().all(|state| refusal(state).contains("only you")));
    }
}
