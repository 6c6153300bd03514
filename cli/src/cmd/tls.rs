//! `fusefs tls`: certificates for a cluster's internal links.

use crate::args::TlsCommand;
use anyhow::Result;
use fusefs_wire::{CA_FILE, CA_KEY_FILE, CERTIFICATE_FILE, KEY_FILE, init, renew, replace_authority};

/// Executes the command.
pub fn run(command: TlsCommand) -> Result<()> {
    match command {
        TlsCommand::Init { dir } => {
            init(&dir)?;
            println!("{} now has a CA and a server certificate.", dir.display());
            println!("{CA_FILE}, {CERTIFICATE_FILE} and {KEY_FILE} belong beside the cluster token of each server,");
            println!(
                "and {CA_FILE} beside that of each client. {CA_KEY_FILE} stays here. New connections are encrypted"
            );
            println!("from then on. To disable plaintext, restart the servers without --insecure, one by one.");
        }
        TlsCommand::Renew { dir, ca: false } => {
            renew(&dir)?;
            println!("copy {CERTIFICATE_FILE} and {KEY_FILE} from {} to all servers", dir.display());
        }
        TlsCommand::Renew { dir, ca: true } => {
            replace_authority(&dir)?;
            println!("copy {CA_FILE} from {} to all machines; after that: fusefs tls renew", dir.display());
        }
    }
    Ok(())
}
