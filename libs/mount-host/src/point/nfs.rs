//! Mounts of our own NFS server on loopback, made by the system's NFS client.

use super::{LINKS_MAX, MountSettings};
use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

const HOST: &str = "127.0.0.1";

/// The path under which the server offers an export.
pub fn export_path(export: &str) -> String {
    format!("/fusefs-{export}")
}

fn source(export: &str) -> String {
    format!("{HOST}:{}", export_path(export))
}

/// The mount point and the export of such a mount at `path`. It does not touch the mount, whose server may be dead.
pub fn find(path: &Path) -> io::Result<Option<(PathBuf, String)>> {
    let mut point = std::path::absolute(path)?;
    for _ in 0..LINKS_MAX {
        let (Some(Ok(parent)), Some(name)) = (point.parent().map(Path::canonicalize), point.file_name()) else { break };
        point = parent.join(name);
        if let Some(found) = source_at(&point)? {
            return Ok(found.strip_prefix(&source("")).map(|export| (point, export.to_owned())));
        }
        let Ok(target) = point.read_link() else { break };
        point = parent.join(target);
    }
    Ok(None)
}

/// Options that both systems know. `cached`: how long the client trusts attributes.
fn common_options(port: u16, cached: Duration) -> String {
    format!("vers=3,tcp,port={port},mountport={port},hard,actimeo={}", cached.as_millis().div_ceil(1000))
}

#[cfg(target_os = "linux")]
fn source_at(point: &Path) -> io::Result<Option<String>> {
    Ok(super::mountinfo::at(&super::mountinfo::read()?, point).map(|line| line.source.clone()))
}

/// Whether the kernel still has a mount of the server at this port: also one that was detached, moved or copied.
#[cfg(target_os = "linux")]
pub fn is_in_use(port: u16, export: &str) -> io::Result<bool> {
    let servers = std::fs::read_to_string("/proc/fs/nfsfs/servers").unwrap_or_default(); // absent without the module
    let own = ["7f000001".to_owned(), format!("{port:x}")];
    let has_client = servers.lines().any(|line| line.split_whitespace().skip(1).take(2).eq(own.iter()));
    Ok(has_client || super::mountinfo::read()?.iter().any(|line| line.source == source(export)))
}

/// Mounts the export of the server at this port, which must be answering.
#[cfg(target_os = "linux")]
pub fn mount(settings: &MountSettings, point: &Path, (port, export): (u16, &str), cached: Duration) -> io::Result<()> {
    use nix::{errno::Errno, mount::MsFlags};
    let own = format!("addr={HOST},mountaddr={HOST},mountproto=tcp,sec=sys,nolock,noacl,lookupcache=positive");
    let options = format!("{},{own}", common_options(port, cached));
    let mut flags = settings.flags.bits();
    flags.set(MsFlags::MS_RDONLY, settings.read_only);
    nix::mount::mount(Some(&*source(export)), point, Some("nfs"), flags, Some(&*options)).map_err(|e| match e {
        Errno::ENODEV => io::Error::other("this kernel has no NFS client; load the module nfsv3, or leave out --nfs"),
        Errno::EPERM => io::Error::other("on Linux only root can mount with --nfs"),
        e => e.into(),
    })
}

#[cfg(not(target_os = "linux"))]
fn listing() -> io::Result<String> {
    let listed = std::process::Command::new("/sbin/mount").output()?;
    if !listed.status.success() {
        return Err(io::Error::other("/sbin/mount cannot list the mounts"));
    }
    Ok(String::from_utf8_lossy(&listed.stdout).into_owned())
}

#[cfg(not(target_os = "linux"))]
fn source_at(point: &Path) -> io::Result<Option<String>> {
    Ok(listed_source(&listing()?, point))
}

/// Whether the export is mounted anywhere.
#[cfg(not(target_os = "linux"))]
pub fn is_in_use(_port: u16, export: &str) -> io::Result<bool> {
    Ok(listing()?.lines().any(|line| line.starts_with(&source(export))))
}

/// Finds a mount point in lines of the form `SOURCE on POINT (TYPE, OPTIONS)`.
#[cfg(any(test, not(target_os = "linux")))]
fn listed_source(listing: &str, point: &Path) -> Option<String> {
    let place = format!(" on {}", point.display());
    listing.lines().rev().find_map(|line| line.rsplit_once(" (")?.0.strip_suffix(&place)).map(String::from)
}

/// Mounts the export of the server at this port, which must be answering. Any user may, at a directory of their own.
#[cfg(not(target_os = "linux"))]
pub fn mount(settings: &MountSettings, point: &Path, (port, export): (u16, &str), cached: Duration) -> io::Result<()> {
    let mut options = vec!["intr", "locallocks", "nonegnamecache", "rdirplus"];
    options.extend(settings.flags.names().chain(settings.read_only.then_some("rdonly")));
    let options =
        format!("{0},rsize={1},wsize={1},{2}", common_options(port, cached), super::IO_BYTES, options.join(","));
    let mut command = std::process::Command::new("/sbin/mount_nfs");
    let done = command.arg("-o").arg(options).arg(source(export)).arg(point).output()?;
    if done.status.success() { Ok(()) } else { Err(io::Error::other(String::from_utf8_lossy(&done.stderr).trim())) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_listing_of_a_mac_names_the_source_at_a_path_with_any_characters() {
        let listing = "/dev/disk3s1 on / (apfs, sealed)\n127.0.0.1:/fusefs-1 on /Users/a/x (old) on y (nfs, nodev)\n";
        let at = |point: &str| listed_source(listing, Path::new(point));
        assert_eq!(at("/Users/a/x (old) on y"), Some(source("1")));
        assert_eq!((at("/"), at("/Users/a/x")), (Some("/dev/disk3s1".into()), None));
    }
}
