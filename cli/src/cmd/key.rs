//! `fusefs key`: the files of master keys.

use crate::args::KeyCommand;
use anyhow::{Context, Result};
use fusefs_data_path::coding::MasterKey;
use std::{fs::File, io::Write, os::unix::fs::OpenOptionsExt, path::Path};

/// Said wherever a key comes into use.
pub(super) const KEEP_IT: &str =
    "keep a copy of the key outside this cluster: without it, all files and backups are lost";

/// Executes the command.
pub fn run(command: &KeyCommand) -> Result<()> {
    let (KeyCommand::Create { file } | KeyCommand::Show { file }) = command;
    if let KeyCommand::Create { .. } = command {
        create(file).with_context(|| format!("cannot create the key file {}", file.display()))?;
        eprintln!("{KEEP_IT}");
    }
    println!("{}", MasterKey::read(file)?.fingerprint);
    Ok(())
}

fn create(path: &Path) -> Result<()> {
    let (text, path) = (MasterKey::generate()?, std::path::absolute(path)?);
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(&path)?;
    let written = file.write_all(text.as_bytes()).and_then(|()| file.sync_all());
    written.inspect_err(|_| drop(std::fs::remove_file(&path)))?;
    Ok(File::open(path.parent().unwrap_or(&path))?.sync_all()?)
}
