//! Dependency direction of ARCHITECTURE.md and the purity of the state crates, read from the manifests.

use anyhow::{Context, Result};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

/// (crate folder, fusefs crates it may use). Dev-dependencies are free.
const EDGES: &[(&str, &[&str])] = &[
    ("libs/types", &[]),
    ("libs/deadline", &[]),
    ("libs/wire", &[]),
    ("libs/jobs", &["types"]),
    ("proto", &["types"]),
    ("libs/meta-state", &["types"]),
    ("libs/cluster-state", &["types"]),
    ("libs/listener", &["types", "proto", "wire"]),
    ("libs/raft-host", &["types", "proto", "wire", "listener"]),
    ("libs/data-path", &["types", "deadline"]),
    ("libs/meta-client", &["types", "deadline", "proto", "wire"]),
    ("libs/import", &["types", "data-path", "meta-client"]),
    ("libs/mount-host", &["types", "data-path"]),
    (
        "master",
        &["types", "jobs", "proto", "wire", "listener", "cluster-state", "raft-host", "data-path", "meta-client"],
    ),
    (
        "metanode",
        &["types", "jobs", "proto", "wire", "listener", "meta-state", "raft-host", "data-path", "meta-client"],
    ),
    ("fuse-client", &["types", "proto", "meta-state", "meta-client", "data-path", "mount-host"]),
    ("csi-driver", &["types", "proto", "wire", "meta-client", "mount-host"]),
    ("libs/local-cluster", &["types", "proto", "wire", "master", "metanode", "meta-client", "raft-host", "data-path"]),
    (
        "cli",
        &[
            "types",
            "proto",
            "wire",
            "local-cluster",
            "master",
            "metanode",
            "fuse-client",
            "mount-host",
            "meta-client",
            "meta-state",
            "data-path",
            "listener",
            "csi-driver",
            "import",
        ],
    ),
    (
        "chaos-tests",
        &[
            "types",
            "proto",
            "wire",
            "local-cluster",
            "cluster-state",
            "master",
            "metanode",
            "fuse-client",
            "mount-host",
            "meta-client",
            "meta-state",
            "raft-host",
            "data-path",
            "csi-driver",
        ],
    ),
    ("xtask", &[]),
];

/// What the pure crates may use besides `types`: data structures and checksums, nothing that waits or looks outside.
const PURE_ALLOWED: &[&str] = &["imbl", "bytes", "crc32c", "siphasher", "smallvec", "thiserror"];
const PURE: &[&str] = &["libs/meta-state", "libs/cluster-state"];

/// (library prefix, folders whose manifest may name it).
const OWNERS: &[(&str, &[&str])] = &[
    ("openraft", &["libs/raft-host"]),
    ("aws-", &["libs/data-path"]),
    ("protox", &["proto"]),
    ("rcgen", &["libs/wire"]),
    ("tokio-rustls", &["libs/wire"]),
    ("tonic-prost-build", &["proto"]),
    ("fuser", &["fuse-client"]),
    ("nfs3_types", &["fuse-client", "chaos-tests"]),
    ("clap", &["cli"]),
    ("tracing-subscriber", &["cli", "chaos-tests"]),
];

/// The feature by which tests change the product (`libs/types/src/hooks.rs`).
const HOOKS: &str = "test-hooks";
/// Features that no release may have: ours, and the one by which tokio and others offer paused clocks and mocks.
const TEST_FEATURES: &[&str] = &[HOOKS, "test-util"];
/// The crate that turns them on for the whole workspace, and so for the program `fusefs` that its tests start.
const HOOKED: &str = "chaos-tests";

fn manifest(root: &Path, folder: &str) -> Result<toml::Table> {
    let path = root.join(folder).join("Cargo.toml");
    std::fs::read_to_string(&path)?.parse().with_context(|| path.display().to_string())
}

fn names(table: &toml::Table, section: &str) -> Vec<String> {
    table.get(section).and_then(|d| d.as_table()).map(|d| d.keys().cloned().collect()).unwrap_or_default()
}

/// Folders of the workspace's crates.
pub fn members(root: &Path) -> Result<Vec<String>> {
    let workspace: toml::Table = std::fs::read_to_string(root.join("Cargo.toml"))?.parse()?;
    let members = workspace["workspace"]["members"].as_array().cloned().unwrap_or_default();
    Ok(members.iter().filter_map(|m| m.as_str().map(str::to_owned)).collect())
}

/// What a crate is built from; tests may use more.
fn used(table: &toml::Table) -> impl Iterator<Item = String> {
    names(table, "dependencies").into_iter().chain(names(table, "build-dependencies"))
}

