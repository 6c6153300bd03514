//! The libraries in the program as CycloneDX 1.5: versions, licences and checksums, and what uses what.

use anyhow::{Context, Result};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// What `cargo tree` prints of a package: name, version and place, and behind a tab the licence.
pub const FORMAT: &str = "{p}\t{l}";

/// The list as JSON, from `cargo tree --prefix depth` of the program, and `Cargo.lock`.
pub fn bill(tree: &str, lock: &str) -> Result<String> {
    let lock: toml::Table = lock.parse()?;
    let sums = checksums(&lock);
    let (mut parts, mut uses) = (BTreeMap::new(), BTreeMap::<String, BTreeSet<String>>::new());
    let mut above: Vec<String> = Vec::new();
    for line in tree.lines() {
        let (depth, name, version, licence) = part(line).with_context(|| format!("`cargo tree` prints: {line}"))?;
        let id = format!("{name}@{version}");
        above.truncate(depth);
        if let Some(user) = above.last() {
            uses.entry(user.clone()).or_default().insert(id.clone());
        }
        uses.entry(id.clone()).or_default();
        parts.entry(id.clone()).or_insert_with(|| component(name, version, licence, sums.get(&id)));
        above.push(id);
    }
    let program = above.first().and_then(|id| parts.remove(id)).context("`cargo tree` prints nothing")?;
    let dependencies = uses.iter().map(|(id, of)| json!({"ref": id, "dependsOn": of}));
    let list = json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {"component": program},
        "components": parts.into_values().collect::<Vec<_>>(),
        "dependencies": dependencies.collect::<Vec<_>>(),
    });
    Ok(format!("{list:#}\n"))
}

/// Depth, name, version and licence in a line. `(*)` at its end: what the package uses was printed before.
pub(super) fn part(line: &str) -> Option<(usize, &str, &str, &str)> {
    let (package, licence) = line.split_once('\t')?;
    let (depth, package) = package.split_at(package.find(|c: char| !c.is_ascii_digit())?);
    let mut words = package.split(' ');
    let (name, version) = (words.next()?, words.next()?.strip_prefix('v')?);
    Some((depth.parse().ok()?, name, version, licence.trim_end_matches("(*)").trim()))
}

/// Checksums of the packages that come from a registry.
fn checksums(lock: &toml::Table) -> BTreeMap<String, String> {
    let packages = lock.get("package").and_then(|all| all.as_array()).into_iter().flatten();
    let sum = |package: &toml::Value| {
        let text = |key: &str| package.get(key).and_then(|value| value.as_str());
        Some((format!("{}@{}", text("name")?, text("version")?), text("checksum")?.to_owned()))
    };
    packages.filter_map(sum).collect()
}

fn component(name: &str, version: &str, licence: &str, checksum: Option<&String>) -> Value {
    let kind = if name == "fusefs-cli" { "application" } else { "library" };
    let mut out = json!({"type": kind, "bom-ref": format!("{name}@{version}"), "name": name, "version": version});
    if !licence.is_empty() {
        // Older packages write `MIT/Apache-2.0`.
        let expression = licence.split('/').map(str::trim).collect::<Vec<_>>().join(" OR ");
        out["licenses"] = json!([{ "expression": expression }]);
    }
    if let Some(checksum) = checksum {
        out["purl"] = format!("pkg:cargo/{name}@{}", version.replace('+', "%2B")).into();
        out["hashes"] = json!([{"alg": "SHA-256", "content": checksum}]);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    const TREE: &str = "0fusefs-cli v0.1.0 (/src/cli)\tApache-2.0\n1a v1.0.0\tMIT/Apache-2.0\n\
        2b v2.0.0+x (proc-macro)\t\n1c v3.0.0\tMIT\n2a v1.0.0\tMIT/Apache-2.0 (*)\n";
    const LOCK: &str = "[[package]]\nname = 'a'\nversion = '1.0.0'\nchecksum = 'aa'\n[[package]]\nname = 'b'\n\
        version = '2.0.0+x'\nchecksum = 'bb'\n[[package]]\nname = 'fusefs-cli'\nversion = '0.1.0'\n";

    #[test]
    fn the_list_has_each_library_once_and_what_uses_it() {
        let list: Value = serde_json::from_str(&bill(TREE, LOCK).unwrap()).unwrap();
        assert_eq!(list["metadata"]["component"]["type"], "application");
        let names: Vec<_> = list["components"].as_array().unwrap().iter().map(|part| part["name"].clone()).collect();
        assert_eq!(names, ["a", "b", "c"]);
        let a = &list["components"][0];
        assert_eq!(a["licenses"][0]["expression"], "MIT OR Apache-2.0");
        assert_eq!((&a["purl"], &a["hashes"][0]["content"]), (&json!("pkg:cargo/a@1.0.0"), &json!("aa")));
        assert_eq!(list["components"][1]["purl"], "pkg:cargo/b@2.0.0%2Bx");
        assert_eq!(list["components"][2].get("purl"), None);
        let uses = |id: &str| {
            let all = list["dependencies"].as_array().unwrap();
            all.iter().find(|one| one["ref"] == id).unwrap()["dependsOn"].clone()
        };
        assert_eq!(uses("fusefs-cli@0.1.0"), json!(["a@1.0.0", "c@3.0.0"]));
        assert_eq!((uses("a@1.0.0"), uses("c@3.0.0")), (json!(["b@2.0.0+x"]), json!(["a@1.0.0"])));
        assert!(bill("", LOCK).is_err() && bill("nonsense\n", LOCK).is_err());
    }
}
