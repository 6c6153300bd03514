//! Arguments of `fusefs context`.

use super::Output;
use crate::{address, contexts::valid_name};
use clap::Subcommand;
use std::path::PathBuf;

/// `fusefs context`.
#[derive(Debug, Subcommand)]
pub enum ContextCommand {
    /// Save a cluster's addresses and token path.
    ///
    /// The first context becomes the current one.
    Add {
        /// Name for the cluster.
        #[arg(value_parser = valid_name)]
        name: String,
        /// Master addresses.
        ///
        /// HOST[:PORT], separated by commas.
        #[arg(long, env = "FUSEFS_MASTER", value_delimiter = ',', value_parser = address::master, required = true,
            value_name = "ADDR,...")]
        master: Vec<String>,
        /// Cluster token file.
        ///
        /// Only its path is saved.
        #[arg(long, env = "FUSEFS_TOKEN_FILE", value_name = "FILE")]
        token_file: Option<PathBuf>,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Set the current context.
    ///
    /// Commands use it unless they name a cluster.
    Use {
        /// Name.
        name: String,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// List your contexts and mark the current one.
    List {
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// Remove a context; the cluster is not affected.
    Remove {
        /// Name.
        name: String,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
}
