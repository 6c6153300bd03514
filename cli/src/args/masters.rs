//! Arguments of `fusefs master add` and its like.

use super::{ClusterArgs, Output};
use crate::address::dialled;
use clap::Subcommand;
use fusefs_types::limits::MASTER_PORT;

/// `fusefs master` with a command.
#[derive(Debug, Subcommand)]
pub enum MasterCommand {
    /// List the masters, with the leader and replication lag.
    List {
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Add a master.
    ///
    /// Start it with --join and an empty data directory first. An odd number of masters is best: 3 tolerate the loss of
    /// one, 5 the loss of two.
    Add {
        /// Address of the new master.
        #[arg(value_parser = address)]
        new: String,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Remove a live or dead master permanently.
    ///
    /// The master exits, and must never be restarted with its old disk.
    Remove {
        /// Address or ID of the master to remove.
        ///
        /// `fusefs master list` shows both.
        #[arg(value_parser = master)]
        old: String,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Replace a failed or retiring master.
    ///
    /// Start the new master with --join and an empty data directory first.
    Replace {
        /// Address or ID of the master to remove.
        ///
        /// `fusefs master list` shows both.
        #[arg(value_parser = master)]
        old: String,
        /// Address of the new master (default: the old address).
        ///
        /// Omit it if the old master lost its disk and was restarted at the same address.
        #[arg(value_parser = address)]
        new: Option<String>,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
}

fn address(text: &str) -> Result<String, String> {
    dialled(text, MASTER_PORT)
}

/// Address or id of a master.
fn master(text: &str) -> Result<String, String> {
    let is_id = text.len() == 32 && text.bytes().all(|b| b.is_ascii_hexdigit());
    if is_id { Ok(text.to_ascii_lowercase()) } else { address(text) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{Cli, CliCommand};
    use clap::Parser;

    #[test]
    fn masters_have_addresses_or_ids() {
        let (id, small) = ("0A".repeat(16), "0a".repeat(16));
        for (text, meant) in [("10.0.0.3", "10.0.0.3:7000"), ("a:1", "a:1"), (id.as_str(), small.as_str())] {
            assert_eq!(master(text).as_deref(), Ok(meant));
        }
    }

    #[test]
    fn a_master_is_run_or_a_command_is_for_those_that_run() {
        let parse = |words: &[&str]| {
            let parsed = Cli::try_parse_from([&["fusefs", "master"][..], words].concat());
            parsed.map(|cli| match cli.command {
                CliCommand::Master(a) => a,
                other => panic!("{other:?}"),
            })
        };
        assert!(parse(&["--join", "--listen", "a:1"]).is_ok_and(|a| a.join && a.command.is_none()));
        assert!(parse(&["remove", "a:1"]).is_ok_and(|a| matches!(a.command, Some(MasterCommand::Remove { .. }))));
        assert!(parse(&["--join", "remove", "a:1"]).is_err());
        assert!(parse(&["--join", "--rejoin"]).is_err());
    }
}
