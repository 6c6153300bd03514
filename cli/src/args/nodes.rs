//! Arguments of `fusefs node` and `fusefs partition`.

use super::{ClusterArgs, Output};
use crate::address;
use clap::Subcommand;
use fusefs_types::{PartitionId, limits::METANODE_PORT};

/// `fusefs node`.
#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// List metanodes with their state and load.
    List {
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Move all replicas off a metanode, e.g. for maintenance.
    ///
    /// It gets no new replicas until `fusefs node undrain`. The masters move the replicas in the background, and
    /// volumes stay online.
    Drain {
        /// Address or ID of the metanode (see `fusefs node list`).
        #[arg(value_parser = node)]
        node: String,
        /// Wait until the metanode has no replicas.
        ///
        /// Ctrl-C only stops waiting; repeat the command to resume.
        #[arg(long)]
        wait: bool,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Allow replicas on a drained metanode again.
    ///
    /// Replicas that were moved off it do not move back automatically.
    Undrain {
        /// Address or ID of the metanode.
        #[arg(value_parser = node)]
        node: String,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Create and print a token for a CSI node plugin.
    ///
    /// The token can only mount volumes that are published to that node. It is not needed in Kubernetes.
    Token {
        /// Node name, as in the plugin's --node-name.
        node: String,
        /// Lifetime: a number with s, m, h or d.
        #[arg(long, default_value = "365d", value_parser = super::token::life, value_name = "TIME")]
        expires: u64,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Remove a metanode permanently.
    ///
    /// A live metanode is drained first. The replicas of a dead one are rebuilt elsewhere immediately. It must never be
    /// restarted with its old disk: the masters reject it.
    Remove {
        /// Address or ID of the metanode (see `fusefs node list`).
        #[arg(value_parser = node)]
        node: String,
        /// Wait until the metanode is removed.
        ///
        /// Ctrl-C only stops waiting; repeat the command to resume.
        #[arg(long)]
        wait: bool,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Replace a metanode that was restarted with an empty disk.
    ///
    /// The old metanode at the same address is removed, and its replicas are rebuilt immediately.
    Replace {
        /// Address shared by the old and the new metanode.
        #[arg(value_parser = node_address)]
        node: String,
        /// Wait until the old metanode is removed.
        ///
        /// Ctrl-C only stops waiting; repeat the command to resume.
        #[arg(long)]
        wait: bool,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
}

/// `fusefs partition`.
#[derive(Debug, Subcommand)]
pub enum PartitionCommand {
    /// List partitions, with their replicas and moves.
    List {
        /// Only partitions of this volume.
        volume: Option<String>,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Show a partition's replicas and the progress of a move.
    Show {
        /// Partition, as `fusefs partition list` shows it.
        #[arg(value_parser = partition)]
        partition: PartitionId,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Move a replica to another metanode.
    ///
    /// The volume stays online.
    Move {
        /// Partition, as `fusefs partition list` shows it.
        #[arg(value_parser = partition)]
        partition: PartitionId,
        /// Source metanode, by address or ID.
        ///
        /// Default: the one with the least healthy replica.
        #[arg(long, value_name = "NODE", value_parser = node)]
        from: Option<String>,
        /// Target metanode, by address or ID.
        ///
        /// Default: chosen by the placement rules.
        #[arg(long, value_name = "NODE", value_parser = node)]
        to: Option<String>,
        /// Wait until the move has finished.
        ///
        /// Ctrl-C only stops waiting.
        #[arg(long)]
        wait: bool,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Transfer leadership to another replica.
    TransferLeader {
        /// Partition, as `fusefs partition list` shows it.
        #[arg(value_parser = partition)]
        partition: PartitionId,
        /// Metanode of the new leader, by address or ID.
        ///
        /// Default: any eligible replica.
        #[arg(long, value_name = "NODE", value_parser = node)]
        to: Option<String>,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Restart one replica from its disk, e.g. if it is stuck.
    ///
    /// The metanode keeps running, and no data is lost.
    Restart {
        /// Partition, as `fusefs partition list` shows it.
        #[arg(value_parser = partition)]
        partition: PartitionId,
        /// Metanode of the replica, by address or ID.
        #[arg(long, value_name = "NODE", value_parser = node)]
        on: String,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// UNSAFE: recover a partition that has lost its quorum.
    ///
    /// Use this when a majority of its replicas is permanently lost. One surviving replica continues alone, and changes
    /// that only the others had are lost. The masters then create new replicas. First try to bring back a lost disk:
    /// with a majority, nothing is lost. The command shows the log position of each replica and asks for confirmation.
    Recover {
        /// Partition, as `fusefs partition list` shows it.
        #[arg(value_parser = partition)]
        partition: PartitionId,
        /// Metanode of the surviving replica, by address or ID.
        ///
        /// Default: the one with the longest log.
        #[arg(long, value_name = "NODE", value_parser = node)]
        on: Option<String>,
        /// Do not ask for confirmation, although files may be lost.
        #[arg(long)]
        yes: bool,
        /// Wait until the partition is available.
        ///
        /// Ctrl-C only stops waiting.
        #[arg(long)]
        wait: bool,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
}

/// Address or id of a metanode.
fn node(text: &str) -> Result<String, String> {
    let is_id = text.len() == 32 && text.bytes().all(|b| b.is_ascii_hexdigit());
    if is_id { Ok(text.to_ascii_lowercase()) } else { node_address(text) }
}

fn node_address(text: &str) -> Result<String, String> {
    address::dialled(text, METANODE_PORT)
}

/// `3`, or with its volume `home/3` as `fusefs status` shows it.
fn partition(text: &str) -> Result<PartitionId, String> {
    let number = text.rsplit('/').next().unwrap_or(text);
    number.parse().map_err(|_| format!("`{text}` is no partition; `fusefs partition list` shows their numbers"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metanodes_have_addresses_or_ids() {
        let (id, small) = ("0A".repeat(16), "0a".repeat(16));
        for (text, meant) in [("10.0.0.3", "10.0.0.3:7001"), ("a:1", "a:1"), (id.as_str(), small.as_str())] {
            assert_eq!(node(text).as_deref(), Ok(meant));
        }
        assert!(node("a b").unwrap_err().contains("for example 10.0.0.1:7001"));
    }

    #[test]
    fn partitions_have_the_numbers_that_commands_show() {
        assert_eq!((partition("3"), partition("home/3")), (Ok(PartitionId(3)), Ok(PartitionId(3))));
        for bad in ["", "home", "home/", "-1", "3/home"] {
            assert!(partition(bad).unwrap_err().contains("fusefs partition list"), "{bad}");
        }
    }
}
