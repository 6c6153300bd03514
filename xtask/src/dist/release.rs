//! `cargo xtask release` checks a tag, and gathers what the machines of all platforms have built for it.

use super::{
    chart::CHART,
    read,
    sums::{SUMS, checksums, sha256},
    version,
};
use crate::USAGE;
use anyhow::{Context, Result, bail, ensure};
use std::{
    fs,
    path::{Path, PathBuf},
};

/// As Rust and as Debian name them.
const ARCHITECTURES: [(&str, &str); 2] = [("x86_64", "amd64"), ("aarch64", "arm64")];

/// `words`: the tag, then optionally a new directory and those that `dist`, `image` and `chart` have filled.
pub fn make(root: &Path, words: &[String]) -> Result<()> {
    let [tag, dirs @ ..] = words else { bail!(USAGE) };
    let (version, chart) = (version(root)?, read(&root.join(CHART).join("Chart.yaml"))?);
    ensure!(*tag == format!("v{version}"), "the tag is {tag}, and Cargo.toml has the version {version}");
    for line in [format!("version: {version}"), format!("appVersion: \"{version}\"")] {
        ensure!(chart.lines().any(|has| has == line), "{CHART}/Chart.yaml lacks `{line}`");
    }
    let [out, built @ ..] = dirs else { return Ok(()) };
    let (files, out) = (files(&version, built)?, Path::new(out));
    fs::create_dir(out).with_context(|| format!("making the new directory {}", out.display()))?;
    for (from, name) in files {
        fs::copy(from, out.join(name))?;
    }
    println!("{}:\n{}", out.display(), checksums(out)?);
    Ok(())
}

/// Each file of a release, and its name there. Fails if one is missing or damaged.
fn files(version: &str, built: &[String]) -> Result<Vec<(PathBuf, String)>> {
    let find = |name: String| -> Result<(PathBuf, String)> {
        let found = built.iter().map(|dir| Path::new(dir).join(&name)).find(|file| file.exists());
        Ok((found.with_context(|| format!("no directory has {name}"))?, name))
    };
    let mut all = vec![find(format!("fusefs-{version}.tgz"))?];
    for (rust, debian) in ARCHITECTURES {
        let stem = format!("fusefs-{version}-{rust}");
        let archive = find(format!("{stem}-linux.tar.gz"))?;
        // These have the same name on each architecture.
        all.push((archive.0.with_file_name("fusefs.debug"), format!("{stem}-linux.debug")));
        all.push((archive.0.with_file_name(format!("fusefs-{version}.cdx.json")), format!("{stem}-linux.cdx.json")));
        all.extend([archive, find(format!("{stem}-macos.tar.gz"))?, find(format!("fusefs_{version}_{debian}.deb"))?]);
        all.push(find(format!("fusefs-{version}-image-{debian}.tar"))?);
    }
    for (file, _) in &all {
        let line = format!("{}  {}", sha256(file)?, file.file_name().unwrap_or_default().display());
        let is_whole = read(&file.with_file_name(SUMS))?.lines().any(|has| has == line);
        ensure!(is_whole, "{} does not match the {SUMS} beside it", file.display());
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_needs_its_tag_and_each_file_of_each_platform_undamaged() {
        let (top, v) = (tempfile::tempdir().unwrap(), version(&crate::root()).unwrap());
        for (rust, debian) in ARCHITECTURES {
            let names = format!(
                "fusefs.debug fusefs-{v}.cdx.json fusefs-{v}.tgz fusefs_{v}_{debian}.deb fusefs-{v}-image-{debian}.tar \
                 fusefs-{v}-{rust}-linux.tar.gz fusefs-{v}-{rust}-macos.tar.gz"
            );
            fs::create_dir(top.path().join(debian)).unwrap();
            names.split(' ').for_each(|name| fs::write(top.path().join(debian).join(name), debian).unwrap());
            checksums(&top.path().join(debian)).unwrap();
        }
        let release = |tag: &str, dirs: &str| {
            let dirs = dirs.split(' ').map(|dir| top.path().join(dir).display().to_string());
            make(&crate::root(), &[format!("v{tag}")].into_iter().chain(dirs).collect::<Vec<_>>())
                .map_err(|e| e.to_string())
        };
        assert!(release("9.9.9", "out amd64 arm64").unwrap_err().contains("Cargo.toml"));
        assert!(release(&v, "out amd64").unwrap_err().contains("aarch64"));
        release(&v, "out amd64 arm64").unwrap();
        assert_eq!(read(&top.path().join(format!("out/fusefs-{v}-aarch64-linux.debug"))).unwrap(), "arm64");
        assert_eq!(read(&top.path().join("out").join(SUMS)).unwrap().lines().count(), 13);
        fs::write(top.path().join("arm64/fusefs.debug"), "cut").unwrap();
        assert!(release(&v, "again amd64 arm64").unwrap_err().contains("does not match"));
    }
}
