//! Dependency direction of ARCHITECTURE.md and the purity of the state crates, read from the manifests.

use crate::{source::is_code, style::is_comment};
use anyhow::{Context, Result};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

/// (crate folder, fusefs crates it may use). Dev-dependencies are free.
const EDGES: &[(&str, &[&str])] = &[
    ("libs/types", &[]),
    ("libs/deadline", &[]),
    ("libs/wire", &["types"]),
    ("libs/jobs", &["types"]),
    ("proto", &["types"]),
    ("libs/meta-state", &["types"]),
    ("libs/cluster-state", &["types"]),
    ("libs/listener", &["types", "proto", "wire"]),
    ("libs/raft-host", &["types", "proto", "wire", "listener"]),
    ("libs/data-path", &["types", "deadline", "wire"]),
    ("libs/meta-client", &["types", "deadline", "proto", "wire"]),
    ("libs/import", &["types", "data-path", "meta-client"]),
    ("libs/points", &["types", "cluster-state", "data-path"]),
    ("libs/mount-host", &["types", "data-path"]),
    ("libs/bench", &["mount-host"]),
    (
        "master",
        &[
            "types",
            "jobs",
            "proto",
            "wire",
            "listener",
            "cluster-state",
            "raft-host",
            "data-path",
            "points",
            "meta-client",
        ],
    ),
    (
        "metanode",
        &[
            "types",
            "jobs",
            "proto",
            "wire",
            "listener",
            "meta-state",
            "raft-host",
            "data-path",
            "points",
            "meta-client",
        ],
    ),
    ("fuse-client", &["types", "proto", "meta-state", "meta-client", "data-path", "mount-host"]),
    ("csi-driver", &["types", "proto", "wire", "meta-client", "mount-host"]),
    ("libs/local-cluster", &["types", "proto", "wire", "master", "metanode", "meta-client", "raft-host", "data-path"]),
    (
        "admin",
        &[
            "types",
            "proto",
            "wire",
            "cluster-state",
            "meta-state",
            "data-path",
            "points",
            "meta-client",
            "import",
            "mount-host",
            "metanode",
            "fuse-client",
        ],
    ),
    (
        "cli",
        &[
            "admin",
            "bench",
            "types",
            "proto",
            "wire",
            "local-cluster",
            "master",
            "metanode",
            "fuse-client",
            "mount-host",
            "meta-client",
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

/// The files of `cli` that may name a server's crate: they start the server, or share a text or a rule with its HTTP
/// API. All others reach a cluster through `admin`.
const SERVER_USERS: &[&str] =
    &["mod.rs", "serve.rs", "odd_settings.rs", "proofs.rs", "token.rs", "node.rs", "dev", "source"];
/// What only `cli` may do with the terminal.
const PRINTING: &[&str] = &["print!", "println!", "stdout()", "stderr()", "stdin()"];
/// Crates that return reports.
const ENGINES: &[&str] = &["admin/src/", "libs/bench/src/", "libs/points/src/"];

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
    for path in crate::rust_files(root)? {
        out.extend(division_of_work(&path.strip_prefix(root)?.to_string_lossy(), &std::fs::read_to_string(&path)?));
    }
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

/// `cli` parses, calls and prints, and the engines do the rest.
fn division_of_work(path: &str, text: &str) -> Vec<String> {
    let may_name_servers = |file: &str| SERVER_USERS.iter().any(|user| file.starts_with(user));
    let (banned, rule) = match path {
        _ if !is_code(path) => return Vec::new(),
        _ if ENGINES.iter().any(|folder| path.starts_with(folder)) => (PRINTING, "return it, and let `cli` print it"),
        _ if path.starts_with("cli/src/") && !path.strip_prefix("cli/src/cmd/").is_some_and(may_name_servers) => {
            (&["fusefs_master::", "fusefs_metanode::"][..], "work with a server's internals belongs in `admin`")
        }
        _ => return Vec::new(),
    };
    let lines = text.lines().zip(1_usize..).filter(|(line, _)| !is_comment(line));
    let found = lines.filter_map(|(line, number)| Some((banned.iter().find(|word| line.contains(**word))?, number)));
    found.map(|(word, number)| format!("{path}:{number}: names {word}; {rule}")).collect()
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
    use super::{division_of_work, hooks};

    #[test]
    fn engines_do_not_print_and_commands_do_not_reach_into_servers() {
        let text = "use fusefs_master::Core;\n// println!\nfn f() { eprintln!(\"x\") }";
        let problems = |path| division_of_work(path, text).len();
        assert_eq!(["admin/src/fsck.rs", "cli/src/cmd/fsck.rs", "cli/src/show.rs"].map(problems), [1; 3]);
        assert_eq!(["cli/src/cmd/serve.rs", "cli/src/cmd/golden_tests.rs", "master/src/lib.rs"].map(problems), [0; 3]);
    }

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
