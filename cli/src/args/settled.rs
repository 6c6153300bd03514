//! What the command line of an NFS mount has meant at its start. A restarted server reads the same words, perhaps
//! after the context has changed or the working directory is gone.

use super::{CliCommand, ClusterArgs, MountOptions};
use anyhow::Result;
use serde::{Deserialize, Serialize};
use std::{ffi::OsString, path::Path};

const VARIABLE: &str = "FUSEFS_NFS_SETTLED";

/// Paths are absolute, and need not be UTF-8.
#[derive(Serialize, Deserialize)]
pub struct SettledArgs {
    masters: Vec<String>,
    token_file: Option<OsString>,
    insecure: bool,
    mountpoint: OsString,
    /// The state directory, or the data directory of `fusefs dev`.
    dir: OsString,
    cache_dir: Option<OsString>,
}

impl SettledArgs {
    /// The environment variable that gives these to the same command, and its value.
    pub fn variable(
        cluster: &ClusterArgs,
        point: &Path,
        dir: &Path,
        o: &MountOptions,
    ) -> Result<(&'static str, String)> {
        let absolute = |path: &Path| std::path::absolute(path).map(OsString::from);
        let settled = SettledArgs {
            masters: cluster.master.clone(),
            token_file: cluster.token_file.as_deref().map(absolute).transpose()?,
            insecure: cluster.insecure,
            mountpoint: absolute(point)?,
            dir: absolute(dir)?,
            cache_dir: o.cache_dir.as_deref().map(absolute).transpose()?,
        };
        Ok((VARIABLE, serde_json::to_string(&settled)?))
    }

    /// Puts those of the environment into a command. None: there are none for it.
    pub(super) fn apply(command: &mut CliCommand) -> Option<()> {
        let settled: SettledArgs = serde_json::from_str(&std::env::var(VARIABLE).ok()?).ok()?;
        let (mountpoint, dir, options) = match command {
            CliCommand::Dev(a) => (&mut a.mountpoint, &mut a.data_dir, &mut a.options),
            CliCommand::Mount(a) => {
                let token_file = settled.token_file.map(Into::into);
                a.cluster =
                    ClusterArgs { master: settled.masters, token_file, insecure: settled.insecure, context: None };
                (&mut a.mountpoint, &mut a.supervision.state_dir, &mut a.options)
            }
            _ => return None,
        };
        (*mountpoint, *dir) = (settled.mountpoint.into(), Some(settled.dir.into()));
        options.cache_dir = settled.cache_dir.map(Into::into);
        Some(())
    }
}
