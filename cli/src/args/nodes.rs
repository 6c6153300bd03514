//! Arguments of `fusefs node` and `fusefs partition`.

use super::{ClusterArgs, Output};
use crate::address;
use clap::Subcommand;
use fusefs_types::{PartitionId, limits::METANODE_PORT};

/// `fusefs node`.
#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// List metanodes: whether they live, and what they carry.
    List {
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Take all replicas from a metanode, for example before work on its machine. It gets no new ones until
    /// `fusefs node undrain`. The masters move the replicas in the background, and volumes stay in use.
    Drain {
        /// Metanode: its address, or its id, as `fusefs node list` shows them.
        #[arg(value_parser = node)]
        node: String,
        /// Return when it has no replica any more. Ctrl-C ends only the wait; the same command goes on with it.
        #[arg(long)]
        wait: bool,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Let a metanode have replicas again. Those that it has lost do not come back by themselves.
    Undrain {
        /// Metanode: its address, or its id.
        #[arg(value_parser = node)]
        node: String,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Make a token for the CSI node plugin of a machine, and print it: it mounts what is published there, and opens
    /// nothing else. In Kubernetes the plugin needs none.
    Token {
        /// Name of the node, as its plugin has it (--node-name).
        node: String,
        /// How long it is good: a number with s, m, h or d.
        #[arg(long, default_value = "365d", value_parser = super::token::life, value_name = "TIME")]
        expires: u64,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Remove a metanode for good. A living one is drained first. Replicas of a dead one are made anew elsewhere at
    /// once, and it must never come back with its old disk: the masters refuse it.
    Remove {
        /// Metanode: its address, or its id, as `fusefs node list` shows them.
        #[arg(value_parser = node)]
        node: String,
        /// Return when it is forgotten. Ctrl-C ends only the wait; the same command goes on with it.
        #[arg(long)]
        wait: bool,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Let a metanode that has returned with an empty disk take the place of its old self. The old one is removed, and
    /// its replicas are made anew at once.
    Replace {
        /// Address of both.
        #[arg(value_parser = node_address)]
        node: String,
        /// Return when the old one is forgotten. Ctrl-C ends only the wait; the same command goes on with it.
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
        /// Only those of this volume.
        volume: Option<String>,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Show one partition: each replica, and how far a move is.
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
    /// Give a partition a new replica in place of one that it has. The volume stays in use.
    Move {
        /// Partition, as `fusefs partition list` shows it.
        #[arg(value_parser = partition)]
        partition: PartitionId,
        /// Metanode whose replica goes: its address, or its id. Default: the one whose replica is worst.
        #[arg(long, value_name = "NODE", value_parser = node)]
        from: Option<String>,
        /// Metanode that gets the new one. Default: the best place.
        #[arg(long, value_name = "NODE", value_parser = node)]
        to: Option<String>,
        /// Return when the move is over. Ctrl-C ends only the wait.
        #[arg(long)]
        wait: bool,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Have another replica lead a partition.
    TransferLeader {
        /// Partition, as `fusefs partition list` shows it.
        #[arg(value_parser = partition)]
        partition: PartitionId,
        /// Metanode whose replica is to lead: its address, or its id. Default: any that is fit.
        #[arg(long, value_name = "NODE", value_parser = node)]
        to: Option<String>,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Start a partition's replica on one metanode anew from its disk, for example when it does not get on. The
    /// metanode goes on meanwhile, and nothing is lost.
    Restart {
        /// Partition, as `fusefs partition list` shows it.
        #[arg(value_parser = partition)]
        partition: PartitionId,
        /// Metanode with the replica: its address, or its id.
        #[arg(long, value_name = "NODE", value_parser = node)]
        on: String,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// UNSAFE: have a partition go on that has lost most of its replicas for good. One that is left goes on alone, and
    /// what only the others had is lost. The masters then make new replicas. First try to bring a lost disk back: with
    /// a majority nothing is lost. Shows how far each replica's log goes, and asks.
    Recover {
        /// Partition, as `fusefs partition list` shows it.
        #[arg(value_parser = partition)]
        partition: PartitionId,
        /// Metanode whose replica goes on: its address, or its id. Default: the one with the longest log.
        #[arg(long, value_name = "NODE", value_parser = node)]
        on: Option<String>,
        /// Do not ask, although files may be lost.
        #[arg(long)]
        yes: bool,
        /// Return when the partition goes on. Ctrl-C ends only the wait.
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