/// The crates of this workspace that each of them uses, by folder.
pub fn uses(root: &Path) -> Result<BTreeMap<String, BTreeSet<String>>> {
    let mut out = BTreeMap::new();
    for folder in members(root)? {
        let table = manifest(root, &folder)?;
        let ours = used(&table).filter_map(|dep| dep.strip_prefix("fusefs-").map(str::to_owned)).collect();
        out.insert(folder, ours);
    }
    Ok(out)
}

/// Problems in words.
pub fn check(root: &Path) -> Result<Vec<String>> {
    let mut out = Vec::new();
    let members = members(root)?;
    for folder in members.iter().map(String::as_str) {
        let Some((_, allowed)) = EDGES.iter().find(|(f, _)| *f == folder) else {
            out.push(format!("{folder}: not in the dependency table of xtask/src/edges.rs"));
            continue;
        };
        let table = manifest(root, folder)?;
        out.extend(hooks(folder, &table));
        for dep in used(&table) {
            if let Some(ours) = dep.strip_prefix("fusefs-") {
                if !allowed.contains(&ours) {
                    out.push(format!("{folder}: may not depend on {dep}"));
                }
            } else if PURE.contains(&folder) && !PURE_ALLOWED.contains(&dep.as_str()) {
                out.push(format!("{folder}: pure crates may not depend on {dep}"));
            }
            for (lib, owners) in OWNERS {
                if (dep == *lib || (lib.ends_with('-') && dep.starts_with(lib))) && !owners.contains(&folder) {
                    out.push(format!("{folder}: only {} may name {dep}", owners.join(", ")));
                }
            }
        }
    }
    let workspace = manifest(root, ".")?;
    out.extend(
        workspace.get("workspace").and_then(|w| w.as_table()).map(|w| hooks("workspace", w)).unwrap_or_default(),
    );
    out.extend(pure_sources(root)?);
    Ok(out)
}

/// No release has the hooks of tests: a crate gets them only by its feature of that name, or for its own tests.
fn hooks(folder: &str, table: &toml::Table) -> Vec<String> {
    let section = |of: &toml::Table, name: &str| of.get(name).and_then(|s| s.as_table()).cloned().unwrap_or_default();
    let targets = section(table, "target");
    let platforms = std::iter::once(table).chain(targets.values().filter_map(|t| t.as_table()));
    let dependencies = platforms.flat_map(|platform| section(platform, "dependencies"));
    let asking = section(table, "features").into_iter().filter(|(name, _)| name != HOOKS).chain(dependencies);
    let mut out = Vec::new();
    for (name, value) in asking.filter(|_| folder != HOOKED) {
        for feature in TEST_FEATURES.iter().filter(|feature| value.to_string().contains(**feature)) {
            out.push(format!("{folder}: `{name}` may not turn on {feature}: releases would have it"));
        }
    }
    out
}

/// The pure crates' sources name no clock, file, thread or network.
fn pure_sources(root: &Path) -> Result<Vec<String>> {
    const BANNED: &[&str] = &["std::time", "std::fs", "std::net", "std::thread", "std::env", "tokio", "async fn"];
    let mut out = Vec::new();
    for folder in PURE {
        for path in crate::rust_files(&root.join(folder).join("src"))? {
            let text = std::fs::read_to_string(&path)?;
            for (i, line) in text.lines().enumerate().filter(|(_, l)| !l.trim_start().starts_with("//")) {
                for word in BANNED.iter().filter(|w| line.contains(**w)) {
                    out.push(format!("{}:{}: a pure crate names {word}", path.strip_prefix(root)?.display(), i + 1));
                }
            }
        }
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::hooks;

    #[test]
    fn releases_get_no_paused_clock() {
        let problems = |folder: &str, section: &str| {
            hooks(folder, &format!("[{section}]\ntokio = {{features = ['test-util']}}").parse().unwrap()).len()
        };
        assert_eq!(problems("cli", "dev-dependencies"), 0);
        assert_eq!(problems("chaos-tests", "dependencies"), 0);
        assert_eq!(problems("cli", "dependencies"), 1);
        assert_eq!(problems("cli", "target.'cfg(unix)'.dependencies"), 1);
        assert_eq!(problems("workspace", "dependencies"), 1);
    }

    #[test]
    fn releases_get_no_hooks() {
        let problems = |text: &str| hooks("cli", &text.parse().unwrap()).len();
        let right = "[features]\ntest-hooks = ['a/test-hooks']\n[dev-dependencies]\na = {features = ['test-hooks']}";
        assert_eq!(problems(right), 0);
        assert_eq!(problems("[features]\ndefault = ['test-hooks']"), 1);
        assert_eq!(problems("[dependencies]\na = {features = ['test-hooks']}\nb = '1'"), 1);
    }
}
