//! SHA256SUMS, as `sha256sum --check` reads it.

use anyhow::{Context, Result};
use sha2::{Digest, Sha256};
use std::{fs, io, path::Path};

pub(super) const SUMS: &str = "SHA256SUMS";

pub(super) fn sha256(file: &Path) -> Result<String> {
    Ok(hex::encode(Sha256::digest(fs::read(file).with_context(|| file.display().to_string())?)))
}

/// Writes it for the files in `out`, and returns it.
pub(super) fn checksums(out: &Path) -> Result<String> {
    let names = fs::read_dir(out)?.map(|entry| Ok(entry?.file_name()));
    let mut names = names.collect::<io::Result<Vec<_>>>()?;
    names.retain(|name| name != SUMS && out.join(name).is_file());
    names.sort();
    let lines = names.iter().map(|name| Ok(format!("{}  {}\n", sha256(&out.join(name))?, name.display())));
    let sums = lines.collect::<Result<String>>()?;
    fs::write(out.join(SUMS), &sums)?;
    Ok(sums)
}
