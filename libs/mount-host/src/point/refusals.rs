//! Errors that keep an ordinary user from mounting, with a remedy for each.

use std::{io, path::Path};

/// How fuse3 is installed.
const INSTALL: &str = "install it: apt install fuse3, dnf install fuse3, apk add fuse3";

/// Words in the errors of fusermount3, and the remedy. `POINT` and `UID` are filled in.
const REMEDIES: &[(&str, &str)] = &[
    (
        "user_allow_other",
        "as root: echo user_allow_other >>/etc/fuse.conf; or leave out --allow-other, and only you can use the mount",
    ),
    ("failed to open /dev/fuse", "the device is closed to you; as root: chmod 666 /dev/fuse"),
    (
        "fuse device not found",
        "as root: modprobe fuse; a container needs the device: --device /dev/fuse --cap-add SYS_ADMIN",
    ),
    ("no write access to mountpoint", "choose a directory of your own, or as root: chown UID POINT"),
    ("not owned by user", "choose a directory of your own, or as root: chown UID POINT"),
    ("failed to open /etc/mtab", "as root: ln -s /proc/self/mounts /etc/mtab"),
    ("could not determine username", "it wants an entry for user UID in /etc/passwd"),
    (
        "mount failed: Permission denied",
        "AppArmor may confine fusermount3, as on Ubuntu 25.04 and later: mount below your home directory or /mnt, \
         or as root allow POINT in /etc/apparmor.d/local/fusermount3",
    ),
    (
        "Operation not permitted",
        "fusermount3 works when it is set-uid root (as root: chmod u+s $(command -v fusermount3)); a container needs \
         --cap-add SYS_ADMIN, and no_new_privs must be off",
    ),
];

/// The error of fusermount3, with a remedy where one is known.
pub(super) fn explained(said: &str, point: &Path) -> io::Error {
    let said = said.trim();
    let known = REMEDIES.iter().find(|(words, _)| said.contains(words));
    let uid = nix::unistd::geteuid().to_string();
    io::Error::other(match known {
        Some((_, remedy)) => {
            format!("{said}. {}", remedy.replace("POINT", &point.display().to_string()).replace("UID", &uid))
        }
        None => said.to_owned(),
    })
}

/// fusermount3 could not be started.
pub(super) fn not_started(e: &io::Error) -> io::Error {
    let remedy = if e.kind() == io::ErrorKind::NotFound { INSTALL } else { "is it executable for you?" };
    io::Error::new(e.kind(), format!("fusermount3, with which ordinary users mount, cannot be started ({e}); {remedy}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As fusermount3 3.10 to 3.17 says it.
    #[test]
    fn every_refusal_has_its_remedy() {
        for (said, helps) in [
            (
                "fusermount3: option allow_other only allowed if 'user_allow_other' is set in /etc/fuse.conf\n",
                "echo user_allow_other",
            ),
            ("fusermount3: failed to open /dev/fuse: Permission denied", "chmod 666 /dev/fuse"),
            ("fusermount3: fuse device not found, try 'modprobe fuse' first", "--device /dev/fuse"),
            ("fusermount3: user has no write access to mountpoint /mnt/x", "/mnt/x"),
            ("fusermount3: mountpoint /tmp/x not owned by user", "chown"),
            ("fusermount3: failed to open /etc/mtab: No such file or directory", "ln -s /proc/self/mounts"),
            ("fusermount3: mount failed: Permission denied", "/mnt/x in /etc/apparmor.d/local/fusermount3"),
            ("fusermount3: mount failed: Operation not permitted", "set-uid"),
        ] {
            let text = explained(said, Path::new("/mnt/x")).to_string();
            assert!(text.starts_with(said.trim()) && text.contains(helps), "{text}");
        }
        assert_eq!(explained("something new\n", Path::new("/x")).to_string(), "something new");
    }
}
