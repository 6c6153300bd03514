//! `umount.fuse.fusefs`: makes umount(8) wait for the final flush, which umount(2) does not.
//!
//! The last release had users link `umount.fuse` to it, so it may get the FUSE mounts of other programs too.
//! The unmount itself is always left to `umount -i`, with its options, permission checks, messages and exit codes. If
//! changes remain after the final flush, the helper exits with 32.

use super::mounted;
use crate::misuse::Misuse;
use anyhow::{Context, Result};
use fusefs_mount_host::{
    control::Unmounted,
    point::{self, FoundMount, copies},
};
use std::{
    ffi::OsString,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
};

const NAMES: &[&str] = &["umount.fuse.fusefs", "umount.fuse"];

/// Whether umount(8) has started this program.
pub fn is_umount_helper(args: &[OsString]) -> bool {
    let name = args.first().and_then(|path| Path::new(path).file_name());
    name.is_some_and(|name| NAMES.iter().any(|known| name == *known))
}

/// Unmounts, and waits for a mount of fusefs as `fusefs umount` does.
pub fn umount_helper(args: &[OsString]) -> Result<ExitCode> {
    let call = HelperCall::parse(args.get(1..).unwrap_or_default())?;
    let watched = call.own_point().map(|point| (mounted::watch(&point), copies::device(&point), point));
    let status = call.command().status().context("running umount -i")?;
    if !status.success() {
        return Ok(status.code().and_then(|code| u8::try_from(code).ok()).map_or(ExitCode::FAILURE, ExitCode::from));
    }
    // With -r, success may mean that the mount is still there, read-only.
    if let Some((mount, device, point)) = watched
        && copies::device(&point) != device
    {
        let state = mount.as_ref().and_then(|mount| mount.state());
        let end = mount.map_or(Unmounted::Ended, mounted::wait);
        mounted::check(&end)
            .and_then(|()| mounted::check_left(&point, state.as_deref()))
            .with_context(|| point.display().to_string())?;
        if end == (Unmounted::Copied { flushed: false }) {
            eprintln!("fusefs: {}: a copy of the mount is still served, and has pending changes", point.display());
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// `DIRECTORY [-flnrv] [-t TYPE] [-N NAMESPACE]`, as umount(8) passes it.
#[derive(Debug, PartialEq, Eq)]
struct HelperCall {
    target: OsString,
    options: Vec<OsString>,
    /// False for -l and -f, which are for a mount that does not respond, and for -N, whose path is not ours.
    waits: bool,
}

impl HelperCall {
    fn parse(args: &[OsString]) -> Result<HelperCall> {
        let Some((target, rest)) = args.split_first().filter(|(first, _)| !first.as_encoded_bytes().starts_with(b"-"))
        else {
            return Err(Misuse::error("usage: umount.fuse.fusefs DIRECTORY [-flnrv] [-N NAMESPACE]"));
        };
        let (mut options, mut rest) = (Vec::new(), rest.iter());
        while let Some(option) = rest.next() {
            if option == "-t" {
                rest.next(); // umount(8) would give up its privileges for this option
            } else {
                options.push(option.clone());
            }
        }
        let waits = !options.iter().any(|option| option == "-l" || option == "-f" || option == "-N");
        Ok(HelperCall { target: target.clone(), options, waits })
    }

    /// The mount point, if it is a mount of fusefs to wait for.
    fn own_point(&self) -> Option<PathBuf> {
        match self.waits.then(|| point::find_mount(Path::new(&self.target)))? {
            Ok(FoundMount::Ours(point)) => Some(point),
            _ => None,
        }
    }

    fn command(&self) -> Command {
        let mut command = Command::new("umount");
        // umount(8) does not pass -c on. Without it, the second umount would ask a server that may hang. Only root may
        // give it.
        command.arg("-i").args(nix::unistd::getuid().is_root().then_some("-c"));
        command.args(&self.options).arg("--").arg(&self.target);
        command
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<OsString> {
        line.split_whitespace().map(OsString::from).collect()
    }

    #[test]
    fn options_of_umount_are_passed_on_and_only_a_regular_unmount_waits() {
        for (line, options, waits) in [
            ("/mnt", "", true),
            ("/mnt -n -v -r -t fuse.fusefs", "-n -v -r", true),
            ("/mnt -l", "-l", false),
            ("/mnt -f -t", "-f", false),
            ("/mnt -t fuse.other -N /proc/7/fd/3", "-N /proc/7/fd/3", false),
        ] {
            let expected = HelperCall { target: "/mnt".into(), options: words(options), waits };
            assert_eq!(HelperCall::parse(&words(line)).unwrap(), expected, "{line}");
        }
        for line in ["", "--help", "-a"] {
            assert!(HelperCall::parse(&words(line)).unwrap_err().is::<Misuse>(), "{line}");
        }
    }
}
