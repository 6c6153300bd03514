//! What an operator does to change the secrets of a cluster that runs.

use crate::stack::eventually;
use anyhow::{Context, Result, bail};
use fusefs_local_cluster::ClusterDir;
use fusefs_wire::{Networking, WireStream};
use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    path::Path,
    time::Duration,
};

const SOON: Duration = Duration::from_secs(60);

/// Replaces a secret as orchestrators do: whole or not at all.
pub fn replace(file: &Path, text: &str) -> Result<()> {
    let fresh = file.with_extension("new");
    fs::write(&fresh, text)?;
    fs::set_permissions(&fresh, Permissions::from_mode(0o600))?;
    Ok(fs::rename(fresh, file)?)
}

/// Gives the masters the keys of a user of a store, in the file of a credential.
pub fn give_keys(file: &Path, user: &str, secret: &str) -> Result<()> {
    replace(file, &format!("access_key = '{user}'\nsecret_key = '{secret}'\n"))
}

/// Makes a new certificate, and waits until every server shows it. `meanwhile` is called when the files are there.
pub fn renew_certificate(dir: &ClusterDir, meanwhile: impl FnOnce() -> Result<()>) -> Result<()> {
    let networking = Networking::beside(Some(&dir.token_file()), false);
    let servers = [dir.master_addrs(), dir.metanode_addrs()].concat();
    let before = servers.iter().map(|server| shown(&networking, server)).collect::<Result<Vec<_>>>()?;
    fusefs_wire::renew(dir.root())?;
    meanwhile()?;
    for (server, before) in servers.iter().zip(&before) {
        eventually(SOON, || Ok(shown(&networking, server)? != *before)).with_context(|| server.clone())?;
    }
    Ok(())
}

/// The certificate that a server shows.
fn shown(networking: &Networking, server: &str) -> Result<Vec<u8>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let stream = runtime.block_on(networking.connect(server, SOON)).with_context(|| server.to_owned())?;
    let WireStream::Tls(tls) = &stream else { bail!("{server} speaks plain text") };
    let certificates = tls.get_ref().1.peer_certificates().context("no certificate")?;
    Ok(certificates[0].to_vec())
}
