//! Arguments of `fusefs tls`.

use clap::Subcommand;
use std::path::PathBuf;

/// `fusefs tls`.
#[derive(Debug, Subcommand)]
pub enum TlsCommand {
    /// Create a cluster CA and a server certificate.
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
