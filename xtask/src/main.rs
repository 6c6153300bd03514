//! Project automation: `cargo xtask tidy` checks what a reviewer would tire of, and so does
//! `cargo test -p fusefs-xtask`. `cargo xtask measure` shows the tree in figures. `cargo xtask dist` makes packages.

mod dist;
mod edges;
mod links;
mod measure;
mod modules;
mod ops;
mod promises;
mod sizes;
mod source;
mod style;

use anyhow::{Result, bail};
use std::path::{Path, PathBuf};

const USAGE: &str = "usage:
  cargo xtask tidy      check sizes, crates, modules, purity, op coverage, promises, style and links
  cargo xtask measure   print the tree's size, shape and words in figures
  cargo xtask ratchet   lower the numbers of xtask/ratchet.toml to the sizes in the tree
  cargo xtask dist [--target-dir DIR] [--binary FILE] [--target TRIPLE]
                        make packages in target/dist, of a release or of a program `fusefs` that is built already
  cargo xtask image [--binary FILE] [--out DIR] [--name REPOSITORY:TAG]...
                        make the container image as an archive, without Docker; default: of target/dist/fusefs
  cargo xtask chart [--out DIR]
                        package the Helm chart
  cargo xtask release TAG [OUT DIR...]
                        check a tag against the versions; gather the files of all platforms, with checksums";

fn main() -> Result<()> {
    match std::env::args().nth(1).as_deref() {
        Some("tidy") => tidy(),
        Some("measure") => measure::print(&root()),
        Some("ratchet") => sizes::rewrite_ratchet(&root()),
        Some("dist") => dist::make(&root(), std::env::args().skip(2)),
        Some("image") => dist::image::make(&root(), std::env::args().skip(2)),
        Some("chart") => dist::chart::make(&root(), &std::env::args().skip(2).collect::<Vec<_>>()),
        Some("release") => dist::release::make(&root(), &std::env::args().skip(2).collect::<Vec<_>>()),
        _ => bail!(USAGE),
    }
}

/// Workspace root.
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().map(Path::to_path_buf).unwrap_or_default()
}

fn tidy() -> Result<()> {
    let root = root();
    let mut problems = sizes::check(&root)?;
    problems.extend(edges::check(&root)?);
    problems.extend(modules::check(&root)?);
    problems.extend(ops::check(&root)?);
    problems.extend(promises::check(&root)?);
    problems.extend(style::check(&root)?);
    problems.extend(links::check(&root)?);
    problems.extend(measure::check(&root)?);
    if problems.is_empty() {
        println!("tidy: clean");
        return Ok(());
    }
    bail!("tidy: {} problem(s)\n{}", problems.len(), problems.join("\n"))
}

/// All `.rs` files below `dir`, sorted, without those in `target` and hidden folders.
pub fn rust_files(dir: &Path) -> Result<Vec<PathBuf>> {
    files(dir, &["rs"])
}

/// The same for files whose names end in one of these extensions.
pub fn files(dir: &Path, extensions: &[&str]) -> Result<Vec<PathBuf>> {
    let mut out = Vec::new();
    let mut stack = vec![dir.to_path_buf()];
    while let Some(dir) = stack.pop() {
        for entry in std::fs::read_dir(&dir)? {
            let path = entry?.path();
            let name = path.file_name().map(|n| n.to_string_lossy().into_owned()).unwrap_or_default();
            if path.is_dir() {
                if name != "target" && !name.starts_with('.') {
                    stack.push(path);
                }
            } else if name.rsplit_once('.').is_some_and(|(_, e)| extensions.contains(&e)) {
                out.push(path);
            }
        }
    }
    out.sort();
    Ok(out)
}

#[cfg(test)]
mod tests {
    use std::{fs, process::Command};

    #[test]
    fn the_tree_is_tidy() {
        super::tidy().unwrap();
    }

    /// What images carry, see scripts/split-debug.
    #[test]
    fn a_program_runs_without_its_debug_information() {
        let program = std::env::current_exe().unwrap();
        let out = std::env::temp_dir().join(format!("split-debug-{}", std::process::id()));
        let script = super::root().join("scripts/split-debug");
        assert!(Command::new(script).args([&program, &out]).status().unwrap().success());
        let name = program.file_name().unwrap().to_string_lossy().into_owned();
        let small = out.join(&name);
        let listed = Command::new(&small).arg("--list").output().unwrap().stdout;
        assert!(String::from_utf8_lossy(&listed).contains("the_tree_is_tidy"));
        let bytes = |path| fs::metadata(path).unwrap().len();
        assert!(bytes(&small) < bytes(&program) / 2, "{} bytes of {}", bytes(&small), bytes(&program));
        assert!(out.join(format!("{name}.debug")).exists());
        fs::remove_dir_all(out).unwrap();
    }

    /// CI would take it for a cluster that was tested.
    #[test]
    fn a_cluster_that_is_wanted_and_does_not_start_is_an_error() {
        for (command, code) in [("exit 3", 1), ("true", 1), ("", 1)] {
            let mut smoke = Command::new(super::root().join("scripts/kube-smoke"));
            smoke.env("FUSEFS_KUBE_CLUSTER_UP", command).env_remove("KUBECONFIG");
            smoke.env("FUSEFS_BINARY", "/bin/true").env("FUSEFS_KUBE_TEST", "/bin/true").env_remove("FUSEFS_KUBE_DOCS");
            let ended = smoke.output().unwrap();
            assert_eq!(ended.status.code(), Some(code), "{command}: {}", String::from_utf8_lossy(&ended.stdout));
        }
    }
}
