//! Arguments of `fusefs session`.

use super::{ClusterArgs, Output};
use clap::Subcommand;
use fusefs_types::SessionId;

/// `fusefs session`.
#[derive(Debug, Subcommand)]
pub enum SessionCommand {
    /// List sessions with their client, location and state.
    List {
        /// Only sessions of this volume.
        #[arg(long, value_name = "NAME")]
        volume: Option<String>,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
    /// End the session of a client that is permanently gone.
    ///
    /// Its locks and open deleted files are released immediately instead of after a day. Writes that it had not sent
    /// stay in the journal on its machine, for `fusefs journal replay`.
    End {
        /// Session, as `fusefs session list` shows it.
        #[arg(value_parser = session)]
        session: SessionId,
        /// End the session even if the client is alive.
        ///
        /// Its applications get ESTALE until the volume is remounted.
        #[arg(long)]
        force: bool,
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
        /// Cluster.
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Output.
        #[command(flatten)]
        output: Output,
    },
}

fn session(text: &str) -> Result<SessionId, String> {
    let digits = text.len() == 32 && text.bytes().all(|b| b.is_ascii_hexdigit());
    let id = text.parse().ok().filter(|_| digits);
    id.ok_or_else(|| format!("`{text}` is no session; `fusefs session list` shows their 32 digits"))
}
