//! The encrypted stores and imported files of releases.

use super::{ENCRYPTED, PLACE, archive, fusefs, read};
use anyhow::{Context, Result, ensure};
use fusefs_chaos_tests::versitygw;
use fusefs_local_cluster::{Child, ClusterDir};
use serde_json::Value;
use std::{net::TcpStream, path::Path};

/// The record of the source has this address.
const SOURCE: &str = "127.0.0.1:19474";
const SOURCE_KEYS: (&str, &str) = ("rootkey", "rootsecret");

/// Whether the unpacked archive has a master key and a source.
pub(super) fn is_unpacked() -> bool {
    Path::new(PLACE).join("keys").exists()
}

/// Gives the masters the key and the source's credential.
pub(super) fn variables() -> [(String, String); 3] {
    [
        ("FUSEFS_CREDENTIALS_DIR".to_owned(), format!("{PLACE}/keys")),
        ("AWS_ACCESS_KEY_ID".to_owned(), SOURCE_KEYS.0.to_owned()),
        ("AWS_SECRET_ACCESS_KEY".to_owned(), SOURCE_KEYS.1.to_owned()),
    ]
}

pub(super) fn start_source() -> Result<Child> {
    let (program, (user, secret)) = (versitygw::find().context("versitygw is not installed")?, SOURCE_KEYS);
    let line = format!("-a {user} -s {secret} --port {SOURCE} posix --versioning-dir {PLACE}/versions {PLACE}/source");
    let args = line.split(' ').map(String::from).collect();
    let mut source = Child::new("source", &program, args, None, &Path::new(PLACE).join("source.log"))?;
    source.start()?;
    source.wait_for(|| TcpStream::connect(SOURCE).is_ok())?;
    Ok(source)
}

/// Equal files prove nothing about these features if the store has become a plain one, or the files native ones.
pub(super) fn check_features(dir: &ClusterDir, program: &Path) -> Result<()> {
    let store = fusefs(dir, program, "store show local")?;
    ensure!(store.contains("encryption") && store.contains("zstd"), "{store}");
    let volume: Value = serde_json::from_str(&fusefs(dir, program, "volume show work --json")?)?;
    ensure!(volume["usage"]["external_bytes"].as_u64() > Some(0), "no data is in the source: {volume:#}");
    Ok(())
}

#[test]
fn the_encrypted_store_and_imported_files_of_a_release_are_read() -> Result<()> {
    read(&archive(ENCRYPTED))
}
