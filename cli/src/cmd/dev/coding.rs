//! `--encrypt` and `--compress` of `fusefs dev`. The masters find the key through a link.

use crate::{args::DevArgs, cluster::ClusterClient};
use anyhow::{Context, Result, ensure};
use fusefs_data_path::coding::MasterKey;
use fusefs_local_cluster::ClusterDir;
use fusefs_types::cluster::{MasterCall, StoreCoding, StoreRecord};
use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

pub(super) const VARIABLE: &str = "FUSEFS_CREDENTIALS_DIR";

/// The masters' credentials directory. Separate processes inherit the variable.
pub(super) fn credentials_dir(dir: &ClusterDir, processes: bool) -> PathBuf {
    std::env::var_os(VARIABLE).filter(|_| processes).map_or_else(|| dir.credentials_dir(), PathBuf::from)
}

fn relink(link: &Path, file: &Path) -> Result<()> {
    if link.is_symlink() {
        fs::remove_file(link)?;
    }
    fs::create_dir_all(link.parent().unwrap_or(link))?;
    symlink(file, link).with_context(|| link.display().to_string())
}

/// The settings of the store, whose key the masters can read afterwards. A `known` store keeps its own.
pub(super) async fn settle(
    a: &DevArgs,
    dir: &ClusterDir,
    cluster: &ClusterClient,
    known: Option<StoreRecord>,
) -> Result<StoreCoding> {
    let asked =
        StoreCoding::given(a.compress.as_deref(), a.encrypt.as_ref().map(|_| "dev")).map_err(anyhow::Error::msg)?;
    let coding = known.as_ref().map_or_else(|| asked.clone(), StoreRecord::coding);
    ensure!(
        (coding.is_compressed || !asked.is_compressed) && (coding.is_encrypted() || !asked.is_encrypted()),
        "the store was created with {coding}; other settings need another --data-dir"
    );
    let Some(name) = &coding.key_name else { return Ok(coding) };
    let Some(store) = known else {
        let key_name = Some(link_new(a, dir)?);
        return Ok(StoreCoding { key_name, ..coding });
    };
    let link = credentials_dir(dir, a.processes).join(format!("{name}.key"));
    let before = link.read_link().ok();
    if let Some(file) = &a.encrypt
        && MasterKey::read(&link).ok().map(|key| key.fingerprint) != Some(read(file)?.fingerprint)
    {
        relink(&link, &file.canonicalize()?)?;
    }
    // For a store that exists, this only tests the key file.
    if let Err(error) = cluster.call(MasterCall::AddStore(store)).await {
        before.map(|file| relink(&link, &file)).transpose()?;
        return Err(error.context("the store is encrypted; name its key with --encrypt"));
    }
    Ok(coding)
}

fn read(file: &Path) -> Result<MasterKey> {
    ensure!(file.is_file(), "the key file {} is missing, or no regular file", file.display());
    Ok(MasterKey::read(file)?)
}

/// Returns the key's name, which is its fingerprint: another store may have another key.
fn link_new(a: &DevArgs, dir: &ClusterDir) -> Result<String> {
    let file = a.encrypt.as_deref().context("no key is given")?;
    let name = read(file)?.fingerprint.to_string();
    relink(&credentials_dir(dir, a.processes).join(format!("{name}.key")), &file.canonicalize()?)?;
    eprintln!("the new store is encrypted; {}", crate::cmd::key::KEEP_IT);
    Ok(name)
}
