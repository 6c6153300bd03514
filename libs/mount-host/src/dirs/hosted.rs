//! How commands beside a node plugin find its mounts: a directory of symbolic links. A link for users has the volume's
//! ID as its name and leads to the mount point. A hidden one leads to the directory of the mount host.

use super::{
    paths::{client_socket, key, make},
    sockets::runtime_roots,
};
use crate::{point::mountinfo, sys};
use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::fs::{OpenOptionsExt, symlink},
    },
    path::{Path, PathBuf},
};

/// The directory. It exists only while it has links.
#[derive(Clone, Debug)]
pub struct HostedLinks(pub PathBuf);

impl HostedLinks {
    /// Where commands look: `/run/fusefs/volumes` for root.
    pub fn usual() -> HostedLinks {
        HostedLinks(runtime_roots().into_iter().next().unwrap_or_default().join("volumes"))
    }

    fn of_volume(&self, volume: &str) -> PathBuf {
        self.0.join(volume.replace('/', ":"))
    }

    fn of_host(&self, point: &Path) -> PathBuf {
        self.0.join(format!(".{}", key(point, 0)))
    }

    /// Notes that `volume` is mounted at `point`, and served by the mount host in the directory `host`.
    pub fn add(&mut self, volume: &str, point: &Path, host: &Path) -> io::Result<()> {
        make(&self.0)?;
        for (link, target) in [(self.of_host(point), host), (self.of_volume(volume), point)] {
            let target = std::path::absolute(target)?;
            if !fs::read_link(&link).is_ok_and(|old| old == target) {
                let _ = fs::remove_file(&link); // there may be none
                symlink(target, link)?;
            }
        }
        Ok(())
    }

    /// Removes all links but those of these volumes and mount points. The next call repeats what fails.
    pub fn retain<'a>(&mut self, mounts: impl Iterator<Item = (&'a str, &'a Path)>) {
        let wanted: BTreeSet<_> = mounts.flat_map(|(id, point)| [self.of_volume(id), self.of_host(point)]).collect();
        let links = fs::read_dir(&self.0).into_iter().flatten().flatten().map(|entry| entry.path());
        links.filter(|link| !wanted.contains(link)).for_each(|link| _ = fs::remove_file(link));
        let _ = fs::remove_dir(&self.0); // only an empty one goes
    }

    /// Connects to the client of the mount at `point`, which may be a pod's bind mount.
    pub(super) fn connect(&self, point: &Path) -> io::Result<OwnedFd> {
        let lines = mountinfo::read()?;
        let device = &mountinfo::at(&lines, point).ok_or(io::ErrorKind::NotFound)?.device;
        let mut hosts = lines.iter().filter(|line| line.device == *device).map(|line| self.of_host(&line.point));
        let host = hosts.find(|host| host.exists()).ok_or(io::ErrorKind::NotFound)?;
        // The directory is the fuse pod's, so a link in it must not lead root to another socket (PROTOCOL 47).
        let flags = libc::O_PATH | libc::O_NOFOLLOW;
        let socket = File::options().read(true).custom_flags(flags).open(client_socket(&host))?;
        sys::connect_to(Path::new(&format!("/proc/self/fd/{}", socket.as_raw_fd())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_lead_to_the_socket_of_a_mount_host_and_to_no_other() {
        let (dir, point) = (tempfile::tempdir().unwrap(), Path::new("/proc"));
        let (mut links, other) = (HostedLinks(dir.path().join("links")), dir.path().join("other.sock"));
        links.add("vol/part", point, dir.path()).unwrap();
        links.retain([("vol/part", point)].into_iter());
        assert_eq!(fs::read_link(links.0.join("vol:part")).unwrap(), point);
        let _listener = sys::listener(&other).unwrap();
        symlink(&other, client_socket(dir.path())).unwrap();
        assert!(links.connect(point).is_err());
        fs::rename(&other, client_socket(dir.path())).unwrap();
        assert!(links.connect(point).is_ok());
        links.retain(std::iter::empty());
        assert!(!links.0.exists());
    }
}
