//! `cargo xtask chart` packages the Helm chart. It needs `helm` in PATH, or in `FUSEFS_HELM`.

use super::{checksums, output};
use crate::USAGE;
use anyhow::{Result, bail};
use std::{env, path::Path, process::Command};

pub(super) const CHART: &str = "deploy/helm/fusefs";

/// Adds `fusefs-VERSION.tgz` to a directory.
pub fn make(root: &Path, words: &[String]) -> Result<()> {
    let out = match words {
        [] => root.join("target/dist"),
        [flag, dir] if flag == "--out" => dir.into(),
        _ => bail!(USAGE),
    };
    let mut helm = Command::new(env::var_os("FUSEFS_HELM").unwrap_or_else(|| "helm".into()));
    print!("{}", output(helm.arg("package").arg(root.join(CHART)).arg("--destination").arg(&out))?);
    checksums(&out).map(drop)
}
