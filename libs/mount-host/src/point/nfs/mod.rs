//! Mounts of our own local NFS server, made by the system's NFS client.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(any(test, not(target_os = "linux")))]
mod mac;

#[cfg(target_os = "linux")]
use linux::source_at;
#[cfg(target_os = "linux")]
pub use linux::{has_flags, is_in_use, mount};
#[cfg(not(target_os = "linux"))]
use mac::source_at;
#[cfg(not(target_os = "linux"))]
pub use mac::{is_in_use, mount};

use super::LINKS_MAX;
use std::{
    fmt, io,
    net::{Ipv4Addr, SocketAddrV4},
    path::{Path, PathBuf},
    time::Duration,
};

/// Privileged, assigned to no service, and below the ports from which the NFS client connects.
const PORT: u16 = 288;

/// Ports that need no privilege, below those that systems give to outgoing connections.
const OPEN_PORTS: std::ops::Range<u16> = 12_000..32_000;

/// Where the kernel finds the server. Except with `--nfs-tcp`, no other user can listen there, not even while the
/// server is dead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NfsAddress {
    /// A port. The client of Linux has no other transport, and there it is privileged.
    Loopback(SocketAddrV4),
    /// A Unix socket in a private directory. On macOS no port is safe from other users.
    Socket(PathBuf),
}

/// The server in the source of a mount.
impl fmt::Display for NfsAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NfsAddress::Loopback(address) => write!(f, "{}", address.ip()),
            NfsAddress::Socket(path) => write!(f, "<{}>", path.display()),
        }
    }
}

/// The loopback address of an export, from the random digits with which its name begins. Each has its own, so a mount
/// that waits for its server never reaches that of another one.
pub fn loopback_address(export: &str) -> SocketAddrV4 {
    let random = export.get(..6).and_then(|digits| u32::from_str_radix(digits, 16).ok()).unwrap_or_default();
    let [_, network, high, low] = random.to_be_bytes();
    SocketAddrV4::new(Ipv4Addr::new(127, 64 + network % 128, high, low), PORT)
}

/// The address of an export with `--nfs-tcp` on macOS, which has only one loopback address.
pub fn open_address(export: &str) -> SocketAddrV4 {
    let random = loopback_address(export).ip().to_bits() as u16;
    SocketAddrV4::new(Ipv4Addr::LOCALHOST, OPEN_PORTS.start + random % (OPEN_PORTS.end - OPEN_PORTS.start))
}

/// The path under which the server offers an export.
pub fn export_path(export: &str) -> String {
    format!("/fusefs-{export}")
}

/// The export of a mount with this source, if it is ours.
fn export_of(source: &str) -> Option<&str> {
    let (server, export) = source.rsplit_once(&format!(":{}", export_path("")))?;
    (server.starts_with("127.") || server.starts_with('<')).then_some(export)
}

/// Fails unless the mount at `point` connects to this address.
pub fn check_address(point: &Path, address: &NfsAddress) -> io::Result<()> {
    let source = source_at(point)?.unwrap_or_default();
    if source.starts_with(&format!("{address}:")) {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "it waits for {source}, not for {address}; give the options and the state directory that it had"
    )))
}

/// The mount point and the export of such a mount at `path`. It does not touch the mount, whose server may be dead.
pub fn find(path: &Path) -> io::Result<Option<(PathBuf, String)>> {
    let mut point = std::path::absolute(path)?;
    for _ in 0..LINKS_MAX {
        let (Some(Ok(parent)), Some(name)) = (point.parent().map(Path::canonicalize), point.file_name()) else { break };
        point = parent.join(name);
        if let Some(source) = source_at(&point)? {
            return Ok(export_of(&source).map(|export| (point, export.to_owned())));
        }
        let Ok(target) = point.read_link() else { break };
        point = parent.join(target);
    }
    Ok(None)
}

/// Options that both systems know. `cached`: how long the client trusts attributes.
fn common_options(port: impl fmt::Display, cached: Duration) -> String {
    format!("vers=3,port={port},mountport={port},hard,actimeo={}", cached.as_millis().div_ceil(1000))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_export_has_a_loopback_address_of_its_own() {
        let addresses = ["000000ab", "0102f3ab", "ffffffab"].map(|export| loopback_address(export).to_string());
        assert_eq!(addresses, ["127.64.0.0:288", "127.65.2.243:288", "127.191.255.255:288"]);
    }
}
