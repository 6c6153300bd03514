//! Options of mount(8) that restrict a mount, as flags of `fusefs mount`. A later option takes back an earlier one.

use std::collections::BTreeSet;

/// An option, the flags of `fusefs mount` that it sets, and those that it takes back.
type Effect = (&'static str, &'static [&'static str], &'static [&'static str]);

const EFFECTS: &[Effect] = &[
    ("ro", &["read-only"], &[]),
    ("rw", &[], &["read-only"]),
    ("nosuid", &["nosuid"], &["suid"]),
    ("suid", &["suid"], &["nosuid"]),
    ("nodev", &["nodev"], &["dev"]),
    ("dev", &["dev"], &["nodev"]),
    ("noexec", &["noexec"], &[]),
    ("exec", &[], &["noexec"]),
    ("noatime", &["noatime"], &["strictatime"]),
    ("atime", &[], &["noatime"]),
    ("strictatime", &["strictatime"], &["noatime"]),
    ("nostrictatime", &[], &["strictatime"]),
    ("relatime", &[], &["noatime", "strictatime"]),
    ("nodiratime", &["nodiratime"], &[]),
    ("diratime", &[], &["nodiratime"]),
    ("sync", &["sync"], &[]),
    ("async", &[], &["sync"]),
    // What mount(8) promises for these in fstab.
    ("user", &["nosuid", "nodev", "noexec"], &["suid", "dev"]),
    ("users", &["nosuid", "nodev", "noexec"], &["suid", "dev"]),
    ("owner", &["nosuid", "nodev"], &["suid", "dev"]),
    ("group", &["nosuid", "nodev"], &["suid", "dev"]),
    // A changed directory is on disk before the reply.
    ("dirsync", &["no-delegations"], &[]),
];

/// Flags that the options so far ask for.
#[derive(Default)]
pub struct KernelOptions(BTreeSet<&'static str>);

impl KernelOptions {
    /// Takes an option; false = it is none of these.
    pub fn take(&mut self, option: &str) -> bool {
        // mount(8) adds the name when an ordinary user mounts.
        let option = if option.starts_with("user=") { "user" } else { option };
        // mount(8) keeps `suid` and `dev` to itself, so each has a second spelling. It also moves `nosuid` and `nodev`
        // to the front, so these win wherever they stand.
        let option = match option.strip_prefix("allow_") {
            Some(lifted @ ("suid" | "dev")) if self.0.contains(format!("no{lifted}").as_str()) => return true,
            Some(lifted @ ("suid" | "dev")) => lifted,
            _ => option,
        };
        let Some((_, set, taken_back)) = EFFECTS.iter().find(|(name, ..)| *name == option) else { return false };
        self.0.retain(|flag| !taken_back.contains(flag));
        self.0.extend(*set);
        true
    }

    /// As arguments.
    pub fn arguments(self) -> impl Iterator<Item = String> {
        self.0.into_iter().map(|flag| format!("--{flag}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{Cli, CliCommand};
    use clap::Parser;

    fn flags(options: &str) -> String {
        let mut all = KernelOptions::default();
        assert!(options.split(',').all(|o| all.take(o)), "{options}");
        all.arguments().collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_restriction_is_never_dropped_but_by_a_later_option() {
        assert_eq!(
            flags("nosuid,nodev,noexec,noatime,sync,ro"),
            "--noatime --nodev --noexec --nosuid --read-only --sync"
        );
        assert_eq!(flags("dirsync"), "--no-delegations");
        assert_eq!(flags("ro,noexec,rw,exec,relatime"), "");
        assert_eq!(flags("suid,dev,nosuid"), "--dev --nosuid");
        assert_eq!(flags("nosuid,allow_suid,allow_dev"), "--dev --nosuid");
        assert_eq!(flags("user,suid"), "--nodev --noexec --suid");
        assert_eq!(
            (flags("user"), flags("user=jane,exec")),
            ("--nodev --noexec --nosuid".into(), "--nodev --nosuid".into())
        );
        assert_eq!(flags("noatime,strictatime"), "--strictatime");
        assert_eq!((flags("strictatime,noatime"), flags("strictatime,relatime")), ("--noatime".into(), String::new()));
        for option in ["lazytime", "remount", "bind", "cache_mib=5"] {
            assert!(!KernelOptions::default().take(option), "{option}");
        }
    }

    #[test]
    fn each_flag_is_one_of_the_mount_command() {
        for flag in EFFECTS.iter().flat_map(|(_, set, back)| set.iter().chain(*back)) {
            let cli = Cli::try_parse_from(["fusefs", "mount", "v", "/m", "--master", "a:1", &format!("--{flag}")]);
            assert!(matches!(cli.map(|cli| cli.command), Ok(CliCommand::Mount(_))), "{flag}");
        }
    }
}
