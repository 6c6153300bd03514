//! Arguments of `fusefs tls`.

use super::ClusterArgs;
use clap::Subcommand;
use std::path::PathBuf;

/// `fusefs tls`.
#[derive(Debug, Subcommand)]
pub enum TlsCommand {
    /// Print the CA that verifies the servers.
    ///
    /// It is for programs such as curl and Prometheus, which must use the server name `fusefs`.
    Ca {
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
    },
    /// Refuse plain text from now on.
    ///
    /// An upgraded cluster does that by itself after a week in which no caller has used plain text.
    Require {
        /// Cut off callers that still use plain text.
        #[arg(long)]
        force: bool,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
    },
    /// Create a CA and a server certificate as files.
    ///
    /// They take the place of those that are derived from the cluster token.
    Init {
        /// Directory of the cluster token.
        #[arg(default_value = "/etc/fusefs")]
        dir: PathBuf,
    },
    /// Renew the server certificate.
    ///
    /// A server certificate is valid for one year.
    Renew {
        /// Directory of the cluster token and the CA.
        ///
        /// `fusefs tls init` has created the CA there.
        #[arg(default_value = "/etc/fusefs")]
        dir: PathBuf,
        /// Rotate the CA instead.
        ///
        /// The servers keep their certificate for now. When all machines have the new ca.crt, run this command again
        /// without --ca.
        #[arg(long)]
        ca: bool,
    },
}
