//! The NFS client of Linux.

use super::{NfsAddress, common_options, export_of, export_path, loopback_address};
use crate::point::{MountSettings, existing::fits, mountinfo};
use nix::{errno::Errno, mount::MsFlags};
use std::{io, path::Path, time::Duration};

pub(super) fn source_at(point: &Path) -> io::Result<Option<String>> {
    Ok(mountinfo::at(&mountinfo::read()?, point).map(|line| line.source.clone()))
}

/// Whether the mount at `point` is as strict as `settings` ask, and no less writable.
pub fn has_flags(settings: &MountSettings, point: &Path) -> bool {
    let lines = mountinfo::read().unwrap_or_default();
    mountinfo::at(&lines, point).is_some_and(|line| fits(settings.read_only, settings.flags, &line.options))
}

/// Whether the kernel still has a mount of this export: also one that was detached, moved or copied.
pub fn is_in_use(export: &str) -> io::Result<bool> {
    let servers = std::fs::read_to_string("/proc/fs/nfsfs/servers").unwrap_or_default(); // absent without the module
    let address = loopback_address(export);
    let own = [format!("{:08x}", address.ip().to_bits()), format!("{:x}", address.port())];
    let has_client = servers.lines().any(|line| line.split_whitespace().skip(1).take(2).eq(own.iter()));
    Ok(has_client || mountinfo::read()?.iter().any(|line| export_of(&line.source) == Some(export)))
}

/// Mounts the export of the server at this address, which must be serving.
pub fn mount(
    settings: &MountSettings,
    point: &Path,
    (address, export): (&NfsAddress, &str),
    cached: Duration,
) -> io::Result<()> {
    let NfsAddress::Loopback(server) = address else { return Err(io::ErrorKind::Unsupported.into()) };
    let own = "tcp,mountproto=tcp,sec=sys,nolock,noacl,lookupcache=positive";
    let options = format!("{},addr={address},mountaddr={address},{own}", common_options(server.port(), cached));
    let source = format!("{address}:{}", export_path(export));
    let mut flags = settings.flags.bits();
    flags.set(MsFlags::MS_RDONLY, settings.read_only);
    nix::mount::mount(Some(&*source), point, Some("nfs"), flags, Some(&*options)).map_err(|e| match e {
        Errno::ENODEV => io::Error::other("this kernel has no NFS client; load the module nfsv3, or leave out --nfs"),
        Errno::EPERM => io::Error::other("on Linux only root can mount with --nfs"),
        e => e.into(),
    })
}
