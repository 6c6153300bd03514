//! The licences of the libraries in the program. Most require their notice in every binary copy, and the MPL a pointer
//! to the source.

use super::{libraries, output, sbom};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
    process::Command,
};

/// Name of the file in archives, packages and images.
pub const FILE: &str = "THIRD-PARTY-NOTICES";
/// How the names of files with licences begin.
const NAMES: [&str; 5] = ["LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE"];
/// Levels of directories that are searched. A library that is written in C lies below its crate.
const DEPTH: u32 = 2;
/// Apache's comes first, because it needs no line that names the copyright holders.
const STANDARD_TEXTS: [(&str, &str); 2] =
    [("Apache-2.0", include_str!("../../../LICENSE")), ("MIT", include_str!("mit.txt"))];

/// The file for the program that is built for `triple`; None = this machine.
pub fn text(root: &Path, triple: Option<&str>) -> Result<String> {
    let host = output(Command::new("rustc").args(["--print", "host-tuple"]).current_dir(root))?;
    let mut cargo = Command::new("cargo");
    cargo.args(["metadata", "--locked", "--format-version", "1", "--filter-platform", triple.unwrap_or(host.trim())]);
    compose(&libraries(root, triple)?, &serde_json::from_str(&output(cargo.current_dir(root))?)?)
}

/// From `cargo tree` of the program, and `cargo metadata`. Each text comes once, behind the libraries that have it.
fn compose(tree: &str, metadata: &Value) -> Result<String> {
    let mut wanted =
        BTreeSet::from_iter(tree.lines().filter_map(sbom::part).map(|(_, name, version, _)| (name, version)));
    let (mut list, mut texts) = (String::new(), BTreeMap::<String, BTreeSet<String>>::new());
    for package in metadata["packages"].as_array().context("`cargo metadata` lists no packages")? {
        let field = |key: &str| package[key].as_str().unwrap_or_default();
        let (name, version) = (field("name"), field("version"));
        if !wanted.remove(&(name, version)) || package["source"].is_null() {
            continue;
        }
        let authors = Vec::from_iter(package["authors"].as_array().into_iter().flatten().filter_map(Value::as_str));
        list += &format!("{name} {version}: {}\n  https://crates.io/crates/{name}/{version}\n", field("license"));
        list.extend(authors.iter().map(|author| format!("  by {author}\n")));
        let mut own = licences(Path::new(field("manifest_path")).parent().context("a crate has no directory")?, DEPTH)?;
        if own.is_empty() {
            let text = standard_text(field("license"));
            own.push(text.with_context(|| format!("{name} {version} has no licence file; add its standard text"))?);
        }
        for text in own {
            texts.entry(text).or_default().insert(format!("{name} {version}"));
        }
    }
    ensure!(wanted.is_empty(), "`cargo metadata` lacks {wanted:?}");
    let mut all = format!("fusefs contains these libraries, unmodified. The source of each is at its URL.\n\n{list}");
    for (text, users) in texts {
        all += &format!("\n{}\n{}\n\n{text}\n", "=".repeat(80), Vec::from_iter(users).join("\n"));
    }
    Ok(all)
}

/// For a crate that is published without its licence file: the text of one licence that its SPDX expression offers.
fn standard_text(expression: &str) -> Option<String> {
    let offers =
        |id: &str| !expression.contains(" AND ") && expression.replace('/', " OR ").split(" OR ").any(|x| x == id);
    STANDARD_TEXTS.iter().find(|(id, _)| offers(id)).map(|(_, text)| text.trim().to_owned())
}

fn licences(dir: &Path, depth: u32) -> Result<Vec<String>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).with_context(|| dir.display().to_string())? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy().to_uppercase();
        let is_named = NAMES.iter().any(|start| name.starts_with(start)) && !name.ends_with(".RS");
        if path.is_dir() && depth > 1 {
            found.extend(licences(&path, depth - 1)?);
        } else if path.is_file() && is_named {
            found.push(String::from_utf8_lossy(&fs::read(&path)?).replace('\r', "").trim().to_owned());
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn each_library_of_the_program_has_its_source_and_each_text_comes_once() {
        let dir = tempfile::tempdir().unwrap();
        let package = |name: &str, file: &str, text: &str| {
            let path = dir.path().join(name).join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
            let manifest = dir.path().join(name).join("Cargo.toml");
            json!({"name": name, "version": "1.0.0", "license": "MIT", "source": "registry", "manifest_path": manifest})
        };
        let packages = [
            package("a", "LICENSE-MIT", "shared"),
            package("b", "c/COPYING", "shared"),
            package("unused", "LICENSE", "no"),
        ];
        let metadata = json!({ "packages": packages });
        let text = compose("1a v1.0.0\tMIT\n2b v1.0.0\tMIT\n", &metadata).unwrap();
        assert!(text.contains("https://crates.io/crates/b/1.0.0") && !text.contains("unused"), "{text}");
        assert!(text.ends_with("a 1.0.0\nb 1.0.0\n\nshared\n") && text.matches("shared").count() == 1, "{text}");
        assert!(compose("1c v1.0.0\tMIT\n", &metadata).is_err());
    }

    #[test]
    fn a_library_without_a_licence_file_gets_the_standard_text_or_stops_the_release() {
        let dir = tempfile::tempdir().unwrap();
        let notices = |licence: &str| {
            let manifest = dir.path().join("Cargo.toml");
            let package =
                json!({"name": "a", "version": "1.0.0", "license": licence, "source": "x", "manifest_path": manifest});
            compose("1a v1.0.0\tMIT\n", &json!({ "packages": [package] }))
        };
        assert!(notices("MIT").unwrap().contains("Permission is hereby granted"));
        assert!(notices("MIT/Apache-2.0").unwrap().contains("Version 2.0, January 2004"));
        assert!(notices("ISC").is_err() && notices("MIT OR Zlib AND ISC").is_err());
    }
}
