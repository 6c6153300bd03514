//! Arguments of `fusefs quota`.

use super::{PathArgs, parse_size, quantity};
use clap::{Args, Subcommand};
use fusefs_types::quota::FileOwner;
use nix::unistd::{Group, User};

/// `fusefs quota`.
#[derive(Debug, Subcommand)]
pub enum QuotaCommand {
    /// Set the quota of a directory tree, user or group.
    ///
    /// User and group quotas apply to the whole volume. The command returns when existing usage has been counted.
    /// Ctrl-C only stops waiting.
    Set {
        /// Byte limit, e.g. 10GiB; 0 = unlimited.
        ///
        /// GiB is in units of 1024, GB in units of 1000. Default: unchanged.
        #[arg(long, value_parser = parse_size, required_unless_present = "inodes")]
        bytes: Option<u64>,
        /// Limit of files and directories; 0 = unlimited.
        ///
        /// The directory itself counts. Default: unchanged.
        #[arg(long, value_parser = quantity::count)]
        inodes: Option<u64>,
        /// User or group.
        #[command(flatten)]
        of: OwnerArgs,
        /// Directory.
        #[command(flatten)]
        at: PathArgs,
    },
    /// Show the quota that applies to a path, user or group.
    Get {
        /// User or group.
        #[command(flatten)]
        of: OwnerArgs,
        /// File or directory.
        #[command(flatten)]
        at: PathArgs,
    },
    /// List all quotas of a volume.
    List {
        /// Any place in the volume.
        #[command(flatten)]
        at: PathArgs,
    },
    /// Remove the quota of a directory, user or group.
    ///
    /// The directory's contents then count toward the enclosing quota, if there is one.
    Remove {
        /// User or group.
        #[command(flatten)]
        of: OwnerArgs,
        /// Directory.
        #[command(flatten)]
        at: PathArgs,
    },
}

/// Whose quota is meant, if not that of a directory.
#[derive(Clone, Copy, Debug, Args)]
pub struct OwnerArgs {
    /// Select this user's quota, by name or ID.
    ///
    /// The path can then be anywhere in the volume.
    #[arg(long, value_parser = parse_user, conflicts_with = "group")]
    user: Option<u32>,
    /// Select this group's quota, by name or ID.
    ///
    /// The path can then be anywhere in the volume.
    #[arg(long, value_parser = parse_group)]
    group: Option<u32>,
}

fn parse_user(text: &str) -> Result<u32, String> {
    let known = || User::from_name(text).ok().flatten().map(|user| user.uid.as_raw());
    let uid = text.parse().ok().or_else(known);
    uid.ok_or_else(|| format!("this machine knows no user `{text}`; give the number"))
}

fn parse_group(text: &str) -> Result<u32, String> {
    let known = || Group::from_name(text).ok().flatten().map(|group| group.gid.as_raw());
    let gid = text.parse().ok().or_else(known);
    gid.ok_or_else(|| format!("this machine knows no group `{text}`; give the number"))
}

impl QuotaCommand {
    /// The path that the command is about.
    pub fn at(&mut self) -> &mut PathArgs {
        let (QuotaCommand::Set { at, .. }
        | QuotaCommand::Get { at, .. }
        | QuotaCommand::List { at }
        | QuotaCommand::Remove { at, .. }) = self;
        at
    }
    /// The user or group that the command is about; None = a directory.
    pub fn owner(&self) -> Option<FileOwner> {
        let of = match self {
            QuotaCommand::Set { of, .. } | QuotaCommand::Get { of, .. } | QuotaCommand::Remove { of, .. } => of,
            QuotaCommand::List { .. } => return None,
        };
        of.user.map(FileOwner::User).or(of.group.map(FileOwner::Group))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_and_groups_have_names_or_numbers() {
        assert_eq!((parse_user("root"), parse_group("root")), (Ok(0), Ok(0)));
        assert_eq!((parse_user("1000"), parse_group("1001")), (Ok(1000), Ok(1001)));
        assert!(parse_user("no such").unwrap_err().contains("no user") && parse_group("").is_err());
    }
}
