//! `fusefs tls`: certificates for a cluster's internal links.

use crate::{
    args::{ClusterArgs, TlsCommand},
    cluster::{ClusterClient, credential},
    networking::spoken,
};
use anyhow::{Context, Result, anyhow, bail};
use fusefs_types::auth::{ClusterToken, claim_of};
use fusefs_wire::{CA_FILE, CA_KEY_FILE, CERTIFICATE_FILE, KEY_FILE, init, renew, replace_authority};
use futures::future::join_all;
use std::{path::Path, time::Duration};

const CONNECT_MAX: Duration = Duration::from_secs(1);

/// The CA of the cluster token in a file, in PEM.
pub(super) fn authority_of(file: &Path) -> Result<String> {
    Ok(fusefs_wire::token_authority(&ClusterToken::new(&credential(Some(file))?)?)?)
}

/// The CA under which this command would verify the servers.
async fn authority(cluster: &ClusterArgs) -> Result<String> {
    let file = cluster.token_file.as_deref().context("a cluster without a token has no CA; give --token-file")?;
    let pem = match fusefs_wire::authorities(Some(file), false) {
        Some(pem) => pem,
        None if claim_of(&credential(Some(file))?).is_none() => return authority_of(file),
        None => {
            // The connection is all that is needed, and the token's role may not allow the call.
            let listed = ClusterClient::new(cluster)?.masters().await;
            let unknown = || listed.err().unwrap_or_else(|| anyhow!("the masters speak plain text with this command"));
            spoken().proven_authority().ok_or_else(unknown)?
        }
    };
    fusefs_wire::check_authorities(&pem).map_err(anyhow::Error::msg).context(CA_FILE)?;
    Ok(String::from_utf8_lossy(&pem).into_owned())
}

/// The same, unless a master is reached that presents another one's certificate to other programs.
async fn checked_authority(cluster: &ClusterArgs) -> Result<String> {
    let (pem, networking) = (authority(cluster).await?, spoken());
    let asked = cluster.master.iter().map(|master| networking.presents_another(master, pem.as_bytes(), CONNECT_MAX));
    if let Some((master, _)) = cluster.master.iter().zip(join_all(asked).await).find(|(_, differs)| *differs) {
        bail!("{master} has another CA: if it has certificate files, use their {CA_FILE}; otherwise check the token");
    }
    Ok(pem)
}

/// Executes the command.
pub async fn run(command: TlsCommand) -> Result<()> {
    match command {
        TlsCommand::Ca { cluster } => print!("{}", checked_authority(&cluster).await?),
        TlsCommand::Require { force, cluster } => {
            ClusterClient::new(&cluster)?.require_tls(force).await?;
            println!("the servers refuse plain text from other machines");
            println!("if the cluster has used it, rotate the cluster token twice, and the keys of the stores");
        }
        TlsCommand::Init { dir } => {
            init(&dir)?;
            println!("{} now has a CA and a server certificate.", dir.display());
            println!("{CA_FILE}, {CERTIFICATE_FILE} and {KEY_FILE} belong beside the cluster token of each server,");
            println!("and then {CA_FILE} beside that of each client. {CA_KEY_FILE} stays here.");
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
