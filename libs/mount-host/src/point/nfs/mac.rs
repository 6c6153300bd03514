//! The NFS client of macOS. Linux compiles it for its tests.
#![cfg_attr(target_os = "linux", allow(dead_code))]

use super::{NfsAddress, common_options, export_of, export_path};
use crate::point::MountSettings;
use std::{io, path::Path, process::Command, time::Duration};

/// The fixed timer of 30 s keeps a slow store from looking like a dead server. `nfc` sends names as Linux writes them,
/// and `nobrowse` keeps Spotlight from walking the volume.
const OPTIONS: &str = "noresvport,dumbtimer,timeo=300,intr,locallocks,nonegnamecache,rdirplus,nfc,nobrowse";
/// The client caches blocks of this size, and commits each time that it writes to two places of one block.
const BLOCK_BYTES: u32 = 64 << 10;
const TCP_OFFER: &str = "if this Mac cannot mount through a Unix socket, add --nfs-tcp; then every user and program \
    of this machine can reach the server, and may read and change the volume's files";

fn listing() -> io::Result<String> {
    let listed = Command::new("/sbin/mount").output()?;
    if !listed.status.success() {
        return Err(io::Error::other("/sbin/mount cannot list the mounts"));
    }
    Ok(String::from_utf8_lossy(&listed.stdout).into_owned())
}

pub(super) fn source_at(point: &Path) -> io::Result<Option<String>> {
    Ok(listed_source(&listing()?, point))
}

/// Whether the export is mounted anywhere.
pub fn is_in_use(export: &str) -> io::Result<bool> {
    Ok(lists_export(&listing()?, export))
}

/// Finds a mount point in lines of the form `SOURCE on POINT (TYPE, OPTIONS)`.
fn listed_source(listing: &str, point: &Path) -> Option<String> {
    let place = format!(" on {}", point.display());
    listing.lines().rev().find_map(|line| line.rsplit_once(" (")?.0.strip_suffix(&place)).map(String::from)
}

fn lists_export(listing: &str, export: &str) -> bool {
    listing.lines().any(|line| line.match_indices(" on ").any(|(at, _)| export_of(&line[..at]) == Some(export)))
}

/// For a stream over a Unix socket.
fn options(settings: &MountSettings, socket: &Path, cached: Duration) -> String {
    format!("proto=ticotsord,{}", options_at(settings, socket.display(), cached))
}

fn options_at(settings: &MountSettings, port: impl std::fmt::Display, cached: Duration) -> String {
    let flags = settings.flags.names().chain(settings.read_only.then_some("rdonly"));
    let own: Vec<&str> = std::iter::once(OPTIONS).chain(flags).collect();
    format!("{},rsize={BLOCK_BYTES},wsize={BLOCK_BYTES},{}", common_options(port, cached), own.join(","))
}

/// Mounts the export of the server at this address, which must be serving. Any user may, at a directory of their own.
pub fn mount(
    settings: &MountSettings,
    point: &Path,
    (address, export): (&NfsAddress, &str),
    cached: Duration,
) -> io::Result<()> {
    mount_with(Command::new("/sbin/mount_nfs"), settings, point, (address, export), cached)
}

fn mount_with(
    mut program: Command,
    settings: &MountSettings,
    point: &Path,
    (address, export): (&NfsAddress, &str),
    cached: Duration,
) -> io::Result<()> {
    let (options, server, offer) = match address {
        NfsAddress::Socket(socket) => (options(settings, socket, cached), "<>".into(), format!("; {TCP_OFFER}")),
        NfsAddress::Loopback(at) => {
            (format!("tcp,{}", options_at(settings, at.port(), cached)), address.to_string(), String::new())
        }
    };
    let done = program.arg("-o").arg(options).arg(format!("{server}:{}", export_path(export))).arg(point).output()?;
    if done.status.success() {
        return Ok(());
    }
    Err(io::Error::other(format!("{}{offer}", String::from_utf8_lossy(&done.stderr).trim())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_listing_names_the_export_at_a_path_with_any_characters() {
        let listing = "/dev/disk3s1 on / (apfs, sealed)\n\
            </Users/a/b on c/socket/nfs>:/fusefs-1 on /Users/a/x (old) on y (nfs, nodev)\n\
            nas:/fusefs-2 on /Users/a/nas (nfs)\n";
        let at = |point: &str| listed_source(listing, Path::new(point));
        assert_eq!(at("/Users/a/x (old) on y").as_deref().and_then(export_of), Some("1"));
        assert_eq!((at("/"), at("/Users/a/x")), (Some("/dev/disk3s1".into()), None));
        assert_eq!(["1", "2", ""].map(|export| lists_export(listing, export)), [true, false, false]);
    }

    #[test]
    fn both_programs_of_the_server_are_reached_through_the_socket() {
        let options = options(&MountSettings::new("/m", "v"), Path::new("/s/nfs"), Duration::from_secs(1));
        let has = |option: &str| options.split(',').any(|given| given == option);
        assert!(["proto=ticotsord", "port=/s/nfs", "mountport=/s/nfs", "hard"].into_iter().all(has), "{options}");
        assert!(!has("tcp"));
    }

    #[test]
    fn a_failed_mount_over_the_socket_offers_tcp_and_names_its_risk() {
        let refusal = |address: NfsAddress| {
            let mut program = Command::new("sh");
            program.args(["-c", "echo \"$*\" >&2; exit 1", "mount_nfs"]);
            let settings = MountSettings::new("/m", "v");
            mount_with(program, &settings, Path::new("/m"), (&address, "1"), Duration::ZERO).unwrap_err().to_string()
        };
        let said = refusal(NfsAddress::Socket("/s/nfs".into()));
        let parts = [",nfc", ",nobrowse", "wsize=65536", "actimeo=0", "<>:/fusefs-1 /m;", "--nfs-tcp", "every user"];
        assert!(parts.into_iter().all(|part| said.contains(part)), "{said}");
        let said = refusal(NfsAddress::Loopback(super::super::open_address("000007")));
        assert!(said.starts_with("-o tcp,vers=3,port=12007,") && said.ends_with(" 127.0.0.1:/fusefs-1 /m"), "{said}");
    }
}
