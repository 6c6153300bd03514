//! The NFS client of macOS. Linux compiles it for its tests.
#![cfg_attr(target_os = "linux", allow(dead_code))]

use super::{NfsAddress, common_options, export_of, export_path};
use crate::point::{IO_BYTES, MountSettings};
use std::{io, path::Path, process::Command, time::Duration};

/// A stream over a Unix socket. The fixed timer of 30 s keeps a slow store from looking like a dead server.
const OPTIONS: &str = "proto=ticotsord,noresvport,dumbtimer,timeo=300,intr,locallocks,nonegnamecache,rdirplus";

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

fn options(settings: &MountSettings, socket: &Path, cached: Duration) -> String {
    let flags = settings.flags.names().chain(settings.read_only.then_some("rdonly"));
    let own: Vec<&str> = std::iter::once(OPTIONS).chain(flags).collect();
    format!("{},rsize={IO_BYTES},wsize={IO_BYTES},{}", common_options(socket.display(), cached), own.join(","))
}

/// Mounts the export of the server at this address, which must be answering. Any user may, at a directory of their own.
pub fn mount(
    settings: &MountSettings,
    point: &Path,
    (address, export): (&NfsAddress, &str),
    cached: Duration,
) -> io::Result<()> {
    let NfsAddress::Socket(socket) = address else { return Err(io::ErrorKind::Unsupported.into()) };
    let mut command = Command::new("/sbin/mount_nfs");
    command.arg("-o").arg(options(settings, socket, cached)).arg(format!("<>:{}", export_path(export))).arg(point);
    let done = command.output()?;
    if done.status.success() { Ok(()) } else { Err(io::Error::other(String::from_utf8_lossy(&done.stderr).trim())) }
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
}
